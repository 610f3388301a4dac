use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use tidings_bounds::accounts::Charge;
use tidings_membership::{Pattern, Scope, Topic};

use super::value::Value;

/// The newest value of each topic. It has no clock: callers pass microseconds since the Unix epoch.
///
/// When it is full, expired values make room. If there are none, it refuses new values.
#[derive(Debug)]
pub(crate) struct LastValueMap {
    bounds: Bounds,
    by_id: BTreeMap<u64, Entry>,
    /// The ids by [`key`]. Topics with a common beginning stand together.
    by_key: BTreeMap<String, u64>,
    /// The ids by the time of their expiry.
    by_expiry: BTreeSet<(u64, u64)>,
    /// All ids combined by XOR.
    checksum: u64,
    bytes: usize,
    /// The number and the bytes of the values that clear their topics.
    cleared: [usize; 2],
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Bounds {
    pub(crate) values_max: usize,
    pub(crate) bytes_max: usize,
}

#[derive(Debug)]
struct Entry {
    value: Value,
    /// When this node got it.
    stored: u64,
    /// Empty unless a client of this node has set it.
    charges: Vec<Charge>,
}

/// The effect of a value on a map.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Merged {
    /// It is the last value of its topic now.
    New,
    /// The map has it already.
    Known,
    /// The map has a newer one.
    Stale,
    /// It is too large, or has just been forgotten. Nothing has changed.
    Invalid,
    /// It is from the far future, or was over long before it arrived. So the clocks of two nodes
    /// differ. Nothing has changed.
    Untimely,
    /// There is no room for it. Nothing has changed.
    Full,
}

impl LastValueMap {
    pub(crate) fn new(bounds: Bounds) -> Self {
        Self {
            bounds,
            by_id: BTreeMap::new(),
            by_key: BTreeMap::new(),
            by_expiry: BTreeSet::new(),
            checksum: 0,
            bytes: 0,
            cleared: [0; 2],
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    /// Returns the number of values that have not expired.
    pub(crate) fn count_live(&self, now: u64) -> usize {
        self.by_expiry.range((now + 1, 0)..).count()
    }

    /// Returns the number of values and their bytes, without those that clear their topics or have expired by this time.
    pub(crate) fn fill(&self, now: Option<u64>) -> [usize; 2] {
        let expired = self.by_expiry.range(..(now.map_or(0, |now| now + 1), 0));
        let expired = expired.filter_map(|(_, id)| self.value(*id));
        let expired = expired.filter(|value| !value.life.is_clear());
        let all = [
            self.by_id.len() - self.cleared[0],
            self.bytes - self.cleared[1],
        ];
        expired.fold(all, |[count, bytes], value| {
            [count - 1, bytes - value.bytes()]
        })
    }

    /// Keeps charges for as long as the present value of a topic.
    pub(crate) fn set_charges(&mut self, scope: &Scope, topic: &Topic, charges: Vec<Charge>) {
        let id = self.by_key.get(&key(scope, topic.as_str()));
        if let Some(entry) = id.and_then(|id| self.by_id.get_mut(id)) {
            entry.charges = charges;
        }
    }

    /// Returns a number that is the same for maps with the same values.
    pub(crate) fn checksum(&self) -> u64 {
        self.checksum
    }

    /// Returns the last value of a topic, also if it has expired.
    pub(crate) fn get(&self, scope: &Scope, topic: &Topic) -> Option<&Value> {
        self.value(*self.by_key.get(&key(scope, topic.as_str()))?)
    }

    /// Returns all values by scope and topic, including those that have expired.
    pub(crate) fn values(&self) -> impl Iterator<Item = &Value> {
        self.by_key.values().filter_map(|id| self.value(*id))
    }

    /// Returns the values of the topics that match and have not expired, by topic.
    pub(crate) fn matching<'a>(
        &'a self,
        scope: &Scope,
        pattern: &'a Pattern,
        now: u64,
    ) -> impl Iterator<Item = &'a Value> {
        let literal = pattern.as_str().split(['*', '>']).next();
        let first = key(scope, literal.unwrap_or_default());
        let keys = self.by_key.range(first.clone()..);
        let keys = keys.take_while(move |(key, _)| key.starts_with(&first));
        let keys = keys.take(if pattern.as_str().contains(['*', '>']) {
            usize::MAX
        } else {
            1
        });
        let values = keys.filter_map(|(_, id)| self.value(*id));
        values.filter(move |value| pattern.matches(&value.topic) && !value.life.is_over(now))
    }

    /// Stores a value if it is the newest of its topic, and there is room.
    pub(crate) fn insert(&mut self, mut value: Value, now: u64) -> Merged {
        let life = &mut value.life;
        life.forgotten = life.forgotten.max(life.expires);
        if life.set > now + CLOCK_AHEAD_US_MAX {
            return Merged::Untimely;
        }
        if value.content_bytes() > CONTENT_BYTES_MAX || value.bytes() > PAGE_BYTES_MAX {
            return Merged::Invalid;
        }
        let key = key(&value.scope, value.topic.as_str());
        let old = self.by_key.get(&key).copied();
        if let Some(Entry { value: old, .. }) = old.and_then(|id| self.by_id.get_mut(&id)) {
            let forgotten = old.life.forgotten.max(value.life.forgotten);
            if value.rank() == old.rank() {
                return Merged::Known;
            } else if value.rank() < old.rank() {
                old.life.forgotten = forgotten;
                return Merged::Stale;
            }
            value.life.forgotten = forgotten;
        }
        let id = value.id();
        if value.life.forgotten < now.saturating_sub(LATE_US_MAX) {
            return Merged::Untimely;
        }
        if value.life.forgotten <= now || self.by_id.contains_key(&id) {
            return Merged::Invalid;
        }
        if !self.make_room(&value, old, now) {
            return Merged::Full;
        }
        old.inspect(|old| self.remove(*old));
        self.by_key.insert(key, id);
        self.checksum ^= id;
        self.bytes += value.bytes();
        if value.life.is_clear() {
            self.cleared = [self.cleared[0] + 1, self.cleared[1] + value.bytes()];
        }
        let entry = Entry {
            value,
            stored: now,
            charges: Vec::new(),
        };
        self.by_expiry.insert((entry.expiry(), id));
        self.by_id.insert(id, entry);
        Merged::New
    }

    /// Like [`insert`](Self::insert), for a value that another node has accepted. If there is no
    /// room, the topic's old value is removed, because it is outdated.
    pub(crate) fn merge(&mut self, value: Value, now: u64) -> Merged {
        let key = key(&value.scope, value.topic.as_str());
        let merged = self.insert(value, now);
        if merged == Merged::Full
            && let Some(&old) = self.by_key.get(&key)
        {
            self.remove(old);
        }
        merged
    }

    /// Frees the charges of expired values, and removes those whose time as a tombstone is over.
    pub(crate) fn forget(&mut self, now: u64) {
        let mut forgotten = Vec::new();
        for (_, id) in self.by_expiry.range(..(now + 1, 0)) {
            if let Some(entry) = self.by_id.get_mut(id) {
                entry.charges = Vec::new();
                forgotten.extend((entry.value.life.forgotten <= now).then_some(*id));
            }
        }
        forgotten.into_iter().for_each(|id| self.remove(id));
    }

    /// Removes the values that were set while the clock was far ahead. Peers have refused them,
    /// and nothing could replace them. Returns their number.
    pub(crate) fn remove_future(&mut self, now: u64) -> usize {
        let is_ahead =
            |(_, entry): &(&u64, &Entry)| entry.value.life.set > now + CLOCK_AHEAD_US_MAX;
        let ahead = self.by_id.iter().filter(is_ahead);
        let ids: Vec<_> = ahead.map(|(id, _)| *id).collect();
        ids.iter().for_each(|id| self.remove(*id));
        ids.len()
    }

    pub(crate) fn with_ids(&self) -> impl Iterator<Item = (u64, &Value)> {
        self.by_id.iter().map(|(id, entry)| (*id, &entry.value))
    }

    /// Returns the bytes that all values count for.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the ids from this one on, in order.
    pub(crate) fn ids_from(&self, first: u64) -> impl Iterator<Item = u64> {
        self.by_id.range(first..).map(|(id, _)| *id)
    }

    /// Returns a page of the values that have these `ids`, are not `known` and were stored by a
    /// time. Also returns the id of the first such value that the page has no room for.
    pub(crate) fn page(
        &self,
        ids: RangeInclusive<u64>,
        known: &[u64],
        stored_by: u64,
    ) -> (Vec<Value>, Option<u64>) {
        let (mut values, mut bytes) = (Vec::new(), 0);
        let entries = self.by_id.range(ids.start()..);
        for (id, entry) in entries.take_while(|(id, _)| *id <= ids.end()) {
            if entry.stored <= stored_by && known.binary_search(id).is_err() {
                bytes += entry.value.bytes();
                if bytes > PAGE_BYTES_MAX {
                    return (values, Some(*id));
                }
                values.push(entry.value.clone());
            }
        }
        (values, None)
    }

    fn value(&self, id: u64) -> Option<&Value> {
        self.by_id.get(&id).map(|entry| &entry.value)
    }

    /// Removes tombstones, the oldest first, until this value fits in place of the `old` one. A
    /// tombstone removes only older ones, or two full nodes would exchange theirs for ever.
    fn make_room(&mut self, value: &Value, old: Option<u64>, now: u64) -> bool {
        loop {
            let old = old.and_then(|id| self.value(id));
            let values = self.by_id.len() + usize::from(old.is_none());
            let bytes = self.bytes + value.bytes() - old.map_or(0, Value::bytes);
            if values <= self.bounds.values_max && bytes <= self.bounds.bytes_max {
                return true;
            }
            let gives_way = |oldest: &Value| {
                oldest.life.is_over(now)
                    && (!value.life.is_over(now) || oldest.life.expires < value.life.expires)
            };
            match self.by_expiry.first() {
                Some(&(_, id)) if self.value(id).is_some_and(gives_way) => self.remove(id),
                _ => return false,
            }
        }
    }

    fn remove(&mut self, id: u64) {
        if let Some(entry) = self.by_id.remove(&id) {
            let value = &entry.value;
            self.by_key.remove(&key(&value.scope, value.topic.as_str()));
            self.by_expiry.remove(&(entry.expiry(), id));
            self.checksum ^= id;
            self.bytes -= value.bytes();
            if value.life.is_clear() {
                self.cleared = [self.cleared[0] - 1, self.cleared[1] - value.bytes()];
            }
        }
    }
}

/// Joins a scope and a topic by a space, which neither has.
fn key(scope: &Scope, topic: &str) -> String {
    format!("{scope} {topic}")
}

impl Entry {
    /// A value that clears its topic has expired, even if the clock of its node is ahead.
    fn expiry(&self) -> u64 {
        let life = self.value.life;
        match life.is_clear() {
            true => life.expires.min(self.stored),
            false => life.expires,
        }
    }
}

/// The most bytes of payload and headers in a value, which has to fit into a page.
pub(crate) const CONTENT_BYTES_MAX: usize = 48 << 10;
/// The bytes of a page, which has to fit into one answer between nodes.
const PAGE_BYTES_MAX: usize = 60 << 10;
/// Without this bound, one node could set a value that nobody can replace or outlive.
const CLOCK_AHEAD_US_MAX: u64 = 86_400_000_000;
/// A value that expired longer than this before its arrival shows that the clocks differ.
const LATE_US_MAX: u64 = 60_000_000;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::core::message::Message;
    use crate::features::last_values::life::Life;

    fn map(values_max: usize) -> LastValueMap {
        LastValueMap::new(Bounds {
            values_max,
            bytes_max: 1 << 20,
        })
    }

    fn value(topic: &str, set: u64, lasts: u64) -> Value {
        let life = Life {
            set,
            expires: set + lasts,
            forgotten: set + lasts.max(100),
        };
        let message = Message::new(topic.parse().unwrap(), set.to_string());
        Value::of(&Scope::default(), &message, &"n1".parse().unwrap(), life)
    }

    fn shown(map: &LastValueMap, pattern: &str, now: u64) -> Vec<String> {
        let pattern = pattern.parse().unwrap();
        let scope = Scope::default();
        let values = map.matching(&scope, &pattern, now);
        values
            .map(|value| format!("{} {}", value.topic, value.life.set))
            .collect()
    }

    #[test]
    fn pattern_finds_exactly_the_topics_that_it_matches() {
        let mut map = map(9);
        for topic in ["a", "a.b", "a.b.c", "a.bb", "ab.b", "a:b"] {
            map.insert(value(topic, 1, 9), 1);
        }
        assert_eq!(shown(&map, "a.b", 1), ["a.b 1"]);
        assert_eq!(shown(&map, "a.*", 1), ["a.b 1", "a.bb 1"]);
        assert_eq!(shown(&map, "*.b", 1), ["a.b 1", "ab.b 1"]);
        assert_eq!(shown(&map, ">", 1).len(), 6);
        let (other, all) = ("other".parse().unwrap(), ">".parse().unwrap());
        assert_eq!(map.matching(&other, &all, 1).count(), 0);
    }

    #[test]
    fn older_value_does_not_return_after_a_shorter_one_has_expired() {
        let mut map = map(9);
        map.insert(value("a", 1, 900), 1);
        map.insert(value("a", 2, 1), 2);
        map.forget(900);
        assert_eq!(map.merge(value("a", 1, 900), 900), Merged::Stale);
        assert!(shown(&map, "a", 900).is_empty());
        map.forget(901);
        assert!(map.is_empty());
    }

    #[test]
    fn full_map_gives_up_only_expired_values() {
        let mut map = map(2);
        map.insert(value("a", 1, 10), 1);
        map.insert(value("b", 1, 900), 1);
        assert_eq!(map.insert(value("c", 2, 900), 2), Merged::Full);
        assert_eq!(map.insert(value("b", 2, 900), 2), Merged::New);
        assert_eq!(map.insert(value("c", 11, 900), 11), Merged::New);
        assert_eq!(shown(&map, ">", 11), ["b 2", "c 11"]);
    }

    #[test]
    fn full_map_gives_up_its_oldest_tombstones() {
        let mut map = map(20);
        (1..=60).for_each(|n| _ = map.insert(value(&format!("t{n}"), n, 0), n));
        assert_eq!(map.merge(value("early", 5, 0), 60), Merged::Full);
        let mut left: Vec<_> = map.values().map(|value| value.life.set).collect();
        left.sort_unstable();
        assert_eq!(left, Vec::from_iter(41..=60));
    }

    #[test]
    fn no_value_is_from_the_far_future() {
        let mut map = map(9);
        let future = value("a", CLOCK_AHEAD_US_MAX + 2, 9);
        assert_eq!(map.merge(future.clone(), 1), Merged::Untimely);
        assert_eq!(map.merge(future, 2), Merged::New);
        assert_eq!(map.remove_future(1), 1, "after a step back of the clock");
    }

    proptest! {
        #[test]
        fn maps_agree_in_whatever_order_values_arrive(
            (sorted, shuffled) in prop::collection::btree_map(1..90_u64, ("[abc]", 0..900_u64), 0..30)
                .prop_map(|values| Vec::from_iter(values.iter().map(|(set, (topic, lasts))| value(topic, *set, *lasts))))
                .prop_flat_map(|values| (Just(values.clone()), Just(values).prop_shuffle()))
        ) {
            let [one, other] = [sorted, shuffled].map(|values| {
                let mut map = map(3);
                values.into_iter().for_each(|value| _ = map.merge(value, 90));
                map
            });
            prop_assert_eq!(one.checksum(), other.checksum());
            prop_assert!(one.values().eq(other.values()));
            prop_assert_eq!(one.bytes, one.values().map(Value::bytes).sum::<usize>());
        }
    }
}
