/** Reads the output of a job, by following the stream of one attempt after the other. */

import { setTimeout as sleep } from "node:timers/promises";
import type { Job, JobStream, NextStream } from "./answers.js";
import { JobFailedError, MissingChunksError, StreamFailedError, UnknownTargetError } from "./errors.js";
import type { Requests } from "./requests.js";
import { Chunk, type FollowOptions, type StreamReaders } from "./streams.js";

export type JobFollowOptions = Omit<FollowOptions, "offset">;

type EndedJob = Job & { state: Exclude<Job["state"], "waiting" | "running"> };

/** How long the node holds one request about a job. It cannot tell when the agent has stopped waiting. */
export const WAIT_MS = 10_000;
const RESUME_PAUSE_MS = 100;

/** A part of a job's output. Its `offset` counts the chunks of the same attempt before it. */
export class JobChunk extends Chunk {
  readonly attempt: number;
  /** Whether another attempt begins with this chunk, so that all earlier chunks are void. */
  readonly restarts: boolean;

  /** @internal */
  constructor(data: Uint8Array, offset: number, attempt: number, restarts: boolean) {
    super(data, offset);
    this.attempt = attempt;
    this.restarts = restarts;
  }
}

export async function* followJob(
  readers: StreamReaders,
  id: string,
  options: JobFollowOptions,
): AsyncGenerator<JobChunk, void, undefined> {
  let current: JobStream | undefined;
  let offset = 0;
  /** Why the current stream has nothing more to read. */
  let end: "complete" | "failed" | "removed" | undefined;
  /** The stream of the last chunk that was returned. */
  let source: string | undefined;
  try {
    for (;;) {
      const next = await nextStream(readers.connection.requests, id, end && current, options.signal);
      if ("state" in next) {
        if (next.state !== "done") throw new JobFailedError(id, next.state, next.last_error);
        if (end === "removed")
          throw new MissingChunksError("missing", `the output of the job ${id} is no longer stored`);
        // An attempt without output has replaced the one that was read.
        if (source && end !== "complete") yield new JobChunk(new Uint8Array(), 0, next.attempt, true);
        return;
      }
      if (next.stream === current?.stream) await sleep(RESUME_PAUSE_MS);
      else offset = 0;
      current = next;
      try {
        for await (const chunk of readers.follow(next.stream, { ...options, offset })) {
          yield new JobChunk(chunk.data, chunk.offset, next.attempt, source !== undefined && source !== next.stream);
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
  } catch (error) {
    if (!(error instanceof MissingChunksError && readers.connection.handlesGaps(options.onGap))) throw error;
    readers.connection.reportGap(options.onGap, { topic: `job.${id}`, reason: "overflow", count: undefined });
  }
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
