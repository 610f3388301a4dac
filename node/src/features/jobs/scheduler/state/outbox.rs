use std::collections::{BTreeMap, BTreeSet, VecDeque};

use tokio::time::Instant;

use crate::features::jobs::id::JobId;
use crate::features::jobs::record::Commit;

/// The progress of sending to one connected holder.
pub(crate) struct Outbox {
    /// Jobs that have changed since the channel started. They go before the backlog, so that a
    /// submitter does not wait for it. Beyond [`FRESH_MAX`], jobs join the backlog.
    pub(crate) fresh: BTreeSet<JobId>,
    /// Changed jobs that become fresh at these times, if they are still owed then.
    deferred: VecDeque<(Instant, JobId)>,
    /// The id at which the search for other owed jobs goes on; none once it is complete.
    pub(crate) backlog: Option<u128>,
    /// The unconfirmed copies, up to a window of 4 MiB.
    pub(crate) sent: BTreeMap<JobId, Sent>,
    pub(crate) sent_bytes: usize,
    /// Jobs that are owed only because their owner may not have committed them, up to [`FRESH_MAX`].
    /// Further ones stay owed, and are sent when the channel restarts.
    doubtful: BTreeSet<JobId>,
    /// The owner's last commit before it admitted them.
    doubtful_after: u64,
}

pub(crate) struct Sent {
    pub(crate) bytes: usize,
    pub(crate) has_content: bool,
    /// Whether the job has changed since.
    pub(crate) is_outdated: bool,
}

impl Default for Outbox {
    fn default() -> Self {
        Self {
            fresh: BTreeSet::new(),
            deferred: VecDeque::new(),
            backlog: Some(0),
            sent: BTreeMap::new(),
            sent_bytes: 0,
            doubtful: BTreeSet::new(),
            doubtful_after: 0,
        }
    }
}

impl Outbox {
    /// Whether every change is on its way, or will follow a copy that is.
    pub(crate) fn has_sent_all(&self) -> bool {
        self.fresh.is_empty() && self.backlog.is_none()
    }

    /// Like [`add`](Self::add), but lets the copy wait until `due`.
    pub(crate) fn defer(&mut self, id: JobId, due: Instant) {
        if self.sent.contains_key(&id) || self.deferred.len() >= FRESH_MAX {
            return self.add(id);
        }
        self.doubtful.remove(&id);
        self.deferred.push_back((due, id));
    }

    /// Adds the deferred jobs that are due by this time. Returns when the next one is due.
    pub(crate) fn end_deferrals(&mut self, until: Instant) -> Option<Instant> {
        while let Some((_, id)) = self.deferred.pop_front_if(|(due, _)| *due <= until) {
            // A copy that is under way was made after the deferred change.
            if !self.sent.contains_key(&id) {
                self.add(id);
            }
        }
        self.deferred.front().map(|(due, _)| *due)
    }

    pub(crate) fn add_doubtful(&mut self, id: JobId, after: Commit) {
        if self.doubtful.len() < FRESH_MAX && !self.fresh.contains(&id) {
            self.doubtful.insert(id);
            self.doubtful_after = after.number;
        }
    }

    /// Returns the doubtful jobs if this commit of their owner has stored them.
    pub(crate) fn take_committed(&mut self, commit: Commit) -> BTreeSet<JobId> {
        match commit.number > self.doubtful_after {
            true => std::mem::take(&mut self.doubtful),
            false => BTreeSet::new(),
        }
    }

    pub(crate) fn add(&mut self, id: JobId) {
        self.doubtful.remove(&id);
        if let Some(sent) = self.sent.get_mut(&id) {
            sent.is_outdated = true;
        } else if self.fresh.len() < FRESH_MAX {
            self.fresh.insert(id);
        } else {
            self.backlog = Some(self.backlog.map_or(id.0, |next| next.min(id.0)));
        }
    }
}

const FRESH_MAX: usize = 65_536;
