//! Jobs over HTTP, as a script with curl uses them.

use reqwest::{RequestBuilder, Response};
use serde_json::{Value, json};
use tidings::config::Count;
use tidings::jobs::JobsConfig;
use tidings_servers::auth::hash_token;
use tidings_servers::{Config, Sidecar};
use tokio::time::timeout;

use crate::DEADLINE;
use crate::http::HttpServer;

/// A caller of one node.
pub(crate) struct Script {
    base: String,
    token: Option<&'static str>,
}

/// The events of a worker or a claim. Dropping it closes its connection.
pub(crate) struct Events {
    response: Response,
    unread: String,
}

impl Script {
    pub(crate) fn new(addr: std::net::SocketAddr, token: Option<&'static str>) -> Self {
        let base = format!("http://{addr}");
        Self { base, token }
    }

    pub(crate) fn request(&self, method: &str, path: &str) -> RequestBuilder {
        let client = tidings_servers::tls::client::http_builder()
            .no_proxy()
            .build()
            .unwrap();
        let request = client.request(method.parse().unwrap(), format!("{}{path}", self.base));
        match self.token {
            Some(token) => request.bearer_auth(token),
            None => request,
        }
    }

    pub(crate) async fn get(&self, path: &str) -> (u16, Value) {
        send(self.request("GET", path)).await
    }

    pub(crate) async fn post(&self, path: &str, body: &'static str) -> (u16, Value) {
        send(self.request("POST", path).body(body)).await
    }

    /// Submits a job, and returns its address.
    async fn submit(&self, path: &str, payload: &'static str) -> String {
        let (status, receipt) = self.post(path, payload).await;
        assert_eq!(status, 201, "{receipt}");
        format!("/v1/jobs/{}", receipt["id"].as_str().unwrap())
    }

    pub(crate) async fn follow(&self, path: &str) -> Events {
        let response = self.request("POST", path).send().await.unwrap();
        let unread = String::new();
        Events { response, unread }
    }

    async fn work(&self, path: &str) -> Events {
        let mut worker = self.follow(path).await;
        worker.expect("working").await;
        worker
    }

    async fn report(&self, job: &Value, report: &str, body: &'static str) -> u16 {
        let path = format!("/v1/attempts/{}/{report}", job["token"].as_str().unwrap());
        self.post(&path, body).await.0
    }

    /// Waits for the end of the job at this address.
    async fn ended(&self, job: &str) -> Value {
        self.get(&format!("{job}?wait=50s")).await.1
    }
}

impl Events {
    /// Returns the data of the next event, which must have this name.
    pub(crate) async fn expect(&mut self, name: &str) -> Value {
        let reading = async {
            loop {
                let Some((event, rest)) = self.unread.split_once("\n\n") else {
                    let chunk = self.response.chunk().await.unwrap().expect("more events");
                    self.unread += str::from_utf8(&chunk).unwrap();
                    continue;
                };
                let event = event.to_owned();
                self.unread = rest.to_owned();
                if !event.starts_with(':') {
                    return event;
                }
            }
        };
        let event = timeout(DEADLINE, reading).await.expect("an event in time");
        let data = event.strip_prefix(&format!("event: {name}\ndata: "));
        serde_json::from_str(data.unwrap_or_else(|| panic!("{event}"))).unwrap()
    }
}

pub(crate) async fn send(request: RequestBuilder) -> (u16, Value) {
    let response = timeout(DEADLINE, request.send()).await.unwrap().unwrap();
    let status = response.status().as_u16();
    (status, response.json().await.unwrap_or_default())
}

#[tokio::test]
async fn drain_waits_for_an_http_worker_and_does_not_blame_it() {
    let config = Config {
        client: None,
        http: "127.0.0.1:0".parse().ok(),
        ..Config::default()
    };
    let sidecar = Sidecar::start(config, None).await.unwrap();
    let script = Script::new(sidecar.http_addr().unwrap(), None);
    let first = script.submit("/v1/topics/a/jobs", "1").await;
    script.submit("/v1/topics/a/jobs?attempts=1", "2").await;
    script.submit("/v1/topics/a/jobs", "3").await;
    let mut worker = script.work("/v1/topics/a/workers?slots=2").await;
    let job = worker.expect("job").await;
    worker.expect("job").await;
    let working = async {
        assert_eq!(script.report(&job, "done", "one").await, 204);
        assert_eq!(script.ended(&first).await["result"], "one");
        assert_eq!(script.get("/v1/drain").await.1["jobs"]["running"], 1);
        drop(worker);
    };
    let ending = async {
        sidecar.drain().await;
        assert_eq!(sidecar.node().running_attempts(), 0);
        assert_eq!(sidecar.shut_down().await.remaining, 2);
    };
    tokio::join!(ending, working);
}

#[tokio::test]
async fn http_worker_gets_jobs_in_order_and_their_submitter_gets_the_results() {
    let server = HttpServer::start().await;
    let script = Script::new(server.addr, None);
    let first = script.submit("/v1/topics/sum.a/jobs?key=k", "1").await;
    let again = script.request("POST", "/v1/topics/sum.a/jobs");
    let (status, receipt) = send(again.header("Tidings-Key", "k")).await;
    assert_eq!((status, &receipt["duplicate"]), (200, &json!(true)));
    let second = script.submit("/v1/topics/sum.a/jobs?attempts=1", "2").await;
    let (_, waiting) = script.get(&format!("{first}?wait=1ms")).await;
    assert_eq!(waiting["state"], "waiting");

    let mut worker = script.work("/v1/topics/sum.*/workers?agent=adder").await;
    let job = worker.expect("job").await;
    assert_eq!(job["payload"], "1");
    assert_eq!(script.report(&job, "progress", "half").await, 204);
    assert_eq!(script.report(&job, "done", "one").await, 204);
    assert_eq!(script.report(&job, "done", "twice").await, 404);
    let done = script.ended(&first).await;
    assert_eq!([&done["result"], &done["worker"]], ["one", "adder"]);

    let job = worker.expect("job").await;
    assert_eq!(script.report(&job, "fail", "no luck").await, 204);
    assert_eq!(script.ended(&second).await["last_error"], "no luck");
    let (_, failed) = script.get("/v1/jobs?state=failed&topic=sum.*").await;
    assert_eq!(failed["jobs"].as_array().unwrap().len(), 1, "{failed}");
    assert_eq!(failed["jobs"][0]["id"], job["id"]);
    let row = &script.get("/v1/jobs/topics").await.1["topics"][0];
    assert_eq!([&row["done"], &row["failed"], &row["workers"]], [1, 1, 1]);

    let working = async {
        let job = worker.expect("job").await;
        script.report(&job, "done", "three").await
    };
    let asking = script.post("/v1/topics/sum.b/jobs?wait=50s", "3");
    assert_eq!(tokio::join!(asking, working).0.1["job"]["result"], "three");
    let metrics = script.request("GET", "/metrics").send().await.unwrap();
    let metrics = metrics.text().await.unwrap();
    for line in [
        "tidings_jobs_submitted_total 3",
        "tidings_jobs_delayed 0",
        r#"tidings_schedule_runs_total{outcome="skipped"} 0"#,
        r#"tidings_jobs{state="failed"} 1"#,
        r#"tidings_jobs_ended_total{state="failed"} 1"#,
        "tidings_job_workers 1",
    ] {
        assert!(metrics.lines().any(|found| found == line), "{metrics}");
    }
}

#[tokio::test]
async fn job_leaves_an_http_worker_that_disconnects_or_hears_of_its_cancellation() {
    let server = HttpServer::start().await;
    let script = Script::new(server.addr, None);
    let address = script.submit("/v1/topics/a/jobs", "x").await;
    let mut first = script.work("/v1/topics/a/workers").await;
    let lost = first.expect("job").await;
    let mut second = script.work("/v1/topics/a/workers").await;
    drop(first);
    let job = second.expect("job").await;
    assert_eq!((&job["id"], &job["attempt"]), (&lost["id"], &json!(2)));
    assert_eq!(script.report(&lost, "done", "late").await, 404);

    assert_eq!(script.post(&format!("{address}/cancel"), "").await.0, 200);
    let stop = second.expect("stop").await;
    assert_eq!(stop["token"], job["token"]);
    assert_eq!(stop["reason"], "cancelled");
    assert_eq!(script.report(&job, "progress", "").await, 409);
    assert_eq!(script.report(&job, "release", "").await, 409);

    assert_eq!(script.post(&format!("{address}/retry"), "").await.0, 200);
    let job = second.expect("job").await;
    assert_eq!(script.report(&job, "reject", "never").await, 204);
    assert_eq!(script.ended(&address).await["state"], "failed");
}

#[tokio::test]
async fn refused_request_about_jobs_has_a_fitting_status() {
    let jobs = JobsConfig {
        count_max: Count::of::<1>(),
        ..JobsConfig::default()
    };
    let config = tidings::Config {
        jobs,
        ..tidings::Config::default()
    };
    let server = HttpServer::start_with(config, Default::default()).await;
    let script = Script::new(server.addr, None);
    let job = script.submit("/v1/topics/a/jobs", "x").await;
    let unknown = format!("/v1/jobs/{}/cancel", "0".repeat(32));
    for (path, status, cause) in [
        ("/v1/topics/a/jobs", 507, "jobs.count_max"),
        ("/v1/topics/a/jobs?copies=3", 400, "copies"),
        ("/v1/topics/$TIDINGS.a/jobs", 400, "reserved"),
        ("/v1/topics/a/workers?slots=0", 400, "slots"),
        ("/v1/jobs/7/cancel", 400, "hexadecimal"),
        (&unknown, 404, "no job"),
        (&format!("{job}/retry"), 409, "is waiting"),
    ] {
        let (found, body) = script.post(path, "").await;
        assert_eq!(found, status, "{path}: {body}");
        assert!(body["error"].as_str().unwrap().contains(cause), "{body}");
    }
    let elsewhere = script.get(&format!("{job}?scope=other")).await;
    assert_eq!(elsewhere.1["code"], "unknown");
    let of_a_page = script.request("POST", "/v1/topics/a/workers");
    let of_a_page = of_a_page.header("origin", "http://localhost:3000");
    assert_eq!(send(of_a_page).await.0, 403);
}

#[tokio::test]
async fn jobs_over_http_follow_the_roles_and_name_their_verified_sender() {
    let identity = |name: &str| {
        let token = hash_token(name);
        format!("[[identities]]\nname = '{name}'\nrole = '{name}'\ntoken = '{token}'\n")
    };
    let roles = "
        [roles.client]
        publish = { allow = ['work.>'] }
        subscribe = { allow = [] }
        [roles.worker]
        publish = { allow = [] }
        subscribe = { allow = ['work.>'] }
        work = ['work.>']
        [roles.stranger]
        publish = ['>']
        subscribe = { allow = ['other'] }";
    let names = ["client", "worker", "stranger"];
    let config = Config {
        client: None,
        http: Some("127.0.0.1:0".parse().unwrap()),
        access: toml::from_str(&(names.map(identity).concat() + roles)).unwrap(),
        ..Config::default()
    };
    let sidecar = Sidecar::start(config, None).await.unwrap();
    let addr = sidecar.http_addr().unwrap();
    let [client, worker, stranger] = names.map(|name| Script::new(addr, Some(name)));

    let address = client.submit("/v1/topics/work.a/jobs", "x").await;
    assert_eq!(worker.post("/v1/topics/work.a/jobs", "").await.0, 403);
    assert_eq!(client.post("/v1/topics/work.a/workers", "").await.0, 403);
    assert_eq!(client.get("/v1/jobs?scope=other").await.0, 403);
    assert_eq!(worker.post(&format!("{address}/cancel"), "").await.0, 403);
    assert_eq!(stranger.get(&address).await.0, 404);
    assert_eq!(stranger.get("/v1/jobs").await.1["jobs"], json!([]));

    let mut events = worker.work("/v1/topics/work.*/workers").await;
    let job = events.expect("job").await;
    assert_eq!(job["sender"]["identity"], "client");
    assert_eq!(stranger.report(&job, "done", "forged").await, 404);
    assert_eq!(worker.report(&job, "done", "true").await, 204);
    assert_eq!(client.ended(&address).await["result"], "true");
    assert_eq!(Script::new(addr, None).get(&address).await.0, 401);
}

#[tokio::test]
async fn delayed_and_postponed_jobs_let_later_ones_pass() {
    let server = HttpServer::start().await;
    let script = Script::new(server.addr, None);
    let at = "/v1/topics/a/jobs?at=tomorrow+23:00&zone=Asia/Tokyo";
    let delayed = script.submit(at, "delayed").await;
    let due_ms = script.get(&delayed).await.1["due_ms"].as_u64().unwrap();
    assert_eq!(due_ms % 86_400_000, 14 * 3_600_000);
    let limited = script
        .submit("/v1/topics/a/jobs?attempts=1", "limited")
        .await;
    let mut worker = script.work("/v1/topics/a/workers").await;
    let job = worker.expect("job").await;
    assert_eq!(job["payload"], "limited");
    for invalid in ["retry", "retry?after=31d", "release?after=1h"] {
        assert_eq!(script.report(&job, invalid, "").await, 400, "{invalid}");
    }
    assert_eq!(script.report(&job, "retry?after=1h", "").await, 204);
    script
        .submit("/v1/topics/a/jobs/schedule?after=50ms", "soon")
        .await;
    assert_eq!(worker.expect("job").await["payload"], "soon");
    assert!(script.get(&limited).await.1["due_ms"].is_u64());
}

#[tokio::test]
async fn job_with_unclear_times_is_not_stored() {
    let server = HttpServer::start().await;
    let script = Script::new(server.addr, None);
    for request in [
        "?every=1h",
        "/schedule",
        "/schedule?at=9:00&tz=Asia/Tokyo",
        "/schedule?after=1h&at=9:00",
        "/schedule?at=9:00&zone=Mars",
        "/schedule?at=9000-01-01",
        "/schedule?every=1h",
        "/schedule?name=n&after=1h",
        "/schedule?name=n&cron=often",
        "/schedule?name=n&every=1h&key=k",
        "/schedule?name=n&every=1h&wait=1s",
    ] {
        let (status, answer) = script
            .post(&format!("/v1/topics/a/jobs{request}"), "")
            .await;
        assert_eq!(status, 400, "{request}: {answer}");
    }
    let plain = script.request("POST", "/v1/topics/a/jobs");
    assert_eq!(send(plain.header("Tidings-After", "soon")).await.0, 400);
    assert_eq!(script.get("/v1/jobs").await.1["jobs"], json!([]));
}

#[tokio::test]
async fn bulk_change_takes_only_what_its_request_names() {
    let server = HttpServer::start().await;
    let script = Script::new(server.addr, None);
    let matching = script.submit("/v1/topics/a.x/jobs", "").await;
    let other = script.submit("/v1/topics/b/jobs", "").await;
    for invalid in [
        "cancel",
        "cancel?topic=a.*&dryrun=true",
        "retry?topic=b&state=done",
    ] {
        assert_eq!(script.post(&format!("/v1/jobs/{invalid}"), "").await.0, 400);
    }
    for (path, body) in [
        ("/v1/jobs/cancel?topic=a.*".into(), "dry_run=true"),
        (format!("{other}/delete"), "dry_run=true"),
        (format!("{other}/delete?dry_run=true"), ""),
    ] {
        assert_eq!(script.post(&path, body).await.0, 400, "{path}");
    }
    for (request, count) in [
        ("cancel?topic=a.*&dry_run=true", 1),
        ("delete?topic=a.*", 0),
        ("cancel?topic=a.*", 1),
        ("retry?topic=a.*&state=cancelled", 1),
        ("delete?topic=a.*&state=waiting", 1),
    ] {
        let (_, changes) = script.post(&format!("/v1/jobs/{request}"), "").await;
        assert_eq!(changes["count"], count, "{request}");
    }
    assert_eq!(script.get(&matching).await.0, 404);
    assert_eq!(script.post(&format!("{other}/delete"), "").await.0, 200);
    assert_eq!(script.get(&other).await.0, 404);
}

#[tokio::test]
async fn serial_job_names_the_job_that_it_waits_for() {
    let server = HttpServer::start().await;
    let script = Script::new(server.addr, None);
    assert_eq!(script.post("/v1/topics/chat/jobs/serial", "").await.0, 400);
    let first = script.request("POST", "/v1/topics/chat/jobs");
    let (_, first) = send(first.header("Tidings-Serial", "c")).await;
    let mut worker = script.work("/v1/topics/chat/workers?slots=2").await;
    let running = worker.expect("job").await;
    let second = script
        .submit("/v1/topics/chat/jobs/serial?serial=c", "second")
        .await;
    let (_, waiting) = script.get(&second).await;
    assert_eq!(waiting["serial"], "c");
    assert_eq!(waiting["waits_for"], first["id"]);
    script.report(&running, "done", "").await;
    assert_eq!(worker.expect("job").await["payload"], "second");
    script
        .submit("/v1/topics/chat/jobs/serial?serial=c&after=1h", "")
        .await;
}

#[tokio::test]
async fn refusal_of_a_large_payload_names_the_setting_and_streams() {
    let server = HttpServer::start().await;
    let script = Script::new(server.addr, None);
    let max = server.node.config().limits.payload_bytes_max.get();
    for path in ["/v1/topics/a", "/v1/topics/a/jobs"] {
        // With the header, a body of the greatest length is too large as well.
        for bytes in [max, max + 1] {
            let request = script.request("POST", path).header("Tidings-Note", "x");
            let (status, refusal) = send(request.body(vec![0; bytes])).await;
            let error = refusal["error"].as_str().unwrap();
            assert_eq!(status, 413);
            assert!(error.contains("payload_bytes_max") && error.contains("stream"));
        }
    }
}

#[tokio::test]
async fn worker_is_told_whether_a_job_may_have_begun_before() {
    let server = HttpServer::start().await;
    let script = Script::new(server.addr, None);
    script.submit("/v1/topics/a/jobs", "").await;
    let mut worker = script.work("/v1/topics/a/workers").await;
    for (is_redelivered, report) in [(false, "release"), (true, "done")] {
        let job = worker.expect("job").await;
        assert_eq!(job["redelivered"], is_redelivered);
        script.report(&job, report, "").await;
    }
}

#[tokio::test]
async fn worker_gets_the_parent_that_the_query_names() {
    let server = HttpServer::start().await;
    let script = Script::new(server.addr, None);
    let parent = script.submit("/v1/topics/whole/jobs", "").await;
    let parent = parent.trim_start_matches("/v1/jobs/");
    script
        .submit(&format!("/v1/topics/part/jobs?parent={parent}"), "")
        .await;
    let job = script
        .work("/v1/topics/part/workers")
        .await
        .expect("job")
        .await;
    assert_eq!(
        job["headers"],
        json!([{ "name": "Tidings-Parent", "value": parent }])
    );
}
