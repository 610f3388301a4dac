//! Lists jobs and topics. Each search looks at a bounded number of keys, and says where it stopped.

use std::ops::Bound;

use redb::ReadableTable;
use tidings_identity::NodeId;
use tidings_membership::{Pattern, Scope, Topic};

use super::error::{Result, StoreError};
use super::keys;
use super::summary::Row;
use super::tables::{Tables, read};
use crate::features::jobs::id::JobId;
use crate::features::jobs::info::JobState;
use crate::features::jobs::protocol::{Listing, PAGE_MAX, TopicRow};

/// A pass over the jobs of a store, in portions. Unfinished jobs come first, each topic in its order.
pub(crate) struct Sweep {
    /// The states that are left, and the last key that was read in the first of them.
    states: &'static [JobState],
    after: Option<Vec<u8>>,
}

impl Sweep {
    pub(crate) fn all() -> Self {
        use JobState::{Cancelled, Done, Expired, Failed, Running, Waiting};
        Self {
            states: &[Running, Waiting, Failed, Expired, Cancelled, Done],
            after: None,
        }
    }

    /// Leaves out the jobs that have ended.
    pub(crate) fn open() -> Self {
        Self {
            states: &[JobState::Running, JobState::Waiting],
            after: None,
        }
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.states.is_empty()
    }

    pub(crate) fn next(&mut self, tables: &mut Tables<'_>, count: usize) -> Result<Vec<Row>> {
        tables.settle_all_but(0)?;
        let mut rows = Vec::new();
        while rows.len() < count
            && let [state, later @ ..] = self.states
        {
            let prefix = [*state as u8];
            let key = tables.list_key_after(None, self.after.as_deref().unwrap_or(&prefix))?;
            self.after = key.filter(|key| key.starts_with(&prefix));
            match &self.after {
                Some(key) => {
                    rows.push(tables.indexed_row(keys::place(key).ok_or(StoreError::Damaged)?.1)?)
                }
                None => self.states = later,
            }
        }
        Ok(rows)
    }
}

impl Tables<'_> {
    /// Returns a page of jobs, and the last key that it has looked at unless there are no more.
    ///
    /// Serial keys have no index, because its scattered writes would slow every flood of serial jobs.
    pub(crate) fn list(&mut self, listing: &Listing) -> Result<(Vec<Row>, Option<Vec<u8>>)> {
        self.settle_all_but(0)?;
        let pattern = listing.pattern.as_ref();
        let selection = &listing.selection;

        let mut rows = Vec::new();
        let mut steps = 0;
        let states = JobState::ALL.into_iter();
        for state in states.filter(|state| listing.state.is_none_or(|only| only == *state)) {
            let with_state = |key: Vec<u8>| [vec![state as u8], key].concat();
            let prefix = with_state(keys::matching(&listing.scope, pattern));
            let mut after = listing.after.clone().max(prefix.clone());
            while let Some(key) = self.list_key_after(selection.parent, &after)?
                && key.starts_with(&prefix)
            {
                let (scope, topic, rest) = keys::parse(&key[1..]).ok_or(StoreError::Damaged)?;
                if pattern.is_none_or(|pattern| pattern.matches(&topic)) {
                    let (_, id) = keys::place(rest).ok_or(StoreError::Damaged)?;
                    rows.extend(
                        Some(self.indexed_row(id)?).filter(|row| selection.includes(&row.record)),
                    );
                    after = key;
                } else {
                    after = with_state(keys::after_topic(&scope, &topic));
                }
                steps += 1;
                if rows.len() >= listing.limit.min(PAGE_MAX) || steps >= STEPS_MAX {
                    return Ok((rows, Some(after)));
                }
            }
        }
        Ok((rows, None))
    }

    /// Returns the next key in the list of all jobs, or of those with this parent.
    fn list_key_after(&self, parent: Option<JobId>, after: &[u8]) -> Result<Option<Vec<u8>>> {
        let parent = parent.map(|id| id.0.to_be_bytes());
        let (table, prefix) = match &parent {
            Some(parent) => (&self.children, &parent[..]),
            None => (&self.list, &[][..]),
        };
        let after = [prefix, after].concat();
        let mut keys = table.range((Bound::Excluded(&*after), Bound::Unbounded))?;
        let next = keys.next().transpose()?;
        Ok(next.and_then(|(key, _)| Some(key.value().strip_prefix(prefix)?.to_vec())))
    }

    /// Returns the counts of the matching topics, and the first topic that is left out, if any.
    pub(crate) fn topics(
        &mut self,
        scope: &Scope,
        pattern: Option<&Pattern>,
    ) -> Result<(Vec<TopicRow>, Option<Topic>)> {
        self.settle_all_but(0)?;
        self.write_counts()?;
        let prefix = keys::matching(scope, pattern);
        let mut rows = Vec::new();
        for (steps, entry) in self.counts.range(&*prefix..)?.enumerate() {
            let (key, counts) = entry?;
            if !key.value().starts_with(&prefix) {
                break;
            }
            let (_, topic, owner) = keys::parse(key.value()).ok_or(StoreError::Damaged)?;
            if rows.len() >= 2 * PAGE_MAX || steps >= STEPS_MAX {
                return Ok((rows, Some(topic)));
            }
            if pattern.is_none_or(|pattern| pattern.matches(&topic)) {
                let owner = NodeId::parse(&String::from_utf8_lossy(owner));
                rows.push(TopicRow {
                    topic,
                    owner: owner.map_err(|_| StoreError::Damaged)?,
                    counts: read(counts.value())?,
                    workers: 0,
                });
            }
        }
        Ok((rows, None))
    }
}

/// A search of this many keys takes some milliseconds.
const STEPS_MAX: usize = 5_000;
