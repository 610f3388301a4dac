//! The slots of one worker, and the schedulers that wait for them.

use std::collections::VecDeque;
use std::sync::Arc;

use tidings_bounds::accounts::Charge;
use tidings_identity::NodeId;
use tokio::sync::{Notify, SetOnce};

use super::attempt::Ticket;
use crate::core::access::grant::Grant;
use crate::core::message::Message;
use crate::features::jobs::error::JobError;
use crate::features::jobs::protocol::WorkerProfile;
use crate::features::jobs::record::Spec;

#[derive(Debug)]
pub(super) struct Worker {
    pub(super) profile: WorkerProfile,
    pub(super) session: u64,
    grant: Option<Arc<Grant>>,
    pub(super) signal: Arc<WorkerSignal>,
    busy: usize,
    /// The attempts that the worker has not taken yet. It gets no more beyond [`UNTAKEN_BYTES_MAX`].
    untaken: VecDeque<(Ticket, Message)>,
    untaken_bytes: usize,
    /// The schedulers that wait for a slot. They take turns.
    pub(super) line: VecDeque<NodeId>,
    /// The schedulers for which a slot is reserved.
    pub(super) invited: Vec<NodeId>,
    /// The attempt that runs alone, or waits to do so as the last untaken one.
    alone: Option<Ticket>,
    pub(super) is_paused: bool,
    pub(super) has_had_job: bool,
    _charge: Charge,
}

/// Tells a worker that it has a job to take, or has ended.
#[derive(Debug, Default)]
pub(crate) struct WorkerSignal {
    pub(crate) changed: Notify,
    pub(crate) end: SetOnce<JobError>,
}

impl Worker {
    pub(super) fn new(
        profile: WorkerProfile,
        session: u64,
        grant: Option<Arc<Grant>>,
        charge: Charge,
    ) -> Self {
        Self {
            profile,
            session,
            grant,
            signal: Arc::default(),
            busy: 0,
            untaken: VecDeque::new(),
            untaken_bytes: 0,
            line: VecDeque::new(),
            invited: Vec::new(),
            alone: None,
            is_paused: false,
            has_had_job: false,
            _charge: charge,
        }
    }

    /// Whether the worker accepts a job, for which a slot may be reserved.
    pub(super) fn has_slot(&self, is_reserved: bool) -> bool {
        let is_free = self.busy + self.invited.len() < self.profile.slots
            && self.untaken_bytes < UNTAKEN_BYTES_MAX;
        (is_reserved || is_free) && !self.is_paused && self.alone.is_none()
    }

    pub(super) fn may_receive(&self, spec: &Spec) -> bool {
        let is_allowed = |grant: &Arc<Grant>| grant.work(&(&spec.topic).into()).is_ok();
        self.profile.scope == spec.scope
            && self.profile.pattern.matches(&spec.topic)
            && self.grant.as_ref().is_none_or(is_allowed)
    }

    /// Takes a slot for a resumed attempt, even if none is free.
    pub(super) fn take_slot(&mut self) {
        self.busy += 1;
    }

    pub(super) fn accept(&mut self, ticket: Ticket, message: Message, is_alone: bool) {
        self.busy += 1;
        self.has_had_job = true;
        self.alone = is_alone.then_some(ticket);
        self.untaken_bytes += message.size_bytes();
        self.untaken.push_back((ticket, message));
        self.signal.changed.notify_one();
    }

    /// Returns the next untaken attempt, unless it has to wait until it can run alone.
    pub(super) fn take(&mut self, session_runs_one_alone: bool) -> Option<(Ticket, Message)> {
        let (next, _) = self.untaken.front()?;
        if self.alone == Some(*next) && (self.busy > 1 || session_runs_one_alone) {
            return None;
        }
        let (ticket, message) = self.untaken.pop_front()?;
        self.untaken_bytes -= message.size_bytes();
        Some((ticket, message))
    }

    pub(super) fn free_slot(&mut self, ticket: Ticket) {
        self.busy -= 1;
        if self.alone.take_if(|alone| *alone == ticket).is_some()
            && let Some((_, message)) = self.untaken.pop_back_if(|(last, _)| *last == ticket)
        {
            self.untaken_bytes -= message.size_bytes();
        }
        self.wake_if_withholding();
    }

    pub(super) fn wake_if_withholding(&self) {
        if self.alone.is_some() {
            self.signal.changed.notify_one();
        }
    }

    /// Stops new jobs, and returns the attempts that the worker has not taken.
    pub(super) fn pause(&mut self) -> Vec<Ticket> {
        self.is_paused = true;
        self.untaken_bytes = 0;
        self.untaken.drain(..).map(|(ticket, _)| ticket).collect()
    }

    pub(super) fn end_invitation(&mut self, scheduler: &NodeId) -> bool {
        let index = self.invited.iter().position(|invited| invited == scheduler);
        index.map(|index| self.invited.swap_remove(index)).is_some()
    }
}

const UNTAKEN_BYTES_MAX: usize = 4 << 20;
