/** Received messages. Their parts are decoded only when they are used. */

import type { Msg } from "@nats-io/transport-node";
import type { Connection } from "./connection.js";
import { decodeJson, encode } from "./encoding.js";
import { describe, DisconnectedError, invalid, ResponderError, TooLargeError, warn } from "./errors.js";
import { callOptions, type Input, replyOptions } from "./options.js";
import { headersOf } from "./requests.js";
import { parse, type StandardSchema } from "./schemas.js";
import { inTraceOf, traced } from "./tracing.js";
import type { CallOptions } from "./waiting.js";
import { encodeHeaders, type Headers } from "./wire.js";

const ACK_PREFIX = "$TIDINGS.ack.";
const ERROR_HEADERS = ["nats-service-error", "nats-service-error-code"];
const decoder = new TextDecoder();

/** The publisher of a message, as the nodes vouch for it. */
export interface Sender {
  /** The identity with which the publisher has logged in. It is `undefined` if no node can vouch for one. */
  identity: string | undefined;
  role: string | undefined;
  /** The name that the publisher has given itself. It proves nothing. */
  agent: string | undefined;
  node: string | undefined;
}

export interface ReplyOptions extends CallOptions {
  headers?: Headers | undefined;
  /** With `false`, the call does not wait for the node, and the next `flush` or `close` raises a refusal. */
  confirm?: boolean | undefined;
}

export function verified(identity: string | undefined): string | undefined {
  return identity === "unverified" ? undefined : identity;
}

/** Bytes that can be read as text or as JSON. */
export abstract class Payload {
  abstract readonly data: Uint8Array;

  text(): string {
    return decoder.decode(this.data);
  }

  /** Parses the content. An integer beyond 53 bits becomes a `bigint`. Nothing checks that it has the type `T`. */
  json<T = unknown>(): T {
    try {
      return decodeJson(this.data) as T;
    } catch (cause) {
      throw invalid(`the payload is not JSON: ${describe(cause)}`, { cause });
    }
  }

  /**
   * Reads JSON, and checks it with a schema. Raises `InvalidPayloadError`. If that error is about a worker's own job
   * and leaves the handler, the job fails without further attempts.
   */
  parse<T>(schema: StandardSchema<T>): Promise<T> {
    return parse(this.data, schema);
  }

  toString(): string {
    return this.text();
  }
}

/** What messages and jobs have in common. */
export class Envelope extends Payload {
  protected readonly received: Msg;

  /** @internal */
  constructor(received: Msg) {
    super();
    this.received = received;
  }

  get topic(): string {
    return this.received.subject;
  }

  get data(): Uint8Array {
    return this.received.data;
  }

  /** The first value of each header, including those that nodes add. */
  get headers(): Headers {
    return Object.fromEntries([...(headersOf(this.received) ?? [])].map(([name, [value = ""]]) => [name, value]));
  }

  /** Returns all values of a header, in their order. */
  headerValues(name: string): string[] {
    return headersOf(this.received)?.values(name) ?? [];
  }

  get sender(): Sender {
    const identity = this.header("Tidings-Identity");
    // Without an identity, the node has not named a sender, and `Tidings-Node` is the publisher's own header.
    const part = (name: string) => (identity === undefined ? undefined : this.header(name));
    return {
      identity: verified(identity),
      role: part("Tidings-Role"),
      agent: part("Tidings-Agent"),
      node: part("Tidings-Node"),
    };
  }

  protected header(name: string): string | undefined {
    return headersOf(this.received)?.get(name) || undefined;
  }

  /** @internal */
  [Symbol.for("nodejs.util.inspect.custom")](): object {
    return { topic: this.topic, text: this.text(), sender: this.sender };
  }
}

export class Message extends Envelope {
  readonly #connection: Connection;
  readonly #epoch: number;
  #isAnswered = false;

  /** @internal */
  constructor(received: Msg, connection: Connection) {
    super(received);
    this.#connection = connection;
    this.#epoch = connection.link.epoch;
  }

  /** The age in milliseconds, if this is a copy of a kept message. */
  get age(): number | undefined {
    const seconds = Number(this.header("Tidings-Age"));
    return Number.isNaN(seconds) ? undefined : seconds * 1000;
  }

  /** On a topic with a history, the place after this message, to pass as `since`. */
  get cursor(): string | undefined {
    return this.header("Tidings-Cursor");
  }

  /** On a topic with a history, when the message was published. */
  get time(): Date | undefined {
    const time = this.header("Tidings-Time");
    return time === undefined ? undefined : new Date(time);
  }

  /** Whether the publisher waits for an answer, on a topic on which this agent is willing to answer. */
  get expectsReply(): boolean {
    const topic = this.received.reply ?? "";
    if (topic.startsWith("$TIDINGS.")) return topic.startsWith(ACK_PREFIX) && !this.#isAnswered;
    return topic !== "" && this.#connection.answerOn.some((prefix) => topic.startsWith(prefix));
  }

  /** @internal The topic on which the publisher waits for an answer, unless this is an assured message. */
  get inbox(): string | undefined {
    return this.expectsReply && !this.received.reply?.startsWith(ACK_PREFIX) ? this.received.reply : undefined;
  }

  /** @internal Returns the error that this answer reports in the headers of NATS services. */
  failureOn(topic: string): ResponderError | undefined {
    const names = headersOf(this.received)?.keys() ?? [];
    const [text, status] = ERROR_HEADERS.map((wanted) => names.find((name) => name.toLowerCase() === wanted));
    if (!text && !status) return undefined;
    const reason = (text && this.header(text)) || this.text();
    return new ResponderError(topic, reason, status && this.header(status), this.data);
  }

  /** Calls the function in the publisher's OpenTelemetry context, and returns its result. */
  trace<T>(run: () => T): T {
    return inTraceOf(this, run);
  }

  /** Answers a question, which also acknowledges it. Raises `InvalidError` unless the message `expectsReply`. */
  async reply(payload?: unknown, options: Input<ReplyOptions> = {}): Promise<void> {
    const { headers: record, confirm = true, timeout, signal } = replyOptions(options);
    const connection = this.#connection;
    const topic = this.received.reply ?? "";
    const isAck = topic.startsWith(ACK_PREFIX);
    if (!this.expectsReply) {
      if (!topic || isAck)
        throw invalid(`the message on ${this.topic} expects no answer, or has been acknowledged already`);
      throw invalid(`the reply topic ${JSON.stringify(topic)} is not an inbox; add it to answerOn if you trust it`);
    }
    const data = encode(payload);
    const headers = encodeHeaders(traced(record));
    const isCurrent = connection.link.epoch === this.#epoch && connection.link.isUp;
    const warnOfLoss = (cause: string) => warn(`the answer to a message on ${this.topic} may have been lost: ${cause}`);
    // On a later connection, the same number stands for another message.
    if (isAck && !isCurrent) return warnOfLoss("its publisher has been told that this member died");
    const isFirst = !this.#isAnswered;
    this.#isAnswered = true;
    try {
      const request = { timeout, signal, headers, isImmediate: isCurrent };
      if (confirm && isFirst) await connection.sendConfirmed(topic, data, request);
      else if (confirm) await connection.sendConfirmedInTurn(topic, data, { ...request, isImmediate: false });
      else if (isCurrent) connection.link.post(topic, data, headers);
      else connection.post(topic, data, headers);
    } catch (error) {
      // The asker learns of the loss. Raising it here would end the responder's loop at each reconnect.
      if (error instanceof DisconnectedError) return warnOfLoss(error.message);
      if (error instanceof TooLargeError) this.#isAnswered = !isFirst;
      throw error;
    }
  }

  /** Acknowledges an assured message. Does nothing if the publisher does not wait for that. */
  async ack(options: Input<CallOptions> = {}): Promise<void> {
    const { timeout, signal } = callOptions(options);
    if (this.received.reply?.startsWith(ACK_PREFIX) && !this.#isAnswered)
      await this.reply(undefined, { timeout, signal });
  }
}
