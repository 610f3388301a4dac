// Serial jobs on a node that goes silent. The ordinary pings are too rare here to notice that.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createConnection, createServer } from "node:net";
import { pipeline } from "node:stream";
import { describe, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { agentFor, eventually, firstLine, NodeProcess, PATIENCE, startProgram, within } from "./support.mjs";

const RARE_PINGS = { pingInterval: 3_600_000, onGap() {} };
const SERIAL = { serial: "key" };

/** Submits a job, and returns when its handler runs. */
async function beginJob(agent, submitter, topic, options) {
  const begun = Promise.withResolvers();
  await agent.worker(topic, (job) => new Promise((finish) => begun.resolve({ job, finish })));
  const handle = await submitter.submit(topic, "", { attempts: 1, ...options });
  return { handle, ...(await within(begun.promise)) };
}

// These tests wait for the real time limits, so they wait together.
describe("a silent node", { concurrency: true }, () => {
  for (const kind of ["address", "webSocket"]) {
    test(`the time limit counts from the last sign of life only for serial jobs (${kind})`, async (t) => {
      const node = await NodeProcess.alone();
      const agent = await agentFor(t, node[kind], { ...RARE_PINGS, stopTimeout: 1 });
      const plain = await beginJob(agent, agent, "plain");
      const serial = await beginJob(agent, agent, "serial", SERIAL);
      await node.pause();
      await within(once(serial.job.signal, "abort")).finally(() => node.signal("SIGCONT"));
      assert.deepEqual([serial.job.signal.reason.code, plain.job.signal.aborted], ["disconnected", false]);
    });

    test(`a serial job resumes on its node if that wakes in time (${kind})`, async (t) => {
      const node = await NodeProcess.alone();
      const agent = await agentFor(t, node[kind], RARE_PINGS);
      const { handle, finish } = await beginJob(agent, agent, "work", SERIAL);
      await node.pause();
      await eventually(() => !agent.connected).finally(() => node.signal("SIGCONT"));
      finish("done");
      assert.equal((await handle.result(PATIENCE)).text(), "done");
    });
  }

  test("a serial job moves to a node that the frozen one has announced", async (t) => {
    const [home, other] = await NodeProcess.cluster(3);
    const agent = await agentFor(t, home.address, RARE_PINGS);
    const { job, handle, finish } = await beginJob(agent, await agentFor(t, other.address), "work", SERIAL);
    await home.pause();
    await eventually(() => agent.node !== "n1");
    finish("done");
    assert.equal((await handle.result(PATIENCE)).text(), "done");
    assert.equal(job.signal.aborted, false);
  });

  test("a serial job needs no pongs while its node repeats its INFO, as under backpressure", async (t) => {
    const node = await NodeProcess.alone();
    const [host, port] = node.address.split(":");
    const clients = [];
    const proxy = createServer((client) => {
      clients.push(client);
      pipeline(client, createConnection(port, host), client, () => {});
    });
    t.after(() => proxy.close());
    await once(proxy.listen(0, "127.0.0.1"), "listening");
    const agent = await agentFor(t, proxy.address().port, { ...RARE_PINGS, ignoreClusterUpdates: true });
    const { handle, finish } = await beginJob(agent, agent, "work", SERIAL);
    const info = `INFO ${JSON.stringify(agent.nats.info)}\r\n`;
    await node.pause();
    for (let count = 0; count < 8; count++) await sleep(2_000).then(() => clients[0].write(info));
    node.signal("SIGCONT");
    finish("done");
    assert.equal((await handle.result(PATIENCE)).text(), "done");
    assert.equal(clients.length, 1);
  });

  test("a serial handler that blocks the event loop keeps its connection", async (t) => {
    const node = await NodeProcess.alone();
    const agent = await agentFor(t, node.address);
    await agent.submit("work", "", SERIAL);
    const child = startProgram(`
      import { setTimeout as sleep } from "node:timers/promises";
      import { connect } from "tidings";
      const agent = await connect({ servers: "${node.address}", pingInterval: 3_600_000 });
      const connection = agent.nats.info.client_id;
      await agent.worker("work", async (job) => {
        Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 16_000);
        await sleep(4_000);
        console.log(JSON.stringify([job.signal.aborted, agent.nats.info?.client_id === connection]));
      });`);
    t.after(() => child.kill("SIGKILL"));
    assert.deepEqual(JSON.parse(await firstLine(child)), [false, true]);
  });
});
