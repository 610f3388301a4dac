// Agents whose node restarts, dies or drains.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:net";
import { test } from "node:test";
import { DisconnectedError, TimeoutError } from "tidings";
import { agentFor, eventually, NodeProcess, PATIENCE, readAll, within } from "./support.mjs";

for (const [event, disturb] of [
  ["a restart of its node", (node) => node.kill().then(() => node.start())],
  ["the death of its node", (node) => node.kill()],
  ["a drain of its node", (node) => node.signal("SIGUSR2")],
]) {
  test(`an agent keeps its presence, watch, stream and jobs through ${event}`, async (t) => {
    const [home, other] = await NodeProcess.cluster(2);
    const staysHome = event.includes("restart");
    const gaps = [];
    const servers = staysHome ? home.address : [home.address, other.address];
    const agent = await agentFor(t, servers, {
      name: "mover",
      ignoreClusterUpdates: true,
      onGap: (gap) => gaps.push(gap),
    });
    const peer = await agentFor(t, other.address, { name: "peer", onGap() {} });

    const team = await agent.join("team", { metadata: { load: 1 } });
    await team.setMetadata({ load: 2 });
    const leaver = await peer.join("crew.leaver");
    await peer.join("crew.stayer");
    const watch = await agent.watch("crew.*");
    await agent.worker("echo", (job) => job.text());
    const awaited = (await peer.submit("later", "")).id;
    const result = agent.job(awaited).result();
    const writer = await peer.stream();
    await writer.write("before ");
    const text = readAll(agent.follow(writer.id));

    await disturb(home);
    await leaver.leave();
    await eventually(() => gaps.some(({ topic, reason }) => topic === "team" && reason === "reconnected"));

    const isRestored = ([member, ...others]) =>
      !others.length && member?.node === (staysHome ? "n1" : "n2") && member.metadata.load === 2;
    await eventually(async () => isRestored(await peer.members("team")));
    await peer.publish("team", "again");
    assert.equal((await team.receive(PATIENCE)).sender.agent, "peer");

    await peer.join("crew.newcomer");
    const crew = new Set();
    while ([...crew].sort().join() !== "crew.newcomer,crew.stayer") {
      const { kind, member } = await watch.receive(PATIENCE);
      if (member) assert.equal(crew.has(member.topic), kind !== "joined", `${kind} ${member.topic}`);
      if (kind === "joined") crew.add(member.topic);
      if (kind === "left") crew.delete(member.topic);
    }

    assert.equal((await (await peer.submit("echo", "hello", { copies: 1 })).result(PATIENCE)).text(), "hello");
    await peer.worker("later", () => "finally");
    assert.equal((await within(result)).text(), "finally");
    await writer.writeAll(["after"]);
    assert.equal(await within(text), "before after");
  });
}

test("an attempt or acknowledgement from an earlier connection answers nothing", async (t) => {
  const node = await NodeProcess.alone();
  const agent = await agentFor(t, node.address, { onGap() {} });
  const asker = await agentFor(t, node.address);
  const questions = await agent.join("questions");
  await agent.worker("work", async (job) => {
    job.progress("begun");
    if (job.attempt === 1) await once(job.signal, "abort");
    return `attempt ${job.attempt}`;
  });
  const job = await asker.submit("work", "", { backoff: 1 });
  await eventually(async () => (await job.info()).progress);
  const firstRound = asker.askAll("questions", "first", PATIENCE);
  const stale = await questions.receive(PATIENCE);

  await agent.nats.reconnect();
  await firstRound;
  assert.equal((await job.result(PATIENCE)).text(), "attempt 2");
  const secondRound = asker.askAll("questions", "second", PATIENCE);
  const fresh = await questions.receive(PATIENCE);
  await stale.reply("stale");
  await fresh.reply("fresh");
  assert.equal((await secondRound).answers[0].text(), "fresh");
});

test("an interrupted call is repeated if that is safe, and raises otherwise", async (t) => {
  const node = await NodeProcess.alone();
  const agent = await agentFor(t, node.address, { onGap() {} });
  const inbox = await agent.join("inbox");
  const writer = await agent.stream();
  await node.pause();
  agent.publish("inbox", "lost", { confirm: false });
  const raised = assert.rejects(agent.publish("inbox", "lost"), DisconnectedError);
  const keyed = agent.submit("work", "with a key", { key: "k", timeout: 60_000 });
  await node.kill();
  await raised;

  await assert.rejects(agent.publish("inbox", "never sent", { timeout: 1 }), DisconnectedError);
  agent.publish("inbox", "waited", { confirm: false });
  await node.start();
  await assert.rejects(agent.flush(PATIENCE), { code: "disconnected", message: /up to 1 unconfirmed/ });
  assert.equal((await inbox.receive(PATIENCE)).text(), "waited");
  const { id } = await keyed;
  assert.deepEqual(
    (await agent.jobs()).map((job) => job.id),
    [id],
  );
  await assert.rejects(writer.write("more"), { state: "aborted" });
});

test("an agent says when it has lost its node, and its calls keep their own timeouts", async (t) => {
  const warnings = t.mock.method(process, "emitWarning", () => {}).mock;
  const node = await NodeProcess.alone();
  const agent = await agentFor(t, node.address, { timeout: 3_600_000 });
  const closing = await agentFor(t, node.address, { timeout: 3_600_000 });
  const subscription = await agent.join("a");
  const worker = await agent.worker("work", () => {});
  const writer = await agent.stream({ waitForReader: true });

  await node.pause();
  const brief = { timeout: 100 };
  writer.write("patient").catch(() => {});
  await within(assert.rejects(writer.write("hasty", brief), TimeoutError));
  await within(assert.rejects(subscription.leave(brief), TimeoutError));
  await within(assert.rejects(worker.stop(brief), TimeoutError));
  await within(assert.rejects(closing.close(brief), TimeoutError));
  assert.deepEqual([agent.connected, closing.connected], [true, false]);

  await node.kill();
  await eventually(() => !agent.connected);
  assert.ok(warnings.calls.some((call) => call.arguments[0] === `lost the connection to the node ${agent.node}`));
  for (const call of ["publish", "publishAssured", "ask", "askAll", "submit"])
    await within(assert.rejects(agent[call]("a", "", brief), { code: "disconnected", message: /within 100 ms/ }));
  await node.start();
  await eventually(() => agent.connected);
});

test("an agent needs no pongs as long as its node repeats its INFO, as under backpressure", async (t) => {
  const info = `INFO ${JSON.stringify({ version: "2.11.0", max_payload: 1_000, tidings_history: true })}\r\n`;
  const unsent = Array(6).fill(info);
  let answer = () => "PONG\r\n";
  let isClosed = false;
  const server = createServer((socket) => {
    socket.write(info);
    socket.on("data", (bytes) => `${bytes}`.match(/PING/g)?.forEach(() => socket.write(answer())));
    socket.on("close", () => (isClosed = true)).on("error", () => {});
  });
  t.after(() => server.close());
  await once(server.listen(0, "127.0.0.1"), "listening");
  await agentFor(t, server.address().port, { pingInterval: 100, maxPingOut: 4, reconnect: false });

  answer = () => unsent.pop() ?? "";
  await eventually(() => isClosed);
  assert.deepEqual(unsent, []);
});
