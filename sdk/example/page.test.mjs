// Uses the page while workers and nodes fail. The script `test` runs this in a copy of the folder.

import assert from "node:assert/strict";
import { once } from "node:events";
import { existsSync, readFileSync, renameSync, rmSync, writeFileSync } from "node:fs";
import { resolve } from "node:path";
import { after, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { chromium } from "playwright-core";
import { eventually, NodeProcess, start, within } from "./support.mjs";

// The model waits at a comma while the file `paused` exists, so each fault happens in the middle of an answer.
renameSync("model.mts", "original.mts");
writeFileSync(
  "model.mts",
  `import { existsSync, writeFileSync } from "node:fs";
  import { setTimeout as sleep } from "node:timers/promises";
  import * as original from "./original.mts";
  export async function* generate(prompt, signal) {
    signal.onabort = () => writeFileSync("aborted " + prompt, "");
    for await (const token of original.generate(prompt, signal)) {
      while (token === "," && existsSync("paused")) await sleep(20, null, { signal });
      yield token;
    }
  }`,
);

process.env.TIDINGS_TOKEN = "example";
const settings = readFileSync("tidings.toml", "utf8").replace("web.secret", resolve("web.secret"));
const nodes = await NodeProcess.cluster(2, settings);
const [pageNode, workerNode] = nodes;
process.env.PAGE_NODES = nodes.map((node) => node.webSocket).join();
const at = (node) => ({ env: { ...process.env, TIDINGS_SERVER: node.address }, stdio: ["ignore", "pipe", "inherit"] });
const [, options] = readFileSync("README.md", "utf8").match(/^gunicorn (.*)/m);
start("venv/bin/gunicorn", options.split(" "), at(pageNode));
const PAGE = "http://127.0.0.1:8000";
await eventually(() => fetch(PAGE).catch(() => false));

const browser = await chromium.launch({ executablePath: process.env.CHROMIUM, args: ["--no-proxy-server"] });
after(() => browser.close());

const shows = (page, id, pattern) =>
  page
    .locator(id, { hasText: pattern })
    .waitFor()
    .catch(async () => assert.fail(`${id} never showed ${pattern}: ${await page.innerText("body")}`));

async function open(t, query) {
  const page = await browser.newPage();
  t.after(() => page.close());
  page.setDefaultTimeout(90_000);
  await page.goto(`${PAGE}/?${new URLSearchParams(query)}`);
  return page;
}

/** Each test has its own worker, because an earlier one may have moved to the other node. */
function startWorker(t) {
  const worker = start("node", ["worker.mts"], at(workerNode));
  t.after(() => worker.kill("SIGKILL"));
  return worker;
}

async function ask(page, prompt) {
  await page.fill("input", prompt);
  await page.click("#ask");
}

let userCount = 0;

/** Lets a new user ask, and returns when the page shows the first half of the answer. */
async function beginAnswer(t) {
  const worker = startWorker(t);
  const user = `user${++userCount}`;
  const prompt = `für ${user}, and the rest`;
  const page = await open(t, { user });
  writeFileSync("paused", "");
  await ask(page, prompt);
  await shows(page, "#answer", `FÜR ${user}`);
  return { page, prompt, user, worker };
}

const resumeModel = () => rmSync("paused", { force: true });

async function finishAnswer({ page, prompt }) {
  resumeModel();
  await shows(page, "#state", /^done$/);
  assert.equal(await page.textContent("#answer"), prompt.toUpperCase());
}

async function restart(node, signal) {
  await node.kill(signal);
  await node.start();
  await node.meets(nodes.length);
}

/** The model goes on writing meanwhile. */
async function outage(begin, end) {
  await begin();
  resumeModel();
  await sleep(10_000);
  await end();
}

const freeze = (node) => outage(() => node.pause(), () => node.signal("SIGCONT"));
const goOffline = (context) => outage(() => context.setOffline(true), () => context.setOffline(false));
/** The pause outlasts the time after which a draining node closes its idle clients. */
const drain = (node) => Promise.all([restart(node, "SIGUSR2"), sleep(5_000).then(resumeModel)]);

test("the page shows who is online", async (t) => {
  const ann = await open(t, { user: "ann" });
  const bob = await open(t, { user: "bob" });
  for (const page of [ann, bob]) await shows(page, "#online", /^ann, bob$/);
  await bob.close();
  await shows(ann, "#online", /^ann$/);
});

test("the page stops the model, and can ask again", async (t) => {
  const { page, prompt } = await beginAnswer(t);
  await page.click("#stop");
  await shows(page, "#state", /^stopped$/);
  await eventually(() => existsSync(`aborted ${prompt}`));
  await ask(page, "again");
  await finishAnswer({ page, prompt: "again" });
});

test("the page cannot read or stop another user's conversation", async (t) => {
  const answer = await beginAnswer(t);
  const other = await open(t, { user: "eve", conversation: answer.user });
  await shows(other, "#state", /may not/);
  await other.$eval("#state", (state) => state.replaceChildren());
  await other.$eval("#stop", (stop) => stop.onclick());
  await shows(other, "#state", /may not/);
  await finishAnswer(answer);
  assert.equal(await other.textContent("#answer"), "");
});

for (const [event, disturb] of [
  ["a reload", (page) => page.reload().then(() => shows(page, "#answer", "FÜR"))],
  ["an outage of 10 s of the worker's node", () => freeze(workerNode)],
  ["an outage of 10 s of the page's node", () => freeze(pageNode)],
  ["an outage of 10 s of the browser's network", (page) => goOffline(page.context())],
  ["a drain of the worker's node", () => drain(workerNode)],
  ["a drain of the page's node", () => drain(pageNode)],
  ["a crash of the page's node", () => restart(pageNode)],
]) {
  test(`the same answer continues after ${event}`, async (t) => {
    const answer = await beginAnswer(t);
    await disturb(answer.page);
    await finishAnswer(answer);
    assert.ok(!existsSync(`aborted ${answer.prompt}`));
    await shows(answer.page, "#online", answer.user);
  });
}

async function replaceWorker(t, worker, signal, expectedStatus) {
  worker.kill(signal);
  assert.equal((await within(once(worker, "exit")))[0], expectedStatus);
  startWorker(t);
}

for (const [event, disturb] of [
  ["its worker is stopped", (t, worker) => replaceWorker(t, worker, "SIGTERM", 0)],
  ["its worker is killed", (t, worker) => replaceWorker(t, worker, "SIGKILL", null)],
  ["its worker's node is killed", () => restart(workerNode)],
]) {
  test(`the page shows the whole answer once if ${event} and started again`, async (t) => {
    const answer = await beginAnswer(t);
    await disturb(t, answer.worker);
    await finishAnswer(answer);
  });
}
