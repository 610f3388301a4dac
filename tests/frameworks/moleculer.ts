// A Moleculer broker at n1 discovers a service at n2, calls its action and sends it an event.

import assert from "node:assert/strict";
import { EventEmitter, once } from "node:events";
import { ServiceBroker, type Context } from "moleculer";
import { n1, n2 } from "./nodes.js";

type Text = { text: string };

function createBroker(nodeID: string, address: string): ServiceBroker {
  const transporter = { type: "NATS", options: { url: `nats://${address}` } } as const;
  return new ServiceBroker({ nodeID, transporter, logLevel: "warn" });
}

const events = new EventEmitter();
const host = createBroker("host", n2.client);
host.createService({
  name: "shouter",
  actions: { shout: (context: Context<Text>): string => context.params.text.toUpperCase() },
  events: { "news.index": (context: Context<Text>): void => void events.emit("news", context.params.text) },
});
await host.start();

const caller = createBroker("caller", n1.client);
await caller.start();
await caller.waitForServices("shouter");
assert.equal(await caller.call("shouter.shout", { text: "good news" }), "GOOD NEWS");
const received = once(events, "news");
await caller.emit("news.index", { text: "rebuilt" });
assert.deepEqual(await received, ["rebuilt"]);

await caller.stop();
await host.stop();
