//! Lets the owner and the holder of a new job sync it at the same time.
//!
//! The copy of a new job leaves before its owner commits, and is the only message that does. So a crash
//! may leave the holder with a job that its owner does not know. The holder therefore records the job as
//! owed to the owner, until the owner names a later commit. If the channel restarts first, the holder
//! sends the job back with everything else that it owes, and the owner takes it. If the owner has
//! refused the job because the commit failed, it tells the holder to forget the job instead.
//!
//! The copy of a job with a key waits for the commit, because the holder could confirm that key.

use tidings_identity::NodeId;

use super::Step;
use crate::features::jobs::id::JobId;
use crate::features::jobs::protocol::{JobMessage, Replication};
use crate::features::jobs::record::{Commit, Holder};
use crate::features::jobs::store::error::Result;

impl Step<'_> {
    /// Sends a peer the copies of the jobs without a key that this step has admitted.
    pub(super) fn send_early_copies(&mut self, node: &NodeId) {
        let Some(messages) = self.effects.messages.get_mut(node) else {
            return;
        };
        let is_greeting = |message: &JobMessage| {
            matches!(message, JobMessage::Replication(Replication::Hello(_)))
        };
        // A commit to a full disk may well fail, and a job that is refused should not run.
        if self.scheduler.full_disk_bytes.is_some() || messages.iter().any(is_greeting) {
            return;
        }
        let mut early = Vec::new();
        for message in std::mem::take(messages) {
            match message {
                JobMessage::Replication(Replication::Copy(mut copy))
                    if self.effects.admitted.contains(&copy.record.id) =>
                {
                    copy.commit = self.tables.summary.commit(false);
                    early.push(Replication::EarlyCopy(copy).into());
                }
                other => messages.push(other),
            }
        }
        if !early.is_empty() {
            (self.send_now)(node, early);
        }
    }

    /// Records that the owner of a job may have lost it, unless it makes a commit after this one.
    pub(super) fn doubt(&mut self, owner: &Holder, id: JobId, commit: Commit) -> Result<()> {
        if let Some(outbox) = self.outbox(&owner.node, owner.store) {
            outbox.add_doubtful(id, commit);
        }
        self.tables.set_owed(owner.store, id, Some(true))
    }

    /// Ends the doubts about the jobs that a store had admitted before it made this commit.
    pub(super) fn end_doubts(&mut self, owner: &Holder, commit: Commit) -> Result<()> {
        let outbox = self.outbox(&owner.node, owner.store);
        let committed = outbox.map(|outbox| outbox.take_committed(commit));
        for id in committed.into_iter().flatten() {
            self.tables.set_owed(owner.store, id, None)?;
        }
        Ok(())
    }
}
