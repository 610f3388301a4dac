//! Sends each change of a job to its other holders, until they have confirmed it.
//!
//! The store records which jobs are *owed* to which holder, so nothing is forgotten in a restart or
//! an outage. Only the newest record of a job is sent, however often it has changed meanwhile.

use std::time::Duration;

use tidings_identity::NodeId;

use super::Step;
use super::state::outbox::{Outbox, Sent};
use crate::features::jobs::id::JobId;
use crate::features::jobs::info::JobState;
use crate::features::jobs::protocol::{Copied, JobCopy, JobMessage, Replication};
use crate::features::jobs::record::{Content, Holder};
use crate::features::jobs::store::error::Result;

impl Step<'_> {
    /// Records that a holder has to hear of a job's present record.
    pub(super) fn owe(&mut self, holder: &Holder, id: JobId, lacks_content: bool) -> Result<()> {
        if holder.node == self.me.node {
            return Ok(());
        }
        if lacks_content || self.tables.owed(holder.store, id)?.is_none() {
            self.tables
                .set_owed(holder.store, id, Some(lacks_content))?;
        }
        let due = (self.defers_copies && !lacks_content).then(|| self.now + DEFERRAL);
        match (self.outbox(&holder.node, holder.store), due) {
            (Some(outbox), Some(due)) => outbox.defer(id, due),
            (Some(outbox), None) => outbox.add(id),
            (None, _) => {}
        }
        Ok(())
    }

    pub(super) fn outbox(&mut self, node: &NodeId, store: u64) -> Option<&mut Outbox> {
        let peer = self.scheduler.peers.get_mut(node)?;
        (peer.store() == Some(store)).then_some(&mut peer.outbox)
    }

    /// Ends the wait of the deferred copies that are due, or that somebody is waiting for.
    fn end_deferrals(&mut self) {
        let scheduler = &mut *self.scheduler;
        let is_urgent = scheduler.is_leaving || scheduler.catching_up.is_waiting();
        let next = scheduler.peers.connected_mut().filter_map(|(_, peer)| {
            let is_urgent = is_urgent || peer.awaits_catching_up;
            let until = if is_urgent {
                self.now + DEFERRAL
            } else {
                self.now
            };
            peer.outbox.end_deferrals(until)
        });
        if let Some(next) = next.min() {
            self.wake_at(next);
        }
    }

    pub(super) fn send_copies(&mut self) -> Result<()> {
        self.end_deferrals();
        let peers = self.scheduler.peers.connected();
        let busy = peers.filter(|(_, peer)| !peer.outbox.has_sent_all());
        let busy = busy.filter_map(|(node, peer)| Some((node.clone(), peer.store()?)));
        for (node, store) in busy.collect::<Vec<_>>() {
            while let Some(id) = self.next_to_send(&node, store)? {
                self.send_copy(&node, store, id)?;
            }
            self.seal_copies(&node);
            self.send_early_copies(&node);
        }
        let mut peers = self.scheduler.peers.connected();
        self.effects.is_replicated = peers.all(|(_, peer)| peer.outbox.sent.is_empty());
        Ok(())
    }

    fn next_to_send(&mut self, node: &NodeId, store: u64) -> Result<Option<JobId>> {
        let Some(peer) = self.scheduler.peers.get_mut(node) else {
            return Ok(None);
        };
        let outbox = &mut peer.outbox;
        if outbox.sent_bytes < WINDOW_BYTES
            && let Some(id) = outbox.fresh.pop_first()
        {
            return Ok(Some(id));
        }
        // The backlog leaves most of the window to new jobs.
        while let Some(from) = outbox
            .backlog
            .filter(|_| outbox.sent_bytes < WINDOW_BYTES / 4)
        {
            let next = self.tables.next_owed(store, from)?;
            outbox.backlog = next.and_then(|id| id.0.checked_add(1));
            if next.is_some_and(|id| !outbox.sent.contains_key(&id)) {
                return Ok(next);
            }
        }
        Ok(None)
    }

    fn send_copy(&mut self, node: &NodeId, store: u64, id: JobId) -> Result<()> {
        let Some(lacks_content) = self.tables.owed(store, id)? else {
            return Ok(());
        };
        let record = self.tables.indexed_row(id)?.record;
        let has_content = lacks_content || record.status.state == JobState::Done;
        let content = has_content.then(|| self.tables.content(id)).transpose()?;
        let sent = Sent {
            bytes: content.as_ref().map_or(0, Content::bytes) + COPY_BYTES,
            has_content,
            is_outdated: false,
        };
        if let Some(outbox) = self.outbox(node, store) {
            outbox.sent_bytes += sent.bytes;
            outbox.sent.insert(id, sent);
        }
        let copy = JobCopy {
            record,
            content,
            commit: self.tables.summary.commit(self.must_commit),
        };
        self.send(node, Replication::Copy(Box::new(copy)));
        Ok(())
    }

    /// Signs the tasks that were submitted on this node, among the copies of this step for a peer.
    fn seal_copies(&mut self, node: &NodeId) {
        let messages = self.effects.messages.get_mut(node).into_iter().flatten();
        let tasks = messages.filter_map(|message| {
            let JobMessage::Replication(Replication::Copy(copy)) = message else {
                return None;
            };
            let JobCopy {
                record, content, ..
            } = &mut **copy;
            match content {
                Some(Content::Task(task)) if record.spec.is_from(&self.me.node) => {
                    Some((record.id, &*record.spec, task))
                }
                _ => None,
            }
        });
        self.sealer.sign(&mut tasks.collect::<Vec<_>>());
    }

    /// Handles a holder's answer to a copy.
    pub(super) fn confirm_copy(
        &mut self,
        holder: &Holder,
        id: JobId,
        copied: Copied,
    ) -> Result<()> {
        let Some(outbox) = self.outbox(&holder.node, holder.store) else {
            return Ok(());
        };
        let Some(sent) = outbox.sent.remove(&id) else {
            return Ok(());
        };
        outbox.sent_bytes -= sent.bytes;
        if self.tables.owed(holder.store, id)?.is_none() {
            return Ok(());
        }
        // If a crash undoes this, the copy is only sent again.
        self.scheduler
            .commit_by
            .get_or_insert(self.now + COMMIT_DELAY);
        self.scheduler.intake.check_receipt(id);
        match copied {
            Copied::Stored => {
                self.tables.set_owed(holder.store, id, None)?;
                match sent.is_outdated {
                    true => self.owe(holder, id, false),
                    false => Ok(()),
                }
            }
            Copied::Refused => {
                let row = self.tables.indexed_row(id)?;
                match row.record.status.owner == *holder {
                    true => self.write(Some(&row), None),
                    false => self.replace_holder(holder, id),
                }
            }
            Copied::LacksContent if !sent.has_content => self.owe(holder, id, true),
            Copied::LacksContent | Copied::NoRoom => self.replace_holder(holder, id),
        }
    }
}

const WINDOW_BYTES: usize = 4 << 20;
/// The bytes that a copy counts for in the window, besides its content.
const COPY_BYTES: usize = 1_024;
const DEFERRAL: Duration = Duration::from_millis(50);
const COMMIT_DELAY: Duration = Duration::from_secs(1);
