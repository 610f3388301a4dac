//! A tool reports its progress to a caller, which may be slow.

#![expect(
    clippy::disallowed_methods,
    reason = "the servers of a test end with it"
)]

use std::sync::Arc;

use parking_lot::Mutex;
use rmcp::model::{
    CallToolRequestParams, CallToolResponse, CallToolResult, ContentBlock, ServerCapabilities,
    ServerConfig,
};
use rmcp::service::RequestContext;
use rmcp::{ErrorData, RoleServer, ServerHandler, ServiceExt};
use serde_json::{Value, json};
use tidings::config::{Count, Limits};
use tidings::streams::{StreamOptions, StreamWriter};
use tidings::{Config, LocalCluster, Node, Session, SessionOptions};
use tidings_mcp::with_progress;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, DuplexStream};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use crate::DEADLINE;

/// A server with one tool, which writes chunks to a stream and returns them.
#[derive(Clone)]
struct StreamingServer {
    writes: Arc<Session>,
    follows: Arc<Session>,
    chunks: Vec<&'static [u8]>,
    /// Gets a permit when all chunks are written.
    has_written: Arc<Semaphore>,
    /// Keeps the writer, if the tool is not to end its stream.
    unfinished: Option<Arc<Mutex<Option<StreamWriter>>>>,
}

impl ServerHandler for StreamingServer {
    fn get_info(&self) -> ServerConfig {
        ServerConfig::new(ServerCapabilities::builder().enable_tools().build())
    }

    async fn call_tool(
        &self,
        _: CallToolRequestParams,
        context: RequestContext<RoleServer>,
    ) -> Result<CallToolResponse, ErrorData> {
        let mut writer = self.writes.stream(StreamOptions::default()).unwrap();
        let following = self.follows.follow(writer.id(), 0).unwrap();
        let text = with_progress(&context, following, async {
            for chunk in &self.chunks {
                writer.push(*chunk).unwrap();
                tokio::task::yield_now().await;
            }
            match &self.unfinished {
                Some(unfinished) => *unfinished.lock() = Some(writer),
                None => drop(writer.finish()),
            }
            self.has_written.add_permits(1);
            String::from_utf8_lossy(&self.chunks.concat()).into_owned()
        });
        let text = ContentBlock::text(text.await);
        Ok(CallToolResult::success(vec![text]).into())
    }
}

/// Everything that a caller has received.
#[derive(Debug, Default)]
struct Received {
    /// The progress and message of each notification.
    progress: Vec<(f64, Option<String>)>,
    result: String,
}

impl Received {
    /// Returns the messages, joined.
    fn text(&self) -> String {
        let messages = self
            .progress
            .iter()
            .filter_map(|(_, message)| message.as_deref());
        messages.collect()
    }
}

impl StreamingServer {
    fn new(writes: &Node, follows: &Node, chunks: &[&'static [u8]]) -> Self {
        let session = |node: &Node| Arc::new(node.session(SessionOptions::default()).unwrap().0);
        Self {
            writes: session(writes),
            follows: session(follows),
            chunks: chunks.into(),
            has_written: Arc::new(Semaphore::new(0)),
            unfinished: None,
        }
    }

    async fn alone(limits: Limits, chunks: &[&'static [u8]]) -> Self {
        let config = Config {
            limits,
            ..Config::default()
        };
        let node = Node::start(config, None).await.unwrap();
        Self::new(&node, &node, chunks)
    }

    /// Calls the tool with an optional progress token, over a connection with a small buffer. If
    /// `is_slow`, it reads nothing until all chunks are written.
    async fn call(self, token: Option<&str>, is_slow: bool) -> Received {
        let (client, other) = tokio::io::duplex(1 << 10);
        let has_written = Arc::clone(&self.has_written);
        tokio::spawn(async move { self.serve(other).await.unwrap().waiting().await });
        let mut client = BufReader::new(client);
        let hello = json!({
            "protocolVersion": "2025-11-25", "capabilities": {},
            "clientInfo": { "name": "caller", "version": "1" },
        });
        send(
            &mut client,
            json!({ "id": 1, "method": "initialize", "params": hello }),
        )
        .await;
        receive(&mut client).await;
        send(
            &mut client,
            json!({ "method": "notifications/initialized" }),
        )
        .await;
        let mut call = json!({ "name": "talk" });
        if let Some(token) = token {
            call["_meta"] = json!({ "progressToken": token });
        }
        send(
            &mut client,
            json!({ "id": 2, "method": "tools/call", "params": call }),
        )
        .await;
        if is_slow {
            drop(timeout(DEADLINE, has_written.acquire()).await.unwrap());
        }
        let mut received = Received::default();
        loop {
            let message = receive(&mut client).await;
            if message["id"] == 2 {
                let text = &message["result"]["content"][0]["text"];
                text.as_str().unwrap().clone_into(&mut received.result);
                return received;
            }
            assert_eq!(message["method"], "notifications/progress", "{message}");
            let params = &message["params"];
            assert_eq!(params["progressToken"].as_str(), token);
            let text = params["message"].as_str().map(str::to_owned);
            received
                .progress
                .push((params["progress"].as_f64().unwrap(), text));
        }
    }
}

async fn send(to: &mut BufReader<DuplexStream>, mut message: Value) {
    message["jsonrpc"] = "2.0".into();
    let line = format!("{message}\n");
    to.write_all(line.as_bytes()).await.unwrap();
}

async fn receive(from: &mut BufReader<DuplexStream>) -> Value {
    let mut line = String::new();
    let read = timeout(DEADLINE, from.read_line(&mut line)).await;
    read.expect("it is told in time").unwrap();
    serde_json::from_str(&line).unwrap()
}

#[tokio::test]
async fn a_slow_caller_gets_merged_progress_and_then_the_whole_result() {
    let chunks = [&b"token "[..]; 2_000];
    let server = StreamingServer::alone(Limits::default(), &chunks).await;
    let received = server.call(Some("t"), true).await;
    assert_eq!(received.result, "token ".repeat(2_000));
    assert_eq!(
        received.text(),
        received.result,
        "and each of it once, in order"
    );
    let numbers: Vec<_> = received
        .progress
        .iter()
        .map(|(number, _)| *number)
        .collect();
    assert!(numbers.is_sorted_by(|a, b| a < b), "{numbers:?}");
    assert_eq!(numbers.last(), Some(&2_000.0));
    assert!(numbers.len() < 50, "{} notifications", numbers.len());
}

#[tokio::test]
async fn progress_has_no_text_once_the_stream_dropped_chunks() {
    let limits = Limits {
        stream_bytes_max: Count::of::<{ 64 << 10 }>(),
        ..Limits::default()
    };
    let chunks = [&[b'x'; 1_000][..]; 500];
    let received = StreamingServer::alone(limits, &chunks)
        .await
        .call(Some("t"), true);
    let received = received.await;
    assert_eq!(received.result.len(), 500_000);
    assert!(received.text().len() < 400_000);
    let first_number = received
        .progress
        .iter()
        .position(|(_, text)| text.is_none());
    let numbers = &received.progress[first_number.expect("something is not kept")..];
    assert!(numbers.iter().all(|(_, text)| text.is_none()));
    assert_eq!(numbers.last().unwrap().0, 500.0);
}

#[tokio::test]
async fn a_caller_that_wants_no_progress_gets_only_the_result() {
    let server = StreamingServer::alone(Limits::default(), &[b"it is ", b"sunny"]).await;
    let received = server.call(None, false).await;
    assert_eq!(
        (received.progress.len(), &*received.result),
        (0, "it is sunny")
    );
}

#[tokio::test]
async fn an_endless_stream_on_any_node_does_not_delay_the_result() {
    let cluster = LocalCluster::start(2).await.unwrap();
    cluster.joined(DEADLINE).await.unwrap();
    let nodes = cluster.nodes();
    for (writes, follows) in [(&nodes[0], &nodes[0]), (&nodes[0], &nodes[1])] {
        let chunks: [&[u8]; 3] = [b"s\xc3", b"\xbcnny", b" here"];
        let mut server = StreamingServer::new(writes, follows, &chunks);
        server.unfinished = Some(Arc::default());
        let received = server.call(Some("t"), false).await;
        assert_eq!(received.text(), "sünny here", "with whole characters");
        assert_eq!(received.result, "sünny here");
    }
    cluster.leave().await;
}

#[tokio::test]
async fn progress_has_no_text_if_chunks_are_not_utf8() {
    let server = StreamingServer::alone(Limits::default(), &[b"text ", b"\xff", b" text"]).await;
    let received = server.call(Some("t"), false).await;
    assert_eq!(received.progress.last().unwrap().0, 3.0);
    assert!("text ".starts_with(&received.text()), "{received:?}");
}
