/** Gets the chunks of a stream from the node, a page at a time, as the node pushes them. */

import type { Msg } from "@nats-io/transport-node";
import type { Connection } from "./connection.js";
import { DeniedError, DisconnectedError, errorOf, invalid, type Refusal, UnavailableError } from "./errors.js";
import { Mailbox } from "./mailbox.js";
import { bytesOf } from "./runtime.js";
import type { CallOptions } from "./waiting.js";

const LINE_FEED = 0x0a;
const decoder = new TextDecoder();

interface Head {
  from: number;
  end?: "complete" | "failed" | "aborted";
  reason?: string;
  /** After a gap, whether the stream waits for its reader. */
  writer_waits?: boolean;
}

export interface Page extends Head {
  chunks: Uint8Array[];
}

/** One request to push a stream, on one connection. */
class Push {
  readonly #connection: Connection;
  readonly #epoch: number;
  /** The node's window of credit bounds it, so it drops nothing. */
  readonly #pages = new Mailbox<{ page: Page; credit: string | undefined }>(() => {}, Infinity);
  readonly #closed = new AbortController();
  readonly #subject: string;
  #reply: string | undefined;
  #credit: string | undefined;
  #hasEnded = false;
  /** After the end of a stream, the node may still wait for credit. */
  #creditsOwed = 0;

  /** The link must be ready. */
  constructor(connection: Connection, subject: string, from: number, stream?: string) {
    this.#connection = connection;
    this.#epoch = connection.link.epoch;
    this.#subject = subject;
    const onSent = (reply: string) => void (this.#reply = reply);
    const options = { timeout: Infinity, signal: this.#closed.signal, isPoll: true, onSent };
    const take = (message: Msg) => {
      const page = parsePage(message.data);
      this.#pages.push({ page, credit: message.reply });
      if (message.reply) this.#creditsOwed++;
      return page.end;
    };
    const end = (error?: Error) => {
      this.#hasEnded = true;
      this.#pages.end(error);
    };
    const request = JSON.stringify({ push: true, from, stream });
    connection.requests.send(subject, request, options, take).then(() => end(), end);
  }

  async next(options: CallOptions): Promise<Page> {
    const { value } = await this.#pages.next(options);
    if (!value) throw invalid("the stream has already ended");
    this.#credit = value.credit;
    return value.page;
  }

  confirm(): void {
    if (!this.#credit) return;
    this.#send(this.#credit, "");
    this.#credit = undefined;
    this.#creditsOwed--;
  }

  close(): void {
    if (!this.#reply || (this.#hasEnded && this.#creditsOwed === 0)) return;
    this.#send(this.#subject, JSON.stringify({ cancel: true }), { reply: this.#reply });
    this.#closed.abort();
  }

  #send(subject: string, data: string, options?: { reply: string }): void {
    const { link } = this.#connection;
    if (link.epoch === this.#epoch && !link.client.isClosed()) link.send(subject, data, options);
  }
}

/** A pushed message has a line of JSON, and then the bytes of its chunks. */
function parsePage(data: Uint8Array): Page {
  let position = data.indexOf(LINE_FEED) + 1 || data.length;
  const head = JSON.parse(decoder.decode(data.subarray(0, position))) as Refusal | (Head & { sizes: number[] });
  if ("error" in head) throw errorOf(head);
  // Copied, so that a chunk does not keep the socket's whole buffer alive.
  return { ...head, chunks: head.sizes.map((size) => bytesOf(data.subarray(position, (position += size)))) };
}

/** The pages of one stream, across reconnects. */
export class Pages {
  readonly #connection: Connection;
  readonly #subject: string;
  readonly #id: string;
  readonly #job: string | undefined;
  /** Is set once the stream itself is denied. The right to see its job then suffices, but that is slower. */
  #denial: DeniedError | undefined;
  readonly #signal: AbortSignal | undefined;
  #push: Push | undefined;

  constructor(connection: Connection, id: string, signal: AbortSignal | undefined, job?: string) {
    this.#connection = connection;
    this.#subject = `$TIDINGS.stream.${id}`;
    this.#id = id;
    this.#job = job;
    this.#signal = signal;
  }

  /** Returns the page after the last one, which has ended at `from`. */
  async next(from: number): Promise<Page> {
    try {
      if (this.#push) return await this.#push.next({ signal: this.#signal });
    } catch (error) {
      if (!(error instanceof DisconnectedError || error instanceof UnavailableError)) throw error;
    }
    try {
      return await this.#request(from);
    } catch (error) {
      if (this.#denial || !this.#job || !(error instanceof DeniedError)) throw error;
      this.#denial = error;
      this.close();
      return this.next(from);
    }
  }

  #request(from: number): Promise<Page> {
    const { link, requests } = this.#connection;
    return requests.repeat(this.#subject, { timeout: Infinity, signal: this.#signal }, async (signal) => {
      this.close();
      while (!link.isReady) await requests.ping({ signal });
      this.#push = this.#denial
        ? new Push(this.#connection, `$TIDINGS.job.stream.${this.#job}`, from, this.#id)
        : new Push(this.#connection, this.#subject, from);
      return this.#push.next({ timeout: requests.timeout, signal });
    });
  }

  /** Returns the credit for the last page, once the application has consumed it. */
  confirm(): void {
    this.#push?.confirm();
  }

  /** Stops the pushes. A later call of `next` requests them again. */
  close(): void {
    this.#push?.close();
    this.#push = undefined;
  }
}
