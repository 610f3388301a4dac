//! The sending end of a lane: the frames that wait to be sent to a peer.
//!
//! A lane outlives the links that carry it. Its frames are numbered from 0 for each pair of
//! incarnations of the two nodes, in the order in which they leave the queue. On each link a lane
//! begins with the number of its first frame. Frames are never sent twice, so a jump in the numbers
//! is exactly what the previous link lost. Frames that are dropped instead of sent take no number.
//! They are *withheld*, and the lane reports how many there were.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;

use crate::LinkNumber;
use crate::lane::frame::{
    Frames, LENGTH_BYTES, LaneHeader, LaneItem, WITHHELD_MAX, Withheld, put_head,
};
use crate::{Budget, BudgetShare};

/// The frames that wait for the writer of a lane: at most `outbound_bytes_max` bytes (16 MiB by
/// default). A frame that finds no room is dropped and counted.
///
/// Each publisher has a queue of its own. The queues are served by deficit round robin, so a
/// publisher that sends little does not wait behind the backlog of one that sends much.
///
/// The publishers share the room as well. A queue may grow only while it holds no more than is left
/// free. So one publisher alone fills half, two fill a third each, and the next one always finds
/// room. In the same way a lane holds no more of the node's budget than is left free there.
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
    /// Everything that was dropped instead of sent.
    withheld: Withheld,
    /// The part of `withheld` that the writer has reported.
    reported: Withheld,
    /// The link whose writer may take frames, or took them last.
    pub(crate) writer: Option<LinkNumber>,
    /// Membership calls the peer gone, so the queue accepts nothing.
    shut: bool,
}

/// The queued frames of one publisher.
///
/// Small frames are packed into chunks as they arrive. Large payloads are shared, not copied.
#[derive(Debug, Default)]
struct PublisherQueue {
    bytes: usize,
    sealed: VecDeque<Chunk>,
    /// The chunk that small frames are being packed into.
    open: Vec<u8>,
    open_frames: u64,
    /// The bytes that the publisher may still send in this turn. A chunk that is longer than that
    /// makes it negative, and the next turns make up for it.
    allowance: isize,
    /// The turns so far, including those that it missed while it had nothing to send.
    turns: u64,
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
    /// The frame exceeds `frame_bytes_max`.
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

/// The result of [`LaneQueue::take`].
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Taken {
    /// The number of frames taken. It is 0 if there was only a report of withheld frames.
    Frames(u64),
    /// Nothing waits.
    Empty,
    /// Another link carries the lane now.
    Detached,
}

/// Whole frames that are written together.
#[derive(Debug)]
struct Chunk {
    head: Bytes,
    /// A payload that was too large to copy, or empty.
    payload: Bytes,
    frames: u64,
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
            withheld: Withheld::default(),
            reported: Withheld::default(),
            writer: None,
            shut: false,
        }
    }

    /// Queues frames behind those of their publisher, or withholds them.
    pub(crate) fn push<'a>(
        &mut self,
        publisher: u64,
        frames: impl Into<Frames<'a>>,
    ) -> Result<Headroom, SendError> {
        let frames = frames.into();
        if self.shut {
            self.withhold(frames.count());
            return Err(SendError::Forgotten);
        }
        let bytes = frames.bytes_encoded();
        let free = self.bytes_max - self.bytes;
        let own = self.publishers.get(&publisher).map_or(0, |own| own.bytes);
        if bytes > free || own > free || !self.budget.admits(bytes) {
            self.withhold(frames.count());
            return Err(SendError::Full);
        }
        let share = self.budget.share();
        self.bytes += bytes;
        self.budget.set(self.bytes);
        self.frames += frames.count();
        if own == 0 {
            let last = self.ready.back().and_then(|last| self.publishers.get(last));
            let turns = last.map_or(0, |last| last.turns);
            self.publishers.entry(publisher).or_default().rejoin(turns);
            self.ready.push_back(publisher);
        }
        let queue = self.publishers.entry(publisher).or_default();
        queue.push(frames, bytes);
        if own + bytes > (free - bytes) / 2 || self.bytes > share / 2 {
            return Ok(Headroom::Scarce);
        }
        Ok(Headroom::Plenty)
    }

    /// Returns the bytes that the queue can still take, of all publishers together.
    pub(crate) fn free_bytes(&self) -> usize {
        let bytes_max = self.bytes_max.min(self.budget.share());
        bytes_max.saturating_sub(self.bytes)
    }

    /// Counts frames that are dropped instead of sent.
    pub(crate) fn withhold(&mut self, frames: u64) {
        self.withheld.frames += frames;
    }

    /// Makes `writer` the only link that may take frames. Returns how the lane begins on it.
    pub(crate) fn attach(&mut self, writer: LinkNumber, lane: u8) -> LaneHeader {
        self.writer = Some(writer);
        self.reported = self.withheld;
        LaneHeader {
            lane,
            first: self.taken,
            withheld: self.withheld,
        }
    }

    /// Moves frames to `batch`: all of them, or enough to fill a batch. In front of them it reports
    /// what was withheld since the last call.
    pub(crate) fn take(&mut self, writer: LinkNumber, batch: &mut Vec<Bytes>) -> Taken {
        if self.writer != Some(writer) {
            return Taken::Detached;
        }
        if self.bytes == 0 && self.reported == self.withheld {
            return Taken::Empty;
        }
        self.report_withheld(batch);
        let (mut bytes, mut frames) = (0, 0);
        while bytes < BATCH_BYTES {
            let Some(publisher) = self.ready.pop_front() else {
                break;
            };
            let Some(queue) = self.publishers.get_mut(&publisher) else {
                continue;
            };
            queue.allowance += QUANTUM_BYTES;
            queue.turns += 1;
            while queue.allowance > 0
                && let Some(chunk) = queue.pop()
            {
                bytes += chunk.bytes();
                frames += chunk.frames;
                append(batch, chunk.head);
                append(batch, chunk.payload);
            }
            if queue.bytes > 0 {
                self.ready.push_back(publisher);
            } else if queue.allowance >= 0 {
                self.publishers.remove(&publisher);
            }
        }
        self.bytes -= bytes;
        self.budget.set(self.bytes);
        self.frames -= frames;
        self.taken += frames;
        self.drop_debts();
        Taken::Frames(frames)
    }

    /// Drops all queued frames and refuses more until [`LaneQueue::reopen`]. Returns the number
    /// of dropped frames.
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

    fn report_withheld(&mut self, batch: &mut Vec<Bytes>) {
        let reported = std::mem::replace(&mut self.reported, self.withheld);
        if self.withheld.absences > reported.absences {
            batch.push(LaneItem::withheld(0));
        }
        let mut frames = self.withheld.frames - reported.frames;
        while frames > 0 {
            let part = u32::try_from(frames).map_or(WITHHELD_MAX, |part| part.min(WITHHELD_MAX));
            batch.push(LaneItem::withheld(part));
            frames -= u64::from(part);
        }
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
        self.budget.set(0);
        self.publishers = BTreeMap::new();
        self.ready = VecDeque::new();
        std::mem::take(&mut self.frames)
    }
}

impl PublisherQueue {
    /// Takes part again, now that others have had this many `turns`. Each turn that the publisher
    /// missed makes up for a part of a long frame.
    fn rejoin(&mut self, turns: u64) {
        let missed = isize::try_from(turns.saturating_sub(self.turns)).unwrap_or(isize::MAX);
        let earned = QUANTUM_BYTES.saturating_mul(missed);
        self.allowance = self.allowance.saturating_add(earned).min(0);
        self.turns = turns;
    }

    fn push(&mut self, frames: Frames<'_>, bytes: usize) {
        self.bytes += bytes;
        let Frames {
            header,
            payload,
            more,
        } = frames;
        if payload.len() >= SHARED_BYTES_MIN {
            self.seal();
            let mut head = Vec::with_capacity(LENGTH_BYTES + header.len());
            put_head(&mut head, header, payload.len());
            self.sealed.push_back(Chunk {
                head: head.into(),
                payload: payload.clone(),
                frames: 1,
            });
        } else {
            self.open
                .reserve(bytes.min(CHUNK_BYTES - self.open.len().min(CHUNK_BYTES)));
            self.pack(header, payload);
        }
        for payload in more {
            self.pack(header, payload);
        }
    }

    fn pack(&mut self, header: &[u8], payload: &[u8]) {
        let bytes = LENGTH_BYTES + header.len() + payload.len();
        if self.open.len() + bytes > CHUNK_BYTES {
            self.seal();
            // A publisher that has filled one chunk is likely to fill the next.
            self.open.reserve(CHUNK_BYTES);
        }
        put_head(&mut self.open, header, payload.len());
        self.open.extend_from_slice(payload);
        self.open_frames += 1;
    }

    fn pop(&mut self) -> Option<Chunk> {
        if self.sealed.is_empty() {
            self.seal();
        }
        let chunk = self.sealed.pop_front()?;
        self.bytes -= chunk.bytes();
        self.allowance = self.allowance.saturating_sub_unsigned(chunk.bytes());
        Some(chunk)
    }

    fn seal(&mut self) {
        if self.open_frames > 0 {
            // Handing over the buffer, instead of splitting it, leaves an idle lane without one.
            self.sealed.push_back(Chunk {
                head: std::mem::take(&mut self.open).into(),
                payload: Bytes::new(),
                frames: std::mem::take(&mut self.open_frames),
            });
        }
    }
}

/// Appends the next piece to a batch. Many short pieces, such as those of many publishers, become a
/// few longer ones.
fn append(batch: &mut Vec<Bytes>, next: Bytes) {
    if next.is_empty() {
        return;
    }
    if next.len() < SHORT_BYTES
        && let Some(last) = batch.last_mut()
        && last.len() < SHARED_BYTES_MIN
    {
        match std::mem::take(last).try_into_mut() {
            Ok(mut bytes) => {
                bytes.extend_from_slice(&next);
                *last = bytes.freeze();
                return;
            }
            Err(shared) => *last = shared,
        }
    }
    batch.push(next);
}

impl Chunk {
    fn bytes(&self) -> usize {
        self.head.len() + self.payload.len()
    }
}

/// Payloads of at least this size are shared instead of copied.
const SHARED_BYTES_MIN: usize = 16 << 10;
/// Small frames are packed into chunks of up to this size.
const CHUNK_BYTES: usize = 64 << 10;
/// A batch is full once it has this size. Its bytes no longer count as queued, so it must be small
/// compared with the bound of the queue.
const BATCH_BYTES: usize = 256 << 10;
/// The bytes that a publisher may send in one turn.
const QUANTUM_BYTES: isize = 64 << 10;
/// Pieces shorter than this are copied together.
const SHORT_BYTES: usize = 4 << 10;
/// An emptied queue frees its memory if it had room for more publishers than this.
const PUBLISHERS_KEPT_MAX: usize = 16;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::lane::frame::{Frame, FrameDecoder};

    fn frame(bytes: usize) -> Frame {
        Frame::new(&[], vec![bytes as u8; bytes].into())
    }

    fn queue(bytes_max: usize) -> LaneQueue {
        LaneQueue::new(bytes_max, &Arc::new(Budget::new(usize::MAX)))
    }

    fn number(counter: u64) -> LinkNumber {
        LinkNumber::new(1.into(), counter)
    }

    fn drain(queue: &mut LaneQueue, writer: LinkNumber) -> (u64, Vec<Bytes>) {
        let (mut frames, mut batch) = (0, Vec::new());
        while let Taken::Frames(n) = queue.take(writer, &mut batch) {
            frames += n;
        }
        (frames, batch)
    }

    /// Returns the bodies of the frames in these chunks.
    fn decoded(batch: Vec<Bytes>) -> Vec<Bytes> {
        let mut decoder = FrameDecoder::new(1 << 20);
        let mut frames = Vec::new();
        for chunk in batch {
            decoder.feed(chunk);
            while let Some(piece) = decoder.next().unwrap() {
                match piece {
                    LaneItem::Frame(frame) => frames.push(frame),
                    LaneItem::Withheld(_) => panic!("nothing was dropped"),
                }
            }
        }
        frames
    }

    proptest! {
        #[test]
        fn frames_leave_whole_and_those_of_a_publisher_in_order(
            sizes in prop::collection::vec((0..4_u64, 0usize..70_000), 1..40),
            takes in prop::collection::vec(any::<bool>(), 40),
        ) {
            let mut queue = queue(usize::MAX);
            queue.attach(number(1), 0);
            let mut batch = Vec::new();
            for (index, ((publisher, size), take)) in sizes.iter().zip(takes).enumerate() {
                let head = [*publisher as u8, index as u8];
                queue.push(*publisher, &Frame::new(&head, vec![7; *size].into())).unwrap();
                if take {
                    queue.take(number(1), &mut batch);
                }
            }
            let (_, rest) = drain(&mut queue, number(1));
            batch.extend(rest);
            prop_assert_eq!(queue.attach(number(2), 0).first, sizes.len() as u64);
            prop_assert_eq!((queue.frames, queue.bytes), (0, 0));
            let received = decoded(batch);
            for publisher in 0..4 {
                let sent = sizes.iter().enumerate().filter(|(_, (own, _))| *own == publisher);
                let sent: Vec<_> = sent.map(|(index, (_, size))| (index as u8, size + 2)).collect();
                let own = received.iter().filter(|frame| frame[0] == publisher as u8);
                let own: Vec<_> = own.map(|frame| (frame[1], frame.len())).collect();
                prop_assert_eq!(own, sent);
            }
        }

        /// The frame of a quiet publisher leaves before any other publisher has sent more than a
        /// turn and a frame, however long the backlogs are.
        #[test]
        fn a_quiet_publisher_does_not_wait_for_the_backlogs_of_others(
            backlogs in prop::collection::vec((1usize..60, 1usize..200_000), 1..5),
        ) {
            let mut queue = queue(usize::MAX);
            queue.attach(number(1), 0);
            for (publisher, (count, size)) in backlogs.iter().enumerate() {
                for _ in 0..*count {
                    queue.push(publisher as u64, &frame(*size)).unwrap();
                }
            }
            // The other publishers are in the middle of their backlogs.
            queue.take(number(1), &mut Vec::new());
            queue.push(99, &Frame::new(b"quiet", Bytes::new())).unwrap();
            let (_, batch) = drain(&mut queue, number(1));
            let before = decoded(batch).into_iter().take_while(|frame| frame.as_ref() != b"quiet");
            let before: usize = before.map(|frame| frame.len() + LENGTH_BYTES).sum();
            let turns: usize = backlogs
                .iter()
                .map(|(_, size)| QUANTUM_BYTES as usize + CHUNK_BYTES.max(size + LENGTH_BYTES))
                .sum();
            prop_assert!(before <= turns, "{before} bytes went before, of {turns}");
        }

        #[test]
        fn busy_publishers_send_the_same_number_of_bytes(
            sizes in prop::collection::vec(1usize..300_000, 2..5),
        ) {
            let mut queue = queue(usize::MAX);
            queue.attach(number(1), 0);
            let mut sent = vec![0; sizes.len()];
            for _ in 0..60 {
                for (publisher, size) in sizes.iter().enumerate() {
                    while queue.publishers.get(&(publisher as u64)).map_or(0, |own| own.bytes) < 1 << 20 {
                        let bytes = Frame::new(&[publisher as u8], vec![0; *size].into());
                        queue.push(publisher as u64, &bytes).unwrap();
                    }
                }
                let mut batch = Vec::new();
                queue.take(number(1), &mut batch);
                for frame in decoded(batch) {
                    sent[usize::from(frame[0])] += frame.len() + LENGTH_BYTES;
                }
            }
            let (least, most) = (sent.iter().min().unwrap(), sent.iter().max().unwrap());
            prop_assert!(most - least <= 3 * 300_000, "{sent:?}");
        }
    }

    #[test]
    fn a_full_queue_refuses_the_new_frame_and_keeps_the_old() {
        let mut queue = queue(30);
        assert_eq!(queue.push(1, &frame(6)), Ok(Headroom::Plenty));
        assert_eq!(queue.push(1, &frame(6)), Ok(Headroom::Scarce));
        assert_eq!(queue.push(1, &frame(6)), Err(SendError::Full));
        // The other half is left for other publishers.
        assert_eq!(queue.push(2, &frame(6)), Ok(Headroom::Scarce));
        assert_eq!(queue.push(3, &frame(0)), Err(SendError::Full));
        assert_eq!((queue.frames, queue.bytes), (3, 30));
        queue.attach(number(1), 0);
        assert_eq!(drain(&mut queue, number(1)).0, 3);
        assert_eq!(queue.push(1, &frame(6)), Ok(Headroom::Plenty));
    }

    #[test]
    fn a_publisher_makes_up_for_a_long_frame_while_it_is_quiet() {
        let turn = QUANTUM_BYTES as usize;
        for (pause, expected) in [(0, 8..=10), (5, 0..=1)] {
            let mut queue = queue(usize::MAX);
            queue.attach(number(1), 0);
            queue.push(1, &frame(10 * turn)).unwrap();
            for _ in 0..100 {
                queue.push(2, &frame(turn)).unwrap();
            }
            for _ in 0..=pause {
                queue.take(number(1), &mut Vec::new());
            }
            queue.push(1, &frame(1)).unwrap();
            let (_, batch) = drain(&mut queue, number(1));
            let before = decoded(batch)
                .iter()
                .take_while(|frame| frame.len() > 1)
                .count();
            assert!(expected.contains(&before), "{before} after {pause}");
        }
    }

    #[test]
    fn flooding_publishers_leave_room_for_the_next_one() {
        let mut queue = queue(1 << 20);
        let mut flooding: Vec<u64> = (0..100).collect();
        while !flooding.is_empty() {
            flooding.retain(|publisher| queue.push(*publisher, &frame(1_000)).is_ok());
        }
        assert!(queue.push(100, &frame(5_000)).is_ok());
    }

    #[test]
    fn lanes_take_no_more_than_the_rest_of_the_budget() {
        let budget = Arc::new(Budget::new(1 << 20));
        let lane = || LaneQueue::new(usize::MAX, &budget);
        let (mut one, mut other, mut third) = (lane(), lane(), lane());
        let fill = |lane: &mut LaneQueue| {
            let mut scarce_at = None;
            while let Ok(pushed) = lane.push(1, &frame(1_000)) {
                if pushed == Headroom::Scarce {
                    scarce_at.get_or_insert(lane.bytes);
                }
            }
            (scarce_at.unwrap(), lane.bytes)
        };
        let (scarce_at, full_at) = fill(&mut one);
        assert!((400_000..500_000).contains(&full_at), "{full_at}");
        assert!(
            (full_at / 3..full_at / 3 * 2).contains(&scarce_at),
            "{scarce_at}"
        );
        let (_, full_at) = fill(&mut other);
        assert!((200_000..250_000).contains(&full_at), "{full_at}");
        one.attach(number(1), 0);
        drain(&mut one, number(1));
        other.shut();
        assert_eq!(budget.held(), 0);
        assert!(fill(&mut third).1 >= 400_000);
    }

    #[test]
    fn short_pieces_of_many_publishers_are_written_together() {
        let mut queue = queue(1 << 20);
        queue.attach(number(1), 0);
        for publisher in 0..1_000 {
            queue.push(publisher, &frame(100)).unwrap();
        }
        let (frames, batch) = drain(&mut queue, number(1));
        assert_eq!(frames, 1_000);
        assert!(batch.len() <= 10, "{} pieces", batch.len());
        assert_eq!(decoded(batch).len(), 1_000);
    }

    #[test]
    fn a_large_payload_is_not_copied() {
        let mut queue = queue(1 << 20);
        queue.attach(number(1), 0);
        let large = frame(SHARED_BYTES_MIN);
        queue.push(1, &large).unwrap();
        let (_, batch) = drain(&mut queue, number(1));
        assert_eq!(batch[1].as_ptr(), Frames::from(&large).payload.as_ptr());
    }

    #[test]
    fn only_the_latest_link_takes_frames() {
        let mut queue = queue(100);
        queue.attach(number(1), 0);
        queue.attach(number(2), 0);
        queue.push(1, &frame(1)).unwrap();
        let mut batch = Vec::new();
        assert_eq!(queue.take(number(1), &mut batch), Taken::Detached);
        assert_eq!(queue.take(number(2), &mut batch), Taken::Frames(1));
        assert_eq!(queue.take(number(2), &mut batch), Taken::Empty);
    }

    #[test]
    fn a_forgotten_peer_gets_nothing_until_it_is_kept_again() {
        let mut queue = queue(100);
        queue.push(1, &frame(1)).unwrap();
        queue.push(1, &frame(1)).unwrap();
        assert_eq!(queue.shut(), 2);
        assert_eq!(queue.push(1, &frame(1)), Err(SendError::Forgotten));
        queue.reopen();
        assert_eq!(queue.bytes, 0);
        assert!(queue.push(1, &frame(1)).is_ok());
    }

    #[test]
    fn drops_are_reported_before_the_next_frame_and_on_the_next_link() {
        let mut queue = queue(30);
        queue.attach(number(1), 0);
        let reported = |queue: &mut LaneQueue| {
            let (mut batch, mut pieces) = (Vec::new(), Vec::new());
            let mut decoder = FrameDecoder::new(1 << 20);
            while let Taken::Frames(_) = queue.take(number(1), &mut batch) {}
            for bytes in batch {
                decoder.feed(bytes);
                while let Some(piece) = decoder.next().unwrap() {
                    pieces.push(piece);
                }
            }
            pieces
        };
        assert_eq!(queue.push(1, &frame(40)), Err(SendError::Full));
        assert_eq!(
            reported(&mut queue),
            [LaneItem::Withheld(1)],
            "nothing else waits"
        );
        queue.push(1, &frame(6)).unwrap();
        queue.push(1, &frame(6)).unwrap();
        queue.push(1, &frame(6)).unwrap_err();
        queue.withhold(1);
        assert_eq!(reported(&mut queue)[0], LaneItem::Withheld(2));
        assert_eq!(reported(&mut queue), []);

        queue.push(1, &frame(6)).unwrap();
        queue.shut();
        queue.push(1, &frame(6)).unwrap_err();
        assert_eq!(reported(&mut queue), [LaneItem::Withheld(2)]);
        queue.note_absence();
        assert_eq!(reported(&mut queue), [LaneItem::Withheld(0)]);
        queue.withhold(1);
        let header = queue.attach(number(1), 3);
        let withheld = Withheld {
            frames: 6,
            absences: 1,
        };
        assert_eq!(
            (header.lane, header.first, header.withheld),
            (3, 2, withheld)
        );
        assert_eq!(reported(&mut queue), [], "the header has reported it");
    }

    #[test]
    fn a_restarted_peer_is_numbered_anew() {
        let mut queue = queue(100);
        queue.attach(number(1), 0);
        queue.push(1, &frame(1)).unwrap();
        drain(&mut queue, number(1));
        queue.push(1, &frame(1)).unwrap();
        assert_eq!(queue.restart(), 1);
        assert_eq!(
            queue.attach(number(2), 0),
            LaneHeader {
                lane: 0,
                first: 0,
                withheld: Withheld::default()
            }
        );
    }

    #[test]
    fn frames_with_one_header_are_queued_or_withheld_together() {
        let mut queue = queue(30);
        queue.attach(number(1), 0);
        let frames = Frames {
            header: b"h",
            payload: &Bytes::from_static(b"a"),
            more: &[b"", b"bc"],
        };
        queue.push(1, frames).unwrap();
        let (count, batch) = drain(&mut queue, number(1));
        assert_eq!(count, 3);
        assert_eq!(decoded(batch), ["ha", "h", "hbc"]);
        queue.push(1, frames).unwrap();
        assert_eq!(queue.push(2, frames), Err(SendError::Full));
        assert_eq!((queue.frames, queue.withheld.frames), (3, 3));
    }
}
