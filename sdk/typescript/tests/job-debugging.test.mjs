// Failures, children and typed payloads of jobs.

import assert from "node:assert/strict";
import { createRequire } from "node:module";
import { test } from "node:test";
import { InvalidPayloadError, RetryAfter } from "tidings";
import { agentFor, devCluster, eventually, PATIENCE } from "./support.mjs";

const { z } = createRequire(`${process.env.PINNED_MODULES}/`)("zod");
const [node] = await devCluster(1);

const muteWarnings = (t) => t.mock.method(process, "emitWarning", () => {}).mock;

test("a failure has its inner errors and their places, and the retry is marked", async (t) => {
  muteWarnings(t);
  const agent = await agentFor(t, node.client);
  const marks = [];
  async function lookUp() {
    throw new RangeError("no such colour");
  }
  await agent.worker("grouped", (job) => {
    marks.push(job.redelivered);
    return Promise.any([lookUp()]);
  });
  const job = await agent.submit("grouped", "", { attempts: 2, backoff: 0 });
  await assert.rejects(job.result(PATIENCE), /no such colour/);
  assert.match((await job.info()).traceback, /at lookUp .*\n/);
  assert.deepEqual(marks, [false, true]);
});

test("cancelling a parent cancels only its tied children", async (t) => {
  const agent = await agentFor(t, node.client);
  await agent.worker("family.parent", async (job) => {
    await agent.submit("family.tied", "", { tiedTo: job.id });
    await agent.submit("family.free", "text", { serial: 7 });
    throw new RetryAfter(3_600_000);
  });
  const parent = await agent.submit("family.parent");
  const children = async () => (await agent.jobs(">", { parent: parent.id })).map((job) => `${job.topic} ${job.state}`);
  await eventually(async () => (await children()).length === 2);
  await parent.cancel();
  await eventually(async () => (await children()).join() === "family.free waiting,family.tied cancelled");
  const listed = await agent.jobs("family.*", { serial: 7, payloads: true });
  assert.equal(listed.map((job) => job.payloadStart.text()).join(), "text");
});

test("a parent that blocks its child is warned of", async (t) => {
  const warnings = muteWarnings(t);
  const agent = await agentFor(t, node.client);
  await agent.worker("deadlock.*", async (job) => (await agent.submit(job.topic)).result());
  await agent.submit("deadlock.step");
  await eventually(() => warnings.calls.some((call) => /deadlock: .* all slots/.test(call.arguments[0])));
});

test("an invalid payload fails its job at once, and names the field", async (t) => {
  const agent = await agentFor(t, node.client);
  const Order = z.object({ items: z.array(z.object({ count: z.number() })) });
  await agent.worker("typed", (job) => job.parse(Order));
  const order = { items: [{ count: 2 }] };
  const result = await (await agent.submit("typed", order)).result(PATIENCE);
  assert.deepEqual(await result.parse(Order), order);
  await assert.rejects(result.parse(z.string()), InvalidPayloadError);
  const invalid = await agent.submit("typed", { items: [{ count: "many" }] });
  await assert.rejects(invalid.result(PATIENCE), /items\.0\.count: /);
  assert.equal((await invalid.info()).attempt, 1);
});

test("the worker of a tied child cancels it if its submitter has ended", async (t) => {
  const [agent, submitter] = [await agentFor(t, node.client), await agentFor(t, node.client)];
  const parent = await agent.submit("orphans.parent");
  const { id } = await submitter.submit("orphans.child", "", { tiedTo: parent.id });
  await submitter.close();
  await parent.cancel();
  const handler = t.mock.fn();
  await agent.worker("orphans.child", handler);
  await assert.rejects(agent.job(id).result(PATIENCE), { state: "cancelled" });
  assert.equal(handler.mock.callCount(), 0);
});
