// Options and text that would lose their meaning. The cases that Python shares are in sdk/cases.

import assert from "node:assert/strict";
import { test } from "node:test";
import { connect } from "tidings";
import { agentFor, devCluster, PATIENCE } from "./support.mjs";

const [{ client: server }] = await devCluster(1);
const refusal = (message) => ({ code: "invalid", message });

test("a call refuses options that it does not know", async (t) => {
  const agent = await agentFor(t, server);
  const wrong = { tz: "UTC" };
  const withPayload = ["publish", "publishAssured", "ask", "askAll", "submit"];
  const withName = ["join", "members", "watch", "claim", "get", "history", "findStream", "jobs", "cancelJobs"];
  const calls = [
    ...withPayload.map((name) => () => agent[name]("unknown", "", wrong)),
    ...withName.map((name) => () => agent[name]("unknown", wrong)),
    () => agent.worker("unknown", wrong, () => {}),
    () => agent.stream(wrong),
    () => agent.job("0".repeat(32)).result(wrong),
    () => connect({ servers: server, ...wrong }).then((other) => other.close()),
  ];
  for (const call of calls) await assert.rejects(call, refusal(/^tz is not an option/));
  assert.throws(() => agent.publish("unknown", "", { confirm: false, ...wrong }), refusal(/^tz is not/));
  for (const options of [60_000, "key", new Date(), new Map()])
    await assert.rejects(agent.submit("unknown", "", options), refusal(/options must be an object/));
});

test("null stands for an option or a header that is not given", async (t) => {
  const agent = await agentFor(t, server, { timeout: null, scope: null, pingInterval: null });
  const messages = await agent.join("absent", { queue: null, metadata: null, timeout: null });
  await agent.publish("absent", "", null);
  await agent.publish("absent", "", Object.freeze({ keep: null, headers: { Lang: null } }));
  await assert.rejects(agent.publish("absent", "", { to: null }), refusal(/option `to`/));
  await messages.receive(PATIENCE);
  assert.equal((await messages.receive(PATIENCE)).headers.Lang, undefined);
});

test("a header or a time that would change its meaning is refused by name", async (t) => {
  const agent = await agentFor(t, server);
  await assert.rejects(agent.publish("changed", "", { headers: { Lang: {} } }), refusal(/header Lang/));
  await assert.rejects(agent.publish("changed", "", { headers: "Lang: en" }), refusal(/option headers/));
  await assert.rejects(agent.publish("changed", "", { keep: "1h" }), refusal(/option keep/));
});

test("chunks may split a surrogate pair, but not leave half of one", async (t) => {
  const agent = await agentFor(t, server);
  const writer = await agent.stream();
  await assert.rejects(writer.write("\ude00"), refusal(/surrogate/));
  await writer.writeAll(["a\ud83d", "", "\ude00"]);
  assert.equal((await Array.fromAsync(agent.follow(writer.id), String)).join(""), "a😀");
});

test("a payload that is not UTF-8 is not JSON", async (t) => {
  const agent = await agentFor(t, server);
  await agent.publish("latin", Uint8Array.of(0x22, 0xe9, 0x22), { keep: true });
  const message = await agent.get("latin");
  assert.throws(() => message.json(), refusal(/not JSON/));
  await assert.rejects(message.parse({ "~standard": { validate: (value) => ({ value }) } }), refusal(/not JSON/));
});
