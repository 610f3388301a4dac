//! Measures the history of a topic on three nodes, beside a JetStream stream with three replicas.
//!
//! A publisher on the first node waits for a confirmation of each message. Then a reader on the last node replays all that is stored.

use std::io::Write;
use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::json;
use tokio::time::Instant;

use crate::contender::Contender;
use crate::outcome::Outcome;
use crate::sockets::claims::{NODES, wait_for_peers};
use crate::sockets::client::Client;
use crate::sockets::job_queue::{
    OWNER, WAIT_MAX, ask, create_led_by_owner, receive, request, succeeds,
};
use crate::sockets::running_servers::RunningServers;
use crate::sockets::stamp::Stamp;

pub(crate) const PAYLOAD_BYTES: usize = 1 << 10;
/// The most unconfirmed messages. A session of Tidings may have 256.
const WINDOW: u64 = 200;
/// The messages of one pull from JetStream.
const PULL: u64 = 5_000;

/// Fills a history of `stored` messages. Then it publishes for the duration, and replays for the duration.
pub(crate) fn run(servers: &RunningServers, stored: u64, duration: Duration) -> Result<Outcome> {
    let is_jetstream = servers.contender() == Contender::NatsServer;
    let mut publisher = Client::of_whole_messages(servers.address(OWNER))?;
    if is_jetstream {
        let stream = json!({"name": "load", "subjects": ["load"], "storage": "file", "num_replicas": NODES, "max_msgs": stored});
        create_led_by_owner(&mut publisher, "STREAM", "load", &stream)?;
    } else {
        wait_for_peers(servers)?;
        let rule = json!({"topic": "load", "last": stored}).to_string();
        ask(
            &mut publisher,
            &request("$TIDINGS.history.keep", &rule),
            succeeds,
        )?;
    }
    publisher.send(b"SUB _INBOX.receipts 1\r\n")?;
    publish(&mut publisher, is_jetstream, 0, |count| count >= stored)?;

    let before = servers.usage()?;
    let start = Instant::now();
    let total = publish(&mut publisher, is_jetstream, stored, |count| {
        count > stored && start.elapsed() >= duration
    })?;
    let published_per_second = (total - stored) as f64 / start.elapsed().as_secs_f64();

    // This also waits until the reader's node has the last message.
    while replay(servers, is_jetstream, stored)? + 1 < total {
        ensure!(
            start.elapsed() < duration + WAIT_MAX,
            "the last node lacks messages"
        );
    }
    let start = Instant::now();
    let mut outcome = Outcome::default();
    while outcome.delivered == 0 || start.elapsed() < duration {
        replay(servers, is_jetstream, stored)?;
        outcome.delivered += stored;
    }
    outcome.set_rates(start.elapsed(), PAYLOAD_BYTES);
    outcome.set_usage(&before, &servers.usage()?);
    Ok(Outcome {
        published: total - stored,
        published_per_second,
        ..outcome
    })
}

/// Publishes from this number on, until it is enough and all messages are confirmed. Returns the next number.
fn publish(
    client: &mut Client,
    is_jetstream: bool,
    first: u64,
    is_enough: impl Fn(u64) -> bool,
) -> Result<u64> {
    let headers = if is_jetstream {
        "NATS/1.0\r\n\r\n"
    } else {
        "NATS/1.0\r\nTidings-Assured: 30s\r\n\r\n"
    };
    let (size, total) = (headers.len(), headers.len() + PAYLOAD_BYTES);
    let mut payload = [b'x'; PAYLOAD_BYTES];
    let (mut next, mut confirmed) = (first, first);
    let mut progressed = Instant::now();
    loop {
        let mut bytes = Vec::new();
        while next - confirmed < WINDOW && !is_enough(next) {
            Stamp {
                publisher: 0,
                sequence: next,
                sent_nanos: 0,
            }
            .write(&mut payload);
            write!(
                bytes,
                "HPUB load _INBOX.receipts {size} {total}\r\n{headers}"
            )?;
            bytes.extend_from_slice(&payload);
            bytes.extend_from_slice(b"\r\n");
            next += 1;
        }
        if next == confirmed {
            return Ok(next);
        }
        client.send(&bytes)?;
        receive(client, |receipt| {
            let text = String::from_utf8_lossy(receipt.payload);
            ensure!(
                !text.is_empty() && !text.contains("error"),
                "a message was not stored: {text}"
            );
            confirmed += 1;
            progressed = Instant::now();
            Ok(())
        })?;
        ensure!(
            progressed.elapsed() < WAIT_MAX,
            "no confirmation within {WAIT_MAX:?}"
        );
    }
}

/// Reads this many messages from the oldest on, and checks their order. Returns the number of the last one.
fn replay(servers: &RunningServers, is_jetstream: bool, count: u64) -> Result<u64> {
    let mut client = Client::of_whole_messages(servers.address(NODES - 1))?;
    let name = format!("{:x}", rand::random::<u64>());
    if is_jetstream {
        let config =
            json!({"name": name, "ack_policy": "none", "mem_storage": true, "num_replicas": 1});
        let consumer = json!({"stream_name": "load", "config": config}).to_string();
        ask(
            &mut client,
            &request(&format!("$JS.API.CONSUMER.CREATE.load.{name}"), &consumer),
            succeeds,
        )?;
        client.send(format!("SUB _INBOX.{name} 1\r\n").as_bytes())?;
    } else {
        client.send(format!("SUB $TIDINGS.from.last-{count}.load 1\r\n").as_bytes())?;
    }
    let pull = request(
        &format!("$JS.API.CONSUMER.MSG.NEXT.load.{name}"),
        &json!({"batch": PULL}).to_string(),
    )(&format!("_INBOX.{name}"));
    let (mut received, mut pulled, mut last) = (0, 0, None);
    let start = Instant::now();
    while received < count {
        ensure!(
            start.elapsed() < WAIT_MAX,
            "only {received} of {count} messages were replayed"
        );
        if is_jetstream && pulled < count && pulled <= received + PULL {
            client.send(pull.as_bytes())?;
            pulled += PULL;
        }
        let received_before = received;
        receive(&mut client, |message| {
            if let Some(stamp) = message.payload.first_chunk() {
                let number = Stamp::read(stamp).sequence;
                ensure!(
                    last.replace(number) < Some(number),
                    "message {number} is out of order"
                );
                received += 1;
            }
            Ok(())
        })?;
        if received == received_before {
            // A server drops a pull if the subscription of the new consumer has not reached it yet.
            pulled = received;
        }
    }
    Ok(last.unwrap_or(0))
}
