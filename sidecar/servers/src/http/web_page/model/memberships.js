// The live nodes and their members, as `/v1/watch` reports them.

import { topicKey } from "./history.js";
import { PatternTree, hasWildcard } from "./patterns.js";

export const MEMBERS_MAX = 250_000;
/** Members that leave within this time before their node goes down have gone with it. */
const TOGETHER_MS = 700;

export class Memberships {
  /** `{scope, topic, members}` by scope and topic. */
  topics = new Map();
  count = 0;
  /** Grows whenever a topic appears or disappears. */
  version = 0;
  /** False until the first snapshot has arrived in full. */
  isKnown = false;
  /** By name: `{incarnation, members, gone, goneAt}`. Both lists map ids to memberships. */
  #nodes = new Map();
  /** While a snapshot arrives: the nodes as they were before it. */
  #former = null;
  #listener;
  /** Those of `topics` that have wildcards. The tree is built again when it is needed after a change. */
  #patterns = new Set();
  #tree = null;

  /** `listener` has `nodeDown(name, incarnation, members)` and `nodeUp(name, incarnation)`. */
  constructor(listener) {
    this.#listener = listener;
  }

  membersOf(node) {
    return this.#nodes.get(node)?.members ?? new Map();
  }

  /** Counts the members of an entry like those in `topics`. For a topic, that includes matching patterns. */
  audienceOf(entry) {
    if (this.#patterns.has(entry)) return entry.members;
    this.#tree ??= new PatternTree(this.#patterns);
    return this.#tree.matching(entry).reduce((sum, { members }) => sum + members, entry.members);
  }

  apply(event, now) {
    switch (event.event) {
      case "snapshot":
        return this.#snapshot(event);
      case "node-up":
        return this.#up(event);
      case "node-down":
        return this.#down(event, now);
      case "joined":
        return this.#join(event);
      case "left":
        return this.#leave(event, now);
    }
  }

  #snapshot({ nodes, members, more }) {
    // Only the first part has nodes.
    if (nodes.length > 0) {
      this.#former ??= this.#nodes;
      [this.#nodes, this.topics, this.count] = [new Map(), new Map(), 0];
      this.#patterns.clear();
      this.#tree = null;
      this.version += 1;
      for (const node of nodes) this.#add(node);
    }
    for (const member of members) this.#join(member);
    if (more) return;
    // Nodes may have come and gone while the page had no connection.
    for (const [name, { incarnation, members }] of this.#former) {
      if (!this.#nodes.has(name)) this.#listener.nodeDown(name, incarnation, members);
    }
    for (const [name, { incarnation }] of this.#nodes) this.#listener.nodeUp(name, incarnation);
    [this.#former, this.isKnown] = [null, true];
  }

  #add({ node, incarnation }) {
    this.#nodes.set(node, { incarnation, members: new Map(), gone: new Map(), goneAt: 0 });
  }

  #up(event) {
    this.#add(event);
    this.#listener.nodeUp(event.node, event.incarnation);
  }

  #down({ node, incarnation, left }, now) {
    const { gone, goneAt } = this.#nodes.get(node);
    this.#nodes.delete(node);
    if (!left) this.#listener.nodeDown(node, incarnation, now - goneAt > TOGETHER_MS ? new Map() : gone);
  }

  #join({ scope, topic, node, member, agent }) {
    // These members stand for places in the line for a claim and for names of streams, and receive no messages.
    if (/^\$TIDINGS\.(line|named|stream)\./.test(topic)) return;
    const key = topicKey({ scope, topic });
    if (!this.topics.has(key)) {
      this.topics.set(key, { key, scope, topic, members: 0 });
      this.version += 1;
      if (hasWildcard(topic)) {
        this.#patterns.add(this.topics.get(key));
        this.#tree = null;
      }
    }
    const entry = this.topics.get(key);
    entry.members += 1;
    this.count += 1;
    this.#nodes.get(node).members.set(member, { entry, node, agent });
  }

  #leave({ node, member }, now) {
    const host = this.#nodes.get(node);
    const membership = host.members.get(member);
    if (!host.members.delete(member)) return;
    if (now - host.goneAt > TOGETHER_MS || host.gone.size > MEMBERS_MAX) host.gone.clear();
    host.gone.set(member, membership);
    host.goneAt = now;
    this.count -= 1;
    membership.entry.members -= 1;
    if (membership.entry.members === 0) {
      this.topics.delete(membership.entry.key);
      this.version += 1;
      if (this.#patterns.delete(membership.entry)) this.#tree = null;
    }
  }
}
