//! Users with signed tokens. `scripts/test long overload` raises `TOKEN_USERS` to 10,000.

use std::net::TcpStream;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use jsonwebtoken::{EncodingKey, Header};
use rustix::process::{Resource, getrlimit, setrlimit};
use serde_json::{Value, json};
use tidings_tests::{Cluster, parameter};
use tungstenite::WebSocket;
use tungstenite::client::client_with_config;
use tungstenite::protocol::WebSocketConfig;

const SECRET: &str = "the secret with which the tests sign";
const SETTINGS: &str = r#"
    # These clients answer no pings.
    [gateway]
    ping_interval = "1h"
    [limits]
    sessions_max = 12_000
    # The script that starts the cluster has no credentials.
    [[identities]]
    name = "script"
    role = "monitor"
    anonymous = true
    [roles.monitor]
    view = "everything"
    [roles.chat]
    publish = []
    subscribe = ["chat.{user}.>"]
    [roles.model]
    publish = ["chat.>"]
    subscribe = []
    work = ["chat.>"]
"#;
const STREAMS_PER_WRITER: usize = 1_000;
const CHUNKS: usize = 10;

fn sign(mut claims: Value) -> Result<String> {
    claims["exp"] = json!(UNIX_EPOCH.elapsed()?.as_secs() + 3_600);
    let key = EncodingKey::from_secret(SECRET.as_bytes())?;
    Ok(jsonwebtoken::encode(&Header::default(), &claims, &key)?)
}

fn cluster(nodes: usize) -> Result<Cluster> {
    let key =
        format!("[[token_keys]]\nname = 'web'\nsecret = '{SECRET}'\nroles = ['chat', 'model']");
    Cluster::with_config(nodes, &(key + SETTINGS))
}

/// A NATS client over WebSocket, which listens on `_INBOX.r`.
struct User {
    socket: WebSocket<TcpStream>,
    unread: String,
}

impl User {
    fn connect(addr: &str, name: &str, role: &str) -> Result<Self> {
        let token = sign(json!({ "sub": name, "role": role }))?;
        let stream = TcpStream::connect(addr)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(Duration::from_secs(60)))?;
        let config = WebSocketConfig::default().read_buffer_size(4 << 10);
        let (socket, _) = client_with_config(format!("ws://{addr}/nats"), stream, Some(config))?;
        let mut user = Self {
            socket,
            unread: String::new(),
        };
        let options = json!({ "verbose": false, "auth_token": token });
        user.send(format!("CONNECT {options}\r\nSUB _INBOX.r r\r\n"))?;
        Ok(user)
    }

    fn send(&mut self, text: String) -> Result<()> {
        Ok(self.socket.send(text.into_bytes().into())?)
    }

    /// Reads up to and including `end`, and returns the text before it.
    fn read_until(&mut self, end: &str) -> Result<String> {
        loop {
            if let Some((before, after)) = self.unread.split_once(end) {
                let before = before.to_owned();
                self.unread = after.to_owned();
                return Ok(before);
            }
            let frame = self
                .socket
                .read()
                .with_context(|| format!("no {end:?} in {:?}", self.unread))?;
            self.unread += frame.to_text()?;
        }
    }

    /// Sends a request about streams.
    fn ask(&mut self, name: &str, payload: &str) -> Result<()> {
        let bytes = payload.len();
        self.send(format!(
            "PUB $TIDINGS.stream.{name} _INBOX.r {bytes}\r\n{payload}\r\n"
        ))
    }

    /// Returns the first line of the next answer.
    fn answer(&mut self) -> Result<Value> {
        self.read_until("MSG _INBOX.r r ")?;
        self.read_until("\n")?;
        let answer: Value = serde_json::from_str(&self.read_until("\n")?)?;
        ensure!(answer["error"].is_null(), "{answer}");
        Ok(answer)
    }
}

#[tokio::test]
async fn inbox_serves_only_tokens_with_its_own_rights_on_every_node() -> Result<()> {
    let cluster = cluster(2)?;
    let call = async |node: usize, claims: &Value, tool: &str, arguments: Value| {
        let params = json!({ "name": tool, "arguments": arguments });
        let request = reqwest::Client::builder()
            .tls_certs_only([])
            .no_proxy()
            .build()?
            .post(format!("http://{}/mcp", cluster.node(node)?.http))
            .bearer_auth(sign(claims.clone())?)
            .header("accept", "application/json, text/event-stream")
            .header("mcp-protocol-version", "2025-11-25")
            .json(&json!({ "jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": params }));
        let mut response: Value = request.send().await?.json().await?;
        anyhow::Ok(response["result"].take())
    };
    let owner = json!({ "sub": "ann", "role": "model" });
    let opened = call(1, &owner, "take_job", json!({ "topic": "chat.turn" })).await?;
    let inbox = &opened["structuredContent"]["inbox"];
    let narrowed = json!({ "sub": "ann", "role": "model", "publish": [] });
    let other_role = json!({ "sub": "ann", "role": "chat" });
    for node in [1, 2] {
        for (claims, is_served) in [(&owner, true), (&narrowed, false), (&other_role, false)] {
            let arguments = json!({ "inbox": inbox, "topic": "chat.news", "payload": "x" });
            let result = call(node, claims, "publish", arguments).await?;
            assert_eq!(
                result["isError"] != true,
                is_served,
                "{claims} at {node}: {result}"
            );
        }
    }
    Ok(())
}

#[test]
fn web_socket_users_follow_a_named_stream_each_within_a_gibibyte() -> Result<()> {
    let users = parameter("TOKEN_USERS", 20)?;
    let mut files = getrlimit(Resource::Nofile);
    files.current = files.maximum;
    setrlimit(Resource::Nofile, files)?;
    let cluster = cluster(1)?;
    let node = cluster.node(1)?;

    let mut writers = Vec::new();
    let mut readers = Vec::new();
    for number in 0..users {
        if number % STREAMS_PER_WRITER == 0 {
            writers.push(User::connect(
                &node.http,
                &format!("model{number}"),
                "model",
            )?);
        }
        let writer = &mut writers[number / STREAMS_PER_WRITER];
        writer.ask(&format!("open.chat.u{number}.answer"), "")?;
        let mut reader = User::connect(&node.http, &format!("u{number}"), "chat")?;
        writer.answer()?;
        reader.send(format!("SUB chat.u{number}.events 1\r\n"))?;
        reader.ask(&format!("find.chat.u{number}.answer"), "")?;
        readers.push((reader, String::new()));
    }
    for (reader, id) in &mut readers {
        *id = reader.answer()?["stream"].as_str().context("no ID")?.into();
        reader.ask(id, r#"{"push": true}"#)?;
    }

    let mut peak_kib = 0;
    for chunk in 0..CHUNKS {
        let text = |number| format!("word {chunk} for {number};");
        for (number, (_, id)) in readers.iter().enumerate() {
            let text = text(number);
            let push = format!("PUB $TIDINGS.stream.push.{id} {}\r\n{text}\r\n", text.len());
            writers[number / STREAMS_PER_WRITER].send(push)?;
        }
        for (number, (reader, _)) in readers.iter_mut().enumerate() {
            reader.read_until(&text(number))?;
        }
        peak_kib = peak_kib.max(node.memory_kib()?);
    }
    for (number, (_, id)) in readers.iter().enumerate() {
        writers[number / STREAMS_PER_WRITER].ask(&format!("finish.{id}"), "")?;
    }
    for (reader, _) in &mut readers {
        reader.read_until("complete")?;
    }
    println!("{users} users: {} MiB", peak_kib >> 10);
    ensure!(peak_kib < 1 << 20, "the node took {peak_kib} KiB");
    drop((readers, writers));
    cluster.down()
}
