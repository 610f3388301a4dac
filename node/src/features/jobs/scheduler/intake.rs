//! Takes in submitted jobs, and confirms them once their copies are stored.
//!
//! A job with a key may exist on any node, so it is first *sought* on all connected ones. The later
//! jobs of its session wait behind it, which keeps their order. If two nodes seek the same key at the
//! same time, the one with the smaller name goes first.

use std::collections::BTreeSet;
use std::time::Duration;

use tidings_identity::NodeId;

use super::Step;
use super::state::intake::{Search, Submission};
use crate::features::jobs::id::JobId;
use crate::features::jobs::info::{JobReceipt, JobState};
use crate::features::jobs::protocol::Replication;
use crate::features::jobs::record::{Content, Record, Status};
use crate::features::jobs::store::error::Result;
use crate::features::jobs::store::summary::Row;

impl Step<'_> {
    pub(super) fn admit_submissions(&mut self, unix: Duration) -> Result<()> {
        while let Some(submission) = self.scheduler.intake.arrived.pop_front() {
            let keyed_id = submission.keyed_id;
            let lines = &mut self.scheduler.intake.lines;
            lines
                .entry(submission.session)
                .or_default()
                .push_back(submission);
            if let Some(id) = keyed_id {
                self.begin_search(id)?;
            }
        }
        let sessions: Vec<_> = self.scheduler.intake.lines.keys().copied().collect();
        let has_waiting_jobs = self.tables.summary.owned.of(JobState::Waiting) > 0;
        let limited_until = self
            .scheduler
            .pace
            .review(has_waiting_jobs && !self.scheduler.is_leaving, self.now);
        for session in sessions {
            let mut admitted = 0;
            while self.scheduler.pace.admits(admitted)
                && let Some(submission) = self.scheduler.intake.take_ready(session, self.now)
            {
                admitted += 1;
                self.scheduler.pace.count_admission();
                let keyed_id = submission.keyed_id;
                self.admit(submission, unix)?;
                if let Some(id) = keyed_id {
                    self.end_search(id)?;
                }
            }
        }
        self.scheduler
            .intake
            .lines
            .retain(|_, line| !line.is_empty());
        if let Some(until) = limited_until.filter(|_| !self.scheduler.intake.lines.is_empty()) {
            self.wake_at(until);
        }
        Ok(())
    }

    fn begin_search(&mut self, id: JobId) -> Result<()> {
        if let Some(search) = self.scheduler.intake.searches.get_mut(&id) {
            search.submissions += 1;
            return Ok(());
        }
        let is_known = self.tables.row(id)?.is_some();
        let peers = self
            .scheduler
            .peers
            .connected()
            .map(|(node, _)| node.clone());
        let awaited: BTreeSet<_> = peers
            .filter(|node| !is_known && *node != self.me.node)
            .collect();
        for node in &awaited {
            self.send(node, Replication::Seek(id));
        }
        let search = Search {
            awaited,
            until: self.now + PEER_WAIT,
            found: None,
            rivals: BTreeSet::new(),
            submissions: 1,
        };
        self.scheduler.intake.searches.insert(id, search);
        Ok(())
    }

    fn end_search(&mut self, id: JobId) -> Result<()> {
        let searches = &mut self.scheduler.intake.searches;
        let ended = searches.extract_if(id..=id, |_, search| {
            search.submissions -= 1;
            search.submissions == 0
        });
        for node in ended
            .flat_map(|(_, search)| search.rivals)
            .collect::<Vec<_>>()
        {
            self.answer_seeker(&node, id)?;
        }
        Ok(())
    }

    /// Repeats the questions that a restarted channel has lost.
    pub(super) fn seek_again(&mut self, node: &NodeId) {
        let searches = self.scheduler.intake.searches.iter();
        let open = searches.filter(|(_, search)| search.awaited.contains(node));
        for id in open.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.send(node, Replication::Seek(id));
        }
    }

    pub(super) fn answer_seeker(&mut self, node: &NodeId, id: JobId) -> Result<()> {
        let row = self.tables.row(id)?;
        let found = row.map(|row| self.receipt(&row, true)).transpose()?;
        let search = self.scheduler.intake.searches.get_mut(&id);
        if let Some(search) = search.filter(|_| found.is_none()) {
            if self.me.node < *node {
                search.rivals.insert(node.clone());
                return Ok(());
            }
            // The other node goes first, so its earlier answer may no longer hold.
            if search.awaited.insert(node.clone()) {
                self.send(node, Replication::Seek(id));
            }
        }
        self.send(node, Replication::Sought(id, found));
        Ok(())
    }

    fn admit(&mut self, submission: Submission, unix: Duration) -> Result<()> {
        let Submission {
            keyed_id,
            spec,
            task,
            reply,
            ..
        } = submission;
        let order = (unix.as_micros() as u64).max(self.tables.summary.last_order + 1);
        let id = keyed_id.unwrap_or_else(|| JobId::in_order(order));
        let intake = &mut self.scheduler.intake;
        let found = intake.searches.get(&id).and_then(|search| search.found);
        if let Some(receipt) = found {
            self.effects.receipts.push((reply, Ok(receipt)));
            return Ok(());
        }
        // From here on the intake has the reply, so that it gets the error if the store fails.
        let is_unconfirmed = intake.unconfirmed.contains_key(&id);
        intake
            .unconfirmed
            .entry(id)
            .or_default()
            .push((reply, true));
        if is_unconfirmed {
            return Ok(());
        }
        if keyed_id.is_some() && self.tables.row(id)?.is_some() {
            return self.answer_submitter(id, true);
        }
        let record = Record {
            id,
            spec: spec.into(),
            status: Status::new(self.me.clone(), order),
        };
        let content = Content::Task(task);
        let refusal = match self.check_topics(&record.spec.scope, &record.spec.topic) {
            None => self.make_room(Row::bytes_with(&record, content.bytes()))?,
            refusal => refusal,
        };
        let intake = &mut self.scheduler.intake;
        let replies = intake.unconfirmed.remove(&id).into_iter().flatten();
        if let Some(refusal) = refusal {
            self.stats.refused += 1;
            let refused = replies.map(|(reply, _)| (reply, Err(refusal.clone())));
            self.effects.receipts.extend(refused);
            return Ok(());
        }
        intake
            .unconfirmed
            .insert(id, replies.map(|(reply, _)| (reply, false)).collect());
        intake.deadlines.push_back((self.now + PEER_WAIT, id));
        self.tables.summary.last_order = order;
        self.stats.submitted += 1;
        self.effects
            .admitted
            .extend(keyed_id.is_none().then_some(id));
        let mut row = Row::new(record, true);
        self.requeue(&mut row, 0);
        self.add_missing_holder(&mut row);
        self.tables.write_content(&mut row, content)?;
        // With a connected holder, the receipt waits for its answer.
        if self.decide(None, row)?.record.status.holders.len() == 1 {
            self.scheduler.intake.check_receipt(id);
        }
        Ok(())
    }

    /// Sends the receipts for the jobs of earlier steps at once. These jobs are committed, and their
    /// submitters can send more while this step goes on.
    pub(super) fn confirm_earlier_jobs(&mut self) -> Result<()> {
        self.answer_submitters()?;
        for (reply, receipt) in self.effects.receipts.drain(..) {
            // The submitter may have stopped waiting.
            let _ = reply.sender.send(receipt);
        }
        Ok(())
    }

    /// Confirms the jobs that have their copies, or will not get them soon.
    pub(super) fn answer_submitters(&mut self) -> Result<()> {
        for id in std::mem::take(&mut self.scheduler.intake.to_check) {
            self.answer_submitter(id, self.scheduler.is_leaving)?;
        }
        while let Some(&(deadline, id)) = self.scheduler.intake.deadlines.front() {
            let is_waiting = self.scheduler.intake.unconfirmed.contains_key(&id);
            if is_waiting && deadline > self.now {
                break;
            }
            self.scheduler.intake.deadlines.pop_front();
            if is_waiting {
                self.answer_submitter(id, true)?;
            }
        }
        Ok(())
    }

    fn answer_submitter(&mut self, id: JobId, is_overdue: bool) -> Result<()> {
        let receipt = match self.tables.row(id)? {
            Some(row) => {
                let receipt = self.receipt(&row, false)?;
                let lacks_copy = receipt.copies < row.record.spec.copies.into();
                if lacks_copy && !is_overdue && self.expects_copy(&row)? {
                    return Ok(());
                }
                receipt
            }
            // The job has ended and is forgotten already.
            None => JobReceipt {
                id,
                copies: 1,
                copies_on_disk: self.me.is_on_disk.into(),
                is_duplicate: false,
            },
        };
        let replies = self.scheduler.intake.unconfirmed.remove(&id);
        for (reply, is_duplicate) in replies.into_iter().flatten() {
            let receipt = JobReceipt {
                is_duplicate,
                ..receipt
            };
            self.effects.receipts.push((reply, Ok(receipt)));
        }
        Ok(())
    }

    /// Whether a second copy is under way. A submitter waits, so a holder that has gone down is not
    /// given the hold to come back.
    fn expects_copy(&mut self, old: &Row) -> Result<bool> {
        let peers = &self.scheduler.peers;
        let holders = &old.record.status.holders;
        let mut others = holders.iter().filter(|holder| **holder != self.me);
        if others.any(|holder| peers.store_of(&holder.node) == Some(holder.store)) {
            return Ok(true);
        }
        let Some(holder) = peers.choose(holders, self.now).filter(|_| old.is_owned) else {
            return Ok(peers.awaits_greeting(self.now));
        };
        let mut new = old.clone();
        self.add_holder(&mut new.record.status, holder);
        self.decide(Some(old), new).map(|_| true)
    }

    fn receipt(&self, row: &Row, is_duplicate: bool) -> Result<JobReceipt> {
        let mut receipt = JobReceipt {
            id: row.record.id,
            copies: 1,
            copies_on_disk: self.me.is_on_disk.into(),
            is_duplicate,
        };
        for holder in &row.record.status.holders {
            let is_other = *holder != self.me && !self.is_gone(holder);
            if is_other && self.tables.owed(holder.store, receipt.id)? != Some(true) {
                receipt.copies += 1;
                receipt.copies_on_disk += usize::from(holder.is_on_disk);
            }
        }
        Ok(receipt)
    }
}

/// How long a submission waits for a peer: for its answer about a key, and again for its copy.
const PEER_WAIT: Duration = Duration::from_secs(4);
