//! Measures latency and CPU time at a fixed pace, which is how agents mostly send.
//!
//! One thread drives a caller on the first node and a tool on the second, if there is one. A slow server
//! does not slow the pace.

use std::collections::HashSet;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use tokio::time::Instant;

use crate::outcome::{Latency, Outcome};
use crate::sockets::client::Client;
use crate::sockets::exchange::publication;
use crate::sockets::parser::{Event, Message};
use crate::sockets::running_servers::RunningServers;
use crate::sockets::tokens::{self, TOKEN_BYTES};

/// The size of a message or request, which is a padded number.
const MESSAGE_BYTES: usize = 300;
/// How long the clients wait for the nodes, and for missing messages at the end.
pub(super) const WAIT_MAX: Duration = Duration::from_secs(30);
/// A pause that keeps the cost of forming the cluster out of the measured time.
pub(super) const SETTLE: Duration = Duration::from_secs(1);
pub(super) const CALLER: usize = 0;
pub(super) const TOOL: usize = 1;

/// The traffic between the caller and the tool.
#[derive(Debug, Clone, Copy)]
pub(crate) enum PacedLoad {
    /// The caller sends messages, or requests that the tool answers.
    Steady {
        nodes: usize,
        per_second: u32,
        is_answered: bool,
    },
    /// Each request has a new topic for the tokens of its answer. All nodes but two are bystanders.
    NewTopics { nodes: usize, per_second: u32 },
    /// The caller follows this many streams, which get tokens in turn.
    Streams(usize),
}

/// The clients that one thread drives: usually the caller and the tool.
pub(super) struct Clients<const COUNT: usize = 2>(pub(super) [Client; COUNT]);

/// The progress of the numbered operations.
#[derive(Default)]
pub(super) struct Tally {
    pub(super) sent_at: Vec<Instant>,
    pub(super) delays: Vec<Duration>,
    pub(super) complete: usize,
}

impl PacedLoad {
    pub(crate) fn nodes(self) -> usize {
        match self {
            Self::Steady { nodes, .. } | Self::NewTopics { nodes, .. } => nodes,
            Self::Streams(_) => 2,
        }
    }

    pub(crate) fn payload_bytes(self) -> usize {
        match self {
            Self::Steady { .. } => MESSAGE_BYTES,
            Self::NewTopics { .. } | Self::Streams(_) => TOKEN_BYTES,
        }
    }

    /// Runs the load. The outcome counts the caller's messages, or the tokens of streams.
    pub(crate) fn run(self, servers: &RunningServers, duration: Duration) -> Result<Outcome> {
        let connect = |client| Client::of_whole_messages(servers.address(client % self.nodes()));
        let mut clients = Clients([connect(CALLER)?, connect(TOOL)?]);
        clients.0[CALLER].send(b"SUB _INBOX.caller.* caller\r\n")?;
        clients.0[TOOL].send(b"SUB ask 1\r\n")?;
        clients.0[TOOL].flush()?;
        wait_for_mesh(servers, self.nodes())?;
        let streams = match self {
            Self::Streams(count) => tokens::follow_streams(&mut clients, count)?,
            _ => Vec::new(),
        };
        sleep(SETTLE);
        let before = servers.usage()?;
        let tally = match self {
            Self::Steady {
                per_second,
                is_answered,
                ..
            } => clients.send_steadily(per_second, is_answered, duration),
            Self::NewTopics { per_second, .. } => {
                tokens::converse(&mut clients, per_second, duration)
            }
            Self::Streams(_) => tokens::write_streams(&mut clients, &streams, duration),
        }?;
        let mut outcome = Outcome {
            published: tally.sent_at.len() as u64,
            delivered: tally.complete as u64,
            lost: (tally.sent_at.len() - tally.complete) as u64,
            latency: Latency::of(tally.delays),
            ..Outcome::default()
        };
        outcome.set_usage(&before, &servers.usage()?);
        outcome.set_rates(duration, self.payload_bytes());
        Ok(outcome)
    }
}

impl Tally {
    /// Records that the operation with this number is complete.
    pub(super) fn finish(&mut self, number: usize) {
        self.delays.push(self.sent_at[number].elapsed());
        self.complete += 1;
    }
}

impl Clients {
    fn send_steadily(
        &mut self,
        per_second: u32,
        is_answered: bool,
        duration: Duration,
    ) -> Result<Tally> {
        let send = |number| {
            let subjects = match is_answered {
                true => format!("ask _INBOX.caller.{number}"),
                false => "ask".to_owned(),
            };
            publication(&subjects, format!("{number:0MESSAGE_BYTES$}").as_bytes())
        };
        self.pace(CALLER, per_second, duration, send, |tally, message| {
            if !message.reply.is_empty() {
                return Ok(publication(message.reply, message.payload));
            }
            tally.finish(number_of(message.payload)?);
            Ok(Vec::new())
        })
    }

    /// Lets a client send numbered operations at a fixed pace, and waits until all are complete.
    pub(super) fn pace(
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
    pub(super) fn request(
        &mut self,
        client: usize,
        subjects: &str,
        payload: &[u8],
    ) -> Result<Vec<u8>> {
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
}

impl<const COUNT: usize> Clients<COUNT> {
    /// Waits for input until `until`. The receiver of each message sends the bytes that `react` returns.
    pub(super) fn read(
        &mut self,
        until: Instant,
        mut react: impl FnMut(Message<'_>) -> Result<Vec<u8>>,
    ) -> Result<()> {
        let mut sockets = self
            .0
            .each_ref()
            .map(|client| PollFd::new(client, PollFlags::IN));
        let wait = Timespec::try_from(until.saturating_duration_since(Instant::now()))?;
        poll(&mut sockets, Some(&wait))?;
        let is_readable = sockets.map(|socket| !socket.revents().is_empty());
        for client in (0..COUNT).filter(|client| is_readable[*client]) {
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
pub(super) fn wait_for_mesh(servers: &RunningServers, nodes: usize) -> Result<()> {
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
            client.send(&publication("mesh", node.to_string().as_bytes()))?;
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

pub(super) fn number_of(payload: &[u8]) -> Result<usize> {
    Ok(str::from_utf8(payload)?.parse()?)
}
