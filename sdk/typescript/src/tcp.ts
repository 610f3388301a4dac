/** Connects by TCP, with or without TLS, and starts a local node if that is wanted. */

import * as tls from "node:tls";
import * as nats from "@nats-io/transport-node";
import { isLoopback } from "./addresses.js";
import { restartAfterCrashes, startNode, warnOfOtherOwner } from "./background.js";
import { disconnected } from "./errors.js";

export async function connectByTcp(
  addresses: URL[],
  options: nats.NodeConnectionOptions,
  start: boolean | undefined,
): Promise<nats.NatsConnection> {
  const settings = { ...options, servers: addresses.map((address) => address.host) };
  if (settings.tls) settings.tls = Object.assign({ checkServerIdentity }, settings.tls);
  const local = start ? addresses.find(({ hostname }) => isLoopback(hostname)) : undefined;
  const client = await nats.connect(settings).catch(async (cause) => {
    if (!isRefused(cause)) throw cause;
    if (!local) {
      const advice = "run `tidings start` there, connect with `start: true`, or name another node in TIDINGS_SERVER";
      throw disconnected(`no node listens at ${settings.servers.join(", ")}; ${advice}`, { cause });
    }
    await startNode(local.host);
    return nats.connect(settings);
  });
  if (local) void restartAfterCrashes(client, local.host);
  warnOfOtherOwner(client);
  return client;
}

/** A certificate for `localhost` is also valid for the loopback addresses. */
function checkServerIdentity(host: string, certificate: tls.PeerCertificate): Error | undefined {
  if (isLoopback(host) && !tls.checkServerIdentity("localhost", certificate)) return undefined;
  return tls.checkServerIdentity(host, certificate);
}

function isRefused(error: unknown): boolean {
  return error instanceof nats.ConnectionError && error.message.startsWith("connection refused");
}
