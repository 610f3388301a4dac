/**
 * Claims: subscriptions that are alone on their topics.
 *
 * A `Claim` is resumed only with its own fencing number, and its end is final, so a reconnect cannot make a former
 * holder the holder again. A standby that loses its place begins a new `Claim`, and the program sees only the one
 * that is granted.
 */

import type * as nats from "@nats-io/transport-node";
import type { Barrier } from "./barrier.js";
import type { Connection } from "./connection.js";
import * as errors from "./errors.js";
import type { Claimant, ClaimLostError } from "./errors.js";
import type { Gap } from "./gaps.js";
import { type Lease, Leases } from "./leases.js";
import type { Observer } from "./link.js";
import { Mailbox } from "./mailbox.js";
import { Message } from "./message.js";
import { callOptions, type Input } from "./options.js";
import { bytesOf, sleep, startTimer, stopTimer, type Timer } from "./runtime.js";
import { abortable, type CallOptions, limited, supervise } from "./waiting.js";
import { checked, duration } from "./wire.js";

/** A standby waits without a time limit unless you give one. `timeout` and `signal` apply only to the wait. */
export interface ClaimOptions extends CallOptions {
  /** Ends the claim if the holder is silent or blocks its event loop for this long. By default, blocks do no harm. */
  ttl?: number | undefined;
  /**
   * By default, a claim needs a majority of the cluster's voters. With 1, each side of a partition may have a holder.
   * With more, at least this many nodes must also reach each other.
   */
  minNodes?: number | undefined;
  /** With `false`, a claim that has a holder raises `ClaimTakenError`. */
  wait?: boolean | undefined;
  /** With `false`, the call does not wait until every node knows the subscription, which a mere lock does not need. */
  waitForAll?: boolean | undefined;
  /** A text that others see in lists and refusals. */
  reason?: string | undefined;
}

interface End {
  code: string;
  error: string;
  holder?: Claimant;
}

type Notice =
  | { event: "held"; fence: number }
  | { event: "extended"; ms: number }
  | { event: "waiting"; reason: string }
  | ({ event: "lost" | "refused" } & End);

const NOTICES = "$TIDINGS.claim";
/** Further releases wait in the agent, so that the renewal of its other claims does not queue behind them all. */
const DRAINS_MAX = 256;
const DOUBT_POLL_MS = 2;
/** Longer than the reason that a node keeps, and short enough to fit into one line of the protocol. */
const REASON_CHARACTERS_MAX = 256;
const RELEASED: End = { code: "released", error: "the program has released the claim" };
const DISCONNECTED: End = { code: "disconnected", error: "the connection to the node has ended" };
const EXPIRED: End = {
  code: "expired",
  error: "the node has not answered within the TTL, or the event loop was blocked for that long",
};

/**
 * A claim that the agent has got, and an async iterator of the topic's messages, which ends if the claim is lost.
 *
 * After a loss, stop the work and then release the claim, because a successor waits for that for up to the TTL.
 */
export class Claim implements AsyncIterableIterator<Message>, AsyncDisposable {
  readonly topic: string;
  readonly #registry: Claims;
  /** The options of the claim, as its subject has them. */
  readonly #terms: string;
  #lease: Lease;
  /** The subscription on the present connection. */
  #subscription: nats.Subscription | undefined;
  /** These three are made on demand, because a claim that serves as a lock needs none of them. */
  #mailbox: Mailbox<Message> | undefined;
  #controller: AbortController | undefined;
  #ended: Promise<void> | undefined;
  #fence = 0;
  /** Resumes the call that waits for this claim, and later the calls that wait for its end. */
  #wake: (() => void) | undefined;
  /** Whether the program has got this claim. */
  #isHandedOver = false;
  #end: End | undefined;
  #endedAt = Infinity;
  #isEndSeen = false;
  #leaveTimer: Timer | undefined;

  /** @internal */
  constructor(registry: Claims, topic: string, terms: string, ttl: number | undefined) {
    this.topic = topic;
    this.#registry = registry;
    this.#terms = terms;
    this.#lease = registry.leases.add(this, ttl);
    this.#subscribe(",explain=true");
    registry.subscribed.add(this);
  }

  /** The fencing number. It exceeds the number of every earlier holder that the nodes know of. */
  get fence(): number {
    return this.#fence;
  }

  /**
   * Whether the claim is safe now. After a freeze or a blocked event loop of some seconds, it is false until the node
   * has answered. `check` waits for that.
   */
  get held(): boolean {
    return !this.#seesEnd() && this.#lease.remaining > 0;
  }

  /** Returns whether the agent holds the claim. After a block, it waits until the node has answered. */
  async check(): Promise<boolean> {
    await this.#settleDoubt();
    return !this.#seesEnd();
  }

  /** Aborts with a `ClaimLostError` when the claim ends. After a release, its code is `released`. */
  get signal(): AbortSignal {
    this.#controller ??= new AbortController();
    if (this.#seesEnd()) this.#controller.abort(this.#loss());
    return this.#controller.signal;
  }

  /** Waits until the claim has ended, and returns the reason. It waits without a limit unless you give one. */
  async lost(options: Input<CallOptions> = {}): Promise<ClaimLostError> {
    const given = callOptions(options);
    if (!this.#seesEnd()) {
      this.#ended ??= new Promise((resolve) => (this.#wake = resolve));
      await limited(this.#ended, given, `the claim on ${this.topic}`);
    }
    this.#isEndSeen = true;
    return this.#loss();
  }

  /** Returns the next message, or raises `ClaimLostError`. It waits without a limit unless you give one. */
  async receive(options?: Input<CallOptions>): Promise<Message> {
    const { value } = await this.#next(options === undefined ? undefined : callOptions(options));
    if (!value) throw this.#loss();
    return value;
  }

  /** Frees the topic, and raises `ClaimLostError` if the claim was lost without the program having seen that. */
  async release(options: Input<CallOptions> = {}): Promise<void> {
    const { timeout, signal } = callOptions(options);
    const { link, requests, resumptions } = this.#registry.connection;
    // A signal that aborts only now comes too late to stop the work.
    const wasSeen = this.#isEndSeen || this.#controller?.signal.aborted;
    const what = `the claim on ${this.topic}`;
    if (this.#isInDoubt) await limited(this.#settleDoubt(), { timeout, signal }, what).catch(() => this.expire());
    const isOverlooked = this.#seesEnd() && !wasSeen && this.#end !== RELEASED;
    this.leave(RELEASED);
    if (link.isUp && this.#subscription && !resumptions.isDetached(this)) {
      // A claim on a silent node ends by itself, so a longer wait would gain nothing.
      const confirmed = limited(this.#registry.confirmReleases(), { timeout: this.#lease.ttl }, what).catch(() => {});
      await limited(confirmed, { timeout: timeout ?? requests.timeout, signal }, what);
    }
    if (isOverlooked) throw this.#loss();
  }

  next(): Promise<IteratorResult<Message, undefined>> {
    return this.#next();
  }

  [Symbol.asyncIterator](): this {
    return this;
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.release();
  }

  /** @internal Returns nothing if the claim is held. Otherwise it has left the line. */
  async waitForTurn(waitForAll: boolean, signal: AbortSignal): Promise<End | undefined> {
    const woken = () => abortable(new Promise<void>((resolve) => (this.#wake = resolve)), signal);
    try {
      await woken();
      if (waitForAll && !this.#end) await this.#registry.barrier.pass(signal).catch(() => signal.throwIfAborted());
      // After a pause of this process, the notice may be outdated.
      for (let needed = this.#lease.ttl / 2; !this.#end && this.#lease.remaining <= needed; needed = 0) {
        void this.#registry.leases.renew().then((isRenewed) => isRenewed && this.#wake?.());
        await woken();
      }
      this.#isHandedOver = !this.#end;
      return this.#end;
    } finally {
      if (!this.#isHandedOver) this.leave(RELEASED);
    }
  }

  /** @internal */
  get keepsSuccessorWaiting(): boolean {
    return this.#fence > 0 && performance.now() < this.#endedAt + this.#lease.ttl;
  }

  /** @internal Whether the program has this claim, and keeps it beyond the end of the connection. */
  get isResumable(): boolean {
    return this.#isHandedOver && this.#registry.connection.resumptions.isTracked(this);
  }

  /** @internal Whether a move would start a successor too early. A node need not resume a claim that has ended. */
  get preventsMove(): boolean {
    return this.#subscription !== undefined && this.keepsSuccessorWaiting && !(this.isResumable && !this.#end);
  }

  /** @internal */
  get subscription(): nats.Subscription | undefined {
    return this.#subscription;
  }

  /** @internal A standby keeps its place unless the node says otherwise. */
  expire(): void {
    if (this.#isHandedOver) this.#finish(this.#lease.resumeBy === undefined ? EXPIRED : DISCONNECTED);
  }

  /** @internal The NATS client would otherwise restore the subscription by itself, as a new claim. */
  dropSubscription(): void {
    this.#subscription?.unsubscribe();
    this.#subscription = undefined;
  }

  /** @internal */
  detach(deadline: number): void {
    this.dropSubscription();
    this.#lease.expireIfDue();
    if (!this.#end) this.#lease = this.#registry.leases.detach(this, this.#lease, deadline);
    if (!this.#registry.subscribed.has(this)) this.#registry.unsubscribe(this);
  }

  /** @internal */
  resume(): void {
    this.#subscribe(`,resume=${this.#fence}`);
  }

  /** @internal */
  giveUp(): void {
    this.#finish(DISCONNECTED);
  }

  /** @internal Tells the program to stop, and returns whether a successor waits for that. */
  stop(end: End): boolean {
    this.#lease.expireIfDue();
    this.#finish(end);
    return this.#isHandedOver && this.keepsSuccessorWaiting;
  }

  /** @internal */
  leave(end: End): void {
    this.stop(end);
    stopTimer(this.#leaveTimer);
    if (this.#registry.subscribed.delete(this)) this.#registry.unsubscribe(this);
  }

  /** @internal */
  reportGap(reason: Gap["reason"], count: number | undefined): void {
    if (this.#mailbox) this.#registry.connection.reportGap(undefined, { topic: this.topic, reason, count });
  }

  get #messages(): Mailbox<Message> {
    return (this.#mailbox ??= new Mailbox((dropped) => this.reportGap("overflow", dropped)));
  }

  async #next(options?: CallOptions): Promise<IteratorResult<Message, undefined>> {
    // Reading a backlog never returns to the event loop, which would hold up the renewal.
    if (!this.#seesEnd() && this.#lease.remaining < this.#lease.ttl / 2) await sleep(1);
    const next = !this.#seesEnd() && (await this.#messages.next(options));
    return next && (this.held || (await this.check())) ? next : { value: undefined, done: true };
  }

  /** Returns whether the claim has ended, for a caller that tells the program. */
  #seesEnd(): boolean {
    if (this.#lease.patience <= 0) this.expire();
    if (this.#end) this.#isEndSeen = true;
    return this.#end !== undefined;
  }

  get #isInDoubt(): boolean {
    return !this.#end && this.#lease.remaining <= 0 && this.#lease.patience > 0;
  }

  /** Waits until the claim has ended, or was safe at the time of this call. The ticks of its lease ask the node. */
  async #settleDoubt(): Promise<void> {
    const askedAt = performance.now();
    while (this.#isInDoubt && this.#lease.safeUntil <= askedAt) await sleep(DOUBT_POLL_MS);
  }

  #subscribe(moreTerms: string): void {
    const { client } = this.#registry.connection.link;
    const subject = `${NOTICES}.${this.#terms}${moreTerms}.${this.topic}`;
    this.#subscription = client.subscribe(subject, {
      callback: (error, received) => void (error ?? this.#receive(received)),
    });
  }

  #receive(received: nats.Msg): void {
    const { connection } = this.#registry;
    if (received.subject === NOTICES) this.#onNotice(received.json());
    else if (this.#end) this.#returnUnread(new Message(received, connection));
    else this.#messages.push(new Message(received, connection), connection.sizeOf(received));
  }

  /** Lets a request fail now instead of timing out. */
  #returnUnread(message: Message): void {
    const { link } = this.#registry.connection;
    const inbox = message.inbox;
    if (!inbox || !this.#subscription || !link.isUp) return;
    link.client.publish(`$TIDINGS.unread.${this.topic}`, `${this.#subscription.getID()} ${inbox}`);
  }

  #onNotice(notice: Notice): void {
    const { resumptions } = this.#registry.connection;
    if (notice.event === "extended") this.#registry.leases.extend(notice.ms);
    if (notice.event === "waiting") errors.warn(`the claim on ${this.topic} waits: ${notice.reason}`);
    if (notice.event === "lost" || notice.event === "refused") this.#finish(notice);
    if (notice.event === "held" && this.#fence === 0) {
      this.#lease.isGranted = true;
      this.#fence = notice.fence;
      if (this.#registry.subscribed.has(this)) resumptions.track(this);
      this.#wake?.();
    }
    if (resumptions.isDetached(this) && notice.event !== "extended" && notice.event !== "waiting")
      this.#onResumption(notice.event === "held");
  }

  #onResumption(isHeld: boolean): void {
    const { connection, leases, subscribed } = this.#registry;
    if (isHeld) connection.resumptions.attach(this);
    else connection.resumptions.forget(this);
    if (!this.#end) leases.attach(this.#lease);
    if (!subscribed.has(this)) this.#registry.unsubscribe(this);
    this.reportGap("reconnected", undefined);
  }

  /** Tells the program of the end. The subscription stays, because it keeps the successor waiting. */
  #finish(end: End): void {
    if (this.#end) return;
    this.#end = end;
    this.#endedAt = performance.now();
    this.#registry.leases.remove(this, this.#lease);
    if (this.#isHandedOver && end !== RELEASED) errors.warn(this.#loss().message);
    // A node that resumes or renews the claim does not know of this loss, so it would wait for the release for ever.
    const mayStay = this.isResumable || (this.#isHandedOver && !this.#lease.chosenTtl);
    if (mayStay && end !== RELEASED) this.#leaveTimer = startTimer(() => this.leave(end), this.#lease.ttl);
    this.#wake?.();
    for (const message of this.#mailbox?.takeAll() ?? []) this.#returnUnread(message);
    this.#mailbox?.end();
    this.#mailbox = undefined;
    this.#controller?.abort(this.#loss());
  }

  #loss(): ClaimLostError {
    const { code, error, holder } = this.#end ?? RELEASED;
    return new errors.ClaimLostError(code, `the claim on ${this.topic} is lost: ${error}`, holder);
  }
}

function reasonTerm(reason: string | undefined): string {
  if (!reason) return "";
  if (typeof reason !== "string") throw errors.invalid(`the reason of a claim must be text, not ${reason}`);
  const bytes = [...bytesOf(reason.slice(0, REASON_CHARACTERS_MAX))];
  return `,reason=${bytes.map((byte) => `%${byte.toString(16).padStart(2, "0")}`).join("")}`;
}

/** All claims of an agent. */
export class Claims implements Observer {
  readonly connection: Connection;
  readonly barrier: Barrier;
  readonly leases: Leases;
  /** The claims that the node knows, including the lost ones that the program has not released yet. */
  readonly subscribed = new Set<Claim>();
  /** The number of the connection whose node takes no more claims. */
  #drainedEpoch = -1;
  /** Resumes the calls that wait for the next connection. */
  readonly #waiting = new Set<() => void>();
  #isClosed = false;
  #onReleased: (() => void) | undefined;
  #drainCount = 0;
  /** The released claims that wait for the drain of their subscriptions. The node bounds their number. */
  readonly #unsent = new Set<Claim>();
  /** The releases of detached claims, by topic. Each promise settles when the claim's resumption has an outcome. */
  readonly #deferred = new Map<string, Promise<unknown>>();
  #nextPing: Promise<void> | undefined;

  constructor(connection: Connection, barrier: Barrier) {
    this.connection = connection;
    this.barrier = barrier;
    this.leases = new Leases(connection.link);
    connection.link.observers.add(this);
  }

  async take(name: string, options: ClaimOptions): Promise<Claim> {
    if (options.timeout === 0) return this.#takeIfFree(name, options);
    // No token of a topic is empty, so the dot of a hidden file is escaped, as the MCP tool `claim` does.
    const topic = checked(name).replace(/^(file\.)?\.(?=[^./])/, "$1%2E");
    const { ttl, minNodes, wait = true, waitForAll = true, signal } = options;
    if (ttl !== undefined && (typeof ttl !== "number" || !(ttl >= 1_000 && ttl <= 3_600_000)))
      throw errors.invalid(`the TTL of a claim is 1,000 to 3,600,000 milliseconds, not ${ttl}`);
    if (minNodes !== undefined && !Number.isSafeInteger(minNodes))
      throw errors.invalid(`minNodes must be a whole number, not ${minNodes}`);
    const reason = reasonTerm(options.reason);
    checked(topic + reason, "topic with its reason");
    // No value stands for the node's default, so what the program has not set is left out.
    let terms = `wait=${Boolean(wait)}${reason}`;
    if (ttl !== undefined) terms += `,ttl=${duration(ttl)}`;
    if (minNodes !== undefined) terms += `,min_nodes=${minNodes}`;
    const { link, requests } = this.connection;
    const problem = `the agent has not got the claim on ${topic} in time`;
    const timedOut = () => (link.isUp ? new errors.TimeoutError("timeout", problem) : errors.disconnected(problem));
    const call = new AbortController();
    const timeout = options.timeout ?? (wait ? undefined : requests.timeout);
    const endSupervision = supervise({ timeout, signal }, timedOut, (reason) => call.abort(reason));
    return this.#standBy(topic, terms, ttl, waitForAll, call.signal).finally(endSupervision);
  }

  async #takeIfFree(name: string, options: ClaimOptions): Promise<Claim> {
    try {
      return await this.take(name, { ...options, wait: false, timeout: undefined });
    } catch (error) {
      const hasTimedOut = error instanceof errors.ClaimTakenError && options.wait !== false;
      throw hasTimedOut ? new errors.TimeoutError("timeout", error.message) : error;
    }
  }

  /**
   * Takes no more claims, and tells the holders to stop. If there are any, it returns a promise for their releases or
   * the end of the stop timeout.
   */
  stop(): Promise<void> | undefined {
    this.#isClosed = true;
    this.#wakeAll();
    if ([...this.subscribed].filter((claim) => claim.stop(RELEASED)).length === 0) return undefined;
    const released = new Promise<void>((resolve) => (this.#onReleased = resolve));
    return limited(released, { timeout: this.connection.stopTimeout }, "the holders").catch(() => {});
  }

  /** Under backpressure the node reads a release late, and may extend the other claims on its subscription. */
  unsubscribe(claim: Claim): void {
    const { resumptions } = this.connection;
    if (resumptions.isDetached(claim)) {
      const outcome = resumptions.outcome(claim).then(() => this.#deferred.delete(claim.topic));
      this.#deferred.set(claim.topic, outcome);
    } else this.#unsent.add(claim);
    this.#sendReleases();
    if (this.subscribed.size === 0) this.#onReleased?.();
  }

  #sendReleases(): void {
    const hasOthers = this.subscribed.size > 0 && this.connection.link.isUp && !this.#isClosed;
    const drained = () => {
      this.#drainCount--;
      this.#sendReleases();
    };
    for (const claim of this.#unsent) {
      if (hasOthers && this.#drainCount >= DRAINS_MAX) return;
      this.#unsent.delete(claim);
      if (hasOthers && claim.subscription) {
        this.#drainCount++;
        claim.subscription.drain().then(drained, drained);
      } else claim.subscription?.unsubscribe();
      this.connection.resumptions.forgetOnceConfirmed(claim);
    }
  }

  /** Waits until the node has read the releases so far. Releases at the same moment share a ping. */
  confirmReleases(): Promise<void> {
    const { link, requests } = this.connection;
    const ping = () => requests.ping({ timeout: Infinity, isImmediate: true }).catch(() => {});
    const confirm = async () => {
      while (this.#unsent.size > 0 && !link.client.isClosed()) await ping();
      this.#nextPing = undefined;
      if (link.isUp) await ping();
    };
    return (this.#nextPing ??= Promise.resolve().then(confirm));
  }

  isBusy(): boolean {
    for (const claim of this.subscribed) if (claim.preventsMove) return true;
    return false;
  }

  lost(reason: Gap["reason"], count: number | undefined): void {
    for (const claim of this.subscribed) claim.reportGap(reason, count);
  }

  /** Standbys leave first, because nobody would resume a claim that the node grants just before the connection ends. */
  moving(): void {
    for (const claim of this.subscribed) if (claim.fence === 0) claim.leave(DISCONNECTED);
    this.connection.link.whenReady(this.#wakeAll);
  }

  disconnected(): void {
    this.#sendReleases();
    for (const claim of this.subscribed) {
      claim.dropSubscription();
      if (!claim.isResumable) claim.leave(DISCONNECTED);
    }
  }

  reconnected(): void {
    this.connection.link.whenReady(this.#wakeAll);
  }

  async closing(): Promise<void> {
    this.#close(RELEASED);
  }

  closed(): void {
    this.#close(DISCONNECTED);
  }

  #close(end: End): void {
    this.#isClosed = true;
    for (const claim of this.subscribed) claim.leave(end);
    this.#wakeAll();
  }

  readonly #wakeAll = () => this.#waiting.forEach((wake) => wake());

  async #standBy(topic: string, terms: string, ttl: number | undefined, waitForAll: boolean, signal: AbortSignal) {
    const { link } = this.connection;
    // The claim must not overtake an earlier release of its topic.
    const deferred = this.#deferred.get(topic);
    if (deferred) await abortable(deferred, signal);
    if (this.#unsent.size > 0) await abortable(this.confirmReleases(), signal);
    for (;;) {
      const { epoch } = link;
      if (this.#isClosed) throw link.closedError();
      if (!link.isReady || epoch === this.#drainedEpoch) {
        await this.#nextConnection(signal);
        continue;
      }
      const claim = new Claim(this, topic, terms, ttl);
      const end = await claim.waitForTurn(waitForAll, signal);
      if (!end) return claim;
      if (end.code === "draining" || end.code === "ended") this.#drainedEpoch = epoch;
      else if (!claim.fence && !["expired", "disconnected", "released"].includes(end.code))
        throw errors.errorOf({ ...end, error: `cannot claim ${topic}: ${end.error}` });
    }
  }

  #nextConnection(signal: AbortSignal): Promise<void> {
    let wake: () => void;
    const woken = new Promise<void>((resolve) => this.#waiting.add((wake = resolve)));
    return abortable(woken, signal).finally(() => this.#waiting.delete(wake));
  }
}
