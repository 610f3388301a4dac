//! Prints the output of a job, by following the stream of one attempt after the other.

use std::time::Duration;

use anyhow::ensure;
use serde::Deserialize;
use serde_json::json;
use tidings::jobs::{JobError, JobId, JobState, JobStream};
use tidings::streams::StreamEnd;
use tidings_servers::api::{JobAnswer, JobBytes};
use tokio::time::sleep;

use super::requests::{ask_about_known_job, request};
use crate::cli::client::requests::{Requests, refusal_code};
use crate::cli::client::stream_reader::StreamReader;
use crate::cli::output;

#[derive(Deserialize)]
#[serde(untagged)]
enum Next {
    Stream(JobStream),
    Ended(Box<JobAnswer>),
}

/// How much of an attempt's stream has been printed.
#[derive(Default)]
struct Printed {
    reader: StreamReader,
    has_ended: bool,
    is_complete: bool,
    /// Whether the stream has expired, or is gone with its node.
    is_removed: bool,
}

/// Prints the output of a job until the job has ended. Returns the job, without its result if the
/// output takes the place of that.
pub(super) async fn follow(requests: &mut Requests, id: JobId) -> anyhow::Result<JobAnswer> {
    let mut current = None;
    let mut printed = Printed::default();
    let mut job = loop {
        let query = json!({ "after": current.as_ref().filter(|_| printed.has_ended) });
        let query = request(&format!("stream.{id}"), query.to_string())?;
        let next = match ask_about_known_job(requests, &query).await {
            Ok(Next::Stream(next)) => next,
            Ok(Next::Ended(job)) => break *job,
            Err(error) if refusal_code(&error) == Some("missing") => {
                printed.is_removed = true;
                break ask_about_known_job(requests, &request(&format!("get.{id}"), "")?).await?;
            }
            Err(error) => return Err(error),
        };
        match current.replace(next.clone()) {
            Some(former) if former == next => sleep(RESUME_PAUSE).await,
            Some(_) => printed.restart(next.attempt),
            None => {}
        }
        if let Err(error) = printed.print_rest(requests, &next).await {
            match refusal_code(&error) {
                Some("unreachable") => {}
                Some("unknown") => {
                    printed.has_ended = true;
                    printed.is_removed = true;
                }
                _ => requests.reconnect(error).await?,
            }
        }
    };
    if printed.is_removed {
        let result = job.result.as_ref().map(JobBytes::decode);
        let has_result = result.into_iter().flatten().any(|bytes| !bytes.is_empty());
        // Neither a part of the output nor an empty result may pass for the whole answer.
        let is_misleading =
            job.state == JobState::Done && (printed.reader.offset > 0 || !has_result);
        ensure!(!is_misleading, JobError::OutputMissing(id));
        let instead = if has_result {
            "; printing its result instead"
        } else {
            ""
        };
        output::write_stderr(format_args!(
            "the output of job {id} is no longer stored{instead}"
        ));
    } else if job.state == JobState::Done && current.is_some() {
        ensure!(printed.reader.missed == 0, JobError::OutputMissing(id));
        match printed.is_complete {
            true => job.result = None,
            false => printed.restart(job.attempt),
        }
    }
    Ok(job)
}

impl Printed {
    fn restart(&mut self, attempt: u32) {
        output::write_stderr(format_args!("attempt {attempt} replaces the output so far"));
        *self = Self::default();
    }

    async fn print_rest(&mut self, requests: &mut Requests, of: &JobStream) -> anyhow::Result<()> {
        let end = self.reader.print_rest(requests, &of.stream).await?;
        // An attempt may outlive an outage of its node, and its stream then continues.
        self.has_ended = end != StreamEnd::Aborted;
        self.is_complete = end == StreamEnd::Complete;
        Ok(())
    }
}

const RESUME_PAUSE: Duration = Duration::from_millis(100);
