//! The keys of the indexes. They sort as bytes, so numbers are big-endian. A zero byte ends each
//! name, because no scope or topic contains one.

use std::ops::RangeInclusive;

use tidings_membership::{Pattern, Scope, Topic};

use super::summary::Row;
use crate::features::jobs::id::JobId;
use crate::features::jobs::info::JobState;
use crate::features::jobs::record::{Record, Spec};

/// The place of a job in the order of submissions.
pub(crate) type Place = (u64, JobId);

/// Why the scheduler has to look at a job again. Each job has exactly one timer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Timer {
    /// The scheduler follows the job in memory, and loads it at a start: it is running.
    Start,
    /// The job expires. For a copy, it is time to ask whether the owner still knows the job.
    Expiry,
    /// The job has ended, and is forgotten.
    Purge,
    /// The job's backoff or delay ends.
    Due,
}

/// The queued jobs of one submitter on one topic.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Queue {
    pub(crate) scope: Scope,
    pub(crate) topic: Topic,
    pub(crate) submitter: u16,
}

impl Queue {
    pub(crate) fn of(spec: &Spec) -> Self {
        Self {
            scope: spec.scope.clone(),
            topic: spec.topic.clone(),
            submitter: spec.submitter_hash(),
        }
    }

    pub(crate) fn all_of(scope: &Scope, topic: &Topic) -> RangeInclusive<Self> {
        let queue = |submitter| Self {
            scope: scope.clone(),
            topic: topic.clone(),
            submitter,
        };
        queue(0)..=queue(u16::MAX)
    }

    /// Returns a key before all keys of this queue, and one after them.
    pub(super) fn bounds(&self) -> (Vec<u8>, Vec<u8>) {
        let mut start = topic(&self.scope, &self.topic);
        start.extend(self.submitter.to_be_bytes());
        let end = [&start[..], &[u8::MAX; size_of::<Place>() + 1]].concat();
        (start, end)
    }

    pub(super) fn parse(key: &[u8]) -> Option<(Self, Place)> {
        let (scope, topic, rest) = parse(key)?;
        let submitter = u16::from_be_bytes(*rest.first_chunk()?);
        Some((
            Self {
                scope,
                topic,
                submitter,
            },
            place(rest)?,
        ))
    }
}

impl Row {
    /// Whether the job may go to a worker now, or in its turn if it is a serial job.
    pub(crate) fn is_queued(&self) -> bool {
        let status = &self.record.status;
        self.is_owned && status.state == JobState::Waiting && status.delay_ms == 0
    }

    /// Whether the job is in the store's queue. The scheduler keeps the turns of serial jobs in memory.
    pub(crate) fn is_in_queue(&self) -> bool {
        self.is_queued() && self.record.spec.serial().is_none()
    }

    pub(crate) fn timer(&self) -> Timer {
        if self.record.status.state.has_ended() {
            Timer::Purge
        } else if self.is_owned && self.record.status.due_ms().is_some() {
            Timer::Due
        } else if self.is_owned && !self.is_queued() {
            Timer::Start
        } else {
            Timer::Expiry
        }
    }
}

impl Record {
    pub(crate) fn place(&self) -> Place {
        (self.status.order, self.id)
    }

    /// The key in the list of all jobs: state, scope, topic and place. It is the same on all nodes.
    pub(crate) fn list_key(&self) -> Vec<u8> {
        [&[self.status.state as u8], &with_place(self, &[])[..]].concat()
    }
}

/// The key in the index of children: the parent, and the key in the list.
pub(super) fn child(record: &Record) -> Option<Vec<u8>> {
    let parent = record.notes.parent?.0.to_be_bytes();
    Some([&parent[..], &record.list_key()].concat())
}

/// The key in the queue: scope, topic, submitter and place.
pub(super) fn queue(record: &Record) -> Vec<u8> {
    with_place(record, &record.spec.submitter_hash().to_be_bytes())
}

fn with_place(record: &Record, before_place: &[u8]) -> Vec<u8> {
    let mut key = topic(&record.spec.scope, &record.spec.topic);
    key.extend(before_place);
    key.extend(record.status.order.to_be_bytes());
    key.extend(record.id.0.to_be_bytes());
    key
}

/// The key in the queue, if the job belongs there.
pub(super) fn queued(row: &Row) -> Option<Vec<u8>> {
    row.is_in_queue().then(|| queue(&row.record))
}

/// The key of a topic's counts: scope, topic and owner.
pub(super) fn counts(record: &Record) -> Vec<u8> {
    let mut key = topic(&record.spec.scope, &record.spec.topic);
    key.extend(record.status.owner.node.as_str().as_bytes());
    key
}

pub(super) fn timer(row: &Row) -> (u8, u64, u128) {
    let due_ms = row.record.status.due_ms().filter(|_| row.is_owned);
    (
        row.timer() as u8,
        due_ms.unwrap_or(row.due_ms),
        row.record.id.0,
    )
}

/// The beginning of all keys of a topic.
pub(super) fn topic(scope: &Scope, topic: &Topic) -> Vec<u8> {
    let (scope, topic) = (scope.as_str().as_bytes(), topic.as_str().as_bytes());
    // Most keys go on with a place.
    let mut key = Vec::with_capacity(scope.len() + topic.len() + 2 + size_of::<Place>());
    for name in [scope, topic] {
        key.extend_from_slice(name);
        key.push(0);
    }
    key
}

/// The first key after all keys of a topic.
pub(super) fn after_topic(scope: &Scope, name: &Topic) -> Vec<u8> {
    let mut key = topic(scope, name);
    key.pop();
    key.push(1);
    key
}

/// Returns the topic of a key in the list, and the key that follows its jobs in the same state.
pub(crate) fn end_of_listed_topic(key: &[u8]) -> Option<(Topic, Vec<u8>)> {
    let (state, rest) = key.split_first()?;
    let (scope, topic, _) = parse(rest)?;
    let end = [vec![*state], after_topic(&scope, &topic)].concat();
    Some((topic, end))
}

/// The beginning that the keys of all matching topics share.
pub(super) fn matching(scope: &Scope, pattern: Option<&Pattern>) -> Vec<u8> {
    let pattern = pattern.map_or("", Pattern::as_str);
    let literal = pattern.split(['*', '>']).next().unwrap_or_default();
    [scope.as_str().as_bytes(), &[0], literal.as_bytes()].concat()
}

/// Splits a key into its scope, its topic and the rest.
pub(super) fn parse(key: &[u8]) -> Option<(Scope, Topic, &[u8])> {
    let mut parts = key.splitn(3, |byte| *byte == 0);
    let scope = Scope::parse(str::from_utf8(parts.next()?).ok()?).ok()?;
    let topic = Topic::parse(str::from_utf8(parts.next()?).ok()?).ok()?;
    Some((scope, topic, parts.next()?))
}

/// Reads the place at the end of a key.
pub(super) fn place(key: &[u8]) -> Option<Place> {
    let (rest, id) = key.split_last_chunk()?;
    let order = u64::from_be_bytes(*rest.last_chunk()?);
    Some((order, JobId(u128::from_be_bytes(*id))))
}
