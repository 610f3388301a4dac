// The installed package in Chromium, on a page without HTTPS, where browsers withhold some of their APIs.

import assert from "node:assert/strict";
import { hash } from "node:crypto";
import { once } from "node:events";
import { readFileSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import { after, test } from "node:test";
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
} from "./support.mjs";

const { CHECKOUT, CHROMIUM = "chromium", PINNED_MODULES } = process.env;
const GUIDE = `${CHECKOUT}/docs/guides/browsers.md`;
const cwd = newDirectory();
await run("npm", ["install", "--no-offline", "--ignore-scripts", `--prefix=${cwd}`, "esbuild@0.28.2"]);
await run("openssl", "req -x509 -newkey rsa:2048 -nodes -subj /CN=node -keyout key -out cert".split(" "), { cwd });

const secureAddress = await freeAddress();
const node = await NodeProcess.alone(`
  gateway.origins = ["http://app.test:*"]
  gateway.websocket = "${secureAddress}"
  gateway.tls = { cert = "${cwd}/cert", key = "${cwd}/key" }
  token_keys = [{ name = "web", secret = "${SECRET}", roles = ["chat"] }]
  roles.chat = { publish = ["chat.{user}.>"], subscribe = ["chat.{user}.>", "lobby"] }
  identities = [{ name = "backend", role = "backend", token = "sha256:${hash("sha256", "backend")}" }]
  roles.backend = { work = [">"] }`);

const program = programOf(GUIDE).replace("ws://127.0.0.1:8222/nats", node.webSocket);
writeFileSync("page.ts", `Object.assign(globalThis, { connect });\n${program}`);
const [, options] = readFileSync(GUIDE, "utf8").match(/^npx esbuild (.*)/m);
const bundling = await run(`${cwd}/node_modules/.bin/esbuild`, [...options.split(" "), "--log-level=warning"]);

const server = createServer(({ url }, response) => {
  if (url === "/token") response.end(tokenFor("alice"));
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
  await page.getByText("user:alice").waitFor();
  const agent = await agentFor(t, node.webSocket, { token: "backend" });
  const writer = await agent.stream({ name: "chat.alice.42" });
  for (const byte of Buffer.from("21 °C")) await writer.write(Uint8Array.of(byte));
  await page.click("button");
  await page.getByText("21 °C [stopped]").waitFor();
  await eventually(() => writer.signal.aborted);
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
    await agent.publish(claim.topic, new Map([["a", new Set([1n])]]));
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
  assert.deepEqual(results, ['{"a":["1"]}', [255, 0], "timeout", "invalid"]);
});
