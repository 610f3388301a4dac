use super::id::JobId;
use super::info::{JobState, StopReason};
use crate::core::access::permissions::Denied;
use crate::features::broadcast_error::BroadcastError;
use crate::features::streams::stream_error::{FollowError, StreamError};

/// Why a request about jobs was refused, or has no answer.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum JobError {
    /// The job breaks a rule for all messages, such as a permission, a schema or a rate.
    #[error(transparent)]
    Refused(#[from] BroadcastError),
    /// The permissions of the session do not allow it.
    #[error(transparent)]
    Denied(#[from] Denied),
    /// An argument cannot be used.
    #[error("{0}")]
    Invalid(&'static str),
    /// The node stores as much as a setting of [`JobsConfig`](crate::jobs::JobsConfig) allows.
    #[error(
        "the node has no room for another job of this client within the limit of {max} (jobs.{setting}); let workers finish some, or raise it"
    )]
    Full {
        /// The name of the setting.
        setting: &'static str,
        /// Its value.
        max: usize,
    },
    /// The cluster has unfinished jobs with as many serial keys as it may have.
    #[error(
        "the cluster has no room for another serial key of this client within the limit of {max}; let workers finish some"
    )]
    TooManySerialKeys {
        /// The limit.
        max: usize,
    },
    /// The disk of the data directory is full.
    #[error("the node's disk is full, so it cannot store jobs; free some space")]
    DiskFull,
    /// The store cannot be read or written. The node keeps trying to open it again.
    #[error("the node cannot use its store of jobs, jobs.redb in its data directory: {0}")]
    Store(String),
    /// Too many submissions or queries are under way on this node.
    #[error("too many requests about jobs are under way on this node; try again shortly")]
    Busy,
    /// The session or the node has as many workers as it may have.
    #[error("too many workers are open: the limit is {max}")]
    TooManyWorkers {
        /// The limit.
        max: usize,
    },
    /// No node that has answered knows such a job that the session may see.
    #[error("no job {0} is known: it has been forgotten, its nodes are down, or it never existed")]
    Unknown(JobId),
    /// A node that may store the job has not answered. A change may have happened nevertheless.
    #[error("a node that may store job {0} has not answered; try again")]
    Unreachable(JobId),
    /// The job cannot be cancelled or retried in its present state.
    #[error("job {id} is {state}")]
    State {
        /// The job.
        id: JobId,
        /// Its state.
        state: JobState,
    },
    /// The result is larger than a payload may be. The job has failed with this error.
    #[error(
        "the result has {bytes} bytes, the limit (payload_bytes_max) is {max}; raise that setting, or write the data to the job's stream"
    )]
    ResultTooLarge {
        /// Its size.
        bytes: usize,
        /// The limit.
        max: usize,
    },
    /// The worker no longer has the job, so its report changes nothing.
    #[error("this attempt was stopped, because {0}")]
    Stopped(StopReason),
    /// The session has ended, or the node has stopped.
    #[error("the session has ended")]
    Ended,
    /// The stream of the attempt cannot be written.
    #[error("cannot write the stream of the job: {0}")]
    Write(#[from] StreamError),
    /// The stream of the attempt cannot be read.
    #[error("cannot follow the stream of the job: {0}")]
    Follow(#[from] FollowError),
    /// The reader cannot get all output of the job. This does not affect the job's result.
    #[error(
        "output of job {0} is missing: its worker's node does not store all of it, or is unreachable"
    )]
    OutputMissing(JobId),
}

impl JobError {
    /// Returns the kind of error as one word, which gateways pass on to programs.
    pub fn code(&self) -> &'static str {
        match self {
            Self::Refused(refusal) => refusal.code(),
            Self::Denied(_) => "denied",
            Self::ResultTooLarge { .. } => "too_large",
            Self::Ended => "ended",
            Self::Store(_) => "unavailable",
            Self::Invalid(_) => "invalid",
            Self::Full { .. } | Self::TooManySerialKeys { .. } | Self::DiskFull => "full",
            Self::Busy | Self::TooManyWorkers { .. } => "busy",
            Self::Unknown(_) => "unknown",
            Self::Unreachable(_) => "unreachable",
            Self::State { .. } => "state",
            Self::Stopped(_) => "stopped",
            Self::Write(error) => error.code(),
            Self::Follow(error) => error.code(),
            Self::OutputMissing(_) => "missing",
        }
    }
}
