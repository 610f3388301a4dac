/** Gets a token from the program for each connection, and renews a signed token before it expires. */

import * as nats from "@nats-io/transport-node";
import type { TokenSupplier } from "./dial.js";
import { describe, invalid, TidingsError, warn } from "./errors.js";
import type { Link } from "./link.js";
import type { Requests } from "./requests.js";
import { startTimer, stopTimer, type Timer } from "./runtime.js";
import { limited, TIMER_MAX_MS } from "./waiting.js";

const SUPPLY_MS = 30_000;
const PAUSE_MIN_MS = 500;
const RETRY_PAUSE_MAX_MS = 10_000;
/** One refusal proves little, because a token may expire on its way, for example while a laptop sleeps. */
const REFUSALS_MAX = 3;

export class Tokens {
  readonly #supplier: TokenSupplier;
  /** The token for the next login. It outlasts an attempt to connect, because a node waits only for a few seconds. */
  #next: Promise<string> | undefined;
  #current = "";
  /** By the wall clock, which also runs while the machine sleeps. It is 0 if the expiry is unknown. */
  #expiresAt = 0;
  #timer: Timer | undefined;

  constructor(supplier: TokenSupplier) {
    this.#supplier = supplier;
  }

  /** Gets the first token, and returns the options with which the NATS client logs in. */
  async prepare(timeout: number | undefined): Promise<nats.NodeConnectionOptions> {
    await (this.#next = this.#supply(timeout));
    // The client would also give up after timeouts, which mean only that the supplier is unavailable.
    return { authenticator: (_, signal) => this.#logIn(signal), ignoreAuthErrorAbort: true };
  }

  /** Runs until the link closes. */
  async maintain(link: Link, requests: Requests): Promise<void> {
    const stop = () => stopTimer(this.#timer);
    const begin = () => void this.#renew(link, requests, true);
    link.observers.add({ reconnected: begin, disconnected: stop, closed: stop });
    begin();
    let refusals = 0;
    for await (const status of link.client.status()) {
      if (status.type === "reconnect") refusals = 0;
      if (status.type !== "error" || !isRefusal(status.error)) continue;
      this.#expiresAt = 0;
      if (++refusals === REFUSALS_MAX) void link.close(status.error);
    }
  }

  async #supply(timeout = SUPPLY_MS): Promise<string> {
    const token = await limited(Promise.resolve().then(this.#supplier), { timeout }, "the function for tokens");
    if (typeof token !== "string" || !token.trim()) throw invalid("the function for tokens must return a string");
    return token.trim();
  }

  async #logIn(attempt: AbortSignal | undefined): Promise<nats.Auth> {
    try {
      this.#current = await (this.#next ??= this.#supply());
      if (!attempt?.aborted) this.#next = undefined;
    } catch (error) {
      this.#next = undefined;
      warn(`cannot get a token: ${describe(error)}`);
      // An error would close the client for good, so let this attempt time out instead.
      if (Date.now() >= this.#expiresAt) await new Promise(() => {});
    }
    return { auth_token: this.#current };
  }

  /** Just after a login, this only asks for the expiry. The node measures it, because a user's clock may be wrong. */
  async #renew(link: Link, requests: Requests, isAfterLogin: boolean): Promise<void> {
    const { epoch } = link;
    const isCurrent = () => link.isUp && link.epoch === epoch;
    let pause = RETRY_PAUSE_MAX_MS;
    try {
      const token = isAfterLogin ? "" : await this.#supply();
      if (!isCurrent()) return;
      const options = { isImmediate: true, isPoll: true };
      const { expires_in_ms } = await requests.call<{ expires_in_ms: number }>("$TIDINGS.token", token, options);
      if (token) this.#current = token;
      this.#expiresAt = Date.now() + expires_in_ms;
      pause = TIMER_MAX_MS;
    } catch (error) {
      const isUnsigned = error instanceof TidingsError && ["invalid", "denied"].includes(error.code);
      if (!isCurrent() || (isAfterLogin && isUnsigned)) return;
      warn(`cannot renew the token: ${describe(error)}`);
    }
    // Half of the remaining time is left for retries and for late timers.
    if (this.#expiresAt) pause = Math.min(pause, Math.max((this.#expiresAt - Date.now()) / 2, PAUSE_MIN_MS));
    if (isCurrent()) this.#timer = startTimer(() => void this.#renew(link, requests, !this.#expiresAt), pause);
  }
}

function isRefusal(error: Error): boolean {
  return error instanceof nats.AuthorizationError && !/^authentication timeout/i.test(error.message);
}
