/** Makes the first connection to a node, and starts a local node if that is wanted. */

import { unescape } from "node:querystring";
import * as tls from "node:tls";
import * as nats from "@nats-io/transport-node";
import { restartAfterCrashes, startNode, warnOfOtherOwner } from "./background.js";
import { DeniedError, describe, disconnected, invalid, type TidingsError, UnavailableError } from "./errors.js";
import type { GapOptions } from "./gaps.js";

/** Further options go to the NATS client. */
export interface ConnectOptions
  extends GapOptions, Omit<nats.NodeConnectionOptions, "servers" | "port" | "pass" | "timeout"> {
  /**
   * The nodes to try, such as `4222`, `n1,n2:4223` or `tls://token@n1`. The default is the environment variable
   * `TIDINGS_SERVER`, or else `127.0.0.1:4222`.
   */
  servers?: string | number | string[] | undefined;
  /** The namespace of topics. On a node with identities, the role decides it instead. */
  scope?: string | undefined;
  /** The password of `user`. The default is `TIDINGS_PASSWORD`. Without a user, `token` defaults to `TIDINGS_TOKEN`. */
  password?: string | undefined;
  /** Starts a node if none answers at a local address, and again if it crashes. That node outlives this program. */
  start?: boolean | undefined;
  /** With `false`, messages do not name their senders, which saves some time for each. */
  senders?: boolean | undefined;
  /** How long a call waits for an answer or a reconnect, unless it has a timeout of its own. The default is 30 s. */
  timeout?: number | undefined;
  /** The prefixes of the reply topics on which `Message.reply` answers. The default is `_INBOX.` alone. */
  answerOn?: string[] | undefined;
}

const DEFAULT_PORT = "4222";
/** The longest time for one attempt to connect. */
const ATTEMPT_MS = 10_000;
const DEFAULTS = {
  maxReconnectAttempts: -1,
  reconnectTimeWait: 250,
  noRandomize: true,
  // A node that has gone silent is given up after about 30 s.
  pingInterval: 10_000,
} satisfies nats.NodeConnectionOptions;

export async function dial(options: ConnectOptions): Promise<nats.NatsConnection> {
  const addresses = parseAddresses(options.servers ?? (process.env.TIDINGS_SERVER || DEFAULT_PORT));
  const given = Object.fromEntries(Object.entries(options).filter(([, value]) => value !== undefined));
  const settings: nats.NodeConnectionOptions = {
    ...DEFAULTS,
    ...given,
    ...credentials(options, addresses),
    timeout: Math.min(options.timeout ?? ATTEMPT_MS, ATTEMPT_MS),
    servers: addresses.map((address) => address.host),
  };
  if (addresses.some((address) => address.protocol === "tls:")) settings.tls ??= {};
  if (settings.tls) settings.tls = Object.assign({ checkServerIdentity }, settings.tls);
  const local = options.start ? addresses.find(({ hostname }) => isLocal(hostname)) : undefined;
  const client = await open(settings)
    .catch(async (error) => {
      if (!local || !isRefused(error)) throw error;
      await startNode(local.host);
      return open(settings);
    })
    .catch((error) => Promise.reject(explain(error, addresses)));
  if (local) void restartAfterCrashes(client, local.host);
  warnOfOtherOwner(client);
  return client;
}

async function open(settings: nats.NodeConnectionOptions): Promise<nats.NatsConnection> {
  const client = await nats.connect(settings);
  if (!(client.info && "tidings_stream_push" in client.info)) {
    await client.close();
    const problem = `the server at ${client.getServer()} is not a Tidings node, or is too old for this SDK`;
    throw new UnavailableError("unavailable", `${problem}; upgrade it, or connect to another address`);
  }
  return client;
}

function parseAddresses(servers: string | number | string[]): URL[] {
  const entries = [servers].flat().flatMap((list) => String(list).split(","));
  const addresses = entries
    .map((entry) => entry.trim())
    .filter(Boolean)
    .map(parseAddress);
  if (addresses.length === 0) throw invalid("the list of servers is empty");
  return addresses;
}

function parseAddress(text: string): URL {
  const withHost = text.replace(/^:?(\d+)$/, "127.0.0.1:$1");
  const url = withHost.includes("://") ? withHost : `nats://${withHost}`;
  const address = URL.canParse(url) ? new URL(url) : undefined;
  if (!address?.hostname || !["nats:", "tls:"].includes(address.protocol)) {
    const shown = text.replace(/[^/]*@/, "");
    throw invalid(`${shown} is not the client address of a node, such as 4222, n1, n1:4222 or tls://n1`);
  }
  address.port ||= DEFAULT_PORT;
  return address;
}

function credentials({ user, password, token, scope }: ConnectOptions, addresses: URL[]): nats.NodeConnectionOptions {
  const address = addresses.find(({ username }) => username);
  if (address && !user && !token) {
    const name = unescape(address.username);
    if (address.password || name.startsWith("scope=")) user = name;
    else token = name;
    password ??= unescape(address.password);
  }
  if (user && scope) throw invalid("a user's role decides its scope, so leave out the option scope");
  if (user) return { user, pass: password ?? process.env.TIDINGS_PASSWORD ?? "" };
  token ??= process.env.TIDINGS_TOKEN;
  return { ...(token && { token }), ...(scope && { user: `scope=${scope}`, pass: "" }) };
}

/** A certificate for `localhost` is also valid for the loopback addresses. */
function checkServerIdentity(host: string, certificate: tls.PeerCertificate): Error | undefined {
  if (isLocal(host) && !tls.checkServerIdentity("localhost", certificate)) return undefined;
  return tls.checkServerIdentity(host, certificate);
}

function isLocal(hostname: string): boolean {
  return /^(localhost|127(\.\d+){3}|\[?::1\]?)$/.test(hostname);
}

function isRefused(error: unknown): boolean {
  return error instanceof nats.ConnectionError && error.message.startsWith("connection refused");
}

function explain(cause: unknown, addresses: URL[]): TidingsError {
  if (cause instanceof UnavailableError) return cause;
  const where = addresses.map((address) => address.host).join(", ");
  if (cause instanceof nats.AuthorizationError) {
    const advice = "pass a valid token, or a user and a password";
    return new DeniedError("denied", `the node at ${where} does not admit this agent; ${advice}`, { cause });
  }
  if (isRefused(cause)) {
    const advice = "run `tidings start` there, connect with `start: true`, or name another node in TIDINGS_SERVER";
    return disconnected(`no node listens at ${where}; ${advice}`, { cause });
  }
  if (cause instanceof nats.TimeoutError) {
    return disconnected(`no node answers at ${where}; check that this is a client port, not an HTTP port`, { cause });
  }
  return disconnected(`cannot connect to ${where}: ${cause ? describe(cause) : "the connection was closed"}`, {
    cause,
  });
}
