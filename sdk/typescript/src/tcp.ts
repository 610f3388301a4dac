/** Connects by TCP, with or without TLS, and starts a local node if that is wanted. */

import type { Socket } from "node:net";
import * as tls from "node:tls";
import * as nats from "@nats-io/transport-node";
import { isLoopback, LOOPBACK } from "./addresses.js";
import { restartAfterCrashes, startNode } from "./background.js";
import { DefaultNode, OtherUserError } from "./default-node.js";
import { disconnected, warn } from "./errors.js";

export interface TcpOptions {
  /** Whether the program or the environment has named the agent's nodes. Otherwise their owners are checked. */
  isNamed: boolean;
  hasCredentials: boolean;
  start: boolean;
  /** Turns a failure into the error for the program. It gets the addresses that were tried. */
  explain(cause: unknown, servers: string[]): Error;
}

/** Without `addresses`, this connects to the default node. */
export async function connectByTcp(
  addresses: URL[] | undefined,
  natsOptions: nats.NodeConnectionOptions,
  { isNamed, hasCredentials, start, explain }: TcpOptions,
): Promise<nats.NatsConnection> {
  const settings = { ...natsOptions };
  if (settings.tls) settings.tls = Object.assign({ checkServerIdentity }, settings.tls);
  const node = new DefaultNode();
  const servers = () => addresses?.map(({ host }) => host) ?? [node.address];
  const connect = () => {
    const options = { ...settings, servers: servers() };
    return isNamed ? nats.connect(options) : connectWithChecks(options, node);
  };

  const local = addresses?.find(({ hostname }) => isLoopback(hostname))?.host.replace("localhost", LOOPBACK);
  const flags = local ? ["--client", local] : ["--json"];
  const mayStart = start && Boolean(local || !addresses);
  const onStarted = addresses ? undefined : node.adopt;
  const needsOwnNode = (cause: unknown) =>
    isRefused(cause) || cause instanceof OtherUserError || (!isNamed && !hasCredentials && isUnauthorized(cause));
  try {
    if (!addresses) node.locate();
    const client = await connect().catch(async (cause) => {
      if (!mayStart || !needsOwnNode(cause)) throw cause;
      const output = await startNode(...flags);
      onStarted?.(output);
      return connect();
    });
    if (mayStart) void restartAfterCrashes(client, flags, onStarted);
    return client;
  } catch (cause) {
    if (!isRefused(cause)) throw explain(cause, servers());
    const advice = "run `tidings start` there, connect with `start: true`, or name another node in TIDINGS_SERVER";
    throw disconnected(`no node listens at ${servers().join(", ")}; ${advice}`, { cause });
  }
}

/**
 * Checks the owner of each connection before the client logs in, and follows the user's node to another port.
 *
 * The client has no public hook for that, so this wraps its transports. The package depends on an exact version of it.
 */
async function connectWithChecks(options: nats.NodeConnectionOptions, node: DefaultNode): Promise<nats.NatsConnection> {
  let client: nats.NatsConnection | undefined = undefined;
  let knownAddress = node.address;
  let lastWarning = "";

  const follow = (client: nats.NatsConnection) => {
    node.locate();
    if (node.address === knownAddress) return;
    client.setServers([(knownAddress = node.address)]);
    throw disconnected(`the node has moved to ${knownAddress}`);
  };

  // `connect` installs a new factory for this client, which makes its first transport only after an await.
  const connecting = nats.connect(options);
  const transports = nats.getTransportFactory() as { factory(): nats.Transport & { socket: Socket } };
  const { factory } = transports;
  transports.factory = () => {
    const transport = factory();
    const connect = transport.connect.bind(transport);
    transport.connect = async (server, settings) => {
      try {
        if (client) follow(client);
        const listener = node.checkListener(server);
        await connect(server, settings);
        node.checkConnection(transport.socket, listener);
        lastWarning = "";
      } catch (error) {
        if (client && error instanceof OtherUserError && error.message !== lastWarning)
          warn((lastWarning = error.message));
        throw error;
      }
    };
    return transport;
  };
  return (client = await connecting);
}

/** A certificate for `localhost` is also valid for the loopback addresses. */
function checkServerIdentity(host: string, certificate: tls.PeerCertificate): Error | undefined {
  if (isLoopback(host) && !tls.checkServerIdentity("localhost", certificate)) return undefined;
  return tls.checkServerIdentity(host, certificate);
}

function isRefused(error: unknown): boolean {
  return error instanceof nats.ConnectionError && error.message.startsWith("connection refused");
}

function isUnauthorized(error: unknown): boolean {
  return error instanceof nats.AuthorizationError && error.message.startsWith("Authorization Violation");
}
