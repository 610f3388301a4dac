//! Measures the time from a publisher's write until the last subscriber has read the message.
//!
//! One thread drives all clients. With a thread for each, the row would measure the scheduler.

use std::time::Duration;

use anyhow::{Result, ensure};
use rustix::buffer::spare_capacity;
use rustix::event::{Timespec, epoll};
use tokio::time::Instant;

use crate::outcome::{Latency, Outcome};
use crate::sockets::parser::Event;
use crate::sockets::publisher::Publisher;
use crate::sockets::running_servers::RunningServers;

pub(crate) const PAYLOAD_BYTES: usize = 64;
const TOPIC: &str = "load";
/// A message is lost once nothing has come for this long.
const SILENCE_MAX: Timespec = Timespec {
    tv_sec: 30,
    tv_nsec: 0,
};

/// Publishes one message at a time, for `duration`. A loss fails the run.
pub(crate) fn run(
    subscribers: usize,
    servers: &RunningServers,
    duration: Duration,
) -> Result<Outcome> {
    let poller = epoll::create(epoll::CreateFlags::CLOEXEC)?;
    let mut clients = Vec::new();
    for number in 0..subscribers {
        let client = servers.subscribe(0, TOPIC)?;
        let key = epoll::EventData::new_u64(number as u64);
        epoll::add(&poller, &client, key, epoll::EventFlags::IN)?;
        clients.push(client);
    }
    let mut publisher = Publisher::on_topic(servers.connect(0)?, 0, TOPIC, PAYLOAD_BYTES);
    let (mut outcome, mut times) = (Outcome::default(), Vec::new());
    let mut readable = Vec::with_capacity(subscribers);
    let (before, start) = (servers.usage()?, Instant::now());
    while times.is_empty() || start.elapsed() < duration {
        let (sequence, sent) = (outcome.published, Instant::now());
        publisher.send(1, sequence, 0)?;
        outcome.published += 1;
        while outcome.delivered < outcome.published * subscribers as u64 {
            epoll::wait(&poller, spare_capacity(&mut readable), Some(&SILENCE_MAX))?;
            ensure!(!readable.is_empty(), "message {sequence} is lost");
            for ready in readable.drain(..) {
                clients[ready.data.u64() as usize].read(usize::MAX, |event| match event {
                    Event::Message { stamp, .. } if stamp.sequence == sequence => {
                        outcome.delivered += 1
                    }
                    Event::Message { .. } => outcome.duplicated += 1,
                    _ => {}
                })?;
            }
        }
        times.push(sent.elapsed());
    }
    outcome.set_rates(start.elapsed(), PAYLOAD_BYTES);
    outcome.set_usage(&before, &servers.usage()?);
    outcome.latency = Latency::of(times);
    Ok(outcome)
}
