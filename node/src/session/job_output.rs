//! Reads the output of a job, by following the stream of one attempt after the other.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use tidings_membership::Topic;
use tokio::time::sleep;

use super::jobs::Jobs;
use crate::core::message::sender::Sender;
use crate::features::jobs::error::JobError;
use crate::features::jobs::id::JobId;
use crate::features::jobs::info::{JobInfo, JobState, JobStream, NextStream};
use crate::features::jobs::queries::{ASK_AGAIN, Sight};
use crate::features::streams::chunk_log::StreamEnd;
use crate::features::streams::following::{Followed, Following};
use crate::features::streams::stream_error::FollowError;
use crate::features::streams::stream_id::StreamId;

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
    /// The job's topic and submitter, which decide who may see it. None before the first read.
    origin: Option<(Topic, Option<Sender>)>,
    /// The stream that was begun last, and the offset of its next chunk.
    current: Option<StreamId>,
    offset: u64,
    reading: Option<(JobStream, Following)>,
    /// The last stream that has nothing more to read.
    after: Option<JobStream>,
    /// Whether the chunks so far are less than the output of an attempt that is done.
    is_partial: bool,
    /// Whether the latest attempt's stream is no longer stored.
    is_removed: bool,
    /// The result that replaces missing output, and the end.
    last_items: VecDeque<JobOutput>,
}

impl Jobs {
    /// Follows what the workers of a job [write](crate::jobs::Job::write), from the start of its
    /// latest attempt until the job has ended. The job may still wait for a worker, or have ended.
    /// The session needs only the right to see the job.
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
            origin: None,
            current: None,
            offset: 0,
            reading: None,
            after: None,
            is_partial: false,
            is_removed: false,
            last_items: VecDeque::new(),
        }
    }

    /// Resolves when a stream's node is down, and the job has a newer stream. The stream itself is aborted only
    /// after the hold, but its attempt may have resumed elsewhere long before.
    async fn replaced(&self, id: JobId, stream: &StreamId) {
        loop {
            sleep(SILENCE).await;
            let nodes = self.0.node.membership.view().nodes();
            if !nodes
                .iter()
                .any(|node| node.live && node.run.node == *stream.node())
                && let Ok(NextStream::Stream(latest)) = self.next_stream(id, None).await
                && latest.stream != *stream
            {
                return;
            }
        }
    }
}

impl JobFollowing {
    /// Continues at the [`position`](Self::position) of an earlier reader. If another attempt has
    /// begun since, the first item is [`Attempt`](JobOutput::Attempt).
    #[must_use]
    pub fn resuming(self, stream: StreamId, offset: u64) -> Self {
        Self {
            current: Some(stream),
            offset,
            is_partial: true,
            ..self.jobs.follow(self.id)
        }
    }

    /// Returns the stream of the current attempt, if it has one, and the offset of its next chunk.
    pub fn position(&self) -> Option<(&StreamId, u64)> {
        Some((self.current.as_ref()?, self.offset))
    }

    /// Whether the rest of the output has expired, or is gone with its node. The job's
    /// [`result`](JobInfo::result), unless it is empty, then replaces the output as an attempt with one chunk.
    pub fn is_output_missing(&self) -> bool {
        self.is_removed
    }

    /// Waits for the next item. Cancelling the call loses nothing.
    ///
    /// # Errors
    /// As [`Jobs::wait`] and [`Session::follow`](crate::Session::follow). After
    /// [`OutputMissing`](JobError::OutputMissing), the next call continues with the chunks that are
    /// still stored, or with the end of the job.
    pub async fn next(&mut self) -> Result<JobOutput, JobError> {
        if let Some(item) = self.last_items.pop_front() {
            return Ok(item);
        }
        self.find_origin().await?;
        loop {
            if let Some(chunk) = self.next_chunk().await? {
                return Ok(JobOutput::Chunk(chunk));
            }
            let next = match self.jobs.next_stream(self.id, self.after.as_ref()).await {
                Ok(NextStream::Stream(next)) => next,
                Ok(NextStream::Ended(job)) => return self.end(job),
                Err(JobError::OutputMissing(_)) => {
                    let job = self.jobs.get(self.id).await?;
                    self.is_removed = true;
                    return self.end(Box::new(job));
                }
                Err(error) => return Err(error),
            };
            if self.current.as_ref() == Some(&next.stream) {
                // A pause keeps this from spinning while the view and the channel disagree about the node.
                sleep(ASK_AGAIN).await;
                self.read(next, self.offset)?;
                continue;
            }
            let attempt = next.attempt;
            self.read(next, 0)?;
            return Ok(JobOutput::Attempt(attempt));
        }
    }

    async fn find_origin(&mut self) -> Result<(), JobError> {
        if self.origin.is_none() {
            let session = &*self.jobs.0;
            // A reader that resumes has seen the job, so it waits for holders that are down.
            let was_found = self.current.is_some();
            let finding = session.router().find_patiently(session, self.id, was_found);
            let (_, job) = self.jobs.while_open(finding).await?;
            self.origin = Some((job.topic, job.sender));
        }
        Ok(())
    }

    fn read(&mut self, of: JobStream, offset: u64) -> Result<(), JobError> {
        let following = self.jobs.0.follow_unchecked(&of.stream, offset)?;
        self.current = Some(of.stream.clone());
        self.offset = offset;
        self.reading = Some((of, following));
        self.after = None;
        self.is_partial = true;
        self.is_removed = false;
        Ok(())
    }

    /// Returns none once the current stream gives nothing more.
    async fn next_chunk(&mut self) -> Result<Option<Bytes>, JobError> {
        let (Some((stream, following)), Some((topic, sender))) = (&mut self.reading, &self.origin)
        else {
            return Ok(None);
        };
        let followed = tokio::select! {
            biased;
            followed = following.next() => followed,
            () = self.jobs.replaced(self.id, &stream.stream) => Ok(Followed::End(StreamEnd::Aborted)),
        };
        // A new policy may have taken the right away.
        if followed.is_ok() && !self.jobs.0.sees(topic, sender.as_ref()) {
            self.reading = None;
            return Err(JobError::Unknown(self.id));
        }
        self.offset = following.offset();
        match followed {
            Ok(Followed::Chunk { bytes, .. }) => return Ok(Some(bytes)),
            Ok(Followed::Missed { .. }) => return Err(JobError::OutputMissing(self.id)),
            // The attempt may outlive an outage of its node, and its stream then continues.
            Ok(Followed::End(StreamEnd::Aborted)) | Err(FollowError::Unreachable { .. }) => {}
            Ok(Followed::End(end)) => {
                self.is_partial = end != StreamEnd::Complete;
                self.after = Some(stream.clone());
            }
            Err(FollowError::NoSuchStream { .. }) => {
                self.is_removed = true;
                self.after = Some(stream.clone());
            }
            Err(error) => return Err(error.into()),
        }
        self.reading = None;
        Ok(None)
    }

    fn end(&mut self, job: Box<JobInfo>) -> Result<JobOutput, JobError> {
        match job.state {
            JobState::Done if self.is_removed => {
                let attempt = job.attempt;
                let result = job.result.clone().filter(|result| !result.is_empty());
                self.last_items.push_back(JobOutput::Ended(job));
                // An empty result would hide the loss.
                let result = result.ok_or(JobError::OutputMissing(self.id))?;
                self.last_items.push_front(JobOutput::Chunk(result));
                Ok(JobOutput::Attempt(attempt))
            }
            // The attempt that is done has written nothing.
            JobState::Done if std::mem::take(&mut self.is_partial) => {
                self.current = None;
                Ok(JobOutput::Attempt(job.attempt))
            }
            _ => Ok(JobOutput::Ended(job)),
        }
    }
}

/// A reader that has waited this long for a chunk looks for a newer stream.
const SILENCE: Duration = Duration::from_secs(2);
