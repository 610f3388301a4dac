//! The descriptions of jobs that users get.

use std::time::Duration;

use bytes::Bytes;
use derive_more::Display;
use serde::{Deserialize, Serialize};
use tidings_identity::NodeId;
use tidings_membership::{AgentName, Pattern, Topic};

use super::id::JobId;
use super::schedule::Schedule;
use crate::core::message::Message;
use crate::core::message::sender::Sender;
use crate::features::streams::stream_id::StreamId;

/// The confirmation that a job is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct JobReceipt {
    /// The job.
    pub id: JobId,
    /// The number of nodes that store it. If these are fewer than were asked for, the owner adds a
    /// copy as soon as it can.
    pub copies: usize,
    /// The number of those nodes that have synced it to a disk. With 0, the job is in memory only.
    pub copies_on_disk: usize,
    /// Whether a job with the same [key](crate::jobs::JobOptions::key) was stored before.
    pub is_duplicate: bool,
}

/// The state of a job. Lists show the states in this order.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Display,
)]
#[display("{}", self.name())]
#[serde(rename_all = "lowercase")]
#[cfg_attr(feature = "schemars", derive(schemars::JsonSchema))]
pub enum JobState {
    /// A worker has it.
    Running,
    /// It has used up its attempts, or a worker has rejected it.
    Failed,
    /// It waits for a worker, or until it is due.
    Waiting,
    /// No worker took it in time.
    Expired,
    /// Somebody has cancelled it.
    Cancelled,
    /// A worker has finished it.
    Done,
}

impl JobState {
    /// All states.
    pub const ALL: [Self; 6] = [
        Self::Running,
        Self::Failed,
        Self::Waiting,
        Self::Expired,
        Self::Cancelled,
        Self::Done,
    ];

    /// Whether the job has ended. It runs again only if somebody retries it.
    pub fn has_ended(self) -> bool {
        !matches!(self, Self::Running | Self::Waiting)
    }

    /// The name of the state, in lower case.
    pub fn name(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Failed => "failed",
            Self::Waiting => "waiting",
            Self::Expired => "expired",
            Self::Cancelled => "cancelled",
            Self::Done => "done",
        }
    }
}

/// A change that a user makes to a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[cfg_attr(feature = "schemars", derive(schemars::JsonSchema), schemars(inline))]
pub enum JobAction {
    /// See [`Jobs::cancel`](crate::jobs::Jobs::cancel).
    Cancel,
    /// See [`Jobs::retry`](crate::jobs::Jobs::retry).
    Retry,
    /// See [`Jobs::delete`](crate::jobs::Jobs::delete).
    Delete,
}

impl JobAction {
    pub(super) fn is_possible_in(self, state: JobState) -> bool {
        match self {
            Self::Cancel => state != JobState::Done,
            Self::Retry => state != JobState::Done && state.has_ended(),
            Self::Delete => true,
        }
    }
}

/// The result of [`Jobs::change_many`](crate::jobs::Jobs::change_many).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct JobChanges {
    /// The number of jobs that were changed, or that would be.
    pub count: u64,
    /// The number of jobs that the session may not change, that have changed meanwhile, or whose node
    /// could not change them.
    pub skipped: u64,
    /// Live nodes that have not answered. Jobs that only they store are unchanged.
    pub unanswered: Vec<NodeId>,
    /// The number of schedules among the jobs that `count` counts.
    pub schedule_count: u64,
    /// The first 100 of these schedules.
    pub schedules: Vec<JobInfo>,
}

/// Why a worker no longer has a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Display)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
#[cfg_attr(feature = "schemars", derive(schemars::JsonSchema), schemars(inline))]
pub enum StopReason {
    /// Somebody has cancelled the job.
    #[display("the job was cancelled")]
    Cancelled,
    /// The worker has reported no progress within the job's deadline.
    #[display("the worker reported no progress within the deadline")]
    Deadline,
    /// The job has gone to another worker because this one was unreachable or has lost its right.
    #[display("the job went to another worker")]
    Superseded,
    /// The worker's session has ended, or its node is leaving.
    #[display("the worker's session ended")]
    Ended,
}

/// A job, as a node that stores it describes it. Times are since the Unix epoch.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct JobInfo {
    /// Its id.
    pub id: JobId,
    /// Its topic.
    pub topic: Topic,
    /// Its state.
    pub state: JobState,
    /// The number of its latest delivery; 0 before the first one.
    pub attempt: u32,
    /// Its submitter; none if another node has passed the job on without a valid signature.
    pub sender: Option<Sender>,
    /// The node that hands it to workers.
    pub owner: NodeId,
    /// The nodes that store it, including the owner.
    pub holders: Vec<NodeId>,
    /// The node of the worker that has it, or had it last.
    pub worker_node: Option<NodeId>,
    /// The name of that worker's agent.
    pub worker: Option<AgentName>,
    /// When it was submitted. It is never earlier than a former job with its key or serial key, whatever the clocks say.
    pub submitted: Duration,
    /// When its state last changed.
    pub changed: Duration,
    /// When it expires, if it is waiting and has a TTL.
    pub expires: Option<Duration>,
    /// Whether it is waiting for the end of a backoff or a delay, so that no worker can get it yet.
    pub is_in_backoff: bool,
    /// When that wait ends. For a schedule, the time of its next run.
    pub due: Option<Duration>,
    /// Its name and times, if it is a schedule. [`attempt`](Self::attempt) then counts its runs.
    pub schedule: Option<Schedule>,
    /// The outcomes of its runs, if it is a schedule. [`error`](Self::error) then has the last run's error.
    pub history: Option<ScheduleHistory>,
    /// The schedule that has created it.
    pub run_of: Option<JobId>,
    /// Its [serial key](crate::jobs::JobOptions::serial).
    pub serial: Option<String>,
    /// If it waits for its turn, the job with the same serial key that is running or goes next.
    pub waits_for: Option<JobId>,
    /// The job that has submitted it.
    pub parent: Option<JobId>,
    /// The last progress report of the running attempt, or of the one that has [postponed](crate::jobs::Job::retry_after) the job.
    pub progress: Option<String>,
    /// The error of the last attempt that failed.
    pub error: Option<String>,
    /// The [traceback](crate::jobs::Job::with_traceback) of that error. Lists leave it out, and [users](crate::access::User) never see it.
    pub traceback: Option<String>,
    /// Its headers and payload. Lists leave them out, and a job that is done no longer has them.
    pub message: Option<Message>,
    /// The beginning of its payload, if it is done. In a list, each job has it if that was [asked for](JobFilter::with_payloads).
    pub payload_start: Option<PayloadStart>,
    /// Its result, if it is done. Lists leave it out.
    pub result: Option<Bytes>,
}

impl JobInfo {
    /// Returns the times of the next runs, if this is a schedule that is not paused.
    pub fn next_runs(&self) -> impl Iterator<Item = Duration> {
        let first = self.due.filter(|_| self.schedule.is_some());
        std::iter::successors(first, |last| {
            let next_ms = self.schedule.as_ref()?.next_ms(last.as_millis() as u64, 0);
            next_ms.map(Duration::from_millis)
        })
    }
}

/// The beginning of a job's payload.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct PayloadStart {
    /// Up to 4 KiB.
    pub bytes: Bytes,
    /// The size of the whole payload.
    pub total_bytes: u64,
}

/// The outcomes of a schedule's past runs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ScheduleHistory {
    /// The state of the last run that has ended.
    pub last_outcome: Option<JobState>,
    /// The number of runs that have failed or expired since the last one that was done.
    pub failed_in_a_row: u32,
    /// The number of runs that were left out, because the previous run had not ended or the store was full.
    pub skipped: u32,
}

/// The stream that one attempt at a job [writes](crate::jobs::Job::write).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
#[cfg_attr(feature = "schemars", derive(schemars::JsonSchema))]
pub struct JobStream {
    /// The number of the attempt.
    pub attempt: u32,
    /// The stream, which is on the worker's node.
    pub stream: StreamId,
}

/// The answer of [`Jobs::next_stream`](crate::jobs::Jobs::next_stream).
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NextStream {
    /// The latest attempt has written to this stream.
    Stream(JobStream),
    /// The job has ended, and has no further stream.
    Ended(Box<JobInfo>),
}

/// Selects the jobs of a list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct JobFilter {
    /// Only jobs on topics that match this. Default all.
    pub pattern: Option<Pattern>,
    /// Only jobs in this state. Default all.
    pub state: Option<JobState>,
    /// The [`next`](JobPage::next) of the previous page.
    pub after: Option<String>,
    /// The most jobs on the page. Default 100; more than 1,000 count as 1,000.
    pub limit: usize,
    /// Only jobs with this serial key. Default all.
    pub serial: Option<String>,
    /// Only the jobs that this job has submitted. Default all.
    pub parent: Option<JobId>,
    /// Whether each job comes with the [beginning of its payload](JobInfo::payload_start). Default false.
    pub with_payloads: bool,
}

impl Default for JobFilter {
    fn default() -> Self {
        Self {
            pattern: None,
            state: None,
            after: None,
            limit: 100,
            serial: None,
            parent: None,
            with_payloads: false,
        }
    }
}

/// A page of jobs, sorted by state, then by topic, and then in the order of submission.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct JobPage {
    /// The jobs. A page can be short, or even empty, although more follow.
    pub jobs: Vec<JobInfo>,
    /// Where the next page begins; none if this is the last one.
    pub next: Option<String>,
    /// Live nodes that have not answered. Jobs that only they store are missing.
    pub unanswered: Vec<NodeId>,
}

/// The number of jobs in each state.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobCounts([u64; 6]);

impl JobCounts {
    /// Returns the number of jobs in this state.
    pub fn of(&self, state: JobState) -> u64 {
        self.0[state as usize]
    }

    /// Returns the number of jobs in all states.
    pub fn total(&self) -> u64 {
        self.0.into_iter().fold(0, u64::saturating_add)
    }

    pub(super) fn add(&mut self, state: JobState, jobs: i64) {
        let count = &mut self.0[state as usize];
        *count = count.saturating_add_signed(jobs);
    }

    pub(super) fn add_all(&mut self, other: &Self) {
        for (count, more) in self.0.iter_mut().zip(other.0) {
            *count = count.saturating_add(more);
        }
    }
}

/// The jobs of one topic in the whole cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct JobTopic {
    /// The topic.
    pub topic: Topic,
    /// Its jobs.
    pub counts: JobCounts,
    /// The number of workers whose patterns match it.
    pub workers: usize,
}

/// The topics that have jobs, sorted by name.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct JobTopics {
    /// Up to 1,000 topics.
    pub topics: Vec<JobTopic>,
    /// Whether there may be more. Ask with a narrower pattern to see them.
    pub is_truncated: bool,
    /// Live nodes that have not answered. The jobs that they own are not counted.
    pub unanswered: Vec<NodeId>,
}
