/**
 * The interface of the npm package `resumable-stream`, on named streams. An application changes only its import.
 *
 * The request that starts an answer gets it straight from the source. A copy goes into the stream
 * `<keyPrefix>.<streamId>`, from which later requests on any server read.
 */

import { createHash } from "node:crypto";
import { type Agent, connect, MissingChunksError, type StreamWriter } from "tidings";

export interface CreateResumableStreamContextOptions {
  /** The start of the streams' names, by default `resumable-stream`. Give each application in a cluster its own. */
  keyPrefix?: string | undefined;
  /** Keeps the process running until an answer has ended, as `after` of Next.js does. A plain server needs none. */
  waitUntil?: ((promise: Promise<unknown>) => void) | null | undefined;
  /** By default, all contexts of a process share one connection to `TIDINGS_SERVER`. */
  agent?: Agent | Promise<Agent> | undefined;
  /** Learns that an answer can no longer be resumed. The default is a warning. */
  onError?: ((error: Error) => void) | undefined;
}

type TextStream = ReadableStream<string>;
/** Starts an answer. The signal aborts when somebody stops that answer. */
type MakeStream = (stopped: AbortSignal) => TextStream;

export interface ResumableStreamContext {
  /** Starts the answer unless a server has done so, and otherwise resumes it. Returns `null` if it has ended. */
  resumableStream(streamId: string, makeStream: MakeStream, skipCharacters?: number): Promise<TextStream | null>;
  /** Starts an answer. Throws `ClaimTakenError` while another one with this id is being written. */
  createNewResumableStream(streamId: string, makeStream: MakeStream, skipCharacters?: number): Promise<TextStream>;
  /** Returns `null` if the answer has ended, and `undefined` if it is unknown. */
  resumeExistingStream(streamId: string, skipCharacters?: number): Promise<TextStream | null | undefined>;
  hasExistingStream(streamId: string): Promise<true | "DONE" | null>;
  /** Ends an answer for all its readers, from any server. Returns whether it was still being written. */
  stopStream(streamId: string): Promise<boolean>;
}

/** A piece of text that fits into one chunk. It never ends with the first half of a surrogate pair. */
const PIECE = /^[^]{0,8191}[^\ud800-\udbff]/;
const RIVAL_WAIT_MS = 1_000;
/**
 * How long a stopped source has to end by itself before it is cancelled. The AI SDK marks an answer as aborted only if
 * its stream is read up to the event `abort`, which follows the application's `onAbort`.
 */
const STOP_GRACE_MS = 5_000;
const SHARED_AGENT = Symbol.for("tidings.resumable-stream.agent");

export function createResumableStreamContext(
  options: CreateResumableStreamContextOptions = {},
): ResumableStreamContext {
  const connected = async () => options.agent ?? sharedAgent();
  const nameOf = (streamId: string) => `${tokenOf(options.keyPrefix || "resumable-stream")}.${tokenOf(streamId)}`;

  const resume = async (streamId: string, skipCharacters = 0, wait?: number) => {
    const agent = await connected();
    const found = await agent.findStream(nameOf(streamId), { wait });
    return found && (found.ended ? null : follow(agent, found.id, skipCharacters));
  };

  return {
    async resumableStream(streamId, makeStream, skipCharacters) {
      const agent = await connected();
      // The server that has taken the name may die before its stream can be found.
      for (;;) {
        const writer = await agent.stream({ name: nameOf(streamId), once: true }).catch((error) => {
          if (hasCode(error, "written")) return null;
          if (!hasCode(error, "taken")) throw error;
        });
        if (writer !== undefined) return writer && produce(writer, makeStream, options);
        const resumed = await resume(streamId, skipCharacters, RIVAL_WAIT_MS);
        if (resumed !== undefined) return resumed;
      }
    },
    async createNewResumableStream(streamId, makeStream) {
      return produce(await (await connected()).stream({ name: nameOf(streamId) }), makeStream, options);
    },
    resumeExistingStream: (streamId, skipCharacters) => resume(streamId, skipCharacters),
    async hasExistingStream(streamId) {
      const found = await (await connected()).findStream(nameOf(streamId));
      if (!found) return null;
      return found.ended ? "DONE" : true;
    },
    stopStream: async (streamId) => (await connected()).stopStream(nameOf(streamId)),
  };
}

/**
 * Reads the source to its end even if the first client or the node goes away, because applications save the answer at
 * that point. So at worst the whole answer waits in memory for each of the two.
 */
async function produce(
  writer: StreamWriter,
  makeStream: MakeStream,
  { waitUntil, onError }: CreateResumableStreamContextOptions,
): Promise<TextStream> {
  const stop = new AbortController();
  let source: ReadableStreamDefaultReader<string>;
  try {
    source = makeStream(stop.signal).getReader();
  } catch (error) {
    await writer.fail(error).catch(() => {});
    throw error;
  }

  let cancellation: NodeJS.Timeout | undefined;
  const copy = new Copy(writer, (cause) => {
    if (hasCode(cause, "stopped")) {
      cancellation = setTimeout(() => source.cancel().catch(() => {}), STOP_GRACE_MS).unref();
      return stop.abort();
    }
    const error = new Error(`the answer ${writer.id} can no longer be resumed: ${cause}`, { cause });
    if (onError) onError(error);
    else process.emitWarning(error.message, "TidingsWarning");
  });

  let client: ReadableStreamDefaultController<string> | undefined;
  const answer = new ReadableStream<string>({
    start: (controller) => void (client = controller),
    cancel: () => void (client = undefined),
  });
  const relay = async () => {
    try {
      for (let next = await source.read(); !next.done; next = await source.read()) {
        client?.enqueue(next.value);
        copy.append(next.value);
      }
      await copy.finish();
      client?.close();
    } catch (error) {
      await copy.fail(error);
      // Many sources react to the signal with an error.
      if (stop.signal.aborted) client?.close();
      else client?.error(error);
    }
    clearTimeout(cancellation);
  };
  const relayed = relay();
  waitUntil?.(relayed);
  return answer;
}

/** Writes text to a stream in the background. Text that arrives during one write is combined for the next. */
class Copy {
  readonly #writer: StreamWriter;
  readonly #onInterrupted: (cause: unknown) => void;
  #unwritten = "";
  #steps = Promise.resolve();
  #isInterrupted = false;

  constructor(writer: StreamWriter, onInterrupted: (cause: unknown) => void) {
    this.#writer = writer;
    this.#onInterrupted = onInterrupted;
    const { signal } = writer;
    if (signal.aborted) this.#interrupt(signal.reason);
    else signal.addEventListener("abort", () => this.#interrupt(signal.reason));
  }

  append(text: string): void {
    this.#unwritten += text;
    void this.#inTurn(async () => {
      for (let piece; (piece = PIECE.exec(this.#unwritten)?.[0]);) {
        this.#unwritten = this.#unwritten.slice(piece.length);
        // The SDK refuses half a surrogate pair, which the response to the first reader replaces as well.
        await this.#writer.write(piece.toWellFormed());
      }
    });
  }

  finish(): Promise<void> {
    return this.#inTurn(async () => {
      if (this.#unwritten) await this.#writer.write(this.#unwritten.toWellFormed());
      await this.#writer.finish();
    });
  }

  fail(reason: unknown): Promise<void> {
    return this.#inTurn(() => this.#writer.fail(reason));
  }

  #inTurn(step: () => Promise<void>): Promise<void> {
    const done = this.#steps.then(() => (this.#isInterrupted ? undefined : step()));
    return (this.#steps = done.catch((error) => this.#interrupt(error)));
  }

  #interrupt(cause: unknown): void {
    if (this.#isInterrupted) return;
    this.#isInterrupted = true;
    this.#writer.fail(cause).catch(() => {});
    this.#onInterrupted(cause);
  }
}

function follow(agent: Agent, id: string, skipCharacters: number): TextStream {
  const ended = new AbortController();
  // The agent's own `onGap` would let the answer continue with a hole.
  const onGap = () => ended.abort(new MissingChunksError("missing", `a part of the answer ${id} is no longer stored`));
  const chunks = agent.follow(id, { signal: ended.signal, onGap });
  // Unlike `chunk.text()`, this keeps a leading byte order mark, which `skipCharacters` counts.
  const decoder = new TextDecoder("utf-8", { ignoreBOM: true });
  let position = 0;

  const pull = async (controller: ReadableStreamDefaultController<string>) => {
    try {
      for (let next = await chunks.next(); !next.done; next = await chunks.next()) {
        const text = decoder.decode(next.value.data, { stream: true });
        const wanted = text.slice(Math.max(0, skipCharacters - position));
        position += text.length;
        if (wanted) return controller.enqueue(wanted);
      }
    } catch (error) {
      if (!hasCode(error, "stopped")) throw error;
    }
    ended.signal.throwIfAborted();
    controller.close();
  };
  const cancel = async () => {
    ended.abort();
    await chunks.return();
  };
  return new ReadableStream({ pull, cancel }, { highWaterMark: 0 });
}

/** Applications make a context for each request, and a hot reload runs this module again, so the agent is global. */
function sharedAgent(): Promise<Agent> {
  const globals = globalThis as { [SHARED_AGENT]?: Promise<Agent> };
  if (!globals[SHARED_AGENT]) {
    const forget = () => delete globals[SHARED_AGENT];
    globals[SHARED_AGENT] = connect({ name: "resumable-stream" });
    globals[SHARED_AGENT].then((agent) => agent.closed()).then(forget, forget);
  }
  return globals[SHARED_AGENT];
}

/** `instanceof` would fail if the agent comes from another bundle's copy of the SDK. */
function hasCode(error: unknown, code: string): boolean {
  return (error as { code?: unknown } | undefined)?.code === code;
}

/** Ids often come from a URL, so any text must give one token of its own, without wildcards. */
function tokenOf(text: string): string {
  return /^[\w-]{1,128}$/.test(text) ? text : `~${createHash("sha256").update(text, "utf16le").digest("hex")}`;
}
