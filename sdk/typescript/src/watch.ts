/** Follows the members of a topic or pattern, and the nodes of the cluster. */

import type { Msg } from "@nats-io/transport-node";
import type * as answers from "./answers.js";
import type { Connection, Listener } from "./connection.js";
import { type Member, memberOf } from "./directory.js";
import { disconnected, TimeoutError } from "./errors.js";
import type { Gap, GapOptions } from "./gaps.js";
import type { Observer } from "./link.js";
import { ITEMS_MAX, Mailbox } from "./mailbox.js";
import { callOptions, type Input } from "./options.js";
import { parseAnswer } from "./requests.js";
import { startTimer, stopTimer, type Timer } from "./runtime.js";
import { abortable, type CallOptions } from "./waiting.js";
import { checked } from "./wire.js";

export type WatchEvent =
  | { kind: "joined" | "updated" | "left"; member: Member }
  | { kind: "node-up" | "node-down"; node: string; incarnation: number }
  /** Messages were lost between two nodes. */
  | Gap;

export interface WatchOptions extends CallOptions, GapOptions {}

type NodeRun = answers.SnapshotEvent["nodes"][number];
type WatchAnswer = answers.WatchEvent | { event: "alive" };

/** A node sends something every 10 s. It goes silent if the agent's role may no longer see the members. */
const SILENCE_MAX_MS = 30_000;

/** An async iterator of events. It begins with a `joined` for each present member. */
export class Watch implements AsyncIterableIterator<WatchEvent>, AsyncDisposable {
  readonly #topic: string;
  readonly #connection: Connection;
  readonly #mailbox: Mailbox<WatchEvent>;
  readonly #observer: Observer;
  readonly #closed = new AbortController();
  readonly #members = new Map<string, Member>();
  /** The incarnation of each live node, once the first snapshot has come. */
  #nodes: Map<string, number> | undefined;
  #listener: Listener | undefined;
  /** Ends the attempt to start, if one is running. */
  #failStart: ((error: unknown) => void) | undefined;
  #isStarting = true;
  #silence: Timer | undefined;

  /** @internal */
  constructor(connection: Connection, topic: string, { onGap }: WatchOptions) {
    this.#topic = checked(topic);
    this.#connection = connection;
    this.#mailbox = new Mailbox((count) => connection.reportGap(onGap, { topic, reason: "overflow", count }));
    this.#observer = {
      disconnected: () => this.#restart(disconnected("the connection broke")),
      // The dropped messages may include events of this watch.
      lost: (reason) => void (reason === "overflow" && this.#restart(this.#timedOut())),
      closed: (error) => this.#end(error),
    };
    connection.link.observers.add(this.#observer);
  }

  /** @internal Returns when the watch has the present members. */
  async start(options: CallOptions): Promise<this> {
    try {
      await this.#subscribe(options);
    } catch (error) {
      this.close();
      throw error;
    }
    return this;
  }

  /** The present members, including the agent's own. They may be ahead of the events that you have read. */
  get members(): Member[] {
    return [...this.#members.values()];
  }

  /** Returns the next event. It waits without a limit unless you give one. */
  async receive(options?: Input<CallOptions>): Promise<WatchEvent> {
    const { value } = await this.#mailbox.next(options === undefined ? undefined : callOptions(options));
    if (!value) throw disconnected(`the watch of ${this.#topic} has ended`);
    return value;
  }

  /** Ends the watch. Leaving a `for await` loop does not. */
  close(): void {
    this.#end();
  }

  next(): Promise<IteratorResult<WatchEvent, undefined>> {
    return this.#mailbox.next();
  }

  [Symbol.asyncIterator](): this {
    return this;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.close();
  }

  async #subscribe(options: CallOptions): Promise<void> {
    const { requests } = this.#connection;
    await requests.repeat(`the watch of ${this.#topic}`, options, async (signal) => {
      this.#dropListener();
      await requests.ping({ signal });
      requests.checkInbox();
      await abortable(this.#request(), signal);
    });
  }

  /** Asks for events on a new inbox, and returns when the snapshot is complete. */
  #request(): Promise<void> {
    return new Promise((resolve, reject) => {
      this.#closed.signal.throwIfAborted();
      const nodes: NodeRun[] = [];
      const members: answers.Membership[] = [];
      const fail = (error: unknown) => (this.#isStarting ? reject(error) : this.#end(error as Error));
      const receive = (message: Msg) => {
        this.#expectAnswer();
        try {
          const answer = parseAnswer<WatchAnswer>(message);
          if (answer.event !== "snapshot") return this.#apply(answer);
          nodes.push(...answer.nodes);
          members.push(...answer.members);
          if (answer.more) return;
          this.#applySnapshot(nodes.splice(0), members.splice(0));
          this.#isStarting = false;
          resolve();
        } catch (error) {
          fail(error);
        }
      };
      this.#failStart = reject;
      this.#listener = { subject: this.#connection.newInbox(), receive, refused: fail };
      this.#connection.listen(this.#listener);
      this.#connection.link.send(`$TIDINGS.watch.${this.#topic}`, "", { reply: this.#listener.subject });
      this.#expectAnswer();
    });
  }

  #expectAnswer(): void {
    stopTimer(this.#silence);
    this.#silence = startTimer(() => this.#restart(this.#timedOut()), SILENCE_MAX_MS);
  }

  #timedOut(): TimeoutError {
    return new TimeoutError("timeout", `the node does not answer the watch of ${this.#topic}`);
  }

  #restart(cause: Error): void {
    this.#dropListener();
    if (this.#isStarting) return this.#failStart?.(cause);
    this.#isStarting = true;
    this.#subscribe({ timeout: Infinity, signal: this.#closed.signal }).catch((error: Error) => {
      // If the agent has closed, the observer ends the watch.
      if (!this.#connection.link.client.isClosed()) this.#end(error);
    });
  }

  /** Reports only the differences from the known state, in the order in which a node would. */
  #applySnapshot(nodes: NodeRun[], members: answers.Membership[]): void {
    // The events for a snapshot must fit, however large it is.
    this.#mailbox.itemsMax = ITEMS_MAX + this.#members.size + members.length;
    const presentIds = new Set(members.map(({ member }) => member));
    for (const id of this.#members.keys()) if (!presentIds.has(id)) this.#remove(id);
    const liveNodes = new Map(nodes.map(({ node, incarnation }) => [node, incarnation]));
    const knownNodes = this.#nodes ?? liveNodes;
    for (const [node, run] of knownNodes)
      if (liveNodes.get(node) !== run) this.#mailbox.push({ kind: "node-down", node, incarnation: run });
    for (const [node, run] of liveNodes)
      if (knownNodes.get(node) !== run) this.#mailbox.push({ kind: "node-up", node, incarnation: run });
    this.#nodes = liveNodes;
    for (const member of members) this.#put(memberOf(member, this.#topic));
  }

  #apply(answer: WatchAnswer): void {
    switch (answer.event) {
      case "joined":
      case "updated":
        return this.#put(memberOf(answer, this.#topic));
      case "left":
        return this.#remove(answer.member);
      case "node-up":
        this.#nodes?.set(answer.node, answer.incarnation);
        return this.#mailbox.push({ kind: "node-up", node: answer.node, incarnation: answer.incarnation });
      case "node-down":
        this.#nodes?.delete(answer.node);
        return this.#mailbox.push({ kind: "node-down", node: answer.node, incarnation: answer.incarnation });
      case "gap":
        return this.#mailbox.push({
          kind: "gap",
          topic: this.#topic,
          reason: "between-nodes",
          count: answer.frames ?? undefined,
        });
    }
  }

  #put(member: Member): void {
    const known = this.#members.get(member.id);
    if (known && fingerprint(known) === fingerprint(member)) return;
    this.#members.set(member.id, member);
    this.#mailbox.push({ kind: known ? "updated" : "joined", member });
  }

  #remove(id: string): void {
    const member = this.#members.get(id);
    this.#members.delete(id);
    if (member) this.#mailbox.push({ kind: "left", member });
  }

  #dropListener(): void {
    if (this.#listener) this.#connection.drop(this.#listener);
    this.#listener = undefined;
  }

  #end(error?: Error): void {
    this.#connection.link.observers.delete(this.#observer);
    stopTimer(this.#silence);
    this.#dropListener();
    this.#mailbox.end(error);
    this.#closed.abort();
    this.#failStart?.(error ?? disconnected("the watch has ended"));
  }
}

function fingerprint(member: Member): string {
  return JSON.stringify(member, (_key, value) => (typeof value === "bigint" ? `${value}n` : value));
}
