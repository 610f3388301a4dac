//! Gives jobs to workers, and follows each attempt until its end.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use tidings_identity::NodeId;

use super::state::Attempt;
use super::state::dispatcher::Match;
use super::{BATCH_MAX, Step};
use crate::features::jobs::id::JobId;
use crate::features::jobs::info::{JobState, StopReason};
use crate::features::jobs::protocol::{Offer, Order, Outcome, Report};
use crate::features::jobs::record::{Content, WorkerName, shorten};
use crate::features::jobs::store::error::{Result, StoreError};
use crate::features::jobs::store::summary::Row;

impl Step<'_> {
    /// Offers waiting jobs to workers with free slots.
    pub(super) fn dispatch(&mut self, congested: &BTreeSet<NodeId>) -> Result<()> {
        let is_paused = self.scheduler.is_leaving || self.scheduler.catching_up.is_waiting();
        let (mut jobs, mut bytes) = (0, 0);
        let claimed = self.scheduler.claimed.iter();
        let asked: BTreeSet<_> = claimed.map(|(node, _)| node.clone()).collect();
        let may_get = |node: &NodeId| !congested.contains(node) && !asked.contains(node);
        while !is_paused && let Some(found) = self.scheduler.dispatcher.next_match(may_get) {
            // When many attempts begin at once, most of them soon end, and then need only one copy.
            self.defers_copies = jobs >= PROMPT_COPIES_MAX;
            bytes += self.offer(found)?;
            jobs += 1;
            if jobs >= BATCH_MAX || bytes >= OFFERED_BYTES_MAX {
                self.wake_at(self.now);
                break;
            }
        }
        self.defers_copies = false;
        for (node, worker) in self.scheduler.dispatcher.finish_matching() {
            self.send(&node, Order::Pass(worker));
        }
        Ok(())
    }

    /// Begins an attempt. Returns the bytes of its task.
    fn offer(&mut self, found: Match) -> Result<usize> {
        let (_, id) = found.place;
        let old = self.tables.indexed_row(id)?;
        if old.due_ms <= self.unix_ms {
            // Many jobs have expired at once, and the timers have not got to this one.
            self.scheduler
                .dispatcher
                .free_slot(&found.node, found.worker);
            if found.is_invited {
                self.scheduler.dispatcher.invite(&found.node, found.worker);
            }
            return self.expire(&old).map(|()| 0);
        }
        let content = self.tables.content(id)?;
        let bytes = content.bytes();
        let Content::Task(task) = content else {
            return Err(StoreError::Damaged);
        };
        let mut new = old.clone();
        let status = &mut new.record.status;
        self.enter(status, JobState::Running);
        status.attempt = status.attempt.saturating_add(1);
        status.worker = Some(WorkerName {
            node: found.node.clone(),
            agent: found.agent,
        });
        let attempt = Attempt {
            number: status.attempt,
            worker: Some(found.worker),
            progress: None,
        };
        let running = self.scheduler.running.entry(found.node.clone());
        running.or_default().insert(id, attempt);
        let record = self.decide(Some(&old), new)?.record;
        let offer = Offer {
            worker: found.worker,
            is_invited: found.is_invited,
            id,
            attempt: record.status.attempt,
            spec: record.spec,
            task,
        };
        self.send(&found.node, Order::Offer(Box::new(offer)));
        Ok(bytes)
    }

    pub(super) fn receive_report(&mut self, node: &NodeId, report: Report) -> Result<()> {
        let dispatcher = &mut self.scheduler.dispatcher;
        match report {
            Report::Joined(worker, profile) => dispatcher.add_worker(node, worker, profile),
            Report::Left(worker) => dispatcher.remove_worker(node, worker),
            Report::Invite(worker) => dispatcher.invite(node, worker),
            Report::Running(id, number, progress) => {
                self.keep_running(node, id, number, progress)?
            }
            Report::Ended(id, number, outcome) => {
                let is_retained = outcome.is_retained();
                match outcome {
                    Outcome::Done(result) => self.finish(node, id, number, result)?,
                    outcome => self.end_attempt(node, id, number, outcome)?,
                }
                if is_retained {
                    self.send(node, Order::Settled(id, number));
                }
            }
        }
        Ok(())
    }

    /// Handles the report that an attempt is running, which this node may have given up.
    fn keep_running(
        &mut self,
        node: &NodeId,
        id: JobId,
        number: u32,
        progress: Option<String>,
    ) -> Result<()> {
        let running = self.scheduler.running.get_mut(node);
        if let Some(attempt) = running.and_then(|running| running.get_mut(&id)) {
            attempt.progress = progress.as_deref().map(shorten);
            self.scheduler.claimed.remove(&(node.clone(), id));
            return Ok(());
        }
        let Some(old) = self.tables.row(id)? else {
            return Ok(());
        };
        let status = &old.record.status;
        if old.is_owned && status.state == JobState::Waiting {
            let mut new = old.clone();
            let status = &mut new.record.status;
            self.enter(status, JobState::Running);
            status.attempt = status.attempt.max(number);
            status.run_on(node);
            self.decide(Some(&old), new)?;
        } else if old.is_owned || status.state.has_ended() {
            self.send(node, Order::Stop(id, stop_reason(Some(&old))));
        }
        Ok(())
    }

    /// Stores a result. Any holder takes the first one that it gets, from whichever attempt.
    fn finish(&mut self, node: &NodeId, id: JobId, number: u32, result: Bytes) -> Result<()> {
        self.scheduler.pace.count_result();
        self.take_attempt(node, id);
        let is_open = |row: &Row| {
            !matches!(
                row.record.status.state,
                JobState::Done | JobState::Cancelled
            )
        };
        let Some(old) = self.tables.row(id)?.filter(is_open) else {
            return Ok(());
        };
        let mut new = old.clone();
        let status = &mut new.record.status;
        self.enter(status, JobState::Done);
        status.attempt = status.attempt.max(number);
        status.run_on(node);
        self.tables
            .write_content(&mut new, Content::Result(result))?;
        self.decide(Some(&old), new).map(drop)
    }

    /// Ends an attempt that has no result, unless it has ended already.
    fn end_attempt(
        &mut self,
        node: &NodeId,
        id: JobId,
        number: u32,
        outcome: Outcome,
    ) -> Result<()> {
        let running = self.scheduler.running.get(node);
        let attempt = running.and_then(|running| running.get(&id));
        if attempt.is_none_or(|attempt| attempt.number != number) {
            return Ok(());
        }
        let worker = self
            .take_attempt(node, id)
            .and_then(|attempt| attempt.worker);
        let old = self.tables.indexed_row(id)?;
        let mut new = old.clone();
        match outcome {
            Outcome::Failed(error) => self.fail(&mut new, &error, true),
            Outcome::Abandoned => self.fail(&mut new, "the worker ended without an answer", false),
            Outcome::Rejected(error) => self.fail_for_good(&mut new, &error),
            Outcome::Released => self.requeue(&mut new, 0),
            Outcome::Lost => self.lose(&mut new),
            Outcome::Declined | Outcome::Forbidden | Outcome::Done(_) => {
                let status = &mut new.record.status;
                self.enter(status, JobState::Waiting);
                status.attempt = status.attempt.saturating_sub(1);
                status.worker = None;
                let dispatcher = &mut self.scheduler.dispatcher;
                match worker {
                    Some(worker) if outcome == Outcome::Forbidden => {
                        dispatcher.forbid(node, worker, old.record.spec.topic.clone());
                    }
                    Some(worker) if dispatcher.get_in_line(node, worker) => {
                        self.send(node, Order::Queue(worker));
                    }
                    _ => {}
                }
            }
        }
        self.decide(Some(&old), new).map(drop)
    }

    fn fail(&mut self, row: &mut Row, error: &str, backs_off: bool) {
        let (spec, status) = (&row.record.spec, &mut row.record.status);
        status.failures = status.failures.saturating_add(1);
        if status.failures >= spec.attempts {
            return self.fail_for_good(row, error);
        }
        status.error = Some(shorten(error));
        let doublings = (status.failures - 1).min(DOUBLINGS_MAX);
        let backoff_ms = spec.backoff_ms.saturating_mul(1 << doublings);
        self.stats.retried += 1;
        self.requeue(row, if backs_off { backoff_ms } else { 0 });
    }

    fn fail_for_good(&self, row: &mut Row, error: &str) {
        self.enter(&mut row.record.status, JobState::Failed);
        row.record.status.error = Some(shorten(error));
    }

    /// Ends an attempt whose fate is unknown. It may never have begun, so it is not a failure. Only a
    /// job that seems to take the nodes of its workers down ends this way.
    fn lose(&mut self, row: &mut Row) {
        let status = &mut row.record.status;
        status.losses = status.losses.saturating_add(1);
        if status.losses >= LOSSES_MAX.max(row.record.spec.attempts) {
            return self.fail_for_good(row, "too many attempts were lost with their nodes");
        }
        self.stats.retried += 1;
        self.requeue(row, 0);
    }

    /// Gives the jobs of nodes that are gone to other workers.
    pub(super) fn give_up_absent_workers(&mut self) -> Result<()> {
        let nodes = self.scheduler.running.keys();
        let gone = nodes.filter(|node| self.scheduler.peers.is_gone(node, self.now));
        for node in gone.cloned().collect::<Vec<_>>() {
            self.give_up_workers_on(&node)?;
        }
        Ok(())
    }

    pub(super) fn give_up_workers_on(&mut self, node: &NodeId) -> Result<()> {
        let running = self.scheduler.running.get(node).into_iter().flatten();
        let running: Vec<_> = running.map(|(id, attempt)| (*id, attempt.number)).collect();
        for (id, number) in running {
            self.end_attempt(node, id, number, Outcome::Lost)?;
        }
        Ok(())
    }

    /// Asks a node whose channel has started about the attempts that should be running there.
    pub(super) fn claim_attempts(&mut self, node: &NodeId) {
        let running = self.scheduler.running.get_mut(node).into_iter().flatten();
        let claims = running.map(|(id, attempt)| {
            attempt.worker = None;
            (*id, attempt.number)
        });
        for (id, number) in claims.collect::<Vec<_>>() {
            self.claim(node, id, number);
        }
    }

    fn claim(&mut self, node: &NodeId, id: JobId, number: u32) {
        self.scheduler.claimed.insert((node.clone(), id));
        self.send(node, Order::Claim(id, number));
    }

    /// Follows a running job, and claims its attempt if this node has not begun it just now.
    pub(super) fn follow_attempt(&mut self, row: &Row) {
        let (id, status) = (row.record.id, &row.record.status);
        let Some(node) = status.running_on() else {
            return;
        };
        let running = self.scheduler.running.entry(node.clone()).or_default();
        let attempt = running.entry(id).or_default();
        if std::mem::replace(&mut attempt.number, status.attempt) != status.attempt {
            self.claim(node, id, status.attempt);
        }
    }

    /// Stops following the attempt of `old`, unless it goes on in `new`. If its node has not reported
    /// the end itself, the worker is told to stop.
    pub(super) fn leave_attempt(&mut self, old: &Row, new: Option<&Row>) {
        let Some(node) = old.record.status.running_on().filter(|_| old.is_owned) else {
            return;
        };
        let goes_on = new.is_some_and(|new| new.record.status.running_on() == Some(node));
        if goes_on && new.is_some_and(|new| new.is_owned) {
            return;
        }
        if self.take_attempt(node, old.record.id).is_some() && !goes_on {
            self.send(node, Order::Stop(old.record.id, stop_reason(new)));
        }
    }

    fn take_attempt(&mut self, node: &NodeId, id: JobId) -> Option<Attempt> {
        let running = &mut self.scheduler.running;
        let attempt = running.get_mut(node)?.remove(&id)?;
        if running.get(node).is_some_and(BTreeMap::is_empty) {
            running.remove(node);
        }
        self.scheduler.claimed.remove(&(node.clone(), id));
        if let Some(worker) = attempt.worker {
            self.scheduler.dispatcher.free_slot(node, worker);
        }
        Some(attempt)
    }
}

fn stop_reason(row: Option<&Row>) -> StopReason {
    match row.map(|row| row.record.status.state) {
        Some(JobState::Cancelled) => StopReason::Cancelled,
        _ => StopReason::Superseded,
    }
}

/// A step offers no further job once it has offered this many bytes.
const OFFERED_BYTES_MAX: usize = 4 << 20;
/// The other holders hear at once of this many attempts that a step begins.
const PROMPT_COPIES_MAX: usize = 16;
const DOUBLINGS_MAX: u32 = 6;
const LOSSES_MAX: u32 = 20;
