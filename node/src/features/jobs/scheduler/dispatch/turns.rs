//! Chooses the next job among the queues that one pattern matches.
//!
//! Submitters take turns. A worker with one slot gets the oldest job of each, and so keeps their order.
//! For a worker with more slots, the topics of a submitter take turns too.

use std::collections::{BTreeMap, BTreeSet};

use tidings_membership::Topic;

use crate::features::jobs::store::tables::{Place, Queue};

#[derive(Default)]
pub(super) struct Turns {
    submitters: Rotation<u16, Share>,
}

/// The first job of one submitter on each topic.
#[derive(Default)]
struct Share {
    topics: Rotation<Topic, Option<Place>>,
    oldest: BTreeSet<(Place, Topic)>,
}

/// A map in which a new key, and one that has had its turn, comes last.
struct Rotation<K, V> {
    turns: BTreeMap<K, u64>,
    entries: BTreeMap<u64, (K, V)>,
}

impl Turns {
    pub(super) fn is_empty(&self) -> bool {
        self.submitters.entries.is_empty()
    }

    pub(super) fn set_first(&mut self, queue: &Queue, first: Option<Place>) {
        let Queue {
            topic, submitter, ..
        } = queue;
        let share = self.submitters.entry(submitter);
        if let Some(former) = std::mem::replace(share.topics.entry(topic), first) {
            share.oldest.remove(&(former, topic.clone()));
        }
        match first {
            Some(place) => _ = share.oldest.insert((place, topic.clone())),
            None if share.oldest.is_empty() => _ = self.submitters.remove(submitter),
            None => _ = share.topics.remove(topic),
        }
    }

    /// Returns the job whose turn it is, and ends that turn.
    pub(super) fn take(&mut self, keeps_order: bool, forbidden: &BTreeSet<Topic>) -> Option<Place> {
        let (submitter, (place, topic)) =
            self.submitters
                .entries
                .values()
                .find_map(|(submitter, share)| {
                    Some((*submitter, share.next(keeps_order, forbidden)?))
                })?;
        self.submitters
            .move_back(&submitter)
            .topics
            .move_back(&topic);
        Some(place)
    }
}

impl Share {
    fn next(&self, keeps_order: bool, forbidden: &BTreeSet<Topic>) -> Option<(Place, Topic)> {
        if keeps_order {
            return self
                .oldest
                .iter()
                .find(|(_, topic)| !forbidden.contains(topic))
                .cloned();
        }
        let (topic, place) = self
            .topics
            .entries
            .values()
            .find(|(topic, _)| !forbidden.contains(topic))?;
        Some(((*place)?, topic.clone()))
    }
}

impl<K: Ord + Clone, V: Default> Rotation<K, V> {
    fn entry(&mut self, key: &K) -> &mut V {
        let last = || {
            self.entries
                .last_key_value()
                .map_or(0, |(turn, _)| turn + 1)
        };
        let turn = *self.turns.entry(key.clone()).or_insert_with(last);
        &mut self
            .entries
            .entry(turn)
            .or_insert_with(|| (key.clone(), V::default()))
            .1
    }

    fn remove(&mut self, key: &K) -> Option<V> {
        Some(self.entries.remove(&self.turns.remove(key)?)?.1)
    }

    fn move_back(&mut self, key: &K) -> &mut V {
        let value = self.remove(key).unwrap_or_default();
        let entry = self.entry(key);
        *entry = value;
        entry
    }
}

impl<K, V> Default for Rotation<K, V> {
    fn default() -> Self {
        Self {
            turns: BTreeMap::new(),
            entries: BTreeMap::new(),
        }
    }
}
