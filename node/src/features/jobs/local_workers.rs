//! The workers of this node, their slots, and the attempts that they run.
//!
//! Only this node knows for sure whether a slot is free and whether a worker lives, so schedulers
//! offer, and this state machine accepts or declines. It keeps each outcome until a scheduler has
//! stored it, so an attempt outlives restarts and takeovers of its job's owner.

mod outcomes;
mod outputs;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use tidings_identity::NodeId;
use tokio::sync::{Notify, SetOnce};
use tokio::time::Instant;

use self::outcomes::Outcomes;
use self::outputs::Outputs;
use super::error::JobError;
use super::id::JobId;
use super::info::StopReason;
use super::protocol::{Offer, Order, Outcome, Report, WORKERS_MAX, WorkerNumber, WorkerProfile};
use super::record::shorten;
use crate::core::access::grant::Grant;
use crate::core::access::permissions::Denied;
use crate::core::message::Message;

/// This node's number for an attempt.
pub(super) type Ticket = u64;

#[derive(Debug, Default)]
pub(super) struct LocalWorkers {
    workers: BTreeMap<WorkerNumber, Worker>,
    /// The attempts that take a slot. One that was stopped does so until its worker lets go of it.
    attempts: BTreeMap<Ticket, Attempt>,
    /// The attempts that have not been stopped.
    by_job: BTreeMap<JobId, Ticket>,
    pub(super) outcomes: Outcomes,
    pub(super) outputs: Outputs,
    last_number: u64,
    /// The reports to send, each to one scheduler or to all.
    pub(super) reports: Vec<(Option<NodeId>, Report)>,
}

#[derive(Debug)]
struct Worker {
    profile: WorkerProfile,
    session: u64,
    grant: Option<Arc<Grant>>,
    signal: Arc<WorkerSignal>,
    busy: usize,
    /// The attempts that the worker has not taken yet. It gets no more beyond [`UNTAKEN_BYTES_MAX`].
    untaken: VecDeque<(Ticket, Message)>,
    untaken_bytes: usize,
    /// The schedulers that wait for a slot. They take turns.
    line: VecDeque<NodeId>,
    /// The schedulers for which a slot is reserved.
    invited: Vec<NodeId>,
}

/// Tells a worker that it has a job to take, or has ended.
#[derive(Debug, Default)]
pub(super) struct WorkerSignal {
    pub(super) changed: Notify,
    pub(super) end: SetOnce<JobError>,
}

#[derive(Debug)]
struct Attempt {
    id: JobId,
    worker: WorkerNumber,
    session: u64,
    /// The schedulers that wait for the outcome, each with its number for this attempt. There are
    /// several only after a takeover.
    schedulers: Vec<(NodeId, u32)>,
    stop: Arc<SetOnce<StopReason>>,
    deadline: Option<Duration>,
    last_sign: Instant,
    progress: Option<String>,
    has_unsent_progress: bool,
}

/// An attempt that a worker has taken.
pub(super) struct Taken {
    pub(super) ticket: Ticket,
    pub(super) id: JobId,
    pub(super) attempt: u32,
    pub(super) message: Message,
    pub(super) stop: Arc<SetOnce<StopReason>>,
}

impl Worker {
    fn has_free_slot(&self) -> bool {
        self.busy + self.invited.len() < self.profile.slots
            && self.untaken_bytes < UNTAKEN_BYTES_MAX
    }

    fn end_invitation(&mut self, scheduler: &NodeId) -> bool {
        let index = self.invited.iter().position(|invited| invited == scheduler);
        index.map(|index| self.invited.swap_remove(index)).is_some()
    }
}

impl LocalWorkers {
    pub(super) fn count(&self) -> usize {
        self.workers.len()
    }

    /// Returns the session and the profile of each worker, oldest first.
    pub(super) fn profiles(&self) -> impl Iterator<Item = (u64, &WorkerProfile)> {
        let workers = self.workers.values();
        workers.map(|worker| (worker.session, &worker.profile))
    }

    pub(super) fn add(
        &mut self,
        profile: WorkerProfile,
        session: u64,
        grant: Option<Arc<Grant>>,
    ) -> Result<(WorkerNumber, Arc<WorkerSignal>), JobError> {
        let of_session = self
            .workers
            .values()
            .filter(|worker| worker.session == session);
        for (count, max) in [
            (self.count(), WORKERS_MAX),
            (of_session.count(), OF_SESSION_MAX),
        ] {
            if count >= max {
                return Err(JobError::TooManyWorkers { max });
            }
        }
        self.last_number += 1;
        let signal = Arc::new(WorkerSignal::default());
        self.reports
            .push((None, Report::Joined(self.last_number, profile.clone())));
        let worker = Worker {
            profile,
            session,
            grant,
            signal: Arc::clone(&signal),
            busy: 0,
            untaken: VecDeque::new(),
            untaken_bytes: 0,
            line: VecDeque::new(),
            invited: Vec::new(),
        };
        self.workers.insert(self.last_number, worker);
        Ok((self.last_number, signal))
    }

    /// Ends a worker. The jobs that it has taken stay with it, and the others go back.
    pub(super) fn remove(&mut self, number: WorkerNumber, reason: JobError, now: Instant) {
        let Some(worker) = self.workers.remove(&number) else {
            return;
        };
        self.reports.push((None, Report::Left(number)));
        let _ = worker.signal.end.set(reason);
        for (ticket, _) in worker.untaken {
            let _ = self.finish(ticket, Outcome::Declined, now);
        }
    }

    /// Ends the workers and the attempts of one session, or of all if the node is leaving.
    pub(super) fn end_session(&mut self, session: Option<u64>, now: Instant) {
        let has_ended = |other| session.is_none_or(|session| session == other);
        for number in select(&self.workers, |worker| has_ended(worker.session)) {
            self.remove(number, JobError::Ended, now);
        }
        let outcome = session.map_or(Outcome::Released, |_| Outcome::Abandoned);
        for ticket in select(&self.attempts, |attempt| has_ended(attempt.session)) {
            self.stop(ticket, StopReason::Ended, outcome.clone(), now);
            self.attempts.remove(&ticket);
        }
    }

    /// Ends the workers of a session that its changed permissions no longer allow.
    pub(super) fn review_session(&mut self, session: u64, grant: &Grant, now: Instant) {
        let is_denied = |worker: &Worker| !grant.subscribes(&worker.profile.pattern, None);
        for number in select(&self.workers, |worker| {
            worker.session == session && is_denied(worker)
        }) {
            self.remove(number, Denied::Subscribe.into(), now);
        }
    }

    /// Hands a worker its next job, if it has one.
    pub(super) fn take(&mut self, number: WorkerNumber, now: Instant) -> Option<Taken> {
        loop {
            let worker = self.workers.get_mut(&number)?;
            let (ticket, message) = worker.untaken.pop_front()?;
            worker.untaken_bytes -= message.size_bytes();
            let attempt = self.attempts.get_mut(&ticket)?;
            if attempt.stop.initialized() {
                let _ = self.finish(ticket, Outcome::Lost, now);
                continue;
            }
            attempt.last_sign = now;
            let taken = Taken {
                ticket,
                id: attempt.id,
                attempt: attempt.schedulers.last().map_or(1, |(_, number)| *number),
                message,
                stop: Arc::clone(&attempt.stop),
            };
            self.outputs.begin(taken.id, taken.attempt);
            self.invite(number);
            return Some(taken);
        }
    }

    /// Records a sign of life, which extends the deadline. Schedulers hear of it at the next tick.
    pub(super) fn progress(&mut self, ticket: Ticket, text: &str, now: Instant) {
        if let Some(attempt) = self.attempts.get_mut(&ticket) {
            attempt.last_sign = now;
            attempt.progress = Some(shorten(text)).filter(|text| !text.is_empty());
            attempt.has_unsent_progress = true;
        }
    }

    /// Extends the deadline, and leaves the progress report as it is.
    pub(super) fn extend_deadline(&mut self, ticket: Ticket, now: Instant) {
        if let Some(attempt) = self.attempts.get_mut(&ticket) {
            attempt.last_sign = now;
        }
    }

    /// Ends an attempt and frees its slot. Fails if the attempt was stopped before.
    pub(super) fn finish(
        &mut self,
        ticket: Ticket,
        outcome: Outcome,
        now: Instant,
    ) -> Result<(), StopReason> {
        let attempt = self.attempts.remove(&ticket).ok_or(StopReason::Ended)?;
        let stopped = attempt.stop.get().copied();
        if stopped.is_none() {
            self.report(attempt.id, attempt.schedulers, outcome, now);
        }
        if let Some(worker) = self.workers.get_mut(&attempt.worker) {
            worker.busy -= 1;
            self.invite(attempt.worker);
        }
        stopped.map_or(Ok(()), Err)
    }

    /// Takes a job away from its worker. The slot stays taken, because the worker may still be busy.
    fn stop(&mut self, ticket: Ticket, reason: StopReason, outcome: Outcome, now: Instant) {
        if let Some(attempt) = self.attempts.get_mut(&ticket)
            && attempt.stop.set(reason).is_ok()
        {
            let (id, schedulers) = (attempt.id, std::mem::take(&mut attempt.schedulers));
            self.report(id, schedulers, outcome, now);
        }
    }

    fn report(
        &mut self,
        id: JobId,
        schedulers: Vec<(NodeId, u32)>,
        outcome: Outcome,
        now: Instant,
    ) {
        self.by_job.remove(&id);
        self.outputs.end(id, &outcome);
        for (node, number) in &schedulers {
            self.send(node, Report::Ended(id, *number, outcome.clone()));
        }
        if outcome.is_retained() {
            self.outcomes.retain(id, schedulers, outcome, now);
        }
    }

    /// Enforces deadlines, and sends the progress reports since the last tick.
    pub(super) fn tick(&mut self, now: Instant) {
        self.outcomes.forget_old(now);
        self.outputs.tick(now);
        let is_late = |attempt: &Attempt| {
            attempt
                .deadline
                .is_some_and(|time| now - attempt.last_sign >= time)
        };
        for ticket in select(&self.attempts, is_late) {
            let error = StopReason::Deadline.to_string();
            self.stop(ticket, StopReason::Deadline, Outcome::Failed(error), now);
        }
        for attempt in self.attempts.values_mut() {
            if std::mem::take(&mut attempt.has_unsent_progress) {
                self.reports.extend(attempt.running(|_| true));
            }
        }
    }

    /// Tells a scheduler whose channel has started everything that it needs to know.
    pub(super) fn connect(&mut self, node: &NodeId) {
        self.disconnect(node);
        let to_node = |report| (Some(node.clone()), report);
        // Outcomes and running attempts come first, so that their jobs are not offered again.
        self.reports
            .extend(self.outcomes.for_scheduler(node).map(to_node));
        for attempt in self.attempts.values() {
            self.reports.extend(attempt.running(|other| other == node));
        }
        for (number, worker) in &self.workers {
            self.reports
                .push(to_node(Report::Joined(*number, worker.profile.clone())));
        }
    }

    pub(super) fn disconnect(&mut self, node: &NodeId) {
        self.outputs.disconnect(node);
        for worker in self.workers.values_mut() {
            worker.line.retain(|other| other != node);
            worker.invited.retain(|other| other != node);
        }
        for number in select(&self.workers, |worker| !worker.line.is_empty()) {
            self.invite(number);
        }
    }

    pub(super) fn receive(&mut self, from: &NodeId, order: Order, now: Instant) {
        match order {
            Order::Offer(offer) => {
                let worker = offer.worker;
                self.consider(from, *offer, now);
                self.invite(worker);
            }
            Order::Queue(number) => {
                if let Some(worker) = self.workers.get_mut(&number)
                    && !worker.line.contains(from)
                {
                    worker.line.push_back(from.clone());
                    self.invite(number);
                }
            }
            Order::Pass(number) => {
                if let Some(worker) = self.workers.get_mut(&number) {
                    worker.end_invitation(from);
                    worker.line.retain(|other| other != from);
                    self.invite(number);
                }
            }
            Order::Claim(id, number) => {
                if self.adopt(from, id, number) {
                    self.send(from, Report::Running(id, number, None));
                } else {
                    let outcome = self.outcomes.of(id, number).unwrap_or(Outcome::Lost);
                    self.send(from, Report::Ended(id, number, outcome));
                }
            }
            Order::Stop(id, reason) => {
                if let Some(&ticket) = self.by_job.get(&id) {
                    self.stop(ticket, reason, Outcome::Lost, now);
                }
            }
            Order::Settled(id, number) => self.outcomes.settle(id, number),
        }
    }

    fn consider(&mut self, from: &NodeId, offer: Offer, now: Instant) {
        let (id, number) = (offer.id, offer.attempt);
        let worker = self.workers.get_mut(&offer.worker);
        let is_reserved =
            worker.is_some_and(|worker| offer.is_invited && worker.end_invitation(from));
        // A new owner may not know that the job is running here, or is done.
        if self.adopt(from, id, number) {
            return;
        }
        if let Some(done) = self.outcomes.result(id) {
            return self.send(from, Report::Ended(id, number, done));
        }
        let worker = self.workers.get_mut(&offer.worker);
        let Some(worker) = worker.filter(|worker| is_reserved || worker.has_free_slot()) else {
            return self.send(from, Report::Ended(id, number, Outcome::Declined));
        };
        let (profile, topic) = (&worker.profile, &offer.spec.topic);
        if profile.scope != offer.spec.scope
            || !profile.pattern.matches(topic)
            || worker
                .grant
                .as_ref()
                .is_some_and(|grant| !grant.receives(topic, None))
        {
            return self.send(from, Report::Ended(id, number, Outcome::Forbidden));
        }
        self.last_number += 1;
        let message = offer.task.message(&offer.spec);
        worker.busy += 1;
        worker.untaken_bytes += message.size_bytes();
        worker.untaken.push_back((self.last_number, message));
        worker.signal.changed.notify_one();
        let attempt = Attempt {
            id,
            worker: offer.worker,
            session: worker.session,
            schedulers: vec![(from.clone(), number)],
            stop: Arc::default(),
            deadline: offer.spec.deadline_ms.map(Duration::from_millis),
            last_sign: now,
            progress: None,
            has_unsent_progress: false,
        };
        self.attempts.insert(self.last_number, attempt);
        self.by_job.insert(id, self.last_number);
    }

    /// Lets a scheduler have the outcome of a running attempt. Returns false if there is none.
    fn adopt(&mut self, node: &NodeId, id: JobId, number: u32) -> bool {
        let ticket = self.by_job.get(&id);
        let Some(attempt) = ticket.and_then(|ticket| self.attempts.get_mut(ticket)) else {
            return false;
        };
        attempt.schedulers.retain(|(other, _)| other != node);
        attempt.schedulers.push((node.clone(), number));
        attempt.has_unsent_progress = attempt.progress.is_some();
        true
    }

    /// Reserves the free slots of a worker for the schedulers in its line.
    fn invite(&mut self, number: WorkerNumber) {
        let Some(worker) = self.workers.get_mut(&number) else {
            return;
        };
        while worker.has_free_slot()
            && let Some(node) = worker.line.pop_front()
        {
            worker.line.push_back(node.clone());
            worker.invited.push(node.clone());
            self.reports.push((Some(node), Report::Invite(number)));
        }
    }

    fn send(&mut self, to: &NodeId, report: Report) {
        self.reports.push((Some(to.clone()), report));
    }
}

impl Attempt {
    /// Returns the report that it is running, for each of its schedulers that is `wanted`.
    fn running(
        &self,
        wanted: impl Fn(&NodeId) -> bool,
    ) -> impl Iterator<Item = (Option<NodeId>, Report)> {
        let schedulers = self.schedulers.iter().filter(move |(node, _)| wanted(node));
        schedulers.map(|(node, number)| {
            let report = Report::Running(self.id, *number, self.progress.clone());
            (Some(node.clone()), report)
        })
    }
}

fn select<T>(numbered: &BTreeMap<u64, T>, is_wanted: impl Fn(&T) -> bool) -> Vec<u64> {
    let wanted = numbered.iter().filter(|(_, value)| is_wanted(value));
    wanted.map(|(number, _)| *number).collect()
}

const OF_SESSION_MAX: usize = 256;
const UNTAKEN_BYTES_MAX: usize = 4 << 20;
