//! A client's requests to look at jobs, to wait for them and to change them.

use std::task::{Context, Poll};

use anyhow::{Context as _, bail, ensure};
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tidings::Pattern;
use tidings::config::Time;
use tidings::jobs::{JobAction, JobFilter, JobId, JobState, JobStream, Jobs, NextStream};
use tokio::time::timeout;

use super::answer::{Answer, Recipient, invalid, refusal};
use crate::api::{JobChangesAnswer, JobDetails, JobDetailsPage, JobTopicsAnswer};
use crate::gateway::protocol::op::NO_SERVICE;

/// The requests that are not answered yet.
#[derive(Default)]
pub(crate) struct Queries {
    /// Up to [`WAITS_MAX`]. One more is refused, because a wait can take days.
    waits: FuturesUnordered<BoxFuture<'static, Answer>>,
    /// Up to [`BULK_CHANGES_MAX`]. One more is refused, because such a change can take minutes.
    bulk_changes: FuturesUnordered<BoxFuture<'static, Answer>>,
    /// Up to [`OTHERS_MAX`]. Beyond that, nothing is read from the client.
    others: FuturesUnordered<BoxFuture<'static, Answer>>,
}

enum Query {
    Get(JobId),
    Wait(JobId, Option<WaitLimit>),
    Stream(JobId, StreamRequest),
    Cancel(JobId),
    Retry(JobId),
    Delete(JobId),
    Change(ChangeRequest),
    List(JobFilter),
    Topics(Option<Pattern>),
}

type WaitLimit = Time<0, { 30 * 86_400_000 }>;

/// The payload of a request for the next stream of a job.
#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct StreamRequest {
    after: Option<JobStream>,
    wait: Option<WaitLimit>,
}

/// The payload of a request to change many jobs.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ChangeRequest {
    action: JobAction,
    pattern: Pattern,
    state: Option<JobState>,
    #[serde(default)]
    dry_run: bool,
}

/// The payload of a request for a page of jobs.
#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct ListRequest {
    pattern: Option<Pattern>,
    state: Option<JobState>,
    after: Option<String>,
    limit: Option<usize>,
}

/// The payload of a request for the topics that have jobs.
#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct TopicsRequest {
    pattern: Option<Pattern>,
}

impl Queries {
    /// Starts a request, by the part of its subject after the prefix. Returns an answer if it is
    /// refused.
    pub(crate) fn start(
        &mut self,
        request: &str,
        payload: &[u8],
        recipient: Recipient,
        jobs: Jobs,
    ) -> Option<Answer> {
        let query = match Query::parse(request, payload, &recipient) {
            Ok(query) => query,
            Err(error) => return Some(recipient.refuse(invalid(format_args!("{error:#}")))),
        };
        let open = match query {
            Query::Wait(..) | Query::Stream(..) if self.waits.len() >= WAITS_MAX => {
                let problem = format!("this client already waits for {WAITS_MAX} jobs");
                return Some(recipient.refuse(refusal("busy", problem)));
            }
            Query::Wait(..) | Query::Stream(..) => &self.waits,
            Query::Change(_) if self.bulk_changes.len() >= BULK_CHANGES_MAX => {
                let problem =
                    format!("this client already has {BULK_CHANGES_MAX} bulk changes open");
                return Some(recipient.refuse(refusal("busy", problem)));
            }
            Query::Change(_) => &self.bulk_changes,
            _ => &self.others,
        };
        open.push(query.run(jobs, recipient).boxed());
        None
    }

    pub(crate) fn is_full(&self) -> bool {
        self.others.len() >= OTHERS_MAX
    }

    pub(crate) fn poll_answer(&mut self, cx: &mut Context<'_>) -> Poll<Answer> {
        for open in [&mut self.others, &mut self.waits, &mut self.bulk_changes] {
            if !open.is_empty()
                && let Poll::Ready(Some(answer)) = open.poll_next_unpin(cx)
            {
                return Poll::Ready(answer);
            }
        }
        Poll::Pending
    }
}

impl Query {
    fn parse(request: &str, payload: &[u8], recipient: &Recipient) -> anyhow::Result<Self> {
        let mut parts = request.splitn(2, '.');
        let query = match (parts.next().unwrap_or_default(), parts.next()) {
            ("get", Some(id)) => Self::Get(id.parse()?),
            ("wait", Some(id)) => Self::Wait(id.parse()?, wait_limit(payload)?),
            ("stream", Some(id)) => Self::Stream(id.parse()?, read(payload)?),
            ("cancel", Some(id)) => Self::Cancel(id.parse()?),
            ("retry", Some(id)) => Self::Retry(id.parse()?),
            ("delete", Some(id)) => Self::Delete(id.parse()?),
            ("change", None) => Self::Change(read_required(payload)?),
            ("list", None) => {
                let request: ListRequest = read(payload)?;
                Self::List(JobFilter {
                    pattern: request.pattern,
                    state: request.state,
                    after: request.after,
                    limit: request.limit.unwrap_or(JobFilter::default().limit),
                })
            }
            ("topics", None) => Self::Topics(read::<TopicsRequest>(payload)?.pattern),
            _ => bail!(NO_SERVICE),
        };
        // Without an answer, a client could close its connection before its change has been made.
        ensure!(
            matches!(recipient, Recipient::Reply(_)),
            "the request needs a reply subject for the answer"
        );
        Ok(query)
    }

    async fn run(self, jobs: Jobs, recipient: Recipient) -> Answer {
        let job = match self {
            Self::Get(id) => jobs.get(id).await,
            Self::Wait(id, limit) => match within(limit, jobs.wait(id)).await {
                Some(ended) => ended,
                None => jobs.get(id).await,
            },
            Self::Stream(id, StreamRequest { after, wait }) => {
                match within(wait, jobs.next_stream(id, after.as_ref())).await {
                    Some(Ok(NextStream::Stream(stream))) => return recipient.answer(Ok(stream)),
                    Some(Ok(NextStream::Ended(job))) => Ok(*job),
                    Some(Err(error)) => Err(error),
                    // A description could show a job that has just ended, and hide its stream.
                    None => return recipient.answer(Ok(serde_json::Map::new())),
                }
            }
            Self::Cancel(id) => jobs.cancel(id).await,
            Self::Retry(id) => jobs.retry(id).await,
            Self::Delete(id) => jobs.delete(id).await,
            Self::Change(asked) => {
                let changes = match asked.dry_run {
                    true => {
                        jobs.count_all(asked.action, asked.pattern, asked.state)
                            .await
                    }
                    false => {
                        jobs.change_all(asked.action, asked.pattern, asked.state)
                            .await
                    }
                };
                return recipient.answer(changes.map(JobChangesAnswer::from));
            }
            Self::List(filter) => {
                return recipient.answer(jobs.list(filter).await.map(JobDetailsPage::from));
            }
            Self::Topics(pattern) => {
                return recipient.answer(jobs.topics(pattern).await.map(JobTopicsAnswer::from));
            }
        };
        recipient.answer(job.map(JobDetails::from))
    }
}

/// Returns none if the limit passes first.
async fn within<T>(limit: Option<WaitLimit>, wait: impl Future<Output = T>) -> Option<T> {
    match limit {
        Some(limit) => timeout(limit.get(), wait).await.ok(),
        None => Some(wait.await),
    }
}

fn wait_limit(payload: &[u8]) -> anyhow::Result<Option<WaitLimit>> {
    let text = String::from_utf8_lossy(payload.trim_ascii());
    let limit = (!text.is_empty()).then(|| text.parse()).transpose();
    limit.context("the payload is not a time to wait, such as 30s")
}

fn read<T: DeserializeOwned + Default>(payload: &[u8]) -> anyhow::Result<T> {
    match payload {
        [] => Ok(T::default()),
        json => read_required(json),
    }
}

fn read_required<T: DeserializeOwned>(json: &[u8]) -> anyhow::Result<T> {
    serde_json::from_slice(json).context("the payload is not a valid request")
}

const BULK_CHANGES_MAX: usize = 16;
const WAITS_MAX: usize = 4_096;
const OTHERS_MAX: usize = 64;
