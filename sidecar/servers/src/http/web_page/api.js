// Requests to the node's public API. The credentials stay in this module's memory.

const REFRESH_MS = 2_000;
/** A long list is loaded less often: the pause is this many times as long as the loading. */
const REST = 5;

let authorization;

/** The scope in the page's own address, which narrows what the page asks for. */
export const pageScope = new URLSearchParams(location.search).get("scope");

/** An answer of the node that is not a success. */
class Refusal extends Error {
  constructor(status, reason) {
    super(reason);
    this.status = status;
  }
}

/** Signs all further requests. Without a user, the secret is a token. */
export function useCredentials(user, secret) {
  const bytes = (text) => String.fromCharCode(...new TextEncoder().encode(text));
  authorization = user ? `Basic ${btoa(bytes(`${user}:${secret}`))}` : `Bearer ${bytes(secret.trim())}`;
}

export const hasCredentials = () => authorization !== undefined;

/** Returns a relative address, so that the page also works below a proxy's path. */
export function address(parts, query = {}) {
  const given = Object.entries({ scope: pageScope, ...query }).filter(([, value]) => value);
  return `v1/${parts.map(encodeURIComponent).join("/")}?${new URLSearchParams(given)}`;
}

async function request(url, signal, headers = {}, method = "GET") {
  if (authorization) headers.authorization = authorization;
  // With the browser's own credentials allowed, a 401 would open its dialog, which knows no tokens.
  const response = await fetch(url, { method, signal, headers, credentials: "omit", cache: "no-store" });
  if (response.ok) return response;
  const body = await response.json().catch(() => ({}));
  throw new Refusal(response.status, body.error ?? `the node answers ${response.status}`);
}

export async function get(url, signal) {
  return (await request(url, signal)).json();
}

/** Returns the first pages of a list. If there are more, the last one has a `next`. */
export async function getPages(list, pagesMax, signal) {
  const pages = [];
  do pages.push(await get(address([list], { after: pages.at(-1)?.next }), signal));
  while (pages.at(-1).next && pages.length < pagesMax);
  return pages;
}

/** Calls `load(signal)` and then `onLoaded(value, failure)`, again and again until `signal` aborts. */
export async function keepLoading(load, signal, onLoaded) {
  while (!signal.aborted) {
    const begun = performance.now();
    const [{ value, reason }] = await Promise.allSettled([load(signal)]);
    if (signal.aborted) return;
    onLoaded(value, reason);
    await new Promise((resolve) => setTimeout(resolve, Math.max(REFRESH_MS, REST * (performance.now() - begun))));
  }
}

/** The header tells the node that the change comes from its own page. Other origins cannot send it. */
export async function post(url) {
  return (await request(url, undefined, { "tidings-page": "1" }, "POST")).json();
}

/**
 * Passes server-sent events to `onEvent(name, data)` until `signal` aborts. It connects again after
 * failures that may pass. `onProblem(error, isFinal)` learns of each failure.
 *
 * `EventSource` would do the same, but it cannot send credentials.
 */
export async function follow(url, { signal, onEvent, onProblem, silenceMs = 25_000 }) {
  let lastId;
  while (!signal.aborted) {
    const silence = new AbortController();
    let timer;
    const heard = () => {
      clearTimeout(timer);
      timer = setTimeout(() => silence.abort(), silenceMs);
    };
    try {
      heard();
      const either = AbortSignal.any([signal, silence.signal]);
      const response = await request(url, either, lastId ? { "last-event-id": lastId } : {});
      await readEvents(response, heard, ({ event = "message", data, id }) => {
        lastId = id ?? lastId;
        if (data !== undefined && !signal.aborted) onEvent(event, data);
      });
      if (!signal.aborted) onProblem(new Error("the node ended the connection"), false);
    } catch (error) {
      if (signal.aborted) return;
      const isFinal = error.status < 500;
      onProblem(error instanceof Refusal ? error : new Error("the node does not answer"), isFinal);
      if (isFinal) return;
    } finally {
      clearTimeout(timer);
      silence.abort();
    }
    await new Promise((resolve) => setTimeout(resolve, 1000 + 1000 * Math.random()));
  }
}

async function readEvents(response, onBytes, onFields) {
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  for (let read = await reader.read(); !read.done; read = await reader.read()) {
    onBytes();
    const blocks = (rest + read.value).split("\n\n");
    rest = blocks.pop();
    try {
      for (const block of blocks) onFields(fieldsOf(block));
    } catch (error) {
      // Otherwise a mistake of the page would look like one of the network.
      reportError(error);
      throw error;
    }
  }
}

function fieldsOf(block) {
  const fields = {};
  for (const line of block.split("\n")) {
    const [, name, value] = /^(event|data|id): ?(.*)$/s.exec(line) ?? [];
    if (name) fields[name] = name in fields ? `${fields[name]}\n${value}` : value;
  }
  return fields;
}
