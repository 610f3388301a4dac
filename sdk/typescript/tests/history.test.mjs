// Topics with a history.

import assert from "node:assert/strict";
import { hash } from "node:crypto";
import { test } from "node:test";
import { agentFor, eventually, NodeProcess, PATIENCE, SECRET, tokenFor } from "./support.mjs";

const { address } = await NodeProcess.alone();

const range = (from, to) => Array.from({ length: to - from }, (_, index) => from + index);
const numbersOf = ({ messages }) => messages.map((message) => message.json());
const reasonsOf = (gaps) => Object.fromEntries(gaps.map(({ topic, reason }) => [topic, reason]));

async function publish(agent, topic, numbers) {
  for (const number of numbers) agent.publish(topic, number, { confirm: false });
  await agent.flush();
}

async function read(subscription, count) {
  const numbers = [];
  while (numbers.length < count) numbers.push((await subscription.receive(PATIENCE)).json());
  return numbers;
}

async function readerFor(t, servers, options) {
  const gaps = [];
  return { gaps, agent: await agentFor(t, servers, { onGap: (gap) => gaps.push(gap), ...options }) };
}

test("a reader begins with the last messages or after a cursor", async (t) => {
  const { agent, gaps } = await readerFor(t, address, { name: "ann" });
  await agent.keepHistory("begin.>");
  await publish(agent, "begin.a", range(0, 5));
  const message = await (await agent.join("begin.a", { since: null, last: 2 })).receive(PATIENCE);
  assert.deepEqual([message.json(), message.sender.agent], [3, "ann"]);
  assert.ok(Math.abs(Date.now() - message.time) < 3_600_000);
  const later = await agent.join("begin.a", { since: message.cursor, last: 5 });
  await agent.publish("begin.a", 5);
  assert.deepEqual(await read(later, 2), [4, 5]);

  for (const options of [{ since: "a b" }, { since: "nonsense" }, { last: -1 }, { last: 1, queue: "q" }])
    await assert.rejects(async () => agent.join("begin.a", options), { code: "invalid" });
  await assert.rejects(agent.join("begin.b", { since: message.cursor }), { code: "invalid" });

  const plain = await agent.join("unrecorded", { last: 5 });
  await agent.publish("unrecorded");
  const { cursor, time } = await plain.receive(PATIENCE);
  assert.deepEqual([cursor, time, plain.cursor, gaps], [undefined, undefined, undefined, []]);
});

test("the cursor of a subscription covers only what was read", async (t) => {
  const agent = await agentFor(t, address);
  await agent.keepHistory("covers");
  const quiet = await agent.join("covers");
  assert.ok(quiet.cursor);
  await publish(agent, "covers", range(0, 3));
  const replay = await agent.join("covers", { last: 3 });
  for (const unread of [[0, 1, 2], [1, 2], [2], []]) {
    assert.deepEqual(numbersOf(await agent.history("covers", { since: quiet.cursor })), unread);
    await read(quiet, Math.min(unread.length, 1));
  }
  assert.equal(replay.cursor, undefined);
});

for (const [topic, limit] of Object.entries({ backlogMax: 100, backlogBytesMax: 20_000 })) {
  test(`a slow reader loses nothing at ${topic}, in a replay or after it`, async (t) => {
    const { agent, gaps } = await readerFor(t, address);
    await agent.keepHistory(topic, { last: 10_000 });
    await publish(agent, topic, range(0, 1000));
    const slow = await agent.join(topic, { last: 1000, metadata: { slow: true }, [topic]: limit });
    assert.deepEqual(await read(slow, 550), range(0, 550));
    await agent.nats.reconnect();
    assert.deepEqual(await read(slow, 450), range(550, 1000));
    await publish(agent, topic, range(1000, 2000));
    assert.deepEqual(await read(slow, 1000), range(1000, 2000));
    const members = await agent.members(topic, { includeSelf: true });
    assert.deepEqual([members.map(({ metadata }) => metadata), gaps], [[{ slow: true }], []]);

    await publish(agent, topic, range(0, 1000));
    await slow.leave();
    assert.deepEqual(reasonsOf(gaps), { [topic]: "overflow" });
  });
}

test("only subscriptions that cannot catch up report a reconnect or the loss of a node", async (t) => {
  const [n1, n2] = await NodeProcess.cluster(2, '[links]\nhold = "0s"');
  const { agent, gaps } = await readerFor(t, [n1.address, n2.address], { noRandomize: true });
  const writer = await agentFor(t, n2.address);
  const longTopic = `some.kept.${"x".repeat(3700)}`;
  await writer.keepHistory("some.kept.*");
  const kept = await agent.join("some.kept.a");
  for (const topic of ["some.>", "some.kept.*", "some.plain", longTopic]) await agent.join(topic);
  await agent.join("some.kept.queue", { queue: "q" });
  await writer.publishAssured("some.kept.a", 0);
  await eventually(async () => (await agent.history("some.kept.a")).messages.length > 0);

  await n1.pause();
  await publish(writer, "some.kept.a", [1, 2]);
  await n1.kill();
  assert.deepEqual(await read(kept, 3), [0, 1, 2]);
  await n1.start();
  const topicsWith = (wanted) => new Set(gaps.filter(({ reason }) => reason === wanted).map(({ topic }) => topic));
  await eventually(() => topicsWith("reconnected").size >= 3 && topicsWith("between-nodes").size >= 4);
  await writer.publish("some.kept.a", 3);
  assert.deepEqual(await read(kept, 1), [3]);
  await agent.history("some.kept.a");
  assert.deepEqual(topicsWith("reconnected"), new Set(["some.plain", longTopic, "some.kept.queue"]));
  assert.deepEqual(topicsWith("history"), new Set(["some.>"]));
  for (const topic of ["some.kept.a", "some.kept.*"]) assert.equal(reasonsOf(gaps)[topic], undefined);
});

test("a reader that was away for too long is told", async (t) => {
  const { agent, gaps } = await readerFor(t, address);
  await agent.keepHistory("short", { last: 2 });
  const { cursor: since } = await agent.history("short");
  await publish(agent, "short", range(0, 5));
  assert.deepEqual(await read(await agent.join("short", { since }), 2), [3, 4]);
  assert.deepEqual(reasonsOf(gaps), { short: "history" });
  assert.ok((await agent.history("short", { since })).gap);
  assert.equal(gaps.length, 2);
});

test("a user with a token reads and catches up by WebSocket, and only the backend changes the history", async (t) => {
  const node = await NodeProcess.alone(`
    token_keys = [{ name = "web", secret = "${SECRET}", roles = ["chat"] }]
    roles.chat = { publish = ["chat.{user}"], subscribe = ["chat.{user}"] }
    identities = [{ name = "backend", role = "backend", token = "sha256:${hash("sha256", "backend")}" }]
    roles.backend = { publish = [">"], subscribe = [">"], history = true }`);
  const backend = await agentFor(t, node.address, { token: "backend" });
  const { agent, gaps } = await readerFor(t, node.webSocket, { token: tokenFor("ann") });
  const change = await backend.keepHistory("chat.*", { last: 5000, time: 600_000 });
  assert.deepEqual(change, { hadRule: false, unconfirmed: [] });
  assert.deepEqual(await backend.historyRules(), [{ pattern: "chat.*", last: 5000, time: 600_000 }]);
  await publish(backend, "chat.ann", range(0, 2500));
  assert.deepEqual(numbersOf(await agent.history("chat.ann")), range(0, 2500));

  await backend.publish("chat.ann", new Uint8Array([255, 0]), { headers: { Kind: "bytes" } });
  const [stored] = (await agent.history("chat.ann", { last: 1 })).messages;
  const chat = await agent.join("chat.ann", { last: 1 });
  const replayed = await chat.receive(PATIENCE);
  for (const field of ["topic", "sender", "time"]) assert.deepEqual(stored[field], replayed[field]);
  assert.deepEqual([[...stored.data], stored.headers.Kind, stored.sender.identity], [[255, 0], "bytes", "backend"]);
  await agent.nats.reconnect();
  await publish(backend, "chat.ann", [1, 2]);
  assert.deepEqual([await read(chat, 2), gaps], [[1, 2], []]);

  await assert.rejects(agent.join("chat.bob", { last: 1 }), { code: "denied" });
  await assert.rejects(agent.history("chat.bob"), { code: "denied" });
  await assert.rejects(agent.clearHistory("chat.ann"), { code: "denied" });
  await backend.clearHistory("chat.ann");
  assert.deepEqual(numbersOf(await backend.history("chat.ann")), []);
  assert.ok((await backend.dropHistory("chat.*")).hadRule);
  await assert.rejects(backend.history("chat.ann"), { code: "no_history" });
});
