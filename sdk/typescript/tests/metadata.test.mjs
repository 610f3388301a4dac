// The metadata of members, from their first moment and through reconnects.

import assert from "node:assert/strict";
import { test } from "node:test";
import { InvalidError, TooLargeError } from "tidings";
import { agentFor, devCluster, eventually, NodeProcess, PATIENCE } from "./support.mjs";

/** A watch may merge a subscription and its update, so one topic would rarely show a missing step. */
const TOPICS = 50;
const LARGE = { note: "x".repeat(2_000) };

const [n1, n2] = (await devCluster(2)).map((node) => node.client);

/** Returns the metadata with which the next members appear, by their topics. */
async function firstMetadata(watch, count) {
  const seen = {};
  while (Object.keys(seen).length < count) {
    const { kind, member } = await watch.receive(PATIENCE);
    if (kind === "joined") seen[member.topic] = member.metadata;
  }
  return seen;
}

async function metadataOf(agent, topic) {
  return (await agent.members(topic, { includeSelf: true })).map((member) => member.metadata);
}

test("a member never appears without its metadata", async (t) => {
  const agent = await agentFor(t, n1, { ignoreClusterUpdates: true, onGap() {} });
  const watches = await Promise.all([n1, n2].map(async (node) => (await agentFor(t, node)).watch("badge.*")));
  const expected = {};
  const joined = [];
  for (let number = 0; number < TOPICS; number++) {
    expected[`badge.${number}`] = { number };
    joined.push(await agent.join(`badge.${number}`, { metadata: { number } }));
  }
  for (const watch of watches) assert.deepEqual(await firstMetadata(watch, TOPICS), expected);

  expected["badge.0"] = { number: "changed" };
  await joined[0].setMetadata(expected["badge.0"]);
  await agent.nats.reconnect();
  for (const watch of watches) assert.deepEqual(await firstMetadata(watch, TOPICS), expected);
});

test("a join gives its metadata to the agent's other subscriptions to the topic", async (t) => {
  const agent = await agentFor(t, n1);
  const first = await agent.join("shared", { metadata: { n: 1 } });
  await agent.join("shared", { metadata: { n: 2 } });
  assert.deepEqual([first.metadata, ...(await metadataOf(agent, "shared"))], [{ n: 2 }, { n: 2 }, { n: 2 }]);
});

test("refused metadata is raised by its join and makes no member", async (t) => {
  const agent = await agentFor(t, n1);
  await assert.rejects(agent.join("refused", { metadata: { note: "x".repeat(2 << 20) } }), TooLargeError);
  const [refused, accepted] = await Promise.allSettled(
    [LARGE, { n: 1 }].map((metadata) => agent.join("refused", { metadata })),
  );
  assert.ok(refused.reason instanceof InvalidError);
  assert.deepEqual(await metadataOf(agent, "refused"), [{ n: 1 }]);
  await agent.publish("refused", "hello");
  assert.equal((await accepted.value.receive(PATIENCE)).text(), "hello");
});

test("a join without a connection waits, and a subscription outlives metadata that a node refuses to restore", async (t) => {
  const node = await NodeProcess.alone("[limits]\nmetadata_bytes_max = 4096");
  const agent = await agentFor(t, node.address, { onGap() {} });
  const large = await agent.join("large", { metadata: LARGE });
  await node.kill();
  await assert.rejects(agent.flush({ timeout: 200 }));
  const joining = agent.join("small", { metadata: { n: 1 }, timeout: 60_000 });
  node.configure();
  await node.start();
  await joining;
  assert.deepEqual(await metadataOf(agent, "small"), [{ n: 1 }]);
  await eventually(async () => (await metadataOf(agent, "large")).length === 1);
  await agent.publish("large", "hello");
  assert.equal((await large.receive(PATIENCE)).text(), "hello");
});

test("metadata is set and restored at a node of the previous release", async (t) => {
  const [node] = await devCluster(1, process.env.PREVIOUS_PROGRAM);
  const gaps = [];
  const agent = await agentFor(t, node.client, { onGap: (gap) => gaps.push(gap) });
  await assert.rejects(agent.join("team", { metadata: LARGE }), InvalidError);
  await agent.join("team", { metadata: { n: 1 } });
  assert.deepEqual(await metadataOf(agent, "team"), [{ n: 1 }]);
  await agent.nats.reconnect();
  // The node may still list the member of the old connection.
  await eventually(async () => gaps.length > 0 && (await metadataOf(agent, "team")).length === 1);
  assert.deepEqual(await metadataOf(agent, "team"), [{ n: 1 }]);
});
