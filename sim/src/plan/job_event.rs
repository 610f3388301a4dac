//! The fields of the events that concern jobs.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tidings::jobs::JobOptions;

use crate::plan::resuming::Move;

/// The time for which [`Act::Postpone`] gives a job back.
pub const POSTPONEMENT: Duration = Duration::from_millis(1_500);

/// Jobs that one session submits at once. The plan gives each job a number. Only a job with a key may
/// be submitted more than once, and always with the same fields except for `host` and `is_key_new`.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Submission {
    /// The submitter's host.
    pub host: usize,
    /// The number of the first job.
    pub job: u32,
    /// The number of jobs. Default 1.
    pub times: u32,
    /// Their topic. Default `job.a`.
    pub topic: String,
    /// Whether each job has its number as its key.
    pub keyed: bool,
    /// Whether the submitter says that it has just made the key up. Only the first submission may.
    pub is_key_new: bool,
    /// Their serial key, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub serial: Option<String>,
    /// The time until the jobs are due, in milliseconds.
    pub after_ms: u64,
    /// The number of copies. Default 2.
    pub copies: usize,
    /// The limit of failed attempts. Default 5.
    pub attempts: usize,
    /// The first backoff, in milliseconds. Default 100.
    pub backoff_ms: u64,
    /// The longest wait for a worker, in milliseconds. Default none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ttl_ms: Option<u64>,
    /// The longest time without a progress report, in milliseconds. Default none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deadline_ms: Option<u64>,
    /// The minimum length of each payload, in bytes.
    pub bytes: usize,
    /// The time that an attempt takes, in milliseconds. Workers report progress meanwhile.
    pub work_ms: u64,
    /// The ways in which the first attempts end. Later ones finish the job.
    pub acts: Vec<Act>,
}

/// The way in which a worker ends an attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Act {
    /// It gives a result.
    Finish,
    /// It reports a failure.
    Fail,
    /// It fails the job for good.
    Reject,
    /// It gives the job back.
    Release,
    /// It gives the job back for the [`POSTPONEMENT`].
    Postpone,
    /// It drops the job without an answer.
    Drop,
    /// It does nothing until it is stopped, or until the run is about to end.
    Hang,
}

/// A worker, with a session of its own. It starts again whenever its host does, unless it has moves.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct WorkerPlan {
    /// The worker's host.
    pub host: usize,
    /// The worker's number on that host.
    pub worker: usize,
    /// Its pattern. Default `job.*`.
    pub pattern: String,
    /// Its slots. Default 1.
    pub slots: usize,
    /// Its moves, if it resumes its jobs.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub moves: Vec<Move>,
}

/// A recurring job. Every node has a worker for its runs. Submitting its number again replaces it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SchedulePlan {
    /// The submitter's host.
    pub host: usize,
    /// The schedule's number.
    #[serde(default)]
    pub schedule: u32,
    /// Its interval, in milliseconds. At least 1,000.
    pub every_ms: u64,
    /// The time that a run takes, in milliseconds.
    #[serde(default)]
    pub work_ms: u64,
}

/// The next step for a host once its drained node has left.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum AfterDrain {
    /// A new node starts with the same disk.
    Restart,
    /// A new node starts with an empty disk, if the host has a disk.
    Replace,
    /// The host loses its disk, and stays down.
    Remove,
}

impl Default for Submission {
    fn default() -> Self {
        Self {
            host: 0,
            job: 0,
            times: 1,
            topic: "job.a".into(),
            keyed: false,
            is_key_new: false,
            serial: None,
            after_ms: 0,
            copies: 2,
            attempts: 5,
            backoff_ms: 100,
            ttl_ms: None,
            deadline_ms: None,
            bytes: 0,
            work_ms: 0,
            acts: Vec::new(),
        }
    }
}

impl Default for WorkerPlan {
    fn default() -> Self {
        Self {
            host: 0,
            worker: 0,
            pattern: "job.*".into(),
            slots: 1,
            moves: Vec::new(),
        }
    }
}

impl WorkerPlan {
    /// Returns whether it outlives its sessions, and resumes its jobs.
    pub fn resumes(&self) -> bool {
        !self.moves.is_empty()
    }
}

impl Submission {
    /// Returns the options of its jobs, without the key. Returns none if a value is out of bounds.
    pub fn options(&self) -> Option<JobOptions> {
        let time = Duration::from_millis;
        let ttl = self.ttl_ms.map(|ms| time(ms).try_into());
        let deadline = self.deadline_ms.map(|ms| time(ms).try_into());
        Some(JobOptions {
            copies: self.copies.try_into().ok()?,
            attempts: self.attempts.try_into().ok()?,
            backoff: time(self.backoff_ms).try_into().ok()?,
            ttl: ttl.unwrap_or(Ok(JobOptions::default().ttl)).ok()?,
            deadline: deadline.transpose().ok()?,
            ..JobOptions::default()
        })
    }
}
