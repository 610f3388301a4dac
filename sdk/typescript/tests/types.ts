// Compiles only if the types allow the options that the calls accept, and refuse those that the calls refuse.

import { connect, type Input, type SubmitOptions } from "tidings";

const agent = await connect({ name: null });
await agent.publish("a", "", null);
await agent.publish("a", "", { keep: null, confirm: null, headers: { Lang: null } });
agent.publish("a", "", { confirm: false, headers: new Map([["Lang", "en"]]) }) satisfies void;

const message = await agent.ask("a", "", { headers: new Headers({ Lang: "en" }) });
await message.reply("", { headers: message.headers, timeout: null });
const options: Input<SubmitOptions> = { key: new Headers().get("Idempotency-Key") };
await agent.submit("a", "", options);

// @ts-expect-error A message for an unclear recipient must not go to everybody.
await agent.publish("a", "", { to: null });
// @ts-expect-error An object loses its meaning as text.
await agent.publish("a", "", { headers: { Lang: {} } });
// @ts-expect-error There is no such option.
await agent.submit("a", "", { tz: "UTC" });
