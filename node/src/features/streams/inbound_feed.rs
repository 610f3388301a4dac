//! The receiving end of one feed. It has no I/O and no clock: callers pass the time.
//!
//! A feed never repairs anything. After any loss it stops, and its reader opens another one.

use bytes::{Buf, Bytes, BytesMut};
use tidings_membership::Scope;
use tokio::time::Instant;

use super::chunk_log::{StreamEnd, StreamSlice, slice_bytes, split_records};
use super::wire::{Action, FeedStatus, FeedUpdate, FrameHeader};

/// Buffers at most its window. A peer that sends more stops the feed.
#[derive(Debug)]
pub(super) struct InboundFeed {
    /// The next update for the stream's node.
    update: FeedUpdate,
    records: BytesMut,
    /// The offset of the first chunk in `records`.
    offset: u64,
    end: Option<StreamEnd>,
    bytes_taken: u64,
    /// The part of the window that is borrowed from the node's pool.
    pub(super) borrowed_bytes: u64,
    pub(super) writer_waits: bool,
    /// The number of updates that were sent.
    pub(super) updates: u64,
    /// The number of the last update whose reply showed that everything had arrived.
    pub(super) idle_at_update: u64,
    /// When that reply arrived.
    pub(super) idle_at: Option<Instant>,
    pub(super) stop: Option<Stop>,
}

/// Why a feed brings nothing more.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stop {
    /// Another feed can continue.
    Interrupted,
    NoStream,
    TooMany,
    /// The peer does not speak this protocol.
    NotUnderstood,
}

impl InboundFeed {
    pub(super) fn new(feed: u64, scope: Scope, stream: u64, from: u64) -> Self {
        Self {
            update: FeedUpdate {
                feed,
                stream,
                action: Action::Open { scope, from },
                frames_received: 0,
                credit: WINDOW_BYTES_MIN,
                confirmed: 0,
            },
            records: BytesMut::new(),
            offset: from,
            end: None,
            bytes_taken: 0,
            borrowed_bytes: 0,
            writer_waits: false,
            updates: 0,
            idle_at_update: 0,
            idle_at: None,
            stop: None,
        }
    }

    pub(super) fn next_update(&mut self) -> FeedUpdate {
        let update = self.update.clone();
        self.update.action = Action::Renew;
        self.updates += 1;
        update
    }

    /// Returns the last update, unless the stream's node has never heard of the feed.
    pub(super) fn close(mut self) -> Option<FeedUpdate> {
        self.update.action = Action::Close;
        (self.updates > 0).then_some(self.update)
    }

    /// Handles the reply to the update with this number.
    pub(super) fn receive_status(&mut self, update: u64, status: FeedStatus, now: Instant) {
        let stop = match status {
            FeedStatus::Idle { frames } if frames <= self.update.frames_received => {
                self.idle_at_update = self.idle_at_update.max(update);
                self.idle_at = Some(now);
                return;
            }
            FeedStatus::Idle { .. } | FeedStatus::Sending => return,
            FeedStatus::Closed => Stop::Interrupted,
            FeedStatus::NoStream => Stop::NoStream,
            FeedStatus::TooMany => Stop::TooMany,
        };
        self.stop.get_or_insert(stop);
    }

    pub(super) fn receive_frame(&mut self, header: FrameHeader, records: &[u8]) {
        let bytes = self.bytes_taken + (self.records.len() + records.len()) as u64;
        if header.sequence != self.update.frames_received {
            self.stop.get_or_insert(Stop::Interrupted);
        } else if bytes > self.update.credit {
            self.stop.get_or_insert(Stop::NotUnderstood);
        } else if self.stop.is_none() {
            self.update.frames_received += 1;
            self.offset = self.offset.max(header.first);
            self.records.extend_from_slice(records);
            self.end = header.end;
            self.writer_waits = header.writer_waits;
        }
    }

    /// Takes the next complete chunks, if there are any.
    pub(super) fn take(&mut self) -> StreamSlice {
        let bytes = slice_bytes(&self.records);
        // Copied, so that a chunk does not keep the whole window alive.
        let chunks = split_records(Bytes::copy_from_slice(&self.records[..bytes]));
        self.records.advance(bytes);
        if self.records.is_empty() {
            self.records = BytesMut::new();
        }
        self.bytes_taken += bytes as u64;
        let at = self.offset;
        // The stream's node may have sent any offset.
        self.offset = at.saturating_add(chunks.len() as u64);
        let end = self.end.clone().filter(|_| self.records.is_empty());
        StreamSlice { at, chunks, end }
    }

    /// Gives credit for what was taken, and returns whether that is worth an update. The window
    /// grows by as much as the reader takes, so a reader that wants one page does not fetch many.
    pub(super) fn give_credit(&mut self, pool_bytes: &mut u64) -> bool {
        let wanted = self.bytes_taken.min(WINDOW_BYTES_MAX - WINDOW_BYTES_MIN);
        let more = (wanted - self.borrowed_bytes).min(*pool_bytes);
        *pool_bytes -= more;
        self.borrowed_bytes += more;
        let window = WINDOW_BYTES_MIN + self.borrowed_bytes;
        let credit = self.bytes_taken + window;
        let is_due = credit - self.update.credit >= window / 4;
        if is_due {
            self.update.credit = credit;
        }
        is_due
    }

    /// Records the reader's progress, and returns whether that is worth an update.
    pub(super) fn confirm(&mut self, offset: u64) -> bool {
        let before = std::mem::replace(&mut self.update.confirmed, offset);
        self.writer_waits && offset > before
    }
}

/// Three quarters of it must hold the longest chunk, because a reader takes only whole ones.
const WINDOW_BYTES_MIN: u64 = 64 << 10;
const WINDOW_BYTES_MAX: u64 = 2 << 20;
