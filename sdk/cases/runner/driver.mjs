// Makes the calls of the TypeScript SDK. Reads an operation from each line of input, and prints its outcome.

import { existsSync, writeFileSync } from "node:fs";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { runInNewContext } from "node:vm";
import { connect, Reject, TidingsError } from "tidings";

const evaluate = (expression) => new Function("runInNewContext", `return ${expression}`)(runInNewContext);

async function waitForFinish(directory) {
  writeFileSync(`${directory}/begun`, "");
  while (!existsSync(`${directory}/finish`)) await sleep(20);
}

const operations = {
  async publish(agent, topic, expression, isWhole) {
    const value = evaluate(expression);
    await agent.publish(topic, isWhole ? value : { value });
  },
  async forward(agent, source, topic) {
    await agent.publish(topic, (await agent.get(source)).json());
  },
  async ask(agent, topic) {
    return (await agent.ask(topic)).text();
  },
  async submit(agent, topic, expressions) {
    const options = Object.entries(expressions).map(([name, expression]) => [name, evaluate(expression)]);
    const { id, duplicate } = await agent.submit(topic, "", Object.fromEntries(options));
    return { id, duplicate };
  },
  async work(agent, topic, directory) {
    await agent.worker(topic, () => waitForFinish(directory).then(() => "the result"));
    await agent.closed();
  },
  async keep(agent, topic, time) {
    await agent.publish(topic, "", { keep: time });
  },
  async return_error(agent, topic, jobId, kind) {
    await agent.worker(topic, () => (kind === "rejection" ? new Reject("no") : new Error("no")));
    await agent.job(jobId).result();
  },
  async hold(agent, topic, directory) {
    const claim = await agent.claim(topic, { ttl: 3_600_000 });
    await waitForFinish(directory);
    await claim.release();
  },
};

async function perform(operation, servers, parameters) {
  try {
    await using agent = await connect({ servers });
    return { result: (await operations[operation](agent, ...parameters)) ?? null };
  } catch (error) {
    if (error instanceof TidingsError) return { error: error.message };
    throw error;
  }
}

for await (const line of createInterface({ input: process.stdin }))
  console.log(JSON.stringify(await perform(...JSON.parse(line))));
