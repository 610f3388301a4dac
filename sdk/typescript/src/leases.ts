/**
 * Knows until when the claims of a connection are safe, and renews them all with one ping.
 *
 * A pong proves that no successor starts within a TTL after its ping was sent, unless a notice of the loss came first.
 * Claims with the same TTL share a lease, so their number does not affect the cost of a renewal.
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

  constructor(ttl: number) {
    this.ttl = ttl;
  }

  get remaining(): number {
    return this.renewedAt + SAFE_SHARE * this.ttl - performance.now();
  }

  renew(at: number): void {
    this.expireIfDue();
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
  readonly #byTtl = new Map<number, Lease>();
  #timer: Timer | undefined;
  #tickAt = Infinity;

  constructor(link: Link) {
    this.#link = link;
  }

  /** Call this before subscribing, because the subscription counts as the first ping of a new lease. */
  add(claim: Leased, ttl: number): Lease {
    const lease = this.#byTtl.get(ttl) ?? new Lease(ttl);
    this.#byTtl.set(ttl, lease);
    lease.claims.add(claim);
    this.#tickWithin(ttl / RENEWALS_PER_TTL);
    return lease;
  }

  remove(claim: Leased, lease: Lease): void {
    lease.claims.delete(claim);
    if (lease.claims.size === 0) this.#byTtl.delete(lease.ttl);
  }

  /** Returns false if the connection breaks first, and never returns if the link closes first. */
  async renew(): Promise<boolean> {
    const sentAt = performance.now();
    if (!(await this.#link.flush())) return false;
    for (const lease of this.#byTtl.values()) lease.renew(sentAt);
    return true;
  }

  /** Under backpressure the node reads no pings, so it renews the claims itself. */
  extend(milliseconds: number): void {
    for (const lease of this.#byTtl.values())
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
    for (const lease of this.#byTtl.values()) {
      lease.expireIfDue();
      const pause = lease.ttl / RENEWALS_PER_TTL;
      this.#tickWithin(lease.hasExpired ? pause : Math.min(pause, lease.remaining));
    }
    if (this.#byTtl.size > 0) void this.renew();
  }
}
