/** Makes a new connection to a node. */

import * as nats from "@nats-io/transport-node";
import { type Address, DEFAULT_PORT, isWebSocket, parseAddresses } from "./addresses.js";
import { Backoff, randomPause } from "./backoff.js";
import {
  DeniedError,
  describe,
  disconnected,
  invalid,
  InvalidError,
  TidingsError,
  UnavailableError,
  warn,
} from "./errors.js";
import type { GapOptions } from "./gaps.js";
import { TIMEOUT_MS } from "./requests.js";
import { environment, isBrowser, randomNumber, sleep } from "./runtime.js";
import { connectByTcp } from "./tcp.js";

/** Returns a token, for example from your backend. The agent calls it for each connection, and before an expiry. */
export type TokenSupplier = () => string | Promise<string>;

/** Further options go to the NATS client. */
export interface ConnectOptions
  extends GapOptions, Omit<nats.NodeConnectionOptions, "servers" | "port" | "pass" | "timeout" | "token"> {
  /**
   * The nodes to try, such as `4222`, `n1,n2:4223`, `tls://token@n1` or `ws://n1:8222/nats`. The default is the
   * environment variable `TIDINGS_SERVER`, or else the node of this user or of the whole machine.
   */
  servers?: string | number | string[] | undefined;
  /** The namespace of topics. On a node with identities, the role decides it instead. */
  scope?: string | undefined;
  /** A token, or a function that supplies tokens, with which the agent stays connected beyond their expiry. */
  token?: string | TokenSupplier | undefined;
  /** The password of `user`. The default is `TIDINGS_PASSWORD`. Without a user, `token` defaults to `TIDINGS_TOKEN`. */
  password?: string | undefined;
  /** Starts a node if no local one serves this user, and again if it crashes. That node outlives this program. */
  start?: boolean | undefined;
  /** How long `connect` keeps trying while no node answers or `token` throws, by default 0. Give pages `Infinity`. */
  wait?: number | undefined;
  /** With `false`, messages do not name their senders, which saves some time for each. */
  senders?: boolean | undefined;
  /** How long a call waits for an answer or a reconnect, unless it has a timeout of its own. The default is 30 s. */
  timeout?: number | undefined;
  /**
   * How long work that is told to stop keeps its claims and serial keys, by default 20 s. Choose the longest time that
   * it needs to end, because work that hangs blocks its successor for that long.
   */
  stopTimeout?: number | undefined;
  /** The prefixes of the reply topics on which `Message.reply` answers. The default is `_INBOX.` alone. */
  answerOn?: string[] | undefined;
}

type DialOptions = ConnectOptions & { token?: string | undefined };

/** The fields of CONNECT that identify the agent. */
interface Login {
  user?: string;
  pass?: string;
  auth_token?: string;
}

/** These may have secrets, so the NATS client does not get them as options, which it shows when a program logs it. */
const LOGIN_OPTIONS = ["servers", "token", "user", "password"];
/** The longest time for one attempt to connect. */
const ATTEMPT_MS = 10_000;
const DEFAULTS = {
  maxReconnectAttempts: -1,
  reconnectTimeWait: 250,
  // Programs list their nearest node first, but all pages of a site have the same list.
  noRandomize: !isBrowser,
  // A node that has gone silent is given up after about 30 s.
  pingInterval: 10_000,
} satisfies nats.NodeConnectionOptions;
/** The pause between attempts to reconnect is between one and two times this while there is work to resume. */
const URGENT_PAUSE_MS = 50;
/** A program that passes one of these options has chosen its own pauses, or counts on their length. */
const PACING = [
  "reconnectTimeWait",
  "reconnectJitter",
  "reconnectJitterTLS",
  "reconnectDelayHandler",
  "maxReconnectAttempts",
];
const MISDIRECTED_REQUEST = 421;

/** A `server` replaces the addresses in the options, but their credentials and their demand for TLS still apply. */
export async function dial(
  options: DialOptions,
  isUrgent: () => boolean,
  server?: nats.Server,
): Promise<nats.NatsConnection> {
  const named = options.servers ?? (environment("TIDINGS_SERVER") || undefined);
  const isNamed = named !== undefined;
  const addresses = parseAddresses(named ?? DEFAULT_PORT);
  const urls = addresses.map(({ url }) => url);
  const login = loginOf(options, addresses);
  const given = Object.fromEntries(
    Object.entries(options).filter(([name, value]) => value !== undefined && !LOGIN_OPTIONS.includes(name)),
  );
  const settings: nats.NodeConnectionOptions = {
    ...DEFAULTS,
    ...given,
    authenticator: [options.authenticator ?? [], () => login as nats.Auth].flat(),
    timeout: Math.min(options.timeout ?? ATTEMPT_MS, ATTEMPT_MS),
  };
  if (urls.some(({ protocol }) => protocol === "tls:")) settings.tls ??= {};
  if (options.reconnect ?? true) settings.authenticator = [settings.authenticator ?? [], newResumeKey()].flat();
  const hasOwnPacing = PACING.some((name) => name in given);
  const backoff = isBrowser && !hasOwnPacing ? new Backoff(isUrgent) : undefined;
  if (!hasOwnPacing) settings.reconnectDelayHandler = () => reconnectPause(isUrgent(), Boolean(settings.tls));
  if (backoff) settings.reconnectToServer ??= backoff.delay;
  const targets = server ? [parseAddresses(server.src)[0].url] : urls;
  const client = urls.some(isWebSocket)
    ? await connectByWebSocket(targets, settings).catch((error) => Promise.reject(explainWebSocket(error, urls)))
    : await connectByTcp(isNamed || server ? targets : undefined, settings, {
        isNamed,
        hasCredentials: Boolean(options.authenticator || login.auth_token || (login.user && !options.scope)),
        start: options.start ?? false,
        explain,
      });
  if (!(client.info && "tidings_history" in client.info)) {
    await client.close();
    const problem = `the server at ${client.getServer()} is not a Tidings node, or is too old for this SDK`;
    throw new UnavailableError("unavailable", `${problem}; upgrade it, or connect to another address`);
  }
  void backoff?.follow(client);
  return client;
}

/**
 * Retries the first connect for up to `wait`, unless the node refuses it. After a key rotation, a node may need some
 * seconds to fetch the keys of a token's issuer, so that error is retried for at least `timeout`.
 */
export async function persist<T>(attempt: () => Promise<T>, options: ConnectOptions): Promise<T> {
  const { wait = 0, timeout = TIMEOUT_MS } = options;
  if (!(wait >= 0)) throw invalid(`wait must be a number of milliseconds, not ${wait}`);
  const begun = performance.now();
  for (let round = 0; ; round++) {
    try {
      return await attempt();
    } catch (error) {
      const limit = error instanceof TidingsError && lacksKeySet(error.cause) ? Math.max(wait, timeout) : wait;
      const remaining = begun + limit - performance.now();
      if (remaining <= 0 || error instanceof DeniedError || error instanceof InvalidError) throw error;
      if (round === 0) warn(`cannot connect yet: ${describe(error)}`);
      await sleep(Math.min(randomPause(round), remaining));
    }
  }
}

function lacksKeySet(cause: unknown): boolean {
  return cause instanceof nats.ProtocolError && cause.message.startsWith("Key Set Unavailable");
}

/** The client adds whatever an authenticator returns to its CONNECT. */
function newResumeKey(): nats.Authenticator {
  const key = Array.from({ length: 3 }, () => randomNumber().toString(16).padStart(12, "0")).join("");
  return () => ({ tidings_resume_key: key }) as unknown as nats.Auth;
}

/**
 * Unless the reconnect is urgent, this uses the NATS client's default jitter, which spreads out the TLS handshakes of
 * many agents.
 */
function reconnectPause(isUrgent: boolean, hasTls: boolean): number {
  if (isUrgent) return URGENT_PAUSE_MS * (1 + Math.random());
  return DEFAULTS.reconnectTimeWait + Math.random() * (hasTls ? 1_000 : 100);
}

function connectByWebSocket(addresses: URL[], settings: nats.NodeConnectionOptions): Promise<nats.NatsConnection> {
  if (!addresses.every(isWebSocket)) throw invalid("either all servers or none must be WebSocket addresses");
  if (settings.tls)
    throw invalid("WebSocket takes no option tls; use wss://, and name your own authority in NODE_EXTRA_CA_CERTS");
  const servers = addresses.map(({ origin, pathname, search }) => origin + pathname + search);
  // The addresses that nodes announce are for TCP.
  return nats.wsconnect({ ...settings, servers, ignoreClusterUpdates: true }).catch(async (cause) => {
    const host = cause instanceof nats.ConnectionError && (await findRefusedHost(servers, settings.timeout));
    if (!host) throw cause;
    const problem = `${host} answers with status 421, because it does not accept the host name`;
    const advice = "add that name, or the one that a proxy passes on, to the node's http_hosts";
    throw disconnected(`${problem}; ${advice}`, { cause });
  });
}

/**
 * A WebSocket hides the HTTP status of a failed handshake, so this repeats the request with `fetch`. In a browser, that
 * works only for the page's own origin.
 */
function findRefusedHost(servers: string[], timeout: number | undefined): Promise<string | undefined> {
  const probe = async (server: string) => {
    const signal = AbortSignal.timeout(Math.ceil(timeout || ATTEMPT_MS));
    const response = await fetch(server.replace(/^ws/, "http"), { credentials: "omit", redirect: "manual", signal });
    await response.body?.cancel();
    return response.status === MISDIRECTED_REQUEST ? new URL(server).host : Promise.reject();
  };
  return Promise.any(servers.map(probe)).catch(() => undefined);
}

function loginOf({ user, password, token, scope }: DialOptions, addresses: Address[]): Login {
  const inAddress = addresses.find(({ credentials }) => credentials?.user)?.credentials;
  if (inAddress && !user && !token) {
    if (inAddress.password !== undefined || inAddress.user.startsWith("scope=")) user = inAddress.user;
    else token = inAddress.user;
    password ??= inAddress.password ?? "";
  }
  if (user && scope) throw invalid("a user's role decides its scope, so leave out the option scope");
  if (user) return { user, pass: password ?? environment("TIDINGS_PASSWORD") ?? "" };
  token ??= environment("TIDINGS_TOKEN");
  return { ...(token && { auth_token: token }), ...(scope && { user: `scope=${scope}`, pass: "" }) };
}

function explain(cause: unknown, servers: string[]): TidingsError {
  if (cause instanceof TidingsError) return cause;
  const where = servers.join(", ");
  if (lacksKeySet(cause))
    return new UnavailableError("unavailable", `the node at ${where} answers: ${describe(cause)}`, { cause });
  if (cause instanceof nats.AuthorizationError) {
    // A node says why it refuses a signed token or a user of its machine, but not why it refuses other credentials.
    const reason = cause.message.match(/: (.+)/)?.[1] ?? "pass a valid token, or a user and a password";
    return new DeniedError("denied", `the node at ${where} refuses this agent: ${reason}`, { cause });
  }
  if (cause instanceof nats.TimeoutError) {
    return disconnected(`no node answers at ${where}; check that this is a client port, not an HTTP port`, { cause });
  }
  return disconnected(`cannot connect to ${where}: ${cause ? describe(cause) : "the connection was closed"}`, {
    cause,
  });
}

function explainWebSocket(cause: unknown, addresses: URL[]): TidingsError {
  const servers = addresses.map(({ host }) => host);
  if ([TidingsError, nats.AuthorizationError, nats.ProtocolError].some((kind) => cause instanceof kind))
    return explain(cause, servers);
  // Browsers hide the cause from scripts.
  const settings = "that http_hosts lists the host name, and that gateway.origins lists the page's origin";
  const advice = `check the port, the path /nats, the certificate, ${settings}`;
  return disconnected(`cannot open a WebSocket to ${servers.join(", ")}; ${advice}`, { cause });
}
