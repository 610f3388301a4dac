// The view of agents: everybody who is connected, with identity, topics, metadata and workers.
//
// It asks for agents only while it is open, because each request goes on to other nodes.

import { getPages, keepLoading } from "../api.js";
import { byId, fillTable, place, setText } from "../dom.js";
import { byName, count, cut, metadataText, plural } from "../format.js";

const PAGES_MAX = 50;
const ROWS_AT_ONCE = 200;
/** The topics or workers in a row that is not selected. */
const LINES_MAX = 5;

export class AgentsView {
  #render;
  #loading;
  #selected;
  /** The last complete list: `{agents, unanswered, isCut}`. */
  #list;
  #failure;
  #shown = [];
  #rowsMax = ROWS_AT_ONCE;

  constructor(render) {
    this.#render = render;
    byId("more-agents").addEventListener("click", () => {
      this.#rowsMax += ROWS_AT_ONCE;
      render();
    });
  }

  open([id]) {
    this.#selected = id;
    if (this.#loading) return;
    this.#loading = new AbortController();
    keepLoading(load, this.#loading.signal, (list, failure) => {
      this.#list = list ?? this.#list;
      this.#failure = failure;
      this.#render();
    });
  }

  close() {
    this.#loading?.abort();
    this.#loading = this.#list = this.#failure = undefined;
    this.#rowsMax = ROWS_AT_ONCE;
    fillTable(byId("agent-list"), []);
  }

  move(steps) {
    const present = this.#shown.findIndex(({ id }) => id === this.#selected);
    const index = Math.min(this.#shown.length - 1, Math.max(0, present + steps));
    if (index < 0) return;
    byId("agent-list").tBodies[0].rows[index]?.scrollIntoView({ block: "nearest" });
    location.replace(place("agents", this.#shown[index].id));
  }

  enter() {
    if (this.#shown.length) location.replace(place("agents", this.#shown[0].id));
  }

  render(_, query) {
    const all = this.#list?.agents ?? [];
    const words = query.toLowerCase().split(/\s+/);
    const found = query ? all.filter(({ text }) => words.every((word) => text.includes(word))) : all;
    this.#shown = found.slice(0, this.#rowsMax);
    const selected = this.#shown.findIndex(({ id }) => id === this.#selected);
    const rows = this.#shown.map((agent, index) => cells(agent, index === selected ? Infinity : LINES_MAX));
    fillTable(byId("agent-list"), rows, selected);
    const sharers = found.flatMap(sharerRows).slice(0, this.#rowsMax);
    fillTable(byId("sharer-list"), sharers);
    byId("sharers").hidden = sharers.length === 0;
    setText(byId("agent-count"), query ? `${count(found.length)} of ${count(all.length)}` : count(all.length));
    const nothing = query ? `No agent matches “${cut(query, 80)}”.` : "No agent is connected.";
    setText(byId("no-agents"), this.#list ? nothing : "Loading …");
    byId("no-agents").hidden = found.length > 0;
    byId("more-agents").hidden = found.length === this.#shown.length;
    const problem = this.#failure ? `cannot load the agents: ${this.#failure.message}` : problemOf(this.#list);
    setText(byId("agent-problem"), problem);
    byId("agent-problem").hidden = !problem;
  }
}

/** Loads all pages, and gives each agent the `text` in which the search looks. */
async function load(signal) {
  const pages = await getPages("agents", PAGES_MAX, signal);
  const agents = pages.flatMap((page) => page.agents);
  for (const agent of agents) {
    const names = [agent.agent, agent.node, agent.identity, agent.scope];
    agent.text = [...names, ...agent.topics.map(topicLine), ...agent.workers.map(workerLine)].join(" ").toLowerCase();
  }
  agents.sort((a, b) => byName(a.node, b.node));
  const unanswered = [...new Set(pages.flatMap((page) => page.unanswered))];
  return { agents, unanswered, isCut: Boolean(pages.at(-1).next) };
}

function problemOf({ agents, unanswered = [], isCut } = {}) {
  if (isCut) return `the page loads only the first ${count(agents.length)} agents; “tidings agents” lists all`;
  if (unanswered.length === 0) return "";
  return `${plural(unanswered.length, "node")} did not answer, so only subscribers are listed there, without identities: ${unanswered.join(", ")}`;
}

function cells(agent, linesMax) {
  const lines = (items, total, line) => {
    const shown = items.slice(0, linesMax).map(line);
    if (total > shown.length) shown.push(`and ${count(total - shown.length)} more`);
    return { text: shown.join("\n") || "–", className: "name whole" };
  };
  return [
    { text: agent.agent ?? "(no name)", title: agent.id, className: "whole", href: place("agents", agent.id) },
    agent.node,
    { text: agent.identity ?? "–", className: "whole" },
    agent.scope,
    lines(agent.topics, agent.topics_total, topicLine),
    lines(agent.workers, agent.workers_total, workerLine),
  ];
}

/** Returns a row for each MCP server that the agent offers with `tidings mcp share`. */
function sharerRows({ topics, node, identity, scope }) {
  return topics.flatMap(({ topic, metadata }) => {
    const name = /^mcp-share\.([\w-]+)\.sharer\.\d+$/.exec(topic)?.[1];
    const numbers = [metadata?.sessions, metadata?.limit ?? metadata?.sessions_max];
    if (!name || !numbers.every(Number.isInteger)) return [];
    const process = (metadata.shared ? "shared" : "per session") + (metadata.failing ? ", failing" : "");
    return [[name, node, identity ?? "–", scope, numbers.join(" of "), process]];
  });
}

function topicLine({ topic, queue, metadata }) {
  return [topic, queue && `(queue ${queue})`, metadataText(metadata)].filter(Boolean).join("  ");
}

const workerLine = ({ pattern, slots }) => `${pattern}  (${plural(slots, "slot")})`;
