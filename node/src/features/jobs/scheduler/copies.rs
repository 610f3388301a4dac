//! Receives the messages of other schedulers, and merges their records with those of this store.

use tidings_identity::NodeId;
use tracing::warn;

use super::Step;
use crate::features::jobs::info::JobState;
use crate::features::jobs::protocol::{Copied, Greeting, JobCopy, Replication};
use crate::features::jobs::record::{Commit, Content, HOLDERS_MAX, Holder, Record};
use crate::features::jobs::store::error::Result;
use crate::features::jobs::store::summary::Row;

impl Step<'_> {
    pub(super) fn connect_peer(&mut self, node: &NodeId) {
        let peers = &mut self.scheduler.peers;
        let was_gone = peers.is_gone(node, self.now);
        let was_alone = peers.connected().all(|(node, _)| *node == self.me.node);
        peers.connect(node, &self.me.node, self.now);
        if *node == self.me.node {
            return;
        }
        self.greet_peers();
        if was_alone {
            self.scheduler.catching_up.rejoin(self.now);
        }
        self.scheduler.catching_up.ask_again(node);
        if was_gone {
            self.send(node, Replication::WasGone);
            self.catch_up();
        }
    }

    /// Describes this store to each peer that does not have the present description.
    pub(super) fn greet_peers(&mut self) {
        let greeting = Greeting {
            store: self.me.store,
            is_on_disk: self.me.is_on_disk,
            takes_copies: self.takes_copies(),
        };
        for (node, peer) in self.scheduler.peers.connected_mut() {
            let told = peer.greeted_with.replace(greeting);
            if *node != self.me.node
                && told.is_none_or(|told| told.takes_copies != greeting.takes_copies)
            {
                let messages = self.effects.messages.entry(node.clone()).or_default();
                messages.push(Replication::Hello(Some(greeting)).into());
            }
        }
    }

    pub(super) fn replicate(&mut self, node: &NodeId, message: Replication) -> Result<()> {
        let Some(peer) = self.scheduler.peers.get_mut(node) else {
            return Ok(());
        };
        match (message, peer.holder(node)) {
            (Replication::Hello(greeting), _) => {
                peer.has_greeted = true;
                peer.set_store(greeting, self.now);
                let holder = peer.holder(node);
                let shared = holder.and_then(|holder| self.tables.summary.holders.get(&holder));
                if let Some(commit) = shared.and_then(|shared| shared.commit) {
                    self.send(node, Replication::Knows(commit));
                }
                self.scheduler.intake.check_all_receipts();
            }
            (Replication::Knows(commit), _) if self.tables.summary.has_made(commit) => {}
            (Replication::Knows(_), _) => {
                warn!(peer = %node, "the store of jobs is older than a peer knows it; repairing it");
                self.tables.summary.become_another(&self.me.node);
                self.must_commit = true;
                self.effects.restarts_channels = true;
            }
            (Replication::WasGone, _) => self.catch_up(),
            (Replication::CatchUp, _) => peer.awaits_catching_up = true,
            (Replication::CaughtUp, _) => self.scheduler.catching_up.finish(node),
            (Replication::Seek(id), _) => self.answer_seeker(node, id)?,
            (Replication::Sought(id, found), _) => self.scheduler.intake.sought(node, id, found),
            (Replication::Copied(id, copied, commit), Some(holder)) => {
                self.end_doubts(&holder, commit)?;
                self.record_commit(&holder, commit);
                self.confirm_copy(&holder, id, copied)?;
            }
            (Replication::Copy(copy), Some(holder)) => _ = self.answer_copy(&holder, *copy)?,
            (Replication::EarlyCopy(copy), Some(owner)) => {
                let (id, commit) = (copy.record.id, copy.commit);
                if let Copied::Stored = self.answer_copy(&owner, *copy)? {
                    self.doubt(&owner, id, commit)?;
                }
            }
            // A node greets before it sends these.
            (Replication::Copy(_) | Replication::EarlyCopy(_) | Replication::Copied(..), None) => {}
        }
        Ok(())
    }

    fn answer_copy(&mut self, from: &Holder, copy: JobCopy) -> Result<Copied> {
        let (id, their_commit) = (copy.record.id, copy.commit);
        self.end_doubts(from, their_commit)?;
        let copied = self.store_copy(from, copy)?;
        self.record_commit(from, their_commit);
        let commit = self.tables.summary.commit(self.must_commit);
        self.send(&from.node, Replication::Copied(id, copied, commit));
        Ok(copied)
    }

    fn record_commit(&mut self, holder: &Holder, commit: Commit) {
        if let Some(shared) = self.tables.summary.holders.get_mut(holder) {
            shared.commit = shared.commit.max(Some(commit));
        }
    }

    fn store_copy(&mut self, from: &Holder, copy: JobCopy) -> Result<Copied> {
        let JobCopy {
            mut record,
            content,
            ..
        } = copy;
        let is_done = record.status.state == JobState::Done;
        let content = content.filter(|content| is_done == matches!(content, Content::Result(_)));
        let known = &self.tables.summary.holders;
        let adds_too_many = known.len() >= KNOWN_HOLDERS_MAX
            && record
                .status
                .holders
                .iter()
                .any(|holder| !known.contains_key(holder));
        if !record.is_bounded() || adds_too_many || is_done && content.is_none() {
            return Ok(Copied::NoRoom);
        }
        if let Some(old) = self.tables.row(record.id)? {
            return self.merge(from, &old, record, content.filter(|_| is_done));
        }
        if self.scheduler.refused.contains(&record.id) {
            return Ok(Copied::Refused);
        }
        let Some(content) = content else {
            return Ok(Copied::LacksContent);
        };
        if !self.has_room_for_copy(Row::bytes_with(&record, content.bytes()))? {
            // The peer no longer counts on this node, so it has to hear when there is room again.
            let peer = self.scheduler.peers.get_mut(&from.node);
            if let Some(told) = peer.and_then(|peer| peer.greeted_with.as_mut()) {
                told.takes_copies = false;
            }
            return Ok(Copied::NoRoom);
        }
        if let Content::Task(task) = &content {
            self.sealer
                .verify(&from.node, record.id, &mut record.spec, task);
        }
        let is_owned = record.status.owner == self.me;
        let mut row = Row::new(record, is_owned);
        self.tables.write_content(&mut row, content)?;
        let row = self.save(None, row)?;
        self.review(&row)?;
        Ok(Copied::Stored)
    }

    /// Keeps the status that outranks the other, and the holders of both.
    fn merge(
        &mut self,
        from: &Holder,
        old: &Row,
        theirs: Record,
        result: Option<Content>,
    ) -> Result<Copied> {
        let id = theirs.id;
        let (ours, theirs) = (&old.record.status, theirs.status);
        let mut new = old.clone();
        let is_outranked = theirs.outranks(ours);
        // The other node took over without knowing of a later attempt here, which must not be wasted.
        let takes_back = is_outranked && old.is_owned && ours.is_ahead_of(&theirs);
        if takes_back {
            new.record.status.term = theirs.term.saturating_add(1);
        } else if is_outranked {
            new.is_owned = theirs.owner == self.me;
            new.record.status = theirs.clone();
            if let Some(result) = result {
                self.tables.write_content(&mut new, result)?;
            }
        }
        let holders = &mut new.record.status.holders;
        // An owner that has dropped a holder must not get it back from the others.
        let is_update = is_outranked && (&ours.owner, ours.term) == (from, theirs.term);
        for holder in ours
            .holders
            .iter()
            .chain(&theirs.holders)
            .filter(|_| !is_update)
        {
            if holders.len() < HOLDERS_MAX && !holders.contains(holder) && !self.is_replaced(holder)
            {
                holders.push(holder.clone());
            }
        }
        let status = &new.record.status;
        if ours.outranks(&theirs) && status.holders.contains(from) {
            self.owe(from, id, false)?;
        }
        if new == *old {
            return Ok(Copied::Stored);
        }
        // The owner keeps all holders current, so it has to know them.
        let knows_more = status.holders.len() > theirs.holders.len();
        if !new.is_owned && knows_more && status.holders.contains(&status.owner) {
            self.owe(&status.owner, id, false)?;
        }
        let row = match new.is_owned {
            true => self.decide(Some(old), new)?,
            false => self.save(Some(old), new)?,
        };
        self.review(&row)?;
        Ok(Copied::Stored)
    }
}

/// The most holders that all records of a store may name. Every commit writes their list.
const KNOWN_HOLDERS_MAX: usize = 4_096;
