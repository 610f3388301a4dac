//! One end of a session: bytes in both directions, once, in order and with backpressure.
//!
//! Frames are ordinary messages, which arrive in order or not at all. So a heartbeat shows whether
//! bytes are missing, and the receiver then asks for them again.
//!
//! Named streams cannot do this work. A stream ends with its writer's node or connection, and a
//! session outlives both. All callers of one role could also read each other's streams.

use std::collections::VecDeque;
use std::mem::take;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::lines::{Line, Lines};
use super::rpc::Rpc;

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Frame {
    pub session: u64,
    pub kind: Kind,
    /// The number of bytes that were sent before this frame.
    offset: u64,
    /// The number of bytes that the frame's sender has consumed.
    consumed: u64,
    /// Asks the caller to leave once it has its answers.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) stopping: bool,
    #[serde(skip)]
    pub data: Bytes,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    /// A caller repeats this until the sharer answers, and sends no data before that.
    Open,
    /// Without data, this is a heartbeat.
    #[default]
    Data,
    /// Asks for all bytes that are not consumed.
    Resend,
    /// The session has ended for this reason.
    End(String),
}

#[derive(Debug)]
pub struct Channel {
    pub session: u64,
    /// The bytes from `confirmed` on. The owner bounds them by the [backlog](Self::backlog).
    outgoing: BytesMut,
    confirmed: u64,
    sent: u64,
    /// The bytes from `consumed` to `received`. Those beyond [`WINDOW_BYTES`] are dropped.
    incoming: VecDeque<Bytes>,
    lines: Lines,
    received: u64,
    consumed: u64,
    reported: u64,
    has_gap: bool,
    heard_at: Instant,
    heartbeat_at: Instant,
    stopped_at: Option<Instant>,
}

impl Frame {
    pub fn control(session: u64, kind: Kind) -> Self {
        Self {
            session,
            kind,
            ..Self::default()
        }
    }
}

impl Channel {
    pub fn new(session: u64, now: Instant) -> Self {
        Self {
            session,
            outgoing: BytesMut::new(),
            confirmed: 0,
            sent: 0,
            incoming: VecDeque::new(),
            lines: Lines::default(),
            received: 0,
            consumed: 0,
            reported: 0,
            has_gap: false,
            heard_at: now,
            heartbeat_at: now,
            stopped_at: None,
        }
    }

    pub fn send(&mut self, message: &Rpc) {
        self.outgoing.reserve(message.text().len() + 1);
        self.outgoing.extend_from_slice(message.text().as_bytes());
        self.outgoing.extend_from_slice(b"\n");
    }

    /// Returns the number of bytes that wait to be sent.
    pub fn backlog(&self) -> usize {
        self.outgoing.len() - distance(self.confirmed, self.sent)
    }

    pub(super) fn held_bytes(&self) -> usize {
        self.outgoing.len() + distance(self.consumed, self.received) + self.lines.partial_bytes()
    }

    pub fn silence(&self, now: Instant) -> Duration {
        now - self.heard_at
    }

    /// Whether the other end seems to sleep. If its member leaves now, its node has probably given up
    /// on the connection, and its process may still return.
    pub fn is_away(&self, now: Instant) -> bool {
        self.silence(now) >= AWAY_AFTER
    }

    /// Tells the caller that the sharer is stopping.
    pub fn stop(&mut self, now: Instant) {
        self.stopped_at = Some(now);
        self.heartbeat_at = now;
    }

    /// Whether the caller has had time to leave after [`stop`](Self::stop), and has read everything
    /// unless it is away.
    pub fn is_settled(&self, now: Instant) -> bool {
        let has_had_time = self.stopped_at.is_some_and(|at| now - at >= DOUBT_AFTER);
        self.is_away(now) || has_had_time && self.outgoing.is_empty() && self.incoming.is_empty()
    }

    pub fn receive(&mut self, frame: &Frame, now: Instant) {
        self.heard_at = now;
        let count = distance(self.confirmed, frame.consumed).min(self.outgoing.len());
        self.outgoing.advance(count);
        if self.outgoing.is_empty() {
            // Frees the memory of a large message.
            self.outgoing = BytesMut::new();
        }
        self.confirmed += count as u64;
        if frame.kind == Kind::Resend || self.sent < self.confirmed {
            self.sent = self.confirmed;
        }
        let known = distance(frame.offset, self.received);
        if frame.offset > self.received {
            self.has_gap |= frame.kind == Kind::Data && frame.data.is_empty();
        } else if known < frame.data.len() && distance(self.consumed, self.received) < WINDOW_BYTES
        {
            self.received += (frame.data.len() - known) as u64;
            self.incoming.push_back(frame.data.slice(known..));
        }
    }

    /// Consumes the next line, which lets the other end send more.
    pub fn next_line(&mut self) -> Option<Line> {
        loop {
            if let Some(line) = self.lines.pop() {
                return Some(line);
            }
            let data = self.incoming.pop_front()?;
            self.consumed += data.len() as u64;
            self.lines.push(&data);
        }
    }

    /// Returns a frame that is due, with up to `bytes_max` of data.
    pub fn next_frame(&mut self, bytes_max: usize, now: Instant) -> Option<Frame> {
        let mut frame = Frame::control(self.session, Kind::Data);
        frame.offset = self.sent;
        frame.consumed = self.consumed;
        frame.stopping = self.stopped_at.is_some();
        let start = distance(self.confirmed, self.sent);
        let count = self.backlog().min(bytes_max).min(WINDOW_BYTES - start);
        if take(&mut self.has_gap) {
            frame.kind = Kind::Resend;
        } else if count > 0 {
            frame.data = Bytes::copy_from_slice(&self.outgoing[start..][..count]);
            self.sent += count as u64;
        } else if now >= self.heartbeat_at
            || distance(self.reported, self.consumed) >= WINDOW_BYTES / 4
        {
            self.heartbeat_at = now + HEARTBEAT;
        } else {
            return None;
        }
        self.reported = self.consumed;
        Some(frame)
    }
}

fn distance(from: u64, to: u64) -> usize {
    usize::try_from(to.saturating_sub(from)).unwrap_or(usize::MAX)
}

/// The bytes that may be sent and not yet consumed.
const WINDOW_BYTES: usize = 1 << 20;
const HEARTBEAT: Duration = Duration::from_secs(1);
/// After this silence, a caller holds new calls back, so that another session can still take them.
pub(super) const DOUBT_AFTER: Duration = Duration::from_secs(3);
const AWAY_AFTER: Duration = Duration::from_secs(10);
/// Covers an outage of 30 s, and the time that nodes then need to find each other.
pub const SILENCE_MAX: Duration = Duration::from_secs(40);

#[cfg(test)]
mod tests {
    use std::iter::from_fn;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn messages_arrive_once_and_in_order_whatever_is_lost(
            losses in prop::collection::vec(any::<bool>(), 0..80),
            bytes_max in 5..90_usize,
        ) {
            let mut now = Instant::now();
            let mut ends = [(); 2].map(|()| (Channel::new(1, now), Vec::new()));
            let mut losses = losses.into_iter();
            for round in 0..100 {
                let [(sender, _), (receiver, ids)] = &mut ends;
                if round < 6 {
                    sender.send(&Rpc::result(&(round / 2).into(), "result"));
                }
                while let Some(frame) = sender.next_frame(bytes_max + round % 3, now) {
                    if losses.next() != Some(true) {
                        receiver.receive(&frame, now);
                    }
                }
                while round % 3 == 0 && let Some(Line::Message(message)) = receiver.next_line() {
                    ids.extend(message.id);
                }
                ends.reverse();
                now += HEARTBEAT;
            }
            for (channel, ids) in ends {
                prop_assert_eq!(ids, [0, 1, 2]);
                prop_assert!(channel.outgoing.is_empty());
            }
        }
    }

    #[test]
    fn sender_stops_after_one_window() {
        let now = Instant::now();
        let mut channel = Channel::new(1, now);
        channel.send(&Rpc::result(&1.into(), "x".repeat(WINDOW_BYTES)));
        let sizes = from_fn(|| channel.next_frame(50_000, now)).map(|frame| frame.data.len());
        assert_eq!(sizes.sum::<usize>(), WINDOW_BYTES);
    }
}
