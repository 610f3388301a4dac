//! Gives jobs to workers, and follows each attempt until its end.

mod attempts;
mod matcher;
mod retries;
mod stops;
mod turns;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use tidings_identity::NodeId;
use tidings_membership::{Scope, Topic};

use self::attempts::Attempts;
use self::matcher::{Match, Matcher};
use self::stops::Stops;
use super::ledger::{Change, Ledger};
use super::retention::Retention;
use super::runs;
use super::serial::Serial;
use super::step::{BATCH_MAX, Phase};
use super::untried::Untried;
use crate::features::jobs::id::JobId;
use crate::features::jobs::info::{JobState, StopReason};
use crate::features::jobs::notes::Excerpt;
use crate::features::jobs::protocol::{Offer, Order, Outcome, Remarks, Report, WorkerNumber};
use crate::features::jobs::record::{Content, Record, Spec, WAITS_FOR};
use crate::features::jobs::status::WorkerName;
use crate::features::jobs::store::error::{Result, StoreError};
use crate::features::jobs::store::summary::Row;
use crate::features::jobs::store::tables::{Place, Queue, Timer};
use crate::features::quorum::listing::GIVE_UP;
use crate::features::resume_key::{EXCLUSIVE_WAIT, Mark};

#[derive(Default)]
pub(super) struct Dispatch {
    matcher: Matcher,
    attempts: Attempts,
    stops: Stops,
    pub(super) serial: Serial,
    pub(super) untried: Untried,
    /// Whether jobs wait for their new owner instead of going to workers.
    is_paused: bool,
}

/// The offers of one step.
pub(super) struct Offers {
    /// The nodes with unanswered inquiries. A new job for such a node could overtake an earlier job whose attempt
    /// turns out to be lost.
    asked: BTreeSet<NodeId>,
    jobs: usize,
    bytes: usize,
}

impl Dispatch {
    pub(super) fn load(&mut self, ledger: &mut Ledger<'_>) -> Result<()> {
        self.untried.doubt_all(ledger);
        for (queue, place) in ledger.tables.all_first_queued()? {
            self.matcher.set_first(&queue, Some(place));
        }
        for id in ledger.tables.with_timer(Timer::Start, usize::MAX)? {
            self.attempts
                .follow(ledger, &ledger.tables.indexed_row(id)?.record);
        }
        self.serial.load(ledger)
    }

    /// Returns the place of the first ready job in each queue.
    pub(super) fn first_jobs(&self) -> &BTreeMap<Queue, Place> {
        self.matcher.firsts()
    }

    pub(super) fn connect(&mut self, ledger: &mut Ledger<'_>, node: &NodeId) -> Result<()> {
        if ledger
            .tables
            .summary
            .holders
            .keys()
            .any(|holder| holder.node == *node)
        {
            self.untried.doubt_all(ledger);
        }
        self.untried.doubt_runs(ledger);
        self.matcher.remove_node(node);
        self.stops.connect(ledger, node);
        self.attempts.connect(ledger, node)
    }

    /// Handles the end of a pause of this node.
    pub(super) fn resume_after(&mut self, ledger: &Ledger<'_>, pause: Duration) {
        self.serial.end_turns();
        // The links may still seem to work, although the peers have given this node up.
        if pause > ledger.peers.hold / 2 {
            self.untried.doubt_all(ledger);
        }
    }

    pub(super) fn disconnect(
        &mut self,
        ledger: &mut Ledger<'_>,
        node: &NodeId,
        has_left: bool,
    ) -> Result<()> {
        self.matcher.remove_node(node);
        self.serial.disconnect(node);
        if !has_left {
            self.untried.doubt_named();
        }
        let is_gone = |other: &NodeId| has_left && other == node;
        self.stops
            .advance(&mut self.serial, is_gone, Duration::ZERO, ledger.moment.now);
        for (node, id, number) in self.attempts.on(is_gone) {
            self.lose(ledger, (&node, id, number), Duration::ZERO)?;
        }
        Ok(())
    }

    /// Gives the jobs of nodes that are gone, and of agents that have not come back, to other workers.
    pub(super) fn advance(&mut self, ledger: &mut Ledger<'_>) -> Result<()> {
        let now = ledger.moment.now;
        self.matcher.review_permissions(now);
        self.attempts.settle_passed_on(ledger)?;
        let is_gone = |node: &NodeId| ledger.peers.is_gone(node, now);
        self.attempts.postpone_inquiries(is_gone);
        let hold = ledger.peers.hold;
        // A node that is cut off goes on with its serial attempts until it misses its majority.
        let stopped_after = hold.max(EXCLUSIVE_WAIT);
        let has_stopped = |node: &NodeId| ledger.peers.is_absent_for(node, stopped_after, now);
        self.stops
            .advance(&mut self.serial, has_stopped, stopped_after, now);
        for (node, id, number) in self.attempts.on(is_gone) {
            if ledger.peers.is_absent_for(&node, stopped_after, now) {
                self.lose(ledger, (&node, id, number), stopped_after)?;
            } else if ledger.tables.indexed_row(id)?.record.spec.line().is_none()
                || ledger.peers.left_for(&node, now).is_some()
            {
                self.lose(ledger, (&node, id, number), hold)?;
            }
        }
        // An attempt may have been handed over while it waited for its agent, after its node had left.
        for (node, id, number) in self
            .attempts
            .on(|node| ledger.peers.left_for(node, now).is_some())
        {
            if let Some(time) = ledger.peers.left_for(&node, now)
                && ledger
                    .tables
                    .indexed_row(id)?
                    .record
                    .resume_wait()
                    .is_some()
            {
                self.lose(ledger, (&node, id, number), time)?;
            }
        }
        while let Some((node, id, number)) = self.attempts.next_overdue(now) {
            self.end_attempt(
                ledger,
                (&node, id, number),
                &Outcome::Lost,
                Remarks::default(),
            )?;
        }
        Ok(())
    }

    /// Handles an attempt that has been lost for `lost_for`. The attempt ends, or is suspended if its agent can
    /// resume it.
    fn lose(
        &mut self,
        ledger: &mut Ledger<'_>,
        (node, id, number): (&NodeId, JobId, u32),
        lost_for: Duration,
    ) -> Result<()> {
        if self.attempts.number(node, id) != Some(number) {
            return Ok(());
        }
        let Some(wait) = ledger.tables.indexed_row(id)?.record.resume_wait() else {
            return self.end_attempt(
                ledger,
                (node, id, number),
                &Outcome::Lost,
                Remarks::default(),
            );
        };
        let until = ledger.moment.now + wait.saturating_sub(lost_for).max(ANNOUNCEMENT_WAIT);
        if let Some(worker) = self.attempts.suspend(node, id, until) {
            self.matcher.free_slot(node, worker);
        }
        Ok(())
    }

    /// A pause begins with inquiries about all attempts. Their answers show that no offer is under way.
    pub(super) fn set_paused(&mut self, ledger: &mut Ledger<'_>, is_paused: bool) {
        if !std::mem::replace(&mut self.is_paused, is_paused) && is_paused {
            self.attempts.inquire_all(ledger, |_| true);
        }
    }

    pub(super) fn awaits_inquiries(&self, ledger: &Ledger<'_>) -> bool {
        let asked = self.attempts.asked_nodes();
        ledger.peers.connected().any(|node| asked.contains(node))
    }

    pub(super) fn begin_offers(&mut self, ledger: &mut Ledger<'_>) -> Result<Offers> {
        self.serial.review(ledger)?;
        self.follow_turns(ledger)?;
        Ok(Offers {
            asked: self.attempts.asked_nodes(),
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
        let may_get =
            |node: &NodeId| !ledger.moment.congested.contains(node) && !offers.asked.contains(node);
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
            mark,
            is_invited,
        } = found;
        let old = ledger.tables.indexed_row(id)?;
        // If many jobs expire at once, the retention may not have got to this one.
        let has_expired = old.due_ms <= ledger.time.earliest_ms;
        if has_expired || runs::is_overtaken(ledger, &old.record)? {
            self.matcher.free_slot(&node, worker);
            if is_invited {
                self.matcher.invite(&node, worker);
            }
            match has_expired {
                true => retention.expire(ledger, old)?,
                false => runs::cancel(ledger, old)?,
            }
            return Ok(0);
        }
        let content = ledger.tables.content(id)?;
        let bytes = content.bytes();
        let Content::Task(task) = content else {
            return Err(StoreError::Damaged);
        };
        let mut new = old.clone();
        new.record.notes.is_woken = false;
        new.record.notes.progress = None;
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
            generation: old.record.generation(),
            is_first: self.untried.has(ledger, &old.record),
        });
        new.record.set_mark(mark);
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
        self.attempts.end_inquiry(node, &report);
        match report {
            Report::Joined(worker, profile) => self.matcher.add_worker(node, worker, profile),

            Report::Left(worker) => {
                self.matcher.remove_worker(node, worker);
                self.attempts.inquire_of_worker(ledger, node, worker);
            }
            Report::Invite(worker) => self.matcher.invite(node, worker),
            Report::Running(id, number, progress, mark) => {
                self.confirm(ledger, (node, id, number), progress, mark)?
            }
            Report::Resumed(id, number, mark) => self.resume(ledger, (node, id, number), mark)?,
            Report::ResumedAndEnded(id, number, mark) => match ledger.tables.row(id)? {
                Some(row) if row.is_owned && row.record.is_resumable_by(number, mark) => {
                    self.resume(ledger, (node, id, number), mark)?
                }
                Some(row) if row.is_owned => {
                    self.stops.end_on_all_nodes(&mut self.serial, id, number);
                    // Do not ask if that node runs a later attempt, because the inquiry would relabel it with this
                    // number.
                    if self.attempts.number(node, id).is_none() {
                        ledger.send(node, Order::Inquire(id, number));
                    }
                }
                _ => {}
            },
            Report::Ended(id, number, Outcome::Lost, _) => {
                self.stops.lose((node, id, number), None, ledger.moment.now);
                self.lose(ledger, (node, id, number), Duration::ZERO)?;
            }
            Report::Ended(id, number, outcome, remarks) => {
                let is_other = |row: Row| row.record.generation() != remarks.generation;
                self.stops.end(&mut self.serial, node, id, number);
                let followed = self.attempts.number(node, id);
                if remarks.generation.is_some() && ledger.tables.row(id)?.is_some_and(is_other) {
                    // The outcome belongs to another job with this key, and may have crossed the offer of this one.
                    ledger.send(node, Order::Settled(id, number));
                    if let Some(number) = followed {
                        self.attempts.inquire(ledger, node.clone(), id, number);
                    }
                    return Ok(());
                }
                if let Outcome::Done(result) = &outcome {
                    self.take_attempt(node, id);
                    finish(ledger, node, id, number, result.clone())?;
                } else {
                    self.end_attempt(ledger, (node, id, number), &outcome, remarks)?;
                }
                if outcome.is_retained()
                    && (followed.is_some() || !self.attempts.pass_on(node, id, number))
                {
                    ledger.send(node, Order::Settled(id, number));
                }
            }
        }
        Ok(())
    }

    /// Handles the report that an attempt is running.
    fn confirm(
        &mut self,
        ledger: &mut Ledger<'_>,
        (node, id, number): (&NodeId, JobId, u32),
        progress: Option<String>,
        mark: Option<Mark>,
    ) -> Result<()> {
        if self.attempts.confirm(node, id, progress.as_deref()) || self.stops.has(node, id, number)
        {
            return Ok(());
        }
        self.adopt(ledger, (node, id, number), mark)
    }

    /// Follows an attempt to the node on which its agent has resumed it.
    fn resume(
        &mut self,
        ledger: &mut Ledger<'_>,
        (node, id, number): (&NodeId, JobId, u32),
        mark: Mark,
    ) -> Result<()> {
        let is_awaited = |row: &Row| row.is_owned && row.record.is_resumable_by(number, mark);
        let Some(old) = ledger.tables.row(id)?.filter(is_awaited) else {
            // A later offer to that node joins the attempt that is running there.
            if self.attempts.number(node, id).is_some() {
                return Ok(());
            }
            return self.adopt(ledger, (node, id, number), Some(mark));
        };
        let mut new = old.clone();
        let worker = new
            .record
            .status
            .worker
            .as_mut()
            .ok_or(StoreError::Damaged)?;
        let former = std::mem::replace(&mut worker.node, node.clone());
        if former == *node {
            self.attempts.confirm(node, id, None);
            self.attempts.inquire(ledger, former, id, number);
            return Ok(());
        }
        // That node may not have noticed yet that the agent has gone.
        ledger.send(&former, Order::Moved(id, number, mark));
        self.attempts.note_move(&former, id);
        self.take_attempt(&former, id);
        ledger.decide(Some(old), new)
    }

    /// Handles the report that an attempt is running, which this node has given up.
    fn adopt(
        &mut self,
        ledger: &mut Ledger<'_>,
        (node, id, number): (&NodeId, JobId, u32),
        mark: Option<Mark>,
    ) -> Result<()> {
        let Some(old) = ledger.tables.row(id)? else {
            if ledger.deletion(id)?.is_some() {
                ledger.send(node, Order::Stop(id, StopReason::Cancelled));
            }
            return Ok(());
        };
        let state = old.record.status.state;
        if old.is_owned && state == JobState::Waiting {
            if self.attempts.has_left(node, id) {
                // The attempt has ended on the node to which its agent has moved.
                return Ok(());
            }
            let mut new = after_report(ledger, &old, JobState::Running, node, number);
            new.record.set_mark(mark);
            retries::take_back_failure(&mut new.record, number);
            return ledger.decide(Some(old), new);
        }
        if let Some(mark) = mark
            && old.is_owned
            && old.record.is_resumable_by(number, mark)
        {
            // Two nodes have had the attempt. If the recorded node has lost it, the agent must be on the reporting
            // node.
            let known = old.record.status.running_on();
            if known.is_some_and(|known| self.attempts.suspended_until(known, id).is_some()) {
                return self.resume(ledger, (node, id, number), mark);
            }
            ledger.send(node, Order::Moved(id, number, mark));
        } else if old.is_owned || state.has_ended() {
            if mark.is_some() {
                // After a resumption, the node reports the end only to schedulers that have asked about the attempt.
                ledger.send(node, Order::Inquire(id, number));
            }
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
        (node, id, number): (&NodeId, JobId, u32),
        outcome: &Outcome,
        remarks: Remarks,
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
        ledger.stats.retried += u64::from(retries::apply(
            ledger.time,
            &mut new.record,
            outcome,
            remarks,
        ));
        ledger.decide(Some(old), new)
    }

    /// Stops following an attempt. Returns the worker whose slot is free now, if that is known.
    fn take_attempt(&mut self, node: &NodeId, id: JobId) -> Option<WorkerNumber> {
        self.attempts
            .remove(node, id)
            .inspect(|worker| self.matcher.free_slot(node, *worker))
    }

    pub(super) fn follow(&mut self, ledger: &mut Ledger<'_>, change: &Change) -> Result<()> {
        self.untried.follow(ledger, change);
        self.serial.follow(&ledger.moment.accounts, change);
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
            // Another owner has recorded that the agent resumed the attempt on a new node.
            None if old.mark().zip(new).is_some_and(|(mark, new)| {
                new.record.is_resumable_by(old.status.attempt, mark)
            }) => {}
            None => {
                let attempt = (node, old.status.attempt);
                self.stops
                    .begin(ledger, &mut self.serial, attempt, old, stop_reason(new));
                if let until @ Some(_) = self.attempts.suspended_until(node, old.id) {
                    self.stops
                        .lose((node, old.id, attempt.1), until, ledger.moment.now);
                }
            }
        }
        self.take_attempt(node, old.id);
    }

    pub(super) fn has_queued_jobs(&self) -> bool {
        self.matcher.topics() > 0 || self.serial.has_backlog()
    }

    pub(super) fn progress(&self, record: &Record) -> Option<String> {
        if record.status.state == JobState::Waiting {
            let blocker = self
                .serial
                .blocker(record)
                .map(|job| format!("{WAITS_FOR}{job}"));
            let lacks_majority = self.serial.lacks_majority && record.spec.line().is_some();
            return blocker
                .or(lacks_majority
                    .then(|| format!("waits for a majority of the voters; {GIVE_UP}")));
        }
        self.attempts
            .progress(record.status.running_on()?, record.id)
    }

    pub(super) fn workers_for(&self, scope: &Scope, topic: &Topic) -> usize {
        self.matcher.workers_for(scope, topic)
    }

    /// Returns the number of topics with queued jobs, unless this job's topic is among them.
    pub(super) fn count_other_topics(&self, spec: &Spec) -> Option<usize> {
        (!self.matcher.has_topic(&spec.scope, &spec.topic)).then(|| self.matcher.topics())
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
    new.record.notes.progress = None;
    new.record.notes.payload = ledger
        .tables
        .content(id)?
        .task()
        .map(|task| Excerpt::of(&task.payload));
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

/// A new owner waits at least this long for the report that an attempt was resumed, which comes once a second.
const ANNOUNCEMENT_WAIT: Duration = Duration::from_secs(3);
/// A step offers no further job once it has offered this many bytes.
const OFFERED_BYTES_MAX: usize = 4 << 20;
