//! The sending ends of feeds. A feed is only a position in its stream, and buffers nothing. This
//! file has no I/O and no clock: callers pass the lanes and the time.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use tidings_identity::NodeId;
use tokio::time::Instant;

use super::chunk_log::ChunkLog;
use super::readers::Reading;
use super::store::Store;
use super::wire::{
    Action, FRAME_RECORD_BYTES, FeedStatus, FeedUpdate, FrameHeader, LEASE, READERS_MAX, Run,
};

/// The lanes to one peer.
pub(super) trait Lanes {
    fn has_room(&self, feed: u64, bytes: usize) -> bool;
    /// Sends a frame, which may get lost.
    fn send(&self, feed: u64, header: &[u8], records: Bytes);
}

/// The feeds to all peers, up to [`PEER_FEEDS_MAX`] for each. One more is refused.
pub(super) struct OutboundFeeds<L> {
    by_stream: BTreeMap<u64, BTreeMap<Reader, Feed<L>>>,
    counts: BTreeMap<NodeId, usize>,
    /// The feeds that may have something to send.
    due: BTreeSet<(u64, Reader)>,
    /// The feeds that wait for room in their lanes.
    blocked: BTreeSet<(u64, Reader)>,
}

/// A peer, and its number for a feed.
type Reader = (Run, u64);

struct Feed<L> {
    lanes: L,
    /// The header of the next frame.
    header: FrameHeader,
    /// The position of the next byte in the log; none until the first frame is sent.
    position: Option<u64>,
    bytes_sent: u64,
    credit: u64,
    frames_received: u64,
    /// Whether to send a frame even if it is empty, so that the reader notices lost ones.
    must_probe: bool,
    renewed_at: Instant,
    /// None once the reader's node has the end of the stream.
    reading: Option<Reading>,
}

/// The outcome of an attempt to send a frame.
#[derive(PartialEq)]
enum Step {
    Sent,
    Blocked,
    Done,
}

impl<L: Lanes> OutboundFeeds<L> {
    pub(super) fn new() -> Self {
        Self {
            by_stream: BTreeMap::new(),
            counts: BTreeMap::new(),
            due: BTreeSet::new(),
            blocked: BTreeSet::new(),
        }
    }

    pub(super) fn update(
        &mut self,
        (run, lanes): (&Run, L),
        update: &FeedUpdate,
        store: &mut Store,
        now: Instant,
    ) -> FeedStatus {
        let stream = update.stream;
        let reader = (run.clone(), update.feed);
        if let Action::Open { scope, from } = &update.action {
            if !store.report_changes(scope, stream) {
                return FeedStatus::NoStream;
            }
            self.close(stream, &reader);
            let count = self.counts.entry(run.0.clone()).or_default();
            if *count >= PEER_FEEDS_MAX {
                return FeedStatus::TooMany;
            }
            *count += 1;
            let feed = Feed::new(
                lanes,
                &reader,
                *from,
                store.writer_waits(stream),
                store.readers.add(true),
                now,
            );
            let feeds = self.by_stream.entry(stream).or_default();
            feeds.insert(reader.clone(), feed);
        }
        let Some(feed) = self.feed(stream, &reader) else {
            return FeedStatus::Closed;
        };
        store.confirm(stream, update.confirmed, now);
        feed.renew(update, now);
        let log = store.log(stream).filter(|_| update.action != Action::Close);
        let status = log.map_or(FeedStatus::Closed, |log| feed.status(log));
        if status == FeedStatus::Closed {
            self.close(stream, &reader);
        } else if status == FeedStatus::Sending || feed.must_probe {
            self.due.insert((stream, reader));
        }
        status
    }

    pub(super) fn stream_changed(&mut self, stream: u64) {
        let readers = self.by_stream.get(&stream).into_iter().flatten();
        self.due
            .extend(readers.map(|(reader, _)| (stream, reader.clone())));
    }

    pub(super) fn has_due(&self) -> bool {
        !self.due.is_empty()
    }

    pub(super) fn has_blocked(&self) -> bool {
        !self.blocked.is_empty()
    }

    pub(super) fn retry_blocked(&mut self) {
        self.due.append(&mut self.blocked);
    }

    /// Returns the feeds that should each get a [turn](Self::take_turn) now. Those that have sent
    /// least come first, because the lanes may not have room for all.
    pub(super) fn take_due(&mut self) -> Vec<(u64, Reader)> {
        let mut due = Vec::from_iter(std::mem::take(&mut self.due));
        due.sort_by_cached_key(|(stream, reader)| Some(self.feed(*stream, reader)?.bytes_sent));
        due
    }

    /// Sends a few frames of a feed. It is due again if there may be more.
    pub(super) fn take_turn(&mut self, (stream, reader): (u64, Reader), store: &Store) {
        let (Some(feed), Some(log)) = (self.feed(stream, &reader), store.log(stream)) else {
            return;
        };
        let mut steps = (0..TURN_FRAMES).map(|_| feed.send_frame(log));
        let queue = match steps.find(|step| *step != Step::Sent) {
            None => &mut self.due,
            Some(Step::Blocked) => &mut self.blocked,
            Some(_) => return,
        };
        queue.insert((stream, reader));
    }

    /// Closes the feeds whose readers have vanished. A reader whose node is held or has no link cannot
    /// renew its feed. It still waits, so a drain must too.
    pub(super) fn expire(&mut self, now: Instant, is_cut_off: impl Fn(&Run) -> bool) {
        let mut expired = Vec::new();
        for (stream, feeds) in &mut self.by_stream {
            for (reader @ (run, _), feed) in feeds {
                if is_cut_off(run) {
                    feed.renewed_at = now;
                } else if feed.renewed_at + LEASE <= now {
                    expired.push((*stream, reader.clone()));
                }
            }
        }
        for (stream, reader) in expired {
            self.close(stream, &reader);
        }
    }

    fn feed(&mut self, stream: u64, reader: &Reader) -> Option<&mut Feed<L>> {
        self.by_stream.get_mut(&stream)?.get_mut(reader)
    }

    fn close(&mut self, stream: u64, reader @ ((node, _), _): &Reader) {
        if let Some(feeds) = self.by_stream.get_mut(&stream)
            && feeds.remove(reader).is_some()
            && let Some(count) = self.counts.get_mut(node)
        {
            *count -= 1;
            if feeds.is_empty() {
                self.by_stream.remove(&stream);
            }
        }
    }
}

impl<L: Lanes> Feed<L> {
    fn new(
        lanes: L,
        (run, feed): &Reader,
        from: u64,
        writer_waits: bool,
        reading: Reading,
        now: Instant,
    ) -> Self {
        Self {
            lanes,
            header: FrameHeader {
                reader: run.1,
                feed: *feed,
                sequence: 0,
                first: from,
                writer_waits,
                end: None,
            },
            position: None,
            bytes_sent: 0,
            credit: 0,
            frames_received: 0,
            must_probe: false,
            renewed_at: now,
            reading: Some(reading),
        }
    }

    fn renew(&mut self, update: &FeedUpdate, now: Instant) {
        let is_stuck = update.frames_received == self.frames_received;
        self.must_probe = is_stuck && update.frames_received < self.header.sequence;
        self.frames_received = update.frames_received;
        self.credit = self.credit.max(update.credit);
        self.renewed_at = now;
        let has_everything =
            self.header.end.is_some() && self.frames_received == self.header.sequence;
        if let Some(reading) = self.reading.take_if(|_| has_everything) {
            reading.finish();
        }
    }

    /// Returns the position of the next byte to send; none if the log has dropped it.
    fn position(&self, log: &ChunkLog) -> Option<u64> {
        let position = self.position.unwrap_or(log.position(self.header.first));
        (position >= log.positions().start).then_some(position)
    }

    fn status(&self, log: &ChunkLog) -> FeedStatus {
        match self.position(log) {
            None => FeedStatus::Closed,
            Some(position) if position < log.positions().end => FeedStatus::Sending,
            Some(_) if self.header.end.as_ref() != log.ending() => FeedStatus::Sending,
            Some(_) => FeedStatus::Idle {
                frames: self.header.sequence,
            },
        }
    }

    fn send_frame(&mut self, log: &ChunkLog) -> Step {
        // The reply to the next update tells the reader.
        let Some(position) = self.position(log) else {
            return Step::Done;
        };
        let unsent = log.positions().end - position;
        let allowed = self.credit - self.bytes_sent;
        let bytes = unsent.min(allowed).min(FRAME_RECORD_BYTES as u64);
        let end = log.ending().filter(|_| bytes == unsent);
        if bytes == 0 && end == self.header.end.as_ref() && !self.must_probe {
            return Step::Done;
        }
        let mut header = self.header.clone();
        header.end = end.cloned();
        if self.position.is_none() {
            header.first = header.first.max(log.dropped());
        }
        let encoded = header.encode();
        if !self
            .lanes
            .has_room(header.feed, encoded.len() + bytes as usize)
        {
            return Step::Blocked;
        }
        let records = log.records(position..position + bytes);
        self.lanes.send(header.feed, &encoded, records);
        header.sequence += 1;
        self.header = header;
        self.position = Some(position + bytes);
        self.bytes_sent += bytes;
        self.must_probe = false;
        Step::Sent
    }
}

/// Leaves room for feeds that a peer has replaced, and that have not expired yet.
const PEER_FEEDS_MAX: usize = 2 * READERS_MAX;
/// A turn is long enough for the credit with which a feed begins.
const TURN_FRAMES: usize = 8;
