// The last minutes of overviews, as the values that plots show.

export const SPAN_MS = 300_000;
/** For how long a link counts as losing messages. */
const LOSING_MS = 10_000;
/** A longer pause between two overviews interrupts the lines of plots. */
const PAUSE_MAX_MS = 5_000;

export const topicKey = ({ scope, topic }) => `${scope} ${topic}`;
export const linkKey = (from, to) => `${from} ${to}`;
export const isUp = (node) => node.state === "live" || node.state === "draining";
export const sum = (values) => values.reduce((all, value) => all + value, 0);

export class History {
  /** Oldest first. `dropped` and `gaps` are those since the sample before. */
  samples = [];
  /** For each node, its incarnation and the counters that it reported last. */
  #totals = new Map();
  #lostAt = new Map();

  add(overview, now) {
    const last = this.samples.at(-1);
    if (last && now - last.time > PAUSE_MAX_MS) this.samples.push({ time: last.time + 1000 });
    const metrics = overview.nodes.flatMap((node) => node.metrics ?? []);
    const total = (field) => (overview.has_rates && metrics.length ? sum(metrics.map((one) => one[field])) : null);
    const trips = overview.links.flatMap((link) => link.round_trip_us ?? []).sort((a, b) => a - b);
    this.samples.push({
      time: now,
      published: total("published_per_s"),
      delivered: total("delivered_per_s"),
      medianTrip: trips[trips.length >> 1],
      longestTrip: trips.at(-1),
      rates: overview.has_rates ? new Map(overview.topics.map((one) => [topicKey(one), one.messages_per_s])) : null,
      ...this.#losses(overview, now),
    });
    while (this.samples[0].time < now - SPAN_MS) this.samples.shift();
  }

  isLosing(from, to) {
    return this.samples.at(-1).time - this.#lostAt.get(linkKey(from, to)) < LOSING_MS;
  }

  /** A node that was unreachable brings the losses of that time along when it reports again. */
  #losses(overview, now) {
    const known = new Map(overview.nodes.map(({ node, incarnation }) => {
      const old = this.#totals.get(node);
      return [node, old?.incarnation === incarnation ? old : { incarnation, counters: new Map() }];
    }));
    this.#totals = known;
    const growth = (node, name, total) => {
      const { counters } = known.get(node);
      const before = counters.get(name) ?? total;
      counters.set(name, total);
      return Math.max(0, total - before);
    };
    let [lost, gaps] = [0, 0];
    for (const link of overview.links) {
      const more = growth(link.from, `lost ${link.to}`, link.lost);
      if (more > 0) this.#lostAt.set(linkKey(link.from, link.to), now);
      lost += more;
      gaps += growth(link.from, `gaps ${link.to}`, link.gaps);
    }
    for (const [link, at] of this.#lostAt) if (now - at > LOSING_MS) this.#lostAt.delete(link);
    const measured = overview.nodes.filter((node) => node.metrics);
    const drops = measured.map(({ node, metrics }) => growth(node, "dropped", sum(Object.values(metrics.dropped))));
    return { lost, gaps, dropped: measured.length ? sum(drops) : lost };
  }
}
