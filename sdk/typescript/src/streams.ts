/** Streams: output that others can read while it is still being written. */

import { setTimeout as sleep } from "node:timers/promises";
import type { Connection } from "./connection.js";
import { encode, type Encoded } from "./encoding.js";
import { describe, invalid, MissingChunksError, StreamFailedError, TidingsError } from "./errors.js";
import type { GapOptions } from "./gaps.js";
import type { Observer } from "./link.js";
import { Payload } from "./message.js";
import { Pages } from "./stream-pages.js";
import { abortable, type CallOptions, Turns } from "./waiting.js";
import { checked, duration } from "./wire.js";

export interface FollowOptions extends GapOptions {
  /** The number of chunks to skip. */
  offset?: number | undefined;
  signal?: AbortSignal | undefined;
}

export interface StreamOptions extends CallOptions {
  /**
   * Makes `write` wait instead of displacing unread chunks, so that the stream can have any size. The stream fails if
   * no reader advances for five minutes, or for this many milliseconds.
   */
  waitForReader?: boolean | number | undefined;
}

const SETTLING_PAUSE_MS = 100;

/** Stops the pushes for an iterator that was dropped without a call of `return`. */
const abandoned = new FinalizationRegistry<Pages>((pages) => pages.close());

export class Chunk extends Payload {
  readonly data: Uint8Array;
  /** The position in the stream. To resume after this chunk, follow from `offset + 1`. */
  readonly offset: number;

  /** @internal */
  constructor(data: Uint8Array, offset: number) {
    super();
    this.data = data;
    this.offset = offset;
  }
}

/** Writes one stream. The node aborts the stream if the writer's connection breaks. */
export class StreamWriter implements AsyncDisposable {
  /** Readers on any node pass this to `follow`. */
  readonly id: string;
  readonly #connection: Connection;
  readonly #observer: Observer = { isBusy: () => true };
  readonly #epoch: number;
  /** The writes that wait for a reader take turns, because the node holds back only a few of them. */
  readonly #turns: Turns | undefined;
  #hasEnded = false;

  /** @internal */
  static async open(connection: Connection, { timeout, signal, waitForReader }: StreamOptions): Promise<StreamWriter> {
    signal?.throwIfAborted();
    const request = waitForReader ? { wait_for_reader: waitForReader === true || duration(waitForReader) } : "";
    const writer = connection.requests
      .query<{ stream: string; wait_for_reader?: true }>("$TIDINGS.stream.open", encode(request), { timeout })
      .then((answer) => new StreamWriter(connection, answer.stream, answer.wait_for_reader ?? false));
    try {
      return await (signal ? abortable(writer, signal) : writer);
    } catch (error) {
      // A stream that nobody ends would count towards the connection's limit for ever.
      writer.then((unwanted) => unwanted.fail(error)).catch(() => {});
      throw error;
    }
  }

  private constructor(connection: Connection, id: string, waitsForReader: boolean) {
    this.id = id;
    this.#turns = waitsForReader ? new Turns(1) : undefined;
    this.#connection = connection;
    this.#epoch = connection.link.epoch;
    this.#observer.disconnected = () => void connection.link.observers.delete(this.#observer);
    connection.link.observers.add(this.#observer);
  }

  /** Adds a chunk, and returns when the node has it. */
  async write(chunk: unknown, options: CallOptions = {}): Promise<void> {
    const data = encode(chunk);
    await this.#inTurn(options, (options) => this.#request("push", data, options));
  }

  /**
   * Writes every chunk of the source and finishes the stream.
   * If the source throws, the stream fails. A timeout applies to each chunk.
   */
  async writeAll(source: AsyncIterable<unknown> | Iterable<unknown>, options: CallOptions = {}): Promise<void> {
    try {
      for await (const chunk of source) await this.write(chunk, options);
    } catch (error) {
      await this.fail(error, { timeout: options.timeout }).catch(() => {});
      throw error;
    }
    await this.finish(options);
  }

  finish(options: CallOptions = {}): Promise<void> {
    return this.#inTurn(options, (options) => this.#end("finish", "", options));
  }

  /** Ends the stream so that its readers get a `StreamFailedError` with this reason. */
  fail(reason: unknown, options: CallOptions = {}): Promise<void> {
    return this.#end("fail", describe(reason).slice(0, 2_000), options);
  }

  /** Fails the stream unless it has ended. JavaScript does not tell this method whether the block has thrown. */
  async [Symbol.asyncDispose](): Promise<void> {
    if (!this.#hasEnded) await this.fail("the writer has not finished the stream").catch(() => {});
  }

  async #inTurn(options: CallOptions, send: (options: CallOptions) => Promise<void>): Promise<void> {
    if (!this.#turns) return send(options);
    // The node limits the wait.
    const { timeout = Infinity, signal } = options;
    try {
      await this.#turns.call({ timeout, signal }, send);
    } catch (error) {
      const hasNoReader = error instanceof TidingsError && error.code === "no_reader";
      throw hasNoReader ? new StreamFailedError(this.id, "failed", error.message) : error;
    }
  }

  async #end(verb: string, data: Encoded, options: CallOptions): Promise<void> {
    options.signal?.throwIfAborted();
    const ended = this.#request(verb, data, options);
    this.#hasEnded = true;
    this.#connection.link.observers.delete(this.#observer);
    await ended;
  }

  async #request(verb: string, data: Encoded, options: CallOptions): Promise<void> {
    const { link, requests } = this.#connection;
    if (this.#hasEnded) throw invalid(`the stream ${this.id} has already ended`);
    if (link.epoch !== this.#epoch) throw new StreamFailedError(this.id, "aborted");
    await requests.call(`$TIDINGS.stream.${verb}.${this.id}`, data, { ...options, isImmediate: true });
  }
}

/** The streams that an agent reads. */
export class StreamReaders {
  readonly connection: Connection;

  constructor(connection: Connection) {
    this.connection = connection;
  }

  follow(id: string, options: FollowOptions): AsyncGenerator<Chunk, void, undefined> {
    const pages = new Pages(this.connection, id, options.signal);
    const chunks = this.#read(pages, id, options);
    abandoned.register(chunks, pages);
    return chunks;
  }

  async *#read(pages: Pages, id: string, options: FollowOptions): AsyncGenerator<Chunk, void, undefined> {
    if (!/-\d+-\d+$/.test(checked(id, "stream id"))) throw invalid(`${id} is not a valid stream id`);
    let offset = options.offset ?? 0;
    try {
      for (;;) {
        const { from, chunks, end, reason } = await pages.next(offset);
        if (from > offset) this.#skip(id, from - offset, options);
        offset = from;
        for (const data of chunks) {
          options.signal?.throwIfAborted();
          yield new Chunk(data, offset++);
        }
        pages.confirm();
        if (!end) continue;
        if (end === "complete") return;
        if (end === "failed" || !this.connection.requests.isSettling) throw new StreamFailedError(id, end, reason);
        // The agent's new node may only believe that the writer's node is down.
        pages.close();
        await sleep(SETTLING_PAUSE_MS);
      }
    } finally {
      pages.close();
    }
  }

  #skip(id: string, count: number, { onGap }: GapOptions): void {
    if (!this.connection.handlesGaps(onGap)) {
      const advice = "write it with waitForReader, or pass onGap to read the rest";
      throw new MissingChunksError("missing", `the stream ${id} no longer has the next ${count} chunks: ${advice}`);
    }
    this.connection.reportGap(onGap, { topic: `stream.${id}`, reason: "overflow", count });
  }
}
