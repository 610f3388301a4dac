// A program with OpenTelemetry, which fails if a trace is lost or leaks.

import assert from "node:assert/strict";
import { createRequire } from "node:module";
import { connect } from "tidings";

const require = createRequire(import.meta.url);
const { trace } = require("@opentelemetry/api");
const { NodeTracerProvider } = require("@opentelemetry/sdk-trace-node");
new NodeTracerProvider().register();

const activeTrace = () => trace.getActiveSpan()?.spanContext().traceId ?? "none";
const inNewTrace = (run) => trace.getTracer("test").startActiveSpan("test", run);

const agent = await inNewTrace(() => connect());
await inNewTrace(() => agent.worker("traced", activeTrace));
const messages = await agent.join("traced");
const sender = await connect();
const traceOfJob = async (options) => (await (await sender.submit("traced", "", options)).result()).text();

assert.equal(await traceOfJob(), "none");
await inNewTrace(async () => {
  assert.equal(await traceOfJob(), activeTrace());
  const given = "1".repeat(32);
  assert.equal(await traceOfJob({ headers: { TraceParent: `00-${given}-${"2".repeat(16)}-01` } }), given);
  const schedule = await sender.submit("never", "", { name: "hourly", every: 3_600_000 });
  assert.equal((await schedule.info()).headers.traceparent, undefined);
});
for (const call of ["publish", "publishAssured", "ask", "askAll"]) {
  const [expected, sent] = inNewTrace(() => [activeTrace(), sender[call]("traced")]);
  const message = await messages.receive();
  assert.equal(message.trace(activeTrace), expected, call);
  if (message.expectsReply) await message.trace(() => message.reply());
  const answer = await sent;
  if (call === "ask") assert.equal(answer.trace(activeTrace), expected);
}
await Promise.all([agent.close(), sender.close()]);
