// Streams and the output of jobs, between agents on two nodes.

import assert from "node:assert/strict";
import { EventEmitter, once } from "node:events";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { JobFailedError, MissingChunksError, StreamFailedError } from "tidings";
import { agentFor, devCluster, NodeProcess, readAll, within } from "./support.mjs";

const [n1, n2] = (await devCluster(2)).map((node) => node.client);
const pair = (t) => Promise.all([agentFor(t, n1), agentFor(t, n2)]);
const range = (length) => Array.from({ length }, (_, index) => index);
/** These are more than a stream keeps. */
const BLOCKS = range(400).map((number) => String(number).padEnd(30_000));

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

test("a writer waits for a reader that pauses and reconnects, but not for ever", async (t) => {
  const [alice, bob] = await pair(t);
  const writer = await alice.stream({ waitForReader: true });
  const written = Promise.all([...BLOCKS.map((block) => writer.write(block)), writer.finish()]);
  const chunks = bob.follow(writer.id);
  const first = await nextText(chunks);
  assert.equal(await Promise.race([written, sleep(1_000, "waiting")]), "waiting");
  assert.ok(bob.nats.stats().inBytes < 1 << 20);
  await bob.nats.reconnect();
  assert.ok(first + (await within(readAll(chunks))) === BLOCKS.join(""));
  await written;

  await assert.rejects((await alice.stream({ waitForReader: 50 })).writeAll(BLOCKS), StreamFailedError);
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
  await assert.rejects(attempt.write("c"), { code: "stopped" });
});

test("output that is no longer stored raises an error unless the reader handles gaps", async (t) => {
  const agent = await agentFor(t, (await NodeProcess.alone("[limits]\nstreams_max = 1")).address);
  await agent.worker("work", (job) => job.write("a"));
  const job = await agent.submit("work");
  await job.result();
  await agent.stream();
  await assert.rejects(readAll(job.follow()), MissingChunksError);
  const gaps = [];
  assert.equal(await readAll(job.follow({ onGap: (gap) => gaps.push(gap.topic) })), "");
  assert.deepEqual(gaps, [`job.${job.id}`]);
});
