//! The streams of a node and the bounds of their storage. It has no I/O and no clock:
//! callers pass the time.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tidings_membership::Scope;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::chunk_log::{ChunkLog, StreamEnd, StreamSlice};

/// The bounds of the storage.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Bounds {
    pub(crate) streams_max: usize,
    pub(crate) stream_bytes_max: usize,
    pub(crate) bytes_max: usize,
    pub(crate) kept: Duration,
}

/// The streams of this run of a node, within the [bounds](Bounds) that `Limits` sets. A stream that
/// is too long drops its oldest chunks. If all are too long, or too many, the stream that ended
/// first is forgotten. If none has ended, the largest drops chunks, and one more stream is refused.
#[derive(Debug)]
pub(crate) struct Store {
    bounds: Bounds,
    last: u64,
    streams: BTreeMap<u64, StoredStream>,
    /// The ended streams, in the order in which they ended.
    ended: VecDeque<(Instant, u64)>,
    bytes: usize,
}

#[derive(Debug)]
struct StoredStream {
    scope: Scope,
    log: ChunkLog,
    /// Notified when there is more to read or the stream is removed.
    changed: Arc<Notify>,
}

impl Store {
    pub(crate) fn new(bounds: Bounds) -> Self {
        Self {
            bounds,
            last: 0,
            streams: BTreeMap::new(),
            ended: VecDeque::new(),
            bytes: 0,
        }
    }

    pub(crate) fn next_number(&self) -> u64 {
        self.last + 1
    }

    /// Begins a stream and returns its number. Returns none if there are too many
    /// streams and none of them has ended.
    pub(crate) fn open(&mut self, scope: Scope, now: Instant) -> Option<u64> {
        self.expire(now);
        if self.streams.len() >= self.bounds.streams_max && !self.forget_oldest() {
            return None;
        }
        self.last = self.next_number();
        let stored = StoredStream {
            scope,
            log: ChunkLog::default(),
            changed: Arc::default(),
        };
        self.streams.insert(self.last, stored);
        Some(self.last)
    }

    /// Adds a chunk to a stream. Returns the number of chunks written so far.
    pub(crate) fn push(&mut self, number: u64, chunk: Bytes) -> u64 {
        let max = self.bounds.stream_bytes_max;
        let Some(stored) = self.streams.get_mut(&number) else {
            return 0;
        };
        let before = stored.log.bytes();
        stored.log.push(chunk);
        while stored.log.bytes() > max {
            stored.log.drop_oldest();
        }
        self.bytes = self.bytes + stored.log.bytes() - before;
        let (written, changed) = (stored.log.written(), Arc::clone(&stored.changed));
        self.make_room();
        changed.notify_waiters();
        written
    }

    pub(crate) fn written(&self, number: u64) -> u64 {
        let stored = self.streams.get(&number);
        stored.map_or(0, |stored| stored.log.written())
    }

    /// Ends a stream. Returns the number of its chunks.
    pub(crate) fn end(&mut self, number: u64, end: StreamEnd, now: Instant) -> u64 {
        let Some(stored) = self.streams.get_mut(&number) else {
            return 0;
        };
        if !stored.log.has_ended() {
            stored.log.end(end);
            self.ended.push_back((now, number));
        }
        stored.changed.notify_waiters();
        stored.log.written()
    }

    /// Returns what follows the first `from` chunks of a stream in this scope, or none
    /// if there is no such stream.
    pub(crate) fn read(&self, scope: &Scope, number: u64, from: u64) -> Option<StreamSlice> {
        Some(self.stored(scope, number)?.log.read(from))
    }

    /// Returns the signal that there is more to read in a stream, or none if there is
    /// no such stream.
    pub(crate) fn changed(&self, scope: &Scope, number: u64) -> Option<Arc<Notify>> {
        Some(Arc::clone(&self.stored(scope, number)?.changed))
    }

    /// Removes the streams that ended long enough ago.
    pub(crate) fn expire(&mut self, now: Instant) {
        while let Some((at, _)) = self.ended.front()
            && now.duration_since(*at) >= self.bounds.kept
        {
            self.forget_oldest();
        }
    }

    fn stored(&self, scope: &Scope, number: u64) -> Option<&StoredStream> {
        let stored = self.streams.get(&number);
        stored.filter(|stored| stored.scope == *scope)
    }

    /// Removes the stream that ended first. Returns false if none has ended.
    fn forget_oldest(&mut self) -> bool {
        let Some((_, number)) = self.ended.pop_front() else {
            return false;
        };
        if let Some(stored) = self.streams.remove(&number) {
            self.bytes -= stored.log.bytes();
            stored.changed.notify_waiters();
        }
        true
    }

    /// Removes ended streams, then drops the oldest chunks of the largest one, until
    /// the total is within its bound.
    fn make_room(&mut self) {
        while self.bytes > self.bounds.bytes_max {
            if self.forget_oldest() {
                continue;
            }
            let sizes = self.streams.values_mut();
            let Some(largest) = sizes.max_by_key(|stored| stored.log.bytes()) else {
                return;
            };
            let before = largest.log.bytes();
            largest.log.drop_oldest();
            self.bytes = self.bytes + largest.log.bytes() - before;
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::features::streams::chunk_log::CHUNK_COST;

    const BOUNDS: Bounds = Bounds {
        streams_max: 4,
        stream_bytes_max: 5 * (CHUNK_COST + 1),
        bytes_max: 12 * (CHUNK_COST + 1),
        kept: Duration::from_secs(10),
    };

    #[derive(Debug, Clone)]
    enum Deed {
        Open,
        Push(u64),
        End(u64),
        Wait(u64),
    }

    fn arb_deed() -> impl Strategy<Value = Deed> {
        prop_oneof![
            1 => Just(Deed::Open),
            6 => (1_u64..12).prop_map(Deed::Push),
            1 => (1_u64..12).prop_map(Deed::End),
            1 => (1_u64..6).prop_map(Deed::Wait),
        ]
    }

    fn scope() -> Scope {
        Scope::default()
    }

    proptest! {
        /// In any sequence of steps, the store keeps to its bounds, removes only ended
        /// streams, and returns what was written.
        #[test]
        fn the_store_is_bounded_and_returns_what_was_written(deeds in proptest::collection::vec(arb_deed(), 0..120)) {
            let (mut store, mut now) = (Store::new(BOUNDS), Instant::now());
            let mut written: BTreeMap<u64, (Vec<Bytes>, bool)> = BTreeMap::new();
            for deed in deeds {
                match deed {
                    Deed::Open => {
                        let open = written.values().filter(|(_, ended)| !ended).count();
                        let number = store.open(scope(), now);
                        prop_assert_eq!(number.is_none(), open == BOUNDS.streams_max);
                        written.extend(number.map(|number| (number, Default::default())));
                    }
                    Deed::Push(number) => {
                        if let Some((chunks, false)) = written.get_mut(&number) {
                            let chunk = Bytes::from(vec![u8::try_from(chunks.len()).unwrap()]);
                            chunks.push(chunk.clone());
                            prop_assert_eq!(store.push(number, chunk), chunks.len() as u64);
                        }
                    }
                    Deed::End(number) => {
                        if let Some((_, ended)) = written.get_mut(&number) {
                            *ended = true;
                            store.end(number, StreamEnd::Complete, now);
                        }
                    }
                    Deed::Wait(seconds) => {
                        now += Duration::from_secs(seconds);
                        store.expire(now);
                    }
                }
                prop_assert!(store.bytes <= BOUNDS.bytes_max);
                prop_assert!(store.streams.len() <= BOUNDS.streams_max);
                let bytes: usize = store.streams.values().map(|stored| stored.log.bytes()).sum();
                prop_assert_eq!(store.bytes, bytes);
                for (number, (chunks, has_ended)) in &written {
                    let Some(piece) = store.read(&scope(), *number, 0) else {
                        prop_assert!(has_ended, "one that goes on was forgotten");
                        continue;
                    };
                    let at = usize::try_from(piece.at).unwrap();
                    prop_assert_eq!(&piece.chunks[..], &chunks[at..]);
                    prop_assert_eq!(piece.end.is_some(), *has_ended);
                }
            }
        }
    }

    #[test]
    fn a_stream_can_be_read_in_its_scope_until_some_time_after_its_end() {
        let (mut store, now) = (Store::new(BOUNDS), Instant::now());
        let number = store.open(scope(), now).unwrap();
        store.push(number, "a".into());
        assert!(store.read(&"other".parse().unwrap(), number, 0).is_none());
        store.expire(now + 2 * BOUNDS.kept);
        assert!(store.read(&scope(), number, 0).is_some(), "it goes on");
        store.end(number, StreamEnd::Complete, now);
        store.end(number, StreamEnd::Aborted, now);
        let piece = store.read(&scope(), number, 0).unwrap();
        assert_eq!(piece.end, Some(StreamEnd::Complete), "the first end counts");
        store.expire(now + BOUNDS.kept - Duration::from_millis(1));
        assert!(store.read(&scope(), number, 0).is_some());
        store.expire(now + BOUNDS.kept);
        assert!(store.read(&scope(), number, 0).is_none());
    }

    #[test]
    fn the_largest_stream_loses_chunks_if_none_has_ended() {
        let (mut store, now) = (Store::new(BOUNDS), Instant::now());
        let numbers: Vec<u64> = (0..3).map(|_| store.open(scope(), now).unwrap()).collect();
        for _ in 0..4 {
            store.push(numbers[0], "x".into());
        }
        for _ in 0..5 {
            store.push(numbers[1], "x".into());
        }
        let begins = |store: &Store, n: usize| store.read(&scope(), numbers[n], 0).unwrap().at;
        for _ in 0..4 {
            store.push(numbers[2], "x".into());
        }
        let dropped = [0, 1, 2].map(|n| begins(&store, n));
        assert_eq!(dropped, [0, 1, 0]);
    }
}
