/** Lists of members, agents and claims. */

import type * as answers from "./answers.js";
import { type Claimant, TooLargeError } from "./errors.js";
import { verified } from "./message.js";
import type { Requests } from "./requests.js";
import { type CallOptions, Turns } from "./waiting.js";
import { checked, hasWildcard, isGiven } from "./wire.js";

export type Metadata = Record<string, unknown>;

/** A member to which a message can be addressed. */
export interface Recipient {
  id: string;
  node: string;
  agent: string | undefined;
  /** A topic that reaches the member, unless only its pattern with wildcards is known. */
  address: string | undefined;
}

/** One subscription of an agent. */
export interface Member extends Recipient {
  /** The topic or pattern to which it subscribes. */
  topic: string;
  queue: string | undefined;
  metadata: Metadata;
}

export interface MembersOptions extends CallOptions {
  /** Also lists the agent's own subscriptions. */
  includeSelf?: boolean | undefined;
}

export interface AgentInfo {
  node: string;
  name: string | undefined;
  identity: string | undefined;
  /** Its subscriptions. */
  topics: Member[];
}

/** A claimed topic. */
export interface ClaimInfo {
  topic: string;
  holder: Claimant | undefined;
  /** The first 16 standbys, in the order in which they follow. */
  standbys: Claimant[];
  standbyCount: number;
}

/** A list to which every node contributes. `unanswered` names the live nodes whose part is missing. */
export type Listing<T> = T[] & { unanswered: string[] };

type ListName = "members" | "agents" | "claims" | "jobs";
/** A page has its items under the name of its list. */
type Page<Item> = Record<ListName, Item[]> & { next?: unknown; unanswered?: string[] };

const PAGE_ITEMS = 500;
/** The number of pages that a node builds for one client at a time. */
const PAGES_MAX = 4;

export function memberOf(answer: answers.MarkedMember, asked: string): Member {
  const { member, topic = asked, node, agent, metadata, queue } = answer;
  const address = [asked, topic].find((name) => !hasWildcard(name));
  return { id: member, node, agent: agent ?? undefined, address, topic, queue: queue ?? undefined, metadata };
}

function agentOf({ node, agent, identity, topics }: answers.Agent): AgentInfo {
  const members = topics.map((subscription) => memberOf({ ...subscription, node, agent }, subscription.topic));
  return { node, name: agent ?? undefined, identity: verified(identity ?? undefined), topics: members };
}

function claimOf({ topic, holder, standbys, standby_count }: answers.ClaimInfo): ClaimInfo {
  return { topic, holder, standbys, standbyCount: standby_count };
}

export class Directory {
  readonly #requests: Requests;
  readonly #turns = new Turns(PAGES_MAX);

  constructor(requests: Requests) {
    this.#requests = requests;
  }

  async members(topic: string, options: MembersOptions): Promise<Member[]> {
    const subject = `$TIDINGS.members.${checked(topic)}`;
    const { items } = await this.collect<answers.MarkedMember>(subject, "members", { matching: true }, options);
    return items.filter(({ self }) => options.includeSelf || !self).map((member) => memberOf(member, topic));
  }

  async agents(options: CallOptions): Promise<Listing<AgentInfo>> {
    const { items, unanswered } = await this.collect<answers.Agent>("$TIDINGS.agents", "agents", {}, options);
    return Object.assign(items.map(agentOf), { unanswered });
  }

  async claims(topic: string | undefined, options: CallOptions): Promise<ClaimInfo[]> {
    const { items } = await this.collect<answers.ClaimInfo>("$TIDINGS.claims", "claims", { topic }, options);
    return items.map(claimOf);
  }

  /** Returns all items of a list, or the first `itemsMax`. The timeout applies to each page. */
  async collect<Item>(subject: string, list: ListName, query: object, options: CallOptions, itemsMax = Infinity) {
    const items: Item[] = [];
    const unanswered = new Set<string>();
    let after: unknown;
    let limit = PAGE_ITEMS;
    for (;;) {
      const payload = JSON.stringify({ ...query, limit, after });
      const fetch = (signal: AbortSignal) =>
        this.#requests.call<Page<Item>>(subject, payload, { ...options, signal, isPoll: true });
      try {
        const page = await this.#requests.repeat(subject, options, (signal) =>
          this.#turns.run(signal, () => fetch(signal)),
        );
        items.push(...page[list]);
        page.unanswered?.forEach((node) => unanswered.add(node));
        after = page.next;
        if (!isGiven(after) || items.length >= itemsMax) break;
      } catch (error) {
        // A page must fit into the role's payload limit.
        if (limit === 1 || !(error instanceof TooLargeError)) throw error;
        limit = Math.ceil(limit / 4);
      }
    }
    return { items: items.slice(0, itemsMax), unanswered: [...unanswered] };
  }
}
