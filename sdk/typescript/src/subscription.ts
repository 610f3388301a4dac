/** A membership in a topic, with the messages that arrive for it. */

import type { Msg } from "@nats-io/transport-node";
import type { Barrier } from "./barrier.js";
import { type Bookmark, bookmarkFor, NOTICES, type StartOptions } from "./bookmark.js";
import type { Connection, Listener } from "./connection.js";
import type { Metadata } from "./directory.js";
import { fromJson, toJson } from "./encoding.js";
import { disconnected, invalid } from "./errors.js";
import type { Gap, GapOptions } from "./gaps.js";
import { isComplete } from "./history.js";
import type { Observer } from "./link.js";
import { Mailbox } from "./mailbox.js";
import { Message } from "./message.js";
import { callOptions, type Input } from "./options.js";
import { headersOf } from "./requests.js";
import { type CallOptions, limited } from "./waiting.js";
import { checked } from "./wire.js";

export interface JoinOptions extends CallOptions, GapOptions, StartOptions {
  /** An object of up to 1 KiB in JSON, which everybody sees in lists of members. */
  metadata?: object | undefined;
  /** Of the members that name the same queue group, only one gets each message. */
  queue?: string | undefined;
  /**
   * With `false`, `join` waits only for the agent's own node. That suffices to receive the answers to the agent's later
   * messages, requests and jobs, because those never overtake the subscription.
   */
  waitForAll?: boolean | undefined;
  /**
   * The most unread messages, by default 500,000. Beyond that the oldest are dropped, so raise it for long bursts. On a
   * topic with a history, the subscription instead fetches the newer ones again later.
   */
  backlogMax?: number | undefined;
  /** The same for the size of their payloads and headers, by default 64 MiB. */
  backlogBytesMax?: number | undefined;
}

/** An async iterator of messages. Leaving a `for await` loop does not end the membership. */
export class Subscription implements AsyncIterableIterator<Message>, AsyncDisposable {
  readonly topic: string;
  readonly #connection: Connection;
  readonly #barrier: Barrier;
  readonly #mailbox: Mailbox<Message>;
  readonly #listener: Listener;
  readonly #observer: Observer;
  readonly #reportGap: (reason: Gap["reason"], count?: number) => void;
  readonly #bookmark: Bookmark | undefined;
  #cursor: string | undefined;
  /** Whether the mailbox has been full. All messages are then discarded, until a new replay from the bookmark. */
  #isBehind = false;
  #everywhere = false;
  #isRestoring = false;

  /** @internal Subscribes. `start` waits for the nodes. */
  constructor(connection: Connection, barrier: Barrier, topic: string, options: JoinOptions) {
    const { metadata, queue, onGap, backlogMax, backlogBytesMax } = options;
    this.topic = checked(topic);
    // Both names are part of one line of the protocol.
    if (queue !== undefined) checked(topic + checked(queue, "queue group"), "topic with its queue group");
    if (topic.startsWith("$TIDINGS.")) throw invalid(`${topic} is a service of the node, not a topic`);
    this.#connection = connection;
    this.#barrier = barrier;
    this.#reportGap = (reason, count) => connection.reportGap(onGap, { topic, reason, count });
    this.#mailbox = new Mailbox((dropped) => this.#reportGap("overflow", dropped), backlogMax, backlogBytesMax);
    const bookmark = bookmarkFor(topic, queue, options);
    this.#bookmark = bookmark;
    this.#cursor = bookmark?.cursor;
    this.#mailbox.onTaken = (message) => {
      if (this.#cursor === undefined && !bookmark?.hasStart) return;
      this.#cursor = message.cursor ?? this.#cursor;
      this.#followBookmark();
    };
    this.#listener = {
      subject: topic,
      queue,
      metadata: metadata === undefined ? "" : toJson(metadata),
      prefix: bookmark && (() => this.#beginAt(bookmark)),
      receive: (received) => this.#receive(received),
      refused: (error) => this.#end(error),
    };
    this.#observer = {
      disconnected: () => void (this.#everywhere = false),
      reconnected: () => void this.#restore(),
      lost: (reason, count) => void this.#reportLoss(reason, count),
      closed: (error) => this.#end(error),
    };
    connection.listen(this.#listener);
    connection.link.observers.add(this.#observer);
  }

  /** @internal */
  async start(options: JoinOptions): Promise<this> {
    const { metadata = "" } = this.#listener;
    try {
      await this.#announce((signal) => this.#confirm(signal, metadata), options);
    } catch (error) {
      this.#end();
      throw error;
    }
    return this;
  }

  /** Whether all live nodes have confirmed the membership. It is false if the agent's role may not ask them. */
  get everywhere(): boolean {
    return this.#everywhere;
  }

  /** On a topic with a history, the place after the messages that you have read, even if there were none. */
  get cursor(): string | undefined {
    return this.#cursor;
  }

  get metadata(): Metadata {
    return fromJson(this.#listener.metadata || "{}") as Metadata;
  }

  /** Replaces the metadata of the agent's subscriptions to this topic, and returns when every node knows it. */
  async setMetadata(metadata: object, options: Input<CallOptions> = {}): Promise<void> {
    const encoded = toJson(metadata);
    await this.#announce((signal) => this.#update(signal, encoded), callOptions(options));
  }

  /** Returns the next message. It waits without a limit unless you give one. */
  async receive(options?: Input<CallOptions>): Promise<Message> {
    const { value } = await this.#mailbox.next(options === undefined ? undefined : callOptions(options));
    if (!value) throw disconnected(`the subscription to ${this.topic} has ended`);
    return value;
  }

  /** Ends the membership. The messages that have already arrived can still be read. */
  async leave(options: Input<CallOptions> = {}): Promise<void> {
    const given = callOptions(options);
    this.#connection.link.observers.delete(this.#observer);
    const left = this.#connection.drain(this.#listener).then(() => this.#end());
    await limited(left, given, `the subscription to ${this.topic}`);
  }

  next(): Promise<IteratorResult<Message, undefined>> {
    return this.#mailbox.next();
  }

  [Symbol.asyncIterator](): this {
    return this;
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.leave();
  }

  #beginAt(bookmark: Bookmark): string {
    this.#isBehind = false;
    return bookmark.prefix();
  }

  #receive(received: Msg): void {
    const message = new Message(received, this.#connection);
    const bytes = this.#connection.sizeOf(received);
    const bookmark = this.#bookmark;
    // Unless the subscription begins in the past, a notice comes before the first message with a cursor.
    if (!bookmark || !(bookmark.hasStart || received.subject === NOTICES)) return this.#mailbox.push(message, bytes);
    const notice = headersOf(received)?.get("Tidings-History");
    const { cursor } = message;
    if (!notice && bookmark.cursor !== undefined && this.#mailbox.isFull(bytes)) this.#isBehind = true;
    if (this.#isBehind) {
      if (!notice && cursor === undefined) this.#mailbox.countDropped();
      return;
    }
    if (notice || cursor !== undefined) bookmark.move(cursor);
    if (notice === "gap") this.#reportGap("history");
    if (notice) this.#followBookmark();
    else this.#mailbox.push(message, bytes);
  }

  /** Once the reader has had the whole mailbox, it has reached the bookmark, and there is space for a replay. */
  #followBookmark(): void {
    if (!this.#mailbox.isEmpty) return;
    this.#cursor = this.#bookmark?.cursor;
    if (this.#isBehind) this.#connection.listenAgain(this.#listener);
  }

  /** Reports a loss on or between nodes, unless the history makes up for it. */
  async #reportLoss(reason: Gap["reason"], count: number | undefined): Promise<void> {
    const cursor = this.#bookmark?.cursor;
    if (cursor !== undefined && (await isComplete(this.#connection, this.topic, cursor))) return;
    if (!this.#mailbox.hasEnded) this.#reportGap(reason, count);
  }

  /** Waits until the node has accepted the subscription, and gives its metadata to the others of this topic. */
  async #confirm(signal: AbortSignal, metadata: string): Promise<void> {
    await this.#connection.requests.ping({ signal }).finally(() => this.#checkJoined());
    if (metadata && !this.#connection.hasMetadata(this.topic, metadata)) await this.#update(signal, metadata);
  }

  async #update(signal: AbortSignal, metadata: string): Promise<void> {
    // The end of the subscription is the cause of any error about its metadata.
    await this.#connection.setMetadata(this.topic, metadata, signal).finally(() => this.#checkJoined());
  }

  /** Repeats a change until the agent's node has accepted it, and then waits for the other nodes. */
  async #announce(
    change: (signal: AbortSignal) => Promise<void>,
    { timeout, signal, waitForAll = true }: JoinOptions,
  ): Promise<void> {
    await this.#connection.requests.repeat(`the subscription to ${this.topic}`, { timeout, signal }, async (signal) => {
      await change(signal);
      if (waitForAll) this.#everywhere = await this.#barrier.pass(signal);
    });
  }

  #checkJoined(): void {
    if (this.#mailbox.hasEnded) throw this.#mailbox.error ?? invalid(`the agent has left ${this.topic}`);
  }

  /** Reports the gap only when all nodes deliver again, so that state that the handler reloads stays current. */
  async #restore(): Promise<void> {
    const { requests } = this.#connection;
    const bookmark = this.#bookmark;
    if (bookmark && bookmark.cursor === undefined) bookmark.hasMissed = true;
    if (this.#isRestoring) return;
    this.#isRestoring = true;
    const passed = requests.repeat("the barrier", { timeout: Infinity }, (signal) => this.#barrier.pass(signal));
    this.#everywhere = await passed.catch(() => false);
    this.#isRestoring = false;
    if (bookmark && !bookmark.hasMissed) return;
    if (bookmark) bookmark.hasMissed = false;
    this.#reportGap("reconnected");
  }

  #end(error?: Error): void {
    this.#connection.link.observers.delete(this.#observer);
    this.#connection.drop(this.#listener);
    this.#mailbox.end(error);
    if (!this.#isBehind) return;
    this.#isBehind = false;
    this.#reportGap("overflow");
  }
}
