// The node that `start: true` runs in the background.

import assert from "node:assert/strict";
import { readdirSync, readFileSync, writeFileSync } from "node:fs";
import { test } from "node:test";
import { connect } from "tidings";
import { agentFor, eventually, freeAddress, newDirectory, PATIENCE, PROGRAM, run } from "./support.mjs";

/** Starts the node that `TIDINGS_SERVER` names, and returns its agent and the home directory that has its files. */
async function startInBackground(t) {
  const home = newDirectory();
  Object.assign(process.env, { HOME: home, XDG_STATE_HOME: home, TIDINGS_SERVER: await freeAddress() });
  const agent = await agentFor(t, undefined, { start: true });
  t.after(() => run(PROGRAM, ["stop"]));
  return { agent, home };
}

test("start: true restarts a node that has crashed, but not one that was stopped", async (t) => {
  const { agent, home } = await startInBackground(t);
  const job = await agent.submit("work");
  const pidFile = readdirSync(home, { recursive: true }).find((path) => path.endsWith("/pid"));
  process.kill(Number(readFileSync(`${home}/${pidFile}`, "utf8")), "SIGKILL");
  assert.equal((await job.info(PATIENCE)).state, "waiting");

  // This wrapper shows when the SDK has tried again.
  process.env.TIDINGS_BIN = `${home}/wrapper`;
  t.after(() => delete process.env.TIDINGS_BIN);
  writeFileSync(process.env.TIDINGS_BIN, `#!/bin/sh\n"${PROGRAM}" "$@" || touch ~/refused`, { mode: 0o755 });
  await run(PROGRAM, ["stop"]);
  await eventually(() => readdirSync(home).includes("refused"));
  await assert.rejects(connect(), /no node listens/);
});
