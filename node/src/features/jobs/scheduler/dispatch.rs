//! Gives jobs to workers, and follows each attempt until its end.

mod attempts;
mod matcher;
mod retries;
mod stops;
mod turns;

use std::collections::BTreeSet;

use bytes::Bytes;
use tidings_identity::NodeId;
use tidings_membership::{Scope, Topic};

use self::attempts::Attempts;
use self::matcher::{Match, Matcher};
use self::stops::Stops;
use super::ledger::{Change, Ledger};
use super::retention::Retention;
use super::serial::Serial;
use super::step::{BATCH_MAX, Phase};
use crate::features::jobs::id::JobId;
use crate::features::jobs::info::{JobState, StopReason};
use crate::features::jobs::protocol::{Offer, Order, Outcome, Report, WorkerNumber};
use crate::features::jobs::record::{Content, Record, Spec, WAITS_FOR};
use crate::features::jobs::status::WorkerName;
use crate::features::jobs::store::error::{Result, StoreError};
use crate::features::jobs::store::summary::Row;
use crate::features::jobs::store::tables::{Queue, Timer};

#[derive(Default)]
pub(super) struct Dispatch {
    matcher: Matcher,
    attempts: Attempts,
    stops: Stops,
    pub(super) serial: Serial,
    /// Whether jobs wait for their new owner instead of going to workers.
    is_paused: bool,
}

/// The offers of one step.
pub(super) struct Offers {
    /// The nodes that have claims to answer. New jobs would overtake an attempt that turns out lost.
    claimed: BTreeSet<NodeId>,
    jobs: usize,
    bytes: usize,
}

impl Dispatch {
    pub(super) fn load(&mut self, ledger: &mut Ledger<'_>) -> Result<()> {
        for (queue, place) in ledger.tables.all_first_queued()? {
            self.matcher.set_first(&queue, Some(place));
        }
        for id in ledger.tables.with_timer(Timer::Start, usize::MAX)? {
            self.attempts
                .follow(ledger, &ledger.tables.indexed_row(id)?.record);
        }
        self.serial.load(ledger)
    }

    pub(super) fn connect(&mut self, ledger: &mut Ledger<'_>, node: &NodeId) -> Result<()> {
        self.matcher.remove_node(node);
        self.stops.connect(ledger, node);
        self.attempts.connect(ledger, node)
    }

    pub(super) fn disconnect(
        &mut self,
        ledger: &mut Ledger<'_>,
        node: &NodeId,
        has_left: bool,
    ) -> Result<()> {
        self.matcher.remove_node(node);
        self.serial.disconnect(node);
        let is_gone = |other: &NodeId| has_left && other == node;
        self.stops.give_up(&mut self.serial, is_gone);
        self.give_up(ledger, self.attempts.on(is_gone))
    }

    /// Gives the jobs of nodes that are gone to other workers.
    pub(super) fn advance(&mut self, ledger: &mut Ledger<'_>) -> Result<()> {
        let now = ledger.moment.now;
        self.matcher.review_permissions(now);
        self.attempts.settle_passed_on(ledger)?;
        let is_gone = |node: &NodeId| ledger.peers.is_gone(node, now);
        self.attempts.postpone_claims(is_gone);
        self.stops.give_up(&mut self.serial, is_gone);
        let lost = self.attempts.on(is_gone);
        self.give_up(ledger, lost)
    }

    fn give_up(
        &mut self,
        ledger: &mut Ledger<'_>,
        attempts: Vec<(NodeId, JobId, u32)>,
    ) -> Result<()> {
        for (node, id, number) in attempts {
            self.end_attempt(ledger, &node, id, number, &Outcome::Lost)?;
        }
        Ok(())
    }

    /// A pause begins with claims of all attempts. Their answers show that no offer is under way.
    pub(super) fn set_paused(&mut self, ledger: &mut Ledger<'_>, is_paused: bool) {
        if !std::mem::replace(&mut self.is_paused, is_paused) && is_paused {
            self.attempts.claim_all(ledger, |_| true);
        }
    }

    pub(super) fn awaits_claims(&self, ledger: &Ledger<'_>) -> bool {
        let claimed = self.attempts.claimed_nodes();
        ledger.peers.connected().any(|node| claimed.contains(node))
    }

    pub(super) fn begin_offers(&mut self, ledger: &mut Ledger<'_>) -> Result<Offers> {
        self.serial.review(ledger)?;
        self.follow_turns(ledger)?;
        Ok(Offers {
            claimed: self.attempts.claimed_nodes(),
            jobs: 0,
            bytes: 0,
        })
    }

    fn follow_turns(&mut self, ledger: &Ledger<'_>) -> Result<()> {
        let mut queues = std::mem::take(&mut self.serial.changed_queues);
        queues.dedup();
        queues
            .iter()
            .try_for_each(|queue| self.find_first(ledger, queue))
    }

    /// Shows the matcher the first job of a queue, among those in the store and the serial jobs whose turn it is.
    fn find_first(&mut self, ledger: &Ledger<'_>, queue: &Queue) -> Result<()> {
        let stored = ledger.tables.first_queued(queue)?;
        self.matcher.set_first(
            queue,
            stored
                .into_iter()
                .chain(self.serial.first_turn(queue))
                .min(),
        );
        Ok(())
    }

    /// Offers a waiting job to a worker with a free slot. Returns false if there is none for this step.
    pub(super) fn offer_next(
        &mut self,
        ledger: &mut Ledger<'_>,
        retention: &Retention,
        offers: &mut Offers,
    ) -> Result<bool> {
        if self.is_paused || ledger.moment.phase == Phase::Closing {
            return Ok(false);
        }
        if offers.jobs >= BATCH_MAX || offers.bytes >= OFFERED_BYTES_MAX {
            ledger.wake();
            return Ok(false);
        }
        let may_get = |node: &NodeId| {
            !ledger.moment.congested.contains(node) && !offers.claimed.contains(node)
        };
        let Some(found) = self.matcher.next_match(may_get) else {
            return Ok(false);
        };
        offers.jobs += 1;
        offers.bytes += self.offer(ledger, retention, found)?;
        Ok(true)
    }

    pub(super) fn end_offers(&mut self, ledger: &mut Ledger<'_>) {
        for (node, worker) in self.matcher.finish_matching() {
            ledger.send(&node, Order::Pass(worker));
        }
    }

    /// Begins an attempt. Returns the bytes of its task.
    fn offer(
        &mut self,
        ledger: &mut Ledger<'_>,
        retention: &Retention,
        found: Match,
    ) -> Result<usize> {
        let Match {
            place: (_, id),
            node,
            worker,
            agent,
            is_invited,
        } = found;
        let old = ledger.tables.indexed_row(id)?;
        if old.due_ms <= ledger.time.earliest_ms {
            // Many jobs have expired at once, and the retention has not got to this one.
            self.matcher.free_slot(&node, worker);
            if is_invited {
                self.matcher.invite(&node, worker);
            }
            return retention.expire(ledger, old).map(|()| 0);
        }
        let content = ledger.tables.content(id)?;
        let bytes = content.bytes();
        let Content::Task(task) = content else {
            return Err(StoreError::Damaged);
        };
        let mut new = old.clone();
        let status = &mut new.record.status;
        // The worker may decline the job.
        status.expires_ms = retention.expires_ms(&old.record);
        ledger.time.enter(status, JobState::Running);
        status.attempt = status.attempt.saturating_add(1);
        status.worker = Some(WorkerName {
            node: node.clone(),
            agent,
        });
        self.attempts.begin(&node, id, status.attempt, worker);
        let offer = Box::new(Offer {
            worker,
            is_invited,
            id,
            attempt: status.attempt,
            spec: new.record.spec.clone(),
            task,
        });
        match retries::runs_alone(&old.record) {
            true => ledger.send(&node, Order::OfferAlone(offer)),
            false => ledger.send(&node, Order::Offer(offer)),
        }
        ledger.decide(Some(old), new).map(|()| bytes)
    }

    pub(super) fn receive(
        &mut self,
        ledger: &mut Ledger<'_>,
        node: &NodeId,
        report: Report,
    ) -> Result<()> {
        self.attempts.end_claim(node, &report);
        match report {
            Report::Joined(worker, profile) => self.matcher.add_worker(node, worker, profile),
            Report::Left(worker) => {
                self.matcher.remove_worker(node, worker);
                self.attempts.claim_worker(ledger, node, worker);
            }
            Report::Invite(worker) => self.matcher.invite(node, worker),
            Report::Running(id, number, progress) => {
                if !self.attempts.confirm(node, id, progress.as_deref())
                    && !self.stops.has(node, id, number)
                {
                    self.adopt(ledger, node, id, number)?;
                }
            }
            Report::Ended(id, number, outcome) => {
                self.stops.end(&mut self.serial, node, id, number);
                let was_followed = self.attempts.number(node, id).is_some();
                if let Outcome::Done(result) = &outcome {
                    self.take_attempt(node, id);
                    finish(ledger, node, id, number, result.clone())?;
                } else {
                    self.end_attempt(ledger, node, id, number, &outcome)?;
                }
                if outcome.is_retained()
                    && (was_followed || !self.attempts.pass_on(node, id, number))
                {
                    ledger.send(node, Order::Settled(id, number));
                }
            }
        }
        Ok(())
    }

    /// Handles the report that an attempt is running, which this node has given up.
    fn adopt(
        &mut self,
        ledger: &mut Ledger<'_>,
        node: &NodeId,
        id: JobId,
        number: u32,
    ) -> Result<()> {
        let Some(old) = ledger.tables.row(id)? else {
            if ledger.deletion(id)?.is_some() {
                ledger.send(node, Order::Stop(id, StopReason::Cancelled));
            }
            return Ok(());
        };
        let state = old.record.status.state;
        if old.is_owned && state == JobState::Waiting {
            let new = after_report(ledger, &old, JobState::Running, node, number);
            return ledger.decide(Some(old), new);
        }
        if old.is_owned || state.has_ended() {
            let reason = stop_reason(Some(&old));
            self.stops.begin(
                ledger,
                &mut self.serial,
                (node, number),
                &old.record,
                reason,
            );
        }
        Ok(())
    }

    /// Ends an attempt that has no result, unless it has ended already.
    fn end_attempt(
        &mut self,
        ledger: &mut Ledger<'_>,
        node: &NodeId,
        id: JobId,
        number: u32,
        outcome: &Outcome,
    ) -> Result<()> {
        if self.attempts.number(node, id) != Some(number) {
            return Ok(());
        }
        let old = ledger.tables.indexed_row(id)?;
        match (outcome, self.take_attempt(node, id)) {
            (Outcome::Forbidden, Some(worker)) => {
                self.matcher
                    .forbid(node, worker, old.record.spec.topic.clone())
            }
            (Outcome::Declined, Some(worker)) if self.matcher.get_in_line(node, worker) => {
                ledger.send(node, Order::Queue(worker))
            }
            _ => {}
        }
        let mut new = old.clone();
        ledger.stats.retried += u64::from(retries::apply(ledger.time, &mut new.record, outcome));
        ledger.decide(Some(old), new)
    }

    /// Stops following an attempt. Returns the worker whose slot is free now, if that is known.
    fn take_attempt(&mut self, node: &NodeId, id: JobId) -> Option<WorkerNumber> {
        self.attempts
            .remove(node, id)
            .inspect(|worker| self.matcher.free_slot(node, *worker))
    }

    pub(super) fn follow(&mut self, ledger: &mut Ledger<'_>, change: &Change) -> Result<()> {
        self.serial.follow(change);
        self.follow_turns(ledger)?;
        match &change.old {
            Some(old) if old.is_in_queue() => {
                let queue = Queue::of(&old.record.spec);
                if self.matcher.first(&queue) == Some(old.record.place()) {
                    self.find_first(ledger, &queue)?;
                }
            }
            Some(old) if old.is_owned => {
                self.leave_attempt(ledger, &old.record, change.new.as_ref())
            }
            _ => {}
        }
        match &change.new {
            Some(new) if new.is_in_queue() => {
                let queue = Queue::of(&new.record.spec);
                if self
                    .matcher
                    .first(&queue)
                    .is_none_or(|first| new.record.place() < first)
                {
                    self.matcher.set_first(&queue, Some(new.record.place()));
                }
            }
            Some(new) if new.is_owned => self.attempts.follow(ledger, &new.record),
            _ => {}
        }
        Ok(())
    }

    /// Stops following the attempt of `old`, unless it goes on in `new`. If its node has not reported
    /// the end itself, the worker is told to stop.
    fn leave_attempt(&mut self, ledger: &mut Ledger<'_>, old: &Record, new: Option<&Row>) {
        let Some(node) = old
            .status
            .running_on()
            .filter(|node| self.attempts.number(node, old.id).is_some())
        else {
            return;
        };
        match new.filter(|new| new.record.status.running_on() == Some(node)) {
            Some(new) if new.is_owned => return,
            Some(_) => {}
            None => {
                let attempt = (node, old.status.attempt);
                self.stops
                    .begin(ledger, &mut self.serial, attempt, old, stop_reason(new));
            }
        }
        self.take_attempt(node, old.id);
    }

    pub(super) fn has_queued_jobs(&self) -> bool {
        self.matcher.topics() > 0 || self.serial.has_backlog()
    }

    pub(super) fn progress(&self, record: &Record) -> Option<String> {
        if record.status.state == JobState::Waiting {
            return self
                .serial
                .blocker(record)
                .map(|job| format!("{WAITS_FOR}{job}"));
        }
        self.attempts
            .progress(record.status.running_on()?, record.id)
    }

    pub(super) fn workers_for(&self, scope: &Scope, topic: &Topic) -> usize {
        self.matcher.workers_for(scope, topic)
    }

    /// Whether this job would make more than `max` topics have queued jobs.
    pub(super) fn exceeds_topics(&self, spec: &Spec, max: usize) -> bool {
        self.matcher.topics() >= max && !self.matcher.has_topic(&spec.scope, &spec.topic)
    }
}

/// Stores a result. Any holder takes the first one that it gets, from whichever attempt.
fn finish(
    ledger: &mut Ledger<'_>,
    node: &NodeId,
    id: JobId,
    number: u32,
    result: Bytes,
) -> Result<()> {
    let is_open = |row: &Row| {
        !matches!(
            row.record.status.state,
            JobState::Done | JobState::Cancelled
        )
    };
    let Some(old) = ledger.tables.row(id)?.filter(is_open) else {
        return Ok(());
    };
    let mut new = after_report(ledger, &old, JobState::Done, node, number);
    ledger
        .tables
        .write_content(&mut new, Content::Result(result))?;
    ledger.decide(Some(old), new)
}

/// Returns the row of a job whose attempt on this node has reached a state.
fn after_report(
    ledger: &Ledger<'_>,
    old: &Row,
    state: JobState,
    node: &NodeId,
    number: u32,
) -> Row {
    let mut new = old.clone();
    let status = &mut new.record.status;
    ledger.time.enter(status, state);
    status.attempt = status.attempt.max(number);
    status.run_on(node);
    new
}

fn stop_reason(row: Option<&Row>) -> StopReason {
    match row.map(|row| row.record.status.state) {
        Some(JobState::Cancelled) => StopReason::Cancelled,
        _ => StopReason::Superseded,
    }
}

/// A step offers no further job once it has offered this many bytes.
const OFFERED_BYTES_MAX: usize = 4 << 20;
