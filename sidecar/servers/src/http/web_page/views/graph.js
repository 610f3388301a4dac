// Nodes on a ring with their links. Nodes that are not up stand apart, beyond a line.

import { byId, place, resize, setText, shape } from "../dom.js";
import { STATES, cut, rate, roundTrip } from "../format.js";
import { isUp, linkKey } from "../model/history.js";

/** Beyond this, only the selected node has a label and healthy links. */
const DETAILED_MAX = 24;
const APART_WIDTH = 104;

const graph = byId("graph");
const [lines, labels, discs] = [0, 1, 2].map(() => graph.appendChild(shape("g", {})));

/** `matching` are the nodes that the search has found. */
export function renderGraph({ overview, history }, nodes, selected, matching) {
  const { width, height } = graph.getBoundingClientRect();
  const [up, apart] = [nodes.filter(isUp), nodes.filter((node) => !isUp(node))];
  const ringWidth = width - (apart.length ? APART_WIDTH : 0);
  const spots = new Map([...ring(up, ringWidth, height, apart.length > 0), ...column(apart, width - APART_WIDTH / 2, height)]);
  const isDetailed = nodes.length <= DETAILED_MAX;

  const edges = edgesOf(overview, history, selected).filter((edge) => spots.has(edge.a) && spots.has(edge.b));
  const shown = edges.filter((edge) => isDetailed || edge.isSelected || edge.state !== "up");
  const busiest = Math.max(10, ...shown.map((edge) => edge.traffic));
  lines.replaceChildren(...shown.map((edge) => line(edge, spots, busiest)));
  if (apart.length) lines.append(shape("path", { class: "border", d: `M${ringWidth} 8V${height - 8}` }));
  const labelled = up.length <= 12 ? shown.filter((edge) => edge.isSelected && edge.trip != null) : [];
  labels.replaceChildren(...labelled.map((edge) => label(edge, spots, selected)));

  resize(discs, nodes.length, () => shape("a", {}));
  nodes.forEach((node, index) => {
    const [disc, isSelected] = [discs.children[index], node.node === selected];
    const classes = [node.state, isSelected && "selected", !matching.includes(node) && "faded"];
    disc.setAttribute("class", `node ${classes.filter(Boolean).join(" ")}`);
    disc.setAttribute("href", place("cluster", node.node));
    drawNode(disc, node, spots.get(node.node), isDetailed || isSelected, isDetailed ? 13 : 5);
  });
}

/** Returns each name with its position, and the side (-1 or 1) on which its label is. */
function ring(nodes, width, height, hasColumn) {
  // Two nodes are side by side, unless a link to the column would then run along the link between them.
  const turn = nodes.length === 2 && !hasColumn ? Math.PI / 2 : 0;
  const [across, down] = nodes.length > 1 ? [Math.min(width / 2 - 36, 0.62 * height), height / 2 - 50] : [0, 0];
  return nodes.map(({ node }, index) => {
    const angle = 2 * Math.PI * (index / nodes.length) - turn;
    const [x, y] = [width / 2 + across * Math.sin(angle), height / 2 - down * Math.cos(angle)];
    return [node, { x, y, side: y < height / 2 - 1 ? -1 : 1 }];
  });
}

function column(nodes, x, height) {
  const step = Math.min(84, (height - 30) / nodes.length);
  const top = height / 2 - 12 - (step * (nodes.length - 1)) / 2;
  return nodes.map(({ node }, index) => [node, { x, y: top + index * step, side: 1 }]);
}

/** Merges the two directions of each link. A node that is away keeps one link, to this node. */
function edgesOf(overview, history, selected) {
  const edges = new Map();
  const edgeOf = (from, to) => {
    const [a, b] = [from, to].sort();
    const key = linkKey(a, b);
    if (!edges.has(key)) edges.set(key, { a, b, state: "up", traffic: 0, isSelected: [a, b].includes(selected) });
    return edges.get(key);
  };
  const up = new Set(overview.nodes.filter(isUp).map(({ node }) => node));
  for (const link of overview.links.filter(({ to }) => up.has(to))) {
    const edge = edgeOf(link.from, link.to);
    edge.detour ??= link.detour;
    edge.traffic += link.sent_per_s ?? 0;
    if (link.from === selected || edge.trip == null) edge.trip = link.round_trip_us;
    if (link.round_trip_us === null) edge.state = "down";
    else if (edge.state === "up" && history.isLosing(link.from, link.to)) edge.state = "losing";
  }
  for (const { node, state } of overview.nodes) {
    if (state === "unreachable") edgeOf(overview.node, node).state = "down";
  }
  return [...edges.values()].sort((a, b) => a.isSelected - b.isSelected);
}

function line({ a, b, state, traffic, trip, detour, isSelected }, spots, busiest) {
  const [from, to] = [spots.get(a), spots.get(b)];
  const facts = state === "down" ? "down" : `${roundTrip(trip)}, ${rate(traffic)} messages/s, ${detour ?? "direct"}`;
  const attributes = {
    class: `edge ${state}${isSelected ? " selected" : ""}`,
    d: `M${from.x} ${from.y}L${to.x} ${to.y}`,
    "stroke-width": (state === "up" ? 1 : 1.75) + 4 * (traffic / busiest),
  };
  return shape("path", attributes, shape("title", {}, `${a} – ${b}: ${facts}`));
}

function label({ a, b, trip }, spots, selected) {
  const [from, to] = (a === selected ? [a, b] : [b, a]).map((node) => spots.get(node));
  const along = (axis) => from[axis] + 0.62 * (to[axis] - from[axis]);
  return shape("text", { class: "trip", x: along("x"), y: along("y") }, roundTrip(trip));
}

function drawNode(disc, node, { x, y, side }, hasLabel, radius) {
  const { sign, text } = STATES[node.state];
  const detail = node.state === "live" && node.metrics ? `${rate(node.metrics.published_per_s)}/s` : text;
  const top = side < 0 ? y - radius - 25 : y + radius + 13;
  // The elements stay, because a click is lost if its target is replaced under the pointer.
  if (!disc.firstChild) disc.append(...["title", "circle", "text", "text", "text"].map((tag) => shape(tag, {})));
  const parts = [
    [{}, `${node.node}: ${text}`],
    [{ cx: x, cy: y, r: radius }, ""],
    [{ class: "sign", x, y }, radius > 10 ? sign : ""],
    [{ class: "title", x, y: top }, hasLabel ? cut(node.node, 14) : ""],
    [{ class: "detail", x, y: top + 14 }, hasLabel ? detail : ""],
  ];
  parts.forEach(([attributes, content], index) => {
    for (const [name, value] of Object.entries(attributes)) disc.children[index].setAttribute(name, value);
    setText(disc.children[index], content);
  });
}
