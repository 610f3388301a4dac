// Claims and serial jobs, and reading kept messages.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { test } from "node:test";
import { ClaimLostError, DisconnectedError, InvalidError, RetryAfter, TimeoutError, UnavailableError } from "tidings";
import { agentFor, devCluster, eventually, NodeProcess, PATIENCE, PROGRAM, readAll } from "./support.mjs";

const LONG = { ttl: 3_600_000 };
const BRIEF = { ttl: 1_000 };
const nodes = await devCluster(2);
const [n1, n2] = nodes.map((node) => node.client);

const block = (milliseconds) => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, milliseconds);
const standbys = (agent, topic, count) =>
  eventually(async () => (await agent.claims(topic)).some((claim) => claim.holder && claim.standbyCount === count));

test("a standby follows the holder and gets the messages", async (t) => {
  const ann = await agentFor(t, n1, { name: "ann" });
  const bob = await agentFor(t, n2, { name: "bob" });
  const first = await ann.claim("desk", LONG);
  const following = bob.claim("desk", LONG);
  await standbys(bob, "desk", 1);
  const holder = { node: "n1", agent: "ann", fence: first.fence };
  const listed = { topic: "desk", holder, standbys: [{ node: "n2", agent: "bob" }], standbyCount: 1 };
  assert.deepEqual(await bob.claims(), [listed]);
  await assert.rejects(bob.claim("desk", { wait: false }), { name: "ClaimTakenError", message: /ann/, holder });
  await first.release();
  assert.equal(first.signal.reason.code, "released");
  const second = await following;
  assert.ok(second.held && !first.held && second.fence > first.fence);
  const asking = ann.ask("desk");
  await (await second.receive(PATIENCE)).reply("here");
  assert.equal((await asking).text(), "here");
});

test("a request that the holder has not read fails with its release", async (t) => {
  const ann = await agentFor(t, n1);
  const bob = await agentFor(t, n2);
  const claim = await ann.claim("counter", LONG);
  const marks = await ann.join("counter-mark");
  const refused = assert.rejects(bob.ask("counter", "", PATIENCE), { name: "NoRespondersError" });
  await bob.publish("counter-mark");
  await marks.receive(PATIENCE);
  await claim.release();
  await refused;
});

test("a released claim is free, and its new holder is known, on any node", async (t) => {
  const ann = await agentFor(t, n1);
  const bob = await agentFor(t, n2);
  for (const agent of Array(20).fill([ann, bob, bob]).flat()) {
    const claim = await agent.claim("free", { ...LONG, wait: false });
    assert.equal((await (agent === ann ? bob : ann).publish("free")).nodes, 1);
    await claim.release();
  }
});

test("the messages of a holder go out before its release", async (t) => {
  const agents = [await agentFor(t, n1), await agentFor(t, n1)];
  const count = async (agent) => {
    for (let round = 0; round < 20; round++) {
      const claim = await agent.claim("counting", { ...LONG, waitForAll: false });
      agent.publish("count", ((await agent.get("count"))?.json() ?? 0) + 1, { keep: true, confirm: false });
      await claim.release();
    }
  };
  await Promise.all(agents.map(count));
  const kept = await agents[0].get("count");
  assert.deepEqual([kept.topic, kept.json(), kept.age >= 0], ["count", 40, true]);
});

test("a standby that gives up or is refused leaves the line", async (t) => {
  const agent = await agentFor(t, n1);
  const claim = await agent.claim("busy", LONG);
  await assert.rejects(agent.claim("busy", { timeout: 10 }), TimeoutError);
  await assert.rejects(agent.claim("busy", { signal: AbortSignal.timeout(10) }), DOMException);
  await assert.rejects(agent.claim("busy", { ttl: 5 }), InvalidError);
  await assert.rejects(agent.claim("busy.*"), InvalidError);
  await assert.rejects(agent.claim("few", { minNodes: 3, wait: false }), UnavailableError);
  await standbys(agent, "busy", 0);
  await Promise.all([assert.rejects(agent.claim("busy"), DisconnectedError), agent.close()]);
  await claim.release();
});

test("a claim outlasts its TTL while the holder works through a backlog", async (t) => {
  const agent = await agentFor(t, n1);
  await agent.claim("other", LONG);
  // A loaded machine may pause this process for a whole TTL.
  await eventually(async () => {
    const claim = await agent.claim("backlog", BRIEF);
    await Promise.all(Array.from({ length: 24 }, () => agent.publish("backlog")));
    for (let count = 0; count < 24 && !(await claim.next()).done; count++) block(50);
    const { held } = claim;
    await claim.release();
    return held;
  });
});

test("a blocked loop loses its claims and cannot overlook that", async (t) => {
  const warnings = t.mock.method(process, "emitWarning", () => {}).mock;
  const agent = await agentFor(t, n1);
  const lasting = await agent.claim("lasting", LONG);
  const standby = agent.claim("lasting", BRIEF);
  const asked = await agent.claim("asked", BRIEF);
  const read = await agent.claim("read", BRIEF);
  await agent.publish("read", "too late");
  const overlooked = await agent.claim("overlooked", BRIEF);
  block(1_200);
  assert.equal(asked.held, false);
  assert.equal(await readAll(read), "");
  await assert.rejects(overlooked[Symbol.asyncDispose](), { name: "ClaimLostError", code: "expired" });
  assert.ok(warnings.calls.some((call) => call.arguments[0].includes("the claim on overlooked is lost")));
  await Promise.all([asked.release(), read.release(), lasting.release()]);
  assert.ok((await standby).fence > lasting.fence);
});

test("a blocked holder without a TTL keeps its claim, and asks its node", async (t) => {
  t.mock.method(process, "emitWarning", () => {});
  // Each claim has an agent of its own, so that no check answers for another.
  const topics = ["asked", "read", "left", "moved", "forced"];
  const agents = await Promise.all(topics.map(() => agentFor(t, n1)));
  const claiming = agents.map((agent, index) => agent.claim(`no-ttl.${topics[index]}`));
  const [asked, read, left, moved, forced] = await Promise.all(claiming);
  await agents[0].publish(read.topic, "hello");
  const { signal } = asked;
  agents[3].nats.subscribe("$TIDINGS.moving", { callback() {} });
  await agents[3].flush();
  block(6_000);
  execFileSync(PROGRAM, ["claims", "--release", forced.topic, "--http", nodes[0].http]);
  assert.equal(asked.held, false);
  const [, isAsked, message, isMoved] = await Promise.all([
    agents[3].nats.reconnect(),
    asked.check(),
    read.receive(PATIENCE),
    moved.check(),
    left.release(),
    assert.rejects(forced.release(), { name: "ClaimLostError", code: "forced" }),
  ]);
  assert.deepEqual([isAsked, asked.held, signal.aborted, message.text(), isMoved], [true, true, false, "hello", true]);
});

test("a holder without a TTL gives up on a frozen node", async (t) => {
  const node = await NodeProcess.alone();
  const claim = await (await agentFor(t, node.address)).claim("desk");
  await node.pause();
  assert.equal((await claim.lost(PATIENCE)).code, "expired");
  await node.kill();
  await node.start();
});

test("a holder notices a frozen node, and one that has forgotten it, and only the standby goes on", async (t) => {
  const node = await NodeProcess.alone();
  const agent = await agentFor(t, node.address, { pingInterval: LONG.ttl });
  const lasting = await agent.claim("lasting", LONG);
  const { signal } = lasting;
  const standby = agent.claim("lasting", { ...LONG, timeout: 120_000 });
  const brief = await agent.claim("brief", BRIEF);
  await node.pause();
  await assert.rejects(brief.receive(PATIENCE), ClaimLostError);
  await node.kill();
  node.removeData();
  await node.start();
  await eventually(() => signal.aborted);
  const successor = await standby;
  await agent.claim("brief", { wait: false });
  await lasting.release();
  assert.ok(successor.held && !lasting.held && !brief.held);
});

test("serial jobs keep their order across a retry and a resubmission", async (t) => {
  const boss = await agentFor(t, n1);
  const agent = await agentFor(t, n2);
  const serial = "Zoë's chat: *.>";
  const first = await boss.submit("turns", 1, { serial, key: "1" });
  const [second] = await Promise.all([boss.submit("turns", 2, { serial, key: "2" }), boss.nats.reconnect()]);
  const third = await agent.submit("turns", 3, { serial, after: 10 });
  await eventually(async () => (await second.info()).waitsFor === first.id);
  assert.equal((await second.info()).serial, serial);
  const turns = [];
  await agent.worker("turns", { slots: 3 }, (job) => {
    if (turns.push(job.json()) === 1) throw new RetryAfter(50);
  });
  await third.result(PATIENCE);
  assert.deepEqual(turns, [1, 1, 2, 3]);
});

test("claims work at a node of the previous release", async (t) => {
  const [node] = await devCluster(1, process.env.PREVIOUS_PROGRAM);
  const agent = await agentFor(t, node.client);
  const first = await agent.claim("a", LONG);
  await first.release();
  assert.ok((await agent.claim("a", LONG)).fence > first.fence);
});

test("many releases at once do not all queue before the renewal of another claim", async (t) => {
  const agent = await agentFor(t, n1);
  const topics = Array.from({ length: 600 }, (_, number) => `many.${number}`);
  const [kept, ...others] = await Promise.all(topics.map((topic) => agent.claim(topic, LONG)));
  const released = Promise.all(others.map((claim) => claim.release()));
  // This request takes the same place in the connection as a renewal would.
  assert.equal((await agent.publish(topics.at(-1))).local, 1);
  await released;
  assert.equal((await agent.publish(topics.at(-1))).local, 0);
  assert.ok(kept.held);
});

test("a timeout of zero takes a free claim on a hidden file", async (t) => {
  const agent = await agentFor(t, n1);
  const claim = await agent.claim(".github/ci.yml", { ...LONG, timeout: 0 });
  assert.equal(claim.topic, "%2Egithub/ci.yml");
  await assert.rejects(agent.claim(".github/ci.yml", { timeout: 0 }), TimeoutError);
});

test("others see the reason of a claim", async (t) => {
  const { address } = await NodeProcess.alone();
  const reason = "fix cart.py, 100% = größer";
  const holder = await agentFor(t, address);
  const other = await agentFor(t, address);
  await holder.claim("short", { reason });
  await holder.claim("long", { reason: `!${"🙂".repeat(5000)}` });
  assert.equal((await other.claim("short", { wait: false }).catch((error) => error)).holder.reason, reason);
  assert.match((await other.claims("long"))[0].holder.reason, /^!🙂/);
});
