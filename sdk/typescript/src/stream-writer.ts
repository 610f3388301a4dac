/** Writes streams: output that others can read while it is still being written. */

import type { Msg } from "@nats-io/transport-node";
import type { Connection } from "./connection.js";
import type { Detours } from "./detours.js";
import { ChunkEncoder, encode, type Encoded } from "./encoding.js";
import * as errors from "./errors.js";
import { describe, invalid, StreamFailedError, TidingsError } from "./errors.js";
import type { Observer } from "./link.js";
import { callOptions, type Input } from "./options.js";
import { parseAnswer, type Requests } from "./requests.js";
import { waitForName } from "./stream-names.js";
import { abortable, type CallOptions, Turns } from "./waiting.js";
import { checked, duration } from "./wire.js";

export interface StreamOptions extends CallOptions {
  /** A topic by which readers find and stop the stream. While it has another writer, you get `ClaimTakenError`. */
  name?: string | undefined;
  /** How long to wait for a name that is taken, in addition to `timeout`. The default is 0. */
  wait?: number | undefined;
  /** Raises `StreamWrittenError` if a stream with this name has ended and is still stored. */
  once?: boolean | undefined;
  /**
   * Makes `write` wait instead of displacing unread chunks, so that the stream can have any size. The stream fails if
   * no reader advances for five minutes, or for this many milliseconds.
   */
  waitForReader?: boolean | number | undefined;
}

interface Opened {
  stream: string;
  wait_for_reader?: true;
}

const OPEN = "$TIDINGS.stream.open";

/** Writes one stream. The node aborts the stream if the writer's connection breaks. */
export class StreamWriter implements AsyncDisposable {
  /** Readers on any node pass this to `follow`. */
  readonly id: string;
  readonly #connection: Connection;
  readonly #observer: Observer = { isBusy: () => true };
  readonly #encoder = new ChunkEncoder();
  readonly #epoch: number;
  /** The writes that wait for a reader take turns, because the node holds back only a few of them. */
  readonly #turns: Turns | undefined;
  readonly #interrupted = new AbortController();
  /** Only a named stream has this. It ends the request on which the node reports a stop. */
  readonly #listening: AbortController | undefined;
  /** Why the node has ended a named stream. */
  #verdict: TidingsError | undefined;
  #hasEnded = false;

  /** @internal */
  static async open(requests: Requests, detours: Detours, options: StreamOptions): Promise<StreamWriter> {
    const { name, once, timeout, signal, waitForReader } = options;
    signal?.throwIfAborted();
    const request = waitForReader ? { wait_for_reader: waitForReader === true || duration(waitForReader) } : undefined;
    if (name === undefined) {
      if (once || options.wait) throw invalid("the options wait and once need a name for the stream");
      const opening = requests.repeat(OPEN, { timeout }, async (signal) => {
        const connection = await detours.choose(signal);
        const answer = await connection.requests.call<Opened>(OPEN, encode(request), { timeout, signal });
        return new StreamWriter(connection, answer);
      });
      return failIfLate(opening, signal);
    }
    const subject = `${OPEN}.${checked(name, "stream name")}`;
    return waitForName(requests, { name, notYet: "taken" }, options, async (wait, { signal }) => {
      const connection = await detours.choose(signal);
      // A request that waited for the link would take the name even if the caller had given up by then.
      while (!connection.link.isReady) await connection.requests.ping({ signal });
      const payload = encode({ ...request, wait, once: once || undefined });
      return failIfLate(StreamWriter.#openNamed(connection, subject, payload), signal);
    });
  }

  /** The request stays open with the stream, because a second answer reports a stop or the loss of the name. */
  static #openNamed(connection: Connection, subject: string, payload: Encoded): Promise<StreamWriter> {
    return new Promise((resolve, reject) => {
      const listening = new AbortController();
      let writer: StreamWriter | undefined;
      const take = (answer: Msg) => {
        if (writer) writer.#interrupt(errors.errorOf(answer.json()));
        else resolve((writer = new StreamWriter(connection, parseAnswer(answer), listening)));
      };
      const options = { timeout: Infinity, signal: listening.signal };
      connection.requests.send(subject, payload, options, take).catch(reject);
    });
  }

  private constructor(connection: Connection, answer: Opened, listening?: AbortController) {
    this.id = answer.stream;
    this.#turns = answer.wait_for_reader ? new Turns(1) : undefined;
    this.#listening = listening;
    this.#connection = connection;
    this.#epoch = connection.link.epoch;
    this.#observer.disconnected = this.#observer.closed = () => {
      connection.link.observers.delete(this.#observer);
      this.#interrupted.abort(new StreamFailedError(this.id, "aborted"));
    };
    connection.link.observers.add(this.#observer);
  }

  /** Aborts when a reader stops the stream, when the stream loses its name, and when the connection ends. */
  get signal(): AbortSignal {
    return this.#interrupted.signal;
  }

  /** Adds a chunk, and returns when the node has it. */
  async write(chunk: unknown, options: Input<CallOptions> = {}): Promise<void> {
    const given = callOptions(options);
    const data = this.#encoder.encode(chunk);
    await this.#inTurn(given, (options) => this.#request("push", data, options));
  }

  /**
   * Writes every chunk of the source and finishes the stream.
   * If the source throws, the stream fails. A timeout applies to each chunk.
   */
  async writeAll(source: AsyncIterable<unknown> | Iterable<unknown>, options: Input<CallOptions> = {}): Promise<void> {
    const given = callOptions(options);
    try {
      for await (const chunk of source) await this.write(chunk, given);
    } catch (error) {
      // A source that has got the signal throws an error of its own, which would hide the cause.
      if (this.#verdict) throw this.#verdict;
      await this.fail(error, { timeout: given.timeout }).catch(() => {});
      throw error;
    }
    await this.finish(given);
  }

  async finish(options: Input<CallOptions> = {}): Promise<void> {
    return this.#inTurn(callOptions(options), (options) => this.#end("finish", "", options));
  }

  /** Ends the stream so that its readers get a `StreamFailedError` with this reason. */
  async fail(reason: unknown, options: Input<CallOptions> = {}): Promise<void> {
    try {
      await this.#end("fail", describe(reason).slice(0, 2_000), callOptions(options));
    } catch (error) {
      if (!this.#verdict) throw error;
    }
  }

  /** Fails the stream unless it has ended. JavaScript does not tell this method whether the block has thrown. */
  async [Symbol.asyncDispose](): Promise<void> {
    if (!this.#hasEnded) await this.fail("the writer has not finished the stream").catch(() => {});
  }

  async #inTurn(options: CallOptions, send: (options: CallOptions) => Promise<void>): Promise<void> {
    if (!this.#turns) return send(options);
    // The node limits the wait.
    const { timeout = Infinity, signal } = options;
    await this.#turns.call({ timeout, signal }, send);
  }

  async #end(verb: string, data: Encoded, options: CallOptions): Promise<void> {
    options.signal?.throwIfAborted();
    const ended = this.#request(verb, data, options);
    this.#hasEnded = true;
    this.#connection.link.endWork(this.#observer);
    this.#listening?.abort();
    await ended;
  }

  async #request(verb: string, data: Encoded, options: CallOptions): Promise<void> {
    const { link, requests } = this.#connection;
    if (this.#verdict) throw this.#verdict;
    if (this.#hasEnded) throw invalid(`the stream ${this.id} has already ended`);
    if (link.epoch !== this.#epoch) throw new StreamFailedError(this.id, "aborted");
    try {
      await requests.call(`$TIDINGS.stream.${verb}.${this.id}`, data, { ...options, isImmediate: true });
    } catch (error) {
      const ending = error instanceof TidingsError && this.#endingOf(error);
      if (ending && this.#listening) this.#interrupt(error);
      throw this.#verdict ?? (ending || error);
    }
  }

  /** Translates the refusals which mean that the node has ended the stream. */
  #endingOf({ code, message }: TidingsError): TidingsError | undefined {
    if (code === "stopped") return new errors.StreamStoppedError(this.id);
    if (code === "no_reader") return new StreamFailedError(this.id, "failed", message);
    if (code === "superseded" || code === "expired") return new errors.ClaimLostError(code, message);
  }

  #interrupt(refusal: TidingsError): void {
    // The node counts the stream towards the connection's limit until the writer ends it too.
    if (!this.#hasEnded) this.#end("fail", "", {}).catch(() => {});
    this.#verdict ??= this.#endingOf(refusal) ?? refusal;
    this.#interrupted.abort(this.#verdict);
  }
}

/** A stream that nobody ends would keep its name, and count towards the connection's limit for ever. */
async function failIfLate(opening: Promise<StreamWriter>, signal: AbortSignal | undefined): Promise<StreamWriter> {
  try {
    return await (signal ? abortable(opening, signal) : opening);
  } catch (error) {
    opening.then((unwanted) => unwanted.fail(error)).catch(() => {});
    throw error;
  }
}
