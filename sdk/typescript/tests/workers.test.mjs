// Workers that block, return unusual values, get signals, are replaced or are traced.

import assert from "node:assert/strict";
import { once } from "node:events";
import { writeFileSync } from "node:fs";
import { Readable } from "node:stream";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { runInNewContext } from "node:vm";
import { agentFor, eventually, newDirectory, NodeProcess, PATIENCE, run, startProgram, within } from "./support.mjs";

const { address } = await NodeProcess.alone();

function startWorker(code, options) {
  return startProgram(`
    import { once } from "node:events";
    import { existsSync } from "node:fs";
    import { setTimeout as sleep } from "node:timers/promises";
    import { connect } from "tidings";
    const agent = await connect(${JSON.stringify({ servers: address, ...options })});
    ${code}`);
}

async function reports(job, progress) {
  await eventually(async () => (await job.info()).progress === progress);
}

test("a result that cannot be sent fails its job at once, with advice", async (t) => {
  t.mock.method(process, "emitWarning", () => {});
  const agent = await agentFor(t, address);
  const cases = [
    ["x".repeat(2 << 20), /to a stream/],
    [new Blob(["a"]), /Blob; read it first/],
    [new Response("a"), /Response; read it first/],
    [new ReadableStream(), /ReadableStream; send its chunks/],
    [Readable.from(["a"]), /Readable; send its chunks/],
    [{ answer: Promise.resolve() }, /"answer" has the type Promise/],
    [new WeakMap(), /toJSON/],
    [runInNewContext("new (class { #size = 1; get size() { return this.#size } })"), /toJSON/],
  ];
  await agent.worker("unsendable", (job) => cases[job.json()][0]);
  for (const [index, [, lastError]] of cases.entries()) {
    const job = await agent.submit("unsendable", index, { backoff: 1 });
    await assert.rejects(job.result(PATIENCE), { lastError });
    assert.equal((await job.info()).attempt, 1);
  }
});

test("a handler that blocks the event loop loses no progress, answer or result", async (t) => {
  const node = await NodeProcess.alone('[gateway]\nping_interval = "1s"\npings_out_max = 1');
  const agent = await agentFor(t, node.address);
  const gate = `${newDirectory()}/gate`;
  const quick = await agent.submit("work");
  const blocking = await agent.submit("work", gate, { attempts: 1 });
  const code = `await agent.worker("work", { slots: 2 }, async (job) => {
    if (!job.text()) return;
    const written = job.write("output", { timeout: 100 });
    job.progress("blocking");
    while (!existsSync(job.text())) Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 20);
    await written;
    return "done";
  })`;
  startWorker(code, { servers: node.address, pingInterval: 1_000 });
  await reports(blocking, "blocking");
  await quick.result(PATIENCE);
  // This is longer than either side waits for a pong.
  await sleep(4_000);
  writeFileSync(gate, "");
  assert.equal((await blocking.result(PATIENCE)).text(), "done");
});

test("a slot stays taken across a reconnect until its handler has ended", async (t) => {
  const agent = await agentFor(t, address);
  const running = [];
  await agent.worker("slot", () => new Promise((end) => running.push(end)));
  const job = await agent.submit("slot", "", { backoff: 1 });
  await eventually(() => running.length === 1);
  await agent.nats.reconnect();
  await eventually(async () => (await job.info()).attempt === 2);
  await agent.flush();
  assert.equal(running.length, 1);
  running[0]();
  await eventually(() => running.length === 2);
});

test("after SIGTERM, a worker finishes its job and takes no other", async (t) => {
  const agent = await agentFor(t, address);
  const child = startWorker(`
    const signalled = once(process, "SIGTERM");
    void agent.worker("finished", (job) => (job.progress("begun"), signalled.then(() => sleep(100, "done"))));
    await agent.runForever({ grace: Infinity });`);
  const running = await agent.submit("finished");
  const waiting = await agent.submit("finished");
  await reports(running, "begun");
  child.kill("SIGTERM");
  assert.deepEqual(await within(once(child, "exit")), [0, null]);
  assert.equal((await running.result(PATIENCE)).text(), "done");
  assert.equal((await waiting.info()).attempt, 0);
});

for (const [event, grace, signals] of [
  ["the grace period", 10, ["SIGTERM"]],
  ["a second signal", Infinity, ["SIGINT", "SIGTERM"]],
]) {
  test(`after ${event}, a worker gives back a job that ignores its stop, and exits`, async (t) => {
    const agent = await agentFor(t, address);
    const child = startWorker(`
      void agent.worker("endless", (job) => (job.progress("begun"), sleep(3_600_000)));
      await agent.runForever({ grace: ${grace} });`);
    const job = await agent.submit("endless", "", { attempts: 1 });
    await reports(job, "begun");
    for (const signal of signals) child.kill(signal);
    assert.deepEqual(await within(once(child, "exit")), [0, null]);
    const { state, lastError } = await job.info();
    assert.deepEqual([state, lastError], ["waiting", undefined]);
    await job.cancel();
  });
}

for (const [kind, stopTimeout, saving, state] of [
  ["while it saves its state", 600_000, 500, "saved"],
  ["only until the stop timeout", 100, 600_000, undefined],
]) {
  test(`after SIGTERM, a leader keeps its claim ${kind}`, async (t) => {
    const agent = await agentFor(t, address);
    const code = `const claim = await agent.claim("leader", { ttl: 600_000 });
      setImmediate(console.log, "leading");
      await agent.runForever();
      await sleep(${saving});
      await agent.publish("state.${saving}", "saved", { keep: true });
      await claim.release();`;
    const child = startWorker(code, { stopTimeout });
    await within(once(child.stdout, "data"));
    const exited = once(child, "exit");
    child.kill("SIGTERM");
    await agent.claim("leader", PATIENCE);
    assert.equal((await agent.get(`state.${saving}`))?.text(), state);
    await within(exited);
  });
}

test("a closing agent keeps a serial key until the handler has ended", async (t) => {
  const agent = await agentFor(t, address);
  const busy = await agentFor(t, address, { stopTimeout: 600_000 });
  let hasEnded = false;
  await busy.worker("turn", async (job) => {
    job.progress("begun");
    await once(job.signal, "abort");
    await sleep(500);
    hasEnded = true;
  });
  const job = await agent.submit("turn", "", { serial: 42, attempts: 1 });
  await reports(job, "begun");
  await agent.worker("turn", () => hasEnded);
  await busy.close();
  assert.equal((await job.result(PATIENCE)).json(), true);
});

test("a serial handler that closes its agent waits for the other handlers, but not for itself", async (t) => {
  const agent = await agentFor(t, address);
  const busy = await agentFor(t, address, { stopTimeout: 600_000 });
  const events = [];
  await busy.worker("farewell", { slots: 2 }, async (job) => {
    job.progress("begun");
    if (job.text() === "saves") await once(job.signal, "abort").then(() => sleep(100));
    else await sleep(1).then(() => busy.close());
    events.push(job.text());
  });
  await reports(await agent.submit("farewell", "saves", { serial: "one" }), "begun");
  await agent.submit("farewell", "closes", { serial: "two" });
  await eventually(() => events.length === 2);
  assert.deepEqual(events, ["saves", "closes"]);
});

test("after SIGTERM, a worker exits although its node is frozen", async (t) => {
  const node = await NodeProcess.alone();
  const code = `await agent.worker("work", () => {});
    setImmediate(console.log, "running");
    await agent.runForever({ grace: 10 });`;
  const child = startWorker(code, { servers: node.address, timeout: 3_600_000, pingInterval: 3_600_000 });
  await within(once(child.stdout, "data"));
  node.signal("SIGSTOP");
  t.after(() => node.signal("SIGCONT"));
  child.kill("SIGTERM");
  assert.deepEqual(await within(once(child, "exit")), [0, null]);
});

test("a handler that fails during the grace period uses up no attempt", async (t) => {
  const agent = await agentFor(t, address);
  const child = startWorker(`
    void agent.worker("interrupted", async (job) => {
      job.progress("begun");
      await once(process, "SIGTERM");
      throw new Error("the signal has also ended a child process");
    });
    await agent.runForever({ grace: Infinity });`);
  const job = await agent.submit("interrupted", "", { attempts: 1 });
  await reports(job, "begun");
  child.kill("SIGTERM");
  await within(once(child, "exit"));
  await agent.worker("interrupted", () => "taken over");
  assert.equal((await job.result(PATIENCE)).text(), "taken over");
});

test("replace stops the workers of a cell that ran before, and no others", async (t) => {
  const warnings = t.mock.method(process, "emitWarning", () => {}).mock;
  const [before, again, other] = await Promise.all(["me", "me", "other"].map((name) => agentFor(t, address, { name })));
  let finish;
  await before.worker("cell", () => new Promise((resolve) => (finish = resolve)));
  const running = await other.submit("cell");
  await eventually(() => finish);
  await other.worker("cell", () => "other");
  await again.worker("cell", () => "edited");
  assert.match(warnings.calls.map((call) => call.arguments[0]).join("\n"), /^another handler.*$/);
  await again.worker("cell", { replace: true }, () => "new");
  finish("old");
  assert.equal((await running.result(PATIENCE)).text(), "old");
  const { agents } = (await other.nats.request("$TIDINGS.agents", "", PATIENCE)).json();
  assert.deepEqual(agents.flatMap(({ agent, workers }) => workers.map(() => agent)).sort(), ["me", "other"]);
});

test("messages and jobs carry the OpenTelemetry context", async () => {
  // Only this program finds the packages, so the other tests show that the SDK works without them.
  const env = { ...process.env, NODE_PATH: process.env.PINNED_MODULES, TIDINGS_SERVER: address };
  await run(process.execPath, ["tests/traces.mjs"], { env, timeout: 120_000 });
});
