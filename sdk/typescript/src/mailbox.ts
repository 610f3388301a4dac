/** The queue between the connection and a reader. */

import { TimeoutError } from "./errors.js";
import { startTimer, stopTimer, type Timer } from "./runtime.js";
import { type CallOptions, supervise } from "./waiting.js";

export const ITEMS_MAX = 500_000;
const BYTES_MAX = 64 << 20;
/** The longest time for which dropped items are counted before they are reported. */
const REPORT_DELAY_MS = 1_000;

interface Entry<T> {
  item: T;
  bytes: number;
  next: Entry<T> | undefined;
}

type Reader<T> = Omit<PromiseWithResolvers<IteratorResult<T, undefined>>, "promise">;

/**
 * Holds up to `itemsMax` items and `bytesMax` bytes. Beyond that it drops the oldest items, and reports their number
 * before the reader gets the next one.
 */
export class Mailbox<T> {
  itemsMax: number;
  /** Learns of each item that a reader gets, after it has left the mailbox. */
  onTaken: ((item: T) => void) | undefined;
  readonly #bytesMax: number;
  #oldest: Entry<T> | undefined;
  #newest: Entry<T> | undefined;
  #items = 0;
  #bytes = 0;
  #dropped = 0;
  #reportTimer: Timer | undefined;
  #end: { error: Error | undefined } | undefined;
  readonly #readers: Reader<T>[] = [];
  readonly #onOverflow: (dropped: number) => void;

  constructor(onOverflow: (dropped: number) => void, itemsMax = ITEMS_MAX, bytesMax = BYTES_MAX) {
    this.itemsMax = itemsMax;
    this.#bytesMax = bytesMax;
    this.#onOverflow = onOverflow;
  }

  get hasEnded(): boolean {
    return this.#end !== undefined;
  }

  /** The error with which the mailbox has ended. */
  get error(): Error | undefined {
    return this.#end?.error;
  }

  get isEmpty(): boolean {
    return this.#oldest === undefined;
  }

  /** Whether an item of this size would displace another. */
  isFull(bytes: number): boolean {
    return !this.isEmpty && (this.#items >= this.itemsMax || this.#bytes + bytes > this.#bytesMax);
  }

  countDropped(): void {
    if (this.#dropped++ === 0) this.#reportTimer = startTimer(() => this.#reportDropped(), REPORT_DELAY_MS);
  }

  push(item: T, bytes = 0): void {
    const reader = this.#readers.shift();
    if (reader) return reader.resolve(this.#handOver(item));
    while (this.#oldest && this.isFull(bytes)) {
      this.#remove(this.#oldest);
      this.countDropped();
    }
    const entry = { item, bytes, next: undefined };
    if (this.#newest) this.#newest.next = entry;
    else this.#oldest = entry;
    this.#newest = entry;
    this.#items++;
    this.#bytes += bytes;
  }

  *takeAll(): Generator<T, void, undefined> {
    while (this.#oldest) yield this.#remove(this.#oldest);
  }

  /** Readers still get the items that are waiting, and then the end or the error. */
  end(error?: Error): void {
    this.#end ??= { error };
    if (this.#dropped > 0) this.#reportDropped();
    for (const reader of this.#readers.splice(0)) this.next().then(reader.resolve, reader.reject);
  }

  next(options?: CallOptions): Promise<IteratorResult<T, undefined>> {
    if (options?.signal?.aborted) return Promise.reject(options.signal.reason);
    if (this.#dropped > 0) this.#reportDropped();
    if (this.#oldest) return Promise.resolve(this.#handOver(this.#remove(this.#oldest)));
    if (this.#end?.error) return Promise.reject(this.#end.error);
    if (this.#end) return Promise.resolve({ value: undefined, done: true });
    if (!options) return new Promise((resolve, reject) => this.#readers.push({ resolve, reject }));
    return this.#waitWithin(options);
  }

  #waitWithin(options: CallOptions): Promise<IteratorResult<T, undefined>> {
    const reader = Promise.withResolvers<IteratorResult<T, undefined>>();
    const timedOut = () => new TimeoutError("timeout", `nothing has arrived within ${options.timeout} ms`);
    const endSupervision = supervise(options, timedOut, (reason) => {
      const position = this.#readers.indexOf(reader);
      if (position >= 0) this.#readers.splice(position, 1);
      reader.reject(reason);
    });
    this.#readers.push(reader);
    reader.promise.then(endSupervision, endSupervision);
    return reader.promise;
  }

  #handOver(item: T): IteratorResult<T, undefined> {
    this.onTaken?.(item);
    return { value: item, done: false };
  }

  #remove(oldest: Entry<T>): T {
    this.#oldest = oldest.next;
    if (!oldest.next) this.#newest = undefined;
    // A link from a dead entry in the old generation would keep all later ones alive until a full collection.
    oldest.next = undefined;
    this.#items--;
    this.#bytes -= oldest.bytes;
    return oldest.item;
  }

  #reportDropped(): void {
    const dropped = this.#dropped;
    this.#dropped = 0;
    stopTimer(this.#reportTimer);
    this.#onOverflow(dropped);
  }
}
