use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tidings_membership::View;
use tidings_transport::AskError;
use tokio::sync::{OwnedSemaphorePermit, oneshot, watch};
use tokio::time::{Instant, sleep, sleep_until};

use super::StreamSession;
use super::chunk_log::{NoStream, StreamEnd, StreamQuery, StreamSlice};
use super::stream_error::FollowError;
use super::stream_id::StreamId;
use crate::core::questions::Body;
use crate::core::questions::long_polls::{LongPolls, POLLERS_MAX, PollReply};
use crate::core::questions::node_questions::ASK_AGAIN;

/// An item of a stream that [`Following::next`] returns.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Followed {
    /// A chunk, as it was written.
    Chunk {
        /// The number of chunks before it.
        offset: u64,
        /// The content.
        bytes: Bytes,
    },
    /// Some chunks are no longer stored. The stream continues after them.
    Missed {
        /// The number of chunks before the first missing one.
        from: u64,
        /// The number of chunks before the next one that is returned.
        to: u64,
    },
    /// The stream has ended, and all of it was returned.
    End(StreamEnd),
}

/// Reads a stream from the node that has it. The node sends nothing before the reader
/// asks, so a slow reader costs nothing. At most 64 KiB are under way or wait here.
#[derive(Debug)]
pub struct Following {
    session: Arc<dyn StreamSession>,
    id: StreamId,
    next: u64,
    chunks: VecDeque<Bytes>,
    end: Option<StreamEnd>,
    /// None if the stream is on this node.
    remote: Option<RemoteStream>,
}

#[derive(Debug)]
struct RemoteStream {
    polls: LongPolls,
    views: watch::Receiver<Arc<View>>,
    /// The reader's place among those that wait for other nodes.
    place: Arc<OwnedSemaphorePermit>,
    /// The open request to the stream's node.
    open_request: Option<oneshot::Receiver<PollReply>>,
    /// Since when requests have had no answer.
    since: Option<Instant>,
    /// Whether the stream's node has been live since the reader began.
    was_live: bool,
}

impl Following {
    pub(crate) fn open(
        session: Arc<dyn StreamSession>,
        id: &StreamId,
        from: u64,
        polls: &LongPolls,
        views: watch::Receiver<Arc<View>>,
    ) -> Result<Self, FollowError> {
        check_permission(&*session, id)?;
        let local = session.streams();
        let is_here = id.node == local.node;
        // An earlier run of this node has lost its streams.
        let is_gone = is_here && id.incarnation != local.incarnation;
        Ok(Self {
            session,
            id: id.clone(),
            next: from,
            chunks: VecDeque::new(),
            end: is_gone.then_some(StreamEnd::Aborted),
            remote: match is_here {
                true => None,
                false => Some(RemoteStream::new(polls, views)?),
            },
        })
    }

    /// Returns the id of the stream.
    pub fn id(&self) -> &StreamId {
        &self.id
    }

    /// Returns the number of chunks before the next one. Pass it to
    /// [`Session::follow`](crate::Session::follow) to continue later.
    pub fn offset(&self) -> u64 {
        self.next
    }

    /// Returns the next chunk, or the end, if it is on this node already. Asks no other node.
    pub fn at_hand(&mut self) -> Option<Followed> {
        if let Some(bytes) = self.chunks.pop_front() {
            let offset = self.next;
            // The stream's node may have sent any offset.
            self.next = self.next.saturating_add(1);
            return Some(Followed::Chunk { offset, bytes });
        }
        self.end.clone().map(Followed::End)
    }

    /// Waits for the next chunk or the end of the stream. After the end, every call
    /// returns the end again. Cancelling the call loses nothing.
    ///
    /// The reader sees the stream as [aborted](StreamEnd::Aborted) when this node
    /// considers the stream's node dead, even if that node has more.
    ///
    /// # Errors
    /// See [`FollowError`]. The call can be repeated and continues at the same place.
    pub async fn next(&mut self) -> Result<Followed, FollowError> {
        loop {
            if let Some(followed) = self.read(WAIT_MS).await? {
                return Ok(followed);
            }
        }
    }

    /// Returns the next chunk if it is written already, or the end if that was all;
    /// none if there is nothing more yet. It takes as long as the stream's node needs
    /// to answer. If a call of [`next`](Self::next) was cancelled, its request is
    /// answered first, which takes up to 1 s. Cancelling the call loses nothing.
    ///
    /// # Errors
    /// As [`next`](Self::next).
    pub async fn so_far(&mut self) -> Result<Option<Followed>, FollowError> {
        self.read(0).await
    }

    /// Returns what follows, if there is something within about `wait_ms`.
    async fn read(&mut self, wait_ms: u16) -> Result<Option<Followed>, FollowError> {
        if let Some(followed) = self.at_hand() {
            return Ok(Some(followed));
        }
        if self.session.has_ended() {
            return Err(FollowError::Ended);
        }
        check_permission(&*self.session, &self.id)?;
        let query = StreamQuery {
            scope: self.session.routes().scope.clone(),
            number: self.id.number,
            from: self.next,
            wait_ms,
        };
        let slice = match &mut self.remote {
            Some(remote) => remote.ask(&self.id, &query).await?,
            None => {
                let slice = self.session.streams().read(&query).await;
                slice.ok_or_else(|| no_such_stream(&self.id))?
            }
        };
        let StreamSlice { at, chunks, end } = slice;
        let from = std::mem::replace(&mut self.next, at);
        (self.chunks, self.end) = (chunks.into(), end);
        if self.next > from {
            let to = self.next;
            return Ok(Some(Followed::Missed { from, to }));
        }
        Ok(self.at_hand())
    }
}

impl RemoteStream {
    fn new(polls: &LongPolls, views: watch::Receiver<Arc<View>>) -> Result<Self, FollowError> {
        let place = polls.place();
        Ok(Self {
            polls: polls.clone(),
            views,
            place: place.ok_or(FollowError::TooMany { max: POLLERS_MAX })?,
            open_request: None,
            since: None,
            was_live: false,
        })
    }

    /// Asks the stream's node for what follows. The slice is empty if there is nothing in the time
    /// of the query.
    async fn ask(
        &mut self,
        id: &StreamId,
        query: &StreamQuery,
    ) -> Result<StreamSlice, FollowError> {
        let since = *self.since.get_or_insert_with(Instant::now);
        loop {
            let known = self.views.borrow_and_update().run(&id.node);
            let is_live = known == Some((id.incarnation, true));
            let is_over = known.is_some_and(|(run, _)| run >= id.incarnation);
            if !is_live && (is_over || self.was_live) {
                return Ok(StreamSlice {
                    at: query.from,
                    end: Some(StreamEnd::Aborted),
                    ..StreamSlice::default()
                });
            }
            self.was_live = is_live;
            let (until, error) = if is_live {
                let (node, silence) = (id.node.clone(), SILENCE_MAX);
                (since + silence, FollowError::Unreachable { node, silence })
            } else {
                (since + UNKNOWN_MAX, no_such_stream(id))
            };
            let open_request = self.open_request.get_or_insert_with(|| {
                let mut query = query.clone();
                let question = move |wait_ms_max| {
                    query.wait_ms = query.wait_ms.min(wait_ms_max);
                    query.encode()
                };
                let run = (id.node.clone(), id.incarnation);
                self.polls.ask(run, question, &self.place)
            });
            let reply = tokio::select! {
                reply = open_request => reply,
                changed = self.views.changed() => match changed {
                    Ok(()) => continue,
                    Err(_) => return Err(FollowError::Ended),
                },
                () = sleep_until(until) => {
                    self.since = None;
                    return Err(error);
                }
            };
            self.open_request = None;
            let reply = match reply.map_err(|_| FollowError::Ended)? {
                Err(AskError::NoLink) => {
                    sleep(ASK_AGAIN).await;
                    continue;
                }
                reply => reply.unwrap_or_default(),
            };
            if NoStream::decode(&reply).is_some() {
                return Err(no_such_stream(id));
            }
            let slice = StreamSlice::decode(&reply).filter(|slice| slice.at >= query.from);
            let node = id.node.clone();
            let slice = slice.ok_or(FollowError::NotUnderstood { node })?;
            self.since = None;
            return Ok(slice);
        }
    }
}

fn check_permission(session: &dyn StreamSession, id: &StreamId) -> Result<(), FollowError> {
    match session.grant() {
        Some(grant) => Ok(grant.subscribe(&id.pattern(), None)?),
        None => Ok(()),
    }
}

fn no_such_stream(id: &StreamId) -> FollowError {
    FollowError::NoSuchStream { id: id.clone() }
}

/// How long a read waits before the reader's permissions are checked again.
const WAIT_MS: u16 = 1_000;
/// The longest silence of a live node before the reader gets an error: three times as
/// long as a request may wait there.
const SILENCE_MAX: Duration = Duration::from_secs(3);
/// How long an unknown node is waited for. A node that has just started knows no other yet.
const UNKNOWN_MAX: Duration = Duration::from_secs(2);
