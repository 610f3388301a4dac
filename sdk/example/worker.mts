// Answers prompts, and writes each answer to a stream that is named after its conversation.

import { connect } from "tidings";
import { generate } from "./model.mts";

const agent = await connect({ name: "model" });
await agent.worker("prompts", { slots: 4 }, async (job) => {
  const { conversation, prompt } = job.json<{ conversation: string; prompt: string }>();
  // The name is taken while an earlier answer is being written, and for 30 s after the crash of its node.
  const writer = await agent.stream({ name: conversation, wait: Infinity, signal: job.signal });
  // If the user stops the answer, this throws an error that ends the job without a retry.
  await writer.writeAll(generate(prompt, AbortSignal.any([writer.signal, job.signal])));
});
await agent.runForever();
