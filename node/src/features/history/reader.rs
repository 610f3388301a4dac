//! Reads the history of a topic or pattern: the items of all logs, merged by time.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};
use std::sync::Arc;

use tidings_membership::{Pattern, Scope};

use super::cursor::{Content, Cursor, Positions, Start, subject};
use super::entry::{Entry, Item, TopicKey};
use super::notice::{Notice, add_headers};
use super::record::LogId;
use super::store::{Now, Store};
use super::topic::{Stripe, TopicHistory};
use crate::core::access::grant::Grant;
use crate::core::message::Message;
use crate::core::message::headers::Headers;
use crate::features::last_values::KEEP_MAX;
use crate::features::last_values::value::micros;

/// Selects the messages that a reader has asked for and is allowed to read.
#[derive(Debug, Clone)]
pub(crate) struct Interest {
    pub(crate) scope: Scope,
    pub(crate) pattern: Pattern,
    pub(crate) grant: Option<Arc<Grant>>,
}

/// Reads from a position in the history. It fetches a batch of items under the store's lock, and returns them one by
/// one.
#[derive(Debug)]
pub(super) struct Reader {
    interest: Interest,
    subject: u32,
    beginning: u32,
    pub(super) positions: Positions,
    /// The position in each log that is not in `positions`.
    floor: u64,
    /// Whether the reader still has to be told that its cursor may have missed messages.
    pub(super) is_uncertain: bool,
    /// Whether the reader has caught up at least once. From then on it also gets surplus entries.
    pub(super) is_live: bool,
    fetched: VecDeque<Item>,
    /// The positions to advance to once all fetched items have been returned.
    heads: Positions,
    fetched_us: u64,
}

impl Reader {
    /// Returns none if no topic of the pattern has a history.
    pub(super) fn begin(
        store: &mut Store,
        interest: &Interest,
        start: &Start,
        now: Now,
    ) -> Option<Self> {
        let Interest { scope, pattern, .. } = interest;
        let mut reader = Self {
            interest: interest.clone(),
            subject: subject(pattern),
            beginning: store.rules.beginnings(scope, pattern).min()? as u32,
            positions: Positions::new(),
            floor: 0,
            is_uncertain: false,
            is_live: false,
            fetched: VecDeque::new(),
            heads: Positions::new(),
            fetched_us: now.unix_us,
        };
        let keys = all_topics(store, interest);
        keys.iter().for_each(|key| store.trim(key, now));
        let stripes: Vec<_> = reader.stripes(store, &keys).collect();
        match start {
            Start::Now => reader.positions = before_last(&stripes, 0),
            Start::First => {}
            Start::Last(count) => reader.positions = before_last(&stripes, *count),
            Start::After(Cursor(cursor)) => {
                reader.resume(store, &stripes, cursor);
                let mut beginnings = store.rules.beginnings(scope, pattern);
                reader.is_uncertain |= !beginnings
                    .any(|time_us| time_us as u32 == cursor.beginning)
                    || cursor.issued_us() < store.uncertain_until_us
                    || cursor.issued_us() + micros(KEEP_MAX) < now.unix_us;
            }
        }
        Some(reader)
    }

    fn resume(&mut self, store: &Store, stripes: &[Part<'_>], cursor: &Content) {
        self.positions = cursor.listed();
        let Some(folded) = cursor.folded else { return };
        let mut derived = last_through(stripes, |_| folded.through);
        derived.extend(wide_heads(store).filter(|(_, head)| *head <= folded.through));
        derived.retain(|log, _| !self.positions.contains_key(log));
        if !cursor.has_folded(&derived) {
            // It is unknown which of the older messages the reader has received. Report a gap and skip them, so that
            // none is delivered twice.
            self.is_uncertain = true;
            self.floor = folded.through;
        }
        self.positions.extend(derived);
    }

    pub(super) fn position(&self, log: LogId) -> u64 {
        self.positions.get(&log).copied().unwrap_or(self.floor)
    }

    pub(super) fn cursor(&self) -> Cursor {
        Cursor::new(
            self.subject,
            self.beginning,
            self.fetched_us,
            &self.positions,
            self.floor,
        )
    }

    /// Fetches the next items. The previous batch must be used up. If the caller knows which topics have `changed`
    /// since the reader last caught up, only those are searched. Returns whether more items follow.
    pub(super) fn fetch(
        &mut self,
        store: &Store,
        changed: Option<&[TopicKey]>,
        count_min: usize,
        now: Now,
    ) -> bool {
        debug_assert!(self.fetched.is_empty());
        let all = changed.is_none().then(|| all_topics(store, &self.interest));
        let keys = changed.or(all.as_deref()).unwrap_or_default();
        let stripes: Vec<_> = self.stripes(store, keys).collect();
        let item_after = |index: usize, number| {
            let (topic, _, stripe) = stripes[index];
            topic.item_after(stripe, number, self.is_live)
        };
        let firsts = stripes.iter().enumerate();
        let mut firsts: Vec<_> = firsts
            .map(|(index, (_, log, _))| item_after(index, self.position(*log)))
            .collect();
        let order = |index, item: &Option<Item>| Some(Reverse((item.as_ref()?.rank(), index)));
        let mut next: BinaryHeap<_> = firsts
            .iter()
            .enumerate()
            .filter_map(|(index, item)| order(index, item))
            .collect();
        // Finding the stripes takes time in proportion to their number, so a wide pattern fetches larger batches.
        let count_max = count_min.max(stripes.len() / 4);
        let mut bytes = 0;
        while self.fetched.len() < count_max
            && bytes < count_max * FETCHED_ITEM_BYTES
            && let Some(Reverse((rank, index))) = next.pop()
        {
            let item = std::mem::replace(&mut firsts[index], item_after(index, rank.number));
            next.extend(order(index, &firsts[index]));
            bytes += item.as_ref().map_or(0, Item::bytes);
            self.fetched.extend(item);
        }
        self.fetched_us = now.unix_us;
        if next.is_empty() {
            self.heads = wide_heads(store).collect();
            self.finish_fetched();
        }
        !next.is_empty()
    }

    pub(super) fn has_fetched(&self) -> bool {
        self.is_uncertain || !self.fetched.is_empty()
    }

    /// Returns the next entry to deliver, or none if a notice or nothing comes next.
    pub(super) fn next_entry(&self) -> Option<&Arc<Entry>> {
        match self.fetched.front() {
            Some(Item::Entry(entry)) if !self.is_uncertain => Some(entry),
            _ => None,
        }
    }

    /// Moves past the next fetched item.
    pub(super) fn skip(&mut self) -> Option<Item> {
        let item = self.fetched.pop_front()?;
        self.positions.insert(item.rank().log, item.rank().number);
        self.finish_fetched();
        Some(item)
    }

    fn finish_fetched(&mut self) {
        if self.fetched.is_empty() {
            self.fetched = VecDeque::new();
            for (log, head) in std::mem::take(&mut self.heads) {
                self.positions.insert(log, head.max(self.position(log)));
            }
        }
    }

    /// Returns the next fetched item as a message. It reuses the entry's `live` copy if there is one.
    pub(super) fn pass(&mut self, live: Option<Arc<Message>>) -> Option<Arc<Message>> {
        if std::mem::take(&mut self.is_uncertain) {
            return Some(Arc::new(Notice::Gap.to_message(None, Some(&self.cursor()))));
        }
        let entry = match self.skip()? {
            Item::Entry(entry) => entry,
            Item::Gap(_, mut name) => {
                while let Some(Item::Gap(_, other)) = self.fetched.front() {
                    name = name.filter(|name| Some(name) == other.as_ref());
                    self.skip();
                }
                let topic = name.map(|(_, topic)| topic);
                return Some(Arc::new(
                    Notice::Gap.to_message(topic, Some(&self.cursor())),
                ));
            }
        };
        let record = &entry.record;
        let mut shared = live.unwrap_or_else(|| {
            let mut headers = Headers::from_block(record.headers.clone());
            headers.remove_forged();
            Arc::new(
                Message::new(record.topic.clone(), record.payload.clone()).with_headers(headers),
            )
        });
        let message = Message::unshare(&mut shared);
        message.set_sender(Some(Arc::clone(&entry.sender)));
        add_headers(&mut message.headers, record.time_us, &self.cursor());
        Some(shared)
    }

    /// Returns the stripes of these topics, except for topics that the reader is not allowed to read.
    fn stripes<'a>(&self, store: &'a Store, keys: &[TopicKey]) -> impl Iterator<Item = Part<'a>> {
        let is_allowed = |topic: &&TopicHistory| {
            let both = self.interest.grant.as_ref().zip(topic.name.as_ref());
            both.is_none_or(|(grant, (_, name))| grant.receives(name, None, false))
        };
        let topics = keys
            .iter()
            .filter_map(|key| store.topic(key))
            .filter(is_allowed);
        topics.flat_map(|topic| {
            topic
                .stripes
                .iter()
                .map(move |(log, stripe)| (topic, *log, stripe))
        })
    }
}

/// A stripe, with its topic and its log.
type Part<'a> = (&'a TopicHistory, LogId, &'a Stripe);

/// Returns the keys of the matching topics, plus the key for gaps whose topic is unknown.
fn all_topics(store: &Store, interest: &Interest) -> Vec<TopicKey> {
    let mut keys = store.matching(&interest.scope, &interest.pattern);
    keys.push(TopicKey::default());
    keys
}

/// Returns the heads of the logs that have a gap of unknown topic. The number of such a gap grows as old gaps are
/// merged into it. A reader that has caught up therefore advances to these heads, or it would be told of the same gap
/// repeatedly.
fn wide_heads(store: &Store) -> impl Iterator<Item = (LogId, u64)> {
    let logs = store
        .topic("")
        .into_iter()
        .flat_map(|any| any.stripes.keys());
    logs.map(|log| (*log, store.head(*log)))
}

/// Returns the positions before the last `count` retained entries.
fn before_last(stripes: &[Part<'_>], count: usize) -> Positions {
    let last =
        |index: usize, number| Some((stripes[index].2.retained.last_through(number)?, index));
    let mut lasts: BinaryHeap<_> = (0..stripes.len())
        .filter_map(|index| last(index, u64::MAX))
        .collect();
    let mut before = Positions::new();
    for _ in 0..count {
        let Some((rank, index)) = lasts.pop() else {
            break;
        };
        before.insert(rank.log, rank.number - 1);
        lasts.extend(last(index, rank.number - 1));
    }
    last_through(stripes, |log| before.get(&log).copied().unwrap_or(u64::MAX))
}

/// Returns the last item of each log up to a number.
fn last_through(stripes: &[Part<'_>], number: impl Fn(LogId) -> u64) -> Positions {
    let mut positions = Positions::new();
    for rank in stripes
        .iter()
        .filter_map(|(_, log, stripe)| stripe.last_through(number(*log)))
    {
        let position = positions.entry(rank.log).or_default();
        *position = rank.number.max(*position);
    }
    positions
}

/// A fetch takes fewer items if they are larger than this, because a reader that stalls keeps them in memory.
const FETCHED_ITEM_BYTES: usize = 2 << 10;
