//! The jobs that have changed just now.
//!
//! Most jobs change several times within milliseconds, and then never again. Keeping all indexes
//! current would cost most of a node's time, and make each sync write many pages. So a job that changes
//! leaves the indexes, and lives in memory and in the [journal](super::journal). It *settles* back into the other
//! tables once it has been quiet for a moment, or when a search needs complete indexes.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use serde::{Deserialize, Serialize};

use super::keys;
use super::summary::Row;
use crate::core::routing::routes::hasher;
use crate::features::jobs::id::JobId;
use crate::features::jobs::record::Content;

/// Up to [`RECENT_MAX`] jobs after each step. Further ones settle at once.
pub(super) struct Recent {
    pub(super) jobs: HashMap<JobId, Box<RecentJob>, ahash::RandomState>,
    /// The keys that the queued ones among them would have in the queue.
    pub(super) queue: BTreeSet<Vec<u8>>,
    /// The jobs that have changed or left since the journal was last written. Some may repeat.
    pub(super) changed: Vec<JobId>,
    /// The jobs that have probably changed for the last time: they have ended, and all holders know it.
    pub(super) finished: Vec<JobId>,
    /// The key of the journal's next row.
    pub(super) next_key: u128,
}

#[derive(Default, Serialize, Deserialize)]
pub(super) struct RecentJob {
    /// None only while a new job is being stored.
    pub(super) row: Option<Row>,
    /// A new content of up to [`CONTENT_BYTES_MAX`]. Any other is in the table of contents.
    pub(super) content: Option<Content>,
    /// The job's entries of the outbox.
    pub(super) owed: BTreeMap<u64, bool>,
    /// Whether the table of contents still has the content that `content` replaces.
    #[serde(skip)]
    pub(super) has_old_content: bool,
    /// Whether it has not changed since the last look for quiet jobs.
    #[serde(skip)]
    pub(super) is_quiet: bool,
    /// Whether the journal lacks its present form. Otherwise the row with this `key` has it.
    #[serde(skip)]
    pub(super) is_changed: bool,
    #[serde(skip)]
    pub(super) key: u128,
}

impl Recent {
    pub(super) fn add(&mut self, id: JobId, job: RecentJob) {
        self.queue.extend(job.row.as_ref().and_then(keys::queued));
        self.jobs.insert(id, Box::new(job));
    }

    pub(super) fn remove(&mut self, id: JobId) -> Option<Box<RecentJob>> {
        let job = self.jobs.remove(&id)?;
        if !job.is_changed {
            self.changed.push(id);
        }
        if let Some(key) = job.row.as_ref().and_then(keys::queued) {
            self.queue.remove(&key);
        }
        Some(job)
    }
}

impl Default for Recent {
    fn default() -> Self {
        Self {
            jobs: HashMap::with_hasher(hasher()),
            queue: BTreeSet::new(),
            changed: Vec::new(),
            finished: Vec::new(),
            next_key: 0,
        }
    }
}

impl RecentJob {
    pub(super) fn is_finished(&self) -> bool {
        let has_ended = |row: &Row| row.record.status.state.has_ended();
        self.owed.is_empty() && self.row.as_ref().is_some_and(has_ended)
    }
}

pub(super) const RECENT_MAX: usize = 8_192;
pub(super) const CONTENT_BYTES_MAX: usize = 512;
