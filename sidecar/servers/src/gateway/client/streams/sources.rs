//! The sources from which a follow gets its pages.

use serde_json::{Value, json};
use tidings::jobs::{JobError, JobFollowing, JobId, JobOutput, JobState, Jobs};
use tidings::streams::{Following, StreamEnd, StreamId};

use super::polls::{Page, error_answer};

pub(crate) enum Source {
    Stream(Following),
    /// One attempt's stream. Reading it through its job needs only the right to see that job.
    Attempt(Jobs, JobId, Box<JobFollowing>),
}

impl Source {
    pub(crate) fn stream(following: Following) -> Self {
        Self::Stream(following.confirming_manually())
    }

    pub(crate) fn attempt(jobs: Jobs, id: JobId, stream: StreamId, from: u64) -> Self {
        let output = jobs.follow(id).resuming(stream, from);
        Self::Attempt(jobs, id, Box::new(output))
    }

    pub(super) fn confirm(&mut self, offset: u64) {
        if let Self::Stream(following) = self {
            following.confirm(offset);
        }
    }

    pub(super) fn writer_waits(&self) -> bool {
        matches!(self, Self::Stream(following) if following.writer_waits())
    }

    /// Returns the next page, or the answer for an error. The first page waits for no chunk, because it
    /// tells the client that the follow has begun. Cancelling the call loses nothing.
    pub(super) async fn page(&mut self, is_first: bool) -> Result<Page, Value> {
        match self {
            Self::Stream(following) => {
                let next = match is_first {
                    true => following.so_far().await,
                    false => following.next().await.map(Some),
                };
                let next = next.map_err(|error| error_answer(&error))?;
                Ok(Page::collect(next, following))
            }
            Self::Attempt(jobs, id, output) if is_first => {
                jobs.get(*id).await.map_err(|error| refusal(&error))?;
                Ok(empty_page(output))
            }
            Self::Attempt(_, _, output) => next_of_attempt(output).await,
        }
    }
}

async fn next_of_attempt(output: &mut JobFollowing) -> Result<Page, Value> {
    let mut page = empty_page(output);
    match output.next().await {
        _ if output.is_output_missing() => {
            return Err(json!({ "error": "the stream is no longer stored", "code": "unknown" }));
        }
        Ok(JobOutput::Chunk(bytes)) => page.chunks.push(bytes),
        Ok(JobOutput::Ended(job)) if job.state == JobState::Done => {
            page.end = Some(StreamEnd::Complete);
        }
        Ok(JobOutput::Ended(_) | JobOutput::Attempt(_)) => {
            page.end = Some(StreamEnd::Failed("the attempt has ended".into()));
        }
        // The client recognises a gap by the page's offset.
        Err(JobError::OutputMissing(_)) => page = empty_page(output),
        Err(error) => return Err(refusal(&error)),
    }
    Ok(page)
}

fn empty_page(output: &JobFollowing) -> Page {
    Page {
        from: output.position().map_or(0, |(_, offset)| offset),
        ..Page::default()
    }
}

fn refusal(error: &JobError) -> Value {
    json!({ "error": error.to_string(), "code": error.code() })
}
