//! Passes the jobs of sessions to the scheduler.

use std::sync::Arc;
use std::time::Duration;

use tidings_bounds::accounts::{Account, Capacity, Charge, Resource};
use tidings_membership::Scope;
use tokio::sync::oneshot;

use super::config::DELAY_MAX;
use super::error::JobError;
use super::id::JobId;
use super::info::JobReceipt;
use super::options::{Due, JobOptions};
use super::protocol::{Answer, NewJob, Query};
use super::queries::Sight;
use super::record::{Spec, Task};
use super::router::Router;
use super::schedule::START_HEADER;
use super::scheduler::{Input, Reply, Submission};
use crate::core::message::Message;
use crate::core::message::sender::Sender;

/// A job that is on its way to the store.
pub(crate) struct Submitted {
    /// Closes if the node stops.
    receipt: oneshot::Receiver<Result<JobReceipt, JobError>>,
    /// A schedule, which replaces the one with its name if that exists.
    replacement: Option<Box<NewJob>>,
}

impl Router {
    /// Checks the options of a submission, and takes room for it. This comes before the rules for
    /// messages, so that a job which has to be submitted again counts only once towards a rate.
    pub(crate) fn make_room(
        &self,
        account: &Arc<Account>,
        message: &Message,
        options: &JobOptions,
        now: Duration,
    ) -> Result<Charge, JobError> {
        let key_bytes = options.key.as_ref().map(String::len);
        if key_bytes.is_some_and(|bytes| !(1..=KEY_BYTES_MAX).contains(&bytes)) {
            return Err(JobError::Invalid("the key of a job has 1 to 1,024 bytes"));
        }
        if key_bytes.is_some() && options.schedule.is_some() {
            return Err(JobError::Invalid("a schedule has a name, and takes no key"));
        }
        if options
            .serial
            .as_ref()
            .is_some_and(|key| !(1..=KEY_BYTES_MAX).contains(&key.len()))
        {
            return Err(JobError::Invalid("a serial key has 1 to 1,024 bytes"));
        }
        if options.serial.is_some() && options.schedule.is_some() {
            return Err(JobError::Invalid(
                "a schedule takes no serial key, because its runs never overlap",
            ));
        }
        let delay = options.due.map(|due| match due {
            Due::After(delay) => delay,
            Due::At(time) => time.saturating_sub(now),
        });
        if delay > Some(DELAY_MAX) {
            return Err(JobError::Invalid(
                "a job may be due at most ten years ahead",
            ));
        }
        let bytes = message.size_bytes() + message.topic.as_str().len() + 512;
        let bytes = bytes.min(SUBMITTED_BYTES_MAX);
        // A submitter that is faster than the disk waits here, which is not a shortage to report.
        let capacity = Capacity::with_reserve(SUBMITTED_BYTES_MAX, SUBMITTED_BYTES_MAX / 4);
        let has_room = bytes <= account.room(Resource::Submissions, capacity);
        has_room
            .then(|| account.charge_unchecked(Resource::Submissions, bytes))
            .ok_or(JobError::Busy)
    }

    /// Passes an admitted job to the scheduler.
    pub(crate) fn submit(
        &self,
        (session, scope, sender): (u64, &Scope, &Sender),
        mut message: Message,
        options: &JobOptions,
        room: Charge,
    ) -> Submitted {
        let topic = &message.topic;
        let identity = sender.identity.as_deref();
        let keyed_id = match &options.schedule {
            Some(schedule) => {
                schedule.write(&mut message.headers);
                message.headers = message.headers.without(START_HEADER);
                if let Some(start) = start_text(options) {
                    message.headers.set(START_HEADER, &start);
                }
                Some(JobId::of_schedule(scope, topic, identity, schedule.name()))
            }
            None => options
                .key
                .as_ref()
                .map(|key| JobId::of_key(scope, topic, identity, key)),
        };
        let job = NewJob {
            spec: Spec::new(scope, topic, sender, options)
                .with_serial(options.serial.clone())
                .into(),
            task: Task {
                headers: message.headers.as_block().clone(),
                payload: message.payload,
                seal: None,
            },
            due: options.due,
            parent: options.parent.filter(|_| options.schedule.is_none()),
        };
        let replacement = options.schedule.as_ref().map(|_| Box::new(job.clone()));
        let (reply, receipt) = oneshot::channel();
        self.tell_scheduler(Input::Submit(Box::new(Submission {
            session,
            keyed_id,
            is_key_new: options.is_key_new && replacement.is_none(),
            job,
            reply: Reply {
                sender: reply,
                room,
            },
        })));
        Submitted {
            receipt,
            replacement,
        }
    }

    /// Waits until a job is stored.
    pub(crate) async fn receipt(
        &self,
        sight: &impl Sight,
        submitted: Submitted,
    ) -> Result<JobReceipt, JobError> {
        let receipt = submitted.receipt.await.map_err(|_| JobError::Ended)??;
        if let Some(job) = submitted.replacement.filter(|_| receipt.is_duplicate) {
            // The box keeps the futures of ordinary jobs small.
            Box::pin(self.replace(sight, receipt.id, job)).await?;
        }
        Ok(receipt)
    }

    async fn replace(
        &self,
        sight: &impl Sight,
        id: JobId,
        mut job: Box<NewJob>,
    ) -> Result<(), JobError> {
        self.sealer.sign(&mut [(id, &*job.spec, &mut job.task)]);
        let (node, _) = self.find(sight, id).await?;
        match self.ask_one(&node, Query::Replace(id, job)).await {
            Some(Answer::Job(_)) => Ok(()),
            Some(Answer::NoRoom) => Err(JobError::Invalid(
                "the node that stores this schedule has no room for a larger payload",
            )),
            _ => Err(JobError::Unreachable(id)),
        }
    }
}

/// Returns the start of a schedule as a text that fits into a header.
fn start_text(options: &JobOptions) -> Option<String> {
    let Due::At(time) = options.due? else {
        return None;
    };
    Some(match &options.due_text {
        Some(text) => text.escape_debug().take(START_CHARACTERS_MAX).collect(),
        None => format!("@{}", time.as_secs_f64()),
    })
}

/// The bytes of one account's submissions that may wait for their receipts.
const SUBMITTED_BYTES_MAX: usize = 64 << 20;
const START_CHARACTERS_MAX: usize = 256;
const KEY_BYTES_MAX: usize = 1_024;
