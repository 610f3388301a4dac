/**
 * The state of the connection to a node: up or down, moving to another node, or closed.
 *
 * The NATS client reconnects and subscribes again by itself, but discards whatever it is given while it has no
 * connection. So operations wait here until the link is ready.
 */

import * as nats from "@nats-io/transport-node";
import type { Encoded } from "./encoding.js";
import { DeniedError, describe, disconnected, TidingsError, TooLargeError, warn } from "./errors.js";
import type { Gap } from "./gaps.js";
import { bytesOf, startTimer } from "./runtime.js";

/** A part of the agent that has state on the node. None of its methods may throw. */
export interface Observer {
  /** Whether a move to another node would interrupt work. */
  isBusy?(): boolean;
  /** The agent is about to leave its node. The move may still be called off, and the link is then ready again. */
  moving?(): void;
  disconnected?(): void;
  /** The client has subscribed again on a new connection. */
  reconnected?(): void;
  /** The node has reported lost messages. */
  lost?(reason: Gap["reason"], count: number | undefined): void;
  /** The agent is to close. Returns a promise if work has to end before any claim is released. */
  stopping?(): Promise<void> | undefined;
  /** The agent is about to flush and close. */
  closing?(): Promise<void>;
  /** There is an error unless the program itself has closed the agent. */
  closed?(error: TidingsError | undefined): void;
}

/** The client has no public way to watch or give up a silent node. The package depends on an exact version of it. */
type ClientInternals = nats.NatsConnection & {
  protocol: {
    heartbeats: { _reset(): void; cancel(isStale: boolean): void };
    parser: { parse(bytes: Uint8Array): void };
    servers: { selectServer(): unknown };
  };
};

const MOVE_POLL_MS = 20;
/** How long a move waits for the answers to requests that are under way. */
const MOVE_GRACE_MS = 2_000;

export class Link {
  readonly client: nats.NatsConnection;
  readonly observers = new Set<Observer>();
  /** Resolves when the link has closed for good, with the cause unless the program has closed it. */
  readonly ended: Promise<TidingsError | undefined>;
  /** Whether the agent reconnects. The node then keeps its work for the next connection, which resumes that work. */
  readonly canResume: boolean;
  /** Numbers the connections. A reply subject of the node has a meaning only on the connection that got it. */
  #epoch = 0;
  /** The node's INFO at the start of the connection. The client forgets it while there is no connection. */
  #info: nats.ServerInfo | undefined;
  #heardAt = 0;
  #isUp = true;
  #isReady = true;
  /** A node announces its drain only once, and its later descriptions of itself omit it. */
  #isDrainAnnounced = false;
  #infoAtLastPing: nats.ServerInfo | undefined;
  #wakeMove: (() => void) | undefined;
  /** Tells the node that the end of this connection does not free the agent's work. */
  #moveNotice: nats.Subscription | undefined;
  #closeCause: Error | undefined;
  #failure: TidingsError | undefined;
  /** Counts the posted messages, and those of them that were flushed or belong to an earlier connection. */
  #postedCount = 0;
  #settledCount = 0;
  /** The operations that wait for the link, in their order. Each owner bounds its own, by a timeout or by size. */
  readonly #waiting = new Set<() => void>();
  readonly #hasOpenRequests: () => boolean;

  constructor(client: nats.NatsConnection, mayReconnect: boolean, hasOpenRequests: () => boolean) {
    this.client = client;
    this.#info = client.info;
    this.canResume = mayReconnect;
    this.#hasOpenRequests = hasOpenRequests;
    this.#watchInput();
    this.ended = this.#followStatus();
  }

  get node(): string {
    return this.#info?.server_name ?? "";
  }

  get epoch(): number {
    return this.#epoch;
  }

  /** When the last bytes of the present or the last connection were read. */
  get heardAt(): number {
    return this.#heardAt;
  }

  get isUp(): boolean {
    return this.#isUp;
  }

  /** Whether new operations may begin. They wait while the agent moves or restores a connection. */
  get isReady(): boolean {
    return this.#isReady;
  }

  /** Whether the end of the connection would interrupt work. */
  get isBusy(): boolean {
    return [...this.observers].some((observer) => observer.isBusy?.());
  }

  get isDraining(): boolean {
    return this.#isDrainAnnounced || Boolean(this.client.info?.ldm);
  }

  /** Whether the agent should leave its draining node, but has not begun to move. */
  get isLingering(): boolean {
    return this.canResume && this.#isReady && this.isDraining;
  }

  /** The number of messages that were posted on this connection, and that no flush has confirmed. */
  get unflushedCount(): number {
    return this.#postedCount - this.#settledCount;
  }

  closedError(): TidingsError {
    return this.#failure ?? disconnected("the agent is closed");
  }

  checkOpen(): void {
    if (this.client.isClosed()) throw this.closedError();
  }

  /** Runs an operation, which must not throw, now or when the link is ready. */
  whenReady(operation: () => void): void {
    if (this.#isReady) operation();
    else this.#waiting.add(operation);
  }

  withdraw(operation: () => void): void {
    this.#waiting.delete(operation);
  }

  /** Removes a busy observer. A move that has waited for it begins before the program can start its next work. */
  endWork(observer: Observer): void {
    this.observers.delete(observer);
    this.#wakeMove?.();
  }

  /** Hands a message to the client. The link must be up. */
  send(subject: string, data: Encoded, options?: nats.PublishOptions): void {
    try {
      this.client.publish(subject, data, options);
    } catch (cause) {
      throw cause instanceof nats.InvalidArgumentError ? this.#tooLarge({ cause }) : this.closedError();
    }
  }

  /** Throws if the last node would not have taken this payload, which is to be sent later. */
  checkSize(data: Encoded): void {
    const { length } = typeof data === "string" ? bytesOf(data) : data;
    if (length > (this.#info?.max_payload ?? Infinity)) throw this.#tooLarge();
  }

  /** Sends a message that only a flush confirms. */
  post(subject: string, data: Encoded, headers: nats.MsgHdrs | undefined): void {
    this.send(subject, data, headers && { headers });
    this.#postedCount++;
  }

  /** Waits for a pong. Returns false if the connection breaks first, and never returns if the link closes first. */
  async flush(): Promise<boolean> {
    const epoch = this.#epoch;
    const postedCount = this.#postedCount;
    try {
      await this.client.flush();
    } catch {
      return false;
    }
    this.#settledCount = Math.max(this.#settledCount, postedCount);
    return this.#epoch === epoch && this.#isUp;
  }

  /** Ends the connection without waiting for the node. If the node wakes, it keeps the agent's work. */
  leaveSilentNode(): void {
    const { client } = this;
    const { protocol } = client as ClientInternals;
    if (client.isClosed()) return;
    if (!client.isDraining()) this.#announceMove();
    void this.flush();
    // The client tries the first server next, and a frozen node would use up the time that is left for resuming.
    if (client.getServers()[0]?.listen === client.getServer()) protocol.servers.selectServer();
    protocol.heartbeats.cancel(true);
  }

  /** There is a cause if the SDK gives up, rather than the program. */
  async close(cause?: Error): Promise<void> {
    this.#closeCause ??= cause;
    await this.client.close();
    await this.ended;
  }

  #tooLarge(options?: ErrorOptions): TooLargeError {
    const problem = `payload and headers exceed the limit of ${(this.client.info ?? this.#info)?.max_payload} bytes`;
    const advice = "write large data to a stream in smaller parts, or raise limits.payload_bytes_max";
    return new TooLargeError("too_large", `${problem}; ${advice}`, options);
  }

  async #followStatus(): Promise<TidingsError | undefined> {
    for await (const { type } of this.client.status()) {
      if (type === "ldm" || type === "disconnect") this.#isDrainAnnounced = type === "ldm";
      if (type === "disconnect" && this.#isUp) this.#goDown();
      else if (type === "reconnect" && !this.#isUp) void this.#restore();
      else if (type === "ldm" && this.#isReady) void this.#move();
      else if (type === "ping") this.#noteSignOfLife();
    }
    const cause = (await this.client.closed()) ?? this.#closeCause;
    if (cause instanceof nats.AuthorizationError || cause instanceof nats.UserAuthenticationExpiredError) {
      const problem = `the node no longer admits the agent (${cause.message})`;
      this.#failure = new DeniedError("denied", problem, { cause });
    } else if (cause instanceof DeniedError) {
      this.#failure = cause;
    } else if (cause) {
      this.#failure = disconnected(`the connection has ended: ${describe(cause)}`, { cause });
    }
    this.#isUp = this.#isReady = false;
    this.#waiting.clear();
    for (const observer of this.observers) observer.closed?.(this.#failure);
    this.observers.clear();
    return this.#failure;
  }

  /** Each connection has a parser of its own. */
  #watchInput(): void {
    const { parser } = (this.client as ClientInternals).protocol;
    const parse = parser.parse.bind(parser);
    this.#heardAt = performance.now();
    parser.parse = (bytes) => {
      this.#heardAt = performance.now();
      parse(bytes);
    };
  }

  #announceMove(): void {
    if (this.canResume) this.#moveNotice ??= this.client.subscribe("$TIDINGS.moving", { callback() {} });
  }

  /** Under backpressure the node reads no pings, and repeats its INFO instead. The client would count only pongs. */
  #noteSignOfLife(): void {
    if (this.client.info !== this.#infoAtLastPing) (this.client as ClientInternals).protocol.heartbeats._reset();
    this.#infoAtLastPing = this.client.info;
  }

  #goDown(): void {
    // A link that is not ready is moving on purpose, or has just come back from a loss that was reported.
    if (this.#isReady) warn(`lost the connection to the node ${this.node}`);
    this.#isUp = this.#isReady = false;
    this.#epoch++;
    this.#moveNotice?.unsubscribe();
    this.#moveNotice = undefined;
    for (const observer of [...this.observers]) observer.disconnected?.();
    this.#settledCount = this.#postedCount;
  }

  async #restore(): Promise<void> {
    this.#isUp = true;
    this.#watchInput();
    this.#info = this.client.info ?? this.#info;
    for (const observer of [...this.observers]) observer.reconnected?.();
    // Learn first which subscriptions the node refuses, because requests need the one for their answers.
    if (!(await this.flush())) return;
    this.#becomeReady();
  }

  #becomeReady(): void {
    this.#moveNotice?.unsubscribe();
    this.#moveNotice = undefined;
    this.#isReady = true;
    for (const operation of this.#waiting) operation();
    this.#waiting.clear();
    if (this.isDraining) void this.#move();
  }

  /** Leaves a draining node as soon as that interrupts nothing. In the end, the node closes the connection itself. */
  async #move(): Promise<void> {
    const epoch = this.#epoch;
    const pause = () => new Promise<void>((resolve) => startTimer((this.#wakeMove = resolve), MOVE_POLL_MS));
    const waitWhile = async (condition: () => boolean) => {
      while (this.#isUp && this.#epoch === epoch && condition()) await pause();
      return this.#isUp && this.#epoch === epoch;
    };
    const isBusy = () => this.isBusy;
    if (!this.canResume || this.client.getServers().length < 2) return;
    if (!(await waitWhile(isBusy)) || !this.#isReady) return;
    this.#isReady = false;
    const deadline = performance.now() + MOVE_GRACE_MS;
    if (!(await waitWhile(() => !isBusy() && this.#hasOpenRequests() && performance.now() < deadline))) return;
    if (this.client.isDraining()) return;
    for (const observer of this.observers) observer.moving?.();
    this.#announceMove();
    if (!(await this.flush())) return;
    // A request that was under way may have opened a stream, and other calls must not wait for its end.
    if (isBusy()) this.#becomeReady();
    else await this.client.reconnect().catch(() => {});
  }
}
