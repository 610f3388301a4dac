// The view of the cluster: totals, the graph, nodes, plots, and the links of one node.

import { byId, element, fillTable, place, resize, setText } from "../dom.js";
import { STATES, byName, bytes, compact, count, duration, rate, roundTrip } from "../format.js";
import { isUp, sum } from "../model/history.js";
import { renderGraph } from "./graph.js";
import { renderIncidents } from "./incident_list.js";
import { Plot } from "./plot.js";

/** A certificate that ends sooner gets a warning, unless it renews itself. */
const SOON_MS = 7 * 86_400_000;
const AUTHORITY_SOON_MS = 30 * 86_400_000;

export class ClusterView {
  #plots = [
    plot("Messages a second", { delivered: "delivered", published: "published" }, compact),
    plot("Drops and gaps", { dropped: "dropped messages", gaps: "gaps" }, compact),
    plot("Round trip of links", { medianTrip: "median", longestTrip: "longest" }, roundTrip),
  ];
  #wanted;
  #selected;
  #matching = [];

  open([node]) {
    this.#wanted = node;
  }

  close() {}

  move(steps) {
    const at = this.#matching.findIndex(({ node }) => node === this.#selected);
    const next = this.#matching[Math.max(0, at + steps)];
    if (next) location.replace(place("cluster", next.node));
  }

  enter() {
    if (this.#matching.length) location.hash = place("cluster", this.#matching[0].node);
  }

  render(model, query) {
    const { overview } = model;
    const nodes = overview.nodes.toSorted((a, b) => byName(a.node, b.node));
    const named = (name) => nodes.find(({ node }) => node === name);
    const selected = named(this.#wanted) ?? named(overview.node);
    const text = (node) => `${node.node} ${node.addr ?? ""} ${node.state} ${node.metrics?.version ?? ""}`;
    this.#selected = selected.node;
    this.#matching = nodes.filter((node) => text(node).includes(query.toLowerCase()));

    renderTotals(model);
    renderIncidents(model);
    const rows = this.#matching.map((node) => nodeCells(node, overview));
    fillTable(byId("nodes"), rows, this.#matching.indexOf(selected));
    renderGraph(model, nodes, selected.node, this.#matching);
    renderLinks(model, selected);
    for (const one of this.#plots) one.render(model);
  }
}

function plot(title, labels, format) {
  const lines = Object.entries(labels).map(([field, label]) => ({ label, value: (sample) => sample[field] }));
  return new Plot(byId("plots").appendChild(element("section", "card")), title, lines, format);
}

function renderTotals({ overview, history: { samples }, memberships }) {
  const members = overview.nodes.filter(({ state }) => state !== "left");
  const known = (value) => count(memberships.isKnown ? value : null);
  const tiles = [
    ["Nodes up", `${members.filter(isUp).length} of ${members.length}`],
    ["Topics", known(memberships.topics.size)],
    ["Members", known(memberships.count)],
    ["Published/s", rate(samples.at(-1).published)],
    ["Delivered/s", rate(samples.at(-1).delivered)],
    [`Dropped in ${duration(samples.at(-1).time - samples[0].time)}`, count(sum(samples.map((one) => one.dropped ?? 0)))],
  ];
  const list = byId("totals");
  resize(list, tiles.length, () => element("div", "", element("dt"), element("dd")));
  tiles.forEach((texts, index) => texts.forEach((text, part) => setText(list.children[index].children[part], text)));
}

function nodeCells(node, overview) {
  const { sign, text, className } = STATES[node.state];
  const { metrics } = node;
  const silent = isUp(node) && !node.reported ? ", no report" : "";
  const limits = reachedLimits(metrics);
  const dropped = metrics && sum(Object.values(metrics.dropped));
  return [
    { text: node.node, href: place("cluster", node.node), title: node.addr ?? "" },
    {
      text: `${sign} ${text}${node.node === overview.node ? ", this node" : silent}${limits ? ", ▲ at a limit" : ""}`,
      className: limits ? "bad" : className,
      title: limits,
    },
    metrics?.version ?? "–",
    certificateCell(metrics, overview.unix_ms),
    count(metrics?.clients),
    { text: count(metrics?.jobs_lacking_copies), className: metrics?.jobs_lacking_copies ? "bad" : "" },
    rate(metrics?.published_per_s),
    rate(metrics?.delivered_per_s),
    { text: count(dropped), className: dropped ? "bad" : "", title: dropReasons(metrics) },
  ];
}

function certificateCell(metrics, now) {
  const { certificate_end_unix_ms: end, renewal, authority } = metrics ?? {};
  if (end == null) return "–";
  const when = (time) => (time > now ? `in ${duration(time - now)}` : "expired");
  const authorityEnd = authority ? authority.not_after_unix * 1000 : Infinity;
  const warnings = [
    renewal?.problem && "renewal fails",
    authorityEnd - now < AUTHORITY_SOON_MS && `authority ${when(authorityEnd)}`,
  ].filter(Boolean);
  const title = new Date(end).toUTCString();
  const text = [when(end), ...warnings].join(", ");
  const isBad = warnings.length > 0 || end - now < (renewal ? 0 : SOON_MS);
  return isBad ? { text: `▲ ${text}`, className: "bad", title } : { text, title };
}

function reachedLimits(metrics) {
  return (metrics?.reached_limits ?? []).map(({ problem, remedy }) => `${problem}: ${remedy}`).join(" · ");
}

function dropReasons(metrics) {
  return Object.entries(metrics?.dropped ?? {}).map(([reason, number]) => `${reason}: ${count(number)}`).join(", ");
}

function renderLinks({ overview, history }, { node, addr, metrics, reported }) {
  const facts = [
    addr,
    metrics && `${bytes(metrics.waiting_bytes)} waiting`,
    dropReasons(metrics) && `dropped for ${dropReasons(metrics)}`,
    metrics?.renewal?.problem && `renewal fails: ${metrics.renewal.problem}`,
    reachedLimits(metrics),
    !reported && "this node does not report",
  ];
  setText(byId("selected-node"), node);
  setText(byId("node-facts"), facts.filter(Boolean).join(" · "));
  const incoming = new Map(overview.links.filter(({ to }) => to === node).map((link) => [link.from, link]));
  const links = overview.links.filter(({ from }) => from === node).sort((a, b) => byName(a.to, b.to));
  const rows = links.map((link) => [
    { text: link.to, href: place("cluster", link.to) },
    linkState(link, history),
    roundTrip(link.round_trip_us),
    rate(link.sent_per_s),
    rate(incoming.get(link.to)?.sent_per_s),
    bytes(link.queued_bytes),
    count(link.lost),
    count(link.gaps),
  ]);
  fillTable(byId("links"), rows);
}

function linkState(link, history) {
  if (link.missing_s != null) return { text: `✕ no link for ${duration(link.missing_s * 1000)}`, className: "bad" };
  if (link.round_trip_us === null) return { text: "✕ down", className: "bad" };
  if (history.isLosing(link.from, link.to)) return { text: "▲ losing messages", className: "bad" };
  return { text: `✓ ${link.detour ?? "direct"}`, className: "good" };
}
