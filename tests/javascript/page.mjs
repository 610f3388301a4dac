// The page in headless Chromium. Arguments: the name of a test, and the directory of a cluster.

import assert from "node:assert/strict";

import { headers } from "@nats-io/transport-node";

import { Cluster, DEADLINE_MS, inboxes, search, shows, withPage } from "./page_support.mjs";

const cluster = new Cluster(process.argv[3]);

/** The hashes of `s3cret` and `t0ken`. */
const IDENTITIES = `
  [[identities]]
  name = "worker"
  role = "workers"
  password = "$2b$04$Zl3nVYJ1XWbYkJYqv7rKJewOHIFSbjY6uwf0s17HKKkfeVVPX6UpS"
  [[identities]]
  name = "monitor"
  role = "watchers"
  token = "sha256:b46c09677343261f0b439a472422225e3a230c9c094d6ab16762e2036b597053"
  [roles.workers]
  scope = "factory"
  subscribe = { allow = ["work.>"] }
  view = "scope"
  [roles.watchers]
  work = [">"]
  view = "everything"
  operate = true
`;

/** Publishes ten times a second while `action` runs. */
async function publishing(publish, action) {
  const timer = setInterval(publish, 100);
  await action().finally(() => clearInterval(timer));
}

/** Returns how near the middle of a link comes to another link, in pixels. */
function leastDistanceOfLinks(page) {
  return page.locator("#graph .edge").evaluateAll((links) => {
    const at = (link, part) => link.getPointAtLength(part * link.getTotalLength());
    const distances = (middle, link) =>
      Array.from({ length: 101 }, (_, step) => at(link, step / 100)).map(({ x, y }) => Math.hypot(x - middle.x, y - middle.y));
    return Math.min(...links.flatMap((one) => links.flatMap((other) => (one === other ? [] : distances(at(one, 0.5), other)))));
  });
}

async function partition(page) {
  await cluster.agent(3, { name: "stayer" }, ["news", "weather"]);
  const leaver = await cluster.agent(3, { name: "leaver" }, ["abandoned"]);
  const publisher = await cluster.agent(2, {});
  await shows(page, "#totals", /Nodes up3 of 3Topics3Members3/);
  await shows(page, "#nodes tr", /n3✓ live\d+\.\d+.*in \d+ days/);
  await publishing(() => publisher.publish("news", "x"), async () => {
    await shows(page, "#graph", /n2 – n3: [\d.]+ ms, [1-9]/);
    await cluster.script("partition", "n3");
    await shows(page, "#incidents", /1 node unreachable n1 lost n3 and 3 members there/);
    await shows(page, "#graph .node.unreachable", "n3");
    assert((await leastDistanceOfLinks(page)) > 20);
    await shows(page, "#totals", /Nodes up2 of 3Topics0Members0/);
    await leaver.close();
    await cluster.agent(3, { name: "joiner" }, ["fresh.a", "fresh.b"]);
    await cluster.script("heal");
    await shows(page, "#incidents", /Partition healed after .* n3 came back/);
  });
  await shows(page, "#incidents", /2 members are back\+2 joined.*fresh\.. joiner on n3−1 left.*abandoned leaver on n3/);
  assert.equal(await page.locator("#graph .node.live").count(), 3);

  await cluster.script("kill", "n1");
  await shows(page, "#connection", "offline");
  await cluster.script("start", "n1");
  await shows(page, "#connection", "live from n1");
  await shows(page, "#totals", /Nodes up3 of 3Topics4Members4/);

  await fetch(cluster.url(1, "/v1/topics/mail/jobs"), { method: "POST" });
  await cluster.script("partition", "n1");
  await shows(page, "#nodes td.bad:nth-child(6)", "1");
}

async function markup(page) {
  // Topics have no spaces, and HTML takes a slash in their place.
  const topic = "<img/src=x/onerror=alert(1)>";
  const text = `"><img src=x onerror=alert(1)><script>alert(2)</script>`;
  const agent = await cluster.agent(1, { name: topic }, [topic]);
  agent.subscribe(topic, { queue: "<img/src=x>", callback() {} });
  const description = await fetch(cluster.url(1, `/v1/topics/${encodeURIComponent(topic)}`), {
    method: "PUT",
    headers: { "content-type": "application/json" },
    body: JSON.stringify({ description: text, owner: text }),
  });
  assert.equal(description.status, 200);
  await fetch(cluster.url(1, `/v1/history/${encodeURIComponent(topic)}`), { method: "PUT" });
  agent.publish(topic, "earlier");
  await agent.flush();
  const isHarmless = async () => assert.equal(await page.locator("main img, main script").count(), 0);

  await page.getByRole("link", { name: "Topics" }).click();
  await page.getByRole("option").filter({ hasText: topic }).click();
  await shows(page, "#topic-name", topic);
  await shows(page, "#topic-about", text);
  await shows(page, "#members", topic);
  await page.keyboard.press("m");
  await shows(page, "#message-state", "waiting for messages");
  const header = headers();
  header.set("Note", text);
  agent.publish(topic, text, { headers: header });
  await shows(page, "#messages pre", text);
  await shows(page, "#messages .muted", `Note: ${text}`);
  await shows(page, "#history-state", "the last 2");
  assert.deepEqual(await page.locator("#history pre").allTextContents(), [text, "earlier"]);
  await isHarmless();

  await page.keyboard.press("3");
  await shows(page, "#stream-count", /^0$/);
  const stream = await cluster.stream(agent);
  await stream.push(`${text}\n`);
  await page.getByRole("option").filter({ hasText: stream.id }).click();
  await stream.push(" the end");
  await stream.finish();
  await shows(page, "#stream-state", "complete · 2 chunks");
  assert.equal(await page.locator("#stream-text").textContent(), `${text}\n the end`);
  const named = (await agent.request("$TIDINGS.stream.open.chat.7", "", { timeout: 30_000 })).json();
  agent.publish(named.push, "by\r\nname");
  await shows(page, "#stream-count", "1 open in the cluster, 2 listed");
  await page.getByRole("option").filter({ hasText: "chat.7" }).click();
  await shows(page, "#stream-text", /^by\s+name$/);
  agent.publish(named.finish);
  await shows(page, "#stream-list", "ended");
  await search(page, text);
  await shows(page, "#stream-list", text);
  await isHarmless();

  // Even a mistake in the page's own code could not turn text into markup.
  const response = await fetch(cluster.url(1));
  assert.match(response.headers.get("content-security-policy"), /default-src 'none'.*trusted-types 'none'/);
}

async function jobs(page, requests) {
  const topic = "<img/src=x/onerror=alert(1)>";
  const text = `"><img src=x onerror=alert(1)>`;
  const post = (path, body, headers) => fetch(cluster.url(1, `/v1/${path}`), { method: "POST", body, headers });
  const jobRequests = () => requests.filter((url) => url.includes("/v1/jobs")).length;
  const { id } = await (await post(`topics/${encodeURIComponent(topic)}/jobs`, text)).json();
  await post("topics/mail/jobs", "unread");
  const worker = (await post(`topics/${encodeURIComponent(topic)}/workers`)).body.pipeThrough(new TextDecoderStream());
  const events = worker.getReader();
  let read = "";
  while (!/"token":"\w+"/.test(read)) read += (await events.read()).value;
  const [, token] = /"token":"(\w+)"/.exec(read);
  await post(`attempts/${token}/progress`, text);
  await shows(page, "#totals", "Nodes up");
  assert.equal(jobRequests(), 0);

  await page.keyboard.press("4");
  await shows(page, "#job-topics tr", "mail▲ 0100000");
  await shows(page, "#job-list", text);
  await fetch(cluster.url(1, "/v1/topics/part/jobs"), { method: "POST", headers: { "Tidings-Parent": id } });
  await post(`attempts/${token}/reject`, `broken ${text}`, { "Tidings-Traceback": text });
  await events.cancel();
  await page.getByRole("link", { name: "failed" }).click();
  await shows(page, "#job-list tbody", /^…\w+<img.*✕ failed1.*broken[^…]*$/);
  await page.getByRole("link", { name: id.slice(-8) }).click();
  await shows(page, "#job-facts", `broken ${text}`);
  await shows(page, "#job-texts", `Traceback${text}Payload${text}`);
  assert.equal(await page.locator("main img").count(), 0);
  await shows(page, "#job-child-list", "part");
  await page.getByRole("button", { name: "Retry job" }).click();
  await page.getByRole("button", { name: "Cancel job" }).click();
  await shows(page, "#job-facts", "cancelled since");
  await page.setViewportSize({ width: 360, height: 700 });
  assert.equal(await page.evaluate("document.documentElement.scrollWidth"), 360);

  await page.keyboard.press("1");
  await shows(page, "#cluster");
  const before = jobRequests();
  // The view refreshes every two seconds while it is open.
  await page.waitForTimeout(3_000);
  assert.equal(jobRequests(), before);
}

async function schedules(page) {
  const post = (path) => fetch(cluster.url(1, `/v1/topics/${path}`), { method: "POST" });
  const press = async (name, answer) => {
    const asked = page.waitForEvent("dialog").then((dialog) => dialog[answer]().then(() => dialog.message()));
    await page.getByRole("button", { name }).click();
    return asked;
  };
  const { id } = await (await post("report/jobs/schedule?name=digest&every=150m")).json();
  await post("mail/jobs/schedule?after=5h");
  await post("mail/jobs");
  await shows(page, "#totals", "Nodes up");
  await page.keyboard.press("4");
  await shows(page, "#job-list", "due in 5 h");
  await page.getByRole("link", { name: id.slice(0, 8) }).click();
  await shows(page, "#job-facts", "digest: every 150 minNext run");
  await page.getByRole("button", { name: "Run now" }).click();
  await shows(page, "#job-facts", "Attempt1");
  await fetch(cluster.url(1, "/v1/jobs/delete?topic=report&state=waiting"), { method: "POST" });
  await shows(page, "#job-facts", "last run cancelled");
  await press("Delete job", "accept");
  await shows(page, "#no-job");

  await page.getByRole("link", { name: "waiting" }).click();
  assert.equal(await press("Delete all", "dismiss"), "Delete 2 waiting jobs on all topics?");
  await press("Cancel all", "accept");
  await shows(page, "#job-changes", "Cancelled 2 waiting jobs");
  await shows(page, "#no-jobs", "No jobs here");
}

async function agents(page, requests) {
  const metadata = JSON.stringify({ skills: "x".repeat(600), z: "\u2067end" });
  const spelled = metadata.replace("\u2067", "\\u2067");
  const planner = await cluster.agent(1, { name: "\u202eplanner" }, ["kb.a", "kb:a", "\u202ereversed"]);
  await planner.request("$TIDINGS.presence.kb.a", metadata, { timeout: DEADLINE_MS });
  const auditor = await cluster.agent(1, { name: "auditor" }, [">", "*", "kb.*", "*.a", "kb.a.>", "kb:>"]);
  await cluster.agent(1, { name: "renderer" }, ["$TIDINGS.job.work.2.render.*"]);
  await cluster.agent(1, { name: "idler" });
  const isWholeAndNeutral = async (table) => {
    const cell = page.locator(`${table} td`, { hasText: spelled });
    assert(await cell.evaluate((td) => td.scrollWidth <= td.clientWidth));
    assert.doesNotMatch(await page.locator("main").innerHTML(), /\p{Bidi_Control}/u);
  };

  await page.keyboard.press("2");
  for (const row of [/^kb\.a4/, /^kb:a3/, /^\\u202ereversed3/, /^kb\.\*1/]) await shows(page, "#topic-list .row", row);
  await page.getByRole("option").filter({ hasText: /^kb\.a4/ }).click();
  await shows(page, "#members tr", "auditorn1*.a");
  await isWholeAndNeutral("#members");
  assert(!requests.some((url) => url.includes("/v1/agents")));

  await page.keyboard.press("5");
  await shows(page, "#agent-list tr", "\\u202eplannern1unverifieddefault");
  await shows(page, "#agent-list tr", /^renderer.*–render\.\*\s+\(2 slots\)$/);
  await shows(page, "#agent-list tr", "idlern1unverifieddefault––");
  await isWholeAndNeutral("#agent-list");
  await shows(page, "#agent-list tr", "and 1 more");
  await search(page, "KB:>");
  await shows(page, "#agent-count", "1 of 4");
  await page.keyboard.press("Enter");
  await shows(page, "#agent-list .selected", "kb:>");
  await auditor.close();
  await shows(page, "#agent-count", "0 of 3");
  const sharer = await cluster.agent(1, {}, ["mcp-share.files.sharer.7"]);
  sharer.publish("$TIDINGS.presence.mcp-share.files.sharer.7", '{"sessions":1,"sessions_max":32,"shared":false}');
  await search(page, "files");
  await shows(page, "#sharer-list tr", "filesn1unverifieddefault1 of 32per session");
  await page.keyboard.press("Enter");
  await page.keyboard.press("2");
  await shows(page, "#topic-list .row", /^kb\.a1/);
}

async function claims(page) {
  const text = "<img/src/onerror>";
  const holder = await cluster.agent(1, { name: text }, [`$TIDINGS.claim.ttl=1h,reason=${text}.${text}`]);
  await cluster.agent(1, { name: "deputy" }, [`$TIDINGS.claim.ttl=1h.${text}`]);
  await page.keyboard.press("6");
  await shows(page, "#claim-list tr", new RegExp(`^${text}${text} on n1\\d+deputy on n1${text}$`));
  assert.equal(await page.locator("main img").count(), 0);
  await holder.close();
  await shows(page, "#claim-list tr", /deputy on n1\d+––$/);
  await page.getByRole("link", { name: text }).click();
  await shows(page, "#members", "deputy");
  await shows(page, "#topic-list", text);
  assert.doesNotMatch(await page.locator("#topic-list").textContent(), /TIDINGS/);

  const url = cluster.url(1, `/v1/topics/chat/jobs/serial?serial=${encodeURIComponent(text)}`);
  const submit = async () => (await (await fetch(url, { method: "POST" })).json()).id;
  const first = await submit();
  await page.keyboard.press("4");
  await page.getByRole("link", { name: (await submit()).slice(-8) }).click();
  await shows(page, "#job-facts", `Serial key${text}Waits for${first}`);
  const { id } = await (await fetch(cluster.url(1, "/v1/topics/talk/jobs"), { method: "POST", body: "question" })).json();
  await shows(page, "#job-list", "talk");
  await page.getByRole("link", { name: text }).first().click();
  await shows(page, "#job-list tbody", /^(…\w+chat[^…]*){2}$/);

  await page.evaluate(`location.hash = "#jobs///${id}"`);
  const worker = await cluster.agent(1, {});
  const [{ reply }] = await Array.fromAsync(worker.subscribe("$TIDINGS.job.work.1.talk", { max: 1 }));
  worker.publish(`${reply}.write`, "tokens");
  worker.publish(reply, "answer");
  await shows(page, "#job-texts", "PayloadquestionOutputtokensResultanswer");
  assert.equal(await page.locator("main img").count(), 0);
}

async function identities(page, requests) {
  await shows(page, "#connection", "live");
  cluster.addSettings(IDENTITIES);
  await shows(page, "#sign-in");
  await cluster.agent(1, { user: "worker", pass: "s3cret" }, ["work.jobs"]);
  await cluster.agent(1, { token: "t0ken" }, ["plans"]);
  const signIn = async (user, secret) => {
    await page.getByLabel("User").fill(user);
    await page.getByLabel("Password or token").fill(secret);
    await page.keyboard.press("Enter");
  };
  await signIn("worker", "wröng");
  await shows(page, "#refusal", "match no identity");
  assert(await page.locator("main").isHidden());

  await signIn("worker", "s3cret");
  await shows(page, "#nodes tr", "n1✓ live, this node–––––––");
  await page.getByRole("link", { name: "Topics" }).click();
  await shows(page, "#topic-list", "work.jobs");
  assert.equal(await page.getByRole("option").count(), 1);
  await search(page, "other.>");
  await page.keyboard.press("Enter");
  await page.getByRole("button", { name: "Follow" }).click();
  await shows(page, "#message-state", "may not subscribe");

  await page.getByRole("button", { name: "Sign out worker" }).click();
  await shows(page, "#sign-in", "Sign in");
  await signIn("", " t0ken ");
  await shows(page, "#topic-list", "default / plans");
  await shows(page, "#topic-list", "factory / work.jobs");
  await page.keyboard.press("5");
  await shows(page, "#agent-list tr", "workerfactorywork.jobs");
  const stored = await page.evaluate("JSON.stringify([localStorage, sessionStorage, document.cookie])");
  assert.doesNotMatch(requests.join() + stored, /s3cret|t0ken/);
}

async function large(page) {
  const agent = await cluster.agent(10, {}, inboxes(0, 10_000));
  await shows(page, "#totals", /Nodes up10 of 10Topics10,000Members10,000/);
  await page.keyboard.press("2");
  await shows(page, "#topic-count", "10,000");
  await page.locator("#topic-list").press("End");
  await shows(page, "[aria-selected=true]", "agent.9999.inbox");
  await shows(page, "#members", "n10");
  assert((await page.getByRole("option").count()) < 50);
  await page.keyboard.press("k");
  await shows(page, "#topic-name", "agent.9998.inbox");
  await page.keyboard.press("Home");
  await publishing(() => agent.publish("agent.7777.inbox", "x"), () =>
    shows(page, "#topic-list [aria-posinset='1']", "agent.7777.inbox"),
  );
  await search(page, "AGENT.123");
  await shows(page, "#topic-count", "11 of 10,000");
  await page.keyboard.press("Escape");

  const background = () => page.evaluate("getComputedStyle(document.body).backgroundColor");
  const light = await background();
  await page.keyboard.press("t");
  assert.notEqual(await background(), light);
  await page.setViewportSize({ width: 360, height: 700 });
  for (const [key, view] of Object.entries({ 1: "cluster", 2: "topics", 3: "streams", 5: "agents", 6: "claims" })) {
    await page.keyboard.press(key);
    await shows(page, `#${view}`);
    assert.equal(await page.evaluate("document.documentElement.scrollWidth"), 360, view);
  }
}

try {
  await withPage(cluster, { partition, markup, jobs, schedules, agents, claims, identities, large }[process.argv[2]]);
} finally {
  await cluster.close();
}
