// The installed package in Chromium, on a page without HTTPS, where browsers withhold some of their APIs.

import assert from "node:assert/strict";
import { hash } from "node:crypto";
import { once } from "node:events";
import { readFileSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import { after, test } from "node:test";
import { pathToFileURL } from "node:url";
import { programOf } from "./pages.mjs";
import {
  agentFor,
  eventually,
  freeAddress,
  newDirectory,
  NodeProcess,
  PATIENCE,
  run,
  SECRET,
  tokenFor,
  within,
} from "./support.mjs";

const { CHECKOUT, CHROMIUM = "chromium", PINNED_MODULES } = process.env;
const GUIDE = `${CHECKOUT}/docs/guides/browsers.md`;
const cwd = newDirectory();
await run("npm", ["install", "--no-offline", "--ignore-scripts", `--prefix=${cwd}`, "esbuild@0.28.2"]);
await run("openssl", "req -x509 -newkey rsa:2048 -nodes -subj /CN=node -keyout key -out cert".split(" "), { cwd });

const secureAddress = await freeAddress();
const SETTINGS = `
  gateway.origins = ["http://app.test:*"]
  token_keys = [{ name = "web", secret = "${SECRET}", roles = ["chat"] }]
  roles.chat = { publish = ["chat.{user}.>"], subscribe = ["chat.{user}.>", "lobby"] }
  identities = [{ name = "backend", role = "backend", token = "sha256:${hash("sha256", "backend")}" }]
  roles.backend = { publish = [">"], subscribe = [">"], work = [">"], history = true }`;
const node = await NodeProcess.alone(`${SETTINGS}
  gateway.websocket = "${secureAddress}"
  gateway.tls = { cert = "${cwd}/cert", key = "${cwd}/key" }`);

const program = programOf(GUIDE).replace("ws://127.0.0.1:8222/nats", node.webSocket);
writeFileSync("page.ts", `Object.assign(globalThis, { connect });\n${program}`);
const [, options] = readFileSync(GUIDE, "utf8").match(/^npx esbuild (.*)/m);
const bundling = await run(`${cwd}/node_modules/.bin/esbuild`, [...options.split(" "), "--log-level=warning"]);

const [WRITER, SHOW, ROOM] = [...readFileSync(GUIDE, "utf8").matchAll(/^```js\n(.*?)^```$/gms)].map(([, code]) => code);

const server = createServer(({ url }, response) => {
  if (url === "/token") response.end(tokenFor("ann.lee"));
  else if (url === "/plain") response.setHeader("Content-Type", "text/html").end('<p id="answer"></p>');
  else if (url === "/nats") response.writeHead(421).end();
  else if (url === "/page.js") response.setHeader("Content-Type", "text/javascript").end(readFileSync("page.js"));
  else response.end(readFileSync(GUIDE, "utf8").match(/```html\n(.*?)```/s)[1]);
});
await once(server.listen(0, "127.0.0.1").unref(), "listening");

const { chromium } = await import(`${PINNED_MODULES}/playwright-core/index.mjs`);
const browser = await chromium.launch({
  executablePath: (await run("which", [CHROMIUM])).stdout.trim(),
  args: ["--no-proxy-server", "--host-resolver-rules=MAP app.test 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.*"],
});
after(() => browser.close());
const page = await browser.newPage({ ignoreHTTPSErrors: true });
await page.goto(`http://app.test:${server.address().port}`);

test("a page needs neither the modules nor the types of Node.js", async () => {
  assert.equal(bundling.stderr, "");
  const options = "--noEmit --strict --target es2022 --module preserve page.ts".split(" ");
  await run(`${PINNED_MODULES}/.bin/tsc`, options);
});

test("the page of the guide shows who is online, and shows and stops an answer", async (t) => {
  assert.equal(await page.evaluate("isSecureContext"), false);
  await page.getByText("user:ann%2Elee").waitFor();
  const agent = await agentFor(t, node.webSocket, { token: "backend" });
  async function* model(_, { signal }) {
    for (const byte of Buffer.from("21 °C")) yield Uint8Array.of(byte);
    if (!signal.aborted) await once(signal, "abort");
  }
  Object.assign(globalThis, { agent, model, user: "ann.lee", prompt: "Weather?" });
  writeFileSync("writer.mjs", WRITER);
  const written = assert.rejects(import(pathToFileURL("writer.mjs")), { code: "stopped" });
  await page.getByText("21 °C").waitFor();
  const ann = await agentFor(t, node.webSocket, { token: tokenFor("ann") });
  assert.equal(await ann.findStream("chat.ann.lee.42"), undefined);
  await page.click("button");
  await page.getByText("21 °C [stopped]").waitFor();
  await within(written);
});

async function openTab(t, path = "/") {
  const tab = await browser.newPage({ ignoreHTTPSErrors: true });
  t.after(() => tab.close());
  tab.setDefaultTimeout(2 * PATIENCE.timeout);
  await tab.goto(new URL(path, page.url()).href);
  return tab;
}

test("the page of the guide reloads after a switch of accounts", async (t) => {
  const tab = await openTab(t, "/plain");
  const users = ["ann.lee", "bob"];
  await tab.route("**/token", (route) => route.fulfill({ body: tokenFor(users.shift() ?? "ann.lee", 12) }));
  let loads = 0;
  tab.on("load", () => loads++);
  await tab.goto(page.url());
  await eventually(() => loads > 1);
});

test("the page of the guide outlasts a backend that is down, and leaves when the session has ended", async (t) => {
  const tab = await openTab(t, "/plain");
  const answers = [{ status: 502 }, { body: tokenFor("cay", 20) }];
  await tab.route("**/token", (route) => route.fulfill(answers.shift() ?? { status: 401 }));
  await tab.route("**/login", (route) => route.fulfill({ body: "Log in" }));
  await tab.goto(page.url());
  await tab.getByText("user:cay").waitFor();
  await tab.getByText("Log in").waitFor();
});

test("the guide's room begins with the latest messages, and misses none in a reconnect", async (t) => {
  const agent = await agentFor(t, node.webSocket, { token: "backend" });
  await agent.keepHistory("lobby");
  await agent.publish("lobby", "before");
  const tab = await openTab(t);
  await tab.getByText("user:").waitFor();
  const follow = async ([servers, token, code]) => {
    globalThis.lines = [];
    globalThis.showLine = (...line) => globalThis.lines.push(line.at(-1));
    globalThis.agent = await globalThis.connect({ servers, token });
    void globalThis.eval(`(async () => { ${code} })()`);
  };
  await tab.evaluate(follow, [node.webSocket, tokenFor("ann"), ROOM]);
  await eventually(() => tab.evaluate("lines.length === 1"));
  await tab.evaluate("agent.nats.reconnect()");
  await agent.publish("lobby", "meanwhile");
  await eventually(() => tab.evaluate("lines.length === 2"));
  assert.deepEqual(await tab.evaluate("lines"), ["before", "meanwhile"]);
});

test("pages spread over their servers", async () => {
  const choose = async (options) => {
    const chosen = new Set();
    for (let count = 0; count < 40; count++) {
      const agent = await globalThis.connect(options);
      chosen.add(agent.nats.getServer());
      await agent.close();
    }
    return [...chosen];
  };
  const options = { servers: [node.webSocket, `wss://${secureAddress}`], token: "backend" };
  assert.equal((await page.evaluate(choose, options)).length, 2);
  assert.deepEqual(await page.evaluate(choose, { ...options, noRandomize: true }), [node.http]);
});

test("a page backs off by random pauses, and begins anew after a reconnect", async (t) => {
  const own = await NodeProcess.alone('gateway.origins = ["http://app.test:*"]');
  const tab = await openTab(t);
  await tab.getByText("user:").waitFor();
  // With this random number, no other short timer lasts a multiple of 375 ms. The test records and skips these pauses.
  await tab.evaluate(async (servers) => {
    const { setTimeout } = globalThis;
    globalThis.limits = [];
    Math.random = () => 0.75;
    globalThis.setTimeout = (callback, pause) => {
      const isBackoff = pause > 0 && pause < 20_000 && pause % 375 === 0;
      if (isBackoff) globalThis.limits.push(pause / 0.75);
      return setTimeout(callback, isBackoff ? 0 : pause);
    };
    globalThis.agent = await globalThis.connect({ servers });
  }, own.webSocket);
  assert.deepEqual(await tab.evaluate("limits"), []);
  await own.kill();
  await eventually(() => tab.evaluate("limits.length >= 6"));
  await own.start();
  await eventually(() => tab.evaluate("agent.connected"));
  assert.deepEqual((await tab.evaluate("limits.splice(0)")).slice(0, 6), [500, 1000, 2000, 4000, 8000, 8000]);
  await own.kill();
  await eventually(() => tab.evaluate("limits.length > 0"));
  assert.equal(await tab.evaluate("limits[0]"), 500);
});

test("a page learns of status 421 from its own origin, and gets a hint otherwise", async () => {
  const explain = (servers) => globalThis.connect({ servers }).catch((error) => error.message);
  const { port } = server.address();
  assert.match(await page.evaluate(explain, `ws://app.test:${port}/nats`), /status 421.*http_hosts/);
  assert.match(await page.evaluate(explain, `ws://127.0.0.1:${port}/nats`), /check .*http_hosts/);
});

/** Runs the guide's function for `EventSource`. The backend gives these answers in turn, and then valid tokens. */
async function show(t, name, answers, { http } = node) {
  const tab = await openTab(t, "/plain");
  const backend = { requests: 0, shows: (text) => tab.getByText(text, { exact: true }).waitFor() };
  await tab.route("**/token", async (route) => {
    const answer = answers[backend.requests++] ?? (() => ({ body: tokenFor("ann.lee") }));
    return answer === "abort" ? route.abort() : route.fulfill(await answer());
  });
  await tab.addScriptTag({ content: SHOW.replace("127.0.0.1:8222", http) });
  await tab.evaluate((name) => void globalThis.show(name), name);
  return backend;
}

test("the guide's EventSource outlasts failed requests and the expiry of its token", async (t) => {
  const agent = await agentFor(t, node.webSocket, { token: "backend" });
  const writer = await agent.stream({ name: "chat.ann%2Elee.events" });
  await writer.write("It is ");
  const answers = ["abort", () => ({ body: tokenFor("ann.lee", 12) }), () => ({ status: 502, body: "Bad gateway" })];
  const backend = await show(t, "chat.ann%2Elee.events", answers);
  await backend.shows("It is");
  await eventually(() => backend.requests >= answers.length);
  await writer.writeAll(["sunny"]);
  await backend.shows("It is sunny");
});

test("the guide's EventSource gives up once the answer has expired", async (t) => {
  const own = await NodeProcess.alone(`${SETTINGS}\nlimits.stream_kept = "1s"`);
  const agent = await agentFor(t, own.webSocket, { token: "backend" });
  const name = "chat.ann%2Elee.expires";
  const writer = await agent.stream({ name });
  await writer.write("It is");
  const afterExpiry = async () => {
    await writer.finish();
    await eventually(async () => !(await agent.findStream(name)));
    return { body: tokenFor("ann.lee") };
  };
  const backend = await show(t, name, [() => ({ body: tokenFor("ann.lee", 12) }), afterExpiry], own);
  await backend.shows("It is [unavailable]");
  assert.equal(backend.requests, 2);
});

test("the guide's EventSource gives up if the answer is forbidden, or the user has logged out", async (t) => {
  const cases = [
    ["chat.bob.42", []],
    ["chat.ann%2Elee.42", [() => ({ status: 401 })]],
  ];
  for (const [name, answers] of cases) {
    const backend = await show(t, name, answers);
    await backend.shows("[unavailable]");
    assert.equal(backend.requests, 1);
  }
});

test("a tab that is reloaded or closed frees its claims", async (t) => {
  const agent = await agentFor(t, node.webSocket, { token: "backend" });
  const tab = await browser.newPage();
  const hold = async (servers) => {
    globalThis.claim = await (await globalThis.connect({ servers, token: "backend" })).claim("tab", { ttl: 3_600_000 });
  };
  for (const end of ["reload", "close"]) {
    await tab.goto(page.url());
    await tab.evaluate(hold, node.webSocket);
    await tab[end]();
    await (await agent.claim("tab", PATIENCE)).release();
  }
});

test("messages, claims, jobs and timeouts work in a browser over wss", async () => {
  const tour = async (options) => {
    const agent = await globalThis.connect(options);
    const claim = await agent.claim("desk", { ttl: 60_000 });
    await agent.publish(claim.topic, new Map([["a", new Set([2n ** 60n + 1n])]]));
    await agent.worker("work", () => Uint8Array.of(255, 0).buffer);
    const job = await agent.submit("work");
    return [
      (await claim.receive()).text(),
      [...(await job.result()).data],
      await claim.receive({ timeout: 1 }).catch((error) => error.code),
      await globalThis.connect().catch((error) => error.code),
    ];
  };
  const results = await page.evaluate(tour, { servers: `wss://${secureAddress}`, token: "backend" });
  assert.deepEqual(results, ['{"a":[1152921504606846977]}', [255, 0], "timeout", "invalid"]);
});
