/**
 * Carries jobs and claims from one connection to the next.
 *
 * Work is tracked from the moment at which the agent gets it, until a pong confirms that the node has read its answer
 * or its release. It is *detached* from the end of a connection until a node has answered its resumption. Work that
 * has ended meanwhile is resumed too, so that nobody has to wait for it.
 */

import type { Link, Observer } from "./link.js";
import { startTimer, stopTimer, type Timer } from "./runtime.js";
import { limited } from "./waiting.js";

/** How long detached work goes on. The nodes rely on this limit. */
const DETACHED_MS = 20_000;
/** All answers and releases within this time share one ping. */
const CONFIRM_MS = 50;
/** How long a closing agent waits for a node. A process has 4.5 s for that when `runForever` ends it. */
const CLOSE_MS = 3_000;

export interface Work {
  /** The time of a serial job counts from the node's last sign of life, as the wait of other nodes does. */
  readonly isSerial?: boolean;
  /** The connection has ended. `deadline` is the time at which `giveUp` is due. */
  detach(deadline: number): void;
  /** Subscribes on the new connection, and reports the node's answer with `attach` or `forget`. */
  resume(): void;
  /** Tells the program to stop. */
  giveUp(): void;
}

interface Detachment {
  deadline: number;
  timer: Timer;
  waiting: (() => void)[];
}

export class Resumptions implements Observer {
  readonly #link: Link;
  /** The node bounds the work of a connection, and answers the resumption of earlier work within 20 s. */
  readonly #tracked = new Set<Work>();
  readonly #detached = new Map<Work, Detachment>();
  /** The work whose answer or release was sent after the last ping. */
  readonly #unconfirmed: Work[] = [];
  #confirmTimer: Timer | undefined;
  #onEmpty: (() => void) | undefined;

  constructor(link: Link) {
    this.#link = link;
  }

  /** Whether there is detached work that a prompt reconnect would save. */
  get isUrgent(): boolean {
    const now = performance.now();
    return [...this.#detached.values()].some(({ deadline }) => now < deadline);
  }

  track(work: Work): void {
    if (this.#link.canResume) this.#tracked.add(work);
  }

  isTracked(work: Work): boolean {
    return this.#tracked.has(work);
  }

  isDetached(work: Work): boolean {
    return this.#detached.has(work);
  }

  /** Returns when a node has answered the resumption, or the time for that has passed. */
  outcome(work: Work): Promise<void> {
    const detachment = this.#detached.get(work);
    if (!detachment || detachment.deadline <= performance.now()) return Promise.resolve();
    return new Promise((resolve) => detachment.waiting.push(resolve));
  }

  attach(work: Work): void {
    const detachment = this.#detached.get(work);
    this.#detached.delete(work);
    stopTimer(detachment?.timer);
    detachment?.waiting.forEach((wake) => wake());
  }

  forget(work: Work): void {
    this.attach(work);
    this.#tracked.delete(work);
    if (this.#tracked.size === 0) this.#onEmpty?.();
  }

  /** Call this after sending the answer or the release. */
  forgetOnceConfirmed(work: Work): void {
    if (!this.isTracked(work) || this.isDetached(work)) return;
    if (this.#unconfirmed.push(work) === 1) this.#confirmTimer = startTimer(() => void this.#confirm(), CONFIRM_MS);
  }

  /** Waits briefly until a node has all answers and releases. The rest of `timeout` is left for the last flush. */
  async deliver(timeout = Infinity): Promise<void> {
    if (this.#tracked.size === 0) return;
    const empty = new Promise<void>((resolve) => (this.#onEmpty = resolve));
    void this.#confirm();
    await limited(empty, { timeout: Math.min(CLOSE_MS, timeout / 2) }, "the delivery").catch(() => {});
  }

  isBusy(): boolean {
    return this.#detached.size > 0;
  }

  disconnected(): void {
    this.#takeUnconfirmed();
    for (const work of this.#tracked) if (!this.isDetached(work)) this.#beginDetachment(work);
    for (const [work, { deadline }] of this.#detached) work.detach(deadline);
  }

  reconnected(): void {
    for (const work of this.#detached.keys()) {
      try {
        work.resume();
      } catch {
        // The program is draining the NATS client, which then takes no subscriptions.
        work.giveUp();
        this.forget(work);
      }
    }
  }

  closed(): void {
    for (const work of this.#tracked) this.forget(work);
  }

  #beginDetachment(work: Work): void {
    const waiting: (() => void)[] = [];
    const now = performance.now();
    const deadline = (work.isSerial ? this.#link.heardAt : now) + DETACHED_MS;
    const expire = () => {
      work.giveUp();
      waiting.forEach((wake) => wake());
    };
    this.#detached.set(work, { deadline, timer: startTimer(expire, Math.max(Math.ceil(deadline - now), 0)), waiting });
  }

  #takeUnconfirmed(): Work[] {
    stopTimer(this.#confirmTimer);
    return this.#unconfirmed.splice(0);
  }

  async #confirm(): Promise<void> {
    const sent = this.#takeUnconfirmed();
    if (sent.length > 0 && (await this.#link.flush())) for (const work of sent) this.forget(work);
  }
}
