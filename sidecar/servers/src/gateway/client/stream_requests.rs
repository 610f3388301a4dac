//! Passes a client's requests about streams on, and writes what its streams have for it.

use anyhow::Context;
use serde_json::{Value, json};
use tidings::Topic;
use tidings::streams::StreamId;

use super::Client;
use super::streams::follows::Pushed;
use super::streams::polls::{self, Read};
use super::streams::sources::Source;
use super::streams::writers::LateAnswer;
use super::streams::{Parts, StreamEvents};
use crate::callers::name_hint::name_hint;
use crate::gateway::protocol::refusal::{Operation, Refusal};

impl Client {
    /// Serves a request by the part of its subject after `$TIDINGS.stream.`. Returns the answer,
    /// unless it follows later, or a readable error.
    pub(super) fn serve_stream_request(
        &mut self,
        name: &str,
        payload: &[u8],
        reply: Option<&Topic>,
    ) -> anyhow::Result<Option<Value>> {
        let Parts { writers, names, .. } = self.streams.parts(&self.session);
        let served = match name.split_once('.') {
            None if name == "open" => writers.open(&self.session, payload).map(Some),
            Some((verb @ ("open" | "find" | "stop"), name)) => {
                if verb == "open" {
                    writers.check_room()?;
                }
                names
                    .start(&self.session, verb, name, payload, reply)
                    .map(|()| None)
            }
            Some(("push", id)) => writers.write(&id.parse()?, Some(payload), reply),
            Some(("finish", id)) => writers.write(&id.parse()?, None, reply),
            Some(("fail", id)) => writers.fail(&id.parse()?, payload).map(Some),
            _ => self
                .read_stream(&name.parse()?, payload, reply)
                .map(|()| None),
        };
        self.answer_writers();
        served
    }

    /// Writes the messages of follows, counting each, and the answers for writers.
    pub(in crate::gateway) fn deliver_stream_events(
        &mut self,
        events: StreamEvents,
        count: impl Fn(usize),
    ) {
        for (reply, outcome) in events.outcomes {
            let Parts { writers, names, .. } = self.streams.parts(&self.session);
            if let Some(mut answer) = names.proceed(&self.session, writers, &reply, outcome) {
                if answer["code"] == "denied"
                    && let Value::String(problem) = &mut answer["error"]
                {
                    problem.extend(name_hint(self.session.access()));
                }
                self.answer_in_full(reply, answer.to_string().into());
            }
        }
        for Pushed { tag, message } in events.messages {
            if self.write_to_subscription(tag, &message) {
                count(message.size_bytes());
            }
        }
        self.answer_writers();
    }

    /// Ends the follows whose messages go to this subscription.
    pub(super) fn end_follows(&mut self, tag: u64) {
        if let Some(parts) = self.streams.parts_in_use() {
            parts.follows.unsubscribe(tag);
        }
    }

    fn read_stream(
        &mut self,
        id: &StreamId,
        payload: &[u8],
        reply: Option<&Topic>,
    ) -> anyhow::Result<()> {
        let read: Read = polls::parse(payload)?;
        let reply = reply.context("the request needs a reply subject for the answer")?;
        if read.cancel {
            self.streams.parts(&self.session).follows.cancel(reply);
            return Ok(());
        }
        let following = self.session.follow(id, read.from)?;
        if !read.push {
            return self
                .requests
                .poll_stream(reply, polls::answer(following, read.wait.get()));
        }
        self.start_follow(Source::stream(following), reply)
    }

    /// Begins or cancels the follow of a stream that an attempt at this job has written.
    pub(super) fn follow_attempt(
        &mut self,
        job: &str,
        read: Read,
        reply: Option<&Topic>,
    ) -> anyhow::Result<()> {
        let reply = reply.context("the request needs a reply subject for the answer")?;
        if read.cancel {
            self.streams.parts(&self.session).follows.cancel(reply);
            return Ok(());
        }
        let stream = read.stream.context("name the `stream` to push")?;
        let source = Source::attempt(self.session.jobs(), job.parse()?, stream, read.from);
        self.start_follow(source, reply)
    }

    fn start_follow(&mut self, source: Source, reply: &Topic) -> anyhow::Result<()> {
        let tag = self
            .inbox_for(reply)
            .context("subscribe to the reply subject first")?;
        let follows = &mut self.streams.parts(&self.session).follows;
        Ok(follows.start(source, reply, tag)?)
    }

    fn answer_writers(&mut self) {
        let answers = std::mem::take(&mut self.streams.parts(&self.session).writers.answers);
        for LateAnswer {
            subject,
            reply,
            outcome,
        } in answers
        {
            match (outcome, reply) {
                (Ok(_), None) => {}
                (Ok(answer), Some(reply)) => self.answer_in_full(reply, answer.to_string().into()),
                (Err(error), Some(reply)) if self.refusals.is_none() => {
                    let answer = json!({ "error": error.to_string(), "code": error.code() });
                    self.answer_in_full(reply, answer.to_string().into());
                }
                (Err(error), reply) => {
                    let refusal = Refusal::new(Operation::Publish, &subject, error.code(), error);
                    self.send_refusal(refusal, reply);
                }
            }
        }
    }
}
