// The view of streams: those that grow while it is open, beside the text of the selected one.

import { address, follow, get, keepLoading } from "../api.js";
import { byId, place, setText } from "../dom.js";
import { count, cut, plural } from "../format.js";
import { VirtualList } from "./virtual_list.js";

const STREAMS_MAX = 1_000;
/** The page shows the end of a longer stream. */
const TEXT_MAX = 200_000;
const SIGNS = { open: "●", complete: "✓", done: "✓", ended: "○" };
/** A named stream has a claim with this prefix while it is written. */
const CLAIM_PREFIX = "$TIDINGS.stream.";

export class StreamsView {
  /** `{key, chunks, state}` by id or name, oldest first. A named stream has `isNamed` instead of `chunks`. */
  #streams = new Map();
  #list = new VirtualList(byId("stream-list"), cells, select);
  #render;
  #listing;
  #listState = "";
  #reading;
  #text = "";
  #state = "";

  constructor(render) {
    this.#render = render;
  }

  open([id]) {
    if (!this.#listing) this.#startListing();
    this.#reading?.abort();
    this.#list.selected = id;
    [this.#text, this.#state] = ["", ""];
    byId("no-stream").hidden = Boolean(id);
    byId("stream").hidden = !id;
    if (id) this.#read(id);
  }

  close() {
    this.#listing?.abort();
    this.#reading?.abort();
    this.#listing = undefined;
    this.#streams.clear();
  }

  move(steps) {
    this.#list.move(steps);
  }

  enter(query) {
    const key = this.#streams.has(query) ? query : (this.#list.items[0]?.key ?? query);
    if (key) select({ key });
  }

  render({ overview }, query) {
    const found = [...this.#streams.values()].filter(({ key }) => key.includes(query)).reverse();
    const nothing = `Streams appear here when they grow, except for the output of jobs.
      To read any stream, enter its id, its name or the id of its job in the search field.`;
    this.#list.show(found, query ? `No stream matches. Enter opens “${cut(query, 80)}”.` : nothing);
    const open = (overview?.nodes ?? []).reduce((sum, { metrics }) => sum + (metrics?.open_streams ?? 0), 0);
    const counts = open ? `${count(open)} open in the cluster, ${count(found.length)} listed` : count(found.length);
    setText(byId("stream-count"), this.#listState || counts);
    setText(byId("stream-state"), this.#state);
    const box = byId("stream-text");
    const isAtEnd = box.scrollHeight - box.scrollTop - box.clientHeight < 8;
    setText(box, this.#text);
    if (isAtEnd) box.scrollTop = box.scrollHeight;
  }

  /** Streams without a name also publish their chunks on `stream.<id>`. */
  #startListing() {
    [this.#listing, this.#listState] = [new AbortController(), "subscribing"];
    follow(address(["topics", "stream.*", "messages"], { linger: "false" }), {
      signal: this.#listing.signal,
      onEvent: (name, data) => {
        this.#listState = "";
        if (name === "message") this.#note(JSON.parse(data));
      },
      onProblem: ({ message }) => (this.#listState = `✕ ${message}`),
    });
    const claims = address(["claims"], { topic: `${CLAIM_PREFIX}>`, limit: STREAMS_MAX / 2 });
    keepLoading((signal) => get(claims, signal), this.#listing.signal, (page) => page && this.#noteNames(page));
  }

  #noteNames({ claims, next }) {
    for (const stream of this.#streams.values()) {
      if (!stream.isNamed) continue;
      // The page says nothing about the names after its last one.
      if (next && CLAIM_PREFIX + stream.key > next) this.#streams.delete(stream.key);
      else stream.state = "ended";
    }
    for (const { topic, holder } of claims) {
      if (holder) this.#add({ key: topic.slice(CLAIM_PREFIX.length), isNamed: true, state: "open" });
    }
  }

  #note({ topic, headers = [] }) {
    const header = (wanted) => headers.find(({ name }) => name === wanted)?.value;
    const [offset, end] = [Number(header("Tidings-Stream-Offset")), header("Tidings-Stream-End")];
    if (Number.isNaN(offset)) return;
    const key = topic.slice("stream.".length);
    this.#add({ key, chunks: end ? offset : offset + 1, state: cut(end ?? "open", 20) });
  }

  #add(stream) {
    this.#streams.set(stream.key, stream);
    if (this.#streams.size > STREAMS_MAX) this.#streams.delete(this.#streams.keys().next().value);
  }

  #read(id) {
    this.#reading = new AbortController();
    setText(byId("stream-name"), id);
    follow(address(pathOf(id)), {
      signal: this.#reading.signal,
      onEvent: (name, data) => this.#receive(name, data),
      onProblem: ({ message }) => (this.#state = `✕ ${message}`),
    });
  }

  #receive(name, data) {
    if (name === "end" || name === "error") {
      const { state = "error", offset, error, output_missing: isMissing } = JSON.parse(data);
      const details = [offset !== undefined && plural(offset, "chunk"), error, isMissing && "the output is no longer stored"];
      this.#state = [signed(state), ...details].filter(Boolean).join(" · ");
      if (name === "end") this.#reading.abort();
    } else {
      this.#state = signed("open");
      this.#text = name === "attempt" ? "" : this.#text + chunkText(name, data);
      if (this.#text.length > TEXT_MAX) this.#text = `…${this.#text.slice(-TEXT_MAX / 2)}`;
    }
    this.#render();
  }
}

/** Returns the route for the id of a job, the id of a stream, or a name. */
function pathOf(key) {
  if (/^[\da-f]{32}$/.test(key)) return ["jobs", key, "output"];
  return /^[^.]+-\d+-\d+$|^named\.[^.]+-\d+-\d+\./.test(key) ? ["streams", key] : ["topics", key, "stream"];
}

function chunkText(name, data) {
  if (name === "binary") return new TextDecoder().decode(Uint8Array.from(atob(data), (byte) => byte.charCodeAt(0)));
  if (name !== "missed") return name === "message" ? data : "";
  const { from, to } = JSON.parse(data);
  return `[${plural(to - from, "chunk")} no longer kept]\n`;
}

const signed = (state) => `${Object.hasOwn(SIGNS, state) ? SIGNS[state] : "✕"} ${state}`;

function cells({ key, isNamed, chunks, state }) {
  return [key, isNamed ? "–" : count(chunks), signed(state)];
}

function select({ key }) {
  location.replace(place("streams", key));
}
