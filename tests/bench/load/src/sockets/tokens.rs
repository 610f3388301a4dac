//! Measures both ways to stream tokens, from a tool on the second node to a caller on the first.
//!
//! One thread drives both clients at a fixed pace. A slow server does not slow the pace.

use std::collections::HashSet;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use serde::Deserialize;
use tokio::time::Instant;

use crate::outcome::{Latency, Outcome};
use crate::sockets::client::Client;
use crate::sockets::exchange::publication;
use crate::sockets::parser::{Event, Message};
use crate::sockets::running_servers::RunningServers;

/// The size of a token, which is a padded number.
pub(crate) const TOKEN_BYTES: usize = 16;
const TOKENS_PER_ANSWER: usize = 10;
/// The pace of all streams together, so that only their number differs between rows.
const STREAM_TOKENS_PER_SECOND: u32 = 1_000;
/// How long the clients wait for the nodes, and for missing tokens at the end.
const WAIT_MAX: Duration = Duration::from_secs(30);
/// A pause that keeps the cost of forming the cluster out of the measured time.
const SETTLE: Duration = Duration::from_secs(1);
const CALLER: usize = 0;
const TOOL: usize = 1;

/// A way to stream tokens.
#[derive(Debug, Clone, Copy)]
pub(crate) enum TokenLoad {
    /// Each request has a new topic for its answer. All nodes but two are bystanders.
    NewTopics { nodes: usize, per_second: u32 },
    /// The caller follows this many streams, which get tokens in turn.
    Streams(usize),
}

/// The caller and the tool.
struct Clients([Client; 2]);

/// The progress of the answers, or of the single tokens of streams.
#[derive(Default)]
struct Tally {
    sent_at: Vec<Instant>,
    delays: Vec<Duration>,
    complete: usize,
}

/// The answer to `$TIDINGS.stream.open`.
#[derive(Deserialize)]
struct Stream {
    stream: String,
    push: String,
}

impl TokenLoad {
    pub(crate) fn nodes(self) -> usize {
        match self {
            Self::NewTopics { nodes, .. } => nodes,
            Self::Streams(_) => 2,
        }
    }

    /// Runs the load. The outcome counts answers for new topics, and tokens for streams.
    pub(crate) fn run(self, servers: &RunningServers, duration: Duration) -> Result<Outcome> {
        let connect = |node| Client::of_whole_messages(servers.address(node));
        let mut clients = Clients([connect(CALLER)?, connect(TOOL)?]);
        clients.0[TOOL].send(b"SUB ask 1\r\n")?;
        clients.0[TOOL].flush()?;
        wait_for_mesh(servers, self.nodes())?;
        let streams = match self {
            Self::NewTopics { .. } => Vec::new(),
            Self::Streams(count) => clients.follow_streams(count)?,
        };
        sleep(SETTLE);
        let before = servers.usage()?;
        let tally = match self {
            Self::NewTopics { per_second, .. } => clients.converse(per_second, duration),
            Self::Streams(_) => clients.write_streams(&streams, duration),
        }?;
        let mut outcome = Outcome {
            published: tally.sent_at.len() as u64,
            delivered: tally.complete as u64,
            lost: (tally.sent_at.len() - tally.complete) as u64,
            latency: Latency::of(tally.delays),
            ..Outcome::default()
        };
        outcome.set_usage(&before, &servers.usage()?);
        outcome.set_rates(duration, TOKEN_BYTES);
        Ok(outcome)
    }
}

impl Clients {
    fn converse(&mut self, per_second: u32, duration: Duration) -> Result<Tally> {
        let ask = |request| {
            let topic = format!("answer.{request}");
            let subscription = format!("SUB {topic} {request}\r\n").into_bytes();
            // As a reply subject, the topic would be routed without its subscription.
            [subscription, publication("ask", topic.as_bytes())].concat()
        };
        let mut received = Vec::new();
        self.pace(CALLER, per_second, duration, ask, |tally, message| {
            let Some(request) = message.subject.strip_prefix("answer.") else {
                let topic = str::from_utf8(message.payload)?;
                let tokens = (0..TOKENS_PER_ANSWER).flat_map(|number| token(topic, number));
                return Ok(tokens.collect());
            };
            let request: usize = request.parse()?;
            received.resize(tally.sent_at.len(), 0);
            if number_of(message.payload)? != received[request] {
                return Ok(Vec::new());
            }
            received[request] += 1;
            if received[request] == 1 {
                tally.delays.push(tally.sent_at[request].elapsed());
            }
            if received[request] < TOKENS_PER_ANSWER {
                return Ok(Vec::new());
            }
            tally.complete += 1;
            Ok(format!("UNSUB {request}\r\n").into())
        })
    }

    /// Lets the tool open streams, and the caller follow them.
    fn follow_streams(&mut self, count: usize) -> Result<Vec<Stream>> {
        self.0[TOOL].send(b"SUB _INBOX.tool 2\r\n")?;
        self.0[CALLER].send(b"SUB _INBOX.caller.* 1\r\n")?;
        let follow = |number| {
            let opened = self.request(TOOL, "$TIDINGS.stream.open _INBOX.tool", b"")?;
            let stream: Stream = serde_json::from_slice(&opened)
                .with_context(|| String::from_utf8_lossy(&opened).into_owned())?;
            let subjects = format!("$TIDINGS.stream.{} _INBOX.caller.{number}", stream.stream);
            chunks_of(&self.request(CALLER, &subjects, br#"{"push":true}"#)?)?;
            Ok(stream)
        };
        (0..count).map(follow).collect()
    }

    fn write_streams(&mut self, streams: &[Stream], duration: Duration) -> Result<Tally> {
        let write = |number: usize| token(&streams[number % streams.len()].push, number);
        let mut expected: Vec<_> = (0..streams.len()).collect();
        let per_second = STREAM_TOKENS_PER_SECOND;
        self.pace(TOOL, per_second, duration, write, |tally, message| {
            for token in chunks_of(message.payload)?.chunks(TOKEN_BYTES) {
                let number = number_of(token)?;
                let next = &mut expected[number % streams.len()];
                ensure!(number >= *next, "token {number} is out of order");
                *next = number + streams.len();
                tally.delays.push(tally.sent_at[number].elapsed());
                tally.complete += 1;
            }
            Ok(match message.reply {
                "" => Vec::new(),
                credit => publication(credit, b""),
            })
        })
    }

    /// Lets a client send numbered operations at a fixed pace, and waits until all are complete.
    fn pace(
        &mut self,
        sender: usize,
        per_second: u32,
        duration: Duration,
        operation: impl Fn(usize) -> Vec<u8>,
        mut react: impl FnMut(&mut Tally, Message<'_>) -> Result<Vec<u8>>,
    ) -> Result<Tally> {
        let mut tally = Tally::default();
        let mut due = Instant::now();
        let end = due + duration;
        while due < end {
            self.read(due, |message| react(&mut tally, message))?;
            if Instant::now() >= due {
                let bytes = operation(tally.sent_at.len());
                tally.sent_at.push(Instant::now());
                self.0[sender].send(&bytes)?;
                due += Duration::from_secs(1) / per_second;
            }
        }
        let deadline = Instant::now() + WAIT_MAX;
        while tally.complete < tally.sent_at.len() && Instant::now() < deadline {
            self.read(deadline, |message| react(&mut tally, message))?;
        }
        Ok(tally)
    }

    /// Publishes a message, and returns the payload of the next one that arrives.
    fn request(&mut self, client: usize, subjects: &str, payload: &[u8]) -> Result<Vec<u8>> {
        self.0[client].send(&publication(subjects, payload))?;
        let deadline = Instant::now() + WAIT_MAX;
        let mut answer = None;
        while answer.is_none() && Instant::now() < deadline {
            self.read(deadline, |message| {
                answer = Some(message.payload.to_vec());
                Ok(Vec::new())
            })?;
        }
        answer.with_context(|| format!("no answer to {subjects}"))
    }

    /// Waits for input until `until`. The receiver of each message sends the bytes that `react` returns.
    fn read(
        &mut self,
        until: Instant,
        mut react: impl FnMut(Message<'_>) -> Result<Vec<u8>>,
    ) -> Result<()> {
        let mut sockets = [CALLER, TOOL].map(|client| PollFd::new(&self.0[client], PollFlags::IN));
        let wait = Timespec::try_from(until.saturating_duration_since(Instant::now()))?;
        poll(&mut sockets, Some(&wait))?;
        let is_readable = sockets.map(|socket| !socket.revents().is_empty());
        for client in [CALLER, TOOL]
            .into_iter()
            .filter(|client| is_readable[*client])
        {
            let mut reactions = Vec::new();
            self.0[client].read(usize::MAX, |event| {
                if let Event::Whole(message) = event {
                    reactions.push(react(message));
                }
            })?;
            let reactions: Result<Vec<_>> = reactions.into_iter().collect();
            self.0[client].send(&reactions?.concat())?;
        }
        Ok(())
    }
}

/// Waits until the messages of each node reach all nodes.
fn wait_for_mesh(servers: &RunningServers, nodes: usize) -> Result<()> {
    let mut clients = Vec::new();
    for node in 0..nodes {
        let mut client = Client::of_whole_messages(servers.address(node))?;
        client.send(b"SUB mesh 1\r\n")?;
        clients.push(client);
    }
    let deadline = Instant::now() + WAIT_MAX;
    let mut pairs = HashSet::new();
    while pairs.len() < nodes * nodes {
        ensure!(Instant::now() < deadline, "the nodes did not connect");
        for (node, client) in clients.iter_mut().enumerate() {
            client.send(&token("mesh", node))?;
            client.read(usize::MAX, |event| {
                if let Event::Whole(message) = event {
                    pairs.insert((node, message.payload.to_vec()));
                }
            })?;
        }
        sleep(Duration::from_millis(50));
    }
    Ok(())
}

fn token(topic: &str, number: usize) -> Vec<u8> {
    publication(topic, format!("{number:0TOKEN_BYTES$}").as_bytes())
}

fn number_of(token: &[u8]) -> Result<usize> {
    Ok(str::from_utf8(token)?.parse()?)
}

/// Returns the chunks that follow the line of JSON in a pushed message. An error has no line end.
fn chunks_of(payload: &[u8]) -> Result<&[u8]> {
    let line_end = memchr::memchr(b'\n', payload)
        .with_context(|| format!("cannot follow: {}", String::from_utf8_lossy(payload)))?;
    Ok(&payload[line_end + 1..])
}
