/** Lists of members, agents and claims. */

import type * as answers from "./answers.js";
import { type Claimant, TooLargeError } from "./errors.js";
import { verified } from "./message.js";
import type { RequestOptions, Requests } from "./requests.js";
import { type CallOptions, Turns } from "./waiting.js";
import { checked, hasWildcard } from "./wire.js";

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

interface Page {
  next?: unknown;
  unanswered?: string[];
}

const PAGE_ITEMS = 500;
/** The number of pages that a node builds for one client at a time. */
const PAGES_MAX = 4;

export function memberOf(answer: answers.MarkedMember, asked: string): Member {
  const { member, topic = asked, node, agent, metadata, queue } = answer;
  const address = [asked, topic].find((name) => !hasWildcard(name));
  return { id: member, node, agent: agent ?? undefined, address, topic, queue: queue ?? undefined, metadata };
}

export class Directory {
  readonly #requests: Requests;
  readonly #turns = new Turns(PAGES_MAX);

  constructor(requests: Requests) {
    this.#requests = requests;
  }

  async members(topic: string, options: MembersOptions): Promise<Member[]> {
    const pages = await this.pages<answers.MemberPage>(
      `$TIDINGS.members.${checked(topic)}`,
      { matching: true },
      options,
    );
    const members = pages.flatMap((page) => page.members).filter(({ self }) => options.includeSelf || !self);
    return members.map((member) => memberOf(member, topic));
  }

  async agents(options: CallOptions): Promise<Listing<AgentInfo>> {
    const pages = await this.pages<answers.AgentPage>("$TIDINGS.agents", {}, options);
    return listingOf(pages, (page) =>
      page.agents.map(({ node, agent, identity, topics }) => ({
        node,
        name: agent ?? undefined,
        identity: verified(identity ?? undefined),
        topics: topics.map((subscription) => memberOf({ ...subscription, node, agent }, subscription.topic)),
      })),
    );
  }

  async claims(topic: string | undefined, options: CallOptions): Promise<ClaimInfo[]> {
    const pages = await this.pages<answers.ClaimPage>("$TIDINGS.claims", { topic }, options);
    return pages
      .flatMap((page) => page.claims)
      .map(({ topic, holder, standbys, standby_count }) => ({ topic, holder, standbys, standbyCount: standby_count }));
  }

  /** Fetches the pages of a list, until there are no more or `isEnough` says so. The timeout applies to each page. */
  async pages<T extends Page>(
    subject: string,
    query: object,
    options: RequestOptions,
    isEnough?: (page: T) => boolean,
  ): Promise<T[]> {
    const pages: T[] = [];
    let limit = PAGE_ITEMS;
    while (pages.length === 0 || pages.at(-1)?.next != null) {
      const payload = JSON.stringify({ ...query, limit, after: pages.at(-1)?.next });
      const fetch = (signal: AbortSignal) =>
        this.#requests.call<T>(subject, payload, { ...options, signal, isPoll: true });
      try {
        const page = await this.#requests.repeat(subject, options, (signal) =>
          this.#turns.run(signal, () => fetch(signal)),
        );
        pages.push(page);
        if (isEnough?.(page)) break;
      } catch (error) {
        // A page must fit into the role's payload limit.
        if (limit === 1 || !(error instanceof TooLargeError)) throw error;
        limit = Math.ceil(limit / 4);
      }
    }
    return pages;
  }
}

export function listingOf<P extends Page, T>(pages: P[], itemsOf: (page: P) => T[]): Listing<T> {
  const unanswered = [...new Set(pages.flatMap((page) => page.unanswered ?? []))];
  return Object.assign(pages.flatMap(itemsOf), { unanswered });
}
