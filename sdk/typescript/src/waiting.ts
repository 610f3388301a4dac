/** Timeouts, abort signals and turns. */

import { invalid, TimeoutError } from "./errors.js";
import { startTimer, stopTimer, type Timer } from "./runtime.js";

export interface CallOptions {
  /** The longest time to wait, in milliseconds. */
  timeout?: number | undefined;
  /** Ends the call with the signal's reason. The operation may already have taken effect. */
  signal?: AbortSignal | undefined;
}

/** A longer timer fires at once. */
export const TIMER_MAX_MS = 2 ** 31 - 1;
/** A timer that is this late shows that the event loop was blocked. The call then gets as long again for its answer. */
const BLOCKED_MS = 1_000;

/** One listener serves all calls that share a signal, because Node.js warns of more than ten. */
const callbacksBySignal = new WeakMap<AbortSignal, Set<(reason: unknown) => void>>();

function callbacksOf(signal: AbortSignal): Set<(reason: unknown) => void> {
  const known = callbacksBySignal.get(signal);
  if (known) return known;
  const callbacks = new Set<(reason: unknown) => void>();
  callbacksBySignal.set(signal, callbacks);
  signal.addEventListener("abort", () => callbacks.forEach((callback) => callback(signal.reason)), { once: true });
  return callbacks;
}

/**
 * Calls `giveUp` when the time has passed or the signal aborts, and returns the function that ends this supervision.
 * Throws if the signal has already aborted.
 */
export function supervise(
  { timeout, signal }: CallOptions,
  timedOut: () => Error,
  giveUp: (reason: unknown) => void,
): () => void {
  signal?.throwIfAborted();
  let timer: Timer | undefined;
  if (timeout !== undefined) {
    if (!(timeout >= 0)) throw invalid(`the timeout must be a number of milliseconds, not ${timeout}`);
    const due = performance.now() + timeout;
    const expire = () => {
      // Timers run before sockets are read, so the answer may already be waiting.
      if (performance.now() - due > BLOCKED_MS) timer = startTimer(() => giveUp(timedOut()), BLOCKED_MS);
      else giveUp(timedOut());
    };
    if (timeout <= TIMER_MAX_MS) timer = startTimer(expire, timeout);
  }
  const callbacks = signal && callbacksOf(signal).add(giveUp);
  return () => {
    stopTimer(timer);
    callbacks?.delete(giveUp);
  };
}

/** Stops waiting for the promise when the signal aborts. */
export function abortable<T>(promise: Promise<T>, signal: AbortSignal): Promise<T> {
  return new Promise((resolve, reject) => {
    const callbacks = callbacksOf(signal).add(reject);
    void promise.then(resolve, reject).finally(() => callbacks.delete(reject));
    signal.throwIfAborted();
  });
}

/** Stops waiting when the time has passed or the signal aborts. `what` names the work, which goes on. */
export function limited<T>(promise: Promise<T>, options: CallOptions, what: string): Promise<T> {
  return new Promise((resolve, reject) => {
    let stop = () => {};
    void promise.then(resolve, reject).finally(() => stop());
    stop = supervise(options, () => new TimeoutError("timeout", `${what} has not ended in time`), reject);
  });
}

/** Lets a limited number of tasks run at a time, in the order of their arrival. */
export class Turns {
  #free: number;
  readonly #waiting = new Set<() => void>();

  constructor(count: number) {
    this.#free = count;
  }

  /** Runs the task in its turn, unless the signal aborts before that. */
  async run<T>(signal: AbortSignal, task: () => Promise<T> | T): Promise<T> {
    if (this.#free > 0) this.#free--;
    else await this.#wait(signal);
    try {
      signal.throwIfAborted();
      return await task();
    } finally {
      const [next] = this.#waiting;
      if (next) next();
      else this.#free++;
    }
  }

  /** Runs a call in its turn. The wait counts towards the call's timeout, and `send` gets the remaining time. */
  async call<T>({ timeout, signal }: CallOptions, send: (options: CallOptions) => Promise<T>): Promise<T> {
    const begun = performance.now();
    const waiting = new AbortController();
    const timedOut = () => new TimeoutError("timeout", `the earlier calls have not ended within ${timeout} ms`);
    const endSupervision = supervise({ timeout, signal }, timedOut, (reason) => waiting.abort(reason));
    const begin = () => {
      endSupervision();
      return send({ timeout: timeout && Math.max(Math.ceil(begun + timeout - performance.now()), 0), signal });
    };
    return this.run(waiting.signal, begin).finally(endSupervision);
  }

  #wait(signal: AbortSignal): Promise<void> {
    signal.throwIfAborted();
    return new Promise((resolve, reject) => {
      const leave = (reason: unknown) => {
        this.#waiting.delete(begin);
        reject(reason);
      };
      const begin = () => {
        this.#waiting.delete(begin);
        callbacks.delete(leave);
        resolve();
      };
      const callbacks = callbacksOf(signal).add(leave);
      this.#waiting.add(begin);
    });
  }
}
