//! Agents that submit jobs and work on them through tools.

use super::other_nodes::Cluster;
use super::*;

impl Agent {
    async fn submit(&self, topic: &str, payload: &str) -> Value {
        let job = json!({ "topic": topic, "payload": payload });
        self.tool("submit_job", job).await.unwrap()["id"].clone()
    }

    async fn job_inbox(&self, topic: &str) -> Value {
        let opened = self.tool("take_job", json!({ "topic": topic })).await;
        opened.unwrap()["inbox"].clone()
    }

    async fn take(&self, inbox: &Value, topic: &str, seconds: u64) -> Value {
        let arguments = json!({ "inbox": inbox, "topic": topic, "wait_seconds": seconds });
        self.tool("take_job", arguments).await.unwrap()
    }

    async fn report(&self, inbox: &Value, id: &Value, report: &str) -> Result<Value, String> {
        let arguments = json!({ "inbox": inbox, "id": id, "report": report });
        self.tool("report_job", arguments).await
    }

    /// Joins the parts of a payload or result, beginning with the one in `job`.
    async fn joined(&self, mut job: Value, field: &str) -> String {
        let mut joined = job[field].as_str().unwrap().to_owned();
        while !job["next_offset"].is_null() {
            let next = json!({ "id": job["id"], "offset": job["next_offset"] });
            job = self.tool("get_job", next).await.unwrap();
            joined += job[field].as_str().unwrap();
        }
        joined
    }
}

#[tokio::test]
async fn drain_waits_for_the_job_of_an_agent() {
    let server = TestServer::start().await;
    let agent = server.agent();
    let id = agent.submit("a", "taken").await;
    agent.submit("b", "late").await;
    let inbox = agent.job_inbox("a").await;
    agent.take(&inbox, "a", 50).await;
    let working = async {
        assert!(agent.take(&inbox, "b", 1).await["job"].is_null());
        agent.report(&inbox, &id, "done").await.unwrap();
    };
    let draining = async {
        server.sidecar.drain().await;
        assert_eq!(server.node().running_attempts(), 0);
    };
    tokio::join!(draining, working);
}

#[tokio::test]
async fn job_survives_lost_results_and_comes_in_parts_at_any_node() {
    let _clock = SteadyClock::start();
    let cluster = Cluster::start(|config| config.access = identities()).await;
    let [home, other] = cluster.agents(Some("worker"));
    let [boss, _] = cluster.agents(Some("boss"));
    let denied = home.tool("take_job", json!({ "topic": "plans" })).await;
    assert!(denied.unwrap_err().starts_with("Denied"));
    let long = "\"ä\n".repeat(20_000);
    let id = boss.submit("work.a", &long).await;
    let next_id = boss.submit("work.a", "next").await;

    let inbox = home.job_inbox("work.*").await;
    let lost = other.take(&inbox, "work.*", 50).await;
    let job = home.take(&inbox, "work.*", 0).await["job"].clone();
    assert!(job == lost["job"] && job["id"] == id);
    assert_eq!(job["sender"]["identity"], "boss");
    assert!(other.joined(job, "payload").await == long);
    assert!(boss.report(&inbox, &id, "done").await.is_err());
    let done = json!({ "inbox": inbox, "id": id, "report": "done", "payload": long });
    for _ in 0..2 {
        other.tool("report_job", done.clone()).await.unwrap();
    }
    let ended = boss.tool("get_job", json!({ "id": id, "wait_seconds": 50 }));
    assert!(boss.joined(ended.await.unwrap(), "result").await == long);

    // The agent has not asked again, so the next job is still free.
    let next = boss.tool("get_job", json!({ "id": next_id })).await;
    assert_eq!(next.unwrap()["attempt"], 0);
    cluster.local.leave().await;
}

#[tokio::test]
async fn agent_learns_of_a_cancellation_and_its_jobs_leave_with_its_inbox() {
    let server = TestServer::start().await;
    let agent = server.agent();
    let id = agent.submit("a", "x").await;
    let inbox = agent.job_inbox("a").await;
    agent.take(&inbox, "a", 50).await;
    let change = |action| agent.tool("change_job", json!({ "id": id, "action": action }));
    change("cancel").await.unwrap();
    let refused = async {
        loop {
            if let Err(refusal) = agent.report(&inbox, &id, "progress").await {
                return refusal;
            }
        }
    };
    let refusal = timeout(DEADLINE, refused).await.unwrap();
    assert!(refusal.contains("was cancelled"), "{refusal}");

    change("retry").await.unwrap();
    assert_eq!(agent.take(&inbox, "a", 50).await["job"]["id"], id);
    let ended = agent.tool("unsubscribe", json!({ "inbox": inbox }));
    ended.await.unwrap();
    let inbox = agent.job_inbox("a").await;
    assert_eq!(agent.take(&inbox, "a", 50).await["job"]["id"], id);
}

#[tokio::test]
async fn job_of_an_agent_that_has_gone_silent_goes_to_another_worker() {
    let _clock = SteadyClock::start();
    let server = TestServer::start_with(|config| {
        config.http_server.mcp.inbox_expiry = "1500ms".parse().unwrap();
    })
    .await;
    let agent = server.agent();
    let id = agent.submit("a", "x").await;
    let inbox = agent.job_inbox("a").await;
    assert_eq!(agent.take(&inbox, "a", 50).await["job"]["id"], id);
    let (session, _) = server.node().session(SessionOptions::default()).unwrap();
    let mut worker = session.work(&"a".parse().unwrap(), 1).unwrap();
    let job = timeout(DEADLINE, worker.next()).await.unwrap().unwrap();
    assert_eq!((json!(job.id()), job.attempt()), (id, 2));
}

#[tokio::test]
async fn long_list_of_jobs_comes_in_short_results_and_none_is_left_out() {
    let server = TestServer::start().await;
    let (agent, topic) = (server.agent(), "t".repeat(200));
    let submitted = join_all((0..120).map(|_| agent.submit(&topic, ""))).await;
    let (mut listed, mut after) = (Vec::new(), Value::Null);
    loop {
        let page = agent.tool("list_jobs", json!({ "items_max": 1000, "after": after }));
        let page = page.await.unwrap();
        let jobs = page["jobs"].as_array().unwrap();
        listed.extend(jobs.iter().map(|job| job["id"].clone()));
        after = page["next"].clone();
        if after.is_null() {
            break;
        }
    }
    assert_eq!(listed.len(), submitted.len());
    assert!(submitted.iter().all(|id| listed.contains(id)));
}

#[tokio::test]
async fn agent_sets_reminders_and_schedules_and_postpones_a_job_at_any_node() {
    let cluster = Cluster::start(|_| ()).await;
    let [home, other] = cluster.agents(None);
    let submit = async |mut times: Value| {
        times["topic"] = "mail.a".into();
        times["payload"] = "".into();
        home.tool("submit_job", times).await
    };
    let past = submit(json!({ "at": "2020-01-01 09:00" })).await;
    assert!(past.unwrap_err().contains("It is now"));
    let reminder =
        json!({ "at": "tomorrow 23:00", "zone": "Asia/Tokyo", "cron": "", "after_seconds": 0 });
    let reminder = submit(reminder).await.unwrap();
    assert!(reminder["due"].as_str().unwrap().ends_with("T14:00:00Z"));
    let schedule = submit(json!({ "name": "digest", "every_seconds": 3_600 })).await;
    let delete = json!({ "id": schedule.unwrap()["id"], "action": "delete" });
    let deleted = home.tool("change_job", delete).await.unwrap();
    assert_eq!(deleted["schedule"], "digest: every 1h");

    let id = home.submit("mail.a", "limited").await;
    let next = home.submit("mail.a", "next").await;
    let inbox = home.job_inbox("mail.a").await;
    assert_eq!(home.take(&inbox, "mail.a", 50).await["job"]["id"], id);
    let later = json!({ "inbox": inbox, "id": id, "report": "release", "after_seconds": 3_600 });
    for _ in 0..2 {
        other.tool("report_job", later.clone()).await.unwrap();
    }
    assert_eq!(home.take(&inbox, "mail.a", 50).await["job"]["id"], next);
    cluster.local.leave().await;
}

#[tokio::test]
async fn serial_job_shows_its_key_and_what_it_waits_for() {
    let server = TestServer::start().await;
    let agent = server.agent();
    let turn = json!({ "topic": "chat", "payload": "hi", "serial": "c" });
    let first = agent.tool("submit_job", turn.clone()).await.unwrap();
    let second = agent.tool("submit_job", turn).await.unwrap();
    let job = agent
        .tool("get_job", json!({ "id": second["id"] }))
        .await
        .unwrap();
    assert_eq!(job["serial"], "c");
    assert_eq!(job["waits_for"], first["id"]);
}

#[tokio::test]
async fn agent_sees_what_waiting_and_finished_mail_is_about() {
    let server = TestServer::start().await;
    let agent = server.agent();
    let id = agent.submit("a", "read me").await;
    agent.submit("b", &"long ".repeat(1_000)).await;
    let inbox = agent.job_inbox("a").await;
    assert_eq!(
        agent.take(&inbox, "a", 50).await["job"]["redelivered"],
        false
    );
    agent.report(&inbox, &id, "done").await.unwrap();
    let done = agent
        .tool("get_job", json!({ "id": id, "wait_seconds": 50 }))
        .await;
    assert_eq!(done.unwrap()["payload_start"], "read me");
    let listed = agent.tool("list_jobs", json!({})).await.unwrap();
    let waiting = listed["jobs"][0]["payload_start"].as_str().unwrap();
    assert!(
        waiting.starts_with("long long") && waiting.ends_with('…'),
        "{waiting}"
    );
    assert_eq!(listed["jobs"][1]["payload_start"], "read me");
}
