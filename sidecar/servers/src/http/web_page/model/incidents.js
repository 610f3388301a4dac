// The times in which nodes were unreachable, and what had changed when they came back.

import { sum } from "./history.js";

const INCIDENTS_MAX = 10;
/** Nodes that go down within this time belong to one incident. */
const TOGETHER_MS = 10_000;
/** The time in which members and reports of losses still arrive after the last node is back. */
const SETTLE_MS = 10_000;
/** The time before an incident in which its first messages get lost. */
const LEAD_MS = 3_000;

export class Incidents {
  /**
   * Newest first. `nodes` maps names to `{incarnation, before, isBack, hasRestarted}`. `before` has
   * the node's former members, unless the page was opened during the incident.
   */
  all = [];

  nodeDown(name, incarnation, before) {
    const now = Date.now();
    if (this.all.some(({ nodes }) => nodes.get(name)?.isBack === false)) return;
    let incident = this.all[0];
    if (!incident || incident.ended || now - incident.began > TOGETHER_MS) {
      incident = { began: now, counted: now - LEAD_MS, nodes: new Map(), lost: 0, gaps: 0, isBeginKnown: !!before };
      this.all = [incident, ...this.all].slice(0, INCIDENTS_MAX);
    }
    incident.nodes.set(name, { incarnation, before, isBack: false });
  }

  nodeUp(name, incarnation) {
    for (const incident of this.all) {
      const node = incident.nodes.get(name);
      if (node?.isBack !== false) continue;
      Object.assign(node, { isBack: true, hasRestarted: node.incarnation !== incarnation });
      if ([...incident.nodes.values()].every((one) => one.isBack)) incident.ended = Date.now();
    }
  }

  /** Adds the newest losses to open incidents, and compares the members of those that have ended. */
  update(history, memberships, now) {
    for (const incident of this.all.filter((one) => !one.isSettled)) {
      const samples = history.samples.filter((sample) => sample.time > incident.counted);
      incident.lost += sum(samples.map((sample) => sample.lost ?? 0));
      incident.gaps += sum(samples.map((sample) => sample.gaps ?? 0));
      incident.counted = now;
      if (!incident.ended) continue;
      incident.difference = difference(incident.nodes, memberships);
      incident.isSettled = now - incident.ended > SETTLE_MS;
      if (incident.isSettled) for (const node of incident.nodes.values()) node.before = null;
    }
  }
}

function difference(nodes, memberships) {
  const result = { returned: 0, joined: { count: 0, examples: [] }, left: { count: 0, examples: [] } };
  const note = (change, membership) => {
    if (++change.count <= 4) change.examples.push(membership);
  };
  for (const [name, { before }] of nodes) {
    const after = memberships.membersOf(name);
    for (const [id, membership] of after) {
      if (before && !before.has(id)) note(result.joined, membership);
      else result.returned += 1;
    }
    for (const [id, membership] of before ?? []) if (!after.has(id)) note(result.left, membership);
  }
  return result;
}
