//! The workers of this node, their slots, and the attempts that they run.
//!
//! Only this node knows for sure whether a slot is free and whether a worker lives, so schedulers
//! offer, and this state machine accepts or declines. It keeps each outcome until a scheduler has
//! stored it, so an attempt outlives restarts and takeovers of its job's owner.
//!
//! A job that may have crashed its workers runs *alone*: it is withheld until its worker has no other
//! attempt and its session runs no other such job. The worker declines all offers until that job has
//! ended, so that they go to other workers.
//!
//! A serial attempt that is stopped still counts as running until its worker drops it, or its stop timeout has passed.
//! So the next job with the same key does not start while the handler is still busy.
//!
//! A serial attempt is also stopped once this node has been without a majority for 20 s, because the other side of
//! the partition goes on with its key after 40 s.
//!
//! This node reports a suspended attempt as lost and then forgets it, because the job's owner does the waiting for the
//! agent.

mod attempt;
mod churn;
mod outcomes;
mod outputs;
mod pauses;
mod slots;

const WORKERS: ExplainedResource = Resource::Workers.explained(
    "further workers",
    "use fewer workers with more slots, or move workers to other nodes",
);

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tidings_bounds::accounts::{Account, Capacity, ExplainedResource, Resource};
use tidings_identity::NodeId;
use tidings_membership::Topic;
use tokio::sync::SetOnce;
use tokio::time::Instant;

use self::attempt::Attempt;
pub(super) use self::attempt::{STOP_TIMEOUT, Ticket};
use self::churn::Churn;
use self::outcomes::Outcomes;
use self::outputs::Outputs;
use self::pauses::Pauses;
use self::slots::Worker;
pub(super) use self::slots::WorkerSignal;
use super::error::JobError;
use super::id::JobId;
use super::info::StopReason;
use super::notes::shorten_traceback;
use super::protocol::{
    Offer, Order, Outcome, Remarks, Report, WORKERS_MAX, WorkerNumber, WorkerProfile,
};
use super::record::{LineId, Record, Task, shorten};
use crate::core::access::grant::Grant;
use crate::core::message::Message;
use crate::features::resume_key::{Mark, ResumeKey};

#[derive(Debug, Default)]
pub(super) struct LocalWorkers {
    workers: BTreeMap<WorkerNumber, Worker>,
    /// The attempts that take a slot. One that was stopped does so until its worker lets go of it.
    attempts: BTreeMap<Ticket, Attempt>,
    /// The attempts whose end has not been reported.
    by_job: BTreeMap<JobId, Ticket>,
    /// The serial attempts that have outlived a channel to their scheduler, or were resumed here.
    strays: BTreeSet<Ticket>,
    /// By session, the attempt that runs alone. It may outlive its worker.
    running_alone: BTreeMap<u64, Ticket>,
    is_draining: bool,
    churn: Churn,
    pauses: Pauses,
    pub(super) outcomes: Outcomes,
    pub(super) outputs: Outputs,
    /// The sessions to end, because their agents have resumed an attempt on another node. Announcements can overtake
    /// each other, so an agent may still be here. It then reconnects, and resumes its work again.
    pub(super) left_behind: Vec<u64>,
    last_number: u64,
    /// The reports to send, each to one scheduler or to all.
    pub(super) reports: Vec<(Option<NodeId>, Report)>,
}

/// An attempt that a worker has taken.
pub(super) struct Taken {
    pub(super) ticket: Ticket,
    pub(super) id: JobId,
    pub(super) attempt: u32,
    pub(super) is_redelivered: bool,
    pub(super) message: Message,
    pub(super) stop: Arc<SetOnce<StopReason>>,
    pub(super) is_serial: bool,
    pub(super) is_resumable: bool,
}

/// An attempt that an agent may resume on this node, according to the record that `holder` has supplied.
pub(super) struct Resumed<'a> {
    pub(super) record: &'a Record,
    pub(super) holder: NodeId,
    pub(super) task: Task,
    pub(super) session: u64,
    /// The worker with the reserved slot.
    pub(super) worker: Option<WorkerNumber>,
    pub(super) mark: Mark,
}

impl LocalWorkers {
    pub(super) fn count(&self) -> usize {
        self.workers.len()
    }

    /// Returns the number of attempts that schedulers consider to be running.
    pub(super) fn running(&self) -> usize {
        self.by_job.len()
    }

    /// Returns the number of serial attempts whose keys would be freed if this node stopped.
    pub(super) fn running_serial(&self) -> usize {
        self.count_running(|attempt| attempt.is_serial() && !attempt.is_resumable())
    }

    pub(super) fn running_resumable(&self) -> usize {
        self.count_running(Attempt::is_resumable)
    }

    pub(super) fn running_in(&self, session: u64) -> usize {
        self.count_running(|attempt| attempt.session == session)
    }

    fn count_running(&self, is_counted: impl Fn(&Attempt) -> bool) -> usize {
        let running = self.by_job.values().map(|ticket| &self.attempts[ticket]);
        running.filter(|attempt| is_counted(attempt)).count()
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
        account: &Arc<Account>,
    ) -> Result<(WorkerNumber, Arc<WorkerSignal>), JobError> {
        let of_session = self
            .workers
            .values()
            .filter(|worker| worker.session == session);
        if of_session.count() >= OF_SESSION_MAX {
            return Err(JobError::TooManyWorkers {
                max: OF_SESSION_MAX,
            });
        }
        let charge = account.charge(WORKERS, 1, Capacity::of(WORKERS_MAX));
        let charge = charge.map_err(|_| JobError::TooManyWorkers { max: WORKERS_MAX })?;
        self.last_number += 1;
        match self.churn.must_wait(session) {
            true => _ = self.churn.unannounced.insert(self.last_number),
            false => self
                .reports
                .push((None, Report::Joined(self.last_number, profile.clone()))),
        }
        let mut worker = Worker::new(profile, session, grant, charge);
        worker.is_paused = self.is_draining;
        let signal = Arc::clone(&worker.signal);
        self.workers.insert(self.last_number, worker);
        Ok((self.last_number, signal))
    }

    /// Announces the workers that have had to wait for a tick.
    pub(super) fn announce_waiting(&mut self) {
        for number in self.churn.tick() {
            self.reports.push((
                None,
                Report::Joined(number, self.workers[&number].profile.clone()),
            ));
        }
    }

    /// Ends a worker. The jobs that it has taken stay with it, and the others go back.
    pub(super) fn remove(&mut self, number: WorkerNumber, reason: JobError, now: Instant) {
        let Some(mut worker) = self.workers.remove(&number) else {
            return;
        };
        if !self.churn.unannounced.remove(&number) {
            self.reports.push((None, Report::Left(number)));
            if !worker.has_had_job {
                self.churn.count_wasted(worker.session);
            }
        }
        let _ = worker.signal.end.set(reason);
        self.decline(worker.pause(), now);
    }

    fn decline(&mut self, tickets: Vec<Ticket>, now: Instant) {
        for ticket in tickets {
            let _ = self.finish(ticket, Outcome::Declined, now);
        }
    }

    /// Stops new jobs for a worker. The jobs that it has not taken go back.
    pub(super) fn pause(&mut self, number: WorkerNumber, now: Instant) {
        let untaken = self.workers.get_mut(&number).map(Worker::pause);
        self.decline(untaken.unwrap_or_default(), now);
    }

    pub(super) fn resume(&mut self, number: WorkerNumber) {
        if let Some(worker) = self.workers.get_mut(&number) {
            worker.is_paused = self.is_draining;
            self.invite(number);
        }
    }

    /// Pauses all present and future workers for good.
    pub(super) fn drain(&mut self, now: Instant) {
        self.is_draining = true;
        for number in select(&self.workers, |_| true) {
            self.pause(number, now);
        }
    }

    /// Tells the workers of serial jobs to give them back, unless they can resume them.
    pub(super) fn stop_serial(&mut self, now: Instant) {
        for ticket in select(&self.attempts, |attempt| {
            attempt.is_serial() && !attempt.is_resumable()
        }) {
            self.begin_release(ticket, now);
        }
    }

    /// Stops the serial attempts that have been without a majority for too long. Returns whether any is running.
    pub(super) fn require_majority(&mut self, confirmed_at: Option<Instant>, now: Instant) -> bool {
        let is_overdue = |attempt: &Attempt| {
            let since = confirmed_at.map_or(attempt.began, |at| at.max(attempt.began));
            attempt.is_serial() && now >= since + ResumeKey::OUTAGE_MAX
        };
        for ticket in select(&self.attempts, is_overdue) {
            self.stop(ticket, StopReason::Superseded, Outcome::Released, now);
        }
        self.count_running(Attempt::is_serial) > 0
    }

    /// Returns the serial attempts that their owners may have lost sight of. This node holds their keys for them.
    pub(super) fn strays(&mut self) -> BTreeSet<(LineId, JobId)> {
        let mut strays = BTreeSet::new();
        self.strays.retain(|ticket| {
            let attempt = self.attempts.get(ticket);
            let running = attempt.filter(|attempt| self.by_job.get(&attempt.id) == Some(ticket));
            strays.extend(running.and_then(|attempt| Some((attempt.line?, attempt.id))));
            running.is_some()
        });
        strays
    }

    pub(super) fn set_traceback(&mut self, ticket: Ticket, traceback: &str) {
        if let Some(attempt) = self.attempts.get_mut(&ticket) {
            attempt.traceback = Some(shorten_traceback(traceback));
        }
    }

    pub(super) fn begin_release(&mut self, ticket: Ticket, now: Instant) {
        self.stop(ticket, StopReason::Ended, Outcome::Released, now);
    }

    pub(super) fn set_stop_timeout(&mut self, ticket: Ticket, timeout: Duration) {
        if let Some(attempt) = self.attempts.get_mut(&ticket) {
            attempt.stop_timeout = timeout;
        }
    }

    /// Lets the resumable attempts of one session, or of all, wait for their agents.
    pub(super) fn suspend(&mut self, session: Option<u64>, now: Instant) {
        for ticket in select(&self.attempts, |attempt| {
            attempt.mark.is_some()
                && attempt.is_taken
                && session.is_none_or(|session| session == attempt.session)
        }) {
            self.stop(ticket, StopReason::Ended, Outcome::Lost, now);
            // Report the attempt as lost even if it was stopped earlier. The agent may not have heard of that stop, so
            // a serial attempt must keep its key.
            if let Some(attempt) = self.attempts.get_mut(&ticket)
                && let Some((_, outcome)) = &mut attempt.stopping
            {
                *outcome = Outcome::Lost;
            }
            self.end_stop(ticket, now);
        }
    }

    /// Takes a slot of the session's first worker for a topic, and returns that worker.
    pub(super) fn reserve_slot(&mut self, session: u64, topic: &Topic) -> Option<WorkerNumber> {
        let (number, worker) = self.workers.iter_mut().find(|(_, worker)| {
            worker.session == session && worker.profile.pattern.matches(topic)
        })?;
        worker.take_slot();
        Some(*number)
    }

    pub(super) fn free_reserved_slot(&mut self, number: WorkerNumber) {
        self.free_slot(number, NO_TICKET);
    }

    fn free_slot(&mut self, number: WorkerNumber, ticket: Ticket) {
        if let Some(worker) = self.workers.get_mut(&number) {
            worker.free_slot(ticket);
            self.invite(number);
        }
    }

    pub(super) fn resume_attempt(
        &mut self,
        resumed: Resumed<'_>,
        now: Instant,
    ) -> Result<Taken, StopReason> {
        let Record {
            id,
            ref spec,
            ref status,
            ..
        } = *resumed.record;
        let number = status.attempt;
        if self.outcomes.of(id, number).is_some() {
            return Err(StopReason::Superseded);
        }
        // This node may not have noticed yet that the agent's last connection has ended.
        if let Some(former) = self.by_job.get(&id).map(|ticket| &self.attempts[ticket]) {
            if !former.is(number, resumed.mark) || former.stop.initialized() {
                return Err(*former.stop.get().unwrap_or(&StopReason::Superseded));
            }
            // An offer has brought this attempt to the same session. So the agent means one that the owner does not
            // know, or that of a deleted job with the same key.
            if former.session == resumed.session && !former.is_resumed {
                return Err(StopReason::Superseded);
            }
            // The former attempt counts as lost, so that no scheduler ends the job.
            let ticket = self.by_job[&id];
            self.stop(ticket, StopReason::Superseded, Outcome::Lost, now);
            self.end_stop(ticket, now);
        }
        let mut attempt = Attempt {
            generation: resumed.record.generation(),
            worker: resumed.worker,
            is_taken: true,
            mark: Some(resumed.mark),
            is_resumed: true,
            announce_at: Some(now),
            ..Attempt::new(id, spec, resumed.session, (resumed.holder, number), now)
        };
        self.reports.extend(attempt.announce(now));
        let ticket = self.insert(attempt);
        self.strays.extend(spec.line().map(|_| ticket));
        Ok(self.hand_out(ticket, resumed.task.message(spec)))
    }

    fn insert(&mut self, attempt: Attempt) -> Ticket {
        self.last_number += 1;
        self.by_job.insert(attempt.id, self.last_number);
        self.attempts.insert(self.last_number, attempt);
        self.last_number
    }

    fn hand_out(&mut self, ticket: Ticket, message: Message) -> Taken {
        let attempt = &self.attempts[&ticket];
        self.outputs.begin(attempt.id, attempt.number());
        Taken {
            ticket,
            id: attempt.id,
            attempt: attempt.number(),
            is_redelivered: attempt.is_redelivered,
            message,
            stop: Arc::clone(&attempt.stop),
            is_serial: attempt.is_serial(),
            is_resumable: attempt.mark.is_some(),
        }
    }

    /// Ends the workers and the attempts of one session, or of all if the node is leaving.
    pub(super) fn end_session(&mut self, session: Option<u64>, now: Instant) {
        if session.is_none() {
            self.suspend(None, now);
        }
        let has_ended = |other| session.is_none_or(|session| session == other);
        for number in select(&self.workers, |worker| has_ended(worker.session)) {
            self.remove(number, JobError::Ended, now);
        }
        let outcome = session.map_or(Outcome::Released, |_| Outcome::Abandoned);
        for ticket in select(&self.attempts, |attempt| has_ended(attempt.session)) {
            self.stop(ticket, StopReason::Ended, outcome.clone(), now);
            self.end_stop(ticket, now);
            self.attempts.remove(&ticket);
        }
        self.running_alone.retain(|session, _| !has_ended(*session));
    }

    /// Ends the workers and attempts of a session that its changed rights no longer allow.
    pub(super) fn review_session(&mut self, session: u64, grant: &Grant, now: Instant) {
        for number in select(&self.workers, |worker| worker.session == session) {
            if let Err(denied) = grant.work(&self.workers[&number].profile.pattern) {
                self.remove(number, denied.into(), now);
            }
        }
        for ticket in select(&self.attempts, |attempt| {
            attempt.session == session && grant.work(&(&attempt.topic).into()).is_err()
        }) {
            self.stop(ticket, StopReason::Superseded, Outcome::Released, now);
        }
    }

    /// Hands a worker its next job, if it has one.
    pub(super) fn take(&mut self, number: WorkerNumber, now: Instant) -> Option<Taken> {
        loop {
            let worker = self.workers.get_mut(&number)?;
            let (ticket, message) =
                worker.take(self.running_alone.contains_key(&worker.session))?;
            let attempt = self.attempts.get_mut(&ticket)?;
            if attempt.stop.initialized() {
                let _ = self.finish(ticket, Outcome::Lost, now);
                continue;
            }
            attempt.last_sign = now;
            attempt.is_taken = true;
            attempt.is_redelivered |= self.pauses.is_waking(now);
            if std::mem::take(&mut attempt.is_withheld) {
                self.running_alone.insert(attempt.session, ticket);
            }
            self.invite(number);
            return Some(self.hand_out(ticket, message));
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
        self.end_stop(ticket, now);
        let attempt = self.attempts.remove(&ticket).ok_or(StopReason::Ended)?;
        let stopped = attempt.stop.get().copied();
        if stopped.is_none() {
            let remarks = attempt.remarks(&outcome);
            if attempt.is_resumed {
                self.outcomes
                    .note_end_of_resumed(attempt.id, attempt.number(), now);
            }
            if let Some(mark) = attempt.mark.filter(|_| attempt.announce_at.is_some()) {
                self.outcomes.announce(
                    attempt.id,
                    (attempt.number(), mark),
                    (outcome.clone(), remarks.clone()),
                    now,
                );
            }
            self.report(attempt.id, attempt.schedulers, (outcome, remarks), now);
        }
        if let Some(worker) = attempt.worker {
            self.free_slot(worker, ticket);
        }
        if self.running_alone.get(&attempt.session) == Some(&ticket) {
            self.running_alone.remove(&attempt.session);
            let workers = self.workers.values();
            let of_session = workers.filter(|worker| worker.session == attempt.session);
            of_session.for_each(Worker::wake_if_withholding);
        }
        stopped.map_or(Ok(()), Err)
    }

    /// Takes a job away from its worker. The slot stays taken if the worker may be busy with it.
    fn stop(&mut self, ticket: Ticket, reason: StopReason, outcome: Outcome, now: Instant) {
        if self
            .attempts
            .get(&ticket)
            .is_some_and(|attempt| attempt.is_withheld)
        {
            let _ = self.finish(ticket, outcome, now);
        } else if let Some(attempt) = self.attempts.get_mut(&ticket)
            && attempt.stop.set(reason).is_ok()
        {
            self.outputs.end(attempt.id, &outcome);
            attempt.stopping = Some((now, outcome));
            if attempt.is_stop_overdue(now) {
                self.end_stop(ticket, now);
            }
        }
    }

    /// Reports the outcome of a stopped attempt, unless that has happened already.
    fn end_stop(&mut self, ticket: Ticket, now: Instant) {
        if let Some(attempt) = self.attempts.get_mut(&ticket)
            && let Some((_, outcome)) = attempt.stopping.take()
        {
            let (id, schedulers) = (attempt.id, std::mem::take(&mut attempt.schedulers));
            let remarks = attempt.remarks(&outcome);
            self.report(id, schedulers, (outcome, remarks), now);
        }
    }

    fn report(
        &mut self,
        id: JobId,
        schedulers: Vec<(NodeId, u32)>,
        (outcome, remarks): (Outcome, Remarks),
        now: Instant,
    ) {
        let outcome = match outcome {
            // The node has sent the worker away, so the job is not at fault.
            Outcome::Abandoned if self.is_draining => Outcome::Released,
            outcome => outcome,
        };
        self.by_job.remove(&id);
        self.outputs.end(id, &outcome);
        for (node, number) in &schedulers {
            self.send(
                node,
                Report::Ended(id, *number, outcome.clone(), remarks.clone()),
            );
        }
        if outcome.is_retained() {
            self.outcomes
                .retain(id, schedulers, (outcome, remarks), now);
        }
    }

    /// Enforces deadlines, and sends the progress reports since the last tick.
    pub(super) fn tick(&mut self, now: Instant) {
        self.pauses.observe(now);
        self.outcomes.forget_old(now);
        self.outputs.tick(now);
        let announcements = self.outcomes.announcements(now);
        self.reports
            .extend(announcements.map(|report| (None, report)));
        for ticket in select(&self.attempts, |attempt| attempt.is_late(now)) {
            let error = StopReason::Deadline.to_string();
            self.stop(ticket, StopReason::Deadline, Outcome::Failed(error), now);
        }
        for ticket in select(&self.attempts, |attempt| attempt.is_stop_overdue(now)) {
            self.end_stop(ticket, now);
        }
        for attempt in self.attempts.values_mut() {
            self.reports.extend(attempt.announce(now));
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
            if !self.churn.unannounced.contains(number) {
                self.reports
                    .push(to_node(Report::Joined(*number, worker.profile.clone())));
            }
        }
    }

    pub(super) fn disconnect(&mut self, node: &NodeId) {
        self.outputs.disconnect(node);
        // That scheduler may give a job to another worker before this node's worker has taken it.
        for (ticket, attempt) in &mut self.attempts {
            if attempt.schedulers.iter().any(|(other, _)| other == node) {
                attempt.is_redelivered = true;
                self.strays.extend(attempt.line.map(|_| *ticket));
            }
        }
        for worker in self.workers.values_mut() {
            worker.line.retain(|other| other != node);
            worker.invited.retain(|other| other != node);
        }
        for number in select(&self.workers, |worker| !worker.line.is_empty()) {
            self.invite(number);
        }
    }

    pub(super) fn receive(&mut self, from: &NodeId, order: Order, now: Instant) {
        let is_alone = matches!(order, Order::OfferAlone(_));
        match order {
            Order::Offer(offer) | Order::OfferAlone(offer) => {
                let worker = offer.worker;
                self.consider(from, *offer, is_alone, now);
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
            Order::Inquire(id, number) => {
                if self.adopt(from, id, number) {
                    let mark = self.attempts[&self.by_job[&id]].mark;
                    self.send(from, Report::Running(id, number, None, mark));
                } else {
                    let report = self.outcomes.answer_inquiry(from, id, number, now);
                    self.send(from, report);
                }
            }
            Order::Moved(id, number, mark) => {
                match self.by_job.get(&id).map(|ticket| &self.attempts[ticket]) {
                    Some(attempt) if !attempt.is(number, mark) => {
                        self.receive(from, Order::Stop(id, StopReason::Superseded), now)
                    }
                    // Skip an attempt that no scheduler has asked about yet, because its agent has returned here since
                    // the order was sent.
                    Some(attempt)
                        if attempt.announce_at.is_none() && attempt.stopping.is_none() =>
                    {
                        self.left_behind.push(attempt.session)
                    }
                    _ => {}
                }
            }
            Order::Stop(id, reason) => {
                if let Some(&ticket) = self.by_job.get(&id) {
                    let outcome = match self.attempts[&ticket].mark {
                        // Reporting `Lost` would make the scheduler wait for the agent to resume.
                        Some(_) => Outcome::Released,
                        None => Outcome::Lost,
                    };
                    self.stop(ticket, reason, outcome, now);
                }
            }
            Order::Settled(id, number) => self.outcomes.settle(from, id, number),
        }
    }

    fn consider(&mut self, from: &NodeId, offer: Offer, is_alone: bool, now: Instant) {
        let (id, number) = (offer.id, offer.attempt);
        let worker = self.workers.get_mut(&offer.worker);
        let is_reserved =
            worker.is_some_and(|worker| offer.is_invited && worker.end_invitation(from));
        // A new owner may not know that the job is running here, or is done.
        let is_of_earlier_job =
            |generation: Option<u64>| generation.is_some() && generation < offer.generation;
        if self.adopt(from, id, number) {
            // The attempt of an earlier job with this key gives way, and its end gives the offer back.
            if let Some(attempt) = self.attempts.get_mut(&self.by_job[&id])
                && is_of_earlier_job(attempt.generation)
            {
                attempt.generation = offer.generation;
                self.receive(from, Order::Stop(id, StopReason::Superseded), now);
            }
            return;
        }
        if let Some(done) = self.outcomes.result(id, number)
            && !matches!(&done, Report::Ended(.., remarks) if is_of_earlier_job(remarks.generation))
        {
            return self.send(from, done);
        }
        if self.outcomes.take_denial(from, id, number) {
            return self.send(from, Report::ended(id, number, Outcome::Declined));
        }
        let worker = self.workers.get_mut(&offer.worker);
        let Some(worker) = worker.filter(|worker| worker.has_slot(is_reserved)) else {
            return self.send(from, Report::ended(id, number, Outcome::Declined));
        };
        if !worker.may_receive(&offer.spec) {
            return self.send(from, Report::ended(id, number, Outcome::Forbidden));
        }
        worker.accept(
            self.last_number + 1,
            offer.task.message(&offer.spec),
            is_alone,
        );
        let attempt = Attempt {
            generation: offer.generation,
            is_redelivered: !offer.is_first,
            worker: Some(offer.worker),
            is_withheld: is_alone,
            mark: worker.profile.mark,
            ..Attempt::new(id, &offer.spec, worker.session, (from.clone(), number), now)
        };
        self.insert(attempt);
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
        attempt.announce_at = None;
        true
    }

    /// Reserves the free slots of a worker for the schedulers in its line.
    fn invite(&mut self, number: WorkerNumber) {
        let Some(worker) = self.workers.get_mut(&number) else {
            return;
        };
        while worker.has_slot(false)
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

fn select<T>(numbered: &BTreeMap<u64, T>, is_wanted: impl Fn(&T) -> bool) -> Vec<u64> {
    let wanted = numbered.iter().filter(|(_, value)| is_wanted(value));
    wanted.map(|(number, _)| *number).collect()
}

/// Tickets begin at 1.
const NO_TICKET: Ticket = 0;
const OF_SESSION_MAX: usize = 256;
