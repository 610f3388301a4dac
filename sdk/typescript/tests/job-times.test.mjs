// Delayed and recurring jobs, and changes of many jobs.

import assert from "node:assert/strict";
import { test } from "node:test";
import { InvalidError, RetryAfter } from "tidings";
import { agentFor, devCluster, PATIENCE } from "./support.mjs";

const [node] = await devCluster(1);
const HOUR = 3_600_000;

test("delayed and postponed jobs wait, and can be changed together", async (t) => {
  const agent = await agentFor(t, node.client);
  await agent.worker("later.*", (job) => {
    if (job.topic === "later.limited") throw new RetryAfter(HOUR);
  });
  const at = new Date(Date.now() + HOUR);
  const delayed = await agent.submit("later.delayed", "", { at });
  const limited = await agent.submit("later.limited", "", { attempts: 1 });
  await (await agent.submit("later.soon", "", { after: 50 })).result(PATIENCE);
  assert.deepEqual((await delayed.info()).due, at);
  assert.ok((await limited.info()).due > new Date());

  await assert.rejects(agent.cancelJobs("later.*", { dry_run: true }), InvalidError);
  assert.equal((await agent.cancelJobs("later.*", { dryRun: true })).count, 2);
  assert.deepEqual(await agent.cancelJobs("later.*"), { count: 2, skipped: 0, unanswered: [] });
  assert.equal((await agent.deleteJobs("later.*", { state: "done" })).count, 1);
  assert.equal((await agent.retryJobs("later.*", { state: "cancelled" })).count, 2);
});

test("a schedule is replaced, and has no result", async (t) => {
  const agent = await agentFor(t, node.client);
  const times = { name: "n", cron: "0 9 * * *", zone: "Asia/Tokyo" };
  const schedule = await agent.submit("digest", "", times);
  assert.deepEqual((await schedule.info()).schedule, { ...times, every: undefined });
  assert.ok((await agent.submit("digest", "", { name: "n", every: HOUR })).duplicate);
  await assert.rejects(schedule.result(PATIENCE), /never ends/);
  await assert.rejects(schedule.follow().next(), /never ends/);
  assert.equal((await schedule.delete()).schedule.every, HOUR);
});

test("a schedule runs now, shows its runs, and is spared", async (t) => {
  const agent = await agentFor(t, node.client);
  await agent.worker("hourly", () => "ok");
  const schedule = await agent.submit("hourly", "", { name: "n", every: HOUR });
  assert.equal(schedule.runs.next.length, 3);
  await agent.job((await schedule.runNow()).id).result(PATIENCE);
  assert.equal((await schedule.info()).runs.lastOutcome, "done");
  assert.equal((await agent.cancelJobs("hourly")).count, 0);
  const { scheduleCount, schedules } = await agent.cancelJobs("hourly", { keepSchedules: false });
  assert.deepEqual([scheduleCount, schedules], [1, [{ id: schedule.id, topic: "hourly", name: "n" }]]);
});
