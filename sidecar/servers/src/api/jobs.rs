use std::fmt;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;
use tidings::jobs::{
    JobChanges, JobError, JobId, JobInfo, JobPage, JobReceipt, JobState, JobTopics, Schedule,
};
use tidings::{AgentName, NodeId, Sender, Topic};

/// The confirmation that a job is stored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct JobReceiptAnswer {
    /// The job.
    pub id: JobId,
    /// The number of nodes that store it.
    pub copies: usize,
    /// The number of those nodes that have it on a disk.
    pub copies_on_disk: usize,
    /// Whether no node has it on a disk.
    pub memory_only: bool,
    /// Whether a job with the same key was stored before.
    pub duplicate: bool,
    /// The next and the past runs, if the job is a schedule.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub runs: Option<JobRunsAnswer>,
}

/// A job. Times are milliseconds since the Unix epoch.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
#[schemars(rename = "Job")]
pub struct JobAnswer {
    /// Its id.
    pub id: JobId,
    /// Its topic.
    pub topic: Topic,
    /// Its state.
    pub state: JobState,
    /// The number of its latest delivery; 0 before the first one.
    pub attempt: u32,
    /// Its submitter.
    pub sender: JobSender,
    /// The node that hands it to workers.
    pub owner: NodeId,
    /// The nodes that have stored it, including the owner. Some of them may have ended since.
    pub holders: Vec<NodeId>,
    /// The node of the worker that has it, or had it last.
    pub worker_node: Option<NodeId>,
    /// The name of that worker's agent.
    pub worker: Option<AgentName>,
    /// When it was submitted.
    pub submitted_ms: u64,
    /// When its state last changed.
    pub changed_ms: u64,
    /// When it expires, if it is waiting and has a TTL.
    pub expires_ms: Option<u64>,
    /// The last progress report of the running attempt, or of the one that has postponed the job.
    pub progress: Option<String>,
    /// The error of the last attempt that failed. An answer with `error` is a refusal instead.
    pub last_error: Option<String>,
    /// Its headers, as names and values. They come with the payload.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(with = "Vec<[String; 2]>")]
    pub headers: Vec<(String, String)>,
    /// Its payload, unless it is done or in a list.
    pub payload: Option<JobBytes>,
    /// Its result, if it is done and not in a list.
    pub result: Option<JobBytes>,
    /// When it is due, if it waits for its time or for the end of a backoff.
    pub due_ms: Option<u64>,
    /// Its name and times, if it is a schedule.
    pub schedule: Option<JobScheduleAnswer>,
    /// Its next and past runs, if it is a schedule.
    pub runs: Option<JobRunsAnswer>,
    /// The schedule that has created it.
    pub run_of: Option<JobId>,
    /// Its serial key.
    pub serial: Option<String>,
    /// If it waits for its turn, the job with the same serial key that is running or goes next.
    pub waits_for: Option<JobId>,
    /// The job that has submitted it.
    pub parent: Option<JobId>,
    /// Where in the worker's code the last error happened. Lists leave it out, and token users never see it.
    pub traceback: Option<String>,
    /// The first 4 KiB of its payload, if it is done. In a list, each job has them if `payloads` is set.
    pub payload_start: Option<JobBytes>,
    /// The size of the whole payload. It comes with `payload_start`.
    pub payload_bytes: Option<u64>,
}

/// A page of jobs, sorted by state, then by topic, and then in the order of submission.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "JobPage")]
pub struct JobPageAnswer {
    /// The jobs.
    pub jobs: Vec<JobAnswer>,
    /// The `after` of the next page, or null on the last one. Even an empty page may have a next one.
    pub next: Option<String>,
    /// Live nodes that have not answered.
    pub unanswered: Vec<NodeId>,
}

/// The name of a schedule, with either an interval or a cron expression.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
#[schemars(inline)]
pub struct JobScheduleAnswer {
    /// Its name.
    pub name: String,
    /// The milliseconds between its runs.
    pub every_ms: Option<u64>,
    /// Its cron expression.
    pub cron: Option<String>,
    /// The time zone of that expression.
    pub zone: Option<String>,
}

/// The next and the past runs of a schedule.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
#[schemars(rename = "JobRuns")]
pub struct JobRunsAnswer {
    /// The times of the next three runs. A paused schedule has none.
    pub next_ms: Vec<u64>,
    /// The state of the last run that has ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_outcome: Option<JobState>,
    /// The number of runs that have failed or expired since the last one that was done.
    pub failed_in_a_row: u32,
    /// The number of runs that were left out, because the previous run had not ended or the store was full.
    pub skipped: u32,
    /// Reasons why the times may differ from what the cron expression seems to say.
    pub warnings: Vec<String>,
}

/// A schedule that a change of many jobs includes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct ChangedSchedule {
    /// Its id.
    pub id: JobId,
    /// Its topic.
    pub topic: Topic,
    /// Its name.
    pub name: String,
}

/// The outcome of cancelling, retrying or deleting many jobs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
#[schemars(rename = "JobChanges")]
pub struct JobChangesAnswer {
    /// The number of jobs that were changed, or that a dry run would have changed.
    pub count: u64,
    /// The number of jobs that the caller may not change, that changed meanwhile, or whose node was
    /// unreachable.
    pub skipped: u64,
    /// Live nodes that have not answered.
    pub unanswered: Vec<NodeId>,
    /// The number of schedules among the counted jobs, if there are any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schedule_count: Option<u64>,
    /// The first 100 of these schedules.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub schedules: Vec<ChangedSchedule>,
}

/// The submitter of a job or the publisher of a message, as its node vouches for it.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Sender")]
pub struct JobSender {
    /// The identity that the sender has proved, or `unverified`.
    pub identity: String,
    /// The role of that identity.
    pub role: Option<String>,
    /// The name that the sender gave itself. It proves nothing.
    pub agent: Option<AgentName>,
    /// The sender's node.
    pub node: Option<NodeId>,
}

/// A payload or a result.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
pub enum JobBytes {
    /// Bytes that are UTF-8.
    Text(String),
    /// Any other bytes.
    Binary {
        /// The bytes in base64.
        base64: String,
    },
}

/// The topics that have jobs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "JobTopics")]
pub struct JobTopicsAnswer {
    /// Up to 1,000 topics, sorted by name.
    pub topics: Vec<JobTopicAnswer>,
    /// Whether there may be more.
    pub truncated: bool,
    /// Live nodes that have not answered.
    pub unanswered: Vec<NodeId>,
}

/// The number of workers for a topic, and of its jobs in each state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[expect(missing_docs, reason = "the fields are named after the states")]
#[schemars(inline)]
pub struct JobTopicAnswer {
    pub topic: Topic,
    pub workers: usize,
    pub waiting: u64,
    pub running: u64,
    pub done: u64,
    pub failed: u64,
    pub cancelled: u64,
    pub expired: u64,
}

/// The refusal of a request about jobs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobErrorAnswer {
    /// The problem, in words.
    pub error: String,
    /// The kind of problem, as one word that programs can rely on.
    pub code: String,
}

impl JobBytes {
    /// Returns the bytes; none if the base64 is invalid.
    pub fn decode(&self) -> Option<Vec<u8>> {
        match self {
            Self::Text(text) => Some(text.clone().into_bytes()),
            Self::Binary { base64 } => STANDARD.decode(base64).ok(),
        }
    }
}

impl From<&Bytes> for JobBytes {
    fn from(bytes: &Bytes) -> Self {
        match str::from_utf8(bytes) {
            Ok(text) => Self::Text(text.to_owned()),
            Err(_) => Self::Binary {
                base64: STANDARD.encode(bytes),
            },
        }
    }
}

impl From<Option<&Sender>> for JobSender {
    fn from(sender: Option<&Sender>) -> Self {
        let identity = sender.and_then(|sender| sender.identity.as_deref());
        Self {
            identity: identity.unwrap_or(Sender::UNVERIFIED).to_owned(),
            role: sender.and_then(|sender| sender.role.clone()),
            agent: sender.and_then(|sender| sender.agent.clone()),
            node: sender.map(|sender| sender.node.clone()),
        }
    }
}

impl From<JobReceipt> for JobReceiptAnswer {
    fn from(receipt: JobReceipt) -> Self {
        Self {
            id: receipt.id,
            copies: receipt.copies,
            copies_on_disk: receipt.copies_on_disk,
            memory_only: receipt.copies_on_disk == 0,
            duplicate: receipt.is_duplicate,
            runs: None,
        }
    }
}

impl From<JobInfo> for JobAnswer {
    fn from(job: JobInfo) -> Self {
        let headers = job
            .message
            .iter()
            .flat_map(|message| message.headers.iter());
        Self {
            headers: headers
                .map(|(name, value)| (name.into(), value.into()))
                .collect(),
            payload: job
                .message
                .as_ref()
                .map(|message| (&message.payload).into()),
            result: job.result.as_ref().map(Into::into),
            due_ms: job.due.map(millis),
            schedule: job.schedule.as_ref().map(Into::into),
            runs: JobRunsAnswer::of(&job),
            run_of: job.run_of,
            serial: job.serial,
            waits_for: job.waits_for,
            parent: job.parent,
            traceback: job.traceback,
            payload_start: job
                .payload_start
                .as_ref()
                .map(|start| (&start.bytes).into()),
            payload_bytes: job.payload_start.as_ref().map(|start| start.total_bytes),
            id: job.id,
            topic: job.topic,
            state: job.state,
            attempt: job.attempt,
            sender: job.sender.as_ref().into(),
            owner: job.owner,
            holders: job.holders,
            worker_node: job.worker_node,
            worker: job.worker,
            submitted_ms: millis(job.submitted),
            changed_ms: millis(job.changed),
            expires_ms: job.expires.map(millis),
            progress: job.progress,
            last_error: job.error,
        }
    }
}

impl From<JobPage> for JobPageAnswer {
    fn from(page: JobPage) -> Self {
        Self {
            jobs: page.jobs.into_iter().map(Into::into).collect(),
            next: page.next,
            unanswered: page.unanswered,
        }
    }
}

impl From<&Schedule> for JobScheduleAnswer {
    fn from(schedule: &Schedule) -> Self {
        Self {
            name: schedule.name().into(),
            every_ms: schedule.interval().map(millis),
            cron: schedule.expression().map(Into::into),
            zone: schedule.zone().map(Into::into),
        }
    }
}

impl fmt::Display for JobScheduleAnswer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)?;
        match (
            self.every_ms.map(Duration::from_millis),
            &self.cron,
            &self.zone,
        ) {
            (Some(interval), ..) => {
                write!(f, ": every {}", tidings::config::format_duration(interval))
            }
            (None, Some(cron), Some(zone)) => write!(f, ": {cron} in {zone}"),
            _ => Ok(()),
        }
    }
}

impl JobRunsAnswer {
    pub(crate) fn of(job: &JobInfo) -> Option<Self> {
        let history = job.history?;
        Some(Self {
            next_ms: job.next_runs().take(3).map(millis).collect(),
            last_outcome: history.last_outcome,
            failed_in_a_row: history.failed_in_a_row,
            skipped: history.skipped,
            warnings: job.schedule.as_ref()?.warnings(),
        })
    }

    /// Describes the past runs in a few words, if there are any.
    pub fn history(&self) -> Option<String> {
        let parts = [
            self.last_outcome.map(|state| format!("last run {state}")),
            (self.failed_in_a_row > 1).then(|| format!("{} failed in a row", self.failed_in_a_row)),
            (self.skipped > 0).then(|| format!("{} skipped", self.skipped)),
        ];
        parts
            .into_iter()
            .flatten()
            .reduce(|all, part| format!("{all}, {part}"))
    }
}

impl From<JobChanges> for JobChangesAnswer {
    fn from(changes: JobChanges) -> Self {
        let schedules = changes.schedules.into_iter().filter_map(|job| {
            Some(ChangedSchedule {
                id: job.id,
                topic: job.topic,
                name: job.schedule?.name().into(),
            })
        });
        Self {
            schedule_count: Some(changes.schedule_count).filter(|count| *count > 0),
            schedules: schedules.collect(),
            count: changes.count,
            skipped: changes.skipped,
            unanswered: changes.unanswered,
        }
    }
}

impl From<JobTopics> for JobTopicsAnswer {
    fn from(all: JobTopics) -> Self {
        let topics = all.topics.into_iter().map(|topic| JobTopicAnswer {
            waiting: topic.counts.of(JobState::Waiting),
            running: topic.counts.of(JobState::Running),
            done: topic.counts.of(JobState::Done),
            failed: topic.counts.of(JobState::Failed),
            cancelled: topic.counts.of(JobState::Cancelled),
            expired: topic.counts.of(JobState::Expired),
            workers: topic.workers,
            topic: topic.topic,
        });
        Self {
            topics: topics.collect(),
            truncated: all.is_truncated,
            unanswered: all.unanswered,
        }
    }
}

impl From<&JobError> for JobErrorAnswer {
    fn from(error: &JobError) -> Self {
        Self {
            error: error.to_string(),
            code: error.code().to_owned(),
        }
    }
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}
