//! The record of a job, as the nodes that hold the job store it and send it to each other.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tidings_identity::NodeId;
use tidings_membership::{Scope, Topic};

use super::config::DAY_MS;
use super::id::{JobId, fingerprint};
use super::info::{JobInfo, JobState, ScheduleHistory};
use super::notes::Notes;
use super::options::{JobOptions, NO_TTL_MS};
use super::placement::goals::Placement;
use super::schedule::{START_HEADER, Schedule, TIMES_HEADER};
use super::status::{HOLDERS_MAX, Status};
use crate::core::message::Message;
use crate::core::message::headers::Headers;
use crate::core::message::sender::Sender;
use crate::core::questions::encode;
use crate::features::resume_key::{EXCLUSIVE_WAIT, Mark, ResumeKey};
use crate::features::spans::{TRACEPARENT_HEADER, TRACESTATE_HEADER};

/// Everything about a job except its [`Content`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    pub(super) id: JobId,
    pub(super) spec: Arc<Spec>,
    pub(super) status: Status,
    #[serde(skip)]
    pub(super) notes: Notes,
}

/// The part of a record that changes only when a schedule is replaced.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Spec {
    pub(super) scope: Scope,
    pub(super) topic: Topic,
    pub(super) submitter: Option<Submitter>,
    pub(super) copies: u8,
    pub(super) attempts: u32,
    pub(super) backoff_ms: u64,
    /// [`NO_TTL_MS`] for a job that does not expire.
    pub(super) ttl_ms: u64,
    pub(super) extras: Extras,
}

/// The rare options of a job. The first two variants are encoded like the optional deadline in stores of earlier releases.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Extras {
    None,
    DeadlineMs(u64),
    Serial {
        key: String,
        line: LineId,
        deadline_ms: Option<u64>,
    },
}

/// The fingerprint of a scope, a topic and a serial key.
pub(crate) type LineId = [u8; 16];

/// A [`Sender`] in the form that is stored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Submitter {
    pub(super) node: NodeId,
    /// The agent, the identity and the role. A missing name is empty.
    names: [String; 3],
}

/// A commit of a store. A store from a backup uses numbers again, but with another opening.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Commit {
    pub(super) number: u64,
    /// A random number that the store draws whenever it is opened.
    pub(super) opening: u32,
}

impl Commit {
    /// Stands for no commit. Every store counts as having made it.
    pub(super) const NONE: Self = Self {
        number: 0,
        opening: 0,
    };
}

/// The large part of a job. The result replaces the task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Content {
    Task(Task),
    Result(Bytes),
}

/// The message that a worker gets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Task {
    pub(super) headers: Bytes,
    pub(super) payload: Bytes,
    /// None on the submitter's node, which signs the task when it sends a copy.
    pub(super) seal: Option<Seal>,
}

/// The signature with which the submitter's node vouches for the sender of a task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Seal {
    /// The encoded certificates of that node.
    pub(super) chain: Bytes,
    pub(super) signed_s: u64,
    pub(super) scheme: u16,
    pub(super) signature: Bytes,
    /// The hashes that lead from the task's own to the signed root of a hash tree.
    pub(super) hashes: Bytes,
}

/// The notice that a job has ended and is forgotten, for a holder that could otherwise run it again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Tombstone {
    pub(super) id: JobId,
    pub(super) order: u64,
    pub(super) round: u32,
    /// Whether a user has deleted the job.
    pub(super) is_deletion: bool,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct OwedTombstone {
    pub(super) store: u64,
    pub(super) tombstone: Tombstone,
    pub(super) created_ms: u64,
}

impl Tombstone {
    pub(super) fn of(record: &Record, is_deletion: bool) -> Self {
        Self {
            id: record.id,
            order: record.status.order,
            round: record.status.round,
            is_deletion,
        }
    }

    /// Whether a record with this id is neither a retry nor a later job with the same key.
    pub(super) fn covers(&self, record: &Record) -> bool {
        record.status.order == self.order && record.status.round <= self.round
    }
}

impl Seal {
    /// Whether it is no larger than an honest one. The limits of a store do not count its bytes.
    pub(super) fn is_bounded(&self) -> bool {
        self.chain.len() <= 32 << 10 && self.signature.len() + self.hashes.len() <= 2 << 10
    }
}

impl Spec {
    pub(super) fn new(scope: &Scope, topic: &Topic, sender: &Sender, options: &JobOptions) -> Self {
        Self {
            scope: scope.clone(),
            topic: topic.clone(),
            submitter: Some(Submitter {
                node: sender.node.clone(),
                names: sender.names().unwrap_or_default().map(Into::into),
            }),
            copies: options.copies.get() as u8,
            attempts: options.attempts.get() as u32,
            backoff_ms: options.backoff.get().as_millis() as u64,
            ttl_ms: options.ttl.get().as_millis() as u64,
            extras: options.deadline.map_or(Extras::None, |time| {
                Extras::DeadlineMs(time.get().as_millis() as u64)
            }),
        }
    }

    pub(super) fn ttl_ms(&self) -> Option<u64> {
        (self.ttl_ms != NO_TTL_MS).then_some(self.ttl_ms)
    }

    pub(super) fn deadline_ms(&self) -> Option<u64> {
        match self.extras {
            Extras::None => None,
            Extras::DeadlineMs(deadline_ms) => Some(deadline_ms),
            Extras::Serial { deadline_ms, .. } => deadline_ms,
        }
    }

    pub(super) fn serial(&self) -> Option<&str> {
        match &self.extras {
            Extras::Serial { key, .. } => Some(key),
            _ => None,
        }
    }

    pub(super) fn with_serial(mut self, key: Option<String>) -> Self {
        let deadline_ms = self.deadline_ms();
        self.extras = match key {
            Some(key) => Extras::Serial {
                line: fingerprint(&encode(&(&key, &self.scope, &self.topic))).to_be_bytes(),
                key,
                deadline_ms,
            },
            None => deadline_ms.map_or(Extras::None, Extras::DeadlineMs),
        };
        self
    }

    /// Returns the spec without its serial key.
    pub(super) fn without_serial(&self) -> Cow<'_, Self> {
        match self.serial() {
            Some(_) => Cow::Owned(self.clone().with_serial(None)),
            None => Cow::Borrowed(self),
        }
    }

    pub(super) fn line(&self) -> Option<LineId> {
        match self.extras {
            Extras::Serial { line, .. } => Some(line),
            _ => None,
        }
    }

    /// Whether two specs are equal apart from their submitters.
    ///
    /// Where no TTL was named, a schedule that release 0.6 has stored has one of a day. These two count as equal, because the same declaration
    /// would otherwise resume a paused schedule after an upgrade.
    pub(super) fn has_options_of(&self, other: &Self) -> bool {
        let options = |spec: &Self| Self {
            submitter: None,
            ttl_ms: spec.ttl_ms().unwrap_or(DAY_MS),
            ..spec.clone()
        };
        options(self) == options(other)
    }

    pub(super) fn identity(&self) -> Option<&str> {
        let [_, identity, _] = &self.submitter.as_ref()?.names;
        Some(identity.as_str()).filter(|identity| !identity.is_empty())
    }

    pub(super) fn sender(&self) -> Option<Sender> {
        let Submitter { node, names } = self.submitter.as_ref()?;
        Some(Sender::new(node, names.each_ref().map(String::as_bytes)))
    }

    /// Returns a hash of the submitter's agent and identity. Stores have it in their keys, so it must
    /// never change.
    pub(super) fn submitter_hash(&self) -> u16 {
        let names = self.submitter.iter().flat_map(|from| &from.names[..2]);
        names
            .flat_map(|name| name.bytes().chain([0]))
            .fold(0, |hash: u16, byte| {
                hash.wrapping_mul(131).wrapping_add(byte.into())
            })
    }

    pub(super) fn is_bounded(&self) -> bool {
        let mut names = self.submitter.iter().flat_map(|from| &from.names);
        names.all(|name| name.len() <= TEXT_BYTES_MAX)
            && self.serial().is_none_or(|key| key.len() <= TEXT_BYTES_MAX)
    }

    /// Whether the job was submitted on this node.
    pub(super) fn is_from(&self, node: &NodeId) -> bool {
        let submitter = self.submitter.as_ref();
        submitter.is_some_and(|submitter| submitter.node == *node)
    }
}

impl Record {
    pub(super) fn new(id: JobId, spec: Arc<Spec>, status: Status) -> Self {
        Self {
            id,
            spec,
            status,
            notes: Notes::default(),
        }
    }

    /// Distinguishes successive jobs with the same key, which all have the same id. A later job has a greater
    /// generation. Schedules have none, because the declarations of one name merge.
    pub(super) fn generation(&self) -> Option<u64> {
        (!self.id.is_schedule()).then_some(self.status.order)
    }

    /// Whether this record takes precedence over `other`, which has the same id.
    pub(super) fn outranks(&self, other: &Self) -> bool {
        match self.generation().cmp(&other.generation()) {
            Ordering::Equal => self.status.outranks(&other.status),
            order => order.is_gt(),
        }
    }

    pub(super) fn placement(&self) -> Placement {
        Placement::of(&self.status, self.spec.copies)
    }

    /// Returns the mark of the agent that can resume the running attempt.
    pub(super) fn mark(&self) -> Option<Mark> {
        let mark = NonZeroU64::new(self.status.delay_ms).map(Mark);
        mark.filter(|_| self.status.state == JobState::Running)
    }

    pub(super) fn set_mark(&mut self, mark: Option<Mark>) {
        debug_assert_eq!(self.status.state, JobState::Running);
        self.status.delay_ms = mark.map_or(0, |mark| mark.0.get());
    }

    pub(super) fn is_resumable_by(&self, attempt: u32, mark: Mark) -> bool {
        self.status.attempt == attempt && self.mark() == Some(mark)
    }

    /// Returns for how long the running attempt waits for its agent after a loss, if it can be resumed.
    pub(super) fn resume_wait(&self) -> Option<Duration> {
        self.mark().map(|_| match self.spec.serial() {
            Some(_) => EXCLUSIVE_WAIT,
            None => ResumeKey::OUTAGE_MAX,
        })
    }

    /// Returns when the TTL of a job begins. For a delayed job or a schedule, that is the time at which it was
    /// last due, also after a cancellation.
    pub(super) fn ready_ms(&self) -> u64 {
        self.status.expires_ms.saturating_sub(self.spec.ttl_ms)
    }

    /// Returns the schedule that has created this job. A run's id ends in its due time, which is also its `order`.
    pub(super) fn run_of(&self) -> Option<JobId> {
        let is_run = !self.id.is_schedule() && self.status.order == self.id.run_ms() * 1_000;
        is_run.then(|| self.id.schedule())
    }

    /// A schedule has no attempts, so it keeps its history in the counters for their failures and losses.
    /// The last outcome takes the lowest three bits of the failures.
    pub(super) fn history(&self) -> ScheduleHistory {
        let outcome = JobState::ALL.get(self.status.failures as usize % 8);
        ScheduleHistory {
            last_outcome: outcome.copied().filter(|state| state.has_ended()),
            failed_in_a_row: self.status.failures / 8,
            skipped: self.status.losses,
        }
    }

    pub(super) fn set_history(&mut self, history: ScheduleHistory) {
        let outcome = history.last_outcome.map_or(0, |state| state as u32);
        self.status.failures = history.failed_in_a_row.min(u32::MAX / 8) * 8 + outcome;
        self.status.losses = history.skipped;
    }

    /// Whether the parts that a peer could inflate are within their bounds.
    pub(super) fn is_bounded(&self) -> bool {
        self.spec.is_bounded()
            && self.notes.is_bounded()
            && self.status.holders.len() <= HOLDERS_MAX
            && self
                .status
                .error
                .iter()
                .all(|error| error.len() <= TEXT_BYTES_MAX)
    }

    pub(super) fn info(self, content: Option<Content>, progress: Option<String>) -> JobInfo {
        let run_of = self.run_of();
        let history = self.id.is_schedule().then(|| self.history());
        let Self {
            id,
            spec,
            status,
            notes,
        } = self;
        let (message, result) = match content {
            Some(Content::Task(task)) => (Some(task.message(&spec)), None),
            Some(Content::Result(result)) => (None, Some(result)),
            None => (None, None),
        };
        let is_waiting = status.state == JobState::Waiting;
        let schedule = message
            .as_ref()
            .and_then(|message| Schedule::read(&message.headers));
        JobInfo {
            id,
            sender: spec.sender(),
            due: status.due_ms().map(Duration::from_millis),
            schedule: schedule.filter(|_| id.is_schedule()),
            history,
            run_of,
            topic: spec.topic.clone(),
            state: status.state,
            attempt: status.attempt,
            worker_node: status.worker_node().cloned(),
            worker: status.worker.and_then(|worker| worker.agent),
            owner: status.owner.node,
            holders: status
                .holders
                .into_iter()
                .map(|holder| holder.node)
                .collect(),
            submitted: Duration::from_micros(status.order),
            changed: Duration::from_millis(status.changed_ms),
            expires: (is_waiting && !id.is_schedule() && spec.ttl_ms().is_some())
                .then(|| Duration::from_millis(status.expires_ms)),
            is_in_backoff: is_waiting && status.delay_ms > 0,
            serial: spec.serial().map(Into::into),
            waits_for: progress
                .as_ref()
                .filter(|_| is_waiting)
                .and_then(|text| text.strip_prefix(WAITS_FOR)?.parse().ok()),
            progress: match is_waiting {
                true => progress
                    .filter(|text| !text.starts_with(WAITS_FOR))
                    .or_else(|| notes.progress.as_deref().map(Into::into)),
                false => progress,
            },
            parent: notes.parent,
            traceback: notes.traceback.as_deref().map(Into::into),
            payload_start: notes.payload.map(Into::into),
            error: status.error,
            message,
            result,
        }
    }
}

impl Task {
    pub(super) fn schedule(&self) -> Option<Schedule> {
        Schedule::read(&Headers::from_block(self.headers.clone()))
    }

    /// Returns the start of a schedule, in the words of its declaration.
    pub(super) fn start(&self) -> Option<String> {
        let headers = Headers::from_block(self.headers.clone());
        headers.get(START_HEADER).map(Into::into)
    }

    /// Whether two declarations have the same message, apart from their times and their traces.
    pub(super) fn has_message_of(&self, other: &Self) -> bool {
        let headers = [self, other].map(|task| {
            let headers = Headers::from_block(task.headers.clone());
            let ignored = [
                START_HEADER,
                TIMES_HEADER,
                TRACEPARENT_HEADER,
                TRACESTATE_HEADER,
            ];
            ignored.into_iter().fold(headers, Headers::without)
        });
        let [ours, theirs] = headers
            .each_ref()
            .map(|headers| BTreeSet::from_iter(headers.pairs()));
        self.payload == other.payload && ours == theirs
    }

    pub(super) fn message(self, spec: &Spec) -> Message {
        let mut message = Message::new(spec.topic.clone(), self.payload);
        message.headers = Headers::from_block(self.headers);
        message.headers.remove_forged();
        message.set_sender(spec.sender().map(Into::into));
        message
    }
}

impl Content {
    pub(super) fn task(&self) -> Option<&Task> {
        match self {
            Self::Task(task) => Some(task),
            Self::Result(_) => None,
        }
    }

    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Task(task) => task.headers.len() + task.payload.len(),
            Self::Result(result) => result.len(),
        }
    }
}

/// Shortens an error or a progress report to its bound.
pub(super) fn shorten(text: &str) -> String {
    text[..text.floor_char_boundary(TEXT_BYTES_MAX)].to_owned()
}

/// Answers between nodes have no field for the job that blocks a serial key. So the progress of a waiting job carries
/// this prefix, followed by the id of the blocking job.
pub(super) const WAITS_FOR: &str = "waits for job ";
const TEXT_BYTES_MAX: usize = 2_048;
