//! The messages about jobs that nodes send each other, and that the parts of one node send each
//! other. `docs/reference/protocol.md` describes their encoding. Add new variants only at the end.
//! A field with `#[serde(skip)]` is an [addition](super::wire).

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tidings_identity::NodeId;
use tidings_membership::{AgentName, Pattern, Scope, Topic};

use super::id::JobId;
use super::info::{JobAction, JobCounts, JobReceipt, JobState, JobStream, StopReason};
use super::options::Due;
use super::record::{Commit, Content, LineId, OwedTombstone, Record, Spec, Task, Tombstone};
use crate::features::release_0_6;
use crate::features::resume_key::Mark;

/// A message on a channel.
#[derive(Debug, Clone, Serialize, Deserialize, derive_more::From)]
pub(crate) enum JobMessage {
    /// From a scheduler to the workers of a node.
    #[from]
    Order(Order),
    /// From the workers of a node to a scheduler.
    Report(Report),
    /// Between two schedulers.
    #[from]
    Replication(Replication),
    /// A question to a scheduler, with the asker's number for it.
    Query(u64, Query),
    /// The answer to the query with this number.
    Answer(u64, Answer),
}

/// A node's number for one of its workers.
pub(crate) type WorkerNumber = u64;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum Order {
    Offer(Box<Offer>),
    /// The scheduler waits for a slot of this worker, in line with other schedulers.
    Queue(WorkerNumber),
    /// The scheduler has no job for the slot that it was invited to, and leaves the line.
    Pass(WorkerNumber),
    /// The scheduler believes that this attempt runs on the node, and wants its outcome. The node
    /// answers that the attempt is running, or has ended.
    Inquire(JobId, u32),
    Stop(JobId, StopReason),
    /// The outcome of this attempt is stored, so the node may forget it.
    Settled(JobId, u32),
    /// An offer of a job that has crashed workers, and must not run beside others.
    OfferAlone(Box<Offer>),
    /// The agent with this mark has resumed this attempt on another node. The node treats it as lost.
    Moved(JobId, u32, Mark),
}

/// A job for a worker.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Offer {
    pub(super) worker: WorkerNumber,
    /// Whether the offer answers an invitation, and so takes a reserved slot.
    pub(super) is_invited: bool,
    pub(super) id: JobId,
    pub(super) attempt: u32,
    pub(super) spec: Arc<Spec>,
    pub(super) task: Task,
    /// See [`Record::generation`].
    #[serde(skip)]
    pub(super) generation: Option<u64>,
    /// Whether the scheduler is certain that no worker has had the job.
    #[serde(skip)]
    pub(super) is_first: bool,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum Report {
    Joined(WorkerNumber, WorkerProfile),
    Left(WorkerNumber),
    /// A slot of this worker is reserved for the scheduler, which must offer a job or pass.
    Invite(WorkerNumber),
    /// This attempt is running. The string is the worker's progress report, and the mark is set if the agent can resume
    /// the attempt.
    Running(JobId, u32, Option<String>, #[serde(skip)] Option<Mark>),
    /// This attempt has ended.
    Ended(JobId, u32, Outcome, #[serde(skip)] Remarks),
    /// The agent with this mark has resumed this attempt here. It is repeated until the job's owner asks about the attempt.
    Resumed(JobId, u32, Mark),
    /// Like `Resumed`, for an attempt that has ended here before its owner has asked about it.
    ResumedAndEnded(JobId, u32, Mark),
}

/// The details of an attempt's end.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Remarks {
    /// The [generation](Record::generation) of the job that the worker has had.
    pub(super) generation: Option<u64>,
    /// The last progress report before a postponement.
    pub(super) progress: Option<Arc<str>>,
    pub(super) traceback: Option<Arc<str>>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct WorkerProfile {
    pub(crate) scope: Scope,
    pub(crate) pattern: Pattern,
    pub(crate) slots: usize,
    pub(crate) agent: Option<AgentName>,
    /// Set if its agent can resume its attempts.
    #[serde(skip)]
    pub(crate) mark: Option<Mark>,
}

/// How an attempt has ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Outcome {
    Done(Bytes),
    /// The job is retried after its backoff.
    Failed(String),
    /// The job is not retried.
    Rejected(String),
    /// The worker has gone without an answer. The job is retried at once.
    Abandoned,
    /// The worker has given the job back, which is not a failure.
    Released,
    /// The node does not know the attempt, was told to stop it, or has lost its agent. The agent may resume it.
    Lost,
    /// No worker has seen the job, because the slot was taken or the worker has left.
    Declined,
    /// No worker has seen the job, because this one may not receive its topic.
    Forbidden,
    /// Like `Released`, but the job waits this long.
    Postponed(Duration),
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum Replication {
    /// The first message on a channel, and repeated when it changes. None if the store is failing.
    Hello(Option<Greeting>),
    /// The receiver was gone for so long that others may have taken over its jobs.
    WasGone,
    /// Answers a greeting with the last commit of the receiver's store that the sender has heard of.
    /// A store that lacks this commit is outdated, for example because it is from a backup.
    /// A sender that shares no jobs with the store has forgotten its commits, and answers [`Commit::NONE`].
    Knows(Commit),
    /// Asks for [`CaughtUp`](Self::CaughtUp).
    CatchUp,
    /// The sender has sent every change that the receiver has missed.
    CaughtUp,
    Copy(Box<JobCopy>),
    /// Answers a copy, and names the commit that has stored it.
    Copied(JobId, Copied, Commit),
    /// Asks whether a job with this key exists.
    Seek(JobId),
    Sought(JobId, Option<JobReceipt>, #[serde(skip)] Generations),
    /// The copy of a new job, which its owner stores only with its next commit.
    EarlyCopy(Box<JobCopy>),
    /// The sender hands its jobs over, so nobody should rely on its copies.
    Leaving,
    /// The sender has forgotten a job that has ended.
    Forget(Tombstone),
    /// Answers `Forget` and `Entrust`.
    Forgotten(Tombstone),
    /// A leaving node passes on a tombstone that it owes to another store.
    Entrust(OwedTombstone),
    /// The sender's heads of some serial keys; none if it has no unfinished job with a key any more.
    Heads(Vec<(LineId, Option<Head>)>),
    /// Asks for [`RoundConfirmed`](Self::RoundConfirmed).
    Round(u64),
    /// The sender has the receiver's heads up to this round, and has sent its own.
    RoundConfirmed(u64),
    /// Precedes a round, and asks for the heads of a node that the sender has lost within the hold, or has yet to meet.
    Absent(NodeId),
    /// The first job that this node owns for each of some keys, as far as the sender knows. An empty list only names the node.
    HeadsOfAbsent(NodeId, Vec<(LineId, Head)>),
    HasPeer(release_0_6::KnownRun),
    /// Answers `Absent`: the sender has just opened its store, and may have forgotten the heads of that node.
    HasNotMet(NodeId),
}

/// The jobs with one key that a store knows of.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct Generations {
    /// The order of the job that the store has.
    pub(super) stored: Option<u64>,
    /// The tombstone of the latest job that the store has forgotten.
    pub(super) forgotten: Option<Tombstone>,
}

/// A summary of the unfinished jobs that one store has with one serial key. A job is named by its order and id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Head {
    pub(super) first: (u64, JobId),
    pub(super) first_owned: Option<(u64, JobId)>,
    pub(super) running: Option<JobId>,
    pub(super) last_order: u64,
}

impl Head {
    /// Returns the head that a running attempt gives its key.
    pub(super) fn running(place: (u64, JobId)) -> Self {
        Self {
            first: place,
            first_owned: Some(place),
            running: Some(place.1),
            last_order: place.0,
        }
    }
}

/// A worker's node does not know the order of its jobs. A stray attempt holds its key as a running job, at any place.
pub(super) const STRAY_ORDER: u64 = 0;

/// A node's description of its store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Greeting {
    pub(super) store: u64,
    pub(super) is_on_disk: bool,
    pub(super) takes_copies: bool,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct JobCopy {
    pub(super) record: Record,
    /// Left out if the receiver has it already.
    pub(super) content: Option<Content>,
    /// The commit with which the sender has stored the record, or a later one. An early copy names
    /// the commit before.
    pub(super) commit: Commit,
}

/// The answer to a [`JobCopy`].
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) enum Copied {
    Stored,
    LacksContent,
    NoRoom,
    /// The receiver has sent an early copy of the job, and then refused it. Nobody should keep it.
    Refused,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum Query {
    Get(JobId),
    /// Like `Get`, but the answer waits some seconds for the job to end.
    Wait(JobId),
    /// Nobody sends this query or the next. They keep the numbers of the later variants.
    Cancel(JobId),
    Retry(JobId),
    List(Listing),
    Topics(Scope, Option<Pattern>),
    /// Like `Wait`, but only while this attempt on this node is the latest.
    Watch(JobId, u32, Option<NodeId>),
    /// A query for the workers of a node, instead of its scheduler.
    Stream(StreamSearch),
    /// Changes a job if it is in this state, or in any. The answer has no content. A retry in the state
    /// `Waiting` means "run now".
    Change(JobId, JobAction, Option<JobState>),
    /// Replaces a schedule.
    Replace(JobId, Box<NewJob>),
}

/// A job as it was submitted.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct NewJob {
    pub(super) spec: Arc<Spec>,
    pub(super) task: Task,
    pub(super) due: Option<Due>,
    /// Only schedules are sent to other nodes in this form, and they have no parent.
    #[serde(skip)]
    pub(super) parent: Option<JobId>,
}

/// Asks for the stream of a job's latest attempt.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct StreamSearch {
    pub(super) id: JobId,
    /// The latest attempt that the asker knows of.
    pub(super) attempt: u32,
    pub(super) after: Option<JobStream>,
    /// Whether the answer waits some seconds for a stream other than `after`.
    pub(super) waits: bool,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Listing {
    pub(super) scope: Scope,
    pub(super) pattern: Option<Pattern>,
    pub(super) state: Option<JobState>,
    /// A key of the store's index.
    pub(super) after: Vec<u8>,
    pub(super) limit: usize,
    #[serde(skip)]
    pub(super) selection: Selection,
}

/// The further options of a [`Listing`].
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Selection {
    pub(super) serial: Option<String>,
    pub(super) parent: Option<JobId>,
    pub(super) with_payloads: bool,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum Answer {
    Unknown,
    /// The store is not open.
    Failing,
    Job(Box<Found>),
    /// The job's state does not allow the change.
    Unchanged(JobState),
    /// Jobs, and the last key that was looked at if the search is not complete.
    Page(Vec<Found>, Option<Vec<u8>>),
    /// Topics, and the first one that is left out if the search is not complete.
    Topics(Vec<TopicRow>, Option<Topic>),
    /// The stream of an attempt; none if the attempt has written nothing.
    Stream(Option<JobStream>),
    /// The store has no room for the new task or run of a schedule.
    NoRoom,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Found {
    pub(super) record: Record,
    pub(super) content: Option<Content>,
    pub(super) progress: Option<String>,
}

/// The jobs of one owner on one topic, as one of their holders counts them.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct TopicRow {
    pub(super) topic: Topic,
    pub(super) owner: NodeId,
    pub(super) counts: JobCounts,
    pub(super) workers: usize,
}

impl Report {
    pub(super) fn ended(id: JobId, number: u32, outcome: Outcome) -> Self {
        Self::Ended(id, number, outcome, Remarks::default())
    }
}

impl Selection {
    pub(super) fn includes(&self, record: &Record) -> bool {
        self.serial
            .as_deref()
            .is_none_or(|key| record.spec.serial() == Some(key))
            && self
                .parent
                .is_none_or(|parent| record.notes.parent == Some(parent))
    }
}

impl Outcome {
    /// Whether the worker's node keeps the outcome until it is [settled](Order::Settled). If an outcome that is not
    /// retained gets lost, the scheduler's next inquiry finds the attempt lost, which does no harm.
    pub(super) fn is_retained(&self) -> bool {
        !matches!(self, Self::Lost | Self::Declined | Self::Forbidden)
    }
}

/// How long a query waits for a change. It is shorter than the time for which an asker waits for any answer.
pub(super) const QUERY_WAIT: Duration = Duration::from_secs(5);
/// The most jobs or topics in one answer.
pub(super) const PAGE_MAX: usize = 1_000;
/// The most workers of one node.
pub(super) const WORKERS_MAX: usize = 10_000;
