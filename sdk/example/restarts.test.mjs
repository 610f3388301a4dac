// Uses the page while workers and nodes restart. The script `test` runs this in a copy of the folder.

import assert from "node:assert/strict";
import { once } from "node:events";
import { readFileSync, renameSync, rmSync, writeFileSync } from "node:fs";
import { after, test } from "node:test";
import { chromium } from "playwright-core";
import { eventually, NodeProcess, start, within } from "./support.mjs";

// The model waits at a comma while the file `paused` exists, so each restart happens in the middle of an answer.
renameSync("model.mts", "original.mts");
writeFileSync(
  "model.mts",
  `import { existsSync } from "node:fs";
  import { setTimeout as sleep } from "node:timers/promises";
  import * as original from "./original.mts";
  export async function* generate(prompt, signal) {
    for await (const token of original.generate(prompt, signal)) {
      while (token === "," && existsSync("paused")) await sleep(20, null, { signal });
      yield token;
    }
  }`,
);

const [webNode, workerNode] = await NodeProcess.cluster(2);
const at = (node) => ({ env: { ...process.env, TIDINGS_SERVER: node.address }, stdio: ["ignore", "pipe", "inherit"] });
const startWorker = () => start("node", ["worker.mts"], at(workerNode));
const workers = [startWorker(), startWorker()];
const [, options] = readFileSync("README.md", "utf8").match(/^gunicorn (.*)/m);
start("venv/bin/gunicorn", options.split(" "), at(webNode));
const PAGE = "http://127.0.0.1:8000";
await eventually(() => fetch(PAGE).catch(() => false));

const browser = await chromium.launch({ executablePath: process.env.CHROMIUM, args: ["--no-proxy-server"] });
after(() => browser.close());
// One worker has too few slots for all pages, so both are busy.
const pages = await Promise.all(Array.from({ length: 5 }, () => browser.newPage()));
for (const page of pages) page.setDefaultTimeout(120_000);

async function restartWorker(signal, expectedStatus) {
  const worker = workers.shift();
  worker.kill(signal);
  assert.equal((await within(once(worker, "exit")))[0], expectedStatus);
  workers.push(startWorker());
}

for (const [event, restart] of [
  ["a worker is stopped", () => restartWorker("SIGTERM", 0)],
  ["a worker is killed", () => restartWorker("SIGKILL", null)],
  ["the backend's node is killed", () => webNode.kill().then(() => webNode.start())],
  ["the workers' node is killed", () => workerNode.kill().then(() => workerNode.start())],
]) {
  test(`each page shows its whole answer once if ${event} and started again`, async () => {
    writeFileSync("paused", "");
    for (const [number, page] of pages.entries()) {
      await page.goto(PAGE);
      await page.fill("input", `page ${number}, and the rest`);
      await page.click("button");
      await page.locator("#answer", { hasText: `PAGE ${number}` }).waitFor();
    }
    await restart();
    rmSync("paused");
    for (const [number, page] of pages.entries()) {
      await page.locator("button:enabled").waitFor();
      assert.deepEqual(await page.locator("p").allTextContents(), [`PAGE ${number}, AND THE REST`, "done"]);
    }
  });
}
