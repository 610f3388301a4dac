/** Starts the local node in the background, and starts it again after a crash. */

import { execFile } from "node:child_process";
import { promisify } from "node:util";
import type { NatsConnection } from "@nats-io/transport-node";
import { describe, UnavailableError, warn } from "./errors.js";
import { findProgram } from "./program.js";

const RESTART_PAUSE_MS = 2_000;

/** The restarts that are under way, or have just been tried, by their flags. All agents of the process share them. */
const restarts = new Map<string, Promise<string>>();

/** Runs `tidings start`, and returns its output when the node accepts clients. */
export async function startNode(...flags: string[]): Promise<string> {
  try {
    const { stdout, stderr } = await promisify(execFile)(findProgram(), ["start", ...flags], { env: process.env });
    if (stderr.trim()) warn(stderr.trim());
    return stdout;
  } catch (cause) {
    const reason = (cause as { stderr?: string }).stderr?.trim() || describe(cause);
    throw new UnavailableError("unavailable", `cannot start a node: ${reason}`, { cause });
  }
}

/** Runs until the client closes. The program refuses to restart a node that was stopped on purpose. */
export async function restartAfterCrashes(
  client: NatsConnection,
  flags: string[],
  onStarted?: (output: string) => void,
): Promise<void> {
  const key = flags.join(" ");
  let latest: Promise<string> | undefined;
  for await (const { type } of client.status()) {
    if (type !== "reconnecting") continue;
    if (!restarts.has(key)) {
      const restart = startNode(...flags, "--if-crashed");
      restarts.set(key, restart);
      const pause = () => setTimeout(() => restarts.delete(key), RESTART_PAUSE_MS).unref();
      restart.then(pause, pause);
    }
    if (latest === restarts.get(key)) continue;
    latest = restarts.get(key);
    latest?.then(onStarted).catch(() => {});
  }
}
