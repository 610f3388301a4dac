/**
 * Knows until when the claims of a connection are safe, and renews them all with one ping.
 *
 * A pong proves that no successor starts within a TTL after its ping was sent, unless a notice of the loss came first.
 * Claims with the same TTL share a lease, so their number does not affect the cost of a renewal. Only a claim that has
 * outlived a connection has a lease of its own, because the next node confirms each claim separately.
 */

import type { Link } from "./link.js";
import { startTimer, stopTimer, type Timer } from "./runtime.js";

const RENEWALS_PER_TTL = 5;
/** The node's clock may run a little faster than this machine's. */
const SAFE_SHARE = 0.99;

interface Leased {
  expire(): void;
}

export class Lease {
  readonly ttl: number;
  readonly claims = new Set<Leased>();
  renewedAt = performance.now();
  hasExpired = false;
  /** Until a claim is granted, an extension may be for a time before the lease began. */
  isGranted = false;
  /** While the claim is detached, nothing renews the lease, and it ends at this time at the latest. */
  resumeBy: number | undefined;

  constructor(ttl: number) {
    this.ttl = ttl;
  }

  get remaining(): number {
    return Math.min(this.renewedAt + SAFE_SHARE * this.ttl, this.resumeBy ?? Infinity) - performance.now();
  }

  renew(at: number): void {
    this.expireIfDue();
    if (this.resumeBy !== undefined) return;
    this.renewedAt = Math.max(this.renewedAt, at);
    this.hasExpired = false;
  }

  expireIfDue(): void {
    if (this.remaining > 0 || this.hasExpired) return;
    this.hasExpired = true;
    for (const claim of this.claims) claim.expire();
  }
}

export class Leases {
  readonly #link: Link;
  readonly #all = new Set<Lease>();
  readonly #sharedByTtl = new Map<number, Lease>();
  #timer: Timer | undefined;
  #tickAt = Infinity;

  constructor(link: Link) {
    this.#link = link;
  }

  /** Call this before subscribing, because the subscription counts as the first ping of a new lease. */
  add(claim: Leased, ttl: number): Lease {
    const lease = this.#sharedByTtl.get(ttl) ?? new Lease(ttl);
    this.#sharedByTtl.set(ttl, lease);
    this.#all.add(lease);
    lease.claims.add(claim);
    this.#tickWithin(ttl / RENEWALS_PER_TTL);
    return lease;
  }

  remove(claim: Leased, lease: Lease): void {
    lease.claims.delete(claim);
    if (lease.claims.size > 0) return;
    this.#all.delete(lease);
    if (this.#sharedByTtl.get(lease.ttl) === lease) this.#sharedByTtl.delete(lease.ttl);
  }

  /** Returns the claim's new lease, which has the time that was left of the former one. */
  detach(claim: Leased, former: Lease, resumeBy: number): Lease {
    this.remove(claim, former);
    const lease = Object.assign(new Lease(former.ttl), { renewedAt: former.renewedAt, isGranted: true, resumeBy });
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
    if (!(await this.#link.flush())) return false;
    for (const lease of this.#all) lease.renew(sentAt);
    return true;
  }

  /** Under backpressure the node reads no pings, so it renews the claims itself. */
  extend(milliseconds: number): void {
    for (const lease of this.#all)
      if (lease.isGranted) lease.renew(Math.min(lease.renewedAt + milliseconds, performance.now()));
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
    for (const lease of this.#all) {
      lease.expireIfDue();
      const pause = lease.ttl / RENEWALS_PER_TTL;
      this.#tickWithin(lease.hasExpired ? pause : Math.min(pause, lease.remaining));
    }
    if (this.#all.size > 0 && this.#link.isUp) void this.renew();
  }
}
