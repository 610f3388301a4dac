// The selected job, with the buttons that run, cancel, retry and delete it.

import { address, get, post } from "../api.js";
import { byId, element, resize, setText } from "../dom.js";
import { count, cut, dateAndTime, JOB_ACTIONS, JOB_STATES, runsText, scheduleText } from "../format.js";

/** The page shows the beginning of a longer payload or result. */
const TEXT_MAX = 20_000;

export class JobDetail {
  #id = "";
  #job;
  /** Why the job could not be loaded, and why the last change was refused. */
  #problem = "";
  #refusal = "";
  #onChange;

  /** Calls `onChange(isDeleted)` when the node has answered a change. */
  constructor(onChange) {
    this.#onChange = onChange;
    for (const action of ["run", ...Object.keys(JOB_ACTIONS)]) byId(`${action}-job`).addEventListener("click", () => this.#change(action));
  }

  open(id) {
    if (id !== this.#id) [this.#id, this.#job, this.#problem, this.#refusal] = [id, undefined, "", ""];
  }

  async load(signal) {
    // A job that is done never changes again.
    if (!this.#id || this.#job?.state === "done") return;
    try {
      const job = await get(address(["jobs", this.#id]), signal);
      if (!signal.aborted) [this.#job, this.#problem] = [job, ""];
    } catch (error) {
      if (!signal.aborted) this.#problem = error.message;
    }
  }

  render() {
    const job = this.#job;
    byId("no-job").hidden = Boolean(this.#id);
    byId("job").hidden = !this.#id;
    setText(byId("job-id"), this.#id);
    const problem = this.#refusal || this.#problem;
    setText(byId("job-refusal"), problem && `✕ ${problem}`);
    for (const [action, { states }] of Object.entries(JOB_ACTIONS)) byId(`${action}-job`).hidden = !states.includes(job?.state);
    byId("run-job").hidden = !(job?.due_ms || (job?.schedule && job.state === "cancelled"));
    const facts = job ? factsOf(job).filter(([, value]) => value) : [];
    const list = byId("job-facts");
    resize(list, facts.length, () => element("div", "", element("dt", "muted"), element("dd")));
    facts.forEach((texts, row) => texts.forEach((text, column) => setText(list.children[row].children[column], text)));
    const content = job?.result ?? job?.payload;
    byId("job-content").hidden = content === undefined;
    const isBinary = content?.base64 !== undefined;
    setText(byId("job-content-kind"), `${job?.result === undefined ? "Payload" : "Result"}${isBinary ? ", in base64" : ""}`);
    setText(byId("job-text"), cut(content?.base64 ?? content ?? "", TEXT_MAX));
  }

  async #change(action) {
    const id = this.#id;
    if (action === "delete" && !confirm(`Delete job ${id}? This cannot be undone.`)) return;
    const refusal = await post(address(["jobs", id, action])).then(() => "", ({ message }) => message);
    // The user may have left the job, or the whole view.
    if (id !== this.#id) return;
    this.#refusal = refusal;
    this.#onChange(action === "delete" && !refusal);
  }
}

function factsOf(job) {
  const { identity, role, agent, node } = job.sender;
  const words = (...parts) => parts.filter(Boolean).join(" ");
  return [
    ["Topic", job.topic],
    ["State", `${JOB_STATES[job.state].sign} ${job.state} since ${dateAndTime(job.changed_ms)}`],
    ["Schedule", job.schedule && scheduleText(job.schedule)],
    [job.schedule ? "Next run" : "Due", job.due_ms && dateAndTime(job.due_ms)],
    ["Runs", job.runs && runsText(job.runs)],
    ["Warning", job.runs?.warnings.join("\n")],
    ["Run of", job.run_of],
    ["Serial key", job.serial],
    ["Waits for", job.waits_for],
    ["Attempt", job.attempt > 0 && count(job.attempt)],
    ["Worker", job.worker_node && words(job.worker, `on ${job.worker_node}`)],
    ["Progress", job.progress],
    ["Last error", job.last_error],
    ["Sender", words(identity, role && `(${role})`, node && `on ${node}`)],
    ["Calls itself", agent],
    ["Submitted", dateAndTime(job.submitted_ms)],
    ["Expires", job.expires_ms && dateAndTime(job.expires_ms)],
    ["Stored on", job.holders.map((holder) => (holder === job.owner ? `${holder} (owner)` : holder)).join(", ")],
    ["Headers", cut((job.headers ?? []).map(([name, value]) => `${name}: ${value}`).join("\n"), TEXT_MAX)],
  ];
}
