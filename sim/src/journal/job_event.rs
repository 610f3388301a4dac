use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tidings::jobs::{JobHandOver, JobId, JobState, StopReason};

use crate::plan::job_event::{Act, SchedulePlan, Submission, WorkerPlan};

/// An event that concerns jobs. Jobs have the numbers that the plan gives them. Submitters, workers
/// and runs are named by the [step](super::GroundTruth::step) at which they began. A *run* is one
/// delivery of a job to a worker. A *tick* is the same for a job that a schedule has created.
#[derive(Debug, Clone, Hash, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "kebab-case")]
pub enum JobEvent {
    /// A session is about to submit jobs.
    Submitted {
        /// The submitter.
        submitter: u64,
        /// The jobs.
        submission: Submission,
    },
    /// A submitter has got a receipt.
    Confirmed {
        /// The submitter.
        submitter: u64,
        /// The job.
        job: u32,
        /// The job's id.
        id: JobId,
        /// The number of copies, and of those on disks.
        copies: (usize, usize),
        /// Whether the key was known.
        is_duplicate: bool,
    },
    /// A submitter has got an error.
    Refused {
        /// The submitter.
        submitter: u64,
        /// The job.
        job: u32,
        /// The error's code.
        code: String,
    },
    /// A worker has started.
    WorkerStarted {
        /// The worker.
        worker: u64,
        /// Its host, pattern and slots.
        plan: WorkerPlan,
    },
    /// A worker is about to end its session.
    WorkerEnded {
        /// The worker.
        worker: u64,
    },
    /// A worker that resumes its jobs has left its session, or has lost it. Its next session is another worker.
    WorkerMoved {
        /// The worker.
        worker: u64,
        /// The time until its node notices that, in milliseconds.
        half_open_ms: u64,
    },
    /// An agent has asked a node to resume a run.
    Resuming {
        /// The run.
        run: u64,
        /// The agent's new worker.
        worker: u64,
        /// Whether the agent has the key with which it began the run.
        has_key: bool,
    },
    /// The node has resumed the run.
    Resumed {
        /// The run.
        run: u64,
    },
    /// The node has refused to resume the run.
    NotResumed {
        /// The run.
        run: u64,
    },
    /// An agent has given back the job of a run that it had stopped.
    GaveBack {
        /// The run.
        run: u64,
    },
    /// A worker has got a job.
    Began {
        /// The run.
        run: u64,
        /// The worker.
        worker: u64,
        /// The job.
        job: u32,
        /// The job's id.
        id: JobId,
        /// The attempt number that came with it.
        attempt: u32,
        /// Whether it came with the warning that a worker may have begun it before.
        is_redelivered: bool,
        /// The host and the submitter that the job names as its sender.
        sender: Option<(usize, u64)>,
    },
    /// A run has lost its job.
    Stopped {
        /// The run.
        run: u64,
        /// The reason.
        reason: Stop,
        /// The time since the run began or last reported progress, in milliseconds.
        silent_ms: u64,
    },
    /// A run has ended, and freed its slot.
    Ended {
        /// The run.
        run: u64,
        /// Its answer, if its node has accepted one.
        act: Option<Act>,
    },
    /// A session is about to change a job.
    Changing {
        /// The job.
        job: u32,
        /// The change.
        change: Change,
    },
    /// A node has confirmed a change.
    Changed {
        /// The job.
        job: u32,
        /// The change.
        change: Change,
    },
    /// A session is about to create or replace a schedule.
    Scheduling {
        /// The submitter, which also names this version of the schedule.
        version: u64,
        /// The schedule.
        plan: SchedulePlan,
    },
    /// The submitter of a schedule has got a receipt.
    Scheduled {
        /// The schedule.
        schedule: u32,
        /// Its version.
        version: u64,
        /// The number of copies.
        copies: usize,
        /// Whether it has replaced another version.
        is_duplicate: bool,
    },
    /// A worker has got a job from a schedule.
    TickBegan {
        /// The tick.
        tick: u64,
        /// The worker's host.
        host: usize,
        /// The schedule.
        schedule: u32,
        /// The version whose payload the job has.
        version: u64,
        /// The job's id.
        id: JobId,
        /// Whether it came with the warning that a worker may have begun it before.
        is_redelivered: bool,
    },
    /// A tick has ended.
    TickEnded {
        /// The tick.
        tick: u64,
        /// Whether the worker's node has accepted a result.
        is_done: bool,
    },
    /// All schedules are about to be deleted, at the end of the simulation.
    Unscheduling,
    /// A node is about to hand its jobs over.
    HandingOver {
        /// The node's host.
        host: usize,
    },
    /// The call that hands jobs over has returned.
    HandedOver {
        /// The node's host.
        host: usize,
        /// Its result.
        report: HandOverReport,
    },
    /// A node has left.
    Left {
        /// The node's host.
        host: usize,
        /// The final figures of its hand-over.
        report: HandOverReport,
    },
    /// A drained host stays down.
    Removed {
        /// The host.
        host: usize,
    },
    /// A node has described a job, at the end of the simulation.
    Described {
        /// The node's host.
        host: usize,
        /// The job.
        job: u32,
        /// The description, or the code of the error.
        answer: Result<Description, String>,
    },
    /// The peers to which a node can send messages about jobs have changed.
    Reaches {
        /// The node's host.
        host: usize,
        /// The hosts that it takes for live, and to which its link has not changed.
        peers: Vec<usize>,
        /// Whether its store is failing.
        is_failing: bool,
    },
    /// Some paths differ from the plan's usual ones, until the network heals.
    PathsChanged,
    /// A disk has begun to hang.
    DiskHung {
        /// The host.
        host: usize,
    },
    /// A disk has become full, or takes writes again.
    DiskFull {
        /// The host.
        host: usize,
        /// Whether the disk is full now.
        is_full: bool,
    },
    /// A host has got an empty disk, or an older snapshot of its disk.
    DiskReplaced {
        /// The host.
        host: usize,
        /// Whether it is a snapshot.
        from_backup: bool,
    },
}

/// A change that a user makes to a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Change {
    /// The job is cancelled.
    Cancel,
    /// The job is started again.
    Retry,
    /// The job is deleted.
    Delete,
}

/// A node's report on its hand-over.
#[derive(Debug, Clone, Copy, Default, Hash, Serialize, Deserialize)]
pub struct HandOverReport {
    /// The number of jobs that are still to move.
    pub pending: u64,
    /// The number of unfinished jobs that no staying node is known to have.
    pub remaining: u64,
    /// The same for finished jobs.
    pub remaining_finished: u64,
}

impl From<JobHandOver> for HandOverReport {
    fn from(hand_over: JobHandOver) -> Self {
        Self {
            pending: hand_over.pending,
            remaining: hand_over.remaining,
            remaining_finished: hand_over.remaining_finished,
        }
    }
}

/// The reason why a run has lost its job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Stop {
    /// The job was cancelled.
    Cancelled,
    /// The deadline has passed.
    Deadline,
    /// The job went to another worker.
    Superseded,
    /// The worker's session has ended.
    Ended,
    /// A node has refused to resume the run.
    Refused,
    /// The agent has not resumed the run in time.
    GivenUp,
}

impl From<StopReason> for Stop {
    fn from(reason: StopReason) -> Self {
        match reason {
            StopReason::Cancelled => Self::Cancelled,
            StopReason::Deadline => Self::Deadline,
            StopReason::Ended => Self::Ended,
            _ => Self::Superseded,
        }
    }
}

/// The facts about a job on which all nodes must agree.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Description {
    /// Its state.
    pub state: JobState,
    /// The number of its last attempt.
    pub attempt: u32,
    /// The run whose result it has.
    pub result: Option<u64>,
    /// The time from its submission to its last change, in milliseconds.
    pub took_ms: u64,
}

/// The part of the ground truth that concerns jobs.
#[derive(Debug, Default)]
pub struct JobTruth {
    /// The ids that submitters and workers have seen, by job.
    pub ids: BTreeMap<u32, JobId>,
    /// The number of runs that have begun.
    pub begun: u64,
    /// The number of runs that have given a result.
    pub finished: u64,
    /// The number of runs that were stopped.
    pub stopped: u64,
    /// The number of ticks of each schedule that was confirmed or has run.
    pub ticks: BTreeMap<u32, u64>,
    /// Whether a name has got a second schedule, because the first one was out of reach.
    pub has_twin_schedule: bool,
    /// The number of notable events, by the name of the rare situation.
    pub situations: BTreeMap<&'static str, u64>,
}

impl JobTruth {
    pub(super) fn apply(&mut self, event: &JobEvent) {
        match *event {
            JobEvent::Confirmed { job, id, .. } => _ = self.ids.insert(job, id),
            JobEvent::Began { job, id, .. } => {
                self.ids.insert(job, id);
                self.begun += 1;
            }
            JobEvent::Scheduled {
                schedule,
                is_duplicate,
                ..
            } => {
                self.has_twin_schedule |= !is_duplicate && self.ticks.contains_key(&schedule);
                self.ticks.entry(schedule).or_default();
            }
            JobEvent::TickBegan { schedule, .. } => *self.ticks.entry(schedule).or_default() += 1,
            JobEvent::Stopped { .. } => self.stopped += 1,
            JobEvent::Ended { act, .. } => self.finished += u64::from(act == Some(Act::Finish)),
            _ => {}
        }
        if let Some(situation) = situation(event) {
            *self.situations.entry(situation).or_default() += 1;
        }
    }
}

fn situation(event: &JobEvent) -> Option<&'static str> {
    Some(match event {
        JobEvent::Confirmed {
            is_duplicate: true, ..
        } => "job key repeated",
        JobEvent::Changed {
            change: Change::Delete,
            ..
        } => "job deleted",
        JobEvent::Ended {
            act: Some(Act::Postpone),
            ..
        } => "job postponed",
        JobEvent::HandedOver { report, .. } if report.remaining == 0 => "jobs handed over",
        JobEvent::Scheduled {
            is_duplicate: true, ..
        } => "schedule replaced",
        JobEvent::Removed { .. } => "node removed",
        JobEvent::Refused { code, .. } if code == "full" => "job refused by a full disk",
        JobEvent::Stopped { reason, .. } => match reason {
            Stop::Cancelled => "job cancelled while running",
            Stop::Deadline => "job past its deadline",
            _ => return None,
        },
        JobEvent::DiskReplaced { from_backup, .. } => match from_backup {
            true => "disk restored from a backup",
            false => "disk lost",
        },
        _ => return None,
    })
}
