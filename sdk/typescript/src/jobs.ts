/** Submitting jobs, and looking at them. */

import type * as answers from "./answers.js";
import type { Connection } from "./connection.js";
import type { Directory, Listing } from "./directory.js";
import { encode } from "./encoding.js";
import { describe, invalid, JobFailedError } from "./errors.js";
import { currentHandler, waitingFor } from "./handlers.js";
import { followJob, type JobChunk, type JobFollowOptions, WAIT_MS } from "./job-output.js";
import { Payload, type Sender, verified } from "./message.js";
import { callOptions, type Input, jobFollowOptions } from "./options.js";
import type { Requests } from "./requests.js";
import { randomNumber } from "./runtime.js";
import { traced } from "./tracing.js";
import type { CallOptions } from "./waiting.js";
import { checked, decodeBytes, duration, encodeHeaders, type Headers, isGiven } from "./wire.js";

export type JobState = "waiting" | "running" | "done" | "failed" | "cancelled" | "expired";

/** Times are in milliseconds. */
export interface SubmitOptions extends CallOptions {
  headers?: Headers | undefined;
  /** Makes it safe for your program to submit the job again, for example after its own restart. */
  key?: string | undefined;
  /** The jobs of a topic with the same serial key run one at a time. Await each submission to fix their order. */
  serial?: string | number | undefined;
  /** The number of nodes that store the job. The default is 2. */
  copies?: 1 | 2 | undefined;
  /** The number of failures after which the job stays failed. The default is 5. */
  attempts?: number | undefined;
  /** The wait after the first failure, which then doubles. The default is 1 s. */
  backoff?: number | undefined;
  /** How long the job waits for a worker. By default there is no limit. */
  ttl?: number | undefined;
  /** How long a worker may have the job without reporting progress. By default there is no limit. */
  deadline?: number | undefined;
  /** Delays the job, or the first run of a schedule. */
  after?: number | undefined;
  /** Delays it until this time, which may be a text such as `tomorrow 9:00`. */
  at?: Date | string | undefined;
  /** Makes the job a schedule, together with `every` or `cron`. It replaces the schedule of this name. */
  name?: string | undefined;
  every?: number | undefined;
  cron?: string | undefined;
  /** The time zone of `cron` and of a text in `at`. The default is that of this program. */
  zone?: string | undefined;
  /** The id of another job. If that job is cancelled, the new one is cancelled too. */
  tiedTo?: string | undefined;
}

/** The call has no time limit unless you give one. */
export interface ChangeJobsOptions extends CallOptions {
  state?: JobState | undefined;
  /** Only counts the jobs. */
  dryRun?: boolean | undefined;
  /** Leaves schedules as they are. The default is true. */
  keepSchedules?: boolean | undefined;
}

export interface JobChanges {
  count: number;
  /** The jobs that the agent may not change, that changed meanwhile, or whose node was unreachable. */
  skipped: number;
  unanswered: string[];
  /** The number of schedules among the counted jobs, if there are any. */
  scheduleCount?: number;
  /** The first 100 of these schedules. */
  schedules?: { id: string; topic: string; name: string }[];
}

/** The next and the past runs of a schedule. */
export interface ScheduleRuns {
  /** The times of the next three runs. A paused schedule has none. */
  next: Date[];
  lastOutcome: JobState | undefined;
  failedInARow: number;
  skipped: number;
  /** Reasons why the times may differ from what the cron expression seems to say. */
  warnings: string[];
}

/** The name of a recurring job, with either its interval in milliseconds or its cron expression and time zone. */
export interface Schedule {
  name: string;
  every: number | undefined;
  cron: string | undefined;
  zone: string | undefined;
}

export interface JobsOptions extends CallOptions {
  state?: JobState | undefined;
  serial?: string | number | undefined;
  /** The id of the job that has submitted them. */
  parent?: string | undefined;
  /** Adds the beginning of each payload. */
  payloads?: boolean | undefined;
  /** The most jobs to list. By default there is no limit. */
  limit?: number | undefined;
}

export interface JobInfo {
  id: string;
  topic: string;
  state: JobState;
  /** The number of its latest delivery, or 0 before the first. */
  attempt: number;
  sender: Sender;
  /** The node that hands it to workers. */
  owner: string;
  holders: string[];
  submitted: Date;
  changed: Date;
  expires: Date | undefined;
  due?: Date | undefined;
  schedule?: Schedule | undefined;
  runs?: ScheduleRuns | undefined;
  /** The id of the schedule that has created this job. */
  runOf?: string | undefined;
  serial?: string | undefined;
  /** If the job waits for its turn, the id of the job with the same serial key that is running or goes next. */
  waitsFor?: string | undefined;
  worker: string | undefined;
  workerNode: string | undefined;
  progress: string | undefined;
  lastError: string | undefined;
  /** Where the last error happened. Lists leave it out, and token users never see it. */
  traceback?: string | undefined;
  /** The id of the job whose handler has submitted this one. */
  parent?: string | undefined;
  /** The first 4 KiB of the payload, if the job is done or a list was asked for `payloads`. */
  payloadStart?: Payload | undefined;
  payloadBytes?: number | undefined;
  /** Lists have no headers, payloads or results. */
  headers: Headers;
  payload: Payload | undefined;
  result: Payload | undefined;
}

class StoredPayload extends Payload {
  readonly data: Uint8Array;

  constructor(bytes: answers.JobBytes) {
    super();
    this.data = decodeBytes(bytes);
  }
}

/** Refers to a job on any node. */
export class JobHandle {
  readonly id: string;
  readonly #requests: Requests;
  readonly #connection: Connection;

  /** @internal */
  constructor(connection: Connection, id: string) {
    this.id = checked(id, "job id");
    this.#requests = connection.requests;
    this.#connection = connection;
  }

  /**
   * Reads what the worker writes, until the job has ended. If a chunk `restarts`, it replaces the output so
   * far. Raises `JobFailedError` unless the job is done, and `MissingChunksError` as `Agent.follow` does.
   * If the whole output has expired, the last chunk `isResult`.
   */
  follow(options: Input<JobFollowOptions> = {}): AsyncGenerator<JobChunk, void, undefined> {
    return followJob(this.#connection, this.id, jobFollowOptions(options));
  }

  /**
   * Waits until the job has ended, also across reconnects, and without a limit unless you give one. Raises
   * `JobFailedError` unless the job is done.
   */
  async result(options: Input<CallOptions> = {}): Promise<Payload> {
    return waitingFor(this.#requests, this.id, resultOf(this.#requests, this.id, callOptions(options)));
  }

  async info(options: Input<CallOptions> = {}): Promise<JobInfo> {
    return infoOf(await this.#requests.query(`$TIDINGS.job.get.${this.id}`, "", callOptions(options)));
  }

  async cancel(options: Input<CallOptions> = {}): Promise<JobInfo> {
    return infoOf(await this.#requests.call(`$TIDINGS.job.cancel.${this.id}`, "", callOptions(options)));
  }

  /** Starts a job again that has failed, expired or been cancelled. */
  async retry(options: Input<CallOptions> = {}): Promise<JobInfo> {
    return infoOf(await this.#requests.call(`$TIDINGS.job.retry.${this.id}`, "", callOptions(options)));
  }

  /**
   * Lets a delayed job run now. A schedule starts an extra run, which the answer describes. For a running job, this
   * cancels the delay that follows its attempt. Raises `JobStateError` if the job has ended.
   */
  async runNow(options: Input<CallOptions> = {}): Promise<JobInfo> {
    return infoOf(await this.#requests.call(`$TIDINGS.job.run.${this.id}`, "", callOptions(options)));
  }

  /** Removes a job or a schedule in any state, and returns its last description. */
  async delete(options: Input<CallOptions> = {}): Promise<JobInfo> {
    return infoOf(await this.#requests.call(`$TIDINGS.job.delete.${this.id}`, "", callOptions(options)));
  }
}

/** A job that is stored, with its receipt. */
export class SubmittedJob extends JobHandle {
  readonly copies: number;
  readonly copiesOnDisk: number;
  /** Whether no copy is on a disk. */
  readonly memoryOnly: boolean;
  /** Whether a job with the same key or name was stored before. This handle then refers to that job. */
  readonly duplicate: boolean;
  readonly runs: ScheduleRuns | undefined;

  /** @internal */
  constructor(connection: Connection, receipt: answers.JobReceipt) {
    super(connection, receipt.id);
    this.copies = receipt.copies;
    this.copiesOnDisk = receipt.copies_on_disk;
    this.memoryOnly = receipt.memory_only;
    this.duplicate = receipt.duplicate;
    this.runs = receipt.runs && runsOf(receipt.runs);
  }
}

export const isJobId = (text: string): boolean => /^[0-9a-f]{32}$/i.test(text);

export function resultOf(requests: Requests, id: string, { timeout = Infinity, signal }: CallOptions): Promise<Payload> {
  const subject = `$TIDINGS.job.wait.${id}`;
  return requests.repeat(`the job ${id}`, { timeout, signal }, async (signal) => {
    const options = { timeout: WAIT_MS + requests.timeout, signal, isPoll: true };
    for (;;) {
      const { state, result, last_error } = await requests.call<answers.Job>(subject, `${WAIT_MS}ms`, options);
      if (state === "done") return new StoredPayload(result ?? "");
      if (state !== "waiting" && state !== "running") throw new JobFailedError(id, state, last_error);
    }
  });
}

export async function submit(
  connection: Connection,
  topic: string,
  payload: unknown,
  options: SubmitOptions,
): Promise<SubmittedJob> {
  const { at } = options;
  if (at instanceof Date && Number.isNaN(at.getTime())) throw invalid("the option `at` is an invalid date");
  const { tiedTo } = options;
  if (tiedTo !== undefined && !isJobId(tiedTo)) throw invalid(`tiedTo takes the id of a job, not ${describe(tiedTo)}`);
  if (tiedTo && options.name !== undefined) throw invalid("a schedule cannot be tied to a job");
  const timing = {
    "Tidings-After": duration(options.after),
    "Tidings-At": at instanceof Date ? at.toISOString() : at,
    "Tidings-Name": options.name,
    "Tidings-Every": duration(options.every),
    "Tidings-Cron": options.cron,
    "Tidings-Zone": options.zone ?? defaultZone(options),
  };
  const isTimed = Object.values(timing).some((value) => value !== undefined);
  // The runs of a schedule would extend one trace for ever.
  const given = options.name === undefined ? traced(options.headers) : options.headers;
  // A key or the name of a schedule makes it safe to repeat the submission.
  const hasKey =
    options.key !== undefined ||
    Object.entries(given ?? {}).some(([name, value]) => /^tidings-key$/i.test(name) && isGiven(value));
  const needsKey = !hasKey && options.name === undefined;
  const instructions = {
    "Tidings-Parent": options.name === undefined ? (tiedTo ?? currentHandler()?.job.id) : undefined,
    "Tidings-Tied": tiedTo && "true",
    "Tidings-Key": needsKey ? [randomNumber(), randomNumber(), randomNumber()].join("-") : options.key,
    "Tidings-Serial": options.serial,
    "Tidings-Copies": options.copies,
    "Tidings-Attempts": options.attempts,
    "Tidings-Backoff": duration(options.backoff),
    "Tidings-TTL": duration(options.ttl),
    "Tidings-Deadline": duration(options.deadline),
    ...(isTimed && timing),
  };
  const isSerial = options.serial !== undefined;
  const subject = `$TIDINGS.job.${isSerial ? "serial" : isTimed ? "schedule" : "submit"}.${checked(topic)}`;
  const data = encode(payload);
  const { requests } = connection;
  let isKeyNew = needsKey;
  const receipt = await requests.repeat(subject, options, (signal) => {
    // This spares the search on other nodes. After the first attempt, one of them may have the job.
    const headers = encodeHeaders(given, instructions, isKeyNew ? { "Tidings-Key-Is-New": "true" } : undefined);
    isKeyNew = false;
    return requests.call<answers.JobReceipt>(subject, data, { timeout: options.timeout, signal, headers });
  });
  // Only this call can have stored a job with a new key before.
  return new SubmittedJob(connection, needsKey ? { ...receipt, duplicate: false } : receipt);
}

/** Returns the name of the local zone, if the node may need it to read these options. A node would assume UTC. */
function defaultZone({ at, cron }: SubmitOptions): string | undefined {
  const isInstant = typeof at !== "string" || /(Z|[+-]\d\d:\d\d)$/.test(at);
  if (cron === undefined && isInstant) return undefined;
  // UTC has many names or none, and a schedule that is declared with another name would count as changed.
  const year = new Date().getFullYear();
  if ([0, 6].every((month) => new Date(year, month).getTimezoneOffset() === 0)) return "UTC";
  const { timeZone } = Intl.DateTimeFormat().resolvedOptions();
  if (/^[A-Z]/.test(timeZone ?? "")) return timeZone;
  throw invalid('the local time zone has no name; give one, such as zone: "Europe/Berlin"');
}

export async function changeJobs(
  requests: Requests,
  action: "cancel" | "retry" | "delete",
  pattern: string,
  { state, dryRun, keepSchedules = true, timeout, signal }: ChangeJobsOptions,
): Promise<JobChanges> {
  // The wait for a connection keeps its usual time limit.
  await requests.ping({ timeout, signal });
  const request = JSON.stringify({ action, pattern, state, dry_run: dryRun, keep_schedules: keepSchedules });
  const limit = { timeout: timeout ?? Infinity, signal };
  const { schedule_count, ...changes } = await requests.call<answers.JobChanges>("$TIDINGS.job.change", request, limit);
  return schedule_count === undefined ? changes : { ...changes, scheduleCount: schedule_count };
}

export async function listJobs(
  directory: Directory,
  pattern: string | undefined,
  options: JobsOptions,
): Promise<Listing<JobInfo>> {
  const { state, parent, payloads, limit } = options;
  const query = { pattern, state, serial: options.serial?.toString(), parent, payloads };
  const found = await directory.collect<answers.Job>("$TIDINGS.job.list", "jobs", query, options, limit);
  return Object.assign(found.items.map(infoOf), { unanswered: found.unanswered });
}

function runsOf({ next_ms, last_outcome, failed_in_a_row, skipped, warnings }: answers.JobRuns): ScheduleRuns {
  const next = next_ms.map((time) => new Date(time));
  return { next, lastOutcome: last_outcome, failedInARow: failed_in_a_row, skipped, warnings };
}

function infoOf(job: answers.Job): JobInfo {
  const { id, topic, state, attempt, owner, holders, worker, progress, sender, schedule } = job;
  return {
    id,
    topic,
    state,
    attempt,
    owner,
    holders,
    worker,
    progress,
    sender: { identity: verified(sender.identity), role: sender.role, agent: sender.agent, node: sender.node },
    submitted: new Date(job.submitted_ms),
    changed: new Date(job.changed_ms),
    expires: job.expires_ms === undefined ? undefined : new Date(job.expires_ms),
    due: job.due_ms === undefined ? undefined : new Date(job.due_ms),
    schedule: schedule && { name: schedule.name, every: schedule.every_ms, cron: schedule.cron, zone: schedule.zone },
    runs: job.runs && runsOf(job.runs),
    runOf: job.run_of,
    serial: job.serial,
    waitsFor: job.waits_for,
    workerNode: job.worker_node,
    lastError: job.last_error,
    traceback: job.traceback,
    parent: job.parent,
    payloadStart: job.payload_start === undefined ? undefined : new StoredPayload(job.payload_start),
    payloadBytes: job.payload_bytes,
    headers: Object.fromEntries(job.headers?.toReversed() ?? []),
    payload: job.payload === undefined ? undefined : new StoredPayload(job.payload),
    result: job.result === undefined ? undefined : new StoredPayload(job.result),
  };
}
