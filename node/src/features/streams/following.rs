use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tidings_bounds::accounts::Charge;
use tidings_membership::Scope;

use super::StreamSession;
use super::chunk_log::{StreamEnd, StreamSlice};
use super::local_streams::Read;
use super::readers::Reading;
use super::remote_stream::RemoteStream;
use super::stream_error::FollowError;
use super::stream_id::StreamId;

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

/// Reads a stream from the node that has it. Another node pushes the chunks from the first read on,
/// but at most 2 MiB ahead of the reader, so a slow reader delays no other.
#[derive(Debug)]
pub struct Following {
    session: Arc<dyn StreamSession>,
    id: StreamId,
    /// The scope under which the stream is stored.
    scope: Scope,
    needs_permission: bool,
    /// None once the reader has reached the end.
    reading: Option<Reading>,
    next: u64,
    /// The number of chunks that the reader no longer needs.
    confirmed: u64,
    confirms_manually: bool,
    chunks: VecDeque<Bytes>,
    end: Option<StreamEnd>,
    /// None if the stream is on this node.
    remote: Option<Box<RemoteStream>>,
    _charge: Charge,
}

impl Following {
    pub(crate) fn open(
        session: Arc<dyn StreamSession>,
        id: &StreamId,
        from: u64,
        needs_permission: bool,
        charge: Charge,
        remote: impl FnOnce() -> Result<RemoteStream, FollowError>,
    ) -> Result<Self, FollowError> {
        if needs_permission {
            check_permission(&*session, id)?;
        }
        let local = session.streams();
        let is_here = id.node == local.node;
        // An earlier run of this node has lost its streams.
        let is_gone = is_here && id.incarnation != local.incarnation;
        let reading = local.store.lock().readers.add(is_here);
        Ok(Self {
            scope: id.storage_scope(&session.routes().scope),
            needs_permission,
            reading: Some(reading),
            session,
            id: id.clone(),
            next: from,
            confirmed: from,
            confirms_manually: false,
            chunks: VecDeque::new(),
            end: is_gone.then_some(StreamEnd::Aborted),
            _charge: charge,
            remote: match is_here {
                true => None,
                false => Some(Box::new(remote()?)),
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

    /// Makes chunks count as read only when they are [confirmed](Self::confirm), instead of when the
    /// reader asks for later ones. Use it to pass chunks on to somebody who may need them again.
    #[must_use]
    pub fn confirming_manually(mut self) -> Self {
        self.confirms_manually = true;
        self
    }

    /// Tells a writer that [waits for its reader](crate::Session::stream_for_reader) that the chunks
    /// before this offset are no longer needed. Only chunks that were returned can be confirmed.
    pub fn confirm(&mut self, offset: u64) {
        let offset = offset.min(self.next);
        if offset <= self.confirmed {
            return;
        }
        self.confirmed = offset;
        match &self.remote {
            Some(remote) => remote.confirm(offset),
            None => self
                .session
                .streams()
                .confirm(&self.scope, self.id.number, offset),
        }
    }

    /// Whether the writer waits for its reader. This is known once a chunk has been returned.
    pub fn writer_waits(&self) -> bool {
        match &self.remote {
            Some(remote) => remote.writer_waits(),
            None => self
                .session
                .streams()
                .store
                .lock()
                .writer_waits(self.id.number),
        }
    }

    /// Returns the next chunk, or the end, if it was read together with the previous one. At most
    /// 56 KiB are read at a time. Asks no other node.
    pub fn at_hand(&mut self) -> Option<Followed> {
        if let Some(bytes) = self.chunks.pop_front() {
            let offset = self.next;
            // The stream's node may have sent any offset.
            self.next = self.next.saturating_add(1);
            return Some(Followed::Chunk { offset, bytes });
        }
        if !self.confirms_manually {
            self.confirm(self.next);
        }
        let end = self.end.clone()?;
        if let Some(reading) = self.reading.take() {
            reading.finish();
        }
        Some(Followed::End(end))
    }

    /// Waits for the next chunk or the end of the stream. After the end, every call
    /// returns the end again. Cancelling the call loses nothing.
    ///
    /// The call waits through an outage of the stream's node. The reader sees the stream as
    /// [aborted](StreamEnd::Aborted) once that node has left, restarted, or been down for `links.hold`.
    ///
    /// # Errors
    /// See [`FollowError`]. The call can be repeated and continues at the same place.
    pub async fn next(&mut self) -> Result<Followed, FollowError> {
        loop {
            if let Some(followed) = self.read(WAIT).await? {
                return Ok(followed);
            }
        }
    }

    /// Returns the next chunk if it is written already, or the end if that was all;
    /// none if there is nothing more yet. It takes as long as the stream's node needs
    /// to answer. Cancelling the call loses nothing.
    ///
    /// # Errors
    /// As [`next`](Self::next). During an outage, the stream's node is
    /// [unreachable](FollowError::Unreachable) after 3 s.
    pub async fn so_far(&mut self) -> Result<Option<Followed>, FollowError> {
        self.read(Duration::ZERO).await
    }

    /// Returns what follows, if there is something within about `wait`.
    async fn read(&mut self, wait: Duration) -> Result<Option<Followed>, FollowError> {
        if let Some(followed) = self.at_hand() {
            return Ok(Some(followed));
        }
        if self.session.has_ended() {
            return Err(FollowError::Ended);
        }
        if self.needs_permission {
            check_permission(&*self.session, &self.id)?;
        }
        let read = Read {
            scope: &self.scope,
            id: &self.id,
            from: self.next,
            confirmed: self.confirmed,
            wait,
        };
        let slice = match &mut self.remote {
            Some(remote) => remote.read(&read).await?,
            None => {
                let slice = self.session.streams().read(&read).await;
                slice.ok_or_else(|| read.no_such_stream())?
            }
        };
        // The permission may have ended during the wait.
        if self.needs_permission {
            check_permission(&*self.session, &self.id)?;
        }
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

fn check_permission(session: &dyn StreamSession, id: &StreamId) -> Result<(), FollowError> {
    match session.grant() {
        Some(grant) => Ok(grant.subscribe(&id.pattern(), None)?),
        None => Ok(()),
    }
}

/// How long a read waits before the reader's permissions are checked again.
const WAIT: Duration = Duration::from_secs(1);
