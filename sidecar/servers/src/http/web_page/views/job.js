// The selected job, with its output, its children and the buttons that run, cancel, retry and delete it.

import { address, follow, get, post } from "../api.js";
import { byId, element, fillTable, place, resize, setText } from "../dom.js";
import { count, cut, dateAndTime, JOB_ACTIONS, JOB_STATES, runsText, scheduleText, shortJobId } from "../format.js";

/** The page shows the beginning of a longer payload or result, and the end of a longer output. */
const TEXT_MAX = 20_000;
const CHILDREN_MAX = 50;

export class JobDetail {
  #id = "";
  #job;
  /** Why the job could not be loaded, and why the last change was refused. */
  #problem = "";
  #refusal = "";
  #children;
  #output = "";
  #following;
  #onChange;
  #render;

  /** Calls `onChange(isDeleted)` when the node has answered a change. */
  constructor(onChange, render) {
    this.#render = render;
    this.#onChange = onChange;
    for (const action of ["run", ...Object.keys(JOB_ACTIONS)]) byId(`${action}-job`).addEventListener("click", () => this.#change(action));
  }

  open(id) {
    if (id === this.#id) return;
    this.#id = id;
    this.#job = this.#children = undefined;
    this.#problem = this.#refusal = this.#output = "";
    this.#following?.abort();
    this.#following = undefined;
  }

  async load(signal) {
    if (!this.#id) return;
    try {
      const [job, children] = await Promise.all([
        // A job that is done never changes again, but its children do.
        this.#job?.state === "done" ? this.#job : get(address(["jobs", this.#id]), signal),
        get(address(["jobs"], { parent: this.#id, limit: CHILDREN_MAX }), signal),
      ]);
      if (signal.aborted) return;
      if (job.attempt !== this.#job?.attempt && !job.schedule) this.#followOutput();
      this.#job = job;
      this.#children = children;
      this.#problem = "";
    } catch (error) {
      if (!signal.aborted) this.#problem = error.message;
    }
  }

  #followOutput() {
    this.#following?.abort();
    const following = (this.#following = new AbortController());
    const onEvent = (name, data) => {
      if (name === "attempt") this.#output = "";
      else if (name === "message") this.#output = (this.#output + data).slice(-TEXT_MAX);
      else if (name === "binary") this.#output += "\ufffd";
      else if (name === "end" || name === "error") following.abort();
      this.#render();
    };
    follow(address(["jobs", this.#id, "output"]), { signal: following.signal, onEvent, onProblem: () => {} });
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
    this.#renderTexts();
    const { jobs = [], next } = this.#children ?? {};
    byId("job-children").hidden = jobs.length === 0;
    fillTable(byId("job-child-list"), jobs.map(childCells));
    setText(byId("more-job-children"), next ? `There may be more: tidings job list --parent ${this.#id}` : "");
  }

  #renderTexts() {
    const { traceback, payload, payload_start, payload_bytes, result } = this.#job ?? {};
    const texts = [
      ["Traceback", traceback],
      ["Payload", payload],
      [payload_bytes > 4_096 ? `Beginning of the payload (${count(payload_bytes)} bytes)` : "Payload", payload_start],
      ["Output", this.#output || undefined],
      ["Result", result],
    ].filter(([, content]) => content !== undefined);
    const list = byId("job-texts");
    resize(list, texts.length, () => element("div", "", element("h3"), Object.assign(element("pre"), { tabIndex: 0 })));
    texts.forEach(([title, content], index) => {
      const [heading, text] = list.children[index].children;
      setText(heading, content.base64 === undefined ? title : `${title}, in base64`);
      setText(text, cut(content.base64 ?? content, TEXT_MAX));
    });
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

function childCells(job) {
  const { sign, className } = JOB_STATES[job.state];
  return [
    { text: shortJobId(job), title: job.id, className: "name", href: place("jobs", "", "", job.id) },
    { text: job.topic, title: job.topic, className: "name" },
    { text: `${sign} ${job.state}`, className },
  ];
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
    ["Parent", job.parent],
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
