//! A user with a signed token does not see the standard error of the programs that serve it.

use super::super::process::{Running, output, printed};
use super::*;

/// Logs a secret and fails. The control character is one that JSON allows and a header does not.
const FAILING: &str = r"printf 'hunter2\177\n' >&2; echo partial; exit 3";

struct Service {
    site: Site,
    token: String,
}

impl Service {
    fn start() -> Self {
        let signer = Signer::new("backend");
        let jwk = signer.jwk(json!({}));
        let settings = format!(
            "[[token_keys]]\nname = 'web'\nroles = ['asker']\npublic_key = '{jwk}'\nsubmit_jobs = true\n\
             [roles.asker]\npublish = ['ask.*']\nsubscribe = ['stream.>']\nview = 'scope'\n{BACKEND}"
        );
        Self {
            site: Site::start(&settings),
            token: signer.token_with(json!({}), json!({ "role": "asker" })),
        }
    }

    fn work(&self, arguments: &[&str]) -> Running {
        let command = ["job", "work", "ask.job", "--server", &self.site.node.client];
        Running::start(tidings(&[&command, arguments].concat()))
    }

    /// Runs a command as the user, and returns all that it prints.
    fn command(&self, arguments: &[&str]) -> String {
        let mut command = tidings(&[arguments, &["--server", &self.site.node.client]].concat());
        let ended = command.env("TIDINGS_TOKEN", &self.token).output().unwrap();
        text(&[ended.stdout, ended.stderr].concat())
    }

    /// Submits a job as the user, and returns its id.
    fn submit(&self) -> String {
        let said = self.command(&["job", "submit", "ask.job", "x", "--attempts=1"]);
        said.lines().next().unwrap().to_owned()
    }

    async fn send(&self, request: reqwest::RequestBuilder) -> String {
        let request = request.bearer_auth(&self.token).timeout(DEADLINE);
        request.send().await.unwrap().text().await.unwrap()
    }

    async fn get(&self, path: &str) -> String {
        self.send(self.site.http(&format!("GET {path}"))).await
    }

    async fn call_tool(&self, name: &str, arguments: Value) -> String {
        let params = json!({ "name": name, "arguments": arguments });
        let body = json!({ "jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": params });
        let request = self.site.http("POST /mcp").json(&body);
        let request = request.header("accept", "application/json, text/event-stream");
        self.send(request.header("mcp-protocol-version", "2025-11-25"))
            .await
    }
}

#[track_caller]
fn assert_has_only(said: &str, expected: &str) {
    assert_has(said, expected);
    assert!(!said.contains("hunter2"), "{said}");
}

#[tokio::test]
async fn standard_error_of_a_failed_job_reaches_operators_but_no_user() {
    let service = Service::start();
    let _worker = service.work(&["--stream", "--run", FAILING]);
    let id = service.submit();
    for said in [
        service.get(&format!("/v1/jobs/{id}?wait=30s")).await,
        service.get("/v1/jobs").await,
        service.get(&format!("/v1/jobs/{id}/output")).await,
        service.call_tool("get_job", json!({ "id": id })).await,
        service.call_tool("list_jobs", json!({})).await,
        service.command(&["job", "show", &id]),
        service.command(&["job", "list", "--json"]),
        service.command(&["job", "wait", &id, "--json"]),
        service.command(&["job", "wait", &id, "--follow"]),
    ] {
        assert_has_only(&said, "exit status: 3");
    }
    let server = &service.site.node.client;
    let shown = printed(&["job", "show", &id, "--server", server]);
    assert_has(&shown, "traceback   hunter2");
    let waited = output(&["job", "wait", &id, "--server", server]);
    assert_has(&text(&waited.stderr), "hunter2");
}

#[tokio::test]
async fn standard_error_is_progress_only_if_the_worker_shares_it() {
    let service = Service::start();
    let postponed = async |flags: &[&str]| {
        let program = ["--retry-after=1h", "--run=echo hunter2 >&2; exit 75"];
        let _worker = service.work(&[&program, flags, &["--count=1"]].concat());
        let path = format!("/v1/jobs/{}", service.submit());
        eventually(async || {
            let job: Value = serde_json::from_str(&service.get(&path).await).unwrap();
            job["due_ms"].is_u64().then(|| job.to_string())
        })
        .await
    };
    assert_has_only(&postponed(&[]).await, "ask.job");
    assert_has(&postponed(&["--share-stderr"]).await, "hunter2");
}

#[test]
fn answer_of_a_failed_program_has_only_its_exit_status() {
    let service = Service::start();
    let node = &service.site.node;
    let _replier = node.answerer(&["ask.reply", "--run", FAILING]);
    let _subscriber = node.subscriber(&["ask.sub", "--run", FAILING]);
    for topic in ["ask.reply", "ask.sub"] {
        let said = service.command(&["request", topic, "x", "--json", "--timeout=30s"]);
        assert_has_only(&said, "exit status: 3");
    }
}
