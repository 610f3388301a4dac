// Tells of limits, of missing links, of nodes that are unreachable, and of the difference that their return has made.

import { byId, element, place } from "../dom.js";
import { byName, count, cut, duration, plural, time } from "../format.js";
import { sum } from "../model/history.js";

const SHOWN_MAX = 3;
const NAMES_MAX = 8;

export function renderIncidents({ incidents, overview }) {
  const list = byId("incidents");
  const cards = incidents.all.slice(0, SHOWN_MAX).map((incident) => card(incident, overview));
  const missing = overview.links.filter((link) => link.missing_s != null);
  if (missing.length) cards.unshift(missingLinksCard(missing));
  const limited = overview.nodes.filter((node) => node.metrics?.reached_limits?.length);
  if (limited.length) cards.unshift(limitCard(limited));
  // Screen readers announce each replacement.
  if (list.textContent !== cards.map((one) => one.textContent).join("")) list.replaceChildren(...cards);
}

function limitCard(nodes) {
  const [{ node, metrics }] = nodes;
  const [{ problem, remedy }] = metrics.reached_limits;
  const text = `${node} has reported in the last five minutes that ${problem}. To fix it, ${remedy}.`;
  return frame("bad", `▲ ${plural(nodes.length, "node")} at a limit`, text);
}

function missingLinksCard(links) {
  const pairs = new Set(links.map(({ from, to }) => [from, to].sort(byName).join(" – ")));
  const text =
    `No link between the live nodes ${names([...pairs].map((pair) => [pair]))}, so their messages wait. ` +
    "Probably a firewall blocks UDP, or both are behind NAT. “tidings nodes” on either one says more.";
  return frame("bad", `✕ ${plural(pairs.size, "link")} missing`, text);
}

function card(incident, overview) {
  const { began, ended, nodes, difference, isBeginKnown } = incident;
  if (!difference) {
    const away = [...nodes].filter(([, node]) => !node.isBack || ended);
    const members = sum(away.map(([, node]) => node.before?.size ?? 0));
    const when = isBeginKnown ? `and ${plural(members, "member")} there at ${time(began)}` : "before this page opened";
    const isAtLimit = overview.nodes.find(({ node }) => node === overview.node)?.metrics?.reached_limits?.length;
    const causes = isAtLimit ? "the limit above, a partition" : "a partition";
    const text = `${overview.node} lost ${names(away)} ${when}. The cause is ${causes} or a crash.`;
    return frame("bad", `✕ ${plural(away.length, "node")} unreachable`, text);
  }
  const restarted = [...nodes].filter(([, node]) => node.hasRestarted);
  const what = restarted.length === nodes.size ? "Back from a restart" : "Partition healed";
  const title = `✓ ${what}${isBeginKnown ? ` after ${duration(ended - began)}` : ""}`;
  const restarts = restarted.length > 0 && restarted.length < nodes.size ? ` ${names(restarted)} restarted.` : "";
  const changes = isBeginKnown
    ? [change("+", difference.joined, "joined there meanwhile"), change("−", difference.left, "left there meanwhile")]
    : [];
  const facts = [
    fact(count(difference.returned), "members are back"),
    ...changes,
    fact(count(incident.lost), `messages lost on links, ${plural(incident.gaps, "gap")} of unknown size`),
  ];
  const text = `${names([...nodes])} came back at ${time(ended)}.${restarts}`;
  return frame("good", title, text, element("div", "facts", ...facts));
}

function frame(className, title, text, ...rest) {
  const heading = element("h2", "", element("span", className, title), " ", element("small", "", text));
  return element("article", `card incident ${className}-edge`, heading, ...rest);
}

const fact = (number, text, ...rest) => element("div", "", element("b", "", number), ` ${text}`, ...rest);

function change(sign, { count: number, examples }, text) {
  const items = examples.map(({ entry, node, agent }) => {
    const link = element("a", "name", cut(entry.topic, 60));
    link.href = place("topics", entry.scope, entry.topic);
    return element("li", "", link, element("span", "muted", ` ${agent ? `${cut(agent, 30)} ` : ""}on ${node}`));
  });
  if (number > items.length) items.push(element("li", "muted", `and ${count(number - items.length)} more`));
  return fact(`${number ? sign : ""}${count(number)}`, text, element("ul", "", ...items));
}

function names(nodes) {
  const all = nodes.map(([name]) => name).sort(byName);
  const more = all.length > NAMES_MAX ? ` and ${all.length - NAMES_MAX} more` : "";
  return all.slice(0, NAMES_MAX).join(", ") + more;
}
