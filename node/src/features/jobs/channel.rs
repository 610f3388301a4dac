//! An ordered channel of [messages](JobMessage) between two nodes, carried by frames on a lane.
//!
//! Lanes lose frames only after long outages, but then a channel must not go on as if nothing had
//! happened. So frames are numbered within an *epoch*. An end that misses a frame, or has lost its
//! state, begins a greater epoch, and the other end follows. Each epoch starts from nothing in both
//! directions, so it does no harm if both ends begin the same one at the same time.

use bytes::{Buf, BufMut, BytesMut};

use super::protocol::JobMessage;
use super::wire;
use crate::core::questions::encode;
use crate::features::frame_marks;

/// One end of a channel.
#[derive(Debug, Default)]
pub(super) struct Channel {
    epoch: u64,
    sent_frames: u64,
    received_frames: u64,
    /// Messages that wait for room in the lane, each after its length. The router restarts a channel
    /// that exceeds [`UNSENT_BYTES_MAX`].
    unsent: BytesMut,
    /// The beginning of a message whose end has not arrived, up to [`MESSAGE_BYTES_MAX`].
    partial: BytesMut,
    /// Whether to send a frame even without content, so that the peer notices missing ones.
    owes_frame: bool,
}

/// The effect of a frame.
#[derive(Debug, Default)]
pub(super) struct Received {
    /// Whether a new epoch has begun. The messages belong to it.
    pub(super) has_restarted: bool,
    pub(super) messages: Vec<JobMessage>,
    /// Their encoded size.
    pub(super) bytes: usize,
}

/// A frame about jobs cannot be decoded.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("a frame about jobs cannot be decoded")]
pub(crate) struct Malformed;

impl Channel {
    /// Drops everything that is under way, and begins a new epoch.
    pub(super) fn restart(&mut self) {
        self.begin(self.epoch.saturating_add(1));
    }

    fn begin(&mut self, epoch: u64) {
        *self = Self {
            epoch,
            owes_frame: true,
            ..Self::default()
        };
    }

    /// Frees the memory of a channel that will restart before it sends again.
    pub(super) fn drop_unsent(&mut self) {
        self.unsent = BytesMut::new();
    }

    pub(super) fn probe(&mut self) {
        self.owes_frame = true;
    }

    pub(super) fn push(&mut self, message: JobMessage) {
        self.unsent.put_u32(0);
        let start = self.unsent.len();
        wire::encode(message, &mut self.unsent);
        let length = (self.unsent.len() - start) as u32;
        self.unsent[start - 4..start].copy_from_slice(&length.to_be_bytes());
    }

    pub(super) fn unsent_bytes(&self) -> usize {
        self.unsent.len()
    }

    /// Passes the header and the rest of each frame to `send`, until it refuses one.
    /// Returns whether everything is sent.
    pub(super) fn flush(&mut self, mut send: impl FnMut(&[u8], &[u8]) -> bool) -> bool {
        while self.owes_frame || !self.unsent.is_empty() {
            let part = &self.unsent[..self.unsent.len().min(FRAME_BYTES)];
            let header = encode(&(frame_marks::JOBS, self.epoch, self.sent_frames));
            if !send(&header, part) {
                return false;
            }
            self.unsent.advance(part.len());
            self.sent_frames += 1;
            self.owes_frame = false;
        }
        // Gives back the memory of a large message.
        self.unsent = BytesMut::new();
        true
    }

    pub(super) fn receive(&mut self, frame: &[u8]) -> Result<Received, Malformed> {
        let header = postcard::take_from_bytes::<([u8; 2], u64, u64)>(frame);
        let ((_, epoch, number), part) = header.map_err(|_| Malformed)?;
        let mut received = Received::default();
        // The peer may have forgotten the channel. The answer shows it the epoch, and what it has missed.
        self.owes_frame |= number == 0;
        if epoch < self.epoch {
            return Ok(received);
        }
        if epoch > self.epoch {
            self.begin(epoch);
            received.has_restarted = true;
        }
        if number != self.received_frames {
            self.restart();
            received.has_restarted = true;
            return Ok(received);
        }
        self.received_frames += 1;
        self.partial.extend_from_slice(part);
        while let Some(length) = self.partial.first_chunk() {
            let length = u32::from_be_bytes(*length) as usize;
            if length > MESSAGE_BYTES_MAX {
                return Err(Malformed);
            }
            let Some(message) = self.partial.get(4..4 + length) else {
                break;
            };
            received
                .messages
                .push(wire::decode(message).ok_or(Malformed)?);
            received.bytes += length;
            self.partial.advance(4 + length);
        }
        if self.partial.is_empty() {
            self.partial = BytesMut::new();
        }
        Ok(received)
    }
}

/// Every node accepts frames of this size, whatever its limit for payloads.
pub(super) const FRAME_BYTES: usize = 12 << 10;
/// The largest payload that a setting allows, and room for its record.
const MESSAGE_BYTES_MAX: usize = 65 << 20;
pub(super) const UNSENT_BYTES_MAX: usize = 256 << 20;

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::collections::VecDeque;

    use proptest::prelude::*;

    use super::*;
    use crate::features::jobs::id::JobId;
    use crate::features::jobs::protocol::{Outcome, Report};

    /// An end that begins each epoch with the numbers from 0 up to `count`, as a node repeats its state.
    #[derive(Default)]
    struct End {
        channel: Channel,
        count: u32,
        received: u32,
        under_way: VecDeque<Vec<u8>>,
    }

    impl End {
        fn push(&mut self, number: u32) {
            // Some messages take several frames.
            let result = vec![0; number as usize % 3 * FRAME_BYTES];
            let report = Report::ended(JobId(0), number, Outcome::Done(result.into()));
            self.channel.push(JobMessage::Report(report));
        }

        fn repeat_all(&mut self) {
            self.received = 0;
            (0..self.count).for_each(|number| self.push(number));
        }

        fn flush(&mut self) {
            self.channel.flush(|header, part| {
                self.under_way.push_back([header, part].concat());
                true
            });
        }

        fn receive(&mut self, frame: &[u8]) {
            let received = self.channel.receive(frame).unwrap();
            if received.has_restarted {
                self.repeat_all();
            }
            for message in received.messages {
                let expected = self.received;
                assert_matches!(message, JobMessage::Report(Report::Ended(_, number, ..)) if number == expected);
                self.received += 1;
            }
        }
    }

    proptest! {
        #[test]
        fn both_ends_have_everything_in_order_whatever_is_lost_or_ignored(
            steps in prop::collection::vec((any::<bool>(), 0..8), 0..60),
        ) {
            let mut ends = [End::default(), End::default()];
            ends.iter_mut().for_each(|end| end.channel.restart());
            let mut has_lost = false;
            for (is_first, step) in steps {
                let [first, second] = &mut ends;
                let (end, other) = if is_first { (first, second) } else { (second, first) };
                match step {
                    0 | 1 => {
                        end.push(end.count);
                        end.count += 1;
                    }
                    2 => has_lost |= end.under_way.pop_front().is_some(),
                    3 => {
                        // A node ignores the messages of a peer that it takes for down.
                        for frame in other.under_way.drain(..) {
                            end.channel.receive(&frame).unwrap();
                        }
                        end.channel.restart();
                        end.repeat_all();
                    }
                    _ => end.under_way.pop_front().into_iter().for_each(|frame| other.receive(&frame)),
                }
                ends.iter_mut().for_each(End::flush);
            }
            // The transport reports lost frames as a gap.
            ends.iter_mut().filter(|_| has_lost).for_each(|end| end.channel.probe());
            for _ in 0..10 {
                ends.iter_mut().for_each(End::flush);
                for (from, to) in [(0, 1), (1, 0)] {
                    for frame in std::mem::take(&mut ends[from].under_way) {
                        ends[to].receive(&frame);
                    }
                }
            }
            let [first, second] = &ends;
            prop_assert!(first.under_way.is_empty() && second.under_way.is_empty());
            prop_assert_eq!((first.received, second.received), (second.count, first.count));
        }
    }
}
