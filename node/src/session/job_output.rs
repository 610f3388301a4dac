//! Reads the output of a job, by following the stream of one attempt after the other.

use bytes::Bytes;
use tokio::time::sleep;

use super::jobs::Jobs;
use crate::features::jobs::error::JobError;
use crate::features::jobs::id::JobId;
use crate::features::jobs::info::{JobInfo, JobState, JobStream, NextStream};
use crate::features::jobs::queries::ASK_AGAIN;
use crate::features::streams::chunk_log::StreamEnd;
use crate::features::streams::following::{Followed, Following};
use crate::features::streams::stream_error::FollowError;

/// An item that [`JobFollowing::next`] returns.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum JobOutput {
    /// The output of the attempt with this number begins. It replaces all chunks so far.
    Attempt(u32),
    /// A chunk that the worker has written.
    Chunk(Bytes),
    /// The job has ended, in any [state](JobInfo::state).
    Ended(Box<JobInfo>),
}

/// Reads the output of a job. See [`Jobs::follow`].
#[derive(Debug)]
pub struct JobFollowing {
    jobs: Jobs,
    id: JobId,
    /// The stream that was begun last, and the offset of its next chunk.
    current: Option<JobStream>,
    offset: u64,
    following: Option<Following>,
    /// The last stream that has nothing more to read.
    after: Option<JobStream>,
    /// Whether the chunks so far are less than the output of an attempt that is done.
    is_partial: bool,
    /// Whether the current stream is no longer stored.
    is_removed: bool,
}

impl Jobs {
    /// Follows what the workers of a job [write](crate::jobs::Job::write), from the start of its
    /// latest attempt until the job has ended. The job may still wait for a worker, or have ended.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// use tidings::jobs::{JobOptions, JobOutput};
    /// use tidings::{Config, Message, Node, SessionOptions};
    ///
    /// let node = Node::start(Config::default(), None).await?;
    /// let (session, _inbox) = node.session(SessionOptions::default())?;
    /// let message = Message::new("llm".parse()?, "weather?");
    /// let receipt = session.submit(message, &JobOptions::default()).await?;
    ///
    /// let job = session.work(&"llm".parse()?, 1)?.next().await?;
    /// job.write("sunny")?;
    /// job.done("")?;
    ///
    /// let mut output = session.jobs().follow(receipt.id);
    /// let mut text = Vec::new();
    /// loop {
    ///     match output.next().await? {
    ///         JobOutput::Attempt(_) => text.clear(),
    ///         JobOutput::Chunk(bytes) => text.extend(bytes),
    ///         JobOutput::Ended(job) => break println!("the job is {}", job.state),
    ///     }
    /// }
    /// assert_eq!(text, b"sunny");
    /// # Ok(())
    /// # }
    /// ```
    pub fn follow(&self, id: JobId) -> JobFollowing {
        JobFollowing {
            jobs: self.clone(),
            id,
            current: None,
            offset: 0,
            following: None,
            after: None,
            is_partial: false,
            is_removed: false,
        }
    }
}

impl JobFollowing {
    /// Waits for the next item. Cancelling the call loses nothing.
    ///
    /// # Errors
    /// As [`Jobs::next_stream`] and [`Session::follow`](crate::Session::follow). After
    /// [`OutputMissing`](JobError::OutputMissing), the next call continues with the chunks that are
    /// still stored, or fails again if there are none.
    pub async fn next(&mut self) -> Result<JobOutput, JobError> {
        loop {
            if let Some(chunk) = self.next_chunk().await? {
                return Ok(JobOutput::Chunk(chunk));
            }
            let next = match self.jobs.next_stream(self.id, self.after.as_ref()).await? {
                NextStream::Stream(next) => next,
                NextStream::Ended(job) => return self.end(job),
            };
            if self.current.as_ref() == Some(&next) {
                // A pause keeps this from spinning while the view and the channel disagree about the node.
                sleep(ASK_AGAIN).await;
                self.following = Some(self.jobs.0.follow(&next.stream, self.offset)?);
                continue;
            }
            self.following = Some(self.jobs.0.follow(&next.stream, 0)?);
            self.offset = 0;
            self.after = None;
            self.is_partial = true;
            self.is_removed = false;
            return Ok(JobOutput::Attempt(self.current.insert(next).attempt));
        }
    }

    /// Returns none once the current stream gives nothing more.
    async fn next_chunk(&mut self) -> Result<Option<Bytes>, JobError> {
        let Some(following) = &mut self.following else {
            return Ok(None);
        };
        match following.next().await {
            Ok(Followed::Chunk { bytes, .. }) => return Ok(Some(bytes)),
            Ok(Followed::Missed { .. }) => return Err(JobError::OutputMissing(self.id)),
            // The attempt may outlive an outage of its node, and its stream then continues.
            Ok(Followed::End(StreamEnd::Aborted)) | Err(FollowError::Unreachable { .. }) => {}
            Ok(Followed::End(end)) => {
                self.is_partial = end != StreamEnd::Complete;
                self.after = self.current.clone();
            }
            Err(FollowError::NoSuchStream { .. }) => {
                self.is_removed = true;
                self.after = self.current.clone();
            }
            Err(error) => return Err(error.into()),
        }
        self.offset = following.offset();
        self.following = None;
        Ok(None)
    }

    fn end(&mut self, job: Box<JobInfo>) -> Result<JobOutput, JobError> {
        match job.state {
            JobState::Done if self.is_removed => Err(JobError::OutputMissing(self.id)),
            // The attempt that is done has written nothing.
            JobState::Done if std::mem::take(&mut self.is_partial) => {
                Ok(JobOutput::Attempt(job.attempt))
            }
            _ => Ok(JobOutput::Ended(job)),
        }
    }
}
