// Answers that begin on one node and are resumed on another.

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { test } from "node:test";
import {
  createUIMessageStreamResponse,
  DefaultChatTransport,
  JsonToSseTransformStream,
  readUIMessageStream,
  streamText,
  toUIMessageStream,
} from "ai";
import { MockLanguageModelV4 } from "ai/test";
import { createResumableStreamContext } from "tidings/resumable-stream";
import { agentFor, eventually, firstLine, NodeProcess, startProgram, within } from "./support.mjs";

const cluster = await NodeProcess.cluster(2);
const textOf = async (stream) => (await Array.fromAsync(stream)).join("");

function contexts(t, nodes = cluster, options = {}) {
  const keyPrefix = randomUUID();
  return nodes.map((node) => createResumableStreamContext({ agent: agentFor(t, node.address), keyPrefix, ...options }));
}

/** A stream that the test feeds by hand. */
function newSource() {
  let controller;
  const stream = new ReadableStream({ start: (given) => void (controller = given) });
  return Object.assign(controller, { make: () => stream });
}

/** Does what a chat's POST route does, for a page that goes away at once. */
async function startChat(context) {
  const tokens = newSource();
  const model = new MockLanguageModelV4({ doStream: { stream: tokens.make() } });
  const say = (delta) => tokens.enqueue({ type: "text-delta", id: "text", delta });
  tokens.enqueue({ type: "text-start", id: "text" });
  const stop = new AbortController();
  const created = Promise.withResolvers();
  const answer = streamText({ model, prompt: "Weather?", abortSignal: stop.signal });
  const response = createUIMessageStreamResponse({
    stream: toUIMessageStream({ stream: answer.stream }),
    consumeSseStream({ stream }) {
      const makeStream = (stopped) => {
        stopped.onabort = () => stop.abort();
        return stream;
      };
      created.resolve(context.createNewResumableStream("chat", makeStream));
    },
  });
  void response.body.cancel();
  await created.promise;
  return { model, tokens, say };
}

/** Yields the growing text that a reloaded page shows. */
async function* reloadChat(context) {
  const fetch = async () =>
    new Response((await context.resumeExistingStream("chat")).pipeThrough(new TextEncoderStream()));
  const stream = await new DefaultChatTransport({ fetch }).reconnectToStream({ chatId: "chat" });
  for await (const { parts } of readUIMessageStream({ stream, terminateOnError: true }))
    yield parts.find(({ type }) => type === "text")?.text;
}

test("a chat of the AI SDK resumes on another server", async (t) => {
  const [first, second] = contexts(t);
  const { tokens, say } = await startChat(first);
  say("It is ");
  let shown;
  for await (shown of reloadChat(second)) {
    if (shown !== "It is ") continue;
    say("sunny 😀");
    tokens.enqueue({ type: "text-end", id: "text" });
    tokens.enqueue({ type: "finish", finishReason: { unified: "stop" }, usage: { inputTokens: {}, outputTokens: {} } });
    tokens.close();
  }
  assert.equal(shown, "It is sunny 😀");
  await eventually(async () => (await second.resumeExistingStream("chat")) === null);
});

test("another server stops the model, and the page sees a normal end", async (t) => {
  const [first, second] = contexts(t);
  const { model, say } = await startChat(first);
  say("It is ");
  for await (const shown of reloadChat(second)) if (shown) assert.equal(await second.stopStream("chat"), true);
  await eventually(() => model.doStreamCalls[0].abortSignal.aborted);
});

test("the AI SDK reports a stopped answer as aborted", async (t) => {
  const [first, second] = contexts(t);
  const model = new MockLanguageModelV4({ doStream: { stream: newSource().make() } });
  const ended = Promise.withResolvers();
  const answer = await first.createNewResumableStream("chat", (abortSignal) => {
    const { stream } = streamText({ model, prompt: "Weather?", abortSignal });
    return toUIMessageStream({ stream, onEnd: ended.resolve }).pipeThrough(new JsonToSseTransformStream());
  });
  await second.stopStream("chat");
  assert.match(await within(textOf(answer)), /"type":"abort"/);
  assert.equal((await within(ended.promise)).isAborted, true);
});

test("a stopped answer ends normally if its source throws or ignores the signal", async (t) => {
  const [first, second] = contexts(t);
  const throwing = (signal) =>
    new ReadableStream({ start: (source) => void (signal.onabort = () => source.error(signal.reason)) });
  for (const makeStream of [throwing, () => new ReadableStream()]) {
    const id = randomUUID();
    const answer = await first.createNewResumableStream(id, makeStream);
    await second.stopStream(id);
    assert.equal(await within(textOf(answer)), "");
  }
});

test("servers that race for an id generate one answer", async (t) => {
  const servers = contexts(t);
  const source = newSource();
  const make = t.mock.fn(source.make);
  const streams = await Promise.all([...servers, ...servers].map((server) => server.resumableStream("id", make)));
  source.enqueue("once");
  source.close();
  for (const stream of streams) assert.equal(await textOf(stream), "once");
  for (const server of servers) await eventually(async () => (await server.hasExistingStream("id")) === "DONE");
  for (const server of servers) assert.equal(await server.resumableStream("id", make), null);
  assert.equal(make.mock.callCount(), 1);
});

test("any id and any text resume at the right character", async (t) => {
  const [first, second] = contexts(t);
  for (const id of ["a.b", "a.*", ">", "a b\r\n", "", "x".repeat(5000)]) {
    assert.equal(await second.resumeExistingStream(id), undefined);
    const source = newSource();
    await (await first.resumableStream(id, source.make)).cancel();
    const resumed = await second.resumeExistingStream(id, 3);
    const chunks = ["\ufeff😀\r", "", "\ud83d", "\ude00", "é😀".repeat(id ? 1 : 300_000)];
    for (const chunk of chunks) source.enqueue(chunk);
    source.close();
    assert.ok((await textOf(resumed)) === chunks.join("").slice(3));
  }
});

test("readers get an error if the source fails or its server dies", async (t) => {
  const [first, second] = contexts(t, cluster, { keyPrefix: undefined });
  const source = newSource();
  const streams = [await first.resumableStream("fails", source.make), await second.resumeExistingStream("fails")];
  source.error(new Error("no model"));
  for (const stream of streams) await assert.rejects(textOf(stream), /no model/);

  const program = `import { createResumableStreamContext } from "tidings/resumable-stream";
    await createResumableStreamContext({ waitUntil: null }).resumableStream("dies", () => new ReadableStream());
    console.log("writing");`;
  const server = startProgram(program, { env: { TIDINGS_SERVER: cluster[0].address } });
  await firstLine(server);
  const resumed = await second.resumeExistingStream("dies");
  server.kill("SIGKILL");
  await assert.rejects(textOf(resumed), { state: "aborted" });
});

test("the first client gets its whole answer although the node dies", async (t) => {
  const node = await NodeProcess.alone();
  const onError = t.mock.fn();
  const [context] = contexts(t, [node], { onError });
  const source = newSource();
  const stream = await context.resumableStream("id", source.make);
  source.enqueue("before ");
  await node.kill();
  source.enqueue("after");
  source.close();
  assert.equal(await textOf(stream), "before after");
  assert.equal(onError.mock.callCount(), 1);
});
