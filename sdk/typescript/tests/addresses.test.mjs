// Addresses, and the secrets in them.

import assert from "node:assert/strict";
import { hash } from "node:crypto";
import { createRequire } from "node:module";
import { test } from "node:test";
import { inspect } from "node:util";
import { agentFor, NodeProcess } from "./support.mjs";

const { parseAddresses } = createRequire(import.meta.url)("../node_modules/tidings/dist/addresses.js");

const SEPARATORS = [..."/#?@,:%[]\\ ", "://"];
const SECRETS = ["hush", "7357"].flatMap((start) =>
  SEPARATORS.flatMap((first) => SEPARATORS.map((second) => `${start}${first}hush${second}hush`)),
);
const FORMS = ["nats://ann:{}@n1", "ann:{}@n1:4222", "{}@n1", "ws://{}@n1/nats", "n1,tls://ann:{}@n1,n1"];

const showsSecret = (value) => /hush|7357/.test(inspect(value, { depth: Infinity }).replace(/\n +at .*/g, ""));

function outcomeOf(servers) {
  try {
    return parseAddresses(servers);
  } catch (error) {
    return error;
  }
}

for (const form of FORMS) {
  test(`a secret in ${form} is read whole, or refused without being shown`, () => {
    for (const secret of SECRETS) {
      const text = form.replace("{}", secret);
      for (const outcome of [text, [text], text.split(",")].map(outcomeOf)) {
        if (outcome instanceof Error) {
          assert.ok(!showsSecret(outcome), outcome.message);
          assert.match(outcome.message, /percent-encode/);
        } else {
          assert.deepEqual([...new Set(outcome.map(({ url }) => url.hostname))], ["n1"], text);
          assert.ok(!showsSecret(outcome.map(({ url }) => url)), text);
          const logins = outcome.map(({ credentials = {} }) => Object.values(credentials).join(":"));
          assert.ok(logins.join("\n").includes(secret), text);
        }
      }
    }
  });
}

test("a percent-encoded password may have any character", () => {
  for (const password of SECRETS) {
    const [{ credentials }] = parseAddresses(`ann:${encodeURIComponent(password)}@n1`);
    assert.deepEqual(credentials, { user: "ann", password });
  }
});

test("an error about another part of an address shows no secret", () => {
  const texts = ["ann:hush/hush", "ws://n 1?hush", "ws://n1?@hush"];
  for (const error of texts.map(outcomeOf)) assert.ok(error.code === "invalid" && !showsSecret(error), inspect(error));
});

test("a host without a port gets the default one", () => {
  const urls = parseAddresses("N1,TLS://[::1]").map(({ url }) => url.href);
  assert.deepEqual(urls, ["nats://n1:4222", "tls://[::1]:4222"]);
});

test("a logged agent, client or refusal does not show the secret of an address", async (t) => {
  const { address } = await NodeProcess.alone(`
    identities = [{ name = "ann", role = "any", token = "sha256:${hash("sha256", "hush/hush")}" }]
    roles.any = { publish = [">"], subscribe = [">"] }`);
  const agent = await agentFor(t, `hush%2Fhush@${address}`);
  const refusal = await agentFor(t, `ann:hush@${address}`).catch((error) => error);
  assert.equal(refusal.code, "denied");
  for (const value of [agent, agent.nats, refusal]) assert.doesNotMatch(inspect(value, { depth: 4 }), /hush/);
});
