use std::collections::{BTreeMap, BTreeSet};

use crate::features::jobs::id::JobId;

/// The progress of sending to one connected holder.
pub(crate) struct Outbox {
    /// Jobs that have changed since the channel started. They go before the backlog, so that a
    /// submitter does not wait for it. Beyond [`FRESH_MAX`], jobs join the backlog.
    pub(crate) fresh: BTreeSet<JobId>,
    /// The id at which the search for other owed jobs goes on; none once it is complete.
    pub(crate) backlog: Option<u128>,
    /// The unconfirmed copies, up to a window of 4 MiB.
    pub(crate) sent: BTreeMap<JobId, Sent>,
    pub(crate) sent_bytes: usize,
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
            backlog: Some(0),
            sent: BTreeMap::new(),
            sent_bytes: 0,
        }
    }
}

impl Outbox {
    /// Whether every change is on its way, or will follow a copy that is.
    pub(crate) fn has_sent_all(&self) -> bool {
        self.fresh.is_empty() && self.backlog.is_none()
    }

    pub(crate) fn add(&mut self, id: JobId) {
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
