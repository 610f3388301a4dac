/**
 * Gives up a silent node early while a serial job runs, so that the job can resume elsewhere before its time limit.
 *
 * Any input is a sign of life, including the pongs that renew claims and the INFO that a node repeats under
 * backpressure. The last part of the wait is counted in ticks, which stop while the event loop is blocked. So after a
 * block, the node always has time to answer.
 */

import type { Link } from "./link.js";
import { startTimer, type Timer } from "./runtime.js";

/** Half of the time for which a serial job goes on without a node. The other half is left for its resumption. */
const SILENT_MS = 10_000;
/** The silence after which the node is pinged. */
const PING_MS = 2_000;
const TICK_MS = 500;
const LAST_TICKS = 6;

export class SilenceWatch {
  readonly #link: Link;
  readonly #isNeeded: () => boolean;
  #timer: Timer | undefined;
  #pingedAt = -Infinity;
  #ticksLeft = LAST_TICKS;

  constructor(link: Link, isNeeded: () => boolean) {
    this.#link = link;
    this.#isNeeded = isNeeded;
  }

  /** Watches the present node and all later ones, until `isNeeded` returns false. */
  start(): void {
    this.#timer ??= startTimer(() => this.#tick(), TICK_MS);
  }

  #tick(): void {
    this.#timer = undefined;
    if (!this.#isNeeded()) return;
    this.start();
    if (this.#link.isUp) this.#check();
  }

  #check(): void {
    const link = this.#link;
    const now = performance.now();
    const silence = now - link.heardAt;
    if (silence < PING_MS) return;
    if (this.#pingedAt <= link.heardAt) {
      this.#pingedAt = now;
      this.#ticksLeft = LAST_TICKS;
      void link.flush();
    }
    // An agent that cannot resume gains nothing from leaving before the job's time is over.
    const limit = link.canResume ? SILENT_MS : 2 * SILENT_MS;
    if (this.#ticksLeft === 0) link.leaveSilentNode();
    else if (silence >= limit - LAST_TICKS * TICK_MS) this.#ticksLeft--;
  }
}
