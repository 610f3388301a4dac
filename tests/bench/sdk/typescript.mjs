// Compares the SDK with the NATS client beneath it, in alternating rounds. Argument: the program `tidings`.

import { spawn } from "node:child_process";
import { once } from "node:events";
import { createConnection } from "node:net";
import { createInterface } from "node:readline";
import * as nats from "@nats-io/transport-node";
import { connect } from "tidings";

const ROUNDS = 9;
const ROUND_MS = 110;
const BATCH = 2_000;
const payload = new Uint8Array(64).fill(120);

const node = spawn(process.argv[2], ["dev", "--json", "--nodes=1", "--client-port=0", "--http-port=0"], {
  stdio: ["ignore", "pipe", "ignore"],
});
process.on("exit", () => node.kill("SIGKILL"));
const [{ client: servers }] = JSON.parse((await once(createInterface({ input: node.stdout }), "line"))[0]);

// The publisher for the receivers writes prepared bytes, so that it takes almost none of the measured time.
const [host, port] = servers.split(":");
const feeder = createConnection({ host, port, noDelay: true }).resume();
feeder.write('CONNECT {"verbose":false,"name":"feeder"}\r\n');

async function receive(topic, messages, count) {
  const batch = Buffer.from(`PUB ${topic} ${payload.length}\r\n${Buffer.from(payload)}\r\n`.repeat(BATCH));
  feeder.write(batch);
  for (let received = 0; received < count; received++) {
    if (received % BATCH === 0 && received + BATCH < count) feeder.write(batch);
    if ((await messages.next()).value.data.length !== payload.length) throw new Error("a payload has changed");
  }
}

async function times(count, operation) {
  for (let done = 0; done < count; done++) await operation();
}

async function inBatches(count, publish, client) {
  await times(count / BATCH, () => {
    for (let sent = 0; sent < BATCH; sent++) publish();
    return client.flush();
  });
}

async function withSdk(topic, senders) {
  const agent = await connect({ servers, senders });
  const responder = await connect({ servers, senders });
  const messages = await agent.join(topic);
  const questions = await responder.join(`${topic}.ask`);
  void (async () => {
    for await (const question of questions) await question.reply(question.data);
  })();
  return {
    unconfirmed: (count) => inBatches(count, () => agent.publish("nobody", payload, { confirm: false }), agent),
    confirmed: (count) => times(count, () => agent.publish("nobody", payload)),
    receiving: (count) => receive(topic, messages, count),
    "request/reply": (count) => times(count, () => agent.ask(`${topic}.ask`, payload)),
  };
}

async function withBareClient(topic, senders) {
  const client = await nats.connect({ servers });
  const responder = await nats.connect({ servers });
  if (senders) for (const connection of [client, responder]) connection.subscribe("$TIDINGS.senders");
  const messages = client.subscribe(topic)[Symbol.asyncIterator]();
  const questions = responder.subscribe(`${topic}.ask`);
  void (async () => {
    for await (const question of questions) question.respond(question.data);
  })();
  await Promise.all([client.flush(), responder.flush()]);
  return {
    unconfirmed: (count) => inBatches(count, () => client.publish("nobody", payload), client),
    confirmed: (count) => times(count, () => (client.publish("nobody", payload), client.flush())),
    receiving: (count) => receive(topic, messages, count),
    "request/reply": (count) => times(count, () => client.request(`${topic}.ask`, payload, { timeout: 10_000 })),
  };
}

const contenders = {
  sdk: await withSdk("a", true),
  bare: await withBareClient("b", true),
  sdkWithoutSenders: await withSdk("c", false),
  bareWithoutSenders: await withBareClient("d", false),
};

/** Returns each contender's median rates: messages a second, and messages a second of this process's CPU time. */
async function measure(workload, step) {
  const rounds = Object.keys(contenders).map((name) => ({ name, wall: [], cpu: [] }));
  // The first round warms up the compiler.
  for (let round = 0; round <= ROUNDS; round++) {
    for (const { name, wall, cpu } of round % 2 ? rounds.toReversed() : rounds) {
      const usage = process.cpuUsage();
      const begun = performance.now();
      let count = 0;
      for (; performance.now() - begun < (round === 0 ? 3 : 1) * ROUND_MS; count += step)
        await contenders[name][workload](step);
      const { user, system } = process.cpuUsage(usage);
      wall.push(count / ((performance.now() - begun) / 1e3));
      cpu.push(count / ((user + system) / 1e6));
    }
  }
  const median = (rates) => rates.slice(1).sort((a, b) => a - b)[ROUNDS >> 1];
  return Object.fromEntries(rounds.map(({ name, wall, cpu }) => [name, { wall: median(wall), cpu: median(cpu) }]));
}

const row = (first, ...cells) =>
  console.log(first.padEnd(14) + cells.map((cell) => String(cell).padStart(20)).join(""));
const ratio = (ours, theirs) => `${(ours.wall / theirs.wall).toFixed(2)} (${(ours.cpu / theirs.cpu).toFixed(2)})`;
console.log(
  `Rates of the SDK divided by those of the bare client, for ${payload.length} bytes; in brackets by CPU time.`,
);
row("", "SDK, messages/s", "both with senders", "only SDK with them", "both without");
for (const [workload, step] of Object.entries({
  unconfirmed: BATCH,
  confirmed: 20,
  receiving: 5 * BATCH,
  "request/reply": 20,
})) {
  const { sdk, bare, sdkWithoutSenders, bareWithoutSenders } = await measure(workload, step);
  row(
    workload,
    Math.round(sdk.wall),
    ratio(sdk, bare),
    ratio(sdk, bareWithoutSenders),
    ratio(sdkWithoutSenders, bareWithoutSenders),
  );
}
process.exit();
