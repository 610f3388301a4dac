//! The receiving end of the lanes of a link: a task for each lane.
//!
//! The tasks hand over frames as they arrive, and wait for nothing else.

use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use parking_lot::MutexGuard;
use quinn::{ReadError, ReadExactError, RecvStream};
use tokio::task::coop::consume_budget;
use tokio::task::yield_now;
use tracing::{debug, warn};

use crate::Violation;
use crate::lane::frame::{FrameDecoder, FrameTooLargeError, LaneHeader};
use crate::lane::receive_position::{MissingFrames, ReceivePosition};
use crate::link::link_reader::LinkReader;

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
    #[error("lane {lane} claims that {lost} frames were lost")]
    Jump { lane: u8, lost: u64 },
    #[error(transparent)]
    Frame(#[from] FrameTooLargeError),
    #[error(transparent)]
    Refused(#[from] Violation),
}

impl LinkReader {
    /// Reads one lane until it or the link ends.
    pub(crate) async fn read_lane(self, stream: RecvStream) {
        match self.read(stream).await {
            Ok(()) => {}
            // The task that supervises the link logs why the connection ended.
            Err(LaneError::Header(_) | LaneError::Read(_)) => {}
            Err(error @ LaneError::Replaced(_)) => debug!(peer = %self.link.run.node, "{error}"),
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
        let (lane, mut number) = (header.lane, header.first);
        let mut decoder = FrameDecoder::new(self.links.local.frame_bytes_max);
        let mut chunks = [const { Bytes::new() }; CHUNKS_MAX];
        while let Some(count) = stream.read_chunks(&mut chunks).await? {
            let mut chunks = chunks[..count].iter_mut().map(std::mem::take);
            let mut frames = Vec::new();
            loop {
                let withheld = decoder.read(&mut chunks, &mut frames);
                self.deliver(lane, &mut number, &frames).await?;
                frames.clear();
                match withheld? {
                    Some(count) => self.count_withheld(lane, count)?,
                    None => break,
                }
            }
            // A peer that sends without a pause must not keep other tasks from running.
            if count == CHUNKS_MAX {
                yield_now().await;
            } else {
                consume_budget().await;
            }
        }
        Ok(())
    }

    /// Delivers frames. `number` is the number of the next one.
    async fn deliver(
        &self,
        lane: u8,
        number: &mut u64,
        mut frames: &[Bytes],
    ) -> Result<(), LaneError> {
        loop {
            let taken = self.deliver_some(lane, *number, frames)?;
            *number = number.saturating_add(taken as u64);
            frames = &frames[taken..];
            if frames.is_empty() {
                return Ok(());
            }
            yield_now().await;
        }
    }

    /// Delivers as many frames as the receiver takes at a time, and returns how many are done.
    fn deliver_some(&self, lane: u8, first: u64, frames: &[Bytes]) -> Result<usize, LaneError> {
        let (peer, counters) = (&self.link.peer, &*self.links.counters);
        let mut position = self.position(lane)?;
        let stale = position.stale(first, frames.len());
        if stale > 0 {
            // Only a node that runs twice under one name sends such frames.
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

/// The number of chunks taken from QUIC at a time.
const CHUNKS_MAX: usize = 32;
/// More frames than links can lose in any realistic time.
const LOST_MAX: u64 = 1 << 32;
