//! An attempt at a job, from the offer that this node accepts until the worker lets go of it.

use std::sync::Arc;
use std::time::Duration;

use tidings_identity::NodeId;
use tidings_membership::Topic;
use tokio::sync::SetOnce;
use tokio::time::Instant;

use crate::features::jobs::id::JobId;
use crate::features::jobs::info::StopReason;
use crate::features::jobs::protocol::{Outcome, Remarks, Report, WorkerNumber};
use crate::features::jobs::record::{LineId, Spec};
use crate::features::resume_key::Mark;

/// This node's number for an attempt.
pub(crate) type Ticket = u64;

#[derive(Debug)]
pub(super) struct Attempt {
    pub(super) id: JobId,
    pub(super) generation: Option<u64>,
    pub(super) is_redelivered: bool,
    pub(super) topic: Topic,
    /// The worker whose slot it takes. A resumed attempt may have none.
    pub(super) worker: Option<WorkerNumber>,
    pub(super) session: u64,
    /// The schedulers that wait for the outcome, each with its number for this attempt. There are
    /// several only after a takeover.
    pub(super) schedulers: Vec<(NodeId, u32)>,
    pub(super) stop: Arc<SetOnce<StopReason>>,
    pub(super) deadline: Option<Duration>,
    pub(super) last_sign: Instant,
    pub(super) progress: Option<String>,
    pub(super) has_unsent_progress: bool,
    pub(super) traceback: Option<Arc<str>>,
    /// Whether the attempt must run alone, and its worker has not taken it yet.
    pub(super) is_withheld: bool,
    pub(super) is_taken: bool,
    pub(super) line: Option<LineId>,
    pub(super) began: Instant,
    pub(super) stop_timeout: Duration,
    /// When it was stopped, and its outcome, until that is reported.
    pub(super) stopping: Option<(Instant, Outcome)>,
    /// Set if the job's record has this mark, so that the agent can resume the attempt.
    pub(super) mark: Option<Mark>,
    pub(super) is_resumed: bool,
    /// When to report again that it was resumed here. None once its owner knows that.
    pub(super) announce_at: Option<Instant>,
}

impl Attempt {
    pub(super) fn new(
        id: JobId,
        spec: &Spec,
        session: u64,
        scheduler: (NodeId, u32),
        now: Instant,
    ) -> Self {
        Self {
            id,
            generation: None,
            is_redelivered: true,
            topic: spec.topic.clone(),
            worker: None,
            session,
            schedulers: vec![scheduler],
            stop: Arc::default(),
            deadline: spec.deadline_ms().map(Duration::from_millis),
            last_sign: now,
            progress: None,
            has_unsent_progress: false,
            traceback: None,
            is_withheld: false,
            is_taken: false,
            line: spec.line(),
            began: now,
            stop_timeout: STOP_TIMEOUT,
            stopping: None,
            mark: None,
            is_resumed: false,
            announce_at: None,
        }
    }

    pub(super) fn is_serial(&self) -> bool {
        self.line.is_some()
    }

    pub(super) fn number(&self) -> u32 {
        self.schedulers.last().map_or(1, |(_, number)| *number)
    }

    pub(super) fn is(&self, number: u32, mark: Mark) -> bool {
        self.mark == Some(mark) && self.number() == number
    }

    pub(super) fn remarks(&self, outcome: &Outcome) -> Remarks {
        let is_postponed = matches!(outcome, Outcome::Postponed(_));
        Remarks {
            generation: self.generation,
            progress: self
                .progress
                .as_deref()
                .filter(|_| is_postponed)
                .map(Into::into),
            traceback: self.traceback.clone(),
        }
    }

    /// Whether the attempt survives the suspension of its session, or the end of this node.
    pub(super) fn is_resumable(&self) -> bool {
        self.mark.is_some() && self.is_taken && !self.stop.initialized()
    }

    /// Returns the report that it was resumed, if that is due. It goes to all schedulers, because the job may change its owner.
    pub(super) fn announce(&mut self, now: Instant) -> Option<(Option<NodeId>, Report)> {
        let mark = self.mark.filter(|_| self.is_resumable())?;
        *self.announce_at.as_mut().filter(|at| **at <= now)? = now + ANNOUNCE_AGAIN;
        Some((None, Report::Resumed(self.id, self.number(), mark)))
    }

    pub(super) fn is_late(&self, now: Instant) -> bool {
        !self.is_withheld
            && self
                .deadline
                .is_some_and(|time| now - self.last_sign >= time)
    }

    /// Whether the attempt was stopped, and its end can be reported without waiting any longer for the worker.
    pub(super) fn is_stop_overdue(&self, now: Instant) -> bool {
        let may_wait = |since| self.is_serial() && self.is_taken && now < since + self.stop_timeout;
        let stopping = self.stopping.as_ref();
        stopping.is_some_and(|(since, _)| !may_wait(*since))
    }

    /// Returns the report that it is running, for each of its schedulers that is `wanted`.
    pub(super) fn running(
        &self,
        wanted: impl Fn(&NodeId) -> bool,
    ) -> impl Iterator<Item = (Option<NodeId>, Report)> {
        let schedulers = self.schedulers.iter().filter(move |(node, _)| {
            // An owner that has not heard of the resumption would take this for a second attempt, and stop it.
            wanted(node) && self.announce_at.is_none()
        });
        schedulers.map(|(node, number)| {
            let report = Report::Running(self.id, *number, self.progress.clone(), self.mark);
            (Some(node.clone()), report)
        })
    }
}

pub(super) const ANNOUNCE_AGAIN: Duration = Duration::from_secs(1);
/// The default stop timeout. With an SDK's grace period, it fits into the 30 s that Kubernetes allows after SIGTERM.
pub(crate) const STOP_TIMEOUT: Duration = Duration::from_secs(20);
