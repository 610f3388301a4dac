// Three ways to get a model's tokens: on a new topic, through a stream, and as the output of a job.

import { randomUUID } from "node:crypto";
import { setTimeout as sleep } from "node:timers/promises";
import { connect } from "tidings";

const prompt = "What is a topic?";

async function* generate(): AsyncGenerator<string> {
  for (const token of "A topic is a name, and a message to it reaches all its members.\n".split(/(?<= )/)) {
    yield await sleep(20, token);
  }
}

await using model = await connect({ name: "model", start: true });
await using caller = await connect({ name: "caller" });
const requests = await model.join("tool:llm");

// On a topic, nothing is stored, so the caller joins first.
const published = requests.receive().then(async (request) => {
  const topic = `tool:llm:${request.json<{ id: string }>().id}`;
  for await (const token of generate()) model.publish(topic, token, { confirm: false });
  await model.publish(topic); // An empty message marks the end.
});
const id = randomUUID();
// The request cannot overtake the subscription, so the caller need not wait for other nodes.
const tokens = await caller.join(`tool:llm:${id}`, { waitForAll: false });
await caller.publish("tool:llm", { id, prompt });
for await (const token of tokens) {
  if (token.data.length === 0) await tokens.leave();
  else process.stdout.write(token.data);
}
await published;

// Through a stream, a reader that comes late or reconnects still gets all tokens.
const written = requests.receive().then(async (request) => {
  const writer = await model.stream();
  await request.reply(writer.id);
  await writer.writeAll(generate());
});
const stream = (await caller.ask("tool:llm", prompt)).text();
for await (const token of caller.follow(stream)) process.stdout.write(token.data);
await written;

// As a job, the prompt waits for a free model, and another model answers if the first one crashes.
await model.worker("tool:llm", async (job) => {
  for await (const token of generate()) await job.write(token);
});
const job = await caller.submit("tool:llm", prompt);
for await (const token of job.follow()) {
  if (token.restarts) console.log("\nThe answer begins again:");
  process.stdout.write(token.data);
}
