// The buttons that cancel, retry or delete all jobs of the selected topic and state.

import { address, post } from "../api.js";
import { byId, setText } from "../dom.js";
import { count, cut, JOB_ACTIONS, plural } from "../format.js";

export class JobChanges {
  #filter = {};
  #isBusy = false;
  #onChange;

  /** Calls `onChange` when the node has answered a change. */
  constructor(onChange) {
    this.#onChange = onChange;
    for (const action of Object.keys(JOB_ACTIONS)) byId(`${action}-jobs`).addEventListener("click", () => this.#run(action));
  }

  /** Without a state there are no buttons, because a change would not take the jobs that the list shows. */
  open(topic, state) {
    this.#filter = { topic: topic || ">", state };
    for (const [action, { states }] of Object.entries(JOB_ACTIONS)) byId(`${action}-jobs`).hidden = !states.includes(state);
    byId("keep-schedules").parentElement.hidden = !["waiting", "cancelled", "failed"].includes(state);
    if (!this.#isBusy) say("");
  }

  async #run(action) {
    this.#setBusy(true);
    const filter = { ...this.#filter, keep_schedules: byId("keep-schedules").checked };
    say(await confirmAndChange(action, filter).catch(({ message }) => `✕ ${message}`));
    this.#setBusy(false);
    this.#onChange();
  }

  #setBusy(isBusy) {
    this.#isBusy = isBusy;
    for (const action of Object.keys(JOB_ACTIONS)) byId(`${action}-jobs`).disabled = isBusy;
  }
}

const say = (text) => setText(byId("job-changes"), text);

function schedules({ schedule_count, schedules = [] }) {
  const names = cut(schedules.map(({ name, topic }) => `${name} on ${topic}`).join(", "), 500);
  return schedule_count ? ` That includes ${plural(schedule_count, "schedule")}: ${names}.` : "";
}

/** Returns the outcome in words. */
async function confirmAndChange(action, filter) {
  const { verb, past } = JOB_ACTIONS[action];
  const jobs = (changes) => `${plural(changes.count, `${filter.state} job`)} on ${filter.topic === ">" ? "all topics" : filter.topic}`;
  say("Counting …");
  let changes = await post(address(["jobs", action], { ...filter, dry_run: true }));
  if (changes.count > 0) {
    if (!confirm(`${verb} ${jobs(changes)}?${schedules(changes)}`)) return "";
    say(`Changing ${jobs(changes)} … This goes on if you leave the page.`);
    changes = await post(address(["jobs", action], filter));
  }
  const skipped = changes.skipped > 0 ? ` Skipped ${count(changes.skipped)}: not permitted, changed meanwhile or unreachable.` : "";
  const silent = changes.unanswered.length > 0 ? ` No answer from ${changes.unanswered.join(", ")}.` : "";
  return `${past} ${jobs(changes)}.${schedules(changes)}${skipped}${silent}`;
}
