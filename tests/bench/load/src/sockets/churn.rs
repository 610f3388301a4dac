//! Measures subscriptions that come and go: how soon a new one gets messages, and what that costs.
//!
//! Each user has a topic and a subscription on the first node. One thread drives the users'
//! connections, and a publisher on the last node that probes whether a subscription is in effect.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use tokio::time::Instant;

use crate::outcome::{ChurnCost, Latency, Outcome, rate};
use crate::sockets::client::Client;
use crate::sockets::exchange::publication;
use crate::sockets::paced::{Clients, SETTLE, WAIT_MAX, number_of, wait_for_mesh};
use crate::sockets::running_servers::RunningServers;

/// The size of a probe, which is the padded number of its user.
pub(crate) const PROBE_BYTES: usize = 16;
/// The users share this many connections, because a node limits the subscriptions of each.
const CONNECTIONS: usize = 20;
const PUBLISHER: usize = CONNECTIONS;
/// About this many standing subscriptions are probed, because probes for all would delay them.
const SPREAD_SAMPLES: usize = 200;
const SPREAD_INTERVAL: Duration = Duration::from_millis(10);
/// The time between the probes of a new subscription, which is also the resolution of its delay.
const PROBE_INTERVAL: Duration = Duration::from_millis(1);
const TIMED_PER_SECOND: u32 = 20;

/// Users that are replaced at a fixed pace, the oldest first.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Churn {
    pub(crate) nodes: usize,
    pub(crate) per_second: u32,
    pub(crate) standing: usize,
}

/// The users, who are numbered in the order of their arrival.
struct Users {
    churn: Churn,
    clients: Clients<{ CONNECTIONS + 1 }>,
    arrived: usize,
    /// The users who are probed until they get a message, each with the time of subscribing.
    probed: BTreeMap<usize, Instant>,
    delays: Vec<Duration>,
}

impl Churn {
    /// Runs the load. The outcome counts the new subscriptions whose delay was measured.
    pub(crate) fn run(self, servers: &RunningServers, duration: Duration) -> Result<Outcome> {
        wait_for_mesh(servers, self.nodes)?;
        let mut users = Users::connect(self, servers)?;
        users.probe_for(SETTLE)?;
        let spread = users.subscribe_standing()?;
        // The servers may still be busy with the standing subscriptions after these are in effect.
        users.probe_for(duration * 3 / 2)?;

        // Probes would add to the cost, so the cost and the delay are measured one after the other.
        let mut outcome = Outcome::default();
        let usage_before = servers.usage()?;
        let bytes_before = loopback_bytes()?;
        let start = Instant::now();
        users.replace_for(duration, 0)?;
        let took = start.elapsed();
        outcome.set_usage(&usage_before, &servers.usage()?);
        outcome.churn = Some(ChurnCost {
            network_bytes_per_second: rate(loopback_bytes()? - bytes_before, took),
            spread_seconds: spread.as_secs_f64(),
        });

        users.replace_for(duration, TIMED_PER_SECOND)?;
        let delays = users.finish_probing(PROBE_INTERVAL)?;
        outcome.delivered = delays.len() as u64;
        outcome.lost = users.probed.len() as u64;
        outcome.published = outcome.delivered + outcome.lost;
        outcome.latency = Latency::of(delays);
        outcome.set_rates(took, PROBE_BYTES);
        Ok(outcome)
    }
}

impl Users {
    fn connect(churn: Churn, servers: &RunningServers) -> Result<Self> {
        let nodes = [0; CONNECTIONS].into_iter().chain([churn.nodes - 1]);
        let clients = nodes.map(|node| Client::of_whole_messages(servers.address(node)));
        let clients = clients.collect::<Result<Vec<_>>>()?.try_into();
        Ok(Self {
            churn,
            clients: Clients(clients.map_err(|_| anyhow!("the number of clients is wrong"))?),
            arrived: 0,
            probed: BTreeMap::new(),
            delays: Vec::new(),
        })
    }

    /// Makes all standing subscriptions at once, and returns the time until they are in effect.
    fn subscribe_standing(&mut self) -> Result<Duration> {
        let standing = self.churn.standing;
        let start = self.arrive_until(standing)?;
        // An odd step does not leave out most connections, as a multiple of their number would.
        let step = (standing / SPREAD_SAMPLES) | 1;
        let samples = (0..standing).rev().step_by(step);
        self.probed.extend(samples.map(|user| (user, start)));
        let delays = self.finish_probing(SPREAD_INTERVAL)?;
        ensure!(self.probed.is_empty(), "the subscriptions did not spread");
        Ok(delays.into_iter().max().unwrap_or_default())
    }

    /// Replaces users at the pace of the row, and probes some of the new ones.
    fn replace_for(&mut self, duration: Duration, timed_per_second: u32) -> Result<()> {
        let start = Instant::now();
        let first = self.arrived;
        let due = |per_second| (start.elapsed() * per_second).as_secs_f64().ceil() as usize;
        let mut timed = 0;
        loop {
            let count = first + due(self.churn.per_second);
            if count > self.arrived {
                let sent_at = self.arrive_until(count)?;
                if timed < due(timed_per_second) {
                    self.probed.insert(count - 1, sent_at);
                    timed += 1;
                }
            }
            self.probe_for(PROBE_INTERVAL)?;
            if start.elapsed() >= duration {
                return Ok(());
            }
        }
    }

    /// Subscribes users until `count` have arrived. Beyond the standing ones, each replaces the
    /// oldest. Returns the time just before the first write.
    fn arrive_until(&mut self, count: usize) -> Result<Instant> {
        let mut operations = [const { String::new() }; CONNECTIONS];
        for user in self.arrived..count {
            if let Some(oldest) = user.checked_sub(self.churn.standing) {
                operations[oldest % CONNECTIONS] += &format!("UNSUB {oldest}\r\n");
            }
            operations[user % CONNECTIONS] += &format!("SUB {} {user}\r\n", topic(user));
        }
        self.arrived = count;
        let sent_at = Instant::now();
        for (client, text) in self.clients.0.iter_mut().zip(operations) {
            client.send(text.as_bytes())?;
        }
        Ok(sent_at)
    }

    /// Probes until each probed user has a message or the time is up, and takes all delays so far.
    fn finish_probing(&mut self, interval: Duration) -> Result<Vec<Duration>> {
        let deadline = Instant::now() + WAIT_MAX;
        while !self.probed.is_empty() && Instant::now() < deadline {
            self.probe_for(interval)?;
        }
        Ok(std::mem::take(&mut self.delays))
    }

    /// Publishes one message for each probed user, and then reads for this long.
    fn probe_for(&mut self, interval: Duration) -> Result<()> {
        let until = Instant::now() + interval;
        let probe = |&user| publication(&topic(user), format!("{user:0PROBE_BYTES$}").as_bytes());
        let probes: Vec<_> = self.probed.keys().flat_map(probe).collect();
        self.clients.0[PUBLISHER].send(&probes)?;
        loop {
            self.clients.read(until, |message| {
                let sent_at = self.probed.remove(&number_of(message.payload)?);
                self.delays.extend(sent_at.map(|sent_at| sent_at.elapsed()));
                Ok(Vec::new())
            })?;
            if Instant::now() >= until {
                return Ok(());
            }
        }
    }
}

/// Returns a user's topic. It looks random, because consecutive numbers would compress too well.
fn topic(user: usize) -> String {
    let id = BuildHasherDefault::<DefaultHasher>::default().hash_one(user);
    format!("user.{id:016x}")
}

/// Returns the bytes that all programs together have sent over loopback.
fn loopback_bytes() -> Result<u64> {
    let devices = std::fs::read_to_string("/proc/net/dev")?;
    let mut lines = devices.lines();
    let counters = lines.find_map(|line| line.trim_start().strip_prefix("lo:"));
    let bytes = counters.and_then(|counters| counters.split_whitespace().next());
    Ok(bytes.context("cannot find the loopback device")?.parse()?)
}
