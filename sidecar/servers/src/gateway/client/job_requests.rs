//! A client's operations on the subjects of jobs, and the output that follows from them.
//!
//! These subjects need no permission themselves, because the session checks the permissions for each
//! job's topic.

use bytes::Bytes;
use tidings::access::Denied;
use tidings::jobs::JobError;
use tidings::{Headers, Pattern};

use super::jobs::answer::{Answer, Recipient, invalid};
use super::jobs::submissions::Submission;
use super::jobs::workers::{
    ATTEMPT_PREFIX, Notice, RESUME_PREFIX, STOP_TIMEOUT_PREFIX, STOPS, WORK_PREFIX,
};
use super::jobs::{JOB_PREFIX, JobEvents};
use super::{Client, is_dry_run, reply_to};
use crate::gateway::protocol::client_error::ClientError;
use crate::gateway::protocol::op::{Publication, SERVICE_PREFIX};
use crate::gateway::protocol::refusal::{Operation, Refusal};
use crate::gateway::protocol::reply;
use crate::submission::job_times::JobTimes;

impl Client {
    /// Serves a publication on a subject that begins with [`JOB_PREFIX`].
    pub(super) fn serve_job_request(
        &mut self,
        publication: &Publication<'_>,
    ) -> Result<(), ClientError> {
        let (subject, payload) = (publication.subject, publication.payload);
        let reply_to = reply_to(publication)?;
        let parts = self.jobs.parts(&self.session);
        if let Some(attempt) = subject.strip_prefix(ATTEMPT_PREFIX) {
            let outcome = parts.workers.answer(attempt, publication.headers, payload);
            // A worker that asks for no answer cannot help it that its job was stopped.
            let is_expected = matches!(outcome, Ok(Ok(()) | Err(JobError::Stopped(_))));
            if reply_to.is_some() || !is_expected {
                let recipient = Recipient::new(reply_to, subject);
                self.send_job_answer(match outcome {
                    Ok(outcome) => recipient.answer(outcome.map(|()| serde_json::Map::new())),
                    Err(refusal) => recipient.refuse(refusal),
                });
            }
            return Ok(());
        }
        let recipient = Recipient::new(reply_to, subject);
        let request = &subject[JOB_PREFIX.len()..];
        let answer = if let Some((verb @ ("submit" | "schedule" | "serial"), topic)) =
            request.split_once('.')
        {
            if publication.headers.is_some() && !self.options.headers {
                return Err(ClientError::HeadersNotAnnounced);
            }
            let block = Bytes::copy_from_slice(publication.headers.unwrap_or_default());
            let headers = Headers::from_block(block).without_applied();
            if is_dry_run(&headers) {
                return Ok(());
            }
            let job = match verb {
                "submit" | "serial" if !JobTimes::are_in(&headers) => {
                    Submission::parse(topic, &headers, payload)
                }
                _ => Submission::timed(topic, &headers, payload, self.context.node.unix_time()),
            };
            match job {
                Ok(job) if verb == "serial" && job.options.serial.is_none() => {
                    Some(recipient.refuse(invalid("a serial job needs the header Tidings-Serial")))
                }
                Ok(job) => parts.submissions.submit(job, recipient, &self.session),
                Err(problem) => Some(recipient.refuse(invalid(problem))),
            }
        } else {
            let context = self.context.for_operation(&self.session);
            let request = &subject[SERVICE_PREFIX.len()..];
            parts.queries.start(request, payload, recipient, context)
        };
        if let Some(answer) = answer {
            self.send_job_answer(answer);
        }
        Ok(())
    }

    /// Refuses a request as invalid, in the form that all refusals about jobs have.
    pub(super) fn refuse_job_request(
        &mut self,
        publication: &Publication<'_>,
        problem: &str,
    ) -> Result<usize, ClientError> {
        let recipient = Recipient::new(reply_to(publication)?, publication.subject);
        self.send_job_answer(recipient.refuse(invalid(problem)));
        Ok(0)
    }

    /// Starts a worker or the notices of stopped jobs, resumes an attempt, or sets the stop timeout. Returns `None` for any other subject.
    pub(super) fn subscribe_to_jobs(
        &mut self,
        subject: &str,
        queue: Option<&str>,
        sid: &str,
    ) -> Option<Result<(), ClientError>> {
        if subject == STOPS {
            self.jobs.parts(&self.session).workers.report_stops(sid);
            return Some(Ok(()));
        }
        if let Some(time) = subject.strip_prefix(STOP_TIMEOUT_PREFIX) {
            let workers = &mut self.jobs.parts(&self.session).workers;
            let set = time.parse().map(|time| workers.stop_timeout = Some(time));
            return Some(
                set.map_err(|error| ClientError::subscribe(subject, queue, format!("{error}"))),
            );
        }
        if subject.starts_with(RESUME_PREFIX) {
            let workers = &mut self.jobs.parts(&self.session).workers;
            let problem = "the subject of a resumption ends in <id>.<attempt>.<topic>";
            let resumed = workers.resume(&self.session, subject, sid);
            return Some(resumed.ok_or_else(|| ClientError::subscribe(subject, queue, problem)));
        }
        let work = subject.strip_prefix(WORK_PREFIX)?;
        Some(self.start_worker(subject, work, queue, sid))
    }

    /// Starts a worker for `work`, which is `<slots>.<pattern>`.
    fn start_worker(
        &mut self,
        subject: &str,
        work: &str,
        queue: Option<&str>,
        sid: &str,
    ) -> Result<(), ClientError> {
        let invalid = |reason: String| ClientError::subscribe(subject, queue, reason);
        let parts = work.split_once('.');
        let parts = parts.and_then(|(slots, pattern)| Some((slots.parse().ok()?, pattern)));
        let (slots, pattern) = parts.ok_or_else(|| {
            invalid(format!(
                "the subject of a worker is {WORK_PREFIX}<slots>.<pattern>"
            ))
        })?;
        let pattern = Pattern::parse(pattern).map_err(|error| invalid(error.to_string()))?;
        let worker = match self.session.work(&pattern, slots) {
            Ok(worker) => worker,
            // The inbox reports why the session ended.
            Err(JobError::Ended) => return Ok(()),
            Err(JobError::Denied(denied @ Denied::Work)) => {
                return Err(
                    Refusal::new(Operation::subscribe(queue), subject, "denied", denied).into(),
                );
            }
            Err(JobError::Denied(_)) => return Err(ClientError::subscribe_denied(subject, queue)),
            Err(error) => return Err(invalid(error.to_string())),
        };
        let workers = &mut self.jobs.parts(&self.session).workers;
        workers.add(worker, subject.to_owned(), sid);
        self.end_workers_if_draining();
        Ok(())
    }

    /// Stops new jobs if the node drains. The client can still answer those that it has.
    pub(in crate::gateway) fn end_workers_if_draining(&mut self) {
        if let Some(parts) = self.jobs.parts_in_use()
            && self.context.clients.is_draining()
        {
            parts.workers.end_all();
        }
    }

    /// Gives the client's jobs back if its connection ends because the node drains or `is_stopping`.
    /// The client is not at fault, so its attempts must not count as failed.
    pub(in crate::gateway) fn release_jobs_if_sent_away(&mut self, is_stopping: bool) {
        if let Some(parts) = self.jobs.parts_in_use()
            && (is_stopping || self.context.clients.is_draining())
        {
            parts.workers.release_all();
        }
    }

    /// Translates events, and calls `count` with the size of each message that it writes.
    pub(in crate::gateway) fn deliver_job_events(
        &mut self,
        events: JobEvents,
        count: impl Fn(usize),
    ) {
        if events.needs_ping {
            self.out.extend_from_slice(b"PING\r\n");
        }
        for notice in events.notices {
            match notice {
                Notice::Message {
                    sid,
                    message,
                    reply_to,
                } => {
                    let takes_headers = self.options.headers;
                    reply::message(&mut self.out, &sid, &message, &reply_to, takes_headers);
                    count(message.size_bytes());
                }
                Notice::Error(error) => self.report(&error),
            }
        }
        for answer in events.answers {
            self.send_job_answer(answer);
        }
    }

    fn send_job_answer(&mut self, answer: Answer) {
        match answer {
            Answer::Nothing => {}
            Answer::Error(error) => self.report(&error),
            Answer::Reply(reply_to, json) => self.answer_in_full(reply_to, json),
        }
    }
}
