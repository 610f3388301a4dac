//! Restricted clients call everything in the table of operations, with extreme arguments and without a pause.
//!
//! `TIDINGS_TEST_SEED` chooses other arguments.

use std::fs;
use std::time::Duration;

use futures::future::join_all;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use rustix::process::Signal;
use serde_json::{Value, json};
use tidings::access::Operation;
use tidings_servers::auth::hash_token;
use tokio::io::{AsyncWriteExt, copy, sink};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::clusters::Pair;
use super::overload::with_limit;
use super::process::{Node, path};
use crate::DEADLINE;
use crate::client::{Client, unique_topic};
use crate::tokens::{SECRET, token_with};

/// The node's limits are low enough for the careless clients to reach them.
fn settings(has_careless_clients: bool) -> String {
    let small = hash_token("small");
    let careless = format!(
        "[[identities]]\nname = 'small'\nrole = 'small'\ntoken = '{small}'\n\
         [[token_keys]]\nname = 'web'\nsecret = '{SECRET}'\nroles = ['small']\nsubmit_jobs = true\n"
    );
    format!(
        "limits.waiting_bytes_max = 4194304\nlimits.streams_max = 128\ngossip.memberships_bytes_max = 400000\nmcp.inbox_expiry = '1s'\n\
         gateway.ping_interval = '1d'\n\
         [[identities]]\nname = 'good'\nrole = 'good'\nanonymous = true\n\
         {}[roles.good]\nwork = '>'\nview = 'everything'\n\
         [roles.small]\npublish = {{ deny = ['unique.>'] }}\nsubscribe = {{ deny = ['unique.>'] }}\nwork = ['wild.>']\n\
         operate = false\nsubscriptions_max = 100\n",
        if has_careless_clients { &careless } else { "" }
    )
}

/// Draws the parts of requests. Most are valid, because a refused request makes the node hold nothing.
struct Arguments(StdRng);

impl Arguments {
    fn one_of(&mut self, choices: &[&str]) -> String {
        choices.choose(&mut self.0).unwrap().to_string()
    }

    fn topic(&mut self) -> String {
        let number = self.0.random::<u32>();
        match self.0.random_range(0..8) {
            0 => format!("wild.{number}.{}", "x".repeat(3_900)),
            1 => format!("wild{}", ".x".repeat(240)),
            2 => self.one_of(&["wild.>", "wild.*.*", ">", "wild.\u{200b}\u{301}"]),
            3 | 4 => "wild.same".into(),
            _ => format!("wild.{number}"),
        }
    }

    fn fill(&mut self, template: &str) -> String {
        let parts = template.split(['{', '}']).enumerate();
        let filled = parts.map(|(index, part)| match part {
            _ if index % 2 == 0 => part.to_owned(),
            "topic" => self.topic(),
            "job" => format!("{:032x}", self.0.random::<u128>()),
            _ => self.one_of(&[
                "1",
                "1",
                "4096",
                "0",
                "-1",
                "1s",
                "done",
                "18446744073709551615",
            ]),
        });
        filled.collect()
    }

    fn fields(&mut self) -> Value {
        let topic = self.topic();
        let choices = [
            json!({}),
            json!({ "topic": topic }),
            json!({ "topics": [topic] }),
            json!({ "name": "agent" }),
            json!({ "topic": topic, "payload": "x".repeat(20_000) }),
            json!({ "pattern": topic, "limit": u64::MAX }),
        ];
        choices.choose(&mut self.0).unwrap().clone()
    }

    fn body(&mut self) -> String {
        match self.0.random_range(0..16) {
            0 => "x".repeat(200_000),
            1 => format!("{{\"a\":{}{}}}", "[".repeat(126), "]".repeat(126)),
            2..8 => String::new(),
            _ => self.fields().to_string(),
        }
    }

    fn nats(&mut self, template: &str, sid: usize) -> String {
        let subject = self.fill(template);
        match self.0.random_range(0..6) {
            0 => format!("SUB {subject} {sid}\r\n"),
            1 => format!(
                "SUB {subject} {sid}\r\nUNSUB {sid} {}\r\n",
                self.one_of(&["", "1"])
            ),
            2 => format!("SUB {} {sid}\r\n", self.topic()),
            _ => {
                let header = self.one_of(&[
                    "X: y",
                    "X: y",
                    "Tidings-Serial: #",
                    "Tidings-After: 1h",
                    "Tidings-Key: #",
                ]);
                let block = format!(
                    "NATS/1.0\r\n{}\r\n\r\n",
                    header.replace('#', &sid.to_string())
                );
                let body = self.body();
                let sizes = format!("{} {}", block.len(), block.len() + body.len());
                format!("HPUB {subject} _INBOX.r.{sid} {sizes}\r\n{block}{body}\r\n")
            }
        }
    }

    fn http(&mut self, route: &str) -> (String, String) {
        // A route refuses the parameters that it does not know.
        let queries: &[&str] = match route {
            "POST /v1/topics/{topic}" => &["", "?assured=10m"],
            _ if route.contains("{topic}/jobs") => &["", "?serial=a", "?after=1h"],
            _ if route.ends_with("/explain") => &["", "?timeout=10m"],
            _ if route.contains('{') => &[""],
            _ => &["", "", "?topic=wild.>"],
        };
        let query = self.one_of(queries);
        (self.fill(route) + &query, self.body())
    }

    fn mcp(&mut self, name: &str) -> (String, String) {
        let method = if name.contains("://") {
            "resources/read"
        } else {
            "tools/call"
        };
        let name = self.fill(name);
        let params = json!({ "name": name, "uri": name, "arguments": self.fields() });
        let call = json!({ "jsonrpc": "2.0", "id": 1, "method": method, "params": params });
        ("POST /mcp".into(), call.to_string())
    }
}

fn greeting(token: Option<&str>) -> String {
    let options = json!({ "verbose": false, "headers": true, "auth_token": token });
    format!("CONNECT {options}\r\nSUB _INBOX.r.* r\r\n")
}

/// Sends everything, and then keeps the connection open. It reads the answers only if `reads` is set.
async fn flood(addr: String, operations: String, reads: bool) {
    let (mut answers, mut stream) = TcpStream::connect(addr).await.unwrap().into_split();
    let mut unread = sink();
    let reading = async { reads && copy(&mut answers, &mut unread).await.is_ok() };
    // The node may close the connection.
    let _ = tokio::join!(stream.write_all(operations.as_bytes()), reading);
    std::future::pending().await
}

fn request(
    http: &reqwest::Client,
    node: &Node,
    token: &str,
    route: &str,
) -> reqwest::RequestBuilder {
    let (method, path) = route.split_once(' ').unwrap_or(("POST", route));
    http.request(
        method.parse().unwrap(),
        format!("http://{}{path}", node.http),
    )
    .bearer_auth(token)
    .header("content-type", "application/json")
    .header("accept", "application/json, text/event-stream")
    .header("mcp-protocol-version", "2025-11-25")
}

async fn innocent(node: &Node) -> Client {
    let mut client = Client::connect(&node.client).await;
    client.tell(greeting(None)).await;
    client
}

/// Passes a message and a job from a new client of one node to a new client of the other, which then takes a claim and opens a stream.
async fn run_errands(from: &Node, to: &Node) {
    let (mut sender, mut receiver) = (innocent(from).await, innocent(to).await);
    let topic = unique_topic();
    receiver
        .send(format!(
            "SUB {topic} 1\r\nPUB $TIDINGS.barrier _INBOX.r.1 0\r\n\r\n"
        ))
        .await;
    expect(&mut receiver, "MSG _INBOX.r.1").await;
    sender
        .send(format!(
            "PUB {topic} 7\r\nmessage\r\nPUB $TIDINGS.job.submit.{topic} _INBOX.r.2 4\r\ntask\r\n"
        ))
        .await;
    expect(&mut receiver, "message").await;
    expect(&mut sender, "\"id\"").await;
    receiver
        .send(format!("SUB $TIDINGS.job.work.1.{topic} 2\r\n"))
        .await;
    expect(&mut receiver, "task").await;
    receiver
        .send(format!("SUB $TIDINGS.claim.{topic}.leader 3\r\n"))
        .await;
    expect(&mut receiver, "\"held\"").await;
    receiver
        .send("PUB $TIDINGS.stream.open _INBOX.r.3 0\r\n\r\n")
        .await;
    expect(&mut receiver, "\"stream\"").await;
}

async fn expect(client: &mut Client, text: &str) {
    let mut line = String::new();
    while !line.contains(text) {
        line = client.line().await;
        assert!(
            !line.contains("-ERR") && !line.contains("\"error\""),
            "{line}"
        );
    }
}

/// Returns the resources of which clients hold any. The node's own traffic takes a little memory.
async fn charged(http: &reqwest::Client, node: &Node) -> Vec<String> {
    let metrics = http
        .get(format!("http://{}/metrics", node.http))
        .send()
        .await
        .unwrap()
        .text()
        .await
        .unwrap();
    let lines = metrics
        .lines()
        .filter_map(|line| line.strip_prefix("tidings_charged")?.split_once(' '));
    let held = lines.filter(|(labels, amount)| {
        amount.parse::<u64>().unwrap()
            > if labels.contains("waiting_bytes") {
                256 << 10
            } else {
                0
            }
    });
    held.map(|(labels, amount)| format!("{labels} {amount}"))
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn careless_use_of_any_operation_harms_nobody_and_leaves_nothing_behind() {
    let seed = std::env::var("TIDINGS_TEST_SEED").map_or(1, |seed| seed.parse().unwrap());
    let mut arguments = Arguments(StdRng::seed_from_u64(seed));
    let pair = Pair::start_as(
        |command| with_limit("-d 1048576", &command),
        &settings(true),
    );
    let (near, far) = (&pair.first, &pair.second);
    let http = tidings_servers::tls::client::http_builder()
        .no_proxy()
        .build()
        .unwrap();

    for (row, operation) in Operation::ALL.iter().enumerate() {
        // One user would soon be slowed down to a few subscriptions a second.
        let tokens = [
            "small".to_owned(),
            token_with(json!({ "sub": row.to_string(), "role": "small" })),
        ];
        let mut floods = JoinSet::new();
        for token in &tokens {
            Client::connect(&near.client)
                .await
                .tell(greeting(Some(token)))
                .await;
            for template in operation.nats {
                let operations: String =
                    (0..150).map(|sid| arguments.nats(template, sid)).collect();
                floods.spawn(flood(
                    near.client.clone(),
                    greeting(Some(token)) + &operations,
                    arguments.0.random(),
                ));
            }
            let mut calls = Vec::new();
            for _ in 0..8 {
                calls.extend(operation.http.iter().map(|route| arguments.http(route)));
                calls.extend(operation.mcp.iter().map(|name| arguments.mcp(name)));
            }
            let calls = calls
                .into_iter()
                .map(|(route, body)| request(&http, near, token, &route).body(body).send());
            // Some calls wait for minutes, and the others stay open unread.
            let calls: Vec<_> = calls
                .map(|call| timeout(Duration::from_millis(300), call))
                .collect();
            let responses = join_all(calls).await;
            floods.spawn(async move {
                let _open = responses;
                std::future::pending().await
            });
        }
        for _ in 0..3 {
            tokio::join!(run_errands(near, far), run_errands(far, near));
        }
        println!("{}: {:?}", operation.name, charged(&http, near).await);
    }
    assert!(!charged(&http, near).await.is_empty());

    // This ends the sessions that a node keeps for HTTP callers.
    fs::write(path(&pair._directory, "tidings.toml"), settings(false)).unwrap();
    for node in [near, far] {
        node.running.signal(Signal::HUP);
        node.running.says("reloaded identities and roles");
    }
    let cancel = r#"{"action":"cancel","pattern":">"}"#;
    let mut operator = innocent(near).await;
    operator
        .send(format!(
            "PUB $TIDINGS.job.change _INBOX.r.1 {}\r\n{cancel}\r\n",
            cancel.len()
        ))
        .await;
    expect(&mut operator, "\"count\"").await;
    drop(operator);
    let deadline = Instant::now() + 2 * DEADLINE;
    for node in [near, far] {
        while let held @ [_, ..] = &charged(&http, node).await[..] {
            assert!(
                Instant::now() < deadline,
                "still charged with seed {seed}: {held:?}"
            );
            sleep(Duration::from_millis(100)).await;
        }
    }
}
