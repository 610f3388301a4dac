// Streams and the output of jobs, between agents on two nodes.

import assert from "node:assert/strict";
import { EventEmitter, once } from "node:events";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { JobFailedError, MissingChunksError, StreamStoppedError } from "tidings";
import { agentFor, devCluster, eventually, NodeProcess, readAll, within } from "./support.mjs";

const [n1, n2] = (await devCluster(2)).map((node) => node.client);
const pair = (t) => Promise.all([agentFor(t, n1), agentFor(t, n2)]);
const range = (length) => Array.from({ length }, (_, index) => index);
/** These are more than a stream keeps. */
const BLOCKS = range(400).map((number) => String(number).padEnd(30_000));
/** A writer that waits for its reader can be about this far ahead. */
const UNREAD_BLOCKS_MAX = 130;

const nextText = async (chunks) => (await within(chunks.next())).value?.text();

async function attemptsIn(chunks) {
  const read = [];
  for await (const chunk of chunks) read.push([chunk.attempt, chunk.restarts, chunk.text()]);
  return read;
}

async function writeAndFollow(alice, bob, count) {
  const writers = await Promise.all(range(count).map(() => alice.stream()));
  const ids = writers.map(({ id }) => id);
  const readers = ids.map((id) => bob.follow(id));
  const first = Promise.all(readers.map(nextText));
  await Promise.all(writers.map((writer) => writer.write(writer.id)));
  assert.deepEqual(await first, ids);
  await Promise.all(writers.map((writer) => writer.writeAll(["é\n", "sunny"])));
  assert.deepEqual(new Set(await within(Promise.all(readers.map(readAll)))), new Set(["é\nsunny"]));
  assert.equal(await readAll(bob.follow(ids[0], { offset: 2 })), "sunny");
}

test("one connection writes and one follows a thousand streams", async (t) => writeAndFollow(...(await pair(t)), 1000));

test("streams are followed at a node of the previous release", async (t) => {
  const [node] = await devCluster(1, process.env.PREVIOUS_PROGRAM);
  const agent = await agentFor(t, node.client);
  await writeAndFollow(agent, agent, 40);
  const writer = await agent.stream({ name: "a" });
  assert.equal((await agent.findStream("a")).id, writer.id);
});

test("text is intact however it was cut, from any offset and across a reconnect", async (t) => {
  const [alice, bob] = await pair(t);
  const text = "😀é\r\n\uFEFF€😀a";
  const bytes = Buffer.from(text);
  for (const size of [1, 2, 3, 5]) {
    const parts = range(Math.ceil(bytes.length / size)).map((index) => bytes.subarray(index * size).subarray(0, size));
    const writer = await alice.stream();
    await writer.write(parts[0]);
    const chunks = bob.follow(writer.id);
    let start = await nextText(chunks);
    if (size === 1) await bob.nats.reconnect();
    await writer.writeAll(parts.slice(1));
    for await (const chunk of chunks) {
      assert.deepEqual(chunk.data, parts[chunk.offset]);
      start += chunk.text();
      assert.equal(start + (await readAll(bob.follow(writer.id, { offset: chunk.offset + 1 }))), text);
    }
    assert.equal(start, text);
  }
  const halves = await alice.stream();
  await halves.writeAll(text.split(""));
  assert.equal(await readAll(bob.follow(halves.id)), text);
});

test("a name has one writer at a time, and leads readers to its newest stream", async (t) => {
  const [alice, bob] = await pair(t);
  const name = "chat.1";
  assert.equal(await bob.findStream(name), undefined);
  await assert.rejects(readAll(bob.followNamed(name, { wait: 10 })), { code: "unknown" });
  const early = readAll(bob.followNamed(name, { wait: Infinity }));
  const first = await alice.stream({ name });
  assert.deepEqual(await bob.findStream(name), { id: first.id, ended: false });
  await assert.rejects(bob.stream({ name }), { name: "ClaimTakenError" });
  await first.writeAll(["first"]);
  assert.equal(await within(early), "first");
  await assert.rejects(bob.stream({ name, once: true, wait: 30_000 }), { name: "StreamWrittenError" });
  const next = readAll(alice.followNamed(name, { after: first.id, wait: 30_000 }));
  await (await bob.stream({ name, wait: 30_000 })).writeAll(["second"]);
  assert.equal(await next, "second");
  assert.ok(!first.signal.aborted);
});

test("a writer that has given up waiting does not keep the name", async (t) => {
  const agent = await agentFor(t, n1);
  const request = { name: "chat.2", wait: 30_000 };
  const first = await agent.stream(request);
  await assert.rejects(agent.stream({ ...request, signal: AbortSignal.timeout(50) }), { name: "TimeoutError" });
  await first.finish();
  await agent.stream(request);
});

test("a stop reaches writer and readers, and the writer's job is not retried", async (t) => {
  const [alice, bob] = await pair(t);
  const name = "chat.3";
  assert.equal(await bob.stopStream(name), false);
  let writer;
  await alice.worker("stopped", async () => {
    writer = await alice.stream({ name });
    await writer.write("a");
    await sleep(60_000, null, { signal: writer.signal });
  });
  const job = await bob.submit("stopped");
  const chunks = bob.followNamed(name, { wait: 30_000 });
  assert.equal(await nextText(chunks), "a");
  assert.equal(await bob.stopStream(name), true);
  await assert.rejects(nextText(chunks), StreamStoppedError);
  await assert.rejects(within(job.result()), JobFailedError);
  assert.equal((await job.info()).attempt, 1);
  await assert.rejects(writer.writeAll(["b"]), StreamStoppedError);
  assert.equal(await bob.stopStream(name), false);
});

test("a stream continues through an outage and a drain of its writer's node", async (t) => {
  const nodes = await NodeProcess.cluster(2);
  const [alice, bob] = await Promise.all(nodes.map((node) => agentFor(t, node.address)));
  const writer = await alice.stream({ name: "chat" });
  await writer.write("a");
  const chunks = bob.followNamed("chat");
  assert.equal(await nextText(chunks), "a");
  const rest = readAll(chunks);
  const watch = await bob.watch("nobody");
  await nodes[0].pause();
  for await (const { kind } of watch) if (kind === "node-down") break;
  const late = bob.follow(writer.id);
  const lateStart = nextText(late);
  nodes[0].signal("SIGCONT");
  assert.equal(await lateStart, "a");
  nodes[0].signal("SIGUSR2");
  await eventually(() => alice.nats.info?.ldm);
  await writer.writeAll(["b", "c"]);
  await alice.stream();
  assert.equal(alice.node, "n2");
  assert.deepEqual(await within(Promise.all([rest, readAll(late)])), ["bc", "bc"]);
});

test("a reader learns why a stream has failed", async (t) => {
  const [alice, bob] = await pair(t);
  const writer = await alice.stream();
  await writer.fail(new Error("no model"));
  await assert.rejects(readAll(bob.follow(writer.id)), { name: "StreamFailedError", reason: "no model" });
});

test("missing chunks raise an error unless the reader handles gaps", async (t) => {
  const gaps = [];
  const alice = await agentFor(t, n1, { onGap: (gap) => gaps.push(gap.count) });
  const writer = await alice.stream();
  await writer.writeAll(BLOCKS);
  await assert.rejects(readAll((await agentFor(t, n2)).follow(writer.id)), MissingChunksError);
  const { length } = await readAll(alice.follow(writer.id));
  assert.deepEqual(gaps, [BLOCKS.length - length / BLOCKS[0].length]);
});

test("a reader that pauses holds the writer back, but not for ever", async (t) => {
  const [alice, bob] = await pair(t);
  const writer = await alice.stream({ waitForReader: 1_000 });
  const chunks = bob.follow(writer.id);
  await Promise.all([nextText(chunks), writer.write("first")]);
  await assert.rejects(within(writer.writeAll(BLOCKS)), { name: "StreamFailedError", reason: /nobody has read/ });
  await bob.flush();
  assert.ok(bob.nats.stats().inBytes < 1 << 20);
  await chunks.return();
});

test("a writer waits for a reader that reconnects", async (t) => {
  const [alice, bob] = await pair(t);
  const writer = await alice.stream({ waitForReader: true });
  const writes = BLOCKS.map((block) => writer.write(block));
  const written = Promise.all([...writes, writer.finish()]);
  const chunks = bob.follow(writer.id);
  const first = await nextText(chunks);
  await within(writes[UNREAD_BLOCKS_MAX - 1]);
  await bob.nats.reconnect();
  assert.ok(first + (await within(readAll(chunks))) === BLOCKS.join(""));
  await written;
  await assert.rejects(readAll(bob.follow(writer.id)), { code: "missing", message: /only for the fastest reader/ });
});

test("readers that stop early free their places", async (t) => {
  const alice = await agentFor(t, n1);
  const writer = await alice.stream();
  await assert.rejects(readAll(alice.follow(writer.id, { signal: AbortSignal.timeout(50) })), { name: "TimeoutError" });
  await writer.write("a");
  const ended = await alice.stream({ waitForReader: true });
  await ended.writeAll(["a"]);
  for (const chunks of range(2100).flatMap(() => [alice.follow(writer.id), alice.follow(ended.id)])) {
    assert.equal(await nextText(chunks), "a");
    await chunks.return();
  }
});

for (const output of ["again", ""]) {
  test(`a reader sees that an attempt with the output "${output}" replaces the first`, async (t) => {
    const [alice, bob] = await pair(t);
    const events = new EventEmitter();
    const wasRead = once(events, "read");
    const job = await alice.submit("retried", "", { backoff: 0 });
    const chunks = job.follow();
    const first = nextText(chunks);
    await bob.worker("retried", async (job) => {
      await job.write(job.attempt === 1 ? "first" : output);
      await wasRead;
      if (job.attempt === 1) throw new Error("no model");
    });
    assert.equal(await first, "first");
    events.emit("read");
    assert.deepEqual(await within(attemptsIn(chunks)), [[2, true, output]]);
    assert.deepEqual(await within(attemptsIn(job.follow())), output ? [[2, false, output]] : []);
    assert.deepEqual(await within(attemptsIn(job.follow({ offset: 1, attempt: 1 }))), [[2, true, output]]);
    if (output) assert.deepEqual(await within(attemptsIn(job.follow({ offset: 1, attempt: 2 }))), []);
  });
}

test("the output of a job continues after an outage of the worker's node, until the job is cancelled", async (t) => {
  const nodes = await NodeProcess.cluster(2);
  const [alice, bob] = await Promise.all(nodes.map((node) => agentFor(t, node.address)));
  let attempt;
  await bob.worker("long", (job) => (attempt = job).write("a").then(() => once(job.signal, "abort")));
  const job = await alice.submit("long");
  const chunks = job.follow();
  assert.equal(await nextText(chunks), "a");
  const second = nextText(chunks);
  const watch = await alice.watch("nobody");
  await nodes[1].pause();
  for await (const { kind } of watch) if (kind === "node-down") break;
  nodes[1].signal("SIGCONT");
  await attempt.write("b");
  assert.equal(await second, "b");
  await job.cancel();
  await assert.rejects(nextText(chunks), JobFailedError);
  await assert.rejects(readAll(job.follow()), { state: "cancelled" });
  await assert.rejects(attempt.write("c"), { code: "stopped" });
});

test("output that is no longer stored gives the result, an error or a gap", async (t) => {
  const agent = await agentFor(t, (await NodeProcess.alone("[limits]\nstreams_max = 1")).address);
  await agent.worker("work", (job) => job.write("a").then(() => job.text()));
  const answered = await agent.submit("work", "result");
  await answered.result();
  const job = await agent.submit("work");
  await job.result();
  await agent.stream();
  const [last] = await Array.fromAsync(answered.follow({ offset: 1 }));
  assert.deepEqual([last.text(), last.isResult, last.restarts], ["result", true, true]);
  await assert.rejects(readAll(job.follow()), MissingChunksError);
  const gaps = [];
  assert.equal(await readAll(job.follow({ onGap: (gap) => gaps.push(gap.topic) })), "");
  assert.deepEqual(gaps, [`job.${job.id}`]);
});

test("an EventSource is told to retry while a node that may have its job is down", async () => {
  const [survivor, holder] = await NodeProcess.cluster(2);
  const get = (accept) => fetch(`http://${survivor.http}/v1/jobs/${"1".repeat(32)}/output`, { headers: { accept } });
  const isFinal = async (accept) => (await get(accept)).status === 404;
  await eventually(() => isFinal("text/event-stream"));
  await holder.kill();
  await survivor.meets(1);
  await eventually(() => isFinal("*/*"));
  assert.match(await (await get("text/event-stream")).text(), /event: busy/);
});
