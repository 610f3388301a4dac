/**
 * Knows until when the claims of a connection are safe, and renews them all with one ping.
 *
 * A pong proves that no successor starts within a TTL after its ping was sent, unless a notice of the loss came first.
 * Claims with the same TTL share a lease, so their number does not affect the cost of a renewal. Only a claim that has
 * outlived a connection has a lease of its own, because the next node confirms each claim separately.
 *
 * The node keeps a claim without a TTL while this process is blocked. After a block, such a claim is *in doubt*: it is
 * neither safe nor lost until the node has had time to answer. That time is counted in ticks, which a block does not
 * use up.
 */

import type { Link } from "./link.js";
import { startTimer, stopTimer, type Timer } from "./runtime.js";

const RENEWALS_PER_TTL = 5;
/** The node's clock may run a little faster than this machine's. */
const SAFE_SHARE = 0.99;
const DEFAULT_TTL = 5_000;
/** The pause between ticks while the renewal of claims without a TTL is late. */
const URGENT_TICK_MS = 200;
/** An event loop that is not blocked has this many ticks well within the TTL, so they do not delay its loss. */
const UNANSWERED_TICKS_MAX = 10;

interface Leased {
  expire(): void;
}

export class Lease {
  readonly chosenTtl: number | undefined;
  readonly ttl: number;
  readonly claims = new Set<Leased>();
  readonly #leases: Leases;
  renewedAt = performance.now();
  renewedInTick: number;
  hasExpired = false;
  /** Until a claim is granted, an extension may be for a time before the lease began. */
  isGranted = false;
  /** While the claim is detached, nothing renews the lease, and it ends at this time at the latest. */
  resumeBy: number | undefined;

  constructor(leases: Leases, chosenTtl: number | undefined) {
    this.chosenTtl = chosenTtl;
    this.ttl = chosenTtl ?? DEFAULT_TTL;
    this.#leases = leases;
    this.renewedInTick = leases.ticks;
  }

  get safeUntil(): number {
    return Math.min(this.renewedAt + SAFE_SHARE * this.ttl, this.resumeBy ?? Infinity);
  }

  get remaining(): number {
    return this.safeUntil - performance.now();
  }

  /** The time until the claims are lost. They are in doubt for the part that exceeds `remaining`. */
  get patience(): number {
    if (this.chosenTtl) return this.remaining;
    const ticksLeft = this.renewedInTick + UNANSWERED_TICKS_MAX - this.#leases.ticks;
    return Math.max(this.remaining, ticksLeft * URGENT_TICK_MS);
  }

  /** The time until the next tick. */
  get pause(): number {
    const usual = this.ttl / RENEWALS_PER_TTL;
    if (this.hasExpired) return usual;
    const isLate = !this.chosenTtl && performance.now() - this.renewedAt > 1.5 * usual;
    return Math.min(isLate ? URGENT_TICK_MS : usual, this.patience);
  }

  renew(at: number, tick: number): void {
    this.expireIfDue();
    if (this.resumeBy !== undefined) return;
    this.renewedAt = Math.max(this.renewedAt, at);
    this.renewedInTick = Math.max(this.renewedInTick, tick);
    this.hasExpired = false;
  }

  /** After a block, the node's answer comes behind all messages of that time. */
  excuseTick(): void {
    if (this.remaining <= 0 && this.patience > 0) this.renewedInTick++;
  }

  expireIfDue(): void {
    if (this.patience > 0 || this.hasExpired) return;
    this.hasExpired = true;
    for (const claim of this.claims) claim.expire();
  }
}

export class Leases {
  ticks = 0;
  readonly #link: Link;
  readonly #all = new Set<Lease>();
  readonly #sharedByTtl = new Map<number | undefined, Lease>();
  #timer: Timer | undefined;
  #tickAt = Infinity;
  #messagesAtTick = 0;

  constructor(link: Link) {
    this.#link = link;
  }

  /** Call this before subscribing, because the subscription counts as the first ping of a new lease. */
  add(claim: Leased, ttl: number | undefined): Lease {
    const lease = this.#sharedByTtl.get(ttl) ?? new Lease(this, ttl);
    this.#sharedByTtl.set(ttl, lease);
    this.#all.add(lease);
    lease.claims.add(claim);
    this.#tickWithin(lease.ttl / RENEWALS_PER_TTL);
    return lease;
  }

  remove(claim: Leased, lease: Lease): void {
    lease.claims.delete(claim);
    if (lease.claims.size > 0) return;
    this.#all.delete(lease);
    if (this.#sharedByTtl.get(lease.chosenTtl) === lease) this.#sharedByTtl.delete(lease.chosenTtl);
  }

  /** Returns the claim's new lease, which has the time that was left of the former one. */
  detach(claim: Leased, former: Lease, resumeBy: number): Lease {
    this.remove(claim, former);
    const { chosenTtl, renewedAt, renewedInTick } = former;
    const lease = Object.assign(new Lease(this, chosenTtl), { renewedAt, renewedInTick, isGranted: true, resumeBy });
    lease.claims.add(claim);
    this.#all.add(lease);
    return lease;
  }

  /** The node has confirmed the claim, so pongs count again. Little time may be left, so the next ping goes at once. */
  attach(lease: Lease): void {
    lease.expireIfDue();
    lease.resumeBy = undefined;
    this.#tickWithin(0);
  }

  /** Returns false if the connection breaks first, and never returns if the link closes first. */
  async renew(): Promise<boolean> {
    const sentAt = performance.now();
    const tick = this.ticks;
    if (!(await this.#link.flush())) return false;
    for (const lease of this.#all) lease.renew(sentAt, tick);
    return true;
  }

  /** Under backpressure the node reads no pings, so it renews the claims itself. */
  extend(milliseconds: number): void {
    for (const lease of this.#all)
      if (lease.isGranted) lease.renew(Math.min(lease.renewedAt + milliseconds, performance.now()), this.ticks);
  }

  #tickWithin(milliseconds: number): void {
    const tickAt = performance.now() + milliseconds;
    if (this.#tickAt <= tickAt) return;
    this.#tickAt = tickAt;
    stopTimer(this.#timer);
    this.#timer = startTimer(() => this.#tick(), Math.max(Math.ceil(milliseconds), 1));
  }

  #tick(): void {
    this.#tickAt = Infinity;
    const messages = this.#link.client.stats().inMsgs;
    if (messages !== this.#messagesAtTick) for (const lease of this.#all) lease.excuseTick();
    this.#messagesAtTick = messages;
    this.ticks++;
    for (const lease of this.#all) {
      lease.expireIfDue();
      this.#tickWithin(lease.pause);
    }
    if (this.#all.size > 0 && this.#link.isUp) void this.renew();
  }
}
