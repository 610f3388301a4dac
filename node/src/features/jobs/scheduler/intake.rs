//! Accepts submitted jobs, and confirms them once their copies are stored.

mod key_search;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use tidings_bounds::accounts::Account;
use tidings_identity::NodeId;
use tokio::time::Instant;

use self::key_search::{Findings, KeySearches, PEER_WAIT, Step, receipt};

use super::dispatch::Dispatch;
use super::ledger::{Ledger, Origin};
use super::retention::limits::{self, Limits};
use super::schedules;
use super::serial::KEYS_MAX;
use super::step::{Phase, Reply, Submission};
use crate::features::jobs::error::JobError;
use crate::features::jobs::id::JobId;
use crate::features::jobs::info::JobReceipt;
use crate::features::jobs::placement::Event;
use crate::features::jobs::protocol::{NewJob, Replication};
use crate::features::jobs::record::{Content, Record, Tombstone};
use crate::features::jobs::status::Status;
use crate::features::jobs::store::error::Result;
use crate::features::jobs::store::summary::Row;

/// The submissions that have no receipt yet. The room in their [replies](Reply) bounds them.
#[derive(Default)]
pub(super) struct Intake {
    /// The submissions of each session that are not stored yet, each with the step of its arrival. Those behind
    /// a search for a key wait too, which keeps their order.
    lines: BTreeMap<u64, VecDeque<(Submission, Step)>>,
    searches: KeySearches,
    /// The submitters of stored jobs that wait for a copy, and whether they repeated a key.
    unconfirmed: BTreeMap<JobId, Vec<(Reply, bool)>>,
    deadlines: VecDeque<(Instant, JobId)>,
    /// The serial jobs that some peers do not know yet, each with its round. A job that is submitted there
    /// after the receipt has to go behind them.
    unannounced: BTreeMap<JobId, u64>,
    /// The unconfirmed jobs for which something has changed.
    to_check: BTreeSet<JobId>,
}

impl Intake {
    pub(super) fn add(&mut self, ledger: &mut Ledger<'_>, submission: Submission) {
        let Submission {
            keyed_id,
            is_key_new,
            session,
            ..
        } = submission;
        let line = self.lines.entry(session).or_default();
        line.push_back((submission, self.searches.step()));
        if let Some(id) = keyed_id {
            self.searches.join(ledger, id, is_key_new);
        }
    }

    pub(super) fn connect(&mut self, ledger: &mut Ledger<'_>, node: &NodeId) {
        self.searches.ask(ledger, node);
    }

    pub(super) fn resume(&mut self, ledger: &mut Ledger<'_>, pause: Duration) {
        self.searches.resume(ledger, pause);
    }

    pub(super) fn disconnect(&mut self, node: &NodeId, has_left: bool) {
        self.searches.disconnect(node, has_left);
        self.to_check.extend(self.unconfirmed.keys());
    }

    pub(super) fn receive(
        &mut self,
        ledger: &mut Ledger<'_>,
        node: &NodeId,
        message: &Replication,
    ) -> Result<()> {
        match *message {
            Replication::Seek(id) => self.searches.answer(ledger, node, id)?,
            Replication::Sought(id, found, generations) => {
                self.searches
                    .record_answer(ledger, node, id, found, generations)
            }
            Replication::Hello(_) => self.to_check.extend(self.unconfirmed.keys()),
            Replication::Copied(id, ..) if self.unconfirmed.contains_key(&id) => {
                _ = self.to_check.insert(id)
            }
            _ => {}
        }
        Ok(())
    }

    /// Returns the sessions that have jobs to store.
    pub(super) fn sessions(&mut self) -> Vec<u64> {
        self.lines.retain(|_, line| !line.is_empty());
        self.lines.keys().copied().collect()
    }

    pub(super) fn is_ready(&self, session: u64, ledger: &Ledger<'_>) -> bool {
        let now = ledger.moment.now;
        let first = self.lines.get(&session).and_then(VecDeque::front);
        first.is_some_and(|(first, arrived)| {
            // A peer's serial jobs are known once it has greeted.
            let is_order_known = first.job.spec.serial().is_none()
                || ledger.knows_peers() && !ledger.peers.awaits_greeting(now);
            is_order_known
                && first
                    .keyed_id
                    .is_none_or(|id| self.searches.is_over(id, *arrived, now))
        })
    }

    /// Stores or answers the first submission of a session. Returns the id of a new job.
    pub(super) fn admit(
        &mut self,
        ledger: &mut Ledger<'_>,
        limits: &Limits,
        dispatch: &mut Dispatch,
        session: u64,
    ) -> Result<Option<JobId>> {
        let first = self.lines.get(&session).and_then(VecDeque::front);
        let mut findings = Findings::default();
        if let Some(id) = first.and_then(|(first, _)| first.keyed_id) {
            findings = self.searches.findings(ledger, id)?;
            // The earlier job with this key was deleted before its receipt, and must not stand in for the new one.
            if findings.duplicate().is_none() && self.unconfirmed.contains_key(&id) {
                self.check(ledger, id, true)?;
            }
        }
        let Some((submission, _)) = self.lines.get_mut(&session).and_then(VecDeque::pop_front)
        else {
            return Ok(None);
        };
        let Submission {
            keyed_id,
            job,
            reply,
            ..
        } = submission;
        let order =
            (ledger.moment.unix.as_micros() as u64).max(ledger.tables.summary.last_order + 1);
        let id = keyed_id.unwrap_or_else(|| JobId::in_order(order));
        // From here on the intake has the reply, so that it gets the error if the store fails.
        let account = Arc::clone(reply.room.account());
        let replies = self.unconfirmed.entry(id).or_default();
        let is_under_way = !replies.is_empty();
        replies.push((reply, is_under_way));
        let is_serial = job.spec.serial().is_some();
        let mut admitted = None;
        if is_under_way {
            // This submitter gets its receipt together with the first one.
        } else if let Some(duplicate) = findings.duplicate() {
            self.answer(ledger, id, &Ok(duplicate));
        } else if let Some(refusal) = store(
            ledger,
            limits,
            dispatch,
            (order, id),
            job,
            &account,
            keyed_id.map(|_| findings),
        )? {
            ledger.stats.refused += 1;
            self.answer(ledger, id, &Err(refusal));
        } else {
            ledger
                .effects
                .admitted
                .extend(keyed_id.is_none().then_some(id));
            self.deadlines
                .push_back((ledger.moment.now + PEER_WAIT, id));
            self.to_check.insert(id);
            self.unannounced
                .extend(is_serial.then(|| (id, dispatch.serial.round_trips.request())));
            admitted = Some(id);
        }
        self.searches.end(ledger, id)?;
        Ok(admitted)
    }

    pub(super) fn end_admissions(&mut self, ledger: &mut Ledger<'_>) -> Result<()> {
        self.searches.end_step(ledger)
    }

    pub(super) fn follow_rounds(&mut self, dispatch: &Dispatch) {
        let confirmed = dispatch.serial.round_trips.confirmed();
        let announced = self
            .unannounced
            .extract_if(.., |_, round| *round <= confirmed);
        self.to_check.extend(announced.map(|(id, _)| id));
    }

    /// Like [`confirm`](Self::confirm), before this step has admitted jobs. The receipts need not wait
    /// for its commit, so their submitters can send more meanwhile.
    pub(super) fn confirm_committed(&mut self, ledger: &mut Ledger<'_>) -> Result<()> {
        self.confirm(ledger)?;
        let effects = &mut *ledger.effects;
        effects
            .before_commit
            .receipts
            .append(&mut effects.after_commit.receipts);
        Ok(())
    }

    /// Confirms the jobs that have their copies, or will not get them soon.
    pub(super) fn confirm(&mut self, ledger: &mut Ledger<'_>) -> Result<()> {
        for id in std::mem::take(&mut self.to_check) {
            self.check(ledger, id, ledger.moment.phase == Phase::Closing)?;
        }
        while let Some(&(deadline, id)) = self.deadlines.front() {
            let is_waiting = self.unconfirmed.contains_key(&id);
            if is_waiting && deadline > ledger.moment.now {
                break;
            }
            self.deadlines.pop_front();
            if is_waiting {
                self.check(ledger, id, true)?;
            }
        }
        Ok(())
    }

    fn check(&mut self, ledger: &mut Ledger<'_>, id: JobId, is_overdue: bool) -> Result<()> {
        if !is_overdue && self.unannounced.contains_key(&id) {
            return Ok(());
        }
        self.unannounced.remove(&id);
        // Without a row, the job has ended and is forgotten already.
        let row = ledger.tables.row(id)?;
        let holders = row
            .as_ref()
            .map_or(&[][..], |row| &row.record.status.holders);
        let receipt = receipt(ledger, id, holders)?;
        if let Some(row) =
            row.filter(|row| !is_overdue && receipt.copies < row.record.spec.copies.into())
            && expects_copy(ledger, row)?
        {
            return Ok(());
        }
        self.answer(ledger, id, &Ok(receipt));
        Ok(())
    }

    fn answer(
        &mut self,
        ledger: &mut Ledger<'_>,
        id: JobId,
        answer: &std::result::Result<JobReceipt, JobError>,
    ) {
        for (reply, is_duplicate) in self.unconfirmed.remove(&id).into_iter().flatten() {
            let mut answer = answer.clone();
            if let Ok(receipt) = &mut answer {
                receipt.is_duplicate |= is_duplicate;
            }
            ledger.effects.after_commit.receipts.push((reply, answer));
        }
    }

    pub(super) fn into_replies(self) -> Vec<Reply> {
        let waiting = self.lines.into_values().flatten();
        let unconfirmed = self.unconfirmed.into_values().flatten();
        let replies = waiting.map(|(submission, _)| submission.reply);
        replies.chain(unconfirmed.map(|(reply, _)| reply)).collect()
    }
}

/// Stores a new job, or returns its refusal. A job with a key or a name comes with the findings of its search.
fn store(
    ledger: &mut Ledger<'_>,
    limits: &Limits,
    dispatch: &mut Dispatch,
    (order, id): (u64, JobId),
    job: NewJob,
    account: &Arc<Account>,
    findings: Option<Findings>,
) -> Result<Option<JobError>> {
    let Ok(key_charge) = dispatch.serial.charge_key(&job.spec, account) else {
        return Ok(Some(JobError::TooManySerialKeys { max: KEYS_MAX }));
    };
    let mut status = Status::new(
        ledger.me.clone(),
        order.max(dispatch.serial.least_order(&job.spec)),
    );
    // The new job must outrank all copies of the earlier job with its key, even if the clocks disagree.
    if let Some(forgotten) = findings.and_then(|findings| findings.forgotten) {
        status.order = status.order.max(forgotten.order.saturating_add(1));
        status.round = if id.is_schedule() { forgotten.round } else { 0 };
    }

    let mut record = Record::new(id, job.spec, status);
    record.notes.parent = job.parent;
    if id.is_schedule() {
        schedules::begin_round(ledger.time, &mut record.status);
        schedules::start(ledger.time, &mut record, job.task.schedule(), job.due);
    } else {
        ledger.time.requeue(&mut record, job.due);
    }
    let content = Content::Task(job.task);
    let bytes = Row::bytes_with(&record, content.bytes());
    let topics = dispatch.count_other_topics(&record.spec);
    if let Some(refusal) = limits::check_account(ledger, account, bytes, topics) {
        return Ok(Some(refusal));
    }
    if let Some(refusal) = limits.make_room(ledger, bytes)? {
        return Ok(Some(refusal));
    }
    if let Some((line, charge)) = key_charge {
        dispatch.serial.add_key(line, charge);
    }
    // This store has not heard yet that the earlier job with the key is deleted.
    if findings.is_some()
        && let Some(deleted) = ledger.tables.row(id)?
    {
        let tombstone = Tombstone::of(&deleted.record, true);
        ledger.bury(deleted, tombstone)?;
    }
    ledger.tables.summary.last_order = order;
    ledger.stats.submitted += 1;
    match findings {
        None => ledger.created.push((id, Origin::Unnamed)),
        Some(findings) if findings.is_incomplete || !ledger.moment.is_cluster_whole() => {}
        Some(_) => ledger.created.push((id, Origin::Keyed)),
    }
    let mut row = Row::new(record, true);
    ledger.tables.write_content(&mut row, content)?;
    ledger.decide(None, row).map(|()| None)
}

/// Whether a second copy is under way. A submitter waits, so a holder that has gone down is not given
/// the hold to come back.
fn expects_copy(ledger: &mut Ledger<'_>, old: Row) -> Result<bool> {
    let now = ledger.moment.now;
    let mut holders = old.record.status.holders.iter();
    if holders.any(|holder| ledger.peers.is_present(holder)) {
        return Ok(true);
    }
    let Some(holder) = ledger
        .peers
        .choose(&old.record.status.holders, now)
        .filter(|_| old.is_owned)
    else {
        return Ok(ledger.peers.awaits_greeting(now));
    };
    ledger.reconcile(old, Event::Share(&holder)).map(|()| true)
}
