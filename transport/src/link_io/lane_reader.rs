//! The receiving end of the lanes of a link: a task for each lane.
//!
//! The tasks pass frames on as they arrive. They wait for the receiver only within a backlog, and for
//! the peer's changes only if the peer asks for that.

use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use parking_lot::MutexGuard;
use quinn::{ReadError, ReadExactError, RecvStream};
use tokio::task::coop::consume_budget;
use tokio::task::yield_now;
use tracing::{debug, warn};

use crate::lane::receive_position::{MissingFrames, ReceivePosition};
use crate::link_io::LinkReader;
use crate::wire::frame::{FrameDecoder, FrameTooLargeError, LaneHeader, Notice};
use crate::{CloseCode, Violation};

/// Why a lane cannot be read any further.
#[derive(Debug, thiserror::Error)]
enum LaneError {
    #[error("the stream ended before the lane began")]
    Header(#[from] ReadExactError),
    #[error("the stream broke")]
    Read(#[from] ReadError),
    #[error("lane {0} does not exist or is open already")]
    Lane(u8),
    #[error("a newer link carries lane {0}")]
    Replaced(u8),
    #[error("lane {0} waits for changes that no longer come on its link")]
    Unordered(u8),
    #[error("lane {lane} claims that {lost} frames were lost")]
    Jump { lane: u8, lost: u64 },
    #[error(transparent)]
    Frame(#[from] FrameTooLargeError),
    #[error(transparent)]
    Refused(#[from] Violation),
}

/// How far a lane has been read on one link.
struct Cursor {
    lane: u8,
    /// The number of the next frame.
    next: u64,
    /// The frames below this number belong to a backlog.
    backlog_end: u64,
    /// The number of the peer's change that the next frames wait for.
    change: u64,
    /// Whether an oversized frame has been logged.
    has_warned: bool,
}

impl Cursor {
    fn is_in_backlog(&self) -> bool {
        self.next < self.backlog_end
    }
}

impl LinkReader {
    /// Reads one lane until it or the link ends.
    pub(crate) async fn read_lane(self, stream: RecvStream) {
        match self.read(stream).await {
            Ok(()) => {}
            // The task that supervises the link logs why the connection ended.
            Err(LaneError::Header(_) | LaneError::Read(_)) => {}
            Err(error @ (LaneError::Replaced(_) | LaneError::Unordered(_))) => {
                debug!(peer = %self.link.run.node, "{error}")
            }
            Err(error) => self.links.handle_violation(&self.link, &error),
        }
    }

    async fn read(&self, mut stream: RecvStream) -> Result<(), LaneError> {
        let link = &*self.link;
        let mut header = [0; LaneHeader::BYTES];
        stream.read_exact(&mut header).await?;
        let header = LaneHeader::decode(header);
        let lane = header.lane;
        if !link.open_lane(lane) {
            return Err(LaneError::Lane(lane));
        }
        let (peer, run) = (&link.peer, link.run.incarnation);
        let opened = peer.receive_position(lane).open(run, link.number, &header);
        let Some(missing) = opened else {
            return Ok(());
        };
        if missing.lost > LOST_MAX {
            let lost = missing.lost;
            return Err(LaneError::Jump { lane, lost });
        }
        peer.count_missing(missing);
        peer.report_lost();
        if missing.lost > 0 {
            let frames = missing.lost;
            warn!(peer = %link.run.node, lane, frames, "frames were lost with the last link");
        }
        let read = self.read_frames(stream, &header).await;
        if read.is_ok() {
            peer.receive_position(lane).finish(link.number);
        } else if peer.receive_position(lane).interrupt(link.number) {
            peer.count_interrupted();
        }
        read
    }

    async fn read_frames(
        &self,
        mut stream: RecvStream,
        header: &LaneHeader,
    ) -> Result<(), LaneError> {
        let lane = header.lane;
        let mut cursor = Cursor {
            lane,
            next: header.first,
            backlog_end: 0,
            change: 0,
            has_warned: false,
        };
        let mut decoder = FrameDecoder::new(self.links.local.frame_bytes_max);
        let mut chunks = vec![Bytes::new(); CHUNKS_MIN];
        while let Some(count) = stream.read_chunks(&mut chunks).await? {
            let received = &mut chunks[..count];
            let bytes = received.iter().map(Bytes::len).sum();
            // The originals stay, so that no part of a chunk looks unique to the receiver.
            let mut unread = received.iter().cloned();
            let mut frames = Vec::new();
            let first = cursor.next;
            loop {
                let notice = decoder.read(&mut unread, &mut frames);
                self.deliver(&mut cursor, &frames).await?;
                frames.clear();
                match notice? {
                    Some(Notice::Withheld(count)) => self.count_withheld(lane, count)?,
                    Some(Notice::Backlog(count)) => {
                        cursor.backlog_end = cursor.next.saturating_add(count.into());
                    }
                    Some(Notice::Changes(count)) => {
                        cursor.change = cursor.change.saturating_add(count.into());
                        self.await_change(&cursor).await?;
                    }
                    Some(Notice::Oversized(bytes)) => self.skip(&mut cursor, bytes)?,
                    None => break,
                }
            }
            received.fill(Bytes::new());
            self.links.busy.add(&self.link.peer);
            self.link.confirmations.record(lane, bytes);
            // A peer that sends without a pause must not keep other tasks from running.
            if count >= CHUNKS_MIN {
                chunks.resize(next_read_chunks(count, cursor.next - first), Bytes::new());
                yield_now().await;
            } else {
                consume_budget().await;
            }
        }
        Ok(())
    }

    /// Waits until the change that precedes the next frames has taken effect. If the link breaks first,
    /// the next link brings those frames again.
    async fn await_change(&self, cursor: &Cursor) -> Result<(), LaneError> {
        let link = &*self.link;
        link.peer.has_ordered_frames.store(true, Relaxed);
        let mut applied = link.changes_applied.subscribe();
        let applied = applied.wait_for(|applied| applied.is_none_or(|it| it >= cursor.change));
        if applied.await.is_ok_and(|applied| applied.is_some()) {
            return Ok(());
        }
        // A peer that is leaving needs no answers, and has no next link.
        match link.connection.close_reason() {
            Some(reason) if CloseCode::from_error(&reason) != Some(CloseCode::Shutdown) => {
                Err(LaneError::Unordered(cursor.lane))
            }
            _ => Ok(()),
        }
    }

    async fn deliver(&self, cursor: &mut Cursor, mut frames: &[Bytes]) -> Result<(), LaneError> {
        loop {
            let mut offered = frames;
            if cursor.is_in_backlog() {
                offered = &frames[..frames.len().min(BACKLOG_STEP)];
                if let Some(room) = self.receiver.room(&self.link.peer) {
                    room.await;
                }
            }
            let taken = self.deliver_some(cursor, offered)?;
            cursor.next = cursor.next.saturating_add(taken as u64);
            frames = &frames[taken..];
            if frames.is_empty() {
                return Ok(());
            } else if taken < offered.len() {
                yield_now().await;
            } else {
                consume_budget().await;
            }
        }
    }

    /// Delivers as many frames as the receiver takes at a time, and returns how many were
    /// delivered or skipped as repeats.
    fn deliver_some(&self, cursor: &Cursor, frames: &[Bytes]) -> Result<usize, LaneError> {
        let (peer, counters) = (&self.link.peer, &*self.links.counters);
        let mut position = self.position(cursor.lane)?;
        let stale = position.stale(cursor.next, frames.len());
        if stale > 0 && !cursor.is_in_backlog() {
            // These frames are not repeats, so a second node runs under the peer's name.
            peer.count_missing(MissingFrames {
                lost: stale as u64,
                ..MissingFrames::default()
            });
        }
        if stale > 0 || frames.is_empty() {
            return Ok(stale);
        }
        let mut left = frames.iter();
        let received = self
            .receiver
            .frames(peer, self.link.run.incarnation, &mut left);
        let taken = frames.len() - left.len();
        position.advance(taken as u64);
        let bytes: usize = frames[..taken].iter().map(Bytes::len).sum();
        counters.frames_received.fetch_add(taken as u64, Relaxed);
        counters
            .frame_bytes_received
            .fetch_add(bytes as u64, Relaxed);
        received?;
        Ok(taken)
    }

    /// Counts an oversized frame as lost. Its sender did not know this node's limit when it queued the frame.
    fn skip(&self, cursor: &mut Cursor, bytes: u32) -> Result<(), LaneError> {
        let peer = &self.link.peer;
        let mut position = self.position(cursor.lane)?;
        let is_repeat = position.stale(cursor.next, 1) > 0;
        cursor.next = cursor.next.saturating_add(1);
        if is_repeat {
            return Ok(());
        }
        position.skip();
        drop(position);
        peer.count_missing(MissingFrames {
            lost: 1,
            ..MissingFrames::default()
        });
        peer.report_lost();
        if !std::mem::replace(&mut cursor.has_warned, true) {
            warn!(
                peer = %peer.name(), bytes,
                "dropped a peer's message that exceeds `limits.payload_bytes_max` of this node"
            );
        }
        Ok(())
    }

    fn count_withheld(&self, lane: u8, frames: u32) -> Result<(), LaneError> {
        let mut position = self.position(lane)?;
        position.withheld(frames);
        self.link.peer.count_missing(MissingFrames {
            withheld: frames.into(),
            unknown: frames == 0,
            ..MissingFrames::default()
        });
        Ok(())
    }

    /// Returns the position of a lane that this link still carries.
    fn position(&self, lane: u8) -> Result<MutexGuard<'_, ReceivePosition>, LaneError> {
        let position = self.link.peer.receive_position(lane);
        match position.is_read_from(self.link.number) {
            true => Ok(position),
            false => Err(LaneError::Replaced(lane)),
        }
    }
}

/// Returns how many chunks to take from QUIC after a read whose `chunks` held this many `frames`.
///
/// A read wakes each subscriber once, and costs a write to its socket. So large frames need long reads.
/// With small frames, a long read would only delay the other lanes.
fn next_read_chunks(chunks: usize, frames: u64) -> usize {
    let frames = usize::try_from(frames).unwrap_or(usize::MAX);
    (chunks * FRAMES_PER_READ / frames.max(1)).clamp(CHUNKS_MIN, CHUNKS_MAX)
}

const FRAMES_PER_READ: usize = 200;
const CHUNKS_MIN: usize = 32;
const CHUNKS_MAX: usize = 128;
/// The number of frames of a backlog that the receiver gets before it is asked for room again.
const BACKLOG_STEP: usize = 16;
/// More frames than links can lose in any realistic time.
const LOST_MAX: u64 = 1 << 32;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_are_long_only_while_frames_are_large() {
        assert_eq!(next_read_chunks(32, 0), CHUNKS_MAX);
        assert_eq!(next_read_chunks(32, 100), 64);
        assert_eq!(next_read_chunks(64, 200), 64);
        assert_eq!(next_read_chunks(128, 10_000), CHUNKS_MIN);
    }
}
