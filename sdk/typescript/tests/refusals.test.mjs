// Refusals, roles and credentials.

import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { once } from "node:events";
import { writeFileSync } from "node:fs";
import { createServer } from "node:net";
import { test } from "node:test";
import * as tidings from "tidings";
import {
  agentFor,
  devCluster,
  freeAddress,
  newDirectory,
  NodeProcess,
  PATIENCE,
  PROGRAM,
  run,
  within,
} from "./support.mjs";

const MESSAGES = 'publish = [">"]\nsubscribe = [">"]';
const ROLES = {
  free: `${MESSAGES}\nwork = [">"]`,
  narrow: 'publish = ["kb.>"]\nsubscribe = ["kb.>", "_INBOX.>"]',
  mute: 'publish = ["kb.>"]\nsubscribe = ["kb.>"]',
  small: `${MESSAGES}\npayload_bytes_max = 1000\nsubscriptions_max = 2\npublish_rate = "1/h"`,
};

/** Each role has one identity, and the role's name is also its token. */
function settings(roles) {
  const hash = (token) => createHash("sha256").update(token).digest("hex");
  const identity = (name) => `[[identities]]\nname = "${name}"\nrole = "${name}"\ntoken = "sha256:${hash(name)}"`;
  return Object.entries(roles)
    .map(([name, rules]) => `${identity(name)}\n[roles.${name}]\n${rules}\n`)
    .join("");
}

const node = await NodeProcess.alone(settings(ROLES));

test("each refusal is raised by its call", async (t) => {
  const narrow = await agentFor(t, node.address, { token: "narrow" });
  const [denied, accepted] = await Promise.allSettled([narrow.publish("secret"), narrow.publish("kb.a")]);
  assert.ok(denied.reason instanceof tidings.DeniedError);
  assert.equal(accepted.status, "fulfilled");
  for (const call of ["join", "ask", "askAll", "publishAssured", "members", "watch", "submit"]) {
    await assert.rejects(narrow[call]("secret"), tidings.DeniedError, call);
  }
  await assert.rejects(
    narrow.worker("secret", () => {}),
    tidings.DeniedError,
  );
  await assert.rejects(narrow.stream(), tidings.DeniedError);

  const small = await agentFor(t, node.address, { token: "small" });
  await assert.rejects(small.publish("a", "x".repeat(2_000)), tidings.TooLargeError);
  await small.publish("a");
  await assert.rejects(
    small.publish("a"),
    (error) => error instanceof tidings.RateExceededError && error.retryAfter > 0,
  );
  await small.join("b");
  await assert.rejects(small.join("b"), tidings.LimitReachedError);

  const free = await agentFor(t, `nats://free@${node.address}`);
  const questions = await narrow.join("kb.questions");
  free.nats.publish("kb.questions", "", { reply: "_INBOX.a.b" });
  await assert.rejects((await questions.receive(PATIENCE)).reply("no"), tidings.DeniedError);
  await assert.rejects(free.publish("a", "x".repeat(2 << 20)), /^TooLargeError.*stream.*payload_bytes_max/);
  await assert.rejects(free.publish("a", "", { to: "n9" }), tidings.UnknownTargetError);
  await assert.rejects(free.job("0".repeat(32)).info(), tidings.UnknownTargetError);
  await assert.rejects(free.join("a", { metadata: { long: "x".repeat(2_000) } }), tidings.InvalidError);
  assert.deepEqual(await free.members("a", { includeSelf: true }), []);
});

test("a payload that does not fit the schema is refused", async (t) => {
  const [{ client, http }] = await devCluster(1);
  const schema = `${newDirectory()}/schema.json`;
  writeFileSync(schema, JSON.stringify({ required: ["celsius"] }));
  await run(PROGRAM, ["topics", "describe", "weather", "--json-schema", schema, "--http", http]);
  const agent = await agentFor(t, client);
  await assert.rejects(agent.publish("weather", {}), tidings.SchemaMismatchError);
  await agent.publish("weather", { celsius: 18 });
});

test("the next flush or close raises the refusal of an unconfirmed message", async (t) => {
  const narrow = await agentFor(t, node.address, { token: "narrow" });
  narrow.publish("secret", "", { confirm: false });
  await assert.rejects(narrow.flush(), tidings.DeniedError);
  await narrow.flush();
  narrow.publish("secret", "", { confirm: false });
  await assert.rejects(narrow.close(), tidings.DeniedError);
  await assert.rejects(narrow.publish("kb.a"), tidings.DisconnectedError);
});

test("input that would break the protocol never reaches the node", async (t) => {
  const free = await agentFor(t, node.address, { token: "free", reconnect: false });
  for (const topic of ["", "a b", "a\r\nPUB b 0", "x".repeat(5_000), undefined, "a..b"]) {
    for (const call of ["publish", "join", "ask", "submit"])
      await assert.rejects(free[call](topic), tidings.InvalidError);
  }
  await assert.rejects(free.join("a", { queue: "b c" }), tidings.InvalidError);
  await assert.rejects(free.publish("a", "", { headers: { A: "b\r\nTidings-Keep: true" } }), tidings.InvalidError);
  await assert.rejects(free.publish("a", Symbol()), tidings.InvalidError);
  await free.flush();
});

test("a role without the barrier, gaps or an inbox can still join and publish", async (t) => {
  const narrow = await agentFor(t, node.address, { token: "narrow" });
  const mute = await agentFor(t, node.address, { token: "mute" });
  const subscriptions = [await narrow.join("kb.b"), await mute.join("kb.b")];
  await assert.rejects(mute.ask("kb.b"), { code: "denied", message: /_INBOX/ });
  await assert.rejects(mute.publish("secret"), tidings.DeniedError);
  await mute.publish("kb.b", "hello");
  for (const subscription of subscriptions) {
    const message = await subscription.receive(PATIENCE);
    assert.deepEqual([subscription.everywhere, message.text(), message.sender.identity], [false, "hello", "mute"]);
  }
});

test("the first connection fails with an error that says what to do", async () => {
  await assert.rejects(tidings.connect({ servers: await freeAddress() }), {
    code: "disconnected",
    message: /start: true/,
  });
  await assert.rejects(tidings.connect({ servers: node.address }), { code: "denied", message: /token/ });
  await assert.rejects(tidings.connect({ servers: "http://secret@n1" }), {
    code: "invalid",
    message: /^an address with credentials/,
  });
});

/** Returns the address of a server that greets with `info`, and answers each ping with `answer`. */
async function fakeNode(t, info, answer) {
  const server = createServer((socket) => {
    socket.unref().on("error", () => {});
    socket.write(`INFO ${JSON.stringify({ version: "2.10.0", headers: true, max_payload: 1000, ...info })}\r\n`);
    socket.on("data", (data) => data.includes("PING") && socket.write(`${answer}\r\n`));
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => server.close());
  return server.address().port;
}

test("a node that is too old is refused", async (t) => {
  const address = await fakeNode(t, { tidings: "0.5.0", tidings_claims: true }, "PONG");
  await assert.rejects(agentFor(t, address), { code: "unavailable", message: /too old/ });
});

test("the reason of a refused login is shown whole", async (t) => {
  const reason = "the user bob is not admitted: add the line admit = ['bob'], and run 'tidings reload'";
  const port = await fakeNode(t, {}, `-ERR 'Authorization Violation: ${reason}'`);
  const message = `the node at 127.0.0.1:${port} refuses this agent: ${reason}`;
  await assert.rejects(agentFor(t, port), { code: "denied", message });
});

test("lost permissions end a subscription, and lost credentials the agent", async (t) => {
  const changing = await NodeProcess.alone(settings(ROLES));
  const agent = await agentFor(t, changing.address, { token: "free" });
  const secrets = await agent.join("secret");
  changing.configure(settings({ free: ROLES.narrow }));
  await assert.rejects(secrets.receive(PATIENCE), tidings.DeniedError);
  changing.configure(settings({ narrow: "" }));
  await assert.rejects(within(agent.closed()), tidings.DeniedError);
});

test("a certificate for localhost is valid at a loopback address, and one for another name is not", async (t) => {
  const connectWithCertificateFor = async (name) => {
    const cwd = newDirectory();
    const request = `req -x509 -newkey ed25519 -nodes -keyout key -out cert -subj /CN=${name}`;
    await run(`${process.env.PINNED_NODE_DIRECTORY}/openssl`, request.split(" "), { cwd });
    const { address } = await NodeProcess.alone(`[gateway.tls]\ncert = "${cwd}/cert"\nkey = "${cwd}/key"`);
    await agentFor(t, address, { tls: { caFile: `${cwd}/cert` } });
  };
  await connectWithCertificateFor("localhost");
  await assert.rejects(connectWithCertificateFor("other"), /does not match/);
});
