/** Reads the output of a job, by following the stream of one attempt after the other. */

import type { Job, JobStream, NextStream } from "./answers.js";
import type { Connection } from "./connection.js";
import { JobFailedError, MissingChunksError, StreamFailedError, UnknownTargetError } from "./errors.js";
import { waitingFor } from "./handlers.js";
import type { Requests } from "./requests.js";
import { sleep, startTimer, stopTimer, type Timer } from "./runtime.js";
import { Chunk, follow, type FollowOptions } from "./streams.js";
import { decodeBytes } from "./wire.js";

export interface JobFollowOptions extends FollowOptions {
  /** The attempt to which `offset` refers, by default 1. The output of any other attempt is read from its start. */
  attempt?: number | undefined;
}

type EndedJob = Job & { state: Exclude<Job["state"], "waiting" | "running"> };

/** How long the node holds one request about a job. It cannot tell when the agent has stopped waiting. */
export const WAIT_MS = 10_000;
const RESUME_PAUSE_MS = 100;
/** A reader that has waited this long for a chunk asks whether the job has a newer stream. */
const SILENCE_MS = 2_000;

/** A part of a job's output. Its `offset` counts the chunks of the same attempt before it. */
export class JobChunk extends Chunk {
  readonly attempt: number;
  /** Whether the output begins again with this chunk, so that all earlier chunks are void. */
  readonly restarts: boolean;
  /** Whether this is the job's result, which takes the place of output that has expired. */
  readonly isResult: boolean;

  /** @internal */
  constructor(chunk: Chunk, attempt: number, restarts: boolean, isResult = false) {
    super(chunk.data, chunk.offset, chunk.before);
    this.attempt = attempt;
    this.restarts = restarts;
    this.isResult = isResult;
  }
}

export async function* followJob(
  connection: Connection,
  id: string,
  options: JobFollowOptions,
): AsyncGenerator<JobChunk, void, undefined> {
  let current: JobStream | undefined;
  let offset = options.offset ?? 0;
  /** Why the current stream has nothing more to read. */
  let end: "complete" | "failed" | "removed" | undefined;
  /** The stream of the last chunk that the reader has. */
  let source = offset > 0 ? "an earlier call" : undefined;
  for (;;) {
    const coming = nextStream(connection.requests, id, end && current, options.signal);
    const next = await waitingFor(connection.requests, id, coming).catch((error) => {
      if (!(error instanceof MissingChunksError)) throw error;
    });
    if (!next || ("state" in next && end === "removed"))
      return yield* replaceExpired(connection, id, source !== undefined, options);
    if ("state" in next) {
      if (next.state !== "done") throw new JobFailedError(id, next.state, next.last_error);
      // An attempt without output has replaced the one that was read.
      if (source && end !== "complete") yield new JobChunk(new Chunk(new Uint8Array(), 0, []), next.attempt, true);
      return;
    }
    if (next.stream === current?.stream) await sleep(RESUME_PAUSE_MS);
    else if (!current && next.attempt === (options.attempt ?? 1)) source &&= next.stream;
    else offset = 0;
    current = next;
    try {
      for await (const chunk of followUntilReplaced(connection, id, next.stream, { ...options, offset })) {
        yield new JobChunk(chunk, next.attempt, source !== undefined && source !== next.stream);
        source = next.stream;
        offset = chunk.offset + 1;
      }
      end = "complete";
    } catch (error) {
      // An attempt may outlive an outage of its node, and a stream that seemed aborted then continues.
      if (error instanceof StreamFailedError) end = error.state === "aborted" ? undefined : "failed";
      else if (error instanceof UnknownTargetError) end = "removed";
      else throw error;
    }
  }
}

/** A stream on a crashed node is aborted only after the hold, but its attempt may have resumed long before. */
async function* followUntilReplaced(
  connection: Connection,
  id: string,
  stream: string,
  options: FollowOptions,
): AsyncGenerator<Chunk, void, undefined> {
  const reading = new AbortController();
  const signal = options.signal ? AbortSignal.any([options.signal, reading.signal]) : reading.signal;
  let timer: Timer | undefined;
  const check = async () => {
    const fired = timer;
    const latest = await nextStream(connection.requests, id, undefined, signal).catch(() => {});
    if (timer !== fired || signal.aborted) return;
    const isReplaced = latest && "stream" in latest && latest.stream !== stream;
    if (isReplaced) reading.abort(new StreamFailedError(stream, "aborted"));
    else timer = startTimer(check, SILENCE_MS);
  };
  try {
    timer = startTimer(check, SILENCE_MS);
    for await (const chunk of follow(connection, stream, { ...options, signal }, id)) {
      stopTimer(timer);
      timer = undefined;
      yield chunk;
      timer = startTimer(check, SILENCE_MS);
    }
  } finally {
    stopTimer(timer);
    reading.abort();
  }
}

async function* replaceExpired(
  connection: Connection,
  id: string,
  restarts: boolean,
  { signal, onGap }: JobFollowOptions,
): AsyncGenerator<JobChunk, void, undefined> {
  const job = await connection.requests.query<Job>(`$TIDINGS.job.get.${id}`, "", { signal });
  if (job.state === "failed" || job.state === "cancelled" || job.state === "expired")
    throw new JobFailedError(id, job.state, job.last_error);
  if (connection.handlesGaps(onGap))
    return connection.reportGap(onGap, { topic: `job.${id}`, reason: "overflow", count: undefined });
  // An empty result would hide the loss.
  if (!job.result) throw new MissingChunksError("missing", `the output of the job ${id} is no longer stored`);
  yield new JobChunk(new Chunk(decodeBytes(job.result), 0, []), job.attempt, restarts, true);
}

function nextStream(
  requests: Requests,
  id: string,
  after: JobStream | undefined,
  signal: AbortSignal | undefined,
): Promise<JobStream | EndedJob> {
  const payload = JSON.stringify({ after, wait: `${WAIT_MS}ms` });
  return requests.repeat(`the job ${id}`, { timeout: Infinity, signal }, async (signal) => {
    const options = { timeout: WAIT_MS + requests.timeout, signal, isPoll: true };
    for (;;) {
      const answer = await requests.call<NextStream>(`$TIDINGS.job.stream.${id}`, payload, options);
      if ("attempt" in answer) return answer as JobStream | EndedJob;
    }
  });
}
