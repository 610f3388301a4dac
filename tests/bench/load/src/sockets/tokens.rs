//! Both ways to stream tokens from a tool to its caller: on a new topic, and in a stream.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde::Deserialize;

use crate::sockets::exchange::publication;
use crate::sockets::paced::{CALLER, Clients, TOOL, Tally, number_of};

/// The size of a token, which is a padded number.
pub(super) const TOKEN_BYTES: usize = 16;
const TOKENS_PER_ANSWER: usize = 10;
/// The pace of all streams together, so that only their number differs between rows.
const STREAM_TOKENS_PER_SECOND: u32 = 1_000;

/// The answer to `$TIDINGS.stream.open`.
#[derive(Deserialize)]
pub(super) struct Stream {
    stream: String,
    push: String,
}

pub(super) fn converse(
    clients: &mut Clients,
    per_second: u32,
    duration: Duration,
) -> Result<Tally> {
    let ask = |request| {
        let topic = format!("answer.{request}");
        let subscription = format!("SUB {topic} {request}\r\n").into_bytes();
        // As a reply subject, the topic would be routed without its subscription.
        [subscription, publication("ask", topic.as_bytes())].concat()
    };
    let mut received = Vec::new();
    clients.pace(CALLER, per_second, duration, ask, |tally, message| {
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
pub(super) fn follow_streams(clients: &mut Clients, count: usize) -> Result<Vec<Stream>> {
    clients.0[TOOL].send(b"SUB _INBOX.tool 2\r\n")?;
    let follow = |number| {
        let opened = clients.request(TOOL, "$TIDINGS.stream.open _INBOX.tool", b"")?;
        let stream: Stream = serde_json::from_slice(&opened)
            .with_context(|| String::from_utf8_lossy(&opened).into_owned())?;
        let subjects = format!("$TIDINGS.stream.{} _INBOX.caller.{number}", stream.stream);
        chunks_of(&clients.request(CALLER, &subjects, br#"{"push":true}"#)?)?;
        Ok(stream)
    };
    (0..count).map(follow).collect()
}

pub(super) fn write_streams(
    clients: &mut Clients,
    streams: &[Stream],
    duration: Duration,
) -> Result<Tally> {
    let write = |number: usize| token(&streams[number % streams.len()].push, number);
    let mut expected: Vec<_> = (0..streams.len()).collect();
    let per_second = STREAM_TOKENS_PER_SECOND;
    clients.pace(TOOL, per_second, duration, write, |tally, message| {
        for token in chunks_of(message.payload)?.chunks(TOKEN_BYTES) {
            let number = number_of(token)?;
            let next = &mut expected[number % streams.len()];
            ensure!(number >= *next, "token {number} is out of order");
            *next = number + streams.len();
            tally.finish(number);
        }
        Ok(match message.reply {
            "" => Vec::new(),
            credit => publication(credit, b""),
        })
    })
}

fn token(topic: &str, number: usize) -> Vec<u8> {
    publication(topic, format!("{number:0TOKEN_BYTES$}").as_bytes())
}

/// Returns the chunks that follow the line of JSON in a pushed message. An error has no line end.
fn chunks_of(payload: &[u8]) -> Result<&[u8]> {
    let line_end = memchr::memchr(b'\n', payload)
        .with_context(|| format!("cannot follow: {}", String::from_utf8_lossy(payload)))?;
    Ok(&payload[line_end + 1..])
}
