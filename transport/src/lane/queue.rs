//! The sending end of a lane: the frames that wait to be sent to a peer.
//!
//! A lane outlives the links that carry it. Its frames are numbered from 0 for each pair of
//! incarnations of the two nodes, in the order in which they leave the queue. On each link a lane
//! begins with the first frame that the peer has not confirmed, and the peer skips those that it has.
//! If the lane has given up unconfirmed frames, the jump in the numbers is exactly what was lost.
//! Frames that are dropped instead of sent take no number. They are *withheld*, and the lane reports
//! how many there were.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use crate::lane::publisher_queue::PublisherQueue;
use crate::lane::unconfirmed::{ConfirmError, Unconfirmed};
use crate::wire::frame::{
    BACKLOG_MAX, CHANGES_MAX, Frames, LaneHeader, Notice, WITHHELD_MAX, Withheld,
};
use crate::{Budget, BudgetShare, LinkNumber, PathWindow};

/// The frames that wait for the writer of a lane: at most `outbound_bytes_max` bytes (16 MiB by
/// default). A frame that finds no room is dropped and counted.
///
/// Each publisher has a queue of its own. The queues are served by deficit round robin, so a
/// publisher that sends little does not wait behind the backlog of one that sends much.
///
/// The publishers share the room as well. A queue may grow only while it holds no more than is left
/// free. So one publisher alone fills half, two fill a third each, and the next one always finds
/// room. In the same way a lane holds no more of the node's budget than is left free there.
/// Unconfirmed frames count against the budget too.
#[derive(Debug)]
pub(crate) struct LaneQueue {
    bytes_max: usize,
    /// The size of the queued frames.
    pub(crate) bytes: usize,
    budget: BudgetShare,
    /// The number of queued frames.
    pub(crate) frames: u64,
    /// The queues by publisher. An empty one stays only while its allowance is negative.
    publishers: BTreeMap<u64, PublisherQueue>,
    /// The publishers that have a backlog, in the order of their turns.
    ready: VecDeque<u64>,
    /// The number of frames taken for this incarnation of the peer, which is the number of the next
    /// frame.
    pub(crate) taken: u64,
    unconfirmed: Unconfirmed,
    /// See [`LaneProgress::bytes_done`].
    bytes_done: u64,
    /// Whether the waiting frames have to be announced as a backlog.
    is_backlog: bool,
    /// Everything that was dropped instead of sent.
    withheld: Withheld,
    /// The part of `withheld` that the writer has reported.
    reported: Withheld,
    /// The number of this node's change that the peer must have before it delivers further frames.
    pub(crate) awaited_change: u64,
    /// The part of `awaited_change` that the writer has reported. The greatest number if the peer does not
    /// follow changes.
    pub(crate) reported_change: u64,
    /// The link whose writer may take frames, or took them last.
    pub(crate) writer: Option<LinkNumber>,
    /// Membership calls the peer gone, so the queue accepts nothing.
    shut: bool,
}

/// How much room a publisher has left for frames to a peer, after a frame was queued.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Headroom {
    /// The publisher holds at most half as much as is left free.
    Plenty,
    /// There is less. The publisher sends faster than the link, or others do.
    Scarce,
}

/// Why a frame was not sent. It counts as dropped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SendError {
    /// The outbound buffer of the lane is full, or the publisher has used up its share of it.
    #[error("the publisher's share of the outbound buffer to the peer is full")]
    Full,
    /// The frame exceeds `frame_bytes_max` of this node or of the peer.
    #[error("frame of {bytes} bytes, the limit is {bytes_max}")]
    TooLarge {
        /// The size of the frame.
        bytes: usize,
        /// The limit.
        bytes_max: usize,
    },
    /// Membership calls the peer dead or departed.
    #[error("the peer is gone")]
    Forgotten,
}

/// How far a publisher's lane has got.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LaneProgress {
    /// The bytes of all publishers that the peer has confirmed. While the number changes, the lane
    /// moves.
    pub bytes_done: u64,
    /// Whether frames of the publisher are queued or unconfirmed.
    pub has_frames: bool,
}

/// The limit on the unconfirmed bytes of a lane.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Limit {
    /// The window of the lane.
    Window,
    /// All lanes together have as much as the link allows, so this one gets the smallest window.
    LinkFull,
    /// Only QUIC's own windows, because confirmations may not come.
    None,
}

/// The result of [`LaneQueue::take`].
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Taken {
    /// There is a batch. The numbers leave out notices and frames that are sent again.
    Frames { frames: u64, bytes: usize },
    /// The window is full.
    Blocked,
    /// Nothing waits.
    Empty,
    /// Another link carries the lane now.
    Detached,
}

impl LaneQueue {
    /// Creates a queue of at most `bytes_max` bytes, which also count against `budget`.
    pub(crate) fn new(bytes_max: usize, budget: &Arc<Budget>) -> Self {
        Self {
            bytes_max,
            bytes: 0,
            budget: budget.part(),
            frames: 0,
            publishers: BTreeMap::new(),
            ready: VecDeque::new(),
            taken: 0,
            unconfirmed: Unconfirmed::new(),
            bytes_done: 0,
            is_backlog: false,
            withheld: Withheld::default(),
            reported: Withheld::default(),
            awaited_change: 0,
            reported_change: 0,
            writer: None,
            shut: false,
        }
    }

    /// Queues frames behind those of their publisher, or withholds them.
    pub(crate) fn push(
        &mut self,
        publisher: u64,
        frames: Frames<'_>,
    ) -> Result<Headroom, SendError> {
        if self.shut {
            self.withhold(frames.count());
            return Err(SendError::Forgotten);
        }
        let bytes = frames.bytes_encoded();
        let free = self.bytes_max - self.bytes;
        let queued = self
            .publishers
            .get(&publisher)
            .map_or(0, |queue| queue.bytes);
        if bytes > free || queued > free || !self.budget.admits(bytes) {
            self.withhold(frames.count());
            return Err(SendError::Full);
        }
        let share = self.budget.share();
        let turn_bytes = self.turn_bytes();
        self.bytes += bytes;
        self.charge_budget();
        self.frames += frames.count();
        if queued == 0 {
            let last = self.ready.back().and_then(|last| self.publishers.get(last));
            let turns = last.map_or(0, |last| last.turns);
            self.publishers
                .entry(publisher)
                .or_default()
                .rejoin(turns, turn_bytes);
            self.ready.push_back(publisher);
        }
        let queue = self.publishers.entry(publisher).or_default();
        queue.push(frames, bytes, turn_bytes);
        if queued + bytes > (free - bytes) / 2 || self.budget.bytes() > share / 2 {
            return Ok(Headroom::Scarce);
        }
        Ok(Headroom::Plenty)
    }

    /// Returns the bytes that the queue can still take, of all publishers together.
    pub(crate) fn free_bytes(&self) -> usize {
        let in_budget = self.budget.share().saturating_sub(self.budget.bytes());
        in_budget.min(self.bytes_max - self.bytes)
    }

    /// Counts frames that are dropped instead of sent.
    pub(crate) fn withhold(&mut self, frames: u64) {
        self.withheld.frames += frames;
    }

    /// Marks the queued frames, or else the next ones, as a [backlog](Notice::Backlog).
    pub(crate) fn mark_backlog(&mut self) {
        self.is_backlog = true;
    }

    /// Returns how far the lane has got, and whether it has frames of this publisher.
    pub(crate) fn progress(&self, publisher: u64) -> LaneProgress {
        let queue = self.publishers.get(&publisher);
        LaneProgress {
            bytes_done: self.bytes_done,
            has_frames: queue.is_some_and(|queue| queue.bytes > 0)
                || self.unconfirmed.has_publisher(publisher),
        }
    }

    /// Makes `writer` the only link that may take frames. Returns how the lane begins on it.
    pub(crate) fn attach(
        &mut self,
        writer: LinkNumber,
        lane: u8,
        window_bytes_max: usize,
    ) -> LaneHeader {
        self.unconfirmed.rewind(window_bytes_max);
        self.writer = Some(writer);
        self.reported = self.withheld;
        self.is_backlog = self.frames + self.unconfirmed.frames > 0;
        LaneHeader {
            lane,
            first: self.taken - self.unconfirmed.frames,
            withheld: self.withheld,
        }
    }

    /// Moves frames to `batch`: all of them, or enough to fill a batch or the window. In front of
    /// them it reports what was withheld since the last call.
    pub(crate) fn take(
        &mut self,
        writer: LinkNumber,
        limit: Limit,
        batch: &mut Vec<Bytes>,
    ) -> Taken {
        if self.writer != Some(writer) {
            return Taken::Detached;
        }
        if !self.has_work() {
            return Taken::Empty;
        }
        let window = match limit {
            Limit::Window => self.unconfirmed.window.bytes(),
            Limit::LinkFull => PathWindow::BYTES_MIN,
            Limit::None => usize::MAX,
        };
        let mut room = window.saturating_sub(self.unconfirmed.in_flight());
        if room == 0 {
            self.unconfirmed.window.record_full();
            return Taken::Blocked;
        }
        room = room.min(BATCH_BYTES);
        self.announce(batch);
        while room > 0
            && let Some(chunk) = self.unconfirmed.next_repeat()
        {
            room = room.saturating_sub(chunk.bytes());
            chunk.append_to(batch);
        }
        let (frames, bytes) = self.take_turns(room, batch);
        Taken::Frames { frames, bytes }
    }

    /// Records that the peer has read this many bytes of the lane on a link. Returns how many of
    /// them it had not confirmed before.
    pub(crate) fn confirm(
        &mut self,
        link: LinkNumber,
        bytes: u64,
        round_trip: Duration,
        now: Instant,
    ) -> Result<usize, ConfirmError> {
        if self.writer != Some(link) {
            return Ok(0);
        }
        let bytes = self.unconfirmed.confirm(bytes, round_trip, now)?;
        self.bytes_done += bytes as u64;
        self.charge_budget();
        Ok(bytes)
    }

    /// Returns whether the writer has anything to send.
    pub(crate) fn has_work(&self) -> bool {
        self.bytes > 0 || self.reported != self.withheld || self.unconfirmed.has_repeats()
    }

    /// Drops the frames that were sent and not confirmed, so that no link sends them again.
    pub(crate) fn give_up_unconfirmed(&mut self) {
        if self.unconfirmed.has_repeats() {
            // Later frames would get the numbers of the dropped ones on this link.
            self.writer = None;
        }
        self.unconfirmed.clear();
        self.charge_budget();
    }

    /// Drops all frames and refuses more until [`LaneQueue::reopen`]. Returns the number of dropped
    /// frames that were never sent.
    pub(crate) fn shut(&mut self) -> u64 {
        self.shut = true;
        let dropped = self.clear();
        self.withheld.frames += dropped;
        dropped
    }

    /// Accepts frames again.
    pub(crate) fn reopen(&mut self) {
        self.shut = false;
    }

    /// Records that the peer was taken for gone for a while. Nobody knows which frames it missed.
    pub(crate) fn note_absence(&mut self) {
        self.withheld.absences += 1;
    }

    /// Drops the frames for an earlier incarnation of the peer, and numbers anew. Returns the
    /// number of dropped frames.
    pub(crate) fn restart(&mut self) -> u64 {
        self.taken = 0;
        (self.withheld, self.reported) = Default::default();
        self.writer = None;
        self.clear()
    }

    /// Lets publishers take turns until they have used up `room`. Returns the number of their
    /// frames and bytes.
    fn take_turns(&mut self, room: usize, batch: &mut Vec<Bytes>) -> (u64, usize) {
        let turn_bytes = self.turn_bytes().cast_signed();
        let (mut bytes, mut frames) = (0, 0);
        while bytes < room {
            let Some(publisher) = self.ready.pop_front() else {
                break;
            };
            let Some(queue) = self.publishers.get_mut(&publisher) else {
                continue;
            };
            queue.allowance += turn_bytes;
            queue.turns += 1;
            while queue.allowance > 0
                && let Some(chunk) = queue.pop()
            {
                bytes += chunk.bytes();
                frames += chunk.frames;
                chunk.append_to(batch);
                self.unconfirmed.push(publisher, chunk);
            }
            if queue.bytes > 0 {
                self.ready.push_back(publisher);
            } else if queue.allowance >= 0 {
                self.publishers.remove(&publisher);
            }
        }
        self.bytes -= bytes;
        self.frames -= frames;
        self.taken += frames;
        self.charge_budget();
        self.drop_debts();
        (frames, bytes)
    }

    /// Returns the bytes that a publisher may send in one turn. On a slow path turns are short,
    /// because a quiet publisher waits for a turn of each other one.
    fn turn_bytes(&self) -> usize {
        (self.unconfirmed.window.bytes() / TURNS_IN_WINDOW).min(TURN_BYTES_MAX)
    }

    /// Adds the notices that are due to a batch.
    fn announce(&mut self, batch: &mut Vec<Bytes>) {
        let mut notices = Vec::new();
        let reported = std::mem::replace(&mut self.reported, self.withheld);
        if self.withheld.absences > reported.absences {
            notices.extend(Notice::Withheld(0).encode());
        }
        let mut frames = self.withheld.frames - reported.frames;
        while frames > 0 {
            let part = u32::try_from(frames).map_or(WITHHELD_MAX, |part| part.min(WITHHELD_MAX));
            notices.extend(Notice::Withheld(part).encode());
            frames -= u64::from(part);
        }
        if self.is_backlog {
            let waiting = self.frames + self.unconfirmed.frames_to_repeat();
            self.is_backlog = waiting == 0;
            let frames = u32::try_from(waiting).map_or(BACKLOG_MAX, |all| all.min(BACKLOG_MAX));
            notices.extend(Notice::Backlog(frames).encode());
        }
        while let Some(more @ 1..) = self.awaited_change.checked_sub(self.reported_change) {
            let part = u32::try_from(more).map_or(CHANGES_MAX, |part| part.min(CHANGES_MAX));
            notices.extend(Notice::Changes(part).encode());
            self.reported_change += u64::from(part);
        }
        if !notices.is_empty() {
            self.unconfirmed.record_notice(notices.len());
            batch.push(notices.into());
        }
    }

    fn charge_budget(&mut self) {
        let unconfirmed = self.unconfirmed.bytes.saturating_sub(UNCHARGED_BYTES);
        self.budget.set(self.bytes + unconfirmed);
    }

    /// Drops empty queues that are kept for their negative allowance. It matters only while other
    /// publishers wait, and the number of such queues must stay bounded.
    fn drop_debts(&mut self) {
        if self.bytes == 0 {
            self.ready.shrink_to(PUBLISHERS_KEPT_MAX);
            self.publishers.clear();
        } else if self.publishers.len() > 2 * self.ready.len() + PUBLISHERS_KEPT_MAX {
            self.publishers.retain(|_, queue| queue.bytes > 0);
        }
    }

    fn clear(&mut self) -> u64 {
        self.bytes = 0;
        self.give_up_unconfirmed();
        self.publishers = BTreeMap::new();
        self.ready = VecDeque::new();
        std::mem::take(&mut self.frames)
    }
}

/// A batch is full once it has this size. Its bytes no longer count as queued, so it must be small
/// compared with the bound of the queue.
const BATCH_BYTES: usize = 256 << 10;
/// This many unconfirmed bytes do not count against the budget. A quiet lane nearly always has a few,
/// and must not lose the part of the budget that is reserved for holders of nothing.
const UNCHARGED_BYTES: usize = 256 << 10;
/// The longest turn of a publisher, and the number of shorter turns that fill the window.
const TURN_BYTES_MAX: usize = 64 << 10;
const TURNS_IN_WINDOW: usize = 8;
/// An emptied queue frees its memory if it had room for more publishers than this.
const PUBLISHERS_KEPT_MAX: usize = 16;

#[cfg(test)]
mod tests;
