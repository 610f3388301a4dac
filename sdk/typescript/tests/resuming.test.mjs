// Jobs and claims that outlive their connection.

import assert from "node:assert/strict";
import { once } from "node:events";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { TooLargeError } from "tidings";
import { agentFor, eventually, NodeProcess, PATIENCE, within } from "./support.mjs";

const LONG = { ttl: 3_600_000 };
const QUIET = { onGap() {} };

/** Submits a job, and returns when its handler runs. The test ends each attempt with `finish` or `fail`. */
async function beginJob(agent, submitter, options) {
  const attempts = [];
  await agent.worker("work", (job) => new Promise((finish, fail) => attempts.push({ job, finish, fail })));
  const handle = await submitter.submit("work", "", { attempts: 1, ...options });
  await eventually(() => attempts.length > 0);
  return { ...attempts[0], handle, attempts };
}

async function outage(node, agent, signal = "SIGTERM") {
  await node.kill(signal);
  await eventually(() => !agent.connected);
}

/** Keeps `text` equal to what a reader shows. */
function follow(handle) {
  const output = { text: "" };
  output.ended = (async () => {
    for await (const chunk of handle.follow()) output.text = (chunk.restarts ? "" : output.text) + chunk.text();
  })();
  return output;
}

async function answers(claim, asker) {
  await eventually(async () => {
    const { local, nodes } = await asker.publish(claim.topic, "hello");
    return local + nodes > 0;
  });
  assert.equal((await claim.receive(PATIENCE)).text(), "hello");
}

for (const [event, size, signal] of [
  ["a restart of its only node", 1, "SIGTERM"],
  ["a drain that does not wait for it", 2, "SIGUSR2"],
  ["a stop of its node", 2, "SIGTERM"],
  ["a crash of its node", 3, "SIGKILL"],
]) {
  test(`work goes on through ${event}`, async (t) => {
    // The long hold shows that a reader does not wait for the end of the former stream.
    const settings = 'gateway = { lame_duck_grace = "1s", lame_duck_duration = "1s" }\nlinks.hold = "5min"';
    const nodes = size === 1 ? [await NodeProcess.alone()] : await NodeProcess.cluster(size, settings);
    const agent = await agentFor(t, nodes.map((node) => node.address), QUIET);
    const peer = await agentFor(t, nodes.at(-1).address, QUIET);
    const claim = await agent.claim("desk", LONG);
    const standby = peer.claim("desk", LONG);
    await agent.publish("desk", "unread");
    const { job, handle, finish } = await beginJob(agent, peer, { serial: "key" });
    const output = follow(handle);
    const buffer = Buffer.from("a");
    await job.write(buffer);
    await eventually(() => output.text === "a");

    let expected = "a";
    let isWriting = true;
    const writing = (async () => {
      for (buffer.write("b"); isWriting; expected += "b") await job.write(buffer).then(() => sleep(10));
    })();
    await nodes[0].kill(signal);
    if (size === 1) await nodes[0].start();
    assert.equal((await claim.receive(PATIENCE)).text(), "unread");
    const remaining = size === 1 ? [peer.node] : ["n2", "n3"];
    await eventually(async () => remaining.includes((await peer.claims("desk"))[0]?.holder?.node));
    await answers(claim, peer);
    isWriting = false;
    await writing;
    finish("done");

    assert.equal((await handle.result(PATIENCE)).text(), "done");
    await within(output.ended);
    assert.equal(output.text, expected);
    assert.deepEqual([(await handle.info()).attempt, job.signal.aborted], [1, false]);
    assert.equal((await peer.claims("desk"))[0].holder.fence, claim.fence);
    assert.deepEqual([claim.held, await Promise.race([standby, "waiting"])], [true, "waiting"]);
    await claim.release();
    assert.ok((await within(standby)).fence > claim.fence);
  });
}

for (const kind of ["address", "webSocket"]) {
  test(`a holder leaves a draining node with its claim (${kind})`, async (t) => {
    const nodes = await NodeProcess.cluster(2);
    const holder = await agentFor(t, nodes.map((node) => node[kind]), QUIET);
    const other = await agentFor(t, nodes.map((node) => node[kind]), QUIET);
    const claim = await holder.claim("desk", LONG);
    const standby = other.claim("desk", LONG);
    await nodes[0].kill("SIGUSR2");
    await eventually(() => holder.node === "n2" && other.node === "n2");
    await answers(claim, other);
    assert.deepEqual([claim.held, await Promise.race([standby, "waiting"])], [true, "waiting"]);
    await holder.close();
    assert.ok((await within(standby)).fence > claim.fence);
  });
}

test("a handler that ends during an outage has its output and its result delivered", async (t) => {
  const node = await NodeProcess.alone();
  const agent = await agentFor(t, node.address);
  const { job, handle, finish } = await beginJob(agent, agent);
  await job.write("a");
  await outage(node, agent);
  await job.write("b", { timeout: 1 });
  await assert.rejects(job.write("x".repeat(2 << 20)), TooLargeError);
  job.progress("nearly");
  finish("done");
  await node.start();
  assert.equal((await handle.result(PATIENCE)).text(), "done");
  const rest = await Array.fromAsync(handle.follow({ offset: 1, attempt: 1 }));
  assert.deepEqual(rest.map((chunk) => [chunk.text(), chunk.restarts]), [["b", false]]);
});

test("an answer and a release that the node has not read are repeated", async (t) => {
  const [home, other] = await NodeProcess.cluster(3);
  const agent = await agentFor(t, [home.address, other.address]);
  const peer = await agentFor(t, other.address);
  const claim = await agent.claim("desk", LONG);
  const { job, handle, finish } = await beginJob(agent, peer);
  await home.pause();
  const written = job.write("a");
  const released = claim.release();
  finish("done");
  await home.kill();
  await Promise.all([written, released]);
  assert.equal((await handle.result(PATIENCE)).text(), "done");
  assert.equal((await handle.info()).attempt, 1);
  await peer.claim("desk", PATIENCE);
});

test("an agent that closes during an outage delivers its result and frees its claim", async (t) => {
  // The agent waits only briefly, and a loaded machine may pause this process for that long.
  await eventually(async () => {
    const node = await NodeProcess.alone();
    let login = Promise.withResolvers();
    login.resolve();
    const agent = await agentFor(t, node.address, { authenticator: () => login.promise });
    await agent.claim("desk", LONG);
    const { handle, finish } = await beginJob(agent, agent);
    login = Promise.withResolvers();
    await outage(node, agent);
    finish("done");
    await node.start();
    await Promise.all([agent.close(), login.resolve()]);
    const peer = await agentFor(t, node.address);
    const delivered = [peer.job(handle.id).result({ timeout: 10_000 }), peer.claim("desk", { timeout: 10_000 })];
    return (await Promise.allSettled(delivered)).every(({ status }) => status === "fulfilled");
  });
});

test("a claim that is released during an outage is free afterwards", async (t) => {
  const node = await NodeProcess.alone();
  const agent = await agentFor(t, node.address);
  const claim = await agent.claim("desk", LONG);
  await outage(node, agent);
  await claim.release();
  const next = agent.claim("desk", { wait: false });
  await node.start();
  assert.ok((await next).fence > claim.fence);
});

test("a job that is cancelled during an outage stops at the reconnect", async (t) => {
  const [home, other] = await NodeProcess.cluster(2);
  const agent = await agentFor(t, home.address, { ignoreClusterUpdates: true });
  const { job, handle } = await beginJob(agent, await agentFor(t, other.address));
  await outage(home, agent, "SIGKILL");
  await handle.cancel();
  await home.start();
  await eventually(() => job.signal.aborted);
  assert.equal(job.signal.reason.code, "stopped");
});

test("an agent without a node gives its work up, and gives it back once it has stopped", async (t) => {
  const node = await NodeProcess.alone();
  const agent = await agentFor(t, node.address);
  const claim = await agent.claim("desk", LONG);
  const { job, handle, finish, attempts } = await beginJob(agent, agent, { serial: "key" });
  await outage(node, agent);
  assert.deepEqual([claim.held, job.signal.aborted], [true, false]);
  assert.equal((await claim.lost({ timeout: 60_000 })).code, "disconnected");
  await eventually(() => job.signal.reason?.code === "disconnected");
  await node.start();
  const successor = agent.claim("desk", LONG);
  await agent.flush(PATIENCE);
  assert.equal(claim.held, false);
  finish("too late");
  await claim.release();
  assert.ok((await within(successor)).fence > claim.fence);
  await eventually(() => attempts.length === 2);
  attempts[1].finish("again");
  assert.equal((await handle.result(PATIENCE)).text(), "again");
});

test("a detached claim ends with its TTL, and blocks nobody even if the program never releases it", async (t) => {
  const node = await NodeProcess.alone();
  const agent = await agentFor(t, node.address);
  const claim = await agent.claim("desk", { ttl: 10_000 });
  await outage(node, agent);
  assert.equal((await claim.lost(PATIENCE)).code, "disconnected");
  await node.start();
  assert.ok((await agent.claim("desk", { timeout: 60_000 })).fence > claim.fence);
});

test("an attempt with more output than the agent keeps runs again", async (t) => {
  const node = await NodeProcess.alone();
  const agent = await agentFor(t, node.address);
  const { job, handle, finish, attempts } = await beginJob(agent, agent);
  for (let count = 0; count < 9; count++) await job.write(Buffer.alloc(512 << 10));
  await outage(node, agent);
  assert.match(job.signal.reason.message, /too long/);
  finish("incomplete");
  await node.start();
  await eventually(() => attempts.length === 2);
  attempts[1].finish("again");
  assert.equal((await handle.result(PATIENCE)).text(), "again");
});

test("a handler that fills the kept output during an outage waits for the resumption", async (t) => {
  const node = await NodeProcess.alone();
  const agent = await agentFor(t, node.address);
  const { job, handle, finish } = await beginJob(agent, agent);
  await outage(node, agent);
  const starting = node.start();
  for (let count = 0; count < 9; count++) await job.write(Buffer.alloc(512 << 10));
  assert.ok(agent.connected);
  finish("done");
  await starting;
  assert.equal((await handle.result(PATIENCE)).text(), "done");
});

test("a handler whose stream ends with the connection uses up no attempt", async (t) => {
  t.mock.method(process, "emitWarning", () => {});
  const node = await NodeProcess.alone();
  const agent = await agentFor(t, node.address);
  const { handle, fail, attempts } = await beginJob(agent, agent);
  const { signal } = await agent.stream();
  await Promise.all([once(signal, "abort"), node.kill("SIGTERM")]);
  fail(signal.reason);
  await node.start();
  await eventually(() => attempts.length === 2);
  attempts[1].fail(new Error("its own fault"));
  await assert.rejects(handle.result(PATIENCE), { lastError: "its own fault" });
});

test("output that a silent node has not confirmed is written on the next one", async (t) => {
  const node = await NodeProcess.alone();
  const agent = await agentFor(t, node.address, { ...QUIET, timeout: 1000 });
  const { job, handle, finish } = await beginJob(agent, await agentFor(t, node.address, QUIET));
  await node.pause();
  const written = job.write("a");
  await assert.rejects(agent.claims(), { code: "timeout" });
  await node.kill();
  await node.start();
  await written;
  const output = follow(handle);
  await eventually(() => output.text === "a");
  finish();
  await output.ended;
});

test("the work of an agent that does not reconnect ends with its connection", async (t) => {
  const node = await NodeProcess.alone();
  const agent = await agentFor(t, node.address, { reconnect: false });
  const claim = await agent.claim("desk", LONG);
  const { job } = await beginJob(agent, agent);
  await outage(node, agent);
  assert.deepEqual([claim.held, job.signal.aborted, job.headers["Tidings-Resumable"]], [false, true, undefined]);
});
