// Uses the page behind the manual's nginx, with the tokens of an identity provider that rotates its keys.

import assert from "node:assert/strict";
import { generateKeyPairSync, sign } from "node:crypto";
import { once } from "node:events";
import { readFileSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import { resolve } from "node:path";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { BACKEND, beginAnswer, finishAnswer, open, restart, SETTINGS, shows, startSite } from "./site.mjs";
import { agentFor, eventually, PROGRAM, run, start } from "./support.mjs";

const TOKEN_SECONDS = 40;
const pages = ["operations/tokens.md", "guides/browsers.md"];
const manual = pages.map((page) => readFileSync(`${process.env.CHECKOUT}/docs/${page}`, "utf8")).join("");
const example = (text) => [...manual.matchAll(/^```\w+\n(.*?)^```$/gms)].find(([, code]) => code.includes(text))[1];

const newKey = (kid) => ({ kid, ...generateKeyPairSync("rsa", { modulusLength: 2048 }) });
/** The provider signs with the last of its keys. */
const provider = { keys: [newKey("first")], servesKeys: true, banned: undefined };

function tokenOf(sub) {
  const { kid, privateKey } = provider.keys.at(-1);
  const iat = Math.floor(Date.now() / 1000);
  const claims = { iss: "https://login.example/", aud: "tidings", sub, iat, exp: iat + TOKEN_SECONDS };
  const parts = [{ alg: "RS256", kid }, { ...claims, groups: "g".repeat(5_000) }];
  const content = parts.map((part) => Buffer.from(JSON.stringify(part)).toString("base64url")).join(".");
  return `${content}.${sign("sha256", Buffer.from(content), privateKey).toString("base64url")}`;
}

const server = createServer(({ url }, response) => {
  const user = URL.parse(url, BACKEND).searchParams.get("user");
  if (user) return user === provider.banned ? response.writeHead(403).end() : response.end(tokenOf(user));
  const keys = provider.keys.map(({ kid, publicKey }) => ({ kid, ...publicKey.export({ format: "jwk" }) }));
  return provider.servesKeys ? response.end(JSON.stringify({ keys })) : response.writeHead(503).end();
});
await once(server.listen(8001, "127.0.0.1").unref(), "listening");

const extensions = "-addext subjectAltName=DNS:localhost -addext basicConstraints=CA:FALSE";
const certify = `req -x509 -newkey rsa:2048 -nodes -subj /CN=test -keyout key.pem -out cert.pem ${extensions}`;
await run("openssl", certify.split(" "));
process.env.SSL_CERT_FILE = resolve("cert.pem");

const providerKey = example("jwks_url").replace("login.example/.well-known", "localhost");
const keysAndRoles = `${providerKey}${SETTINGS.slice(SETTINGS.indexOf("[[token_keys]]"))}[roles.staff]`;
// The provider and the backend sign for the same people.
const rules = keysAndRoles.replaceAll("[[token_keys]]", '[[token_keys]]\nuser_prefix = ""');
const settings = `${example("http_hosts")}lame_duck_grace = "5min"\n${rules}`;
const nodes = await startSite(settings, "https://app.example", "wss://live.app.example/nats");

const proxy = example("proxy_pass")
  .replace(/ *server 127.*\n/, (line) => nodes.map(({ http }) => line.replace("127.0.0.1:8222", http)).join(""))
  .replaceAll("/etc/ssl/live/", "");
writeFileSync(
  "nginx.conf",
  `user root; daemon off; master_process off; pid nginx.pid; events {}
  http {
    access_log off;
    ${["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map((kind) => `${kind}_temp_path temp;`).join(" ")}
    ${proxy}
    server {
      listen 443 ssl; server_name app.example localhost; ssl_certificate cert.pem; ssl_certificate_key key.pem;
      location ~ ^/(token|jwks.json)$ { proxy_pass http://127.0.0.1:8001; }
      location / { proxy_pass ${BACKEND}; }
    }
  }`,
);
start("nginx", ["-p", process.cwd(), "-c", "nginx.conf", "-e", "nginx.log"]);
await eventually(() => fetch("http://127.0.0.1:443").catch(() => false));

test("an answer continues on the same connection while the provider rotates its keys", async (t) => {
  const answer = await beginAnswer(t);
  const { connections } = answer.page;
  provider.keys.push(newKey("second"));
  await shows(await open(t, { user: "bob" }), "#online", `bob, ${answer.user}`);

  // The page outlives its last token of the first key only if it has renewed that token.
  await sleep(TOKEN_SECONDS * 1000);
  provider.keys = [provider.keys[1], newKey("third")];
  await open(t, { user: "cay" });
  await shows(answer.page, "#online", `bob, cay, ${answer.user}`);
  await finishAnswer(answer);
  assert.equal(answer.page.connections, connections);
});

test("a page connects although the keys of its token are unavailable at first", async (t) => {
  provider.servesKeys = false;
  provider.keys.push(newKey("fourth"));
  const page = await open(t, { user: "dan" });
  await eventually(() => page.connections > 1);
  provider.servesKeys = true;
  await shows(page, "#online", "dan");
});

test("users log in after all nodes have restarted while the provider serves no keys", async (t) => {
  for (const { http } of nodes) {
    const headers = () => ({ Authorization: `Bearer ${tokenOf("probe")}` });
    await eventually(async () => (await fetch(`http://${http}/v1/topics/lobby/members`, { headers: headers() })).ok);
  }
  const answer = await beginAnswer(t);
  provider.servesKeys = false;
  t.after(() => (provider.servesKeys = true));
  for (const node of nodes) await restart(node);
  await open(t, { user: "eve" });
  await shows(answer.page, "#online", `eve, ${answer.user}`);
  await finishAnswer(answer);
});

test("a page connects while either node drains", async (t) => {
  for (const [index, node] of nodes.entries()) {
    await agentFor(t, node.address, { reconnect: false }); // keeps the drain from ending
    node.signal("SIGUSR2");
    await eventually(async () => !(await fetch(`http://${node.http}/readyz`)).ok);
    await shows(await open(t, { user: `guest${index}` }), "#online", `guest${index}`);
    await restart(node);
  }
});

test("the manual's backend signs tokens, and revokes only the earlier ones", async () => {
  const program = `
import asyncio, time, jwt, tidings
from pathlib import Path
from flask import Flask, abort, session
${example('Path("web.secret")')}
earlier = token
app = Flask("backend")
app.secret_key = "signs the cookies"
${example("@app.post")}
browser = app.test_client()
print(browser.post("/token").status_code)
with browser.session_transaction() as cookie:
    cookie["user"] = "alice"

async def log_in(token):
    try:
        await (await tidings.connect(token=token)).close()
        print("admitted")
    except tidings.DeniedError:
        print("refused")

async def main():
    await log_in(earlier)
    agent = await tidings.connect()
${example("agent.revoke").replace(/^/gm, "    ")}
    await log_in(earlier)
    await log_in(browser.post("/token").text)
    await agent.close()

asyncio.run(main())`;
  const env = { ...process.env, TIDINGS_SERVER: nodes[0].address };
  const { stdout } = await run("venv/bin/python", ["-c", program], { env });
  assert.equal(stdout, "401\nadmitted\nrefused\nadmitted\n");
  await sleep(1_000); // The provider's next token for this user has its iat in whole seconds.
});

test("the manual's command takes a user offline", async (t) => {
  const [alice, bob] = [await open(t, { user: "alice" }), await open(t, { user: "bob" })];
  for (const page of [alice, bob]) await shows(page, "#online", /^alice, bob$/);
  const [, ...args] = example("tidings revoke").trim().split(" ");
  provider.banned = "alice";
  const { connections } = alice;
  await run(PROGRAM, [...args, `--http=${nodes[1].http}`]);
  await shows(bob, "#online", /^bob$/);
  await eventually(() => alice.connections > connections);
});
