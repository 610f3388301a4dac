/** Working on jobs. */

import type { Msg, MsgHdrs } from "@nats-io/transport-node";
import type { StopEvent } from "./answers.js";
import { type Connection, type Listener, STOP_TIMEOUT_MS } from "./connection.js";
import { ChunkEncoder, encode, type Encoded } from "./encoding.js";
import * as errors from "./errors.js";
import { describe, disconnected, invalid, TidingsError, warn } from "./errors.js";
import { currentHandler, Slots } from "./handlers.js";
import type { Observer } from "./link.js";
import { Envelope } from "./message.js";
import { callOptions, type Input } from "./options.js";
import { bytesOf, inspect, nextTurn, types } from "./runtime.js";
import type { StandardSchema } from "./schemas.js";
import { SilenceWatch } from "./silence.js";
import type { Ties } from "./ties.js";
import { inTraceOf } from "./tracing.js";
import { type CallOptions, limited } from "./waiting.js";
import { checked, duration, encodeHeaders } from "./wire.js";

export interface WorkerOptions extends CallOptions {
  /** The number of jobs that run at a time. The default is 1. */
  slots?: number | undefined;
  /**
   * Stops the earlier workers for this pattern, for code that runs again in a notebook or after a hot reload. This
   * includes the workers of other agents in this process that have the same servers, name and credentials.
   */
  replace?: boolean | undefined;
}

/** Its return value is the job's result. An exception fails the attempt. */
export type JobHandler = (job: Job) => unknown;

/** A handler throws this to fail its job without further attempts. */
export class Reject extends Error {
  override name = "Reject";
}

/** A handler throws this to give its job back for some milliseconds, up to 30 days. The attempt is not a failure. */
export class RetryAfter extends Error {
  override name = "RetryAfter";
  readonly delay: number;

  constructor(delay: number) {
    super(`retry after ${delay} ms`);
    if (!Number.isFinite(delay) || delay < 0 || delay > 30 * 86_400_000)
      throw invalid(`a job can be retried after 0 ms to 30 days, not after ${describe(delay)}`);
    this.delay = delay;
  }
}

/** A node keeps about this much of an error or a progress report. */
const TEXT_LENGTH_MAX = 2_048;
const TRACEBACK_LENGTH_MAX = 8_192;
/** An attempt keeps this much of its output, to write it again after a resumption. Beyond that it cannot resume. */
const OUTPUT_BYTES_MAX = 4 << 20;
const CHUNK_OVERHEAD_BYTES = 64;

interface Answer {
  suffix: "" | ".fail" | ".reject" | ".release";
  data: Encoded;
  headers?: MsgHdrs | undefined;
}

const RELEASE: Answer = { suffix: ".release", data: "" };

/** The program may reuse its buffer. */
const copyOf = (data: Encoded) => (typeof data === "string" ? data : bytesOf(data));

/** One attempt at a job. */
export class Job extends Envelope {
  readonly id: string;
  /** The number of this delivery. After a fault, two deliveries can have the same number. */
  readonly attempt: number;
  /** Whether a worker may have begun the job before, or even finished it. If so, check for its effects first. */
  readonly redelivered: boolean;
  readonly #connection: Connection;
  readonly #encoder = new ChunkEncoder();
  readonly #stopped = new AbortController();
  /** The reply subject has a meaning only on the connection with this epoch. */
  #reply: string | undefined;
  #epoch: number;
  #resumption: Listener | undefined;
  /** A resumption repeats the output, the last progress report and the answer. */
  #output: Encoded[] | undefined;
  #outputBytes = 0;
  #progress: string | undefined;
  #answer: Answer | undefined;
  /** Once this is set, the job is given back, whatever the handler answers. */
  #isGivenUp = false;
  #wasDetached = false;
  /** The errors that its own payload has caused. */
  readonly #invalid: unknown[] = [];

  /** @internal */
  constructor(received: Msg, connection: Connection) {
    super(received);
    this.id = this.header("Tidings-Job") ?? "";
    this.attempt = Number(this.header("Tidings-Attempt"));
    this.redelivered = this.header("Tidings-Redelivered") === "true";
    this.#connection = connection;
    this.#reply = received.reply;
    this.#epoch = connection.link.epoch;
    if (this.header("Tidings-Resumable") !== undefined) connection.resumptions.track(this);
    if (connection.resumptions.isTracked(this)) this.#output = [];
  }

  /** Aborts when the job is cancelled, passes its deadline or goes to another worker, and when it cannot be resumed. */
  get signal(): AbortSignal {
    return this.#stopped.signal;
  }

  /** @internal */
  override async parse<T>(schema: StandardSchema<T>): Promise<T> {
    try {
      return await super.parse(schema);
    } catch (error) {
      if (error instanceof errors.InvalidPayloadError) this.#invalid.push(error);
      throw error;
    }
  }

  /** @internal */
  isInvalidBy(error: unknown): boolean {
    return this.#invalid.includes(error);
  }

  /** Reports that the work goes on. The job's deadline begins again. */
  progress(text = ""): void {
    if (this.#answer) return;
    const { link } = this.#connection;
    const progress = String(text).slice(0, TEXT_LENGTH_MAX);
    this.#send(".progress", progress);
    this.#progress = progress;
    // Only a flush writes to the socket while the handler blocks the event loop.
    if (link.isUp) void link.flush();
  }

  /** Adds a chunk to the output of this attempt, which others can `follow`. The job's deadline begins again. */
  async write(chunk: unknown, options: Input<CallOptions> = {}): Promise<void> {
    const given = callOptions(options);
    const { link, requests, resumptions } = this.#connection;
    this.signal.throwIfAborted();
    given.signal?.throwIfAborted();
    if (this.#answer) throw invalid(`the attempt at the job ${this.id} has already ended`);
    const data = this.#encoder.encode(chunk);
    if (resumptions.isDetached(this)) {
      link.checkSize(data);
      this.#keep(data);
      if (this.#outputBytes <= OUTPUT_BYTES_MAX) return;
      await limited(resumptions.outcome(this), given, `the resumption of the job ${this.id}`);
      return this.signal.throwIfAborted();
    }
    try {
      // A silent node must not fail the attempt before it can be resumed on another.
      const timeout = given.timeout ?? (resumptions.isTracked(this) ? Infinity : undefined);
      const request = { ...given, timeout, isImmediate: true, onSent: () => this.#keep(data) };
      await requests.call(`${this.#reply}.write`, data, request);
    } catch (error) {
      const isRepeated = error instanceof errors.DisconnectedError && resumptions.isDetached(this) && !this.#isGivenUp;
      if (!isRepeated) throw error;
    }
  }

  /** @internal */
  get tiedTo(): string | undefined {
    return this.header("Tidings-Tied") && this.header("Tidings-Parent");
  }

  /** @internal */
  get isSerial(): boolean {
    return this.header("Tidings-Stop-Timeout") !== undefined;
  }

  /** @internal Whether this error comes from a request or a stream that has ended with the job's former connection. */
  isInterruptedBy(error: unknown): boolean {
    const isAborted = error instanceof errors.StreamFailedError && error.state === "aborted";
    return this.#wasDetached && (isAborted || error instanceof errors.DisconnectedError);
  }

  /** @internal A serial job goes back only when its handler has ended. */
  beginRelease(): void {
    if (!this.isSerial) this.answer(".release", "");
    else if (!this.#answer) this.#send(".stopping", "");
  }

  /** @internal */
  stop(reason: Error): void {
    this.#stopped.abort(reason);
  }

  /** @internal */
  answer(suffix: Answer["suffix"], data: Encoded, headers?: MsgHdrs): void {
    if (this.#answer) return;
    const answer = { suffix, data: copyOf(data), headers };
    this.#sendAnswer(answer);
    this.#answer = answer;
  }

  /** @internal */
  detach(): void {
    this.#wasDetached = true;
    if (this.#resumption) this.#connection.drop(this.#resumption);
    if (!this.#output) this.#giveBack("the connection broke, and the job's output is too long to be written again");
  }

  /** @internal */
  resume(): void {
    const { resumptions } = this.#connection;
    const refused = ({ message }: Error) => {
      if (!this.#answer) this.stop(new TidingsError("stopped", `the job was stopped: ${message}`));
      resumptions.forget(this);
    };
    const listener: Listener = {
      subject: `$TIDINGS.job.resume.${this.id}.${this.attempt}.${this.topic}`,
      receive: (message) => {
        this.#connection.drop(listener);
        if (message.reply) this.#attach(message.reply);
        else refused(errors.errorOf(message.json()));
      },
      refused,
    };
    this.#connection.listen((this.#resumption = listener));
  }

  /** @internal A handler that has ended in time keeps its answer, which a node may still accept. */
  giveUp(): void {
    if (!this.#answer) this.#giveBack("the connection broke, so the job goes to another worker");
  }

  #giveBack(reason: string): void {
    this.#isGivenUp = true;
    this.#output = undefined;
    if (!this.#answer) this.stop(disconnected(reason));
  }

  #attach(reply: string): void {
    const { link, resumptions } = this.#connection;
    this.#reply = reply;
    this.#epoch = link.epoch;
    resumptions.attach(this);
    try {
      for (const data of this.#output ?? []) this.#send(".write", data);
      if (this.#progress !== undefined) this.#send(".progress", this.#progress);
      if (this.#answer) this.#sendAnswer(this.#answer);
    } catch (error) {
      // This node has a smaller limit for payloads than the last one.
      this.#giveBack(describe(error));
      if (this.#answer) this.#sendAnswer(RELEASE);
    }
    if (this.#outputBytes > OUTPUT_BYTES_MAX) this.#output = undefined;
  }

  /** A detached attempt keeps even a chunk that exceeds the limit, and its handler waits. */
  #keep(data: Encoded): void {
    this.#outputBytes += data.length + CHUNK_OVERHEAD_BYTES;
    const fits = this.#outputBytes <= OUTPUT_BYTES_MAX || this.#connection.resumptions.isDetached(this);
    if (fits) this.#output?.push(copyOf(data));
    else this.#output = undefined;
  }

  #sendAnswer(answer: Answer): void {
    const { suffix, data, headers } = this.#isGivenUp ? RELEASE : answer;
    this.#send(suffix, data, headers);
    this.#connection.resumptions.forgetOnceConfirmed(this);
  }

  #send(suffix: string, data: Encoded, headers?: MsgHdrs): void {
    const { link, resumptions } = this.#connection;
    if (resumptions.isDetached(this)) link.checkSize(data);
    else if (link.epoch === this.#epoch && !link.client.isClosed())
      link.send(this.#reply + suffix, data, headers && { headers });
  }
}

/** The workers of this process that take jobs, or still have some. */
const workers = new Set<Worker>();

/** The jobs that the agent's workers have. A connection has one subscription to the stops of all of them. */
export class RunningJobs implements Observer {
  reportRefusal: (error: TidingsError) => void = () => {};
  /** Resolves with the first refusal that ends a running worker. */
  readonly refusal = new Promise<TidingsError>((resolve) => (this.reportRefusal = resolve));
  readonly #connection: Connection;
  readonly #ties: Ties;
  readonly #jobs = new Map<string, Job>();
  readonly #silenceWatch: SilenceWatch;
  readonly #closers = new WeakSet<object>();
  #isListening = false;
  #isFinishing = false;
  #isClosing = false;
  #drained: Promise<unknown> | undefined;
  #stopped: Promise<void> | undefined;
  #onIdle: (() => void) | undefined;

  constructor(connection: Connection, ties: Ties) {
    this.#connection = connection;
    this.#ties = ties;
    this.#silenceWatch = new SilenceWatch(connection.link, () => [...this.#jobs.values()].some((job) => job.isSerial));
  }

  listen(): void {
    if (this.#isListening) return;
    const receive = (notice: Msg) => {
      const { id, attempt, reason } = notice.json<StopEvent>();
      this.#jobs.get(`${id} ${attempt}`)?.stop(new TidingsError("stopped", `the job was stopped: ${reason}`));
    };
    this.#connection.listen({ subject: "$TIDINGS.job.stops", receive, refused: (error) => warn(error.message) });
    const { stopTimeout } = this.#connection;
    const subject = `$TIDINGS.job.stop_timeout.${duration(stopTimeout)}`;
    if (stopTimeout !== STOP_TIMEOUT_MS)
      this.#connection.listen({ subject, receive: () => {}, refused: (error) => warn(error.message) });
    this.#connection.link.observers.add(this);
    this.#isListening = true;
  }

  /** Runs the handler in a free slot, and answers the job. */
  async run(job: Job, slots: Slots, handler: JobHandler): Promise<void> {
    if (this.#isClosing) return job.answer(".release", "");
    const key = `${job.id} ${job.attempt}`;
    this.#jobs.set(key, job);
    if (job.isSerial) this.#silenceWatch.start();
    try {
      // The node counts slots for each connection, but a handler from an earlier one may still be running.
      const result = await slots.turns.run(job.signal, async () => {
        // The results of earlier jobs must reach the socket first, because this handler may block.
        await nextTurn();
        const parent = job.tiedTo;
        if (parent && !(await this.#ties.admit(parent, job.id))) throw new Reject("its parent is cancelled");
        job.signal.throwIfAborted();
        return inTraceOf(job, () => slots.run(job, () => handler(job)));
      });
      if (this.#isClosing) job.answer(".release", "");
      else answerResult(job, result);
    } catch (error) {
      if (this.#isClosing) job.answer(".release", "");
      else if (error instanceof RetryAfter)
        job.answer(".release", "", encodeHeaders({ "Tidings-After": duration(error.delay) }));
      // systemd and terminals also send their signal to the handler's child processes.
      else answerFailure(job, error, this.#isFinishing ? ".release" : ".fail");
    } finally {
      if (this.#jobs.get(key) === job) this.#jobs.delete(key);
      if (this.#isClosing && this.#isIdle()) this.#onIdle?.();
    }
  }

  /** A handler that closes the agent probably waits for that, so the agent must not wait for the handler. */
  excuseCaller(): void {
    const job = currentHandler()?.job;
    if (job) this.#closers.add(job);
    if (this.#isIdle()) this.#onIdle?.();
  }

  /** Takes no more jobs, and returns when the running ones have ended. */
  async finish(): Promise<void> {
    this.#isFinishing = true;
    await Promise.all(this.#workers.map((worker) => worker.stop()));
  }

  isBusy(): boolean {
    return this.#jobs.size > 0;
  }

  disconnected(): void {
    for (const [key, job] of this.#jobs) {
      if (this.#connection.resumptions.isTracked(job)) continue;
      job.giveUp();
      this.#jobs.delete(key);
    }
    if (this.#isIdle()) this.#onIdle?.();
  }

  /**
   * Gives the jobs back, so that their attempts do not count as failed. If there are serial jobs, it returns a promise
   * for the end of their handlers or of the stop timeout.
   */
  stopping(): Promise<void> | undefined {
    if (this.#isClosing) return this.#stopped;
    this.#isClosing = true;
    // A released job would return at once to a worker that still subscribes.
    this.#drained = Promise.all(this.#workers.map((worker) => worker.unsubscribe()));
    for (const [key, job] of this.#jobs) {
      job.beginRelease();
      if (!job.isSerial) this.#jobs.delete(key);
      job.stop(disconnected("the agent is closed"));
    }
    if (this.#isIdle()) return undefined;
    const idle = new Promise<void>((resolve) => (this.#onIdle = resolve));
    return (this.#stopped = limited(idle, { timeout: this.#connection.stopTimeout }, "the handlers").catch(() => {}));
  }

  async closing(): Promise<void> {
    for (const job of this.#jobs.values()) job.answer(".release", "");
    this.closed();
    await this.#drained;
  }

  closed(): void {
    for (const job of this.#jobs.values()) job.stop(disconnected("the agent is closed"));
    this.#jobs.clear();
    this.#onIdle?.();
    for (const worker of this.#workers) worker.forget();
  }

  get #workers(): Worker[] {
    return [...workers].filter((worker) => worker.connection === this.#connection);
  }

  #isIdle(): boolean {
    return [...this.#jobs.values()].every((job) => this.#closers.has(job));
  }
}

/** Fails the whole job if the result cannot be sent, because further attempts would only repeat the work. */
function answerResult(job: Job, result: unknown): void {
  try {
    if (result instanceof Error || types.isNativeError(result))
      throw invalid(`the handler has returned an error instead of throwing it: ${describe(result)}`);
    job.answer("", encode(result));
  } catch (error) {
    const problem = `the result cannot be sent: ${describe(error)}`;
    if (!job.signal.aborted) warn(`the job ${job.id} on ${job.topic} has failed: ${problem}`);
    answerFailure(job, new Reject(problem));
  }
}

function answerFailure(job: Job, error: unknown, retry: ".fail" | ".release" = ".fail"): void {
  // An `AbortError` has the signal's reason as its cause.
  const causes = [error, (error as Error | undefined)?.cause];
  // A retry would write the answer that a reader has stopped.
  const isRejected =
    error instanceof Reject ||
    causes.some((cause) => cause instanceof errors.StreamStoppedError || job.isInvalidBy(cause));
  // The restart of a node must not use up the job's attempts.
  if (causes.some((cause) => job.isInterruptedBy(cause))) retry = ".release";
  if (!isRejected && !job.signal.aborted) {
    const cause = (error instanceof Error && error.stack) || describe(error);
    warn(`attempt ${job.attempt} at the job ${job.id} on ${job.topic} has failed: ${cause}`);
  }
  const text = summary(error).slice(0, TEXT_LENGTH_MAX);
  // Shorten the error's message, so that the stack frames still fit into the traceback.
  const places = inspect(error).replace(describe(error), () => describe(error).slice(0, TEXT_LENGTH_MAX));
  const traceback = { "Tidings-Traceback": JSON.stringify(places.slice(0, TRACEBACK_LENGTH_MAX)) };
  const answers = [[text, traceback], [text], [""]] as const;
  for (const [data, headers] of answers) {
    try {
      return job.answer(isRejected ? ".reject" : retry, data, encodeHeaders(headers));
    } catch {
      // The node's payload limit is smaller than this answer.
    }
  }
}

/** The message of an `AggregateError` says nothing, so its inner errors follow. */
function summary(error: unknown): string {
  const inner = error instanceof AggregateError ? error.errors.map(describe) : [];
  return inner.length > 0 ? `${describe(error)}: ${[...new Set(inner)].join("; ")}` : describe(error);
}

/** Gets jobs until it is stopped or the agent closes. */
export class Worker implements AsyncDisposable {
  /** @internal */
  readonly connection: Connection;
  readonly #pattern: string;
  readonly #handler: JobHandler;
  readonly #slots: Slots;
  readonly #listener: Listener;
  readonly #running = new Set<Promise<void>>();
  #refusal: TidingsError | undefined;
  #hasStarted = false;
  #unsubscribed: Promise<void> | undefined;

  /** @internal Subscribes. `start` waits for the node's answer. */
  constructor(connection: Connection, jobs: RunningJobs, pattern: string, handler: JobHandler, slotCount = 1) {
    this.#pattern = checked(pattern);
    if (!Number.isSafeInteger(slotCount) || slotCount < 1)
      throw invalid(`slots must be a whole number from 1 on, not ${slotCount}`);
    if (typeof handler !== "function") throw invalid("a worker needs a function that handles its jobs");
    const slots = (this.#slots = new Slots(pattern, slotCount));
    this.connection = connection;
    this.#handler = handler;
    this.#listener = {
      subject: `$TIDINGS.job.work.${slotCount}.${pattern}`,
      isWorker: true,
      receive: (received) => {
        const running = jobs.run(new Job(received, connection), slots, handler);
        this.#running.add(running);
        void running.finally(() => this.#running.delete(running));
      },
      refused: (error) => {
        this.#refusal = error;
        if (!this.#hasStarted) return;
        warn(`the worker for ${pattern} gets no more jobs: ${error.message}`);
        jobs.reportRefusal(error);
      },
    };
    jobs.listen();
    connection.listen(this.#listener);
    workers.add(this);
  }

  /** @internal */
  async start(options: WorkerOptions): Promise<this> {
    const { requests } = this.connection;
    try {
      await requests.repeat(`the worker for ${this.#pattern}`, options, (signal) => requests.ping({ signal }));
      if (this.#refusal) throw this.#refusal;
    } catch (error) {
      void this.stop();
      throw error;
    }
    this.#hasStarted = true;
    await this.#replaceEarlier(options.replace);
    return this;
  }

  /** Takes no more jobs, and returns when the running ones have ended. A handler must therefore not wait for it. */
  async stop(options: Input<CallOptions> = {}): Promise<void> {
    return limited(this.#stop(), callOptions(options), `the worker for ${this.#pattern}`);
  }

  async #stop(): Promise<void> {
    await this.unsubscribe();
    await Promise.all(this.#running);
    this.forget();
  }

  /** @internal */
  forget(): void {
    this.#slots.close();
    workers.delete(this);
  }

  /** @internal */
  unsubscribe(): Promise<void> {
    this.#slots.close();
    return (this.#unsubscribed ??= this.connection.drain(this.#listener));
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.stop();
  }

  /** JavaScript cannot tell an edited handler from a second one, so the caller has to choose. */
  async #replaceEarlier(replace: boolean | undefined): Promise<void> {
    if (this.#unsubscribed) return;
    const all = [...workers];
    const earlier = all
      .slice(0, all.indexOf(this))
      .filter((other) => other.#pattern === this.#pattern && other.connection.login === this.connection.login);
    const isDifferent = (other: Worker) => !other.#unsubscribed && String(other.#handler) !== String(this.#handler);
    if (replace) {
      for (const other of earlier) void other.stop();
      await Promise.all(earlier.map((other) => other.unsubscribe()));
    } else if (replace === undefined && earlier.some(isDifferent)) {
      warn(`another handler still works on ${this.#pattern}; pass replace: true to stop it, or false to keep both`);
    }
  }
}
