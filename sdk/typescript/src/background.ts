/** Starts the local node in the background, and starts it again after a crash. */

import { execFile } from "node:child_process";
import { promisify } from "node:util";
import type { NatsConnection } from "@nats-io/transport-node";
import { describe, UnavailableError, warn } from "./errors.js";
import { findProgram } from "./program.js";

const RESTART_PAUSE_MS = 2_000;

/** The addresses for which a restart is under way, or has just been tried. All agents of the process share it. */
const restarting = new Set<string>();
let hasWarnedOfOwner = false;

export async function startNode(address: string, ...flags: string[]): Promise<void> {
  const args = ["start", "--client", address.replace("localhost", "127.0.0.1"), ...flags];
  try {
    const { stderr } = await promisify(execFile)(findProgram(), args, { env: process.env });
    if (stderr.trim()) warn(stderr.trim());
  } catch (cause) {
    const reason = (cause as { stderr?: string }).stderr?.trim() || describe(cause);
    throw new UnavailableError("unavailable", `cannot start a node at ${address}: ${reason}`, { cause });
  }
}

/** Runs until the client closes. The program refuses to restart a node that was stopped on purpose. */
export async function restartAfterCrashes(client: NatsConnection, address: string): Promise<void> {
  for await (const { type } of client.status()) {
    if (type !== "reconnecting" || restarting.has(address)) continue;
    restarting.add(address);
    const pause = () => setTimeout(() => restarting.delete(address), RESTART_PAUSE_MS).unref();
    startNode(address, "--if-crashed").then(pause, pause);
  }
}

export function warnOfOtherOwner(client: NatsConnection): void {
  const { tidings_owner: owner } = client.info as { tidings_owner?: { uid: number; name?: string } };
  if (!owner || owner.uid === process.geteuid?.() || hasWarnedOfOwner) return;
  hasWarnedOfOwner = true;
  warn(
    `the node at ${client.getServer()} belongs to the user ${owner.name ?? owner.uid}, and all users of this ` +
      "machine share its messages, jobs and mail; `tidings start --private` gives you a node of your own",
  );
}
