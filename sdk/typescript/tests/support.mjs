// Nodes and agents for the tests. Everything ends with the test or the file that has started it.

import { execFile, spawn } from "node:child_process";
import { createHmac, randomInt } from "node:crypto";
import { once } from "node:events";
import { mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { createRequire } from "node:module";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";
import { connect } from "tidings";

export const PROGRAM = createRequire(import.meta.url).resolve(
  `@tidings/${process.platform}-${process.arch}/bin/tidings`,
);
export const PATIENCE = { timeout: 30_000 };
export const run = promisify(execFile);

const directory = mkdtempSync(join(tmpdir(), "tidings-sdk-"));
const children = new Set();
process.on("exit", () => {
  for (const child of children) child.kill("SIGKILL");
  rmSync(directory, { recursive: true, force: true, maxRetries: 10 });
});
for (const signal of ["SIGINT", "SIGTERM"]) process.on(signal, () => process.exit(1));

export function newDirectory() {
  return mkdtempSync(join(directory, "test-"));
}

/** Starts a process that does not keep the tests from ending. */
export function start(command, args, options) {
  const env = Object.fromEntries(Object.entries(process.env).filter(([name]) => !/_proxy$/i.test(name)));
  const child = spawn(command, args, { env, stdio: ["ignore", "pipe", "ignore"], ...options });
  children.add(child);
  child.unref();
  child.stdout.unref();
  return child;
}

/** Waits for something that does not keep the process alive by itself. */
export async function within(promise) {
  const ended = new AbortController();
  const late = sleep(2 * PATIENCE.timeout, null, ended).then(() =>
    Promise.reject(new Error("the deadline has passed")),
  );
  return Promise.race([promise, late]).finally(() => ended.abort());
}

export async function firstLine(child) {
  const [line] = await within(once(createInterface({ input: child.stdout }), "line"));
  return line;
}

export async function eventually(condition) {
  const deadline = Date.now() + PATIENCE.timeout;
  while (!(await condition())) {
    if (Date.now() > deadline) throw new Error(`this never became true: ${condition}`);
    await sleep(20);
  }
}

/** Runs `tidings dev`, and returns its nodes with their addresses. */
export async function devCluster(nodes, program = PROGRAM) {
  const child = start(program, ["dev", "--json", `--nodes=${nodes}`, "--client-port=0", "--http-port=0"]);
  return JSON.parse(await firstLine(child));
}

/** A free port on a loopback address of its own, so that nobody takes it while a node restarts. */
export async function freeAddress() {
  const host = `127.${randomInt(1, 255)}.${randomInt(1, 255)}.${randomInt(1, 255)}`;
  const server = createServer().listen(0, host);
  await once(server, "listening");
  const { port } = server.address();
  await promisify(server.close.bind(server))();
  return `${host}:${port}`;
}

/** A node in a process of its own, with a data directory. */
export class NodeProcess {
  #directory = newDirectory();
  #args = [];
  #child;

  static async alone(settings, program) {
    const node = new NodeProcess();
    await node.#chooseAddresses();
    node.configure(settings);
    await node.start(program);
    return node;
  }

  static async cluster(size, settings = '[gateway]\nlame_duck_grace = "5min"', program = PROGRAM) {
    const cwd = newDirectory();
    await run(PROGRAM, ["tls", "ca", "create"], { cwd });
    const nodes = Array.from({ length: size }, () => new NodeProcess());
    for (const node of nodes) await node.#chooseAddresses();
    // Nodes reach each other on the UDP port that has the number of the client port.
    const seeds = nodes.map((node) => `--seed=${node.address}`);
    for (const [index, node] of nodes.entries()) {
      const name = `n${index + 1}`;
      await run(PROGRAM, ["tls", "cert", "create", "--node", name], { cwd });
      node.#args = [`--tls-dir=${join(cwd, name)}`, `--listen=${node.address}`, ...seeds];
      node.configure(settings);
    }
    await Promise.all(nodes.map((node) => node.start(program)));
    for (const node of nodes) await node.meets(size);
    // A crash before all nodes vote could take the majority away.
    for (const node of size > 2 ? nodes : []) {
      await eventually(async () => (await (await fetch(`http://${node.http}/v1/voters`)).json()).voters.length === size);
    }
    return nodes;
  }

  async #chooseAddresses() {
    this.address = await freeAddress();
    this.http = await freeAddress();
    this.webSocket = `ws://${this.http}/nats`;
  }

  configure(settings = "") {
    writeFileSync(join(this.#directory, "config.toml"), settings);
    this.#child?.kill("SIGHUP");
  }

  removeData() {
    rmSync(join(this.#directory, "data"), { recursive: true });
  }

  async start(program = PROGRAM) {
    const args = [
      "run",
      "--config=config.toml",
      "--data-dir=data",
      `--client=${this.address}`,
      `--http=${this.http}`,
      ...this.#args,
    ];
    this.#child = start(program, args, { cwd: this.#directory });
    const answers = (probe) => probe.close().then(() => true);
    const refuses = (error) => error.code === "denied" || error.message.includes("certificate");
    await eventually(() => connect({ servers: this.address }).then(answers, refuses));
  }

  /** Waits until the node sees this many live nodes, including itself. */
  async meets(count) {
    const probe = await connect({ servers: this.address });
    const liveNodes = async () =>
      (await probe.nats.request("$TIDINGS.nodes", "", PATIENCE)).json().nodes.filter(({ live }) => live);
    await eventually(async () => (await liveNodes()).length === count);
    await probe.close();
  }

  signal(name) {
    this.#child.kill(name);
  }

  /** Stops the process, so that it reads nothing more from its clients. */
  async pause() {
    this.signal("SIGSTOP");
    const threads = `/proc/${this.#child.pid}/task`;
    await eventually(() =>
      readdirSync(threads).every((id) => /\) T /.test(readFileSync(`${threads}/${id}/stat`, "utf8"))),
    );
  }

  async kill(signal = "SIGKILL") {
    this.signal(signal);
    await within(once(this.#child, "exit"));
  }
}

/** Connects an agent that closes when the test ends. */
export async function agentFor(test, servers, options) {
  const agent = await connect({ servers, ...options });
  test.after(() => agent.close().catch(() => {}));
  return agent;
}

export const SECRET = "a secret that only these tests use";

/** Signs a token with the role `chat`. */
export function tokenFor(user, seconds = 600, secret = SECRET, claims = {}) {
  const exp = Math.ceil(Date.now() / 1000) + seconds;
  return sign({ sub: user, role: "chat", exp, ...claims }, {}, secret);
}

export function sign(claims, header, secret = SECRET) {
  const parts = [{ alg: "HS256", ...header }, claims];
  const content = parts.map((part) => Buffer.from(JSON.stringify(part)).toString("base64url")).join(".");
  return `${content}.${createHmac("sha256", secret).update(content).digest("base64url")}`;
}

/** Answers every message of a subscription in the background. */
export async function respond(subscription, answer) {
  for await (const message of subscription) await message.reply(answer(message));
}

export async function readAll(chunks) {
  let text = "";
  for await (const chunk of chunks) text += chunk.text();
  return text;
}

/** Runs the source of an ES module in a process of its own. */
export function startProgram(source, options) {
  return start(process.execPath, ["--input-type=module", "--eval", source], options);
}
