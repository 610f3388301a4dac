// Wires the page: events of the API go into the model, and the open view shows the model.
//
// A view has `open(selection)`, `close()`, `render(model, query)`, `move(steps)` and `enter(query)`.

import { address, follow } from "./api.js";
import { byId, setText } from "./dom.js";
import { count } from "./format.js";
import { startKeyboard } from "./keyboard.js";
import { History } from "./model/history.js";
import { Incidents } from "./model/incidents.js";
import { MEMBERS_MAX, Memberships } from "./model/memberships.js";
import { whileLookedAt } from "./presence.js";
import { askForIdentity, showIdentity, startSignIn } from "./sign_in.js";
import { startTheme } from "./theme.js";
import { AgentsView } from "./views/agents.js";
import { ClaimsView } from "./views/claims.js";
import { ClusterView } from "./views/cluster.js";
import { JobsView } from "./views/jobs.js";
import { StreamsView } from "./views/streams.js";
import { TopicsView } from "./views/topics.js";

const views = new Map([
  ["cluster", new ClusterView()],
  ["topics", new TopicsView(render)],
  ["streams", new StreamsView(render)],
  ["jobs", new JobsView(render)],
  ["agents", new AgentsView(render)],
  ["claims", new ClaimsView(render)],
]);
const search = byId("search");
const main = document.querySelector("main");
let model = emptyModel();
let connection;
let view;
let isRenderDue = false;

function emptyModel() {
  const incidents = new Incidents();
  return { overview: null, history: new History(), incidents, memberships: new Memberships(incidents) };
}

function connect() {
  disconnect();
  const { signal } = (connection = new AbortController());
  let isFirst = true;
  showConnection("connecting");
  follow(address(["overview"]), {
    signal,
    silenceMs: 10_000,
    onEvent(_, data) {
      receiveOverview(JSON.parse(data));
      if (!isFirst) return;
      // Other requests wait for this success, because each wrong password delays the next attempt.
      isFirst = false;
      watchMembers(signal);
      navigate();
    },
    onProblem(error, isFinal) {
      showConnection("offline", `${error.message}${isFinal ? "" : "; trying again"}`);
      if (error.status !== 401 && error.status !== 403) return;
      forget();
      askForIdentity(error);
    },
  });
}

function disconnect() {
  connection?.abort();
  view?.close();
  view = undefined;
}

/** Drops all that the last identity has seen. */
function forget() {
  disconnect();
  model = emptyModel();
  main.hidden = true;
}

function receiveOverview(overview) {
  const now = Date.now();
  if (!model.overview) {
    const unreachable = overview.nodes.filter((node) => node.state === "unreachable");
    for (const node of unreachable) model.incidents.nodeDown(node.node, node.incarnation, null);
  }
  model.overview = overview;
  model.history.add(overview, now);
  model.incidents.update(model.history, model.memberships, now);
  document.title = `${overview.cluster} · Tidings`;
  setText(byId("cluster-name"), overview.cluster);
  showIdentity(overview.identity);
  showConnection(`live from ${overview.node}`, model.problem, true);
  main.hidden = false;
  render();
}

function watchMembers(signal) {
  const tooMany = new AbortController();
  follow(address(["watch"]), {
    signal: AbortSignal.any([signal, tooMany.signal]),
    onEvent(name, data) {
      model.memberships.apply(JSON.parse(data), Date.now());
      model.problem = "";
      if (name === "snapshot") render();
      if (model.memberships.count <= MEMBERS_MAX) return;
      tooMany.abort();
      model.problem = `the page follows at most ${count(MEMBERS_MAX)} members, so topics and partitions
        are incomplete; add ?scope=NAME to its address to see one scope`;
    },
    onProblem: (error) => (model.problem = `topics and members may be outdated: ${error.message}`),
  });
}

function showConnection(state, problem = "", isLive = false) {
  setText(byId("connection"), `${isLive ? "●" : "○"} ${state}`);
  byId("connection").className = isLive ? "good" : "bad";
  main.classList.toggle("stale", !isLive);
  setText(byId("problem"), problem);
  byId("problem").hidden = !problem;
}

/** Opens the view that the address names, such as `#topics/default/kb.updates`. */
function navigate() {
  if (!model.overview || connection.signal.aborted) return;
  const [wanted, ...selection] = location.hash.slice(1).split("/").map(decode);
  const name = views.has(wanted) ? wanted : "cluster";
  if (view && view !== views.get(name)) {
    view.close();
    search.value = "";
  }
  view = views.get(name);
  for (const other of views.keys()) byId(other).hidden = other !== name;
  for (const link of document.querySelectorAll("nav a")) link.ariaCurrent = link.hash === `#${name}` ? "page" : null;
  search.placeholder = `Search ${name === "cluster" ? "nodes" : name}  ( / )`;
  view.open(selection);
  render();
}

function decode(part) {
  try {
    return decodeURIComponent(part);
  } catch {
    return part;
  }
}

function render() {
  if (isRenderDue) return;
  isRenderDue = true;
  requestAnimationFrame(() => {
    isRenderDue = false;
    view?.render(model, query());
  });
}

const query = () => search.value.trim();

const switchTheme = startTheme(render);
byId("theme").addEventListener("click", switchTheme);
search.addEventListener("input", render);
addEventListener("resize", render);
addEventListener("hashchange", navigate);
startKeyboard(
  {
    ...Object.fromEntries([...views.keys()].map((name, index) => [index + 1, () => (location.hash = name)])),
    j: () => view?.move(1),
    k: () => view?.move(-1),
    m: () => view?.toggleMessages?.(),
    t: switchTheme,
  },
  {
    ArrowDown: () => view?.move(1),
    ArrowUp: () => view?.move(-1),
    Enter() {
      // The last keys may not have been rendered yet.
      view?.render(model, query());
      view?.enter(query());
      search.blur();
    },
    Escape() {
      search.value = "";
      search.blur();
      render();
    },
  },
);
startSignIn(() => {
  forget();
  connect();
});
whileLookedAt(connect, disconnect);
