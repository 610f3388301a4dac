//! Prints the output of a job, by following the stream of one attempt after the other.

use std::time::Duration;

use anyhow::ensure;
use serde::Deserialize;
use serde_json::json;
use tidings::Message;
use tidings::jobs::{JobError, JobId, JobState, JobStream};
use tidings_servers::api::JobDetails;
use tokio::time::sleep;

use super::requests::{Requests, refusal_code, request};
use crate::cli::client::stream_reader::Page;
use crate::cli::output;

#[derive(Deserialize)]
#[serde(untagged)]
enum Next {
    Stream(JobStream),
    Ended(Box<JobDetails>),
}

/// How much of an attempt's stream has been printed.
#[derive(Default)]
struct Printed {
    offset: u64,
    has_ended: bool,
    is_complete: bool,
    has_gap: bool,
}

/// Prints the output of a job until the job has ended. Returns the job, without its result if the
/// output takes the place of that.
pub(super) async fn follow(requests: &mut Requests, id: JobId) -> anyhow::Result<JobDetails> {
    let mut current = None;
    let mut printed = Printed::default();
    let mut job = loop {
        let query = json!({ "after": current.as_ref().filter(|_| printed.has_ended) });
        let query = request(&format!("stream.{id}"), query.to_string())?;
        let next = match requests.ask_about_known_job(&query).await? {
            Next::Stream(next) => next,
            Next::Ended(job) => break *job,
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
                    printed.has_gap = true;
                }
                _ => requests.reconnect(error).await?,
            }
        }
    };
    if job.state == JobState::Done && current.is_some() {
        ensure!(!printed.has_gap, JobError::OutputMissing(id));
        match printed.is_complete {
            true => job.job.result = None,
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
        let subject = format!("$TIDINGS.stream.{}", of.stream).parse()?;
        let query = json!({ "push": true, "from": self.offset });
        requests
            .send(Message::new(subject, query.to_string()))
            .await?;
        while let Some(page) = Page::parse(&requests.next_answer().await?)? {
            output::write_stdout(&page.content)?;
            self.has_gap |= page.from > self.offset;
            self.offset = page.next;
            page.confirm(&mut requests.client).await?;
            if let Some(end) = page.end {
                // An attempt may outlive an outage of its node, and its stream then continues.
                self.has_ended = end != "aborted";
                self.is_complete = end == "complete";
                break;
            }
        }
        Ok(())
    }
}

const RESUME_PAUSE: Duration = Duration::from_millis(100);
