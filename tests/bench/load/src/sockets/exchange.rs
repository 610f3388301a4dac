//! Measures the time of one message, or of a request and its answer, while nothing else is in flight.
//!
//! One thread drives all clients. With a thread for each, the row would measure the scheduler.

use std::time::Duration;

use anyhow::{Result, ensure};
use rustix::buffer::spare_capacity;
use rustix::event::{Timespec, epoll};
use rustix::fd::OwnedFd;
use tokio::time::Instant;

use crate::outcome::{Latency, Outcome};
use crate::sockets::client::Client;
use crate::sockets::latency::PAYLOAD_BYTES;
use crate::sockets::parser::Event;
use crate::sockets::running_servers::RunningServers;

/// A message is lost once nothing has come for this long.
const SILENCE_MAX: Duration = Duration::from_secs(30);
/// How long the first messages wait before the next one tries whether the nodes are connected.
const RETRY: Duration = Duration::from_millis(20);

/// A sender on the first node, and its receivers on the last.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Exchange {
    pub(crate) nodes: usize,
    /// Whether the receiver answers, and the time ends when the sender has the answer.
    pub(crate) is_answered: bool,
    /// The number of receivers. Several form a queue group.
    pub(crate) receivers: usize,
}

/// The connected clients. The sender is the first.
struct Clients {
    exchange: Exchange,
    clients: Vec<Client>,
    poller: OwnedFd,
    readable: Vec<epoll::Event>,
    sent: u64,
}

/// Makes one exchange at a time, for `duration`. A loss fails the run.
pub(crate) fn run(
    exchange: Exchange,
    servers: &RunningServers,
    duration: Duration,
) -> Result<Outcome> {
    let mut clients = Clients::connect(exchange, servers)?;
    let start = Instant::now();
    while clients.exchange(RETRY)?.is_none() {
        ensure!(start.elapsed() < SILENCE_MAX, "the nodes did not connect");
    }
    let (mut outcome, mut times) = (Outcome::default(), Vec::new());
    let (before, start) = (servers.usage()?, Instant::now());
    while times.is_empty() || start.elapsed() < duration {
        let took = clients.exchange(SILENCE_MAX)?;
        ensure!(took.is_some(), "message {} is lost", clients.sent);
        times.extend(took);
    }
    (outcome.published, outcome.delivered) = (times.len() as u64, times.len() as u64);
    outcome.set_rates(start.elapsed(), PAYLOAD_BYTES);
    outcome.set_usage(&before, &servers.usage()?);
    outcome.latency = Latency::of(times);
    Ok(outcome)
}

impl Clients {
    fn connect(exchange: Exchange, servers: &RunningServers) -> Result<Self> {
        let poller = epoll::create(epoll::CreateFlags::CLOEXEC)?;
        let mut clients = Vec::new();
        for number in 0..=exchange.receivers {
            let (node, subscription) = match (number, exchange.receivers) {
                (0, _) => (0, "_INBOX.load.*"),
                (_, 1) => (exchange.nodes - 1, "service"),
                _ => (exchange.nodes - 1, "service workers"),
            };
            let mut client = Client::of_whole_messages(servers.address(node))?;
            client.send(format!("SUB {subscription} 1\r\n").as_bytes())?;
            client.flush()?;
            let key = epoll::EventData::new_u64(number as u64);
            epoll::add(&poller, &client, key, epoll::EventFlags::IN)?;
            clients.push(client);
        }
        Ok(Self {
            exchange,
            readable: Vec::with_capacity(clients.len()),
            clients,
            poller,
            sent: 0,
        })
    }

    /// Sends a message. Returns how long it took, or `None` if nothing came for `silence_max`.
    fn exchange(&mut self, silence_max: Duration) -> Result<Option<Duration>> {
        self.sent += 1;
        let payload = format!("{:PAYLOAD_BYTES$}", self.sent);
        let subjects = match self.exchange.is_answered {
            true => format!("service _INBOX.load.{}", self.sent),
            false => "service".to_owned(),
        };
        let (silence_max, start) = (Timespec::try_from(silence_max)?, Instant::now());
        self.clients[0].send(&publication(&subjects, payload.as_bytes()))?;
        let mut has_arrived = false;
        while !has_arrived {
            let readable = spare_capacity(&mut self.readable);
            if epoll::wait(&self.poller, readable, Some(&silence_max))? == 0 {
                return Ok(None);
            }
            for ready in self.readable.drain(..) {
                let client = &mut self.clients[ready.data.u64() as usize];
                let mut answers = Vec::new();
                client.read(usize::MAX, |event| match event {
                    Event::Whole(request) if !request.reply.is_empty() => {
                        answers.extend(publication(request.reply, request.payload));
                    }
                    Event::Whole(message) => has_arrived |= message.payload == payload.as_bytes(),
                    _ => {}
                })?;
                client.send(&answers)?;
            }
        }
        Ok(Some(start.elapsed()))
    }
}

pub(super) fn publication(subjects: &str, payload: &[u8]) -> Vec<u8> {
    let line = format!("PUB {subjects} {}\r\n", payload.len());
    [line.as_bytes(), payload, b"\r\n"].concat()
}
