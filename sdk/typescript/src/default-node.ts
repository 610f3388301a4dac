/**
 * Finds the node for a program that names none, and keeps its agents away from the nodes of other users.
 *
 * Invariant: such an agent sends nothing on a connection within this machine, unless the other end belongs to the
 * agent's own user, to root or to the user of the system's service, or the kernel does not show it.
 */

import { readFileSync } from "node:fs";
import type * as net from "node:net";
import type { Server } from "@nats-io/transport-node";
import { DEFAULT_PORT, isLoopback, LOOPBACK } from "./addresses.js";
import { disconnected, DisconnectedError, UnavailableError } from "./errors.js";
import * as sockets from "./sockets.js";

const FIRST_PERSONAL_PORT = 24_222;
const PERSONAL_PORTS = 2_000;
/** Each user has several personal ports, because the ids of two users can lead to the same one. */
const CHOICES = Array.from({ length: 8 }, (_, index) => 251 * index);
const SERVICE_USER = "tidings";

export class OtherUserError extends DisconnectedError {
  constructor(host: string, port: number, uid: number) {
    const address = `${host.includes(":") ? `[${host}]` : host}:${port}`;
    super(
      "disconnected",
      `the node at ${address} belongs to the user ${nameOf(uid)}; run \`tidings start\` or pass \`start: true\` ` +
        `for a node of your own, or set TIDINGS_SERVER=${host === LOOPBACK ? port : address} to use that node`,
    );
    this.name = DisconnectedError.name;
  }
}

export class DefaultNode {
  #host = LOOPBACK;
  #port = DEFAULT_PORT;
  /** The listeners that `locate` has seen last. */
  #listeners = new Map<number, sockets.Socket>();
  /** An agent that has used its user's node waits for that one, because root's node may serve other users. */
  #awaitsOwnNode = false;

  get address(): string {
    return `${this.#host}:${this.#port}`;
  }

  /** Follows the user's own node, whose port can change with a restart. Without one, the address stays. */
  locate(): void {
    this.#listeners = sockets.listeners();
    const personal = CHOICES.map((choice) => FIRST_PERSONAL_PORT + ((ownUid() + choice) % PERSONAL_PORTS));
    const ports = [...personal, this.#port, DEFAULT_PORT];
    const ownPort = ports.find((port) => this.#listeners.get(port)?.uid === ownUid());
    if (!ownPort) return;
    this.#host = LOOPBACK;
    this.#port = ownPort;
  }

  /** Takes the address from the output of `tidings start --json`. */
  readonly adopt = (output: string): void => {
    const [, host, port] = /^(.+):(\d+)$/.exec(JSON.parse(output).client) ?? [];
    if (!host) throw new UnavailableError("unavailable", "`tidings start` has not named the client address of a node");
    this.#host = ["0.0.0.0", "[::]"].includes(host) ? LOOPBACK : host;
    this.#port = Number(port);
    this.#listeners.clear();
    this.#awaitsOwnNode = false;
  };

  /** Call this before connecting, and pass the result to `checkConnection`. */
  checkListener({ hostname, port }: Server): sockets.Socket | undefined {
    const listener = hostname === LOOPBACK ? this.#listeners.get(port) : undefined;
    if (listener) this.#checkOwner(LOOPBACK, port, listener.uid);
    return listener;
  }

  /** Call this after the greeting, because a connection has no owner until a process has accepted it. */
  checkConnection(connection: net.Socket, earlierListener: sockets.Socket | undefined): void {
    const { remoteAddress: host, remotePort: port, localAddress, localPort } = connection;
    if (!host || !port || !localPort) throw disconnected("the node has closed the connection");
    if (host !== localAddress && !isLoopback(host)) return;
    const listener = host === LOOPBACK ? sockets.listeners(port).get(port) : undefined;
    // A socket that has had the port all along has accepted the connection.
    if (listener && listener.inode === earlierListener?.inode) return;
    const ends = sockets.connected(port, localPort);
    if (ends.length === 0 && listener) ends.push(listener);
    if (ends.length > 0 && !ends.some(({ inode }) => inode)) throw disconnected("the node has closed the connection");
    for (const { inode, uid } of ends) if (inode) this.#checkOwner(host, port, uid);
  }

  #checkOwner(host: string, port: number, uid: number): void {
    const isDefault = port === this.#port;
    if (uid === ownUid()) this.#awaitsOwnNode ||= isDefault;
    else if ((isDefault && this.#awaitsOwnNode) || !(uid === 0 || nameOf(uid) === SERVICE_USER))
      throw new OtherUserError(host, port, uid);
  }
}

function ownUid(): number {
  return process.geteuid?.() ?? 0;
}

/** Node.js cannot look up other users, but packages put the users of their services into this file. */
function nameOf(uid: number): string {
  try {
    return new RegExp(`^([^:\\n]+):[^:\\n]*:${uid}:`, "m").exec(readFileSync("/etc/passwd", "utf8"))?.[1] ?? `${uid}`;
  } catch {
    return `${uid}`;
  }
}
