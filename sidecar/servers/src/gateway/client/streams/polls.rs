//! Requests to read a stream, and the answers to those that poll.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tidings::config::Time;
use tidings::streams::{FollowError, Followed, Following, StreamEnd, StreamId};
use tokio::time::timeout;

/// The payload of a request to read from a stream.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Read {
    pub(crate) from: u64,
    /// How long a poll may wait.
    pub(crate) wait: Time<0, 60_000>,
    /// Begins a follow instead of a poll.
    pub(crate) push: bool,
    /// Ends the follow that has the same reply subject.
    pub(crate) cancel: bool,
    /// The stream to push, if the subject names a job.
    pub(crate) stream: Option<StreamId>,
}

/// The consecutive chunks of one message.
#[derive(Default)]
pub(super) struct Page {
    pub(super) from: u64,
    pub(super) chunks: Vec<Bytes>,
    pub(super) end: Option<StreamEnd>,
    pub(super) follows_gap: bool,
}

/// Parses the options of a request, whose payload may be empty.
pub(crate) fn parse<T: Default + DeserializeOwned>(payload: &[u8]) -> serde_json::Result<T> {
    match payload {
        [] => Ok(T::default()),
        json => serde_json::from_slice(json),
    }
}

impl Default for Read {
    fn default() -> Self {
        Self {
            from: 0,
            wait: Time::of_ms::<5_000>(),
            push: false,
            cancel: false,
            stream: None,
        }
    }
}

impl Page {
    /// Collects the item that was just read and all others that are at hand.
    pub(super) fn collect(mut next: Option<Followed>, following: &mut Following) -> Self {
        let follows_gap = matches!(next, Some(Followed::Missed { .. }));
        let mut from = None;
        let mut chunks = Vec::new();
        let end = loop {
            match next {
                Some(Followed::Chunk { offset, bytes }) => {
                    from.get_or_insert(offset);
                    chunks.push(bytes);
                }
                Some(Followed::Missed { .. }) => {}
                Some(Followed::End(end)) => break Some(end),
                None => break None,
            }
            next = following.at_hand();
        };
        Self {
            from: from.unwrap_or(following.offset()),
            chunks,
            end,
            follows_gap,
        }
    }
}

/// Answers a poll. The answer may get lost, so only the next poll confirms its chunks.
pub(crate) async fn answer(following: Following, wait: Duration) -> Value {
    let mut following = following.confirming_manually();
    let Page {
        from, chunks, end, ..
    } = match timeout(wait, following.next()).await.ok().transpose() {
        Ok(first) => Page::collect(first, &mut following),
        Err(error) => return error_answer(&error),
    };
    let chunks = chunks.iter().map(|bytes| match str::from_utf8(bytes) {
        Ok(text) => json!(text),
        Err(_) => json!({ "base64": STANDARD.encode(bytes) }),
    });
    let chunks: Value = chunks.collect();
    let mut answer = json!({ "from": from, "next": following.offset(), "chunks": chunks });
    if let Some(end) = end {
        answer["end"] = json!(end.name());
        if !end.reason().is_empty() {
            answer["reason"] = json!(end.reason());
        }
    }
    answer
}

pub(super) fn error_answer(error: &FollowError) -> Value {
    json!({ "error": error.to_string(), "code": error.code() })
}
