//! The keys of the indexes. They sort as bytes, so numbers are big-endian. A zero byte ends each
//! name, because no scope or topic contains one.

use tidings_membership::{Pattern, Scope, Topic};

use super::summary::Row;
use crate::features::jobs::id::JobId;
use crate::features::jobs::info::JobState;
use crate::features::jobs::record::Record;

/// The place of a job in the order of submissions.
pub(crate) type Place = (u64, JobId);

/// Why the scheduler has to look at a job again. Each job has exactly one timer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Timer {
    /// The scheduler follows the job in memory, and loads it at a start: it is running, or in its
    /// backoff.
    Start,
    /// The job expires. For a copy, it is time to ask whether the owner still knows the job.
    Expiry,
    /// The job has ended, and is forgotten.
    Purge,
}

impl Row {
    /// Whether the job may go to a worker now.
    pub(crate) fn is_queued(&self) -> bool {
        let status = &self.record.status;
        self.is_owned && status.state == JobState::Waiting && status.delay_ms == 0
    }

    pub(crate) fn timer(&self) -> Timer {
        if self.record.status.state.has_ended() {
            Timer::Purge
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
        [&[self.status.state as u8], &queue(self)[..]].concat()
    }
}

/// The key in the queue: scope, topic and place.
pub(super) fn queue(record: &Record) -> Vec<u8> {
    let mut key = topic(&record.spec.scope, &record.spec.topic);
    key.extend(record.status.order.to_be_bytes());
    key.extend(record.id.0.to_be_bytes());
    key
}

/// The key in the queue, if the job belongs there.
pub(super) fn queued(row: &Row) -> Option<Vec<u8>> {
    row.is_queued().then(|| queue(&row.record))
}

/// The key of a topic's counts: scope, topic and owner.
pub(super) fn counts(record: &Record) -> Vec<u8> {
    let mut key = topic(&record.spec.scope, &record.spec.topic);
    key.extend(record.status.owner.node.as_str().as_bytes());
    key
}

pub(super) fn timer(row: &Row) -> (u8, u64, u128) {
    (row.timer() as u8, row.due_ms, row.record.id.0)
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
