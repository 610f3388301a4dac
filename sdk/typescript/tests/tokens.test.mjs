// Users that connect by WebSocket, with signed tokens.

import assert from "node:assert/strict";
import { suite, test } from "node:test";
import { connect } from "tidings";
import { agentFor, eventually, NodeProcess, readAll, SECRET, tokenFor, within } from "./support.mjs";

const SETTINGS = `
  token_keys = [{ name = "web", secret = "${SECRET}", roles = ["chat"], submit_jobs = true }]
  roles.chat = { publish = ["chat.{user}"], subscribe = ["chat.{user}"], work = ["chat.{user}"] }`;
const { webSocket } = await NodeProcess.alone(SETTINGS);

const fail = () => Promise.reject(new Error("the backend is down"));

// These tests mostly wait for tokens to age.
suite("tokens", { concurrency: true }, () => {
  test("a WebSocket client moves only to the addresses that it was given", async (t) => {
    const nodes = await NodeProcess.cluster(2);
    const agent = await agentFor(t, [nodes[0].webSocket, nodes[1].webSocket]);
    nodes[0].signal("SIGUSR2");
    await eventually(() => agent.node === "n2");
    assert.equal(agent.nats.getServers().length, 2);
    await assert.rejects(connect({ servers: [webSocket, nodes[1].address] }), { code: "invalid" });
    await assert.rejects(connect({ servers: `${webSocket}/wrong` }), /the path \/nats/);
  });

  test("a user follows the output of its job", async (t) => {
    const agent = await agentFor(t, webSocket, { token: tokenFor("bob") });
    await agent.worker("chat.bob", async (job) => {
      for (const chunk of "abcdef") await job.write(chunk);
    });
    const job = await agent.submit("chat.bob");
    assert.equal(await within(readAll(job.follow())), "abcdef");
    assert.equal(await within(readAll(job.follow({ offset: 4 }))), "ef");
  });

  test("connect says why it has no valid token", async () => {
    const logIn = (token) => connect({ servers: webSocket, token });
    await assert.rejects(logIn(() => tokenFor("ann", -600)), { code: "denied", message: /expired/ });
    await assert.rejects(logIn(() => ({ token: "a" })), { code: "invalid" });
    await assert.rejects(logIn(fail), /the backend is down/);
  });

  test("a token is renewed on the same connection, although the backend fails once", async (t) => {
    const answers = [() => tokenFor("ann", 12), fail];
    const token = () => answers.shift()?.() ?? tokenFor("ann");
    const agent = await agentFor(t, webSocket, { token, reconnect: false });
    await eventually(async () => (await agent.ask("$TIDINGS.token")).json().expires_in_ms > 60_000);
  });

  test("an agent reconnects while its backend is down, and gives up if new tokens are refused", async (t) => {
    let supply = () => tokenFor("ann");
    const agent = await agentFor(t, webSocket, { token: () => supply() });
    const gaps = [];
    await agent.join("chat.ann", { onGap: (gap) => gaps.push(gap) });
    supply = fail;
    await agent.nats.reconnect();
    await eventually(() => gaps.length > 0);
    supply = () => tokenFor("ann", 600, "another secret");
    await agent.nats.reconnect();
    await assert.rejects(within(agent.closed()), { code: "denied", message: /sign/ });
  });

  test("an expired token ends the agent, unless a function supplies another one later", async (t) => {
    const brief = tokenFor("ann", 8);
    let supply = () => brief;
    const logIn = (token) => agentFor(t, webSocket, { token });
    const [fixed, supplied] = await Promise.all([logIn(brief), logIn(() => supply())]);
    supply = fail;
    await assert.rejects(within(fixed.closed()), { code: "denied", message: /expired/i });
    await eventually(() => !supplied.connected);
    supply = () => tokenFor("ann");
    await supplied.publish("chat.ann");
  });
});
