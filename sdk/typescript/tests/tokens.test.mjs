// Users that connect by WebSocket, with signed tokens.

import assert from "node:assert/strict";
import { hash } from "node:crypto";
import { once } from "node:events";
import * as net from "node:net";
import { suite, test } from "node:test";
import * as tidings from "tidings";
import { agentFor, eventually, NodeProcess, readAll, SECRET, sign, tokenFor, within } from "./support.mjs";

const { connect } = tidings;
const SETTINGS = `
  token_keys = [
    { name = "web", secret = "${SECRET}", roles = ["chat"], submit_jobs = true },
    { name = "staff", secret = "${SECRET} too", roles = ["chat"], user_prefix = "staff.eu|" },
  ]
  roles.chat = { publish = ["chat.{user}", "lobby.*"], subscribe = ["chat.{user}"], work = ["chat.{user}"] }
  identities = [{ name = "backend", role = "backend", token = "sha256:${hash("sha256", "backend")}" }]
  roles.backend = { publish = [">"], subscribe = [">"], work = [">"] }`;
const { address, webSocket } = await NodeProcess.alone(SETTINGS);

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

  test("with wait, connect outlasts a backend and a node that are down, but not a refusal", async (t) => {
    const node = await NodeProcess.alone(SETTINGS);
    await node.kill();
    const servers = node.webSocket;
    await assert.rejects(connect({ servers, wait: 100 }), { code: "disconnected" });
    let calls = 0;
    const token = () => (++calls === 1 ? fail() : tokenFor("ann"));
    const connecting = agentFor(t, servers, { token, wait: Infinity });
    await eventually(() => calls > 2);
    await node.start();
    await within(connecting);
    await assert.rejects(within(connect({ servers, token: tokenFor("ann", -600), wait: Infinity })), { code: "denied" });
    await assert.rejects(connect({ servers, wait: "1s" }), { code: "invalid" });
  });

  test("connect names the limit if a user has too many tabs", async (t) => {
    const node = await NodeProcess.alone(SETTINGS.replace("roles.chat = {", "roles.chat = { sessions_max = 1,"));
    const logIn = () => agentFor(t, node.webSocket, { token: tokenFor("ann") });
    await logIn();
    await assert.rejects(logIn(), /maximum connections/);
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

  const switches = {
    "another user": [tokenFor("ann"), tokenFor("bob"), "user_changed"],
    "another issuer's user": [tokenFor("ann"), tokenFor("ann", 600, SECRET, { iss: "other" }), "user_changed"],
    "a user after an identity": ["backend", tokenFor("bob"), "user_changed"],
    "an identity after a user": [tokenFor("ann"), "backend", "denied"],
  };
  for (const [index, [name, [first, second, code]]] of Object.entries(switches).entries()) {
    test(`an agent ends rather than reconnect as ${name}`, async (t) => {
      const backend = await agentFor(t, webSocket, { token: "backend" });
      const lobby = await backend.join(`lobby.${index}`);
      let supply = () => first;
      const agent = await agentFor(t, webSocket, { token: () => supply(), timeout: 120_000 });
      await new Promise((resolve) => {
        supply = () => (resolve(), second);
        void agent.nats.reconnect();
      });
      await assert.rejects(within(agent.publish(lobby.topic, "draft")), { code });
      await assert.rejects(agent.closed(), tidings.DeniedError);
      await backend.publish(lobby.topic, "nothing else");
      assert.equal((await lobby.receive()).text(), "nothing else");
    });
  }

  test("an agent ends when its renewal meets another user", async (t) => {
    const tokens = [tokenFor("ann", 12)];
    const agent = await agentFor(t, webSocket, { token: () => tokens.shift() ?? tokenFor("bob") });
    await assert.rejects(within(agent.closed()), { name: "UserChangedError", message: /"bob".*"ann"/ });
  });

  test("an agent outlasts an error page in place of a token", async (t) => {
    const tokens = [tokenFor("zoë?>"), "<h1>502. Bad gateway.</h1>"];
    const agent = await agentFor(t, webSocket, { token: () => tokens.shift() ?? tokenFor("zoë?>") });
    await agent.nats.reconnect();
    await eventually(() => tokens.length === 0 && agent.connected);
    await agent.publish("lobby.back");
  });

  test("renewToken applies new rights at once, and raises a failure", async (t) => {
    let supply = () => tokenFor("eve", 600, SECRET, { subscribe: [] });
    const agent = await agentFor(t, webSocket, { token: () => supply(), reconnect: false });
    await assert.rejects(agent.join("chat.eve"), { code: "denied" });
    supply = fail;
    await assert.rejects(agent.renewToken(), /the backend is down/);
    supply = () => tokenFor("eve", -600);
    await assert.rejects(agent.renewToken(), { code: "denied", message: /expired/ });
    supply = () => tokenFor("eve", 12);
    await agent.renewToken();
    supply = () => tokenFor("eve");
    await agent.join("chat.eve");
    // The next renewal follows the shorter life of the new token.
    await eventually(async () => (await agent.ask("$TIDINGS.token")).json().expires_in_ms > 60_000);
    supply = () => tokenFor("bob");
    await assert.rejects(agent.renewToken(), { code: "user_changed" });
    await assert.rejects(within(agent.closed()), { code: "user_changed" });

    const fixed = await agentFor(t, webSocket, { token: tokenFor("eve") });
    await assert.rejects(fixed.renewToken(), { code: "invalid" });
  });

  test("a slow renewal does not bring back the rights that a later one has replaced", async (t) => {
    const slow = Promise.withResolvers();
    const tokens = [tokenFor("eve"), slow.promise, tokenFor("eve", 600, SECRET, { subscribe: [] })];
    const agent = await agentFor(t, webSocket, { token: () => tokens.shift() });
    const renewals = Promise.all([agent.renewToken(), agent.renewToken()]);
    await agent.flush();
    slow.resolve(tokenFor("eve"));
    await renewals;
    await assert.rejects(agent.join("chat.eve"), { code: "denied" });
  });

  test("encodeUser writes a name as the node does", async (t) => {
    const ascii = String.fromCharCode(...Array(128).keys());
    for (const user of ["ann.lee@example.com", "ann%2Elee", "zoë😀", "{user}", ...ascii.match(/.{32}/gs)]) {
      const agent = await agentFor(t, webSocket, { token: tokenFor(user) });
      assert.equal((await agent.ask("$TIDINGS.token")).json().identity, `user:${tidings.encodeUser(user)}`);
      await agent.join(`chat.${tidings.encodeUser(user)}`);
    }
    const staff = await agentFor(t, webSocket, { token: tokenFor("ann.lee", 600, `${SECRET} too`) });
    await staff.join(`chat.${tidings.encodeUser("staff.eu|ann.lee")}`);
    await assert.rejects(staff.join(`chat.${tidings.encodeUser("ann.lee")}`), { code: "denied" });
    for (const user of ["", undefined, "\ud800"]) assert.throws(() => tidings.encodeUser(user), { code: "invalid" });
  });

  test("revoke ends the agents of a user", async (t) => {
    const backend = await agentFor(t, webSocket, { token: "backend" });
    const user = await agentFor(t, webSocket, { token: () => tokenFor("banned") });
    await assert.rejects(backend.revoke(tokenFor("banned")), { code: "invalid", message: /`typ`/ });
    const now = Date.now() / 1000;
    const revocation = sign({ sub: "banned", iat: now, exp: now + 600 }, { typ: "revocation+jwt" });
    assert.deepEqual(await backend.revoke(revocation), { identity: "user:banned", unconfirmed: [] });
    await assert.rejects(within(user.closed()), { code: "denied", message: /revoked/ });
  });

  test("an agent tries again while its node waits for a key set", async (t) => {
    let refusals = Infinity;
    // This plays such a node, because a real one takes seconds for each refusal.
    const gateway = net.createServer((client) => {
      client.on("error", () => {}).unref();
      if (refusals-- > 0) {
        client.once("data", () => client.end("-ERR 'Key Set Unavailable: try again'\r\n"));
        return client.write('INFO {"version":"2.10.0","headers":true}\r\n');
      }
      const upstream = net.connect(...address.split(":").reverse());
      client.pipe(upstream.on("error", () => {}).unref()).pipe(client);
    });
    t.after(() => gateway.close());
    await once(gateway.listen(0, "127.0.0.1"), "listening");
    const servers = gateway.address().port;
    const token = () => tokenFor("ann");
    await assert.rejects(connect({ servers, token, timeout: 8_000 }), { code: "unavailable", message: /Key Set/ });
    refusals = 2;
    const agent = await agentFor(t, servers, { token, ignoreClusterUpdates: true });
    refusals = 4;
    await agent.nats.reconnect();
    await eventually(() => refusals < 0 && agent.connected);
  });

  test("connect names the cause if the node refuses the host name that a proxy passes on", async (t) => {
    const { hostname, port } = new URL(webSocket);
    const proxy = net.createServer((client) => {
      const upstream = net.connect(port, hostname);
      client.on("data", (head) => upstream.write(String(head).replace(/^host: .*/im, "Host: app.example")));
      for (const socket of [client, upstream]) socket.on("error", () => {}).unref();
      upstream.pipe(client);
    });
    t.after(() => proxy.close());
    await once(proxy.listen(0, "127.0.0.1"), "listening");
    const servers = `ws://127.0.0.1:${proxy.address().port}/nats`;
    await assert.rejects(connect({ servers }), { code: "disconnected", message: /status 421.*http_hosts/ });
  });
});
