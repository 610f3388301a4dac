// Answers prompts, and writes each token to the job's output as soon as the model has it.

import { connect } from "tidings";
import { generate } from "./model.mts";

const agent = await connect({ name: "model" });
await agent.worker("chat", { slots: 4 }, async (job) => {
  let answer = "";
  for await (const token of generate(job.text(), job.signal)) {
    await job.write(token);
    answer += token;
  }
  return answer;
});
await agent.runForever();
