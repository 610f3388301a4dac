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
  const texts = ["nats://ann:hush", "ann:hush/hush", "http://hush@n1", "hush@n1:x", "ws://n 1?hush", "ws://n1?@hush"];
  for (const error of texts.map(outcomeOf)) assert.ok(error.code === "invalid" && !showsSecret(error), inspect(error));
});

test("a number is a port and never a host", () => {
  const urlsOf = (servers) => parseAddresses(servers).map(({ url }) => url.href);
  assert.deepEqual(urlsOf("5222, nats://token@5222, :5222"), Array(3).fill("nats://127.0.0.1:5222"));
  assert.deepEqual(urlsOf("N1,TLS://[::1]"), ["nats://n1:4222", "tls://[::1]:4222"]);
  for (const servers of ["65536", "28222:1", "127.1", "0x7f000001", "[n1]:1"])
    assert.equal(outcomeOf(servers).code, "invalid");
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
