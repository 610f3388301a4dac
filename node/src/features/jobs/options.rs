use std::time::Duration;

use serde::{Deserialize, Serialize};
use tidings_bounds::{Count, Time};

use super::config::DAY_MS;
use super::id::JobId;
use super::schedule::Schedule;

/// The header in which a worker finds the [parent](JobOptions::parent) of its job.
pub(crate) const PARENT_HEADER: &str = "Tidings-Parent";

/// When a job runs, and how it is stored and retried. The runs of a schedule get its options.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct JobOptions {
    /// A text that makes a repeated submission harmless. If the same identity has submitted a job
    /// with this key on this topic, and a reachable node still lists it, the receipt names that job
    /// and nothing is stored. Default none.
    pub key: Option<String>,
    /// The number of nodes that store the job: 1 or 2. Default 2, so that the job survives the loss
    /// of one machine.
    pub copies: Count<1, 2>,
    /// The number of failed attempts after which the job stays failed. Default 5, at most 1,000. An
    /// attempt also fails if its worker's session ends.
    pub attempts: Count<1, 1_000>,
    /// The wait after the first failure. It doubles with each further one, up to 64 times this
    /// value. Default 1 s, at most a day.
    pub backoff: Time<0, DAY_MS>,
    /// How long the job waits for a worker before it expires. The time begins again with each retry.
    /// The default is the longest value, which means that the job waits until a worker takes it.
    pub ttl: Time<1, NO_TTL_MS>,
    /// How long a worker may have the job without [reporting progress](crate::jobs::Job::progress).
    /// After that, the attempt has failed. Default none: the job stays while its worker lives.
    pub deadline: Option<Time<1, { 30 * DAY_MS }>>,
    /// When a worker may get the job, or when a schedule begins. The job's
    /// [`ttl`](JobOptions::ttl) begins then. Default now, or the schedule's next time.
    pub due: Option<Due>,
    /// The words from which the caller has computed [`Due::At`] for a schedule, such as `9:00`. Declaring the
    /// schedule again with the same words does not move it, although they mean another day by then.
    /// Default none.
    pub due_text: Option<String>,
    /// Makes the job recur. Default none. It is not serialised.
    #[serde(skip)]
    pub schedule: Option<Schedule>,
    /// Whether the caller has just made up the [key](JobOptions::key), so that the node need not look
    /// for it on other nodes. Never set this when you repeat a submission. Default false.
    pub is_key_new: bool,
    /// Jobs with the same topic and serial key run one at a time, and a job that was confirmed before
    /// another was submitted runs first. A job keeps its place through its delay and its retries. The key
    /// has 1 to 1,024 bytes. Default none.
    pub serial: Option<String>,
    /// The job whose worker submits this one. It lets people [find](crate::jobs::JobFilter::parent) a job's
    /// children, and the worker gets it in the header `Tidings-Parent`. A schedule ignores it. Default none.
    pub parent: Option<JobId>,
}

impl Default for JobOptions {
    fn default() -> Self {
        Self {
            key: None,
            copies: Count::MAX,
            attempts: Count::of::<5>(),
            backoff: Time::of_ms::<1_000>(),
            ttl: Time::of_ms::<NO_TTL_MS>(),
            deadline: None,
            due: None,
            due_text: None,
            schedule: None,
            is_key_new: false,
            serial: None,
            parent: None,
        }
    }
}

/// The time from which a job may run, at most ten years ahead.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Due {
    /// This long after the submission.
    After(Duration),
    /// This long after the Unix epoch. A time in the past means now.
    At(Duration),
}

/// A thousand years. Each stored record has a TTL, and this one can still be shown as a date.
pub(super) const NO_TTL_MS: u64 = 365_000 * DAY_MS;
