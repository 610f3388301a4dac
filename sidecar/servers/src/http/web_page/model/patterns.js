// Finds the patterns with wildcards that match a topic, without trying each of them.

/** A topic without `.` has its tokens between `:`. */
const separatorOf = (topic) => (topic.includes(".") ? "." : ":");
const tokensOf = (topic) => topic.split(separatorOf(topic));

export const hasWildcard = (topic) => tokensOf(topic).some((token) => token === "*" || token === ">");

export class PatternTree {
  /** A branch has the `entry` whose pattern ends there, and `next`, its branches by token. */
  #root = { next: new Map() };

  /** Entries have a `scope`, and a pattern in `topic`. */
  constructor(entries) {
    for (const entry of entries) {
      const tokens = tokensOf(entry.topic);
      // A pattern of one token matches topics with either separator.
      for (const separator of tokens.length > 1 ? separatorOf(entry.topic) : ".:") {
        let branch = this.#root;
        for (const token of [entry.scope, separator, ...tokens]) {
          if (!branch.next.has(token)) branch.next.set(token, { next: new Map() });
          branch = branch.next.get(token);
        }
        branch.entry = entry;
      }
    }
  }

  /** Returns the entries that match a topic without wildcards. */
  matching({ scope, topic }) {
    const start = this.#root.next.get(scope)?.next.get(separatorOf(topic));
    if (!start) return [];
    const rests = [];
    let branches = [start];
    for (const token of tokensOf(topic)) {
      rests.push(...branches.map(({ next }) => next.get(">")));
      branches = branches.flatMap(({ next }) => [next.get(token), next.get("*")]).filter(Boolean);
    }
    return [...rests, ...branches].map((branch) => branch?.entry).filter(Boolean);
  }
}
