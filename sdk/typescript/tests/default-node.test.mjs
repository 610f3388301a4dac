// Which node an agent uses if the program names none. Each test has a network of its own, with its own port 4222.

import assert from "node:assert/strict";
import { once } from "node:events";
import { chownSync, mkdirSync, readdirSync, readFileSync, writeFileSync } from "node:fs";
import { text } from "node:stream/consumers";
import { test } from "node:test";
import { eventually, firstLine, newDirectory, PATIENCE, PROGRAM, run, start, within } from "./support.mjs";

const USERS = { root: 0, ann: 4242, bob: 4343, tidings: 4444 };
const ANNS_PORT = 24464;
const userCount = Number(readFileSync("/proc/self/uid_map", "utf8").trim().split(/\s+/)[2]);
const hasOtherUsers = process.geteuid() === 0 && userCount > USERS.tidings;
const WITH_USERS = { skip: !hasOtherUsers && "only the real root can run programs as other users" };
const EVALUATE = [process.execPath, "--input-type=module", "--eval"];

const connecting = (options) => `
  import { connect } from "tidings";
  try {
    await using agent = await connect(${JSON.stringify(options)});
    await agent.submit("work");
    console.log(agent.nats.getServer() + ", jobs: " + (await agent.jobs()).length);
  } catch (error) {
    console.log(error.name, error.message);
  }`;

const isStopped = ({ pid }) => /\) T /.test(readFileSync(`/proc/${pid}/stat`, "utf8"));

class Machine {
  #directory = newDirectory();
  #holder;

  static async start(t) {
    const machine = new Machine();
    const passwd = `${machine.#directory}/passwd`;
    const entries = Object.entries(USERS).map(([name, uid]) => `${name}:x:${uid}:${uid}::/:/bin/sh\n`);
    writeFileSync(passwd, entries.join(""));
    const script = `ip link set lo up && mount --bind ${passwd} /etc/passwd && echo ready && exec sleep 600`;
    machine.#holder = start("unshare", ["--net", "--mount", "sh", "-c", script]);
    await firstLine(machine.#holder);
    t.after(() => Promise.all(Object.keys(USERS).map((user) => machine.killNode(user))));
    return machine;
  }

  /** The user keeps root's access to files, because the programs are in root's directories. */
  #launcher(user) {
    const home = `${this.#directory}/${user}`;
    mkdirSync(home, { recursive: true });
    chownSync(home, USERS[user], USERS[user]);
    return [
      ...[`--target=${this.#holder.pid}`, "--net", "--mount", `--wd=${process.cwd()}`],
      ...["setpriv", `--reuid=${USERS[user]}`, `--regid=${USERS[user]}`, "--clear-groups"],
      ...["--securebits=+no_setuid_fixup", "--inh-caps=+dac_override", "--ambient-caps=+dac_override"],
      ...["env", `HOME=${home}`, `XDG_STATE_HOME=${home}`],
    ];
  }

  program(user, source) {
    return start("nsenter", [...this.#launcher(user), ...EVALUATE, source]);
  }

  startNode(user, ...variables) {
    return run("nsenter", [...this.#launcher(user), ...variables, PROGRAM, "start"], PATIENCE);
  }

  async killNode(user) {
    const paths = readdirSync(this.#directory, { recursive: true });
    const path = paths.find((path) => path.startsWith(`${user}/`) && path.endsWith("/pid"));
    const file = `${this.#directory}/${path}`;
    const pid = path && Number(readFileSync(file, "utf8"));
    if (!pid) return;
    writeFileSync(file, "");
    process.kill(pid, "SIGKILL");
    // The node locks this file for as long as it runs.
    await run("flock", [file, "true"], PATIENCE);
  }

  /**
   * Starts a server, and returns a function that ends it and says whether it has got a login. With `hides`, the server
   * stops listening before it greets its first client.
   */
  async listen(user, { host = "127.0.0.1", port = 4222, hides = false } = {}) {
    const source = `
      import { createServer } from "node:net";
      const server = createServer((socket) => {
        if (${hides}) server.close();
        socket.on("error", () => {}).write('INFO {"version":"2.10.0"}\\r\\n');
        socket.once("data", (login) => {
          console.log("login " + login);
          socket.end("-ERR 'Authorization Violation: the listener has got a login'\\r\\n");
        });
      }).listen(${port}, "${host}", () => console.log("listening"));`;
    const listener = this.program(user, source);
    const closed = once(listener, "close");
    let output = "";
    listener.stdout.on("data", (data) => (output += data));
    await eventually(() => output);
    return async (mark = "login") => {
      listener.kill();
      await within(closed);
      return output.includes(mark);
    };
  }

  connect(user, options = {}) {
    return firstLine(this.program(user, connecting(options)));
  }
}

// This works without a second user, because the agent is made to believe that it has another id than its listener.
test("a listener with another user id is refused", async () => {
  const source = `
    import { createServer } from "node:net";
    await new Promise((resolve) => createServer().listen(4222, "127.0.0.1", resolve).unref());
    process.geteuid = () => 4343;${connecting({})}`;
  const script = 'ip link set lo up && exec unshare --map-user=4242 "$0" "$@"';
  const program = start("unshare", ["--map-root-user", "--net", "sh", "-c", script, ...EVALUATE, source]);
  assert.match(await firstLine(program), /belongs to the user/);
});

for (const host of ["127.0.0.1", "0.0.0.0", "::", "::ffff:127.0.0.1"]) {
  test(`the node of another user at ${host} gets no token`, WITH_USERS, async (t) => {
    const machine = await Machine.start(t);
    const hasGotLogin = await machine.listen("bob", { host });
    const expected = /^DisconnectedError .*the user bob.*`tidings start`.*start: true.*TIDINGS_SERVER=4222/;
    assert.match(await machine.connect("ann", { token: "secret" }), expected);
    assert.equal(await hasGotLogin(), false);
  });
}

test("the node of another user gets no token after it has stopped listening", WITH_USERS, async (t) => {
  const machine = await Machine.start(t);
  const hasGotLogin = await machine.listen("bob", { hides: true });
  // The agent cannot see this listener in advance, as if it had appeared just after the agent has looked.
  const blind = `
    import { createRequire } from "node:module";
    createRequire(process.cwd() + "/")("./node_modules/tidings/dist/sockets.js").listeners = () => new Map();`;
  assert.match(await firstLine(machine.program("ann", blind + connecting({ token: "secret" }))), /the user bob/);
  assert.equal(await hasGotLogin(), false);
});

for (const [user, servers] of [["ann"], ["root"], ["tidings"], ["bob", 4222]]) {
  test(`an agent logs in at the ${servers ? "named" : "default"} node of ${user}`, WITH_USERS, async (t) => {
    const machine = await Machine.start(t);
    await machine.listen(user);
    assert.match(await machine.connect("ann", { servers }), /the listener has got a login$/);
  });
}

test("the personal port is used only if the user listens there", WITH_USERS, async (t) => {
  const machine = await Machine.start(t);
  await machine.startNode("ann");
  const hasGotLogin = await machine.listen("root", { port: ANNS_PORT });
  assert.equal(await machine.connect("ann"), "127.0.0.1:4222, jobs: 1");
  assert.equal(await hasGotLogin(), false);
  await machine.listen("ann", { port: ANNS_PORT });
  assert.match(await machine.connect("ann"), /the listener has got a login$/);
});

test("two users each get a node of their own", WITH_USERS, async (t) => {
  const machine = await Machine.start(t);
  assert.equal(await machine.connect("bob", { start: true }), "127.0.0.1:4222, jobs: 1");
  assert.equal(await machine.connect("ann", { start: true }), `127.0.0.1:${ANNS_PORT}, jobs: 1`);
  assert.equal(await machine.connect("ann"), `127.0.0.1:${ANNS_PORT}, jobs: 2`);
  assert.equal(await machine.connect("bob"), "127.0.0.1:4222, jobs: 2");
});

test("a user whom the machine's node refuses learns why, or starts a node", WITH_USERS, async (t) => {
  const machine = await Machine.start(t);
  await machine.startNode("root");
  assert.match(await machine.connect("ann"), /^DeniedError .* agent: .*admit/);
  assert.match(await machine.connect("ann", { start: true, token: "secret" }), /^DeniedError/);
  assert.equal(await machine.connect("ann", { start: true }), `127.0.0.1:${ANNS_PORT}, jobs: 1`);
});

for (const [taker, restarts] of [
  ["bob", true],
  ["root", true],
  ["root", false],
  ["bob", false],
]) {
  test(`an agent with start: ${restarts} finds its node after ${taker} has taken the port`, WITH_USERS, async (t) => {
    const machine = await Machine.start(t);
    await machine.startNode("ann");
    const source = `
      import { connect } from "tidings";
      await using agent = await connect({ start: ${restarts} });
      const job = await agent.submit("work");
      process.kill(process.pid, "SIGSTOP");
      const { state } = await job.info();
      console.log(agent.nats.getServer(), state);`;
    const agent = machine.program("ann", source);
    const output = text(agent.stdout);
    await eventually(() => isStopped(agent));
    await machine.killNode("ann");
    const hasGotLogin = await machine.listen(taker);
    agent.kill("SIGCONT");
    if (!restarts) await machine.startNode("ann");
    assert.equal(await within(output), `127.0.0.1:${ANNS_PORT} waiting\n`);
    // `tidings start` may ask root's node whether it serves this user.
    assert.equal(await hasGotLogin(taker === "root" ? "nats.js" : "login"), false);
  });
}

test("an agent reconnects after a crash if a node of root that admits it has taken the port", WITH_USERS, async (t) => {
  const machine = await Machine.start(t);
  await machine.startNode("ann");
  const source = `
    import { connect } from "tidings";
    await using agent = await connect({ start: true });
    process.kill(process.pid, "SIGSTOP");
    await agent.jobs();
    console.log("connected");`;
  const agent = machine.program("ann", source);
  const output = text(agent.stdout);
  await eventually(() => isStopped(agent));
  await machine.killNode("ann");
  await machine.startNode("root", "TIDINGS_ADMIT=user:ann");
  agent.kill("SIGCONT");
  assert.equal(await within(output), "connected\n");
});
