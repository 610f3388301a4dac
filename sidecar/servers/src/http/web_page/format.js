// Numbers, times and names as the page shows them. An unknown value is a dash.

const orDash = (format) => (value) => (value == null ? "–" : format(value));
const numbers = (options) => new Intl.NumberFormat("en", options).format;
const short = numbers({ maximumSignificantDigits: 3 });
const clock = new Intl.DateTimeFormat("en", { timeStyle: "medium", hourCycle: "h23" });
const calendar = new Intl.DateTimeFormat("en", { dateStyle: "medium", timeStyle: "medium", hourCycle: "h23" });

export const count = orDash(numbers({ maximumFractionDigits: 0 }));
export const compact = orDash(numbers({ notation: "compact", maximumSignificantDigits: 3 }));
export const rate = orDash((value) => (value > 0 && value < 10 ? value.toFixed(1) : count(value)));
export const roundTrip = orDash((us) => `${short(us / 1000)} ms`);
export const time = (ms) => clock.format(ms);
export const dateAndTime = (ms) => calendar.format(ms);
export const plural = (number, noun) => `${count(number)} ${noun}${number === 1 ? "" : "s"}`;
export const metadataText = (metadata) => (Object.keys(metadata).length ? JSON.stringify(metadata) : "");
export const cut = (text, length) => (text.length > length ? `${text.slice(0, length - 1)}…` : text);

export const bytes = orDash((value) => {
  const power = Math.min(3, Math.floor(Math.log10(Math.max(value, 1)) / 3));
  return `${short(value / 1000 ** power)} ${["B", "kB", "MB", "GB"][power]}`;
});

export function duration(ms) {
  const seconds = Math.round(ms / 1000);
  if (seconds < 120) return `${seconds} s`;
  if (seconds < 7200) return `${Math.round(seconds / 60)} min`;
  if (seconds < 172_800) return `${Math.round(seconds / 3600)} h`;
  return `${count(seconds / 86_400)} days`;
}

/** Describes a schedule. Its interval is exact, unlike a `duration`. */
export function scheduleText({ name, every_ms, cron, zone }) {
  if (cron) return `${name}: ${cron} in ${zone}`;
  const [unit, ms] = Object.entries({ h: 3_600_000, min: 60_000, s: 1000, ms: 1 }).find(([, ms]) => every_ms % ms === 0);
  return `${name}: every ${count(every_ms / ms)} ${unit}`;
}

export function runsText({ last_outcome, failed_in_a_row, skipped }) {
  const failed = failed_in_a_row > 1 && `${count(failed_in_a_row)} failed in a row`;
  return [last_outcome && `last run ${last_outcome}`, failed, skipped > 0 && `${count(skipped)} skipped`].filter(Boolean).join(", ");
}

/** Compares names so that `n2` comes before `n10`. */
export const byName = new Intl.Collator("en", { numeric: true }).compare;

/** The sign, word and colour of each state of a node. The colour never stands alone. */
export const STATES = {
  live: { sign: "✓", text: "live", className: "good" },
  draining: { sign: "↓", text: "draining", className: "bad" },
  unreachable: { sign: "✕", text: "unreachable", className: "bad" },
  left: { sign: "–", text: "left", className: "muted" },
};

/** The sign and colour of each state of a job. */
export const JOB_STATES = {
  waiting: { sign: "○", className: "" },
  running: { sign: "●", className: "good" },
  failed: { sign: "✕", className: "bad" },
  expired: { sign: "✕", className: "bad" },
  cancelled: { sign: "–", className: "" },
  done: { sign: "✓", className: "good" },
};

/** The changes of jobs, each with the states in which the page offers it. */
export const JOB_ACTIONS = {
  cancel: { verb: "Cancel", past: "Cancelled", states: ["waiting", "running"] },
  retry: { verb: "Retry", past: "Retried", states: ["failed", "expired", "cancelled"] },
  delete: { verb: "Delete", past: "Deleted", states: Object.keys(JOB_STATES) },
};

/** Ids begin with the order of submission, so their ends differ most. Those of schedules end in zeros. */
export const shortJobId = (job) => (job.schedule ? `${job.id.slice(0, 8)}…` : `…${job.id.slice(-8)}`);
