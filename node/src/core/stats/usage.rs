//! Counts published messages by topic and by identity, within bounds.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::Once;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::Mutex;
use tidings_membership::{Scope, Topic};
use tokio::time::Instant;

/// The messages that were published on a node since it began to count.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Usage {
    /// By scope and topic, without reply inboxes. The busiest of the last minutes come first.
    pub topics: Vec<((Scope, Topic), Published)>,
    /// By identity, in the same order. Publishers without an identity have the empty name.
    pub identities: Vec<(String, Published)>,
}

/// A number of messages.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Published {
    /// The messages.
    pub messages: u64,
    /// The bytes of their payloads and headers.
    pub bytes: u64,
}

/// Counts by key. With more than [`KEYS_MAX`] keys, it drops the quieter half. A key that returns
/// starts at zero again.
#[derive(Debug)]
pub(crate) struct Busiest<K> {
    by_key: HashMap<K, Counts>,
    decayed: Instant,
}

#[derive(Debug, Default)]
struct Counts {
    published: Published,
    /// The messages, with less weight for older ones.
    score: u64,
}

/// The counts of a node.
#[derive(Debug)]
pub(crate) struct UsageCounts {
    pub(crate) topics: Busiest<(Scope, Topic)>,
    pub(crate) identities: Busiest<String>,
}

/// The counts of a node, which it keeps only while they have readers.
#[derive(Debug)]
pub(crate) struct UsageSwitch {
    /// Changes only under the lock of `counts`.
    readers: AtomicUsize,
    permanent_reader: Once,
    counts: Mutex<UsageCounts>,
}

impl UsageSwitch {
    pub(crate) fn off() -> Self {
        Self {
            readers: AtomicUsize::new(0),
            permanent_reader: Once::new(),
            counts: Mutex::new(UsageCounts::new(Instant::now())),
        }
    }

    /// Returns the counts if messages have to be counted.
    #[inline]
    pub(crate) fn get(&self) -> Option<&Mutex<UsageCounts>> {
        (self.readers.load(Relaxed) > 0).then_some(&self.counts)
    }

    pub(crate) fn add_reader(&self) {
        let _counts = self.counts.lock();
        self.readers.fetch_add(1, Relaxed);
    }

    pub(crate) fn add_permanent_reader(&self) {
        self.permanent_reader.call_once(|| self.add_reader());
    }

    pub(crate) fn remove_reader(&self) {
        let mut counts = self.counts.lock();
        if self.readers.fetch_sub(1, Relaxed) == 1 {
            *counts = UsageCounts::new(Instant::now());
        }
    }

    pub(crate) fn snapshot(&self) -> Usage {
        let mut counts = self.counts.lock();
        let now = Instant::now();
        Usage {
            topics: counts.topics.snapshot(now),
            identities: counts.identities.snapshot(now),
        }
    }
}

impl UsageCounts {
    fn new(now: Instant) -> Self {
        Self {
            topics: Busiest::new(now),
            identities: Busiest::new(now),
        }
    }
}

impl<K: Clone + Hash + Ord> Busiest<K> {
    fn new(now: Instant) -> Self {
        Self {
            by_key: HashMap::new(),
            decayed: now,
        }
    }

    pub(crate) fn add(&mut self, key: K, messages: usize, bytes: usize) {
        let counts = self.by_key.entry(key).or_default();
        counts.published.messages += messages as u64;
        counts.published.bytes += bytes as u64;
        counts.score += messages as u64;
        if self.by_key.len() > KEYS_MAX {
            let mut all: Vec<_> = self.by_key.drain().collect();
            all.select_nth_unstable_by_key(KEYS_MAX / 2, |(_, counts)| {
                std::cmp::Reverse(counts.score)
            });
            self.by_key.extend(all.into_iter().take(KEYS_MAX / 2));
        }
    }

    fn snapshot(&mut self, now: Instant) -> Vec<(K, Published)> {
        let mut all: Vec<_> = self.by_key.iter().collect();
        all.sort_by_key(|(key, counts)| (std::cmp::Reverse(counts.score), *key));
        let all = all
            .into_iter()
            .map(|(key, counts)| (key.clone(), counts.published));
        let all = all.collect();
        if now >= self.decayed + HALF_LIFE {
            self.by_key
                .values_mut()
                .for_each(|counts| counts.score /= 2);
            self.decayed = now;
        }
        all
    }
}

const KEYS_MAX: usize = 2_048;
const HALF_LIFE: Duration = Duration::from_secs(60);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn busy_key_keeps_its_exact_count_among_countless_others() {
        let mut busiest = Busiest::new(Instant::now());
        for key in 1..100_000 {
            busiest.add(0, 1, 2);
            busiest.add(key, 1, 9);
        }
        let all = busiest.snapshot(Instant::now());
        assert!(all.len() <= KEYS_MAX);
        let (messages, bytes) = (99_999, 199_998);
        assert_eq!(all[0], (0, Published { messages, bytes }));
    }

    #[test]
    fn key_that_has_become_quiet_gives_way() {
        let start = Instant::now();
        let mut busiest = Busiest::new(start);
        busiest.add("former", 1_000, 0);
        let firsts = (1..9).map(|minute| {
            busiest.add("present", 10, 0);
            busiest.snapshot(start + minute * HALF_LIFE)[0].0
        });
        let firsts: Vec<_> = firsts.collect();
        assert_eq!((firsts[0], firsts[7]), ("former", "present"));
    }
}
