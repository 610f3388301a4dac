/** Reads streams: output that can be read while it is still being written. */

import { textOf, type Unfinished, UNFINISHED_BYTES_MAX, unfinishedAfter } from "./characters.js";
import type { Connection } from "./connection.js";
import { invalid, MissingChunksError, StreamFailedError, StreamStoppedError } from "./errors.js";
import type { GapOptions } from "./gaps.js";
import { Payload } from "./message.js";
import { sleep } from "./runtime.js";
import { findStream, type FindStreamOptions, isNamed } from "./stream-names.js";
import { Pages } from "./stream-pages.js";
import { checked } from "./wire.js";

export interface FollowOptions extends GapOptions {
  /** The number of chunks to skip. */
  offset?: number | undefined;
  signal?: AbortSignal | undefined;
}

export interface FollowNamedOptions extends FollowOptions, Pick<FindStreamOptions, "wait" | "after"> {}

const SETTLING_PAUSE_MS = 100;

/** Stops the pushes for an iterator that was dropped without a call of `return`. */
const abandoned = new FinalizationRegistry<Pages>((pages) => pages.close());

export class Chunk extends Payload {
  readonly data: Uint8Array;
  /** The position in the stream. To resume after this chunk, follow from `offset + 1`. */
  readonly offset: number;
  readonly #before: Unfinished;

  /** @internal */
  constructor(data: Uint8Array, offset: number, before: Unfinished) {
    super();
    this.data = data;
    this.offset = offset;
    this.#before = before;
  }

  /** @internal */
  get before(): Unfinished {
    return this.#before;
  }

  /** Returns the characters that end in this chunk, so the text is intact however the writer has cut its bytes. */
  override text(): string {
    const text = textOf(this.#before, this.data);
    return this.offset === 0 ? text.replace(/^\uFEFF/, "") : text;
  }
}

type Chunks = AsyncGenerator<Chunk, void, undefined>;

export function follow(connection: Connection, id: string, options: FollowOptions, job?: string): Chunks {
  const pages = new Pages(connection, id, options.signal, job);
  const chunks = read(connection, pages, id, options);
  abandoned.register(chunks, pages);
  return chunks;
}

export async function* followNamed(connection: Connection, name: string, options: FollowNamedOptions): Chunks {
  const { id } = await findStream(connection.requests, name, options);
  yield* follow(connection, id, options);
}

async function* read(connection: Connection, pages: Pages, id: string, options: FollowOptions): Chunks {
  if (!/-\d+-\d+$/.test(checked(id, "stream id")) && !isNamed(id)) throw invalid(`${id} is not a valid stream id`);
  const first = options.offset ?? 0;
  if (!Number.isInteger(first) || first < 0) throw invalid(`the offset must be a number of chunks, not ${first}`);
  // The first character may begin in the chunks before the offset.
  let offset = Math.max(first - UNFINISHED_BYTES_MAX, 0);
  let unfinished: Unfinished = offset === 0 ? [] : undefined;
  try {
    for (;;) {
      const { from, chunks, end, reason, writer_waits = false } = await pages.next(offset);
      const missed = from - Math.max(offset, first);
      if (missed > 0) skip(connection, id, missed, writer_waits, options);
      if (from > offset) unfinished = undefined;
      offset = from;
      for (const data of chunks) {
        options.signal?.throwIfAborted();
        if (offset >= first) yield new Chunk(data, offset, unfinished);
        unfinished = unfinishedAfter(unfinished, data);
        offset++;
      }
      pages.confirm();
      if (!end) continue;
      if (end === "complete") return;
      if (reason === "stopped" && isNamed(id)) throw new StreamStoppedError(id);
      if (end === "failed" || !connection.requests.isSettling) throw new StreamFailedError(id, end, reason);
      // The agent's new node may only believe that the writer's node is down.
      pages.close();
      await sleep(SETTLING_PAUSE_MS);
    }
  } finally {
    pages.close();
  }
}

function skip(connection: Connection, id: string, count: number, writerWaits: boolean, { onGap }: GapOptions): void {
  if (!connection.handlesGaps(onGap)) {
    const advice = writerWaits
      ? "its writer waits only for the fastest reader, so give each reader a stream, or pass onGap to read the rest"
      : "write it with waitForReader, or pass onGap to read the rest";
    throw new MissingChunksError("missing", `the stream ${id} no longer has the next ${count} chunks: ${advice}`);
  }
  connection.reportGap(onGap, { topic: `stream.${id}`, reason: "overflow", count });
}
