/** A membership in a topic, with the messages that arrive for it. */

import type { Barrier } from "./barrier.js";
import type { Connection, Listener } from "./connection.js";
import type { Metadata } from "./directory.js";
import { toJson } from "./encoding.js";
import { disconnected, invalid } from "./errors.js";
import type { Gap, GapOptions } from "./gaps.js";
import type { Observer } from "./link.js";
import { Mailbox } from "./mailbox.js";
import { Message } from "./message.js";
import { type CallOptions, limited } from "./waiting.js";
import { checked } from "./wire.js";

export interface JoinOptions extends CallOptions, GapOptions {
  /** An object of up to 1 KiB in JSON, which everybody sees in lists of members. */
  metadata?: object | undefined;
  /** Of the members that name the same queue group, only one gets each message. */
  queue?: string | undefined;
  /**
   * With `false`, `join` waits only for the agent's own node. That suffices to receive the answers to the agent's later
   * messages, requests and jobs, because those never overtake the subscription.
   */
  waitForAll?: boolean | undefined;
  /** The most unread messages, by default 500,000. Beyond that the oldest are dropped, so raise it for long bursts. */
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
  #everywhere = false;
  #isRestoring = false;

  /** @internal */
  static async join(
    connection: Connection,
    barrier: Barrier,
    topic: string,
    options: JoinOptions,
  ): Promise<Subscription> {
    const subscription = new Subscription(connection, barrier, topic, options);
    const { metadata = "" } = subscription.#listener;
    try {
      await subscription.#announce((signal) => subscription.#confirm(signal, metadata), options);
    } catch (error) {
      subscription.#end();
      throw error;
    }
    return subscription;
  }

  private constructor(
    connection: Connection,
    barrier: Barrier,
    topic: string,
    { metadata, queue, onGap, backlogMax, backlogBytesMax }: JoinOptions,
  ) {
    this.topic = checked(topic);
    // Both names are part of one line of the protocol.
    if (queue !== undefined) checked(topic + checked(queue, "queue group"), "topic with its queue group");
    if (topic.startsWith("$TIDINGS.")) throw invalid(`${topic} is a service of the node, not a topic`);
    this.#connection = connection;
    this.#barrier = barrier;
    this.#reportGap = (reason, count) => connection.reportGap(onGap, { topic, reason, count });
    this.#mailbox = new Mailbox((dropped) => this.#reportGap("overflow", dropped), backlogMax, backlogBytesMax);
    this.#listener = {
      subject: topic,
      queue,
      metadata: metadata === undefined ? "" : toJson(metadata),
      receive: (received) => this.#mailbox.push(new Message(received, connection), connection.sizeOf(received)),
      refused: (error) => this.#end(error),
    };
    this.#observer = {
      disconnected: () => void (this.#everywhere = false),
      reconnected: () => void this.#restore(),
      lost: this.#reportGap,
      closed: (error) => this.#end(error),
    };
    connection.listen(this.#listener);
    connection.link.observers.add(this.#observer);
  }

  /** Whether all live nodes have confirmed the membership. It is false if the agent's role may not ask them. */
  get everywhere(): boolean {
    return this.#everywhere;
  }

  get metadata(): Metadata {
    return JSON.parse(this.#listener.metadata || "{}") as Metadata;
  }

  /** Replaces the metadata of the agent's subscriptions to this topic, and returns when every node knows it. */
  async setMetadata(metadata: object, options: CallOptions = {}): Promise<void> {
    const encoded = toJson(metadata);
    await this.#announce((signal) => this.#update(signal, encoded), options);
  }

  /** Returns the next message. It waits without a limit unless you give one. */
  async receive(options?: CallOptions): Promise<Message> {
    const { value } = await this.#mailbox.next(options);
    if (!value) throw disconnected(`the subscription to ${this.topic} has ended`);
    return value;
  }

  /** Ends the membership. The messages that have already arrived can still be read. */
  async leave(options: CallOptions = {}): Promise<void> {
    this.#connection.link.observers.delete(this.#observer);
    const left = this.#connection.drain(this.#listener).then(() => this.#end());
    await limited(left, options, `the subscription to ${this.topic}`);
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
    if (this.#isRestoring) return;
    this.#isRestoring = true;
    const passed = requests.repeat("the barrier", { timeout: Infinity }, (signal) => this.#barrier.pass(signal));
    this.#everywhere = await passed.catch(() => false);
    this.#isRestoring = false;
    this.#reportGap("reconnected");
  }

  #end(error?: Error): void {
    this.#connection.link.observers.delete(this.#observer);
    this.#connection.drop(this.#listener);
    this.#mailbox.end(error);
  }
}
