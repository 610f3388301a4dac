//! The submissions that have no receipt yet.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use tidings_identity::NodeId;
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tokio::time::Instant;

use crate::features::jobs::error::JobError;
use crate::features::jobs::id::JobId;
use crate::features::jobs::info::JobReceipt;
use crate::features::jobs::record::{Spec, Task};

/// A job on its way from a session to the store.
#[derive(Debug)]
pub(crate) struct Submission {
    pub(crate) session: u64,
    /// The id that follows from its key, if it has one.
    pub(crate) keyed_id: Option<JobId>,
    pub(crate) spec: Spec,
    pub(crate) task: Task,
    pub(crate) reply: Reply,
}

/// The submitter's wait for a receipt.
#[derive(Debug)]
pub(crate) struct Reply {
    pub(crate) sender: oneshot::Sender<Result<JobReceipt, JobError>>,
    /// Its part of the room for unconfirmed submissions, which bounds everything in [`Intake`].
    pub(crate) _room: OwnedSemaphorePermit,
}

#[derive(Default)]
pub(crate) struct Intake {
    pub(crate) arrived: VecDeque<Submission>,
    /// The submissions that wait for a search, or behind one, by session.
    pub(crate) lines: BTreeMap<u64, VecDeque<Submission>>,
    pub(crate) searches: BTreeMap<JobId, Search>,
    /// The submitters of stored jobs that wait for a copy, and whether they repeated a key.
    pub(crate) unconfirmed: BTreeMap<JobId, Vec<(Reply, bool)>>,
    pub(crate) deadlines: VecDeque<(Instant, JobId)>,
    /// The unconfirmed jobs for which something has changed.
    pub(crate) to_check: BTreeSet<JobId>,
}

pub(crate) struct Search {
    pub(crate) awaited: BTreeSet<NodeId>,
    pub(crate) until: Instant,
    pub(crate) found: Option<JobReceipt>,
    /// The nodes that seek the same job, and get their answer when this search is over.
    pub(crate) rivals: BTreeSet<NodeId>,
    pub(crate) submissions: usize,
}

impl Intake {
    pub(crate) fn add(&mut self, submission: Submission) {
        self.arrived.push_back(submission);
    }

    pub(crate) fn sought(&mut self, node: &NodeId, id: JobId, found: Option<JobReceipt>) {
        if let Some(search) = self.searches.get_mut(&id) {
            search.awaited.remove(node);
            search.found = search
                .found
                .or(found.map(|found| JobReceipt { id, ..found }));
        }
    }

    pub(crate) fn stop_waiting_for(&mut self, node: &NodeId) {
        for search in self.searches.values_mut() {
            search.awaited.remove(node);
        }
        self.check_all_receipts();
    }

    pub(crate) fn check_receipt(&mut self, id: JobId) {
        if self.unconfirmed.contains_key(&id) {
            self.to_check.insert(id);
        }
    }

    pub(crate) fn check_all_receipts(&mut self) {
        self.to_check.extend(self.unconfirmed.keys());
    }

    pub(crate) fn into_replies(self) -> Vec<Reply> {
        let waiting = self
            .arrived
            .into_iter()
            .chain(self.lines.into_values().flatten());
        let unconfirmed = self.unconfirmed.into_values().flatten();
        let replies = waiting.map(|submission| submission.reply);
        replies.chain(unconfirmed.map(|(reply, _)| reply)).collect()
    }

    /// Takes the first submission of a session, unless it still waits for its search.
    pub(crate) fn take_ready(&mut self, session: u64, now: Instant) -> Option<Submission> {
        let line = self.lines.get_mut(&session)?;
        let search = line.front()?.keyed_id.and_then(|id| self.searches.get(&id));
        let is_over = |search: &Search| {
            search.awaited.is_empty() || search.found.is_some() || search.until <= now
        };
        line.pop_front_if(|_| search.is_none_or(is_over))
    }
}
