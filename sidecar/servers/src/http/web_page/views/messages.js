// The live messages of a topic. Following makes the page a member, so the user has to ask for it.

import { follow } from "../api.js";
import { byId, element, setText } from "../dom.js";
import { count, cut, duration, time } from "../format.js";

const SHOWN_MAX = 100;
const TEXT_MAX = 2_000;
const BATCH_MS = 200;

export class Messages {
  #url;
  #following;
  /** The newest events that are not shown yet. Those of a busy topic mostly stay unparsed. */
  #waiting = [];
  #received = 0;

  constructor() {
    byId("follow").addEventListener("click", () => this.toggle());
  }

  /** Stops, and prepares for the messages at another address. */
  choose(url) {
    this.#url = url;
    this.#stop("");
    this.#waiting = [];
    byId("messages").replaceChildren();
  }

  toggle() {
    if (this.#following) return this.#stop("stopped");
    if (!this.#url) return;
    [this.#following, this.#received] = [new AbortController(), 0];
    show("Stop", "subscribing");
    follow(this.#url, {
      signal: this.#following.signal,
      onEvent: (name, data) => (name === "subscribed" ? show("Stop", "waiting for messages") : this.#add(name, data)),
      onProblem: ({ message }, isFinal) => (isFinal ? this.#stop(`✕ ${message}`) : show("Stop", message)),
    });
  }

  #stop(state) {
    this.#following?.abort();
    this.#following = undefined;
    show("Follow", state);
  }

  #add(name, data) {
    if (name === "message") this.#received += 1;
    if (this.#waiting.length === 0) setTimeout(() => this.#flush(), BATCH_MS);
    if (this.#waiting.push({ name, data, at: Date.now() }) > SHOWN_MAX) this.#waiting.shift();
  }

  #flush() {
    const list = byId("messages");
    list.prepend(...this.#waiting.splice(0).reverse().map(item));
    while (list.children.length > SHOWN_MAX) list.lastElementChild.remove();
    if (this.#following) show("Stop", `${count(this.#received)} received, newest first`);
  }
}

function show(action, state) {
  setText(byId("follow"), action);
  setText(byId("message-state"), state);
}

function item({ name, data, at }) {
  const message = JSON.parse(data);
  if (name === "missed") return element("li", "bad", `▲ missed ${message.messages ?? "some"} messages`);
  const { identity, agent, node } = message.sender;
  const facts = [
    time(at),
    message.topic,
    `from ${identity}${agent ? ` (${agent})` : ""}${node ? ` on ${node}` : ""}`,
    message.age_s !== undefined && `kept for ${duration(1000 * message.age_s)}`,
    message.encoding === "base64" && "base64",
    ...(message.headers ?? []).map((header) => `${header.name}: ${header.value}`),
  ];
  const line = element("div", "muted", cut(facts.filter(Boolean).join(" · "), TEXT_MAX));
  return element("li", "", line, element("pre", "", cut(message.payload, TEXT_MAX)));
}
