//! All history that a node has, in memory. It has no clock and does no I/O.
//!
//! Invariant: for each message up to the head of a log, the store has either its entry or a gap with the same
//! or a higher number. That gap belongs to the message's topic, or has no topic. So no message disappears
//! unnoticed.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use itertools::Itertools;
use tidings_membership::{Pattern, Scope, Topic};
use tokio::time::Instant;

use super::entry::{Entry, Item, Rank, TopicKey, gap_bytes, topic_key};
use super::record::{LogId, Origin, Record};
use super::rules::Rules;
use super::seal::Seal;
use super::shares::{Shares, Victim};
use super::topic::TopicHistory;
use crate::core::message::sender::Sender;
use crate::features::last_values::KEEP_MAX;
use crate::features::last_values::value::micros;

#[derive(Debug)]
pub(super) struct Store {
    pub(super) rules: Arc<Rules>,
    pub(super) logs: BTreeMap<LogId, Log>,
    topics: BTreeMap<TopicKey, TopicHistory>,
    shares: Shares,
    /// The surplus entries of all topics, each with the time at which it became surplus.
    surplus: VecDeque<(Instant, Arc<Entry>)>,
    surplus_bytes: usize,
    gap_bytes: usize,
    bytes_max: usize,
    /// Messages before this time may be missing although no gap marks them, so a reader with an older cursor
    /// gets a gap notice.
    pub(super) uncertain_until_us: u64,
    /// Logs that ended before this time may have been removed.
    pub(super) horizon_us: u64,
    /// The number of messages that were evicted early because the store was full.
    pub(super) evicted: u64,
    /// The topics whose gaps were merged into a gap of unknown topic, and whose followers have not been
    /// notified yet.
    pub(super) widened: Vec<(Scope, Topic)>,
}

/// The part of one log that this store holds.
#[derive(Debug)]
pub(super) struct Log {
    pub(super) origin: Origin,
    pub(super) head: Rank,
    /// The seal that covers the highest number.
    pub(super) proof: Option<Arc<Seal>>,
    /// Whether the log's node had been revoked when the entries arrived. If so, their senders count as
    /// unverified.
    pub(super) is_revoked: bool,
    /// The total size of all entries ever appended, including removed ones.
    pub(super) bytes: u64,
    /// The retained and the surplus entries, by number.
    entries: BTreeMap<u64, Arc<Entry>>,
    gaps: BTreeMap<u64, TopicKey>,
}

/// The current time, on the monotonic clock and on the wall clock.
#[derive(Debug, Clone, Copy)]
pub(super) struct Now {
    pub(super) at: Instant,
    pub(super) unix_us: u64,
}

impl Store {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self {
            rules: Arc::default(),
            logs: BTreeMap::new(),
            topics: BTreeMap::new(),
            shares: Shares::new(bytes_max),
            surplus: VecDeque::new(),
            surplus_bytes: 0,
            gap_bytes: 0,
            bytes_max,
            uncertain_until_us: 0,
            horizon_us: 0,
            evicted: 0,
            widened: Vec::new(),
        }
    }

    /// Returns the number of retained messages, and their bytes.
    pub(super) fn fill(&self) -> (usize, usize) {
        (self.shares.count(), self.shares.bytes())
    }

    /// Returns the bytes of all items.
    pub(super) fn bytes(&self) -> usize {
        self.shares.bytes() + self.surplus_bytes + self.gap_bytes
    }

    pub(super) fn head(&self, log: LogId) -> u64 {
        self.logs.get(&log).map_or(0, |log| log.head.number)
    }

    /// Returns the log of this origin, which it creates if necessary.
    pub(super) fn open(&mut self, id: LogId, origin: &Origin) -> &mut Log {
        if self.logs.len() >= LOGS_MAX && !self.logs.contains_key(&id) {
            self.remove_one_log();
        }
        self.logs.entry(id).or_insert_with(|| Log {
            origin: origin.clone(),
            head: Rank {
                time_us: 0,
                log: id,
                number: 0,
            },
            proof: None,
            is_revoked: false,
            bytes: 0,
            entries: BTreeMap::new(),
            gaps: BTreeMap::new(),
        })
    }

    /// Appends a record to an open log. Returns its topic, or none if the log is past its number.
    pub(super) fn append(
        &mut self,
        id: LogId,
        record: Record,
        seal: Option<Arc<Seal>>,
        now: Now,
    ) -> Option<TopicKey> {
        let rank = self
            .logs
            .get_mut(&id)?
            .advance(record.number, record.time_us, now)?;
        let key = self.open_topic(Some((&record.scope, &record.topic)));
        if record.number <= self.rules.cleared(&record.scope, &record.topic, id) {
            self.note_gap(&key, rank);
            return Some(key);
        }
        let (log, topic) = (self.logs.get_mut(&id)?, self.topics.get_mut(&key)?);
        let entry = Arc::new(Entry {
            rank,
            key: Arc::clone(&key),
            sender: log.sender(&record),
            arrived: now.at,
            offset: log.bytes,
            seal: seal.map_or_else(OnceLock::new, OnceLock::from),
            record,
        });
        log.bytes += entry.record.bytes() as u64;
        log.entries.insert(rank.number, Arc::clone(&entry));
        topic.count += 1;
        topic.bytes += entry.record.bytes();
        self.shares.add(&entry, topic.bytes);
        topic.stripes.entry(id).or_default().retained.insert(entry);
        self.trim(&key, now);
        self.make_room(now);
        Some(key)
    }

    /// Like [`append`](Self::append), for a gap.
    pub(super) fn append_gap(
        &mut self,
        id: LogId,
        (number, time_us): (u64, u64),
        name: Option<(&Scope, &Topic)>,
        now: Now,
    ) -> Option<TopicKey> {
        let rank = self.logs.get_mut(&id)?.advance(number, time_us, now)?;
        let key = self.open_topic(name);
        self.note_gap(&key, rank);
        self.make_room(now);
        Some(key)
    }

    /// Returns the items of a log after this number, in order.
    pub(super) fn items_after<'a>(
        &'a self,
        log: &'a Log,
        number: u64,
    ) -> impl Iterator<Item = Item> {
        let after = (Excluded(number), Unbounded);
        let mut entries = log.entries.range(after).peekable();
        let mut gaps = log.gaps.range(after).peekable();
        std::iter::from_fn(move || {
            let first_entry = entries.peek().map_or(u64::MAX, |(number, _)| **number);
            let Some((_, key)) = gaps.next_if(|(number, _)| **number <= first_entry) else {
                return Some(Item::Entry(Arc::clone(entries.next()?.1)));
            };
            let topic = &self.topics[key];
            Some(Item::Gap(
                topic.stripes[&log.head.log].lost?,
                topic.name.clone(),
            ))
        })
    }

    /// Returns the keys of the topics that match.
    pub(super) fn matching(&self, scope: &Scope, pattern: &Pattern) -> Vec<TopicKey> {
        let literal = pattern.as_str().split(['*', '>']).next();
        let first = topic_key(scope, literal.unwrap_or_default());
        let topics = self.topics.range::<str, _>((Included(&*first), Unbounded));
        let count = if literal == Some(pattern.as_str()) {
            1
        } else {
            usize::MAX
        };
        let topics = topics
            .take(count)
            .take_while(|(key, _)| key.starts_with(&first));
        let matches = |topic: &TopicHistory| {
            topic
                .name
                .as_ref()
                .is_some_and(|(_, name)| pattern.matches(name))
        };
        let keys = topics.filter(|(_, topic)| matches(topic));
        keys.map(|(key, _)| Arc::clone(key)).collect()
    }

    pub(super) fn topic(&self, key: &str) -> Option<&TopicHistory> {
        self.topics.get(key)
    }

    /// Retires the entries of a topic that exceed its retention.
    pub(super) fn trim(&mut self, key: &str, now: Now) {
        let name = self.topics.get(key).and_then(|topic| topic.name.as_ref());
        let retention = name.and_then(|(scope, topic)| self.rules.retention(scope, topic));
        while let Some(topic) = self.topics.get(key)
            && let Some(oldest) = topic.oldest()
            && match retention {
                Some(retention) => {
                    let age_us = now.unix_us.saturating_sub(oldest.rank.time_us);
                    topic.count > retention.last.get() || age_us > micros(retention.time.get())
                }
                // The rule may still be on its way to this node.
                None => now.at > oldest.arrived + SURPLUS_TIME,
            }
        {
            self.retire(oldest, now);
        }
    }

    /// Applies a change of the rules for these topics. Entries that were cleared, or whose topic no longer has
    /// a rule, are removed at once.
    pub(super) fn review(&mut self, scope: &Scope, pattern: &Pattern, now: Now) {
        for key in self.matching(scope, pattern) {
            let topic = &self.topics[&key];
            let Some((_, name)) = &topic.name else {
                continue;
            };
            let has_rule = self.rules.retention(scope, name).is_some();
            let mut removed = Vec::new();
            for (log, stripe) in &topic.stripes {
                let last = if has_rule {
                    self.rules.cleared(scope, name, *log)
                } else {
                    u64::MAX
                };
                for entries in [&stripe.surplus, &stripe.retained] {
                    removed.extend(
                        entries
                            .after(0)
                            .take_while(|entry| entry.rank.number <= last)
                            .cloned(),
                    );
                }
            }
            for entry in &removed {
                self.lose(entry);
            }
            self.trim(&key, now);
        }
        let is_stored = |entry: &Entry| {
            self.logs
                .get(&entry.rank.log)
                .is_some_and(|log| log.entries.contains_key(&entry.rank.number))
        };
        self.surplus.retain(|(_, entry)| is_stored(entry));
    }

    /// Expires old entries in a batch of topics that follow the key `after`. Returns the key to continue from,
    /// if there are more topics.
    pub(super) fn sweep(&mut self, after: &str, now: Now) -> Option<TopicKey> {
        let keys = self.topics.range::<str, _>((Excluded(after), Unbounded));
        let mut keys: Vec<_> = keys
            .take(SWEPT_MAX)
            .map(|(key, _)| Arc::clone(key))
            .collect();
        keys.iter().for_each(|key| self.trim(key, now));
        if keys.len() == SWEPT_MAX {
            return keys.pop();
        }
        self.make_room(now);
        self.horizon_us = self
            .horizon_us
            .max(now.unix_us.saturating_sub(micros(2 * KEEP_MAX)));
        let ended = self
            .logs
            .values()
            .filter(|log| log.head.time_us < self.horizon_us && log.entries.is_empty());
        for id in ended.map(|log| log.head.log).collect::<Vec<_>>() {
            self.remove_log(id);
        }
        None
    }

    fn open_topic(&mut self, name: Option<(&Scope, &Topic)>) -> TopicKey {
        let key = name.map_or_else(String::new, |(scope, topic)| {
            topic_key(scope, topic.as_str())
        });
        if let Some((key, _)) = self.topics.get_key_value(&*key) {
            return Arc::clone(key);
        }
        let key = TopicKey::from(key);
        let topic = TopicHistory {
            name: name.map(|(scope, topic)| (scope.clone(), topic.clone())),
            ..TopicHistory::default()
        };
        self.topics.insert(Arc::clone(&key), topic);
        key
    }

    /// Applies the limits of the whole store.
    fn make_room(&mut self, now: Now) {
        while let Some(entry) = self.shares.victim().and_then(|victim| match victim {
            Victim::Entry(entry) => Some(entry),
            Victim::OldestOf(key) => self.topics[&key].oldest(),
        }) {
            self.evicted += 1;
            self.retire(entry, now);
        }
        loop {
            let is_full = self.surplus_bytes > self.bytes_max / 2;
            let Some((_, entry)) = self
                .surplus
                .pop_front_if(|(since, _)| is_full || now.at > *since + SURPLUS_TIME)
            else {
                break;
            };
            self.lose(&entry);
        }
        while self.gap_bytes > self.bytes_max / 4 && self.widen_gap().is_some() {}
    }

    /// Makes a retained entry surplus.
    fn retire(&mut self, entry: Arc<Entry>, now: Now) {
        self.take(&entry);
        let topic = self
            .topics
            .get_mut(&entry.key)
            .expect("an entry has its topic");
        let stripe = topic.stripes.entry(entry.rank.log).or_default();
        stripe.surplus.insert(Arc::clone(&entry));
        self.surplus_bytes += entry.record.bytes();
        self.surplus.push_back((now.at, entry));
    }

    /// Replaces an entry by a gap, unless its log has been removed.
    fn lose(&mut self, entry: &Entry) {
        let log = self.logs.get_mut(&entry.rank.log);
        if log.is_some_and(|log| log.entries.remove(&entry.rank.number).is_some()) {
            self.take(entry);
            self.note_gap(&entry.key, entry.rank);
        }
    }

    /// Takes an entry out of its topic.
    fn take(&mut self, entry: &Entry) {
        let topic = self
            .topics
            .get_mut(&entry.key)
            .expect("an entry has its topic");
        let stripe = topic.stripes.entry(entry.rank.log).or_default();
        if stripe.retained.remove(entry) {
            topic.count -= 1;
            topic.bytes -= entry.record.bytes();
            self.shares.remove(entry, topic.bytes);
        } else if stripe.surplus.remove(entry) {
            self.surplus_bytes -= entry.record.bytes();
        }
    }

    fn note_gap(&mut self, key: &TopicKey, rank: Rank) {
        let (Some(topic), Some(log)) = (self.topics.get_mut(key), self.logs.get_mut(&rank.log))
        else {
            return;
        };
        let lost = &mut topic.stripes.entry(rank.log).or_default().lost;
        if *lost < Some(rank) {
            match lost.replace(rank) {
                Some(earlier) => _ = log.gaps.remove(&earlier.number),
                None => self.gap_bytes += gap_bytes(key),
            }
            log.gaps.insert(rank.number, Arc::clone(key));
        }
    }

    /// Frees memory by merging the oldest gap of the log with the most gaps into that log's gap of unknown
    /// topic.
    fn widen_gap(&mut self) -> Option<()> {
        let log = self.logs.values().max_by_key(|log| log.gaps.len())?;
        let key = log.gaps.values().find(|key| !key.is_empty()).cloned()?;
        self.widened.extend(self.topics[&key].name.clone());
        let rank = self.forget_gap(&key, log.head.log)?;
        let any = self.open_topic(None);
        self.note_gap(&any, rank);
        Some(())
    }

    fn forget_gap(&mut self, key: &TopicKey, log: LogId) -> Option<Rank> {
        let topic = self.topics.get_mut(key)?;
        let stripe = topic.stripes.get_mut(&log)?;
        let rank = stripe.lost.take()?;
        if stripe.is_empty() {
            topic.stripes.remove(&log);
        }
        if topic.stripes.is_empty() {
            self.topics.remove(key);
        }
        self.gap_bytes -= gap_bytes(key);
        self.logs.get_mut(&log)?.gaps.remove(&rank.number);
        Some(rank)
    }

    /// Removes the oldest log of the node that has the most logs.
    fn remove_one_log(&mut self) {
        let counts = self.logs.values().counts_by(|log| &log.origin.node);
        let logs = self.logs.values();
        let log = logs.min_by_key(|log| (usize::MAX - counts[&log.origin.node], log.head));
        if let Some(head) = log.map(|log| log.head) {
            self.horizon_us = self.horizon_us.max(head.time_us);
            self.uncertain_until_us = self.uncertain_until_us.max(head.time_us);
            self.remove_log(head.log);
        }
    }

    fn remove_log(&mut self, id: LogId) {
        while let Some(entry) = self.logs[&id].entries.values().next().cloned() {
            self.lose(&entry);
        }
        for key in self.logs[&id].gaps.values().cloned().collect::<Vec<_>>() {
            self.forget_gap(&key, id);
        }
        self.logs.remove(&id);
    }
}

impl Log {
    /// Returns the bytes of the entries after this number.
    pub(super) fn bytes_after(&self, number: u64) -> u64 {
        let next = self.entries.range((Excluded(number), Unbounded)).next();
        next.map_or(0, |(_, entry)| self.bytes - entry.offset)
    }

    /// Moves the head to this number, unless it is there already.
    fn advance(&mut self, number: u64, time_us: u64, now: Now) -> Option<Rank> {
        (number > self.head.number).then(|| {
            self.head.number = number;
            self.head.time_us = self.head.time_us.max(time_us.min(now.unix_us));
            self.head
        })
    }

    /// Returns the sender of a new record. Successive entries of one publisher share it.
    fn sender(&self, record: &Record) -> Arc<Sender> {
        let [agent, identity, role] = record.names.each_ref().map(AsRef::as_ref);
        match self.entries.values().next_back() {
            _ if self.is_revoked => Arc::new(Sender::new(&self.origin.node, [agent, b"", b""])),
            Some(last) if last.record.names == record.names => Arc::clone(&last.sender),
            _ => Arc::new(Sender::new(&self.origin.node, [agent, identity, role])),
        }
    }
}

/// How long a surplus entry stays. It is removed earlier if all surplus entries together exceed half of the
/// store's limit.
const SURPLUS_TIME: Duration = Duration::from_secs(60);
/// Each run of a node on which anything was recorded has a log, which stays for 60 days after its last message.
pub(super) const LOGS_MAX: usize = 10_000;
/// The topics that one step of a sweep visits, in about a millisecond.
const SWEPT_MAX: usize = 2_048;
