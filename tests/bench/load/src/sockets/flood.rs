//! Floods one server with a workload and evaluates the outcome.

use std::net::TcpStream;
use std::ops::Range;
use std::thread::{self, Scope, ScopedJoinHandle, sleep};
use std::time::Duration;

use anyhow::{Result, ensure};

use crate::outcome::{Bystander, Latency, Outcome, Slow, rate};
use crate::sockets::client::Client;
use crate::sockets::progress::{Clock, Reading, RunProgress};
use crate::sockets::publisher::{Published, Publisher};
use crate::sockets::running_servers::RunningServers;
use crate::sockets::series::{self, Series, TOPICS};
use crate::sockets::stamp::Stamp;
use crate::sockets::subscriber::{Received, Subscriber};
use crate::sockets::workload::{Pace, Pattern, Workload};
use crate::usage::ProcessUsage;

const BYSTANDER: u32 = u16::MAX as u32;
const BYSTANDER_TOPIC: &str = "bystander";
const BYSTANDER_PAYLOAD_BYTES: usize = 64;
/// The time between checks whether the load has begun.
const OPEN_POLL: Duration = Duration::from_millis(5);

/// The connected and subscribed clients of a run.
struct Clients {
    publishers: Vec<Publisher>,
    subscribers: Vec<Subscriber>,
    bystanders: (Publisher, Subscriber),
}

/// The results of a run's clients.
struct RunResults {
    published: Vec<Published>,
    received: Vec<Received>,
    bystanders: (Published, Received),
    /// The measured time of a run across a link. On loopback, the whole run is measured.
    window: Option<Range<Reading>>,
    /// Keeps the idle clients connected until the servers' usage is read.
    idle: Vec<TcpStream>,
}

/// Runs a workload on a server.
pub(crate) fn run(
    workload: &Workload,
    servers: &RunningServers,
    duration: Duration,
) -> Result<Outcome> {
    let clients = connect(workload, servers)?;
    let before = servers.usage()?;
    let results = load(workload, clients, servers, duration)?;
    let after = servers.usage()?;
    let mut outcome = evaluate(&results);
    if let Some(window) = &results.window {
        narrow(&mut outcome, window, &results, workload.payload_bytes);
    }
    outcome.set_usage(&before, &after);
    if workload.pattern == Pattern::QueueGroup {
        outcome.lost = outcome.published.saturating_sub(outcome.delivered);
        outcome.duplicated += outcome.delivered.saturating_sub(outcome.published);
    }
    if !results.idle.is_empty() {
        let memory =
            |usages: &[ProcessUsage]| usages.iter().map(|usage| usage.memory_kib).sum::<u64>();
        let grown = memory(&after).saturating_sub(memory(&before));
        outcome.kib_per_idle_client = Some(grown as f64 / results.idle.len() as f64);
    }
    match servers.counters() {
        Ok(counters) => outcome.server_counts = counters,
        Err(error) => outcome.troubles.push(format!("HTTP: {error:#}")),
    }
    Ok(outcome)
}

fn connect(workload: &Workload, servers: &RunningServers) -> Result<Clients> {
    let last = workload.nodes - 1;
    let mut subscribers = Vec::new();
    for (number, subscriber) in workload.subscribers.iter().enumerate() {
        let topic = &subscriber.place.topic;
        let shares = workload.pattern == Pattern::QueueGroup;
        let group = if shares { " workers" } else { "" };
        let node = subscriber.place.node;
        let client = match workload.pattern {
            Pattern::Scattered { .. } => {
                subscribe_to_part(servers.connect(node)?, number, workload)?
            }
            _ => servers.subscribe(node, &format!("{topic}{group}"))?,
        };
        let mut subscriber =
            Subscriber::new(client, workload.publishers_of(topic), subscriber.pace);
        if shares {
            subscriber.expect_share();
        }
        subscribers.push(subscriber);
    }
    let client = servers.subscribe(last, BYSTANDER_TOPIC)?;
    let listener = Subscriber::new(client, vec![BYSTANDER], Pace::Full).with_latencies();
    let mut publishers = Vec::new();
    for (place, number) in workload.publishers.iter().zip(0..) {
        let client = servers.connect(place.node)?;
        let bytes = workload.payload_bytes;
        let topic = &place.topic;
        publishers.push(match workload.pattern {
            Pattern::Unbatched => {
                let series =
                    Series::cycling(&[&format!("{topic} a"), &format!("{topic} b")], bytes);
                let probes = Series::probes(number, std::slice::from_ref(topic), bytes);
                Publisher::new(client, number, series, probes)
            }
            Pattern::Scattered { has_headers } => {
                let subscribers = workload.subscribers.len();
                let series = Series::scattered(subscribers, has_headers, bytes, number.into());
                let topics: Vec<_> = (0..TOPICS).map(series::topic).collect();
                let probes = Series::probes(number, &topics, Stamp::BYTES);
                Publisher::new(client, number, series, probes)
            }
            _ => Publisher::on_topic(client, number, topic, bytes),
        });
    }
    let client = servers.connect(0)?;
    let bytes = BYSTANDER_PAYLOAD_BYTES;
    let bystander = Publisher::on_topic(client, BYSTANDER, BYSTANDER_TOPIC, bytes);
    Ok(Clients {
        publishers,
        subscribers,
        bystanders: (bystander, listener),
    })
}

/// Subscribes to the part of the scattered topics that belongs to the subscriber with this number.
fn subscribe_to_part(mut client: Client, number: usize, workload: &Workload) -> Result<Client> {
    let part = (number..TOPICS).step_by(workload.subscribers.len());
    let subscribe = |n| format!("SUB {} {n}\r\n", series::topic(n));
    client.send(part.map(subscribe).collect::<String>().as_bytes())?;
    client.flush()?;
    Ok(client)
}

fn load(
    workload: &Workload,
    clients: Clients,
    servers: &RunningServers,
    duration: Duration,
) -> Result<RunResults> {
    let subscribers = workload.subscribers.iter();
    let pairs = subscribers.map(|subscriber| workload.publishers_of(&subscriber.place.topic).len());
    let (paths, parts) = match workload.pattern {
        Pattern::Scattered { .. } => (workload.publishers.len() * TOPICS, pairs.len() as u64),
        _ => (pairs.sum(), 1),
    };
    // The bystander has one more.
    let progress = &RunProgress::new(Clock::start(), paths + 1);
    let link = workload.link.zip(servers.network());
    let length = link.map_or(duration, |(scenario, _)| scenario.length(duration));
    let (bystander, listener) = clients.bystanders;
    thread::scope(|scope| {
        let subscribers = start(scope, clients.subscribers, move |subscriber| {
            subscriber.run(progress, |publishers| {
                Some(progress.sent_by(publishers)? / parts)
            })
        });
        let listener = start(scope, vec![listener], |listener| {
            listener.run(progress, |_| progress.bystander_sent.get().copied())
        });
        let bystander = start(scope, vec![bystander], |publisher| {
            publisher.stand_by(progress)
        });
        let publishers = start(scope, clients.publishers, |publisher| {
            publisher.flood(progress, length, workload.backlog)
        });
        let window = link.map(|(scenario, network)| {
            // Publishers give up if a path does not open.
            while !progress.is_open() && !publishers.iter().all(ScopedJoinHandle::is_finished) {
                sleep(OPEN_POLL);
            }
            ensure!(
                progress.is_open(),
                "the nodes did not connect across the link"
            );
            scenario.play(network, duration, || progress.reading())
        });
        let published: Vec<Published> = join(publishers);
        let messages = published.iter().map(|p| p.messages).collect();
        progress.published.set(messages).expect("set once");
        let idle = stay_idle(workload.idle, servers, duration);
        let received = join(subscribers);
        progress.drain();
        let bystander = join(bystander).remove(0);
        let sent = progress.bystander_sent.set(bystander.messages);
        sent.expect("set once");
        let listener = join(listener).remove(0);
        Ok(RunResults {
            published,
            received,
            bystanders: (bystander, listener),
            window: window.transpose()?,
            idle: idle?,
        })
    })
}

/// Connects `count` idle clients, and gives the server time to settle.
fn stay_idle(count: usize, servers: &RunningServers, duration: Duration) -> Result<Vec<TcpStream>> {
    let subscribe = |n| servers.subscribe(0, &format!("idle.{n}"));
    let streams: Result<Vec<_>> = (0..count)
        .map(|n| Ok(subscribe(n)?.into_stream()))
        .collect();
    if count > 0 {
        sleep(duration);
    }
    streams
}

/// Runs each client on its own thread, so that the system schedules them as fairly as processes.
fn start<'scope, C: Send + 'scope, R: Send + 'scope>(
    scope: &'scope Scope<'scope, '_>,
    clients: Vec<C>,
    run: impl FnOnce(C) -> R + Copy + Send + 'scope,
) -> Vec<ScopedJoinHandle<'scope, R>> {
    let start = |client| scope.spawn(move || run(client));
    clients.into_iter().map(start).collect()
}

fn join<R>(threads: Vec<ScopedJoinHandle<'_, R>>) -> Vec<R> {
    let result = |thread: ScopedJoinHandle<'_, R>| thread.join().expect("a client panicked");
    threads.into_iter().map(result).collect()
}

fn evaluate(results: &RunResults) -> Outcome {
    let mut outcome = Outcome::default();
    let started = results.published.iter().map(|p| p.started).min();
    let started = started.unwrap_or_default();
    let mut ended = Duration::ZERO;
    for published in &results.published {
        outcome.published += published.messages;
        ended = ended.max(published.ended);
        outcome.troubles.extend(published.trouble.clone());
    }
    let publishing = ended.saturating_sub(started);
    let mut payload_bytes = 0;
    for received in &results.received {
        outcome.duplicated += received.tally.duplicated;
        outcome.disordered += received.tally.disordered;
        outcome.misdelivered += received.tally.misdelivered;
        let delivered = received.tally.distinct;
        let lost = received.expected.saturating_sub(delivered);
        if received.pace != Pace::Full {
            outcome.slow = Some(Slow {
                delivered,
                lost,
                cut_off: received.cut_off.clone(),
            });
            continue;
        }
        outcome.delivered += delivered;
        outcome.lost += lost;
        payload_bytes += received.payload_bytes;
        ended = ended.max(received.last);
        if let Some(words) = &received.cut_off {
            outcome.cut_off += 1;
            outcome.troubles.push(format!("subscriber: {words}"));
        }
    }
    let took = ended.saturating_sub(started);
    outcome.seconds = took.as_secs_f64();
    outcome.published_per_second = rate(outcome.published, publishing);
    outcome.delivered_per_second = rate(outcome.delivered, took);
    outcome.megabytes_per_second = rate(payload_bytes, took) / 1e6;
    let alone = results.published.is_empty();
    let (published, received) = &results.bystanders;
    let trouble = published.trouble.iter().map(|t| format!("bystander's {t}"));
    outcome.troubles.extend(trouble);
    let words = received.cut_off.iter();
    let words = words.map(|words| format!("bystander's subscriber: {words}"));
    outcome.troubles.extend(words);
    // The bystander continues while subscribers wait for lost messages. That
    // time is not under load.
    let under_load = received.latencies.iter();
    let under_load = under_load.filter(|transit| alone || transit.sent < ended);
    outcome.bystander = Bystander {
        sent: published.messages,
        lost: published.messages.saturating_sub(received.tally.distinct),
        latency: Latency::of(under_load.map(|transit| transit.took).collect()),
    };
    outcome
}

/// Limits the delivery rates and the bystander's latency to a window. The counts still cover the
/// whole run, so that no loss is hidden.
fn narrow(
    outcome: &mut Outcome,
    window: &Range<Reading>,
    results: &RunResults,
    payload_bytes: usize,
) {
    let time = window.start.time..window.end.time;
    let took = time.end - time.start;
    outcome.seconds = took.as_secs_f64();
    outcome.delivered_per_second = rate(window.end.delivered - window.start.delivered, took);
    outcome.megabytes_per_second = outcome.delivered_per_second * payload_bytes as f64 / 1e6;
    let (_, received) = &results.bystanders;
    let within = received
        .latencies
        .iter()
        .filter(|transit| time.contains(&transit.sent));
    outcome.bystander.latency = Latency::of(within.map(|transit| transit.took).collect());
}
