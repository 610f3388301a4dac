// Streams that begin while the agent's node drains.

import assert from "node:assert/strict";
import { test } from "node:test";
import { agentFor, eventually, NodeProcess, readAll, within } from "./support.mjs";

for (const kind of ["address", "webSocket"]) {
  test(`overlapping streams survive a rolling drain (${kind})`, async (t) => {
    const nodes = await NodeProcess.cluster(3);
    const agent = await agentFor(t, nodes.map((node) => node[kind]));
    const writers = [await agent.stream({ name: "chat.n1" })];
    const exits = [];
    for (const [index, next] of ["n2", "n3"].entries()) {
      exits.push(nodes[index].kill("SIGUSR2"));
      await eventually(async () => {
        const probe = await agent.stream();
        await probe.finish();
        return probe.id.startsWith(next);
      });
      writers.push(await agent.stream({ name: `chat.${next}` }));
    }
    for (const writer of writers.slice(0, 2)) await writer.writeAll(["a"]);
    await Promise.all(exits);
    await eventually(() => agent.node === "n3");
    await writers[2].write("a");
    await agent.close();
    const reader = await agentFor(t, nodes[2].address);
    await assert.rejects(within(readAll(reader.follow(writers[2].id))), { state: "aborted" });
  });
}

test("a stream begins on a draining node if there is no other", async (t) => {
  const node = await NodeProcess.alone('gateway.lame_duck_grace = "5min"');
  const agent = await agentFor(t, node.address);
  await agent.stream();
  node.signal("SIGUSR2");
  await eventually(() => agent.nats.info?.ldm);
  await (await agent.stream()).writeAll(["a"]);
});
