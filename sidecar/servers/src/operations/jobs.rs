//! The operations that look at jobs, wait for them and change them.
//!
//! The public requests are those that the commands send as JSON.

use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidings::config::{Count, Time};
use tidings::jobs::{
    BulkChange, JobAction, JobChanges, JobFilter, JobId, JobInfo, JobPage, JobState, JobStream,
    JobTopics, NextStream,
};
use tidings::{Pattern, Scope};
use tokio::time::timeout;

use super::context::{Context, OperationError};
use super::definition::{Arguments, Definition, Effort, Request};
use super::payload;
use crate::api::{JobAnswer, JobChangesAnswer, JobPageAnswer, JobTopicsAnswer};
use crate::interface::route::Route;

pub(super) fn definitions() -> Vec<Definition> {
    let route = |name, id, summary| Route::new(name, "jobs", id, summary);
    let of_one = |name, id, summary| {
        let unknown = "No node that has answered knows such a job that the caller may see.";
        route(name, id, summary).refuses(404, unknown)
    };
    let change = |action| Definition::of::<ChangeJob>().implying("action", action);
    let change_all = |action, name, id, summary| {
        let definition = Definition::of::<ChangeJobs>().implying("action", action);
        definition.strict().route(route(name, id, summary))
    };
    vec![
        Definition::of::<ListJobs>()
            .subject("job.list", payload_with_any_limit)
            .route(route("GET /v1/jobs", "listJobs", "List jobs")),
        Definition::of::<CountJobs>()
            .subject("job.topics", payload::json)
            .route(route(
                "GET /v1/jobs/topics",
                "listJobTopics",
                "Count the jobs of each topic",
            )),
        Definition::of::<GetJob>()
            .subject("job.get.{id}", payload::ignored)
            .route(of_one(
                "GET /v1/jobs/{id}",
                "getJob",
                "Get a job and its result",
            )),
        Definition::of::<WaitForJob>().subject("job.wait.{id}", payload_as_wait),
        Definition::of::<WaitForStream>().subject("job.stream.{id}", payload::json),
        change("cancel")
            .subject("job.cancel.{id}", payload::ignored)
            .route(
                of_one("POST /v1/jobs/{id}/cancel", "cancelJob", "Cancel a job")
                    .refuses(409, "The job cannot be cancelled in its state."),
            ),
        change("retry")
            .subject("job.retry.{id}", payload::ignored)
            .route(
                of_one("POST /v1/jobs/{id}/retry", "retryJob", "Retry a job")
                    .refuses(409, "The job is waiting, running or done."),
            ),
        change("run")
            .strict()
            .subject("job.run.{id}", payload::ignored)
            .route(
                of_one(
                    "POST /v1/jobs/{id}/run",
                    "runJob",
                    "Run a delayed job or a schedule now",
                )
                .refuses(409, "The job has ended."),
            ),
        change("delete")
            .strict()
            .subject("job.delete.{id}", payload::ignored)
            .route(of_one(
                "POST /v1/jobs/{id}/delete",
                "deleteJob",
                "Delete a job or a schedule",
            )),
        Definition::of::<ChangeJobs>().subject("job.change", payload::json),
        change_all(
            "cancel",
            "POST /v1/jobs/cancel",
            "cancelJobs",
            "Cancel many jobs",
        ),
        change_all(
            "retry",
            "POST /v1/jobs/retry",
            "retryJobs",
            "Retry many jobs",
        ),
        change_all(
            "delete",
            "POST /v1/jobs/delete",
            "deleteJobs",
            "Delete many jobs",
        ),
    ]
}

/// Lists the jobs in the whole cluster that the caller may see, without their payloads and results.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListJobs {
    /// The scope, if it is not your own.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub scope: Option<Scope>,
    /// Lists only the jobs of this topic or pattern.
    #[serde(alias = "pattern")]
    pub topic: Option<Pattern>,
    /// Lists only the jobs in this state.
    pub state: Option<JobState>,
    /// Lists only the jobs with this serial key.
    pub serial: Option<String>,
    /// Lists only the jobs that this job has submitted.
    pub parent: Option<JobId>,
    /// Whether each job comes with the beginning of its payload.
    pub payloads: Option<bool>,
    /// The maximum number of jobs to return.
    #[schemars(extend("default" = JobFilter::default().limit))]
    pub limit: Option<PageJobs>,
    /// The `next` of the previous answer, to continue the list.
    pub after: Option<String>,
}

/// How many jobs a page may have.
pub type PageJobs = Count<1, 1_000>;

impl Request for ListJobs {
    type Output = JobPage;
    type Answer = JobPageAnswer;

    async fn run(self, context: &Context) -> Result<Self::Output, OperationError> {
        let filter = JobFilter {
            pattern: self.topic,
            state: self.state,
            after: self.after,
            limit: self.limit.map_or(JobFilter::default().limit, Count::get),
            serial: self.serial.filter(|key| !key.is_empty()),
            parent: self.parent,
            with_payloads: self.payloads.unwrap_or_default(),
        };
        Ok(context.jobs(self.scope)?.list(filter).await?)
    }
}

/// A NATS client may ask for any number of jobs, and gets the nearest size that a page can have.
fn payload_with_any_limit(payload: &[u8]) -> Result<Arguments, OperationError> {
    let mut arguments = payload::json(payload)?;
    if let Some(limit) = arguments.get_mut("limit")
        && let Some(number) = limit.as_u64()
    {
        *limit = number.clamp(1, PageJobs::MAX.into()).into();
    }
    Ok(arguments)
}

/// Counts the jobs of each topic on which the caller may publish, subscribe or work.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CountJobs {
    /// The scope, if it is not your own.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub scope: Option<Scope>,
    /// Counts only the jobs of this topic or pattern.
    #[serde(alias = "pattern")]
    pub topic: Option<Pattern>,
}

impl Request for CountJobs {
    type Output = JobTopics;
    type Answer = JobTopicsAnswer;

    async fn run(self, context: &Context) -> Result<Self::Output, OperationError> {
        Ok(context.jobs(self.scope)?.topics(self.topic).await?)
    }
}

/// Describes a job, on whichever node it is, with its payload or its result.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct GetJob {
    /// The id of the job.
    pub(crate) id: JobId,
    /// The scope, if it is not your own.
    pub(crate) scope: Option<Scope>,
    /// Waits this long, up to 10 min, for the job to end. Check the `state` in the answer, because
    /// the request also succeeds if the job has not ended. The request counts as long-lived.
    pub(crate) wait: Option<RequestWait>,
}

/// How long a request over HTTP or MCP may wait for a job.
pub(crate) type RequestWait = Time<0, 600_000>;
/// How long a NATS client may wait for a job, if it names a limit.
type ClientWait = Time<0, { 30 * 86_400_000 }>;

impl Request for GetJob {
    type Output = JobInfo;
    type Answer = JobAnswer;

    fn effort(&self) -> Effort {
        self.wait.map_or(Effort::Brief, |_| Effort::Wait)
    }

    async fn run(self, context: &Context) -> Result<Self::Output, OperationError> {
        let Some(wait) = self.wait else {
            return Ok(context.jobs(self.scope)?.get(self.id).await?);
        };
        let jobs = context.jobs_for_long(self.scope)?;
        Ok(jobs.ended_or_after(self.id, wait.get()).await?)
    }
}

/// Waits for the end of a job, by default without a limit.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct WaitForJob {
    id: JobId,
    wait: Option<ClientWait>,
}

impl Request for WaitForJob {
    type Output = JobInfo;
    type Answer = JobAnswer;

    fn effort(&self) -> Effort {
        Effort::Wait
    }

    async fn run(self, context: &Context) -> Result<Self::Output, OperationError> {
        let wait = self.wait.map_or(Duration::MAX, Time::get);
        Ok(context
            .jobs_for_long(None)?
            .ended_or_after(self.id, wait)
            .await?)
    }
}

/// Reads a payload that is empty, or a time such as `30s`.
fn payload_as_wait(payload: &[u8]) -> Result<Arguments, OperationError> {
    let text = String::from_utf8_lossy(payload.trim_ascii());
    match text.parse::<ClientWait>() {
        Ok(_) => Ok(Arguments::from_iter([("wait".into(), text.into())])),
        Err(_) if text.is_empty() => Ok(Arguments::new()),
        Err(error) => Err(OperationError::invalid(format!(
            "the payload is not a time to wait, such as 30s: {error}"
        ))),
    }
}

/// Waits until an attempt at a job writes to a stream other than `after`, or until the job ends.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct WaitForStream {
    id: JobId,
    after: Option<JobStream>,
    wait: Option<ClientWait>,
}

/// The next stream of a job's output, or the job if it has ended without one.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(untagged)]
#[schemars(rename = "NextStream")]
enum NextStreamAnswer {
    Stream(JobStream),
    Ended(Box<JobAnswer>),
    // A description could show a job that has just ended, and hide its stream.
    /// The time to wait has passed.
    NotYet {},
}

impl Request for WaitForStream {
    type Output = NextStreamAnswer;
    type Answer = NextStreamAnswer;

    fn effort(&self) -> Effort {
        Effort::Wait
    }

    async fn run(self, context: &Context) -> Result<Self::Output, OperationError> {
        let jobs = context.jobs_for_long(None)?;
        let wait = self.wait.map_or(Duration::MAX, Time::get);
        let next = timeout(wait, jobs.next_stream(self.id, self.after.as_ref())).await;
        Ok(match next.ok().transpose()? {
            Some(NextStream::Stream(stream)) => NextStreamAnswer::Stream(stream),
            Some(NextStream::Ended(job)) => NextStreamAnswer::Ended(Box::new((*job).into())),
            None => NextStreamAnswer::NotYet {},
        })
    }
}

/// Changes one job, and describes it. A worker that has the job is told to stop.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ChangeJob {
    /// The id of the job.
    id: JobId,
    /// `cancel` ends a job that is not done. `retry` lets a job that has failed, has expired or was
    /// cancelled wait for a worker again. `delete` removes a job for good. For a schedule, they pause,
    /// resume and remove it. `run` lets a delayed job run now, or starts an extra run of a schedule and
    /// describes that run.
    action: Change,
    /// The scope, if it is not your own.
    scope: Option<Scope>,
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
enum Change {
    Cancel,
    Retry,
    Delete,
    Run,
}

impl Request for ChangeJob {
    type Output = JobInfo;
    type Answer = JobAnswer;

    async fn run(self, context: &Context) -> Result<Self::Output, OperationError> {
        let jobs = context.jobs(self.scope)?;
        Ok(match self.action {
            Change::Cancel => jobs.cancel(self.id).await?,
            Change::Retry => jobs.retry(self.id).await?,
            Change::Delete => jobs.delete(self.id).await?,
            Change::Run => jobs.run_now(self.id).await?,
        })
    }
}

/// Changes the jobs of all matching topics. This can take minutes. Over HTTP, it goes on if the
/// connection closes.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ChangeJobs {
    /// The scope, if it is not your own.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub scope: Option<Scope>,
    /// The change.
    pub action: JobAction,
    /// The topic or pattern whose jobs are changed.
    #[serde(alias = "pattern")]
    pub topic: Pattern,
    /// Changes only jobs in this state. By default, the request cancels waiting and running jobs,
    /// retries failed and expired jobs, or deletes jobs that have ended.
    pub state: Option<JobState>,
    /// Only counts the jobs.
    #[serde(default)]
    pub dry_run: bool,
    /// Leaves schedules as they are. With false, a schedule counts as waiting, or as cancelled while it is paused.
    #[serde(default = "keeps_schedules")]
    pub keep_schedules: bool,
}

fn keeps_schedules() -> bool {
    true
}

impl Request for ChangeJobs {
    type Output = JobChanges;
    type Answer = JobChangesAnswer;

    fn effort(&self) -> Effort {
        match self.dry_run {
            true => Effort::BulkRead,
            false => Effort::BulkChange,
        }
    }

    async fn run(self, context: &Context) -> Result<Self::Output, OperationError> {
        let jobs = context.jobs_for_long(self.scope)?;
        let mut bulk = BulkChange::new(self.action, self.topic, self.state);
        bulk.is_dry_run = self.dry_run;
        bulk.keeps_schedules = self.keep_schedules;
        Ok(jobs.change_many(bulk).await?)
    }
}
