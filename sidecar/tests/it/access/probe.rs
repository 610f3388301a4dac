//! Sends a valid request for any subject, route, tool or resource, and tells whether it was refused.

use tidings::access::Operation;
use tidings::jobs::JobOptions;
use tidings::streams::{NamedStreamOptions, StreamOptions};
use tidings_servers::auth::TokenKeys;
use tokio::task::JoinSet;

use super::*;

/// A node whose only identity has the role under test.
pub(super) struct Probe {
    sidecar: Sidecar,
    http: reqwest::Client,
}

/// A request to try.
#[derive(Debug, Clone, Copy)]
pub(super) struct Attempt<'a> {
    pub(super) operation: &'a Operation,
    /// A subject, route, tool or resource of the operation.
    pub(super) request: &'a str,
    pub(super) topic: &'a str,
    pub(super) is_own_job: bool,
    pub(super) has_token: bool,
}

impl Probe {
    pub(super) async fn start() -> Self {
        Self {
            sidecar: TestServer::start(false).await.sidecar,
            http: tidings_servers::tls::client::http_builder()
                .no_proxy()
                .build()
                .unwrap(),
        }
    }

    /// Returns whether the role may do this. Panics if the request fails for another reason.
    pub(super) async fn allows(&self, role: &RoleConfig, attempt: Attempt<'_>) -> bool {
        let Attempt {
            operation,
            request,
            topic,
            ..
        } = attempt;
        self.set_role(role);
        let (job, stream, _responder) = self.prepare(role, attempt).await;
        let fill = |text: &str| {
            let action = if is_retry(operation) {
                "retry"
            } else {
                "cancel"
            };
            let values = [
                ("named.{stream}.{topic}", &stream[..]),
                ("{topic}", topic),
                ("{job}", &job),
                ("{stream}", &stream),
                ("{action}", action),
                ("{number}", "1"),
                ("{slots}", "1"),
                ("{start}", "now"),
                ("{time}", "1s"),
                ("{token}", "1"),
                ("{report}", "done"),
                ("{name}", "files"),
                ("{file}", "main.js"),
            ];
            values.iter().fold(text.to_owned(), |text, (name, value)| {
                text.replace(name, value)
            })
        };
        let (target, body) = (fill(request), fill(body_of(request)));
        let answer = if operation.nats.contains(&request) {
            self.by_nats(&target, &body).await
        } else if operation.http.contains(&request) {
            self.by_http(
                &(target + &fill(query_of(request))),
                body,
                attempt.has_token,
            )
            .await
        } else {
            self.by_http("POST /mcp", mcp_call(&target, &body), true)
                .await
        };
        let has_any = |texts: &[&str]| texts.iter().any(|text| answer.contains(text));
        let is_refused = has_any(&REFUSALS)
            || answer.starts_with("-ERR 'Permissions") && answer.ends_with("\"'")
            || LISTS.contains(&request) && !answer.contains(&format!("\"{topic}\""));
        let asks_for_nothing_real = operation.needs.is_empty() || request == "GET /v1/policy";
        let has_failed = has_any(&FAILURES) && !asks_for_nothing_real;
        assert!(is_refused || !has_failed, "{request}: {answer}");
        assert!(
            !has_any(&["no service", "unknown path"]),
            "{request}: {answer}"
        );
        !is_refused
    }

    fn set_role(&self, role: &RoleConfig) {
        let identity = json!({ "name": "caller", "role": "role", "token": hash_token("t0ken") });
        let config = json!({ "identities": [identity], "roles": { "role": role } });
        let identities = self.sidecar.identities();
        // This ends the sessions of the last attempt.
        identities
            .replace(&IdentitiesConfig::default(), TokenKeys::default())
            .unwrap();
        identities
            .replace(
                &serde_json::from_value(config).unwrap(),
                TokenKeys::default(),
            )
            .unwrap();
    }

    /// Makes a job, a kept message, a stream and a responder for the request to act on.
    async fn prepare(
        &self,
        role: &RoleConfig,
        attempt: Attempt<'_>,
    ) -> (String, String, JoinSet<()>) {
        let options = SessionOptions {
            scope: role.scope.clone().unwrap_or_default(),
            access: Access::everything(if attempt.is_own_job {
                "caller"
            } else {
                "other"
            }),
            ..SessionOptions::default()
        };
        let (session, mut inbox) = self.sidecar.node().session(options).unwrap();
        let message = Message::new(attempt.topic.parse().unwrap(), "x");
        if attempt.operation.mcp.contains(&"get") {
            session.broadcast(message.clone().kept()).unwrap();
        }
        if attempt.operation.name.ends_with("history") {
            let history = session.history();
            history
                .keep(&attempt.topic.parse().unwrap(), Default::default())
                .await
                .unwrap();
        }
        let job = session
            .submit(message, &JobOptions::default())
            .await
            .unwrap()
            .id;
        // A failed job can be retried, and nobody has to wait for it.
        let waits = [".job.wait.", ".job.stream.", "/output"]
            .iter()
            .any(|part| attempt.request.contains(part));
        if is_retry(attempt.operation) && !attempt.request.contains("run") || waits {
            let mut worker = session.work(&attempt.topic.parse().unwrap(), 1).unwrap();
            worker.next().await.unwrap().reject("no").unwrap();
            session.jobs().wait(job).await.unwrap();
        }
        let name = attempt.topic.parse().unwrap();
        let needs_name = ["Find or read a named", "Stop a named"]
            .iter()
            .any(|start| attempt.operation.name.starts_with(start));
        let writer = match needs_name || attempt.request.contains(".named.") {
            true => {
                session
                    .stream_named(&name, NamedStreamOptions::default())
                    .await
            }
            false => session.stream(StreamOptions::default()),
        };
        let writer = writer.unwrap();
        let stream = writer.id().to_string();
        writer.finish();
        session.subscribe(&attempt.topic.parse().unwrap()).unwrap();
        let mut responder = JoinSet::new();
        responder.spawn(async move {
            while let Ok(delivery) = inbox.recv().await {
                let _ = session.answer(&delivery, "x");
            }
        });
        (job.to_string(), stream, responder)
    }

    async fn by_nats(&self, subject: &str, body: &str) -> String {
        let (mut client, _) = connect(self.sidecar.client_addr().unwrap()).await;
        let options = json!({ "verbose": false, "headers": true, "auth_token": "t0ken", "tidings_resume_key": "k".repeat(16) });
        client.tell(format!("CONNECT {options}\r\n")).await;
        let tokens: Vec<_> = subject.split('.').collect();
        match tokens[1..] {
            ["gaps" | "senders" | "refusals" | "moving"]
            | ["job", "stops" | "stop_timeout" | "work", ..]
            | ["claim" | "from", ..] => client.ask(&format!("SUB {subject} 1\r\n")).await.concat(),
            ["get", ..] => {
                let request = format!("SUB _INBOX.x 9\r\nPUB {subject} _INBOX.x 0\r\n\r\n");
                client.ask(&request).await.concat()
            }
            ["job", "resume", ..] => {
                client.send(format!("SUB {subject} 1\r\n")).await;
                client.line().await;
                // Only a client with the right learns that the job is not running.
                let answer = client.line().await;
                if answer.contains("stopped") {
                    String::new()
                } else {
                    answer
                }
            }
            ["unread", ..] => client
                .ask(&format!("PUB {subject} 10\r\n1 _INBOX.x\r\n"))
                .await
                .concat(),
            ["credit", _] => client
                .ask(&format!("PUB {subject} 0\r\n\r\n"))
                .await
                .concat(),
            ["stream", verb @ ("push" | "finish" | "fail"), _] => {
                let opened = request(&mut client, "$TIDINGS.stream.open", "").await;
                let json: Value = serde_json::from_str(&opened).unwrap_or_default();
                match json["stream"].as_str() {
                    Some(id) => {
                        request(&mut client, &format!("$TIDINGS.stream.{verb}.{id}"), "").await
                    }
                    None => opened,
                }
            }
            _ => request(&mut client, subject, body).await,
        }
    }

    async fn by_http(&self, route: &str, body: String, has_token: bool) -> String {
        let (method, path) = route.split_once(' ').unwrap_or(("POST", route));
        let url = format!("http://{}{path}", self.sidecar.http_addr().unwrap());
        let request = match has_token {
            true => self
                .http
                .request(method.parse().unwrap(), url)
                .bearer_auth("t0ken"),
            false => {
                let stranger = tidings_servers::tls::client::http_builder()
                    .no_proxy()
                    .local_address(IpAddr::from(somewhere()));
                stranger
                    .build()
                    .unwrap()
                    .request(method.parse().unwrap(), url)
            }
        };
        let request = request
            .header("content-type", "application/json")
            .header("accept", "application/json, text/event-stream")
            .header("mcp-protocol-version", "2025-11-25");
        let response = request.body(body).timeout(DEADLINE).send().await.unwrap();
        let status = response.status();
        // Other successful answers may have no end, or mention refusals.
        let tells_more = !status.is_success()
            || path == "/mcp"
            || path.starts_with("/v1/jobs")
            || path == "/v1/history";
        match tells_more {
            true => format!("status {status}: {}", response.text().await.unwrap()),
            false => String::new(),
        }
    }
}

async fn request(client: &mut Client, subject: &str, body: &str) -> String {
    let block = match subject.split('.').nth(2) {
        Some("schedule") => "NATS/1.0\r\nTidings-After: 1h\r\n\r\n",
        Some("serial") => "NATS/1.0\r\nTidings-Serial: s\r\n\r\n",
        _ => "NATS/1.0\r\n\r\n",
    };
    let sizes = format!("{} {}", block.len(), block.len() + body.len());
    client.tell("SUB _INBOX.x 9\r\n").await;
    client
        .send(format!(
            "HPUB {subject} _INBOX.x {sizes}\r\n{block}{body}\r\n"
        ))
        .await;
    match client.line().await {
        line if line.starts_with("MSG") => client.line().await,
        error => error,
    }
}

fn mcp_call(name: &str, arguments: &str) -> String {
    let method = if name.contains("://") {
        "resources/read"
    } else {
        "tools/call"
    };
    let arguments = serde_json::from_str(arguments).unwrap_or_else(|_| json!({}));
    let params = json!({ "name": name, "uri": name, "arguments": arguments });
    json!({ "jsonrpc": "2.0", "id": 1, "method": method, "params": params }).to_string()
}

fn is_retry(operation: &Operation) -> bool {
    operation.name.starts_with("Retry")
}

fn body_of(request: &str) -> &'static str {
    match request {
        "$TIDINGS.mcp.changed" => r#"{"server":"s","known":{}}"#,
        "$TIDINGS.job.change" => r#"{"action":"{action}","pattern":"{topic}"}"#,
        "$TIDINGS.job.list" => r#"{"pattern":"{topic}"}"#,
        "PUT /v1/topics/{topic}" => r#"{"description":"d"}"#,
        "/mcp/{name}" => r#"{"jsonrpc":"2.0","id":1,"method":"initialize"}"#,
        "POST /v1/mcp/agents" => r#"{"name":"a"}"#,
        "publish" | "request" | "submit_job" => r#"{"topic":"{topic}","payload":"x"}"#,
        "subscribe" => r#"{"topics":["{topic}"]}"#,
        "$TIDINGS.history.read"
        | "$TIDINGS.history.keep"
        | "$TIDINGS.history.drop"
        | "$TIDINGS.history.clear"
        | "members"
        | "take_job"
        | "list_jobs"
        | "claim"
        | "get"
        | "history" => r#"{"topic":"{topic}"}"#,
        "get_job" => r#"{"id":"{job}"}"#,
        "change_job" => r#"{"id":"{job}","action":"{action}"}"#,
        _ => "",
    }
}

fn query_of(route: &str) -> &'static str {
    match route {
        "POST /v1/topics/{topic}/jobs/schedule" => "?after=1h",
        "POST /v1/topics/{topic}/jobs/serial" => "?serial=s",
        "GET /v1/topics/{topic}/explain" => "?timeout=10ms",
        "GET /v1/jobs" | "POST /v1/jobs/cancel" | "POST /v1/jobs/retry" => "?topic={topic}",
        "POST /v1/jobs/delete" => "?topic={topic}&state=waiting",
        _ => "",
    }
}

/// A job that the caller may not see is unknown, and a change of many jobs leaves it out.
const REFUSALS: [&str; 5] = [
    "Tidings-Refused: denied",
    "this identity may not",
    "status 401",
    "is known",
    "\"count\":0",
];
const FAILURES: [&str; 8] = [
    "Tidings-Refused",
    "\"refused\"",
    "-ERR",
    "status 4",
    "status 5",
    "{\"error\":",
    "\"error\":{",
    "\"isError\":true",
];
/// The requests that leave out what the caller may not see.
const LISTS: [&str; 7] = [
    "$TIDINGS.history.rules",
    "GET /v1/history",
    "$TIDINGS.job.list",
    "$TIDINGS.job.topics",
    "GET /v1/jobs",
    "GET /v1/jobs/topics",
    "list_jobs",
];
