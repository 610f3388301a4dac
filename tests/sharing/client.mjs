// Usage: client.mjs everything|filesystem|latency SERVERS
//
// Uses servers with the official client. SERVERS is a JSON list of commands or URLs, the direct one first.

import assert from "node:assert/strict";
import { Client, StreamableHTTPClientTransport } from "@modelcontextprotocol/client";
import { StdioClientTransport } from "@modelcontextprotocol/client/stdio";

async function connect(server) {
  const client = new Client({ name: "test", version: "1" }, { capabilities: { sampling: {}, elicitation: {}, roots: {} } });
  client.setRequestHandler("sampling/createMessage", ({ params }) => ({ ...params.messages[0], model: "parrot" }));
  client.setRequestHandler("elicitation/create", () => ({ action: "accept", content: { name: "Ada" } }));
  client.setRequestHandler("roots/list", () => ({ roots: [{ uri: "file:///only/on/the/laptop" }] }));
  await client.connect(
    Array.isArray(server)
      ? new StdioClientTransport({ command: server[0], args: server.slice(1) })
      : new StreamableHTTPClientTransport(new URL(server)),
  );
  return client;
}

async function call(client, name, values = {}, options = {}) {
  const result = await client.callTool({ name, arguments: values }, options);
  assert(!result.isError, JSON.stringify(result));
  return result;
}

async function everything(client) {
  const { resources } = await client.listResources();
  const [{ uri }] = resources;
  const updated = new Promise((resolve) => client.setNotificationHandler("notifications/resources/updated", resolve));
  const abort = new AbortController();
  const options = { signal: abort.signal, onprogress: (progress) => abort.abort(JSON.stringify(progress)) };
  await assert.rejects(call(client, "trigger-long-running-operation", { duration: 60, steps: 600 }, options));
  return [
    [resources, abort.signal.reason, client.getServerCapabilities(), client.getInstructions()],
    [await client.listTools(), await client.listPrompts(), await client.listResourceTemplates()],
    [await client.readResource({ uri }), await client.getPrompt({ name: "simple-prompt" })],
    [await client.subscribeResource({ uri }), await call(client, "toggle-subscriber-updates"), await updated],
    await call(client, "get-tiny-image"),
    await call(client, "get-roots-list"),
    await call(client, "trigger-sampling-request", { prompt: "Grüße 🌍" }),
    await call(client, "trigger-elicitation-request"),
  ];
}

async function filesystem(client) {
  return [
    await client.listTools(),
    await call(client, "write_file", { path: "notes", content: "Grüße 🌍\r\n".repeat(100_000) }),
    await call(client, "read_text_file", { path: "notes" }),
    await client.callTool({ name: "read_text_file", arguments: { path: "missing" } }),
  ];
}

/** The clients take turns, so that other load affects all alike. The first 200 rounds warm them up. */
async function latency(clients) {
  const times = clients.map(() => []);
  for (let round = -200; round < 1000; round++) {
    for (const [index, client] of clients.entries()) {
      const begun = performance.now();
      await call(client, "echo", { message: "hello" });
      if (round >= 0) times[index].push(performance.now() - begun);
    }
  }
  const [direct, tidings, proxy] = times.map((all) => all.sort((a, b) => a - b)[500]);
  console.log(`median: ${direct.toFixed(2)} ms directly, ${tidings.toFixed(2)} through two nodes, ${proxy.toFixed(2)} through mcp-proxy`);
  assert(tidings <= proxy);
}

const clients = [];
for (const server of JSON.parse(process.argv[3])) clients.push(await connect(server));
const use = { everything, filesystem }[process.argv[2]];
if (use) assert.deepEqual(await use(clients[1]), await use(clients[0]));
else await latency(clients);
await Promise.all(clients.map((client) => client.close()));
