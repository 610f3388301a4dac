/** The agent: one connection to a node, with everything that can be done on it. */

import type { Msg, NatsConnection } from "@nats-io/transport-node";
import {
  askAll,
  type AskAllOptions,
  type AssuredOptions,
  type Answers,
  type Outcomes,
  publishAssured,
} from "./assured.js";
import { Barrier } from "./barrier.js";
import { type Claim, type ClaimOptions, Claims } from "./claims.js";
import { Connection } from "./connection.js";
import { Detours } from "./detours.js";
import { type ConnectOptions, persist } from "./dial.js";
import {
  type AgentInfo,
  type ClaimInfo,
  type Listing,
  Directory,
  type Member,
  type MembersOptions,
  type Recipient,
} from "./directory.js";
import { encode } from "./encoding.js";
import { ignoreUnknown, invalid } from "./errors.js";
import {
  changeHistory,
  type History,
  type HistoryChange,
  type HistoryOptions,
  type HistoryRule,
  type KeepHistoryOptions,
  listRules,
  readHistory,
} from "./history.js";
import {
  changeJobs,
  type ChangeJobsOptions,
  type JobChanges,
  JobHandle,
  type JobInfo,
  type JobsOptions,
  listJobs,
  submit,
  type SubmitOptions,
  type SubmittedJob,
} from "./jobs.js";
import { Message } from "./message.js";
import type { Input } from "./options.js";
import * as read from "./options.js";
import { parseReceipt, type Receipt } from "./receipts.js";
import { headersOf } from "./requests.js";
import { runUntilSignal, type RunOptions } from "./shutdown.js";
import {
  findStream,
  type FindStreamOptions,
  type FoundStream,
  stopStream,
  type StopStreamOptions,
} from "./stream-names.js";
import { type StreamOptions, StreamWriter } from "./stream-writer.js";
import { type Chunk, follow, followNamed, type FollowNamedOptions, type FollowOptions } from "./streams.js";
import { type JoinOptions, Subscription } from "./subscription.js";
import { traced, untraced } from "./tracing.js";
import type { Revocation } from "./users.js";
import type { CallOptions } from "./waiting.js";
import { Watch, type WatchOptions } from "./watch.js";
import { checked, duration, encodeHeaders, type Headers } from "./wire.js";
import { Ties } from "./ties.js";
import { type JobHandler, RunningJobs, Worker, type WorkerOptions } from "./worker.js";

export interface AskOptions extends CallOptions {
  headers?: Headers | undefined;
  /** Only this member gets the message, or only the subscribers on the node with this name. */
  to?: Recipient | string | undefined;
}

export interface PublishOptions extends AskOptions {
  /** Keeps the message for later subscribers: until it is replaced, or for this many milliseconds. */
  keep?: boolean | number | undefined;
}

/** Connects to a node, and without `wait` fails at once if none answers. Afterwards the agent reconnects by itself. */
export async function connect(options: Input<ConnectOptions> = {}): Promise<Agent> {
  if (typeof options !== "object") throw invalid('connect takes options, such as { servers: "n1", name: "planner" }');
  const given = read.connectOptions(options);
  // The callbacks of a socket inherit the context in which it was opened.
  return new Agent(await untraced(() => persist(() => Connection.open(given), given)), given.name);
}

/**
 * One connection to the cluster, made by `connect`.
 *
 * A payload is bytes, text, or any other value, which is sent as JSON. Times are in milliseconds.
 */
export class Agent implements AsyncDisposable {
  readonly name: string | undefined;
  readonly #connection: Connection;
  readonly #barrier: Barrier;
  readonly #claims: Claims;
  readonly #detours: Detours;
  readonly #directory: Directory;
  readonly #ties: Ties;
  readonly #runningJobs: RunningJobs;

  /** @internal */
  constructor(connection: Connection, name: string | undefined) {
    this.name = name;
    this.#connection = connection;
    this.#barrier = new Barrier(connection.requests);
    this.#claims = new Claims(connection, this.#barrier);
    this.#detours = new Detours(connection);
    this.#directory = new Directory(connection.requests);
    this.#ties = new Ties(connection);
    this.#runningJobs = new RunningJobs(connection, this.#ties);
  }

  /** The NATS client beneath. */
  get nats(): NatsConnection {
    return this.#connection.link.client;
  }

  /** Whether the agent has a connection to a node at the moment. */
  get connected(): boolean {
    return this.#connection.link.isUp;
  }

  /** The node to which the agent is connected, or was connected last. */
  get node(): string {
    return this.#connection.link.node;
  }

  /** Subscribes to a topic or pattern, and returns when every node knows the new member and its metadata. */
  async join(topic: string, options: Input<JoinOptions> = {}): Promise<Subscription> {
    const given = read.joinOptions(options);
    return new Subscription(this.#connection, this.#barrier, topic, given).start(given);
  }

  /** Lists the other agents' subscriptions that overlap a topic or pattern. */
  async members(topic: string, options: Input<MembersOptions> = {}): Promise<Member[]> {
    return this.#directory.members(topic, read.membersOptions(options));
  }

  /** Lists the agents of all nodes. */
  async agents(options: Input<CallOptions> = {}): Promise<Listing<AgentInfo>> {
    return this.#directory.agents(read.callOptions(options));
  }

  /** Follows the members of a topic or pattern. Returns when the watch has the present ones. */
  async watch(topic: string, options: Input<WatchOptions> = {}): Promise<Watch> {
    const given = read.watchOptions(options);
    return new Watch(this.#connection, topic, given).start(given);
  }

  /** Waits until the agent is the only holder of a topic. Release the claim, for example with `await using`. */
  async claim(topic: string, options: Input<ClaimOptions> = {}): Promise<Claim> {
    return this.#claims.take(topic, read.claimOptions(options));
  }

  /** Lists the claimed topics with their holders and standbys. */
  async claims(pattern?: string, options: Input<CallOptions> = {}): Promise<ClaimInfo[]> {
    return this.#directory.claims(pattern, read.callOptions(options));
  }

  /** Publishes without waiting for the node. The next `flush` or `close` raises a refusal. */
  publish(topic: string, payload: unknown, options: Input<PublishOptions> & { confirm: false }): void;
  /** Returns when the node has accepted the message. A role that may not subscribe to `_INBOX.>` gets no receipt. */
  publish(
    topic: string,
    payload?: unknown,
    options?: Input<PublishOptions & { confirm?: true }>,
  ): Promise<Receipt | undefined>;
  publish(
    topic: string,
    payload?: unknown,
    options: Input<PublishOptions & { confirm?: boolean }> = {},
  ): Promise<Receipt | undefined> | void {
    if (options?.confirm !== false) return this.#publishConfirmed(topic, payload, options);
    this.#connection.post(checked(topic), encode(payload), headersFor(read.publishOptions(options)));
  }

  /** Returns the kept message of a topic, or `undefined` if it has none. */
  async get(topic: string, options: Input<CallOptions> = {}): Promise<Message | undefined> {
    const given = read.callOptions(options);
    const { requests } = this.#connection;
    const subject = `$TIDINGS.get.${checked(topic)}`;
    // The message arrives as an answer, whose subject is the agent's inbox.
    const take = (answer: Msg) =>
      new Message({ subject: topic, data: answer.data, headers: headersOf(answer) } as Msg, this.#connection);
    return requests.repeat(subject, given, (signal) =>
      requests.exchange(subject, "", { ...given, signal }, take).catch(ignoreUnknown),
    );
  }

  /** Removes the kept message of a topic. */
  async clearKept(topic: string, options: Input<CallOptions> = {}): Promise<void> {
    await this.publish(topic, "", { ...read.callOptions(options), headers: { "Tidings-Keep": "clear" } });
  }

  /** Reads the history of a topic or pattern without subscribing. A gap is also reported to `onGap`. */
  async history(topic: string, options: Input<HistoryOptions> = {}): Promise<History> {
    return readHistory(this.#connection, topic, read.historyOptions(options));
  }

  /** Gives the topics of a pattern a history, or changes how much they keep. */
  async keepHistory(pattern: string, options: Input<KeepHistoryOptions> = {}): Promise<HistoryChange> {
    const { last, time, ...call } = read.keepHistoryOptions(options);
    return changeHistory(this.#connection, "keep", pattern, call, { last, time: duration(time) });
  }

  /** Removes the messages that these topics have had so far. The rules stay. */
  async clearHistory(pattern: string, options: Input<CallOptions> = {}): Promise<HistoryChange> {
    return changeHistory(this.#connection, "clear", pattern, read.callOptions(options));
  }

  /** Removes the rule with exactly this pattern, and the messages that no other rule covers. */
  async dropHistory(pattern: string, options: Input<CallOptions> = {}): Promise<HistoryChange> {
    return changeHistory(this.#connection, "drop", pattern, read.callOptions(options));
  }

  /** Lists the patterns whose topics have a history. */
  async historyRules(options: Input<CallOptions> = {}): Promise<HistoryRule[]> {
    return listRules(this.#connection, read.callOptions(options));
  }

  /** Publishes, and returns the outcome for each member. */
  async publishAssured(topic: string, payload?: unknown, options: Input<AssuredOptions> = {}): Promise<Outcomes> {
    return publishAssured(this.#connection, topic, payload, read.assuredOptions(options));
  }

  /** Asks the members of a topic, or one member, and returns the first answer or raises its `ResponderError`. */
  async ask(target: string | Recipient, payload?: unknown, options: Input<AskOptions> = {}): Promise<Message> {
    const given = read.askOptions(options);
    const isMember = typeof target === "object" && target !== null;
    if (isMember && !target.address)
      throw invalid("this member subscribes to a pattern, so name a topic: ask(topic, payload, { to: member })");
    const topic = checked(isMember ? (target.address as string) : target);
    const headers = headersFor(isMember ? { ...given, to: target } : given);
    const request = { timeout: given.timeout, signal: given.signal, headers };
    return this.#connection.requests.exchange(topic, encode(payload), request, (received) => {
      const answer = new Message(received, this.#connection);
      const failure = answer.failureOn(topic);
      if (failure) throw failure;
      return answer;
    });
  }

  /** Asks all members of a topic, and returns as soon as each has answered or left, or when the time has passed. */
  async askAll(topic: string, payload?: unknown, options: Input<AskAllOptions> = {}): Promise<Answers> {
    return askAll(this.#connection, topic, payload, read.askAllOptions(options));
  }

  /** Opens a stream for writing. */
  async stream(options: Input<StreamOptions> = {}): Promise<StreamWriter> {
    return StreamWriter.open(this.#connection.requests, this.#detours, read.streamOptions(options));
  }

  /**
   * Reads a stream until it is complete, also across reconnects. Raises `StreamFailedError` for any other end. Missing
   * chunks raise `MissingChunksError`, unless this call or the agent has an `onGap`.
   */
  follow(id: string, options: Input<FollowOptions> = {}): AsyncGenerator<Chunk, void, undefined> {
    return follow(this.#connection, id, read.followOptions(options));
  }

  /** Returns the newest stream with this name, or `undefined` if there is none. */
  async findStream(name: string, options: Input<FindStreamOptions> = {}): Promise<FoundStream | undefined> {
    return findStream(this.#connection.requests, name, read.findStreamOptions(options)).catch(ignoreUnknown);
  }

  /** Follows the newest stream with this name. Raises `UnknownTargetError` if there is none. */
  followNamed(name: string, options: Input<FollowNamedOptions> = {}): AsyncGenerator<Chunk, void, undefined> {
    return followNamed(this.#connection, name, read.followNamedOptions(options));
  }

  /**
   * Stops the stream with this name, so that its writer and readers get `StreamStoppedError`. Returns whether it was
   * still open. After an outage that may be false, because an earlier request of the same call has stopped it.
   */
  async stopStream(name: string, options: Input<StopStreamOptions> = {}): Promise<boolean> {
    return stopStream(this.#connection.requests, name, read.stopStreamOptions(options));
  }

  /** Submits a job, and returns when it is stored. An interrupted submission is repeated, and stored only once. */
  async submit(topic: string, payload?: unknown, options: Input<SubmitOptions> = {}): Promise<SubmittedJob> {
    const given = read.submitOptions(options);
    const job = await submit(this.#connection, topic, payload, given);
    if (given.tiedTo !== undefined) this.#ties.add(given.tiedTo, job.id);
    return job;
  }

  job(id: string): JobHandle {
    return new JobHandle(this.#connection, id);
  }

  /** Lists the jobs of all nodes. */
  async jobs(pattern?: string, options: Input<JobsOptions> = {}): Promise<Listing<JobInfo>> {
    return listJobs(this.#directory, pattern, read.jobsOptions(options));
  }

  /** Cancels the jobs of a pattern, by default the waiting and running ones. */
  async cancelJobs(pattern: string, options: Input<ChangeJobsOptions> = {}): Promise<JobChanges> {
    return changeJobs(this.#connection.requests, "cancel", pattern, read.changeJobsOptions(options));
  }

  /** Retries the jobs of a pattern, by default the failed and expired ones. */
  async retryJobs(pattern: string, options: Input<ChangeJobsOptions> = {}): Promise<JobChanges> {
    return changeJobs(this.#connection.requests, "retry", pattern, read.changeJobsOptions(options));
  }

  /** Deletes the jobs of a pattern, by default the ones that have ended. */
  async deleteJobs(pattern: string, options: Input<ChangeJobsOptions> = {}): Promise<JobChanges> {
    return changeJobs(this.#connection.requests, "delete", pattern, read.changeJobsOptions(options));
  }

  /** Calls the handler for each job on the matching topics. Returns when the node has accepted the worker. */
  worker(pattern: string, handler: JobHandler): Promise<Worker>;
  worker(pattern: string, options: Input<WorkerOptions>, handler: JobHandler): Promise<Worker>;
  async worker(pattern: string, ...rest: [JobHandler] | [Input<WorkerOptions>, JobHandler]): Promise<Worker> {
    const [options, handler] = rest.length === 1 ? [{}, rest[0]] : rest;
    const given = read.workerOptions(options);
    given.signal?.throwIfAborted();
    return new Worker(this.#connection, this.#runningJobs, pattern, handler, given.slots).start(given);
  }

  /** Calls the function for tokens now, and returns when the rights of the new signed token apply. */
  async renewToken(options: Input<CallOptions> = {}): Promise<void> {
    return this.#connection.renewToken(read.callOptions(options));
  }

  /** Takes a signed revocation. Ends its user's connections on all nodes, and keeps that user's present tokens out. */
  async revoke(revocation: string, options: Input<CallOptions> = {}): Promise<Revocation> {
    const { requests } = this.#connection;
    return requests.repeat("the revocation", read.callOptions(options), (signal) =>
      requests.call("$TIDINGS.revoke", revocation, { signal }),
    );
  }

  /** Returns when the node has taken all messages. Raises the first refusal or possible loss of an unconfirmed one. */
  async flush(options: Input<CallOptions> = {}): Promise<void> {
    return this.#connection.flush(read.callOptions(options));
  }

  /** Gives running jobs back, flushes, and ends the connection with all its memberships, even after a timeout. */
  async close(options: Input<CallOptions> = {}): Promise<void> {
    const given = read.callOptions(options);
    this.#runningJobs.excuseCaller();
    return this.#connection.close(given);
  }

  /** Waits until the agent has closed. Raises an error if the node ends the agent or one of its workers. */
  async closed(): Promise<void> {
    const failure = await Promise.race([this.#connection.link.ended, this.#runningJobs.refusal]);
    if (failure) throw failure;
  }

  /**
   * Waits as `closed` does, and shuts down on SIGTERM or SIGINT: it takes no more jobs, gives back those that outlast
   * the grace period, and returns. The agent closes once the program has released its claims, or after `stopTimeout`.
   * Unless the program listens for that signal too, the process then has 3 s to end before it is made to exit.
   */
  async runForever(options: Input<RunOptions> = {}): Promise<void> {
    return runUntilSignal(this, this.#runningJobs, this.#claims, read.runOptions(options));
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  async #publishConfirmed(topic: string, payload: unknown, input: Input<PublishOptions>): Promise<Receipt | undefined> {
    const options = read.publishOptions(input);
    const request = { timeout: options.timeout, signal: options.signal, headers: headersFor(options) };
    const { requests } = this.#connection;
    const data = encode(payload);
    if (requests.hasInbox)
      return await requests.send(`$TIDINGS.publish.${checked(topic)}`, data, request, parseReceipt);
    await this.#connection.sendConfirmedInTurn(checked(topic), data, request);
  }
}

function headersFor({ headers: given, to, keep }: PublishOptions) {
  const headers = traced(given);
  if (!headers && to === undefined && keep === undefined) return undefined;
  // A message for an unclear receiver must not go to everybody.
  if (to !== undefined && typeof to !== "string" && !to?.id)
    throw invalid("the option `to` takes a member or the name of a node");
  return encodeHeaders(headers, {
    "Tidings-Node": typeof to === "string" ? to : undefined,
    "Tidings-Member": typeof to === "object" ? to.id : undefined,
    "Tidings-Keep": typeof keep === "number" ? duration(keep) : keep ? "true" : undefined,
  });
}
