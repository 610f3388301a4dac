//! Long polls, by which streams pass to and from nodes of version 0.3, which have no feeds.

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tidings_membership::Scope;
use tidings_transport::{Answering, AskError};
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tokio::time::sleep;

use super::chunk_log::StreamSlice;
use super::local_streams::{LocalStreams, Read};
use super::stream_error::FollowError;
use crate::core::questions::Body;
use crate::core::questions::long_polls::{LongPolls, POLLERS_MAX, PollReply};
use crate::core::questions::node_questions::ASK_AGAIN;

/// A request of a reader for what follows the first `from` chunks of a stream.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StreamQuery {
    pub(crate) scope: Scope,
    pub(crate) number: u64,
    pub(crate) from: u64,
    /// How long the answer may wait until there is something.
    pub(crate) wait_ms: u16,
}

/// The reply of a node that does not have the stream.
#[derive(Serialize, Deserialize)]
pub(crate) struct NoStream;

impl Body for StreamQuery {
    const KIND: u8 = 3;
}

impl Body for StreamSlice {
    const KIND: u8 = 5;
}

impl Body for NoStream {
    const KIND: u8 = 6;
}

/// The polls of one reader.
#[derive(Debug)]
pub(super) struct Poller {
    polls: LongPolls,
    place: Arc<OwnedSemaphorePermit>,
    open_request: Option<oneshot::Receiver<PollReply>>,
}

impl Poller {
    pub(super) fn new(polls: &LongPolls) -> Result<Self, FollowError> {
        let place = polls.place();
        Ok(Self {
            polls: polls.clone(),
            place: place.ok_or(FollowError::TooMany { max: POLLERS_MAX })?,
            open_request: None,
        })
    }

    /// Asks until there is a reply. If the call is cancelled, the next one gets that reply.
    pub(super) async fn read(&mut self, read: &Read<'_>) -> Result<StreamSlice, FollowError> {
        let id = read.id;
        let reply = loop {
            let open_request = self.open_request.get_or_insert_with(|| {
                let mut query = StreamQuery {
                    scope: read.scope.clone(),
                    number: id.number,
                    from: read.from,
                    wait_ms: read.wait.as_millis().try_into().unwrap_or(u16::MAX),
                };
                let question = move |wait_ms_max| {
                    query.wait_ms = query.wait_ms.min(wait_ms_max);
                    query.encode()
                };
                let run = (id.node.clone(), id.incarnation);
                self.polls.ask(run, question, &self.place)
            });
            let reply = open_request.await;
            self.open_request = None;
            match reply.map_err(|_| FollowError::Ended)? {
                Err(AskError::NoLink) => sleep(ASK_AGAIN).await,
                reply => break reply.unwrap_or_default(),
            }
        };
        if NoStream::decode(&reply).is_some() {
            return Err(read.no_such_stream());
        }
        let slice = StreamSlice::decode(&reply).filter(|slice| slice.at >= read.from);
        let node = id.node.clone();
        slice.ok_or(FollowError::NotUnderstood { node })
    }
}

/// Answers a poll as soon as there is something to return, or when its time is over.
pub(super) async fn answer(
    streams: &LocalStreams,
    query: StreamQuery,
    answering: Answering,
    waiting: usize,
) {
    let wait_ms_max = if waiting < WAITING_MAX {
        WAIT_MS_MAX
    } else {
        0
    };
    let read = Read {
        scope: &query.scope,
        id: &streams.id(query.number),
        from: query.from,
        confirmed: query.from,
        wait: Duration::from_millis(query.wait_ms.min(wait_ms_max).into()),
    };
    let slice = streams.read(&read).await;
    answering.answer(slice.map_or_else(|| NoStream.encode(), |slice| slice.encode()));
}

/// The number of polls that may wait for something; more are answered at once. Each
/// peer may have 32 open, so the bound matters only if links come and go.
const WAITING_MAX: usize = 4_096;
/// The longest time that a poll may wait, whatever it asks for.
const WAIT_MS_MAX: u16 = 10_000;
