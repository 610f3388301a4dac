/** Requests and their answers. Each request ends with its answer, its refusal, its timeout or its connection. */

import type { Msg, MsgHdrs } from "@nats-io/transport-node";
import { type Encoded, fromJson } from "./encoding.js";
import * as errors from "./errors.js";
import type { Link, Observer } from "./link.js";
import { randomNumber, sleep } from "./runtime.js";
import { abortable, type CallOptions, supervise } from "./waiting.js";

export const TIMEOUT_MS = 30_000;
const RETRY_PAUSE_MS = 100;
/** A node that has just restarted needs a moment to meet the nodes that have a job or a stream. */
const SETTLING_MS = 5_000;

export interface RequestOptions extends CallOptions {
  headers?: MsgHdrs | undefined;
  /** The node holds the answer back, and the caller repeats the request after a reconnect. */
  isPoll?: boolean;
  /** The request belongs to the present connection, which must be up. It does not wait for a move. */
  isImmediate?: boolean;
  /** Once the request is sent, it has this long for its answers. `timeout` then limits only the wait for a node. */
  answerTimeout?: number;
  /** Learns the reply subject, by which the node knows the request. */
  onSent?: (reply: string) => void;
}

interface OpenRequest {
  isSent: boolean;
  isPoll: boolean;
  receive(answer: Msg): void;
  fail(error: unknown): void;
}

/** Returns no headers if they are malformed, which the node prevents only for clients that ask for senders. */
export function headersOf(message: Msg): MsgHdrs | undefined {
  try {
    return message.headers;
  } catch {
    return undefined;
  }
}

/** Parses an answer of the node itself, and throws if it is a refusal. */
export function parseAnswer<T>(answer: Msg): T {
  const json = fromJson(answer.string()) as object;
  if ("error" in json) throw errors.errorOf(json as errors.Refusal);
  return json as T;
}

export class Requests implements Observer {
  /** Ends with a dot. The number of a request completes its reply subject. */
  readonly inbox: string;
  /** The timeout of calls that have none of their own. */
  readonly timeout: number;
  readonly #link: Link;
  readonly #open = new Map<number, OpenRequest>();
  #settledAt = 0;
  #inboxRefusal: errors.TidingsError | undefined;

  constructor(link: Link, inbox: string, timeout = TIMEOUT_MS) {
    this.timeout = timeout;
    this.#link = link;
    this.inbox = `${inbox}.`;
  }

  /** Whether the connection's end would interrupt a request that cannot simply be repeated. */
  get hasOpen(): boolean {
    return [...this.#open.values()].some(({ isSent, isPoll }) => isSent && !isPoll);
  }

  /** Whether the agent's role may subscribe to answers. */
  get hasInbox(): boolean {
    return !this.#inboxRefusal;
  }

  /** Whether the agent has just reconnected, so that its node may not know the other nodes yet. */
  get isSettling(): boolean {
    return performance.now() < this.#settledAt;
  }

  /** Sends a request once. `take` gets each answer, until it returns the result. */
  send<T>(subject: string, data: Encoded, options: RequestOptions, take: (answer: Msg) => T | undefined): Promise<T> {
    const start = (number: number) => {
      this.checkInbox();
      this.#link.send(subject, data, { reply: this.inbox + number, headers: options.headers });
      options.onSent?.(this.inbox + number);
    };
    return this.#begin(subject, options, start, take);
  }

  /** The same for a request to other agents. It raises a refusal, or the lack of responders. */
  exchange<T>(
    subject: string,
    data: Encoded,
    options: RequestOptions,
    take: (answer: Msg) => T | undefined,
  ): Promise<T> {
    return this.send(subject, data, options, (answer) => {
      const headers = headersOf(answer);
      // A responder may set any header, but only the node's own verdicts come without a sender.
      if (headers && !headers.has("Tidings-Identity")) {
        if (headers.code === 503)
          throw new errors.NoRespondersError("no_responders", `nobody subscribes to ${subject}`);
        if (headers.has("Tidings-Refused")) parseAnswer(answer);
      }
      return take(answer);
    });
  }

  /** Sends a request to the node itself once. */
  call<T>(subject: string, data: Encoded, options: RequestOptions): Promise<T> {
    return this.send(subject, data, options, parseAnswer<T>);
  }

  /** Calls `sendFirst`, and returns when the node has dealt with everything so far. This needs no permission. */
  async ping(options: RequestOptions, sendFirst?: () => void): Promise<void> {
    const send = (number: number) => {
      sendFirst?.();
      // If the flush fails, the end of the connection fails the request.
      void this.#link.flush().then((isPonged) => isPonged && this.#open.get(number)?.receive({} as Msg));
    };
    await this.#begin("a ping", options, send, () => true);
  }

  /** Repeats an attempt that is safe to repeat, for as long as the node is unreachable or busy. */
  async repeat<T>(operation: string, options: CallOptions, attempt: (signal: AbortSignal) => Promise<T>): Promise<T> {
    const controller = new AbortController();
    const { signal } = controller;
    const timeout = options.timeout ?? this.timeout;
    let lastRefusal: errors.TidingsError | undefined;
    const timedOut = () => lastRefusal ?? this.#timedOut(operation, timeout, this.#link.isUp);
    const endSupervision = supervise({ timeout, signal: options.signal }, timedOut, (reason) =>
      controller.abort(reason),
    );
    try {
      for (;;) {
        try {
          return await attempt(signal);
        } catch (error) {
          signal.throwIfAborted();
          this.#link.checkOpen();
          const isNotFound = error instanceof errors.UnknownTargetError || error instanceof errors.MissingChunksError;
          const isTooEarly = isNotFound && this.isSettling;
          lastRefusal = isTooEarly || error instanceof errors.UnavailableError ? error : undefined;
          if (!(lastRefusal || error instanceof errors.DisconnectedError || error instanceof errors.TimeoutError))
            throw error;
        }
        await abortable(sleep(RETRY_PAUSE_MS), signal);
      }
    } finally {
      endSupervision();
    }
  }

  /** Sends a request to the node itself that is safe to repeat. */
  query<T>(subject: string, data: Encoded, options: RequestOptions): Promise<T> {
    return this.repeat(subject, options, (signal) => this.call<T>(subject, data, { ...options, signal }));
  }

  receive(answer: Msg): void {
    this.#open.get(Number(answer.subject.slice(this.inbox.length)))?.receive(answer);
  }

  refuseInbox(refusal: errors.TidingsError): void {
    const problem = `this call needs an answer, but ${refusal.message}`;
    this.#inboxRefusal = errors.errorOf({ code: refusal.code, error: problem });
    for (const request of this.#open.values()) if (request.isPoll) request.fail(this.#inboxRefusal);
  }

  /** Throws if the node cannot answer this agent. */
  checkInbox(): void {
    if (this.#inboxRefusal) throw this.#inboxRefusal;
  }

  reconnected(): void {
    this.#inboxRefusal = undefined;
    this.#settledAt = performance.now() + SETTLING_MS;
  }

  disconnected(): void {
    const problem = "the connection broke before the answer came; the operation may have taken effect";
    for (const request of this.#open.values()) if (request.isSent) request.fail(errors.disconnected(problem));
  }

  closed(): void {
    for (const request of this.#open.values()) request.fail(this.#link.closedError());
  }

  #begin<T>(
    operation: string,
    options: RequestOptions,
    send: (number: number) => void,
    take: (answer: Msg) => T | undefined,
  ): Promise<T> {
    return new Promise((resolve, reject) => {
      this.#link.checkOpen();
      // A responder that has seen one reply subject must not be able to guess the next.
      const number = randomNumber();
      const end = () => {
        endSupervision();
        this.#open.delete(number);
        if (!request.isSent) this.#link.withdraw(start);
      };
      const request: OpenRequest = {
        isSent: false,
        isPoll: options.isPoll ?? false,
        receive(answer) {
          try {
            const result = take(answer);
            if (result === undefined) return;
            end();
            resolve(result);
          } catch (error) {
            request.fail(error);
          }
        },
        fail(error) {
          end();
          reject(error);
        },
      };
      const start = () => {
        request.isSent = true;
        try {
          if (options.answerTimeout) {
            endSupervision();
            timeout = options.answerTimeout;
            endSupervision = supervise({ timeout, signal: options.signal }, timedOut, request.fail);
          }
          send(number);
        } catch (error) {
          request.fail(error);
        }
      };
      let timeout = options.timeout ?? this.timeout;
      const timedOut = () => this.#timedOut(operation, timeout, request.isSent);
      let endSupervision = supervise({ timeout, signal: options.signal }, timedOut, request.fail);
      this.#open.set(number, request);
      if (options.isImmediate) start();
      else this.#link.whenReady(start);
    });
  }

  #timedOut(operation: string, timeout: number, isConnected: boolean): errors.TidingsError {
    return isConnected
      ? new errors.TimeoutError("timeout", `no answer to ${operation} within ${timeout} ms`)
      : errors.disconnected(`no connection to a node within ${timeout} ms`);
  }
}
