/** Gives a test a node of its own. */

import { spawn } from "node:child_process";
import { once } from "node:events";
import type { Socket } from "node:net";
import { createInterface } from "node:readline";
import { text } from "node:stream/consumers";
import { type Agent, connect } from "./agent.js";
import type { ConnectOptions } from "./dial.js";
import { UnavailableError } from "./errors.js";
import type { Input } from "./options.js";
import { findProgram } from "./program.js";

export interface TestNode extends AsyncDisposable {
  /** The address for the option `servers`, or for `TIDINGS_SERVER`. */
  readonly server: string;
  readonly http: string;
  /** Connects an agent, which closes when the node stops. */
  connect(options?: Input<Omit<ConnectOptions, "servers" | "start">>): Promise<Agent>;
  stop(): Promise<void>;
}

const ARGUMENTS = ["dev", "--json", "--nodes=1", "--client-port=0", "--http-port=0", "--log=error"];
/** Runs a command, and kills its process group when standard input closes, as it does if the test process is killed. */
const RUN_UNTIL_END_OF_INPUT = 'exec 3<&0; (read -r line <&3; kill -s KILL -- -$$) >&- 2>&- & exec "$0" "$@"';

/** Starts a node on free loopback ports. It stores nothing on disk, and never outlives this process. */
export async function startNode(): Promise<TestNode> {
  const env = Object.fromEntries(Object.entries(process.env).filter(([name]) => !/^(TIDINGS|OTEL)_/.test(name)));
  const child = spawn("/bin/sh", ["-c", RUN_UNTIL_END_OF_INPUT, findProgram(), ...ARGUMENTS], { env, detached: true });
  await once(child, "spawn");
  const exited = once(child, "exit");
  const log = text(child.stderr);
  const { value: line } = await createInterface({ input: child.stdout })[Symbol.asyncIterator]().next();
  if (!line) throw new UnavailableError("unavailable", `cannot start a node: ${(await log).trim()}`);
  const [{ client: server, http }] = JSON.parse(line) as { client: string; http: string }[];
  for (const handle of [child, ...(child.stdio as unknown as Socket[])]) handle.unref();

  const agents: Agent[] = [];
  const node: TestNode = {
    server,
    http,
    async connect(options) {
      const agent = await connect({ token: "", ...options, servers: server });
      agents.push(agent);
      return agent;
    },
    async stop() {
      await Promise.allSettled(agents.map((agent) => agent.close()));
      child.ref();
      child.stdin.destroy();
      await exited;
    },
    [Symbol.asyncDispose]: () => node.stop(),
  };
  return node;
}
