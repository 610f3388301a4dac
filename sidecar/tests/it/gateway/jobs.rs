//! Jobs for plain NATS clients.

mod pauses;

use futures::FutureExt;
use tidings::jobs::{JobError, JobId, JobOptions, JobState};
use tidings_servers::Sidecar;
use tidings_servers::auth::hash_token;

use super::agent::{Agent, Received, publish};
use super::*;

impl Agent {
    /// Sends a request on a subject of jobs.
    async fn ask(&mut self, subject: &str, payload: &str) -> Value {
        let subject = format!("$TIDINGS.job.{subject}");
        self.request(&subject, &[], payload).await
    }

    /// Submits a job and returns its id.
    async fn submit(&mut self, topic: &str, headers: &[&str], payload: &str) -> String {
        let subject = format!("$TIDINGS.job.submit.{topic}");
        let receipt = self.request(&subject, headers, payload).await;
        let id = receipt["id"].as_str();
        id.unwrap_or_else(|| panic!("{receipt}")).into()
    }

    async fn work(&mut self, slots_and_pattern: &str) {
        let subscribe = format!("SUB $TIDINGS.job.work.{slots_and_pattern} work\r\n");
        self.client.send(subscribe).await;
    }

    /// Publishes on the reply subject of a job, with this ending.
    async fn reply(&mut self, job: &Received, ending: &str, payload: &str) {
        let subject = format!("{}{ending}", job.reply_to);
        self.client.send(publish(&subject, &[], payload)).await;
    }

    async fn until_job(&mut self, id: &str, field: &str, expected: &str) {
        let wait = async {
            while self.ask(&format!("get.{id}"), "").await[field] != expected {
                sleep(Duration::from_millis(10)).await;
            }
        };
        let in_time = timeout(DEADLINE, wait).await;
        in_time.unwrap_or_else(|_| panic!("{field} does not become {expected}"));
    }
}

#[tokio::test]
async fn worker_gets_true_headers_and_only_its_own_connection_can_answer() {
    let gateway = start().await;
    let mut submitter = Agent::of(&gateway, "submitter").await;
    let mut worker = Agent::of(&gateway, "worker").await;
    let headers = [
        "tidings-ttl: 1h",
        "Tidings-Job: 7",
        "Tidings-Attempt: 7",
        "Tidings-Redelivered: maybe",
        "Tidings-Identity: boss",
        "Scene: 7",
    ];
    let id = submitter.submit("render.video", &headers, "clip").await;
    worker.work("1.render.*").await;
    let job = worker.next().await;
    assert_eq!((&*job.subject, &*job.payload), ("render.video", "clip"));
    let expected = [
        "Tidings-Agent: quiet",
        "Tidings-Identity: unverified",
        &format!("Tidings-Node: {}", gateway.node.name()),
        "Scene: 7",
        &format!("Tidings-Job: {id}"),
        "Tidings-Attempt: 1",
        "Tidings-Redelivered: false",
    ];
    assert_eq!(job.headers, expected);

    let stolen = submitter.request(&job.reply_to, &[], "stolen").await;
    assert_eq!(stolen["code"], "stopped");
    worker.client.tell("SUB chat chat\r\n").await;
    let bait = publish(&format!("chat {}", job.reply_to), &headers, "");
    submitter.client.tell(bait).await;
    let bait = worker.next().await;
    assert_eq!(bait.reply_to, "");

    // As nats-py does, the worker copies the job's headers onto its answer.
    assert_eq!(
        worker.request(&job.reply_to, &expected, "mp4").await,
        json!({})
    );
    let done = submitter.ask(&format!("wait.{id}"), "").await;
    assert_eq!(
        (&done["state"], &done["result"]),
        (&json!("done"), &json!("mp4"))
    );
}

#[tokio::test]
async fn worker_without_headers_reports_progress_fails_releases_and_rejects() {
    let gateway = start().await;
    let mut submitter = Agent::of(&gateway, "submitter").await;
    let mut worker = Agent::new(gateway.client(r#"{"verbose":false}"#).await, "worker").await;
    let id = submitter.submit("a", &["Tidings-Backoff: 0s"], "x").await;
    worker.work("1.a").await;
    let job = worker.next().await;
    assert!(job.headers.is_empty());
    worker.reply(&job, ".progress", "half").await;
    submitter.until_job(&id, "progress", "half").await;
    let running = submitter.ask(&format!("wait.{id}"), "10ms").await;
    assert_eq!(running["state"], "running");
    worker.reply(&job, ".fail", "no paper").await;
    let job = worker.next().await;
    worker.reply(&job, ".release", "").await;
    let job = worker.next().await;
    submitter.until_job(&id, "last_error", "no paper").await;
    worker.reply(&job, ".reject", "no printer").await;
    let failed = submitter.ask(&format!("wait.{id}"), "").await;
    assert_eq!(
        (&failed["state"], &failed["attempt"]),
        (&json!("failed"), &json!(3))
    );

    // In JSON, this result is longer than a message may be.
    let result = "\u{1}".repeat(500_000);
    submitter.ask(&format!("retry.{id}"), "").await;
    let job = worker.next().await;
    worker.reply(&job, "", &result).await;
    assert!(submitter.ask(&format!("wait.{id}"), "").await["result"] == result);
}

#[tokio::test]
async fn unsubscribed_worker_answers_its_jobs_and_a_closed_one_loses_them() {
    let gateway = start().await;
    let mut submitter = Agent::of(&gateway, "submitter").await;
    let first = submitter.submit("a", &[], "1").await;
    for payload in ["2", "3"] {
        submitter
            .submit("a", &["Tidings-Backoff: 1h"], payload)
            .await;
    }
    let mut leaving = Agent::of(&gateway, "leaving").await;
    let limited = "SUB $TIDINGS.job.work.9.a w\r\nUNSUB w 2\r\n";
    leaving.client.send(limited).await;
    let job = leaving.next().await;
    assert_eq!(leaving.next().await.payload, "2");
    let mut other = Agent::of(&gateway, "other").await;
    other.work("9.a").await;
    assert_eq!(other.next().await.payload, "3");
    assert_eq!(leaving.request(&job.reply_to, &[], "").await, json!({}));
    submitter.until_job(&first, "state", "done").await;
    drop(leaving);
    let again = other.next().await;
    assert!(
        again.payload == "2"
            && again.has_header("Tidings-Attempt: 2")
            && again.has_header("Tidings-Redelivered: true"),
        "{again:?}"
    );
    other.client.tell("UNSUB work\r\n").await;
    assert_eq!(gateway.node.job_stats().workers, 0);
}

#[tokio::test]
async fn cancelled_job_is_reported_and_keeps_its_slot_until_it_is_answered() {
    let gateway = start().await;
    let mut submitter = Agent::of(&gateway, "submitter").await;
    let mut worker = Agent::of(&gateway, "worker").await;
    let id = submitter.submit("a", &[], "first").await;
    let second = submitter.submit("a", &[], "second").await;
    worker.work("1.a").await;
    let job = worker.next().await;
    worker.client.tell("SUB $TIDINGS.job.stops stops\r\n").await;
    submitter.ask(&format!("cancel.{id}"), "").await;
    let notice: Value = serde_json::from_str(&worker.next().await.payload).unwrap();
    assert_eq!(
        notice,
        json!({ "id": id, "attempt": 1, "reason": "cancelled" })
    );
    let progress = format!("{}.progress", job.reply_to);
    assert_eq!(worker.request(&progress, &[], "").await["code"], "stopped");
    submitter.until_job(&second, "state", "waiting").await;
    worker.reply(&job, "", "too late").await;
    assert_eq!(worker.next().await.payload, "second");
}

#[tokio::test]
async fn pipelined_submissions_wait_for_a_busy_node_and_keep_their_order() {
    // More than a connection may have unconfirmed.
    const JOBS: usize = 8_500;
    let directory = tempfile::tempdir().unwrap();
    let mut config = Config::default();
    config.node.data_dir = Some(directory.path().into());
    let gateway = start_with(config).await;
    let mut agent = Agent::of(&gateway, "agent").await;
    let job = |number: usize| publish("$TIDINGS.job.submit.a", &[], &number.to_string());
    let jobs: String = (1..JOBS).map(job).collect();
    let (other, _inbox) = gateway.node.session(SessionOptions::default()).unwrap();
    for bytes in [1 << 20, 0] {
        let filler = Message::new("filler".parse().unwrap(), vec![0; bytes]);
        let submit = || other.submit(filler.clone(), &JobOptions::default());
        while submit().now_or_never() != Some(Err(JobError::Busy)) {}
    }
    agent.client.send(jobs).await;
    // The refusal of an earlier job would arrive before this receipt.
    agent.submit("a", &[], "last").await;
    let counts = agent.ask("topics", r#"{"pattern":"a"}"#).await;
    assert_eq!(counts["topics"][0]["waiting"], JOBS);
    agent.work("1.a").await;
    for number in 1..10 {
        let job = agent.next().await;
        assert_eq!(job.payload, number.to_string());
        agent.reply(&job, "", "").await;
    }
}

#[tokio::test]
async fn many_waits_are_answered_and_one_too_many_is_refused() {
    const WAITS_MAX: usize = 4_096;
    let gateway = start().await;
    let mut agent = Agent::of(&gateway, "agent").await;
    let id = agent.submit("a", &[], "").await;
    let wait = publish(&format!("$TIDINGS.job.wait.{id} {}", agent.inbox), &[], "");
    agent.client.send(wait.repeat(WAITS_MAX + 1)).await;
    assert_eq!(agent.answer().await["code"], "busy");
    let mut other = Agent::of(&gateway, "other").await;
    other.ask(&format!("cancel.{id}"), "").await;
    for _ in 0..WAITS_MAX {
        assert_eq!(agent.answer().await["state"], "cancelled");
    }
}

#[tokio::test]
async fn draining_node_gives_no_new_jobs_and_does_not_blame_its_workers() {
    let mut config = Config::default();
    config.gateway.lame_duck_grace = Time::of_ms::<0>();
    config.gateway.lame_duck_duration = Time::of_ms::<0>();
    let gateway = start_with(config.clone()).await;
    let mut worker = Agent::of(&gateway, "worker").await;
    let id = worker.submit("a", &["Tidings-Attempts: 1"], "").await;
    worker.work("2.a").await;
    worker.next().await;
    gateway.clients().drain().await;
    let (session, _inbox) = gateway.node.session(SessionOptions::default()).unwrap();
    let mut successor = session.work(&"a".parse().unwrap(), 1).unwrap();
    let job = timeout(DEADLINE, successor.next()).await.unwrap().unwrap();
    let info = session
        .jobs()
        .get(JobId::parse(&id).unwrap())
        .await
        .unwrap();
    assert_eq!(
        (job.attempt(), info.state, info.error),
        (2, JobState::Running, None)
    );

    config.gateway.lame_duck_grace = Time::of_ms::<600_000>();
    let gateway = start_with(config).await;
    let mut worker = Agent::of(&gateway, "worker").await;
    worker.submit("a", &[], "").await;
    worker.work("2.a").await;
    let job = worker.next().await;
    let goes_on = async {
        while gateway.node.job_stats().workers > 0 {
            sleep(Duration::from_millis(5)).await;
        }
        worker
            .client
            .tell("SUB $TIDINGS.job.work.1.b late\r\n")
            .await;
        assert_eq!(gateway.node.job_stats().workers, 0);
        assert_eq!(worker.request(&job.reply_to, &[], "").await, json!({}));
        drop(worker);
    };
    let drained = async { tokio::join!(gateway.clients().drain(), goes_on) };
    timeout(DEADLINE, drained).await.unwrap();
}

#[tokio::test]
async fn jobs_need_only_the_permissions_for_their_topics() {
    let identity = |name: &str| {
        let token = hash_token(name);
        format!("[[identities]]\nname = '{name}'\nrole = '{name}'\ntoken = '{token}'\n")
    };
    let roles = r#"
        [roles.submitter]
        publish.allow = ["render.*"]
        subscribe.allow = ["_INBOX.>"]
        [roles.worker]
        publish.allow = []
        subscribe.allow = ["render.*", "_INBOX.>"]
        work = ["render.*"]
    "#;
    let config = Config {
        client: "127.0.0.1:0".parse().ok(),
        http: None,
        access: toml::from_str(&(identity("submitter") + &identity("worker") + roles)).unwrap(),
        ..Config::default()
    };
    let sidecar = Sidecar::start(config, None).await.unwrap();
    let agent = async |name: &str| {
        let mut client = Client::connect(&sidecar.client_addr().unwrap().to_string()).await;
        let options = json!({ "verbose": false, "headers": true, "auth_token": name });
        client.send(format!("CONNECT {options}\r\n")).await;
        Agent::new(client, name).await
    };
    let (mut submitter, mut worker) = (agent("submitter").await, agent("worker").await);
    assert_eq!(submitter.ask("submit.other", "").await["code"], "denied");
    let refusal = r#"-ERR 'Permissions Violation for Subscription to "$TIDINGS.job.work.1.render.*": this identity may not work on the jobs of this topic or pattern; its role needs that in `work`'"#;
    submitter.work("1.render.*").await;
    submitter.client.expect(&[refusal]).await;
    let id = submitter.submit("render.video", &[], "").await;
    worker.work("1.render.*").await;
    let job = worker.next().await;
    assert!(job.has_header("Tidings-Identity: submitter"), "{job:?}");
    assert_eq!(
        worker.ask(&format!("cancel.{id}"), "").await["code"],
        "denied"
    );
    worker.reply(&job, "", "mp4").await;
    assert_eq!(
        submitter.ask(&format!("wait.{id}"), "").await["result"],
        "mp4"
    );
}

#[tokio::test]
async fn mistakes_are_refused_with_their_cause() {
    let gateway = start().await;
    let mut agent = Agent::of(&gateway, "agent").await;
    let wait = format!("wait.{}", "0".repeat(32));
    for (subject, payload, cause) in [
        ("submit.a.*", "", "wildcard"),
        ("get.7", "", "32 hexadecimal digits"),
        (&wait, "soon", "not a time to wait"),
        ("list", r#"{"state":"lost"}"#, "unknown variant `lost`"),
        ("attempt.7.finish", "", ".stopping or .progress"),
        ("work.1.a", "", "no service"),
    ] {
        let refusal = agent.ask(subject, payload).await;
        assert_eq!(refusal["code"], "invalid");
        assert!(
            refusal["error"].as_str().unwrap().contains(cause),
            "{refusal}"
        );
    }
    for (operation, cause) in [
        (
            "SUB $TIDINGS.job.work.a.b 1\r\n".into(),
            "<slots>.<pattern>",
        ),
        ("SUB $TIDINGS.job.work.0.a 1\r\n".into(), "1 to 4,096 slots"),
        (
            publish("$TIDINGS.job.list", &[], ""),
            "needs a reply subject",
        ),
        (
            publish("$TIDINGS.job.submit.a", &["Tidings-Copies: 3"], ""),
            "Tidings-Copies",
        ),
    ] {
        let lines = agent.client.ask(&operation).await;
        assert!(lines.len() == 1 && lines[0].contains(cause), "{lines:?}");
    }
}

#[tokio::test]
async fn times_count_on_both_subjects_and_do_not_reach_the_worker() {
    let gateway = start().await;
    let mut agent = Agent::of(&gateway, "agent").await;
    let headers = [
        "Tidings-After: 1ms",
        "Tidings-Key: k",
        "Tidings-Key-Is-New: true",
    ];
    let receipt = agent
        .request("$TIDINGS.job.submit.a", &["Tidings-After: 1h"], "later")
        .await;
    assert_eq!(receipt["copies"], 1);
    agent
        .request("$TIDINGS.job.schedule.a", &headers, "due")
        .await;
    agent.work("1.a").await;
    let job = agent.next().await;
    assert_eq!(job.payload, "due");
    assert!(job.headers.iter().all(|line| !headers.contains(&&**line)));
}
