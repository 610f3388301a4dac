//! `tidings mcp serve`, with the official Rust SDK as its host.

mod history;
mod sessions;
mod sub_agents;
mod unreadable;

use std::io::{BufRead, Write};
use std::process::{Command, Stdio};
use std::time::Duration;

use rmcp::model::{CallToolRequestParams, ClientConfig, ProtocolVersion};
use rmcp::service::{ClientLifecycleMode, ClientServiceExt, RoleClient, RunningService};
use rustix::process::{Signal, kill_process};
use serde_json::{Value, json};
use tempfile::TempDir;
use tidings_servers::auth::hash_token;
use tokio::process::Child;
use tokio::time::{sleep, timeout};

use super::process::{Node, Running, complaint, printed, text, tidings, until};
use super::start::User;
use crate::DEADLINE;

struct Host {
    client: RunningService<RoleClient, ClientConfig>,
    server: Child,
    /// Has the agent's places, unless the test has chosen a directory.
    _state: TempDir,
}

impl Host {
    async fn start(mut serve: Command, lifecycle: ClientLifecycleMode) -> Self {
        let state = tempfile::tempdir().unwrap();
        if serve.get_envs().all(|(name, _)| name != "XDG_STATE_HOME") {
            serve.env("XDG_STATE_HOME", state.path());
        }
        let mut serve = tokio::process::Command::from(serve);
        serve.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut server = serve.kill_on_drop(true).spawn().unwrap();
        let pipes = (server.stdout.take().unwrap(), server.stdin.take().unwrap());
        let client = ClientConfig::default().serve_with_lifecycle(pipes, lifecycle);
        let client = client.await.unwrap();
        Self {
            client,
            server,
            _state: state,
        }
    }

    /// Calls a tool, which must succeed and show no handle.
    async fn call(&self, tool: &'static str, arguments: Value) -> Value {
        let arguments = arguments.as_object().unwrap().clone();
        let call = CallToolRequestParams::new(tool).with_arguments(arguments);
        let result = timeout(2 * DEADLINE, self.client.call_tool(call)).await;
        let result = result.unwrap().unwrap();
        assert_no_handles(&json!(result));
        assert_ne!(result.is_error, Some(true), "{result:?}");
        result.structured_content.unwrap()
    }

    async fn receive(&self) -> Value {
        self.call("receive", json!({ "wait_seconds": 30 })).await
    }

    async fn take_mail(&self) -> Value {
        self.call("take_job", json!({ "wait_seconds": 30 })).await["job"].take()
    }
}

fn assert_no_handles(shown: &Value) {
    let shown = shown.to_string();
    for field in ["inbox\"", "inbox`", "inbox\\", "cursor", "tidings/"] {
        assert!(!shown.contains(field), "{field} in {shown}");
    }
}

fn newest() -> ClientLifecycleMode {
    ClientLifecycleMode::Discover {
        preferred_versions: vec![ProtocolVersion::V_2026_07_28],
    }
}

fn is_member(http: &str, topic: &str) -> bool {
    let members = tidings(&["members", "--http", http, "--json", topic]).output();
    text(&members.unwrap().stdout).contains("\"agent\"")
}

#[tokio::test]
async fn hosts_of_old_and_new_revisions_share_a_node_and_see_no_handles() {
    let user = User::new();
    let serve = |name| user.tidings(&["mcp", "serve", "--name", name]);
    let alice = Host::start(serve("alice"), newest()).await;
    assert_no_handles(&json!(alice.client.list_all_tools().await.unwrap()));
    let mail = json!({ "topic": "mail.bob", "payload": "Ready?" });
    let id = alice.call("submit_job", mail).await["id"].take();

    let bob = Host::start(serve("bob"), ClientLifecycleMode::Initialize).await;
    let job = bob.take_mail().await;
    assert_eq!(
        (&job["payload"], &job["sender"]["agent"]),
        (&json!("Ready?"), &json!("alice"))
    );
    bob.call(
        "report_job",
        json!({ "id": id, "report": "done", "payload": "Yes." }),
    )
    .await;
    let job = alice
        .call("get_job", json!({ "id": id, "wait_seconds": 30 }))
        .await;
    assert_eq!(job["result"], "Yes.");

    let long = "x".repeat(50_000);
    let asking = alice.call(
        "request",
        json!({ "topic": "agent.bob", "payload": "Why?" }),
    );
    let answering = async {
        let reply_to = bob.receive().await["messages"][0]["reply_to"].take();
        bob.call("publish", json!({ "topic": reply_to, "payload": long }))
            .await
    };
    let (first, _) = tokio::join!(asking, answering);
    let rest = alice.receive().await;
    let parts = [&first["answer"], &rest["messages"][0]];
    assert_eq!(
        parts.map(|part| part["payload"].as_str().unwrap()).concat(),
        long
    );

    drop(alice);
    until("alice has gone", || !is_member(&user.http, "agent.alice"));
    assert!(is_member(&user.http, "agent.bob"));
}

#[tokio::test]
async fn agent_does_not_receive_its_own_request() {
    let node = Node::start_with(&[]);
    let serve = |name| tidings(&["mcp", "serve", "--name", name, "--http", &node.http]);
    let alice = Host::start(serve("alice"), newest()).await;
    let bob = Host::start(serve("bob"), newest()).await;
    for host in [&alice, &bob] {
        host.call("subscribe", json!({ "topics": ["team"] })).await;
    }
    let asking = alice.call("request", json!({ "topic": "team", "payload": "?" }));
    let answering = async {
        let reply_to = bob.receive().await["messages"][0]["reply_to"].take();
        let answer = json!({ "topic": reply_to, "payload": "!" });
        bob.call("publish", answer).await
    };
    assert_eq!(tokio::join!(asking, answering).0["answer"]["payload"], "!");
    let received = alice.call("receive", json!({ "wait_seconds": 0 })).await;
    assert_eq!(received["messages"], json!([]));
}

#[tokio::test]
async fn agent_and_its_job_last_exactly_as_long_as_the_server() {
    let node = Node::start_with(&[("TIDINGS_MCP__INBOX_EXPIRY", "100ms")]);
    let serve = || tidings(&["mcp", "serve", "--name", "bob", "--http", &node.http]);
    let mut bob = Host::start(serve(), newest()).await;
    printed(&[
        "job",
        "submit",
        "--server",
        &node.client,
        "mail.bob",
        "work",
    ]);
    let id = bob.take_mail().await["id"].take();
    sleep(Duration::from_millis(500)).await;
    bob.call("report_job", json!({ "id": id, "report": "progress" }))
        .await;
    assert!(is_member(&node.http, "agent.bob"));

    bob.server.kill().await.unwrap();
    until("bob has gone", || !is_member(&node.http, "agent.bob"));
    let job = Host::start(serve(), newest()).await.take_mail().await;
    assert_eq!((&job["id"], &job["attempt"]), (&id, &json!(2)));
}

#[tokio::test]
async fn agent_returns_after_a_crash_of_its_node_and_learns_of_the_gap() {
    let user = User::new();
    let bob = Host::start(user.tidings(&["mcp", "serve", "--name", "bob"]), newest()).await;
    let publish = |topic, text| printed(&["pub", "--server", &user.client, topic, text]);
    for _ in 0..2 {
        bob.call("subscribe", json!({ "topics": r#"["news", "old"]"# }))
            .await;
    }
    bob.call("unsubscribe", json!({ "topics": "old" })).await;
    for text in ["one", "two"] {
        publish("news", text);
        let messages = bob.receive().await["messages"].take();
        assert_eq!(
            (&messages[0]["payload"], &messages[1]),
            (&json!(text), &Value::Null)
        );
    }

    let crashed = user.pid().unwrap();
    kill_process(crashed, Signal::KILL).unwrap();
    until("bob is back", || {
        user.pid().is_some_and(|pid| pid != crashed) && is_member(&user.http, "news")
    });
    assert_eq!(bob.receive().await["interrupted"], true);
    publish("old", "unwanted");
    publish("news", "three");
    let received = bob.receive().await;
    assert_eq!(received["messages"][0]["payload"], "three");
    assert_eq!(received["interrupted"], Value::Null);
}

#[tokio::test]
async fn agent_keeps_its_job_and_its_file_through_a_restart_of_its_node() {
    let user = User::new();
    let host = |name| Host::start(user.tidings(&["mcp", "serve", "--name", name]), newest());
    let (bob, carol) = (host("bob").await, host("carol").await);
    let job = carol
        .call(
            "submit_job",
            json!({ "topic": "mail.bob", "payload": "fix the cart" }),
        )
        .await;
    bob.take_mail().await;
    let claim = bob.call("claim", json!({ "path": "cart.py" })).await;
    bob.call("claim", json!({ "path": "done.py" })).await;
    bob.call("release", json!({ "path": "done.py" })).await;

    user.stop();
    user.start();
    assert_eq!(
        carol.call("claim", json!({ "path": "cart.py" })).await["held"],
        false
    );
    let again = bob.call("claim", json!({ "path": "cart.py" })).await;
    assert_eq!(
        (&again["fence"], &again["warning"]),
        (&claim["fence"], &Value::Null)
    );
    bob.call("report_job", json!({ "id": job["id"], "report": "done" }))
        .await;
}

#[tokio::test]
async fn only_permitted_senders_cause_a_notice_which_has_no_content_and_takes_no_job() {
    let user = User::new();
    let identities = ["bob", "boss", "stranger"].map(|name| {
        let hash = hash_token(name);
        format!("[[identities]]\nname = '{name}'\ntoken = '{hash}'\nrole = 'all'\n")
    });
    let settings = user.state.path().join("node.toml");
    std::fs::write(&settings, identities.concat() + "[roles.all]\nwork = '>'\n").unwrap();
    let node = Node::start(&["--config", settings.to_str().unwrap()]);
    let submit = |token, topic| {
        let mut submit = tidings(&["job", "submit", "--server", &node.client, topic, "secret"]);
        assert!(
            submit
                .env("TIDINGS_TOKEN", token)
                .output()
                .unwrap()
                .status
                .success()
        );
    };
    submit("stranger", "build.x");
    submit("boss", "mail.bob");
    submit("boss", "mail.bob");
    let serve = || {
        let mut serve = user.tidings(&["mcp", "serve", "--name", "bob", "--http", &node.http]);
        serve.args(["--wake-for", "boss", "--jobs", "build.*"]);
        serve
    };
    let mut anonymous = serve();
    let (input, _open) = std::io::pipe().unwrap();
    anonymous.stdin(input);
    assert!(complaint(anonymous).contains("needs credentials"));

    let mut serve = serve();
    serve.env("TIDINGS_TOKEN", "bob");
    let bob = Host::start(serve, newest()).await;
    let hook =
        || Running::start(user.tidings(&["mcp", "notices", "--name", "bob", "--hook"])).end();
    let notice = |topic| {
        let text = format!("Tidings: mail or jobs from other agents are waiting on {topic}.");
        (Some(2), text + " The tool take_job fetches them.\n")
    };
    assert_eq!(hook(), notice("mail.bob"));
    assert_eq!(bob.take_mail().await["attempt"], 1);
    submit("boss", "build.y");
    assert_eq!(hook(), notice("build.*"));
}

#[test]
fn channel_gets_a_notice_and_the_default_name_is_that_of_host_and_project() {
    let node = Node::start(&[]);
    printed(&[
        "job",
        "submit",
        "--server",
        &node.client,
        "mail.claude-code-my-shop",
        "hi",
    ]);
    let mut serve = tidings(&["mcp", "serve", "--http", &node.http]);
    serve.args(["--wake-for", "unverified", "--channel"]);
    let (input, mut host) = std::io::pipe().unwrap();
    serve
        .env("CLAUDE_PROJECT_DIR", "/home/me/My Shop")
        .stdin(input);
    let mut server = Running::start(serve);
    let mut lines = server.stdout().lines();
    let mut exchange = |line: String| {
        writeln!(host, "{line}").unwrap();
        serde_json::from_str::<Value>(&lines.next().unwrap().unwrap()).unwrap()
    };
    assert_eq!(exchange("{".into())["error"]["code"], -32700);
    let info = json!({ "name": "claude-code", "version": "1" });
    let params = json!({ "protocolVersion": "2024-11-05", "capabilities": {}, "clientInfo": info });
    let initialize = json!({ "jsonrpc": "2.0", "id": 1, "method": "initialize", "params": params });
    let result = exchange(initialize.to_string())["result"].take();
    assert_eq!(result["protocolVersion"], "2024-11-05");
    assert_eq!(
        result["capabilities"]["experimental"]["claude/channel"],
        json!({})
    );
    let initialized = json!({ "jsonrpc": "2.0", "method": "notifications/initialized" });
    assert_eq!(
        exchange(initialized.to_string())["method"],
        "notifications/claude/channel"
    );

    let request = |id, method| json!({ "jsonrpc": "2.0", "id": id, "method": method });
    let batch = json!([request(2, "tools/list"), initialized, request(3, "ping"), 4]);
    let responses = exchange(batch.to_string());
    assert!(responses[0]["result"]["tools"].is_array());
    assert_eq!(responses[1]["id"], 3);
    assert_eq!(responses[2]["error"]["code"], -32600);

    drop(host);
    assert_eq!(server.end().0, Some(0));
}

#[tokio::test]
async fn only_a_job_that_is_due_causes_a_notice() {
    let user = User::new();
    let node = Node::start(&[]);
    let submit =
        |job: &[&str]| printed(&[&["job", "submit", "--server", &node.client], job].concat());
    submit(&["build", "later", "--after=1h"]);
    submit(&["build", "hourly", "--name=n", "--every=1h"]);
    submit(&["mail.bob", "reminder", "--after=1s"]);
    let mut serve = user.tidings(&["mcp", "serve", "--name", "bob", "--http", &node.http]);
    serve.args(["--wake-for", "unverified", "--jobs", "build"]);
    let bob = Host::start(serve, newest()).await;
    for _ in 0..2 {
        let hook = user.tidings(&["mcp", "notices", "--name", "bob", "--hook"]);
        let (_, notice) = Running::start(hook).end();
        assert!(notice.contains("waiting on mail.bob. "), "{notice}");
        let id = bob.take_mail().await["id"].take();
        bob.call(
            "report_job",
            json!({ "id": id, "report": "release", "after_seconds": 1 }),
        )
        .await;
    }
}

#[test]
fn cancellation_that_crosses_the_result_of_receive_loses_no_message() {
    let node = Node::start(&[]);
    let state = tempfile::tempdir().unwrap();
    let mut serve = tidings(&["mcp", "serve", "--name", "bob", "--http", &node.http]);
    let (input, host) = std::io::pipe().unwrap();
    serve.stdin(input).env("XDG_STATE_HOME", state.path());
    let mut server = Running::start(serve);
    let mut lines = server.stdout().lines();
    let send = |message: Value| writeln!(&host, "{message}").unwrap();
    let mut receive = |id: u64, seconds: u64, sub_agent: &str| {
        let arguments = json!({ "wait_seconds": seconds, "sub_agent": sub_agent });
        let params = json!({ "name": "receive", "arguments": arguments });
        send(json!({ "jsonrpc": "2.0", "id": id, "method": "tools/call", "params": params }));
        let response: Value = serde_json::from_str(&lines.next().unwrap().unwrap()).unwrap();
        response["result"]["structuredContent"]["messages"][0]["payload"].clone()
    };
    for (id, sub_agent) in [(10, ""), (20, "helper")] {
        receive(id, 0, sub_agent);
        node.publish(&["agent.bob", "hello"]);
        assert_eq!(receive(id + 1, 30, sub_agent), "hello");
        let params = json!({ "requestId": id + 1 });
        send(json!({ "jsonrpc": "2.0", "method": "notifications/cancelled", "params": params }));
        assert_eq!(receive(id + 2, 0, sub_agent), "hello");
        assert_eq!(receive(id + 3, 0, sub_agent), Value::Null);
    }
}
