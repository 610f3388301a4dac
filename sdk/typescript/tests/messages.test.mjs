// Messages, members and jobs, between agents on two nodes.

import assert from "node:assert/strict";
import { once } from "node:events";
import { test } from "node:test";
import { headers as natsHeaders } from "@nats-io/transport-node";
import { JobFailedError, NoRespondersError, Reject, TimeoutError, TooFewMembersError } from "tidings";
import { agentFor, devCluster, eventually, PATIENCE, respond, within } from "./support.mjs";

const [n1, n2] = (await devCluster(2)).map((node) => node.client);
const pair = (t) => Promise.all([agentFor(t, n1, { name: "alice" }), agentFor(t, n2, { name: "bob" })]);
const range = (length) => Array.from({ length }, (_, index) => index);

test("a message arrives with its payload, headers and true sender", async (t) => {
  const [alice, bob] = await pair(t);
  const news = await bob.join("news.*");
  const headers = { Lang: "en", "Tidings-Identity": "boss", "Tidings-Agent": "boss" };
  assert.deepEqual(await alice.publish("news.a", { n: 1 }, { headers }), { local: 0, nodes: 1, held: 0, dropped: 0 });
  alice.publish("news.b", Uint8Array.of(255, 0), { confirm: false });

  const first = await news.receive(PATIENCE);
  assert.deepEqual([first.topic, first.json(), first.headers.Lang, first.age], ["news.a", { n: 1 }, "en", undefined]);
  assert.deepEqual(first.sender, { identity: undefined, role: undefined, agent: "alice", node: "n1" });
  assert.deepEqual([...(await news.receive(PATIENCE)).data], [255, 0]);

  const incurious = await (await agentFor(t, n2, { senders: false })).join("news.*");
  await alice.publish("news.c", "", { to: "n2" });
  assert.equal((await alice.publish("nobody")).nodes, 0);
  assert.equal((await incurious.receive(PATIENCE)).sender.node, undefined);
});

test("a repeated header gives its first value, and offers all", async (t) => {
  const alice = await agentFor(t, n1);
  const messages = await alice.join("repeated");
  const headers = natsHeaders();
  for (const value of ["a", "b"]) headers.append("Via", value);
  alice.nats.publish("repeated", "", { headers });
  const message = await messages.receive(PATIENCE);
  assert.equal(message.headers.Via, "a");
  assert.deepEqual([message.headerValues("Via"), message.headerValues("X")], [["a", "b"], []]);
});

test("a kept message reaches later members until it is cleared", async (t) => {
  const alice = await agentFor(t, n1);
  await alice.publish("kept.a", "old", { keep: true });
  assert.ok((await (await alice.join("kept.a")).receive(PATIENCE)).age >= 0);
  await alice.clearKept("kept.a");
  const later = await alice.join("kept.a");
  await alice.publish("kept.a", "new");
  assert.equal((await later.receive(PATIENCE)).text(), "new");
});

test("a hundred concurrent joins are known everywhere with their metadata", async (t) => {
  const [alice, bob] = await pair(t);
  const joined = await Promise.all(range(100).map((n) => bob.join(`many.${n}`, { metadata: { n } })));
  assert.ok(joined.every(({ everywhere }) => everywhere));
  const lists = await Promise.all(range(100).map((n) => alice.members(`many.${n}`, PATIENCE)));
  assert.deepEqual(
    lists.map(([member]) => member.metadata.n),
    range(100),
  );
});

test("lists have all members of a pattern, and all agents", async (t) => {
  const [alice, bob] = await pair(t);
  await Promise.all(range(600).map((n) => bob.join(`pages.${n}`)));
  assert.equal(new Set((await alice.members("pages.*", PATIENCE)).map(({ topic }) => topic)).size, 600);
  await alice.join("pages.alice", { metadata: { gpu: true } });
  const agents = await bob.agents(PATIENCE);
  const { name, node, topics } = agents.find(({ topics }) => topics[0]?.topic === "pages.alice");
  assert.deepEqual([name, node, topics[0].metadata, agents.unanswered], ["alice", "n1", { gpu: true }, []]);
});

test("a watch begins with the present members and reports each change", async (t) => {
  const [alice, bob] = await pair(t);
  const team = await bob.join("watched.a", { metadata: { load: 1 } });
  const watch = await alice.watch("watched.*");
  const next = () => watch.receive(PATIENCE).then(({ kind, member }) => [kind, member.agent, member.metadata.load]);
  assert.deepEqual(await next(), ["joined", "bob", 1]);
  await team.setMetadata({ load: 2 });
  assert.deepEqual(await next(), ["updated", "bob", 2]);
  await team.leave();
  assert.deepEqual(await next(), ["left", "bob", 2]);
  assert.deepEqual(watch.members, []);
});

test("a question goes to one member or to all, and names the silent ones", async (t) => {
  const [alice, bob] = await pair(t);
  void respond(await bob.join("asked.*"), () => "bob");
  void respond(await alice.join("asked.x"), () => "alice");
  assert.deepEqual(
    (await alice.members("asked.x")).map(({ topic }) => topic),
    ["asked.*"],
  );
  const members = await alice.members("asked.x", { includeSelf: true });
  assert.equal(members.length, 2);
  for (const member of members) assert.equal((await alice.ask(member, "who?", PATIENCE)).text(), member.agent);

  const quitter = await agentFor(t, n2, { name: "quitter" });
  void (await quitter.join("asked.x")).receive().then(() => quitter.close());
  const { answers, silent } = await within(alice.askAll("asked.x", "who?", { timeout: 600_000 }));
  assert.deepEqual(answers.map((answer) => `${answer.member.agent} ${answer.text()}`).sort(), ["bob bob"]);
  assert.deepEqual(
    silent.map(({ member, outcome }) => [member.agent, outcome]),
    [["quitter", "died"]],
  );
  await assert.rejects(alice.ask("nobody"), NoRespondersError);
});

test("a question to all lists a failure apart from the answers", async (t) => {
  const [alice, bob] = await pair(t);
  const questions = await bob.join("failing");
  const asked = alice.askAll("failing", "", PATIENCE);
  const headers = { "Nats-Service-Error": "no such city", "Nats-Service-Error-Code": "404" };
  await (await questions.receive(PATIENCE)).reply("", { headers });
  const { answers, silent, failed } = await asked;
  const failures = failed.map(({ member, error }) => [member.agent, error.reason, error.status]);
  assert.deepEqual([answers, silent, failures], [[], [], [["bob", "no such city", "404"]]]);
});

test("a later answer does not replace a member's first", async (t) => {
  const [alice, bob] = await pair(t);
  const members = [await bob.join("poll"), await bob.join("poll")];
  const inboxes = alice.nats.subscribe("_INBOX.*.*", { max: 1 });
  const asked = alice.askAll("poll", "", PATIENCE);
  await (await members[0].receive(PATIENCE)).reply("first");
  for await (const { subject, headers } of inboxes)
    await alice.publish(subject, "second", { headers: { "Tidings-From": headers.get("Tidings-From") } });
  await (await members[1].receive(PATIENCE)).reply("first");
  assert.deepEqual((await asked).answers.map(String), ["first", "first"]);
});

test("an assured message reports the acknowledgement of each member", async (t) => {
  const [alice, bob] = await pair(t);
  void (await bob.join("keys")).receive().then((message) => message.ack());
  const { complete, members } = await alice.publishAssured("keys", "rotate", { waitFor: "acknowledged", ...PATIENCE });
  assert.deepEqual([complete, members.map(({ outcome }) => outcome)], [true, ["acknowledged"]]);
  await assert.rejects(alice.publishAssured("keys", "rotate", { minMembers: 2 }), TooFewMembersError);
  await assert.rejects(alice.publishAssured("nobody"), TooFewMembersError);
  assert.deepEqual(await alice.publishAssured("nobody", "", { minMembers: 0 }), { complete: true, members: [] });
});

test("a requester cannot make a responder publish on another topic", async (t) => {
  const [alice, bob] = await pair(t);
  const service = await bob.join("service");
  alice.nats.publish("service", "", { reply: "orders" });
  await assert.rejects((await service.receive(PATIENCE)).reply("an order"), { code: "invalid", message: /answerOn/ });
});

test("a subscription to everything gets none of the agent's own answers", async (t) => {
  const alice = await agentFor(t, n1, { scope: "everything" });
  const everything = await Promise.all(range(8).map(() => alice.join(">")));
  await alice.watch("first");
  await assert.rejects(alice.publish("first", "", { to: "n9" }), { code: "unknown" });
  await alice.publish("first");
  assert.equal((await everything[0].receive(PATIENCE)).topic, "first");
});

test("a call ends at its timeout or signal, and loses no later message", async (t) => {
  const alice = await agentFor(t, n1);
  const quiet = await alice.join("quiet");
  await assert.rejects(quiet.receive({ timeout: 1 }), TimeoutError);
  await assert.rejects(alice.ask("quiet", "first", { timeout: 1 }), TimeoutError);
  assert.equal((await quiet.receive(PATIENCE)).text(), "first");

  const controller = new AbortController();
  const joining = alice.join("aborted", controller);
  controller.abort(new Error("enough"));
  await assert.rejects(joining, /enough/);
  await eventually(async () => (await alice.members("aborted", { includeSelf: true })).length === 0);
});

test("a slow reader keeps the newest messages and learns how many it has lost", async (t) => {
  let lost = 0;
  const alice = await agentFor(t, n1);
  const flood = await alice.join("flood", {
    backlogBytesMax: 10_000,
    onGap: ({ reason, count }) => (lost += reason === "overflow" && count),
  });
  for (const n of range(70)) await alice.publish("flood", String(n).padEnd(1_000), PATIENCE);
  await flood.leave();
  const read = [];
  for await (const message of flood) read.push(Number(message.text()));
  assert.ok(lost > 0);
  assert.deepEqual(read, range(70).slice(lost));
});

test("headers count toward the size of a backlog", async (t) => {
  const [alice] = await pair(t);
  const messages = await alice.join("headers", { backlogBytesMax: 2_500, onGap() {} });
  for (const text of "abc") await alice.publish("headers", text, { headers: { Long: "x".repeat(1_000) } });
  await alice.flush();
  assert.equal((await messages.receive(PATIENCE)).text(), "b");
});

test("join need not wait for all nodes", async (t) => {
  const alice = await agentFor(t, n1);
  assert.equal((await alice.join("hasty", { waitForAll: false })).everywhere, false);
  assert.equal((await alice.publish("hasty")).local, 1);
  await assert.rejects(alice.join("hasty..", { waitForAll: false }), { code: "invalid" });
});

test("a handler's return value, exception and rejection decide its job", async (t) => {
  const [alice, bob] = await pair(t);
  await bob.worker("work.*", { slots: 2 }, (job) => {
    if (job.topic === "work.bad") throw new Reject("hopeless");
    if (job.attempt === 1) throw new Error("not yet");
    return { twice: job.json() * 2, for: job.sender.agent };
  });
  const good = await alice.submit("work.good", 21, { backoff: 1, key: "k" });
  assert.deepEqual((await good.result(PATIENCE)).json(), { twice: 42, for: "alice" });
  assert.equal((await alice.submit("work.good", 21, { key: "k" })).duplicate, true);

  const bad = await alice.submit("work.bad");
  await assert.rejects(bad.result(PATIENCE), (error) => error instanceof JobFailedError && /hopeless/.test(error));
  const failed = await bob.jobs("work.*", { state: "failed" });
  assert.deepEqual(
    failed.map(({ id, attempt }) => [id, attempt]),
    [[bad.id, 1]],
  );
});

test("cancelling stops a handler, and closing gives its job back without a failure", async (t) => {
  const [alice, bob] = await pair(t);
  await bob.worker("slow", async (job) => {
    job.progress(`attempt ${job.attempt}`);
    await once(job.signal, "abort");
  });
  const job = await alice.submit("slow", "", { attempts: 1 });
  await eventually(async () => (await job.info()).progress === "attempt 1");
  await job.cancel();
  await assert.rejects(job.result(PATIENCE), { state: "cancelled" });
  await alice.job(job.id).retry();
  await eventually(async () => (await job.info()).progress === "attempt 2");
  await bob.close();
  await alice.worker("slow", () => "done");
  assert.equal((await job.result(PATIENCE)).text(), "done");
});
