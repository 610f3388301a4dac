//! A client's requests to the node itself, and their answers.

use anyhow::anyhow;
use bytes::Bytes;
use serde_json::{Value, json};
use tidings::access::Operation;
use tidings::errors::{BroadcastError, TopicError};
use tidings::{Headers, Message, Pattern, Topic};
use tracing::debug;

use super::acks::ACK;
use super::jobs::JOB_PREFIX;
use super::pending_requests::AnswerTarget;
use super::presence::{self, set_presence};
use super::streams::follows::CREDIT_PREFIX;
use super::streams::polls::{self, Read};
use super::{Client, PUBLISH_PREFIX, not_published, refusals, reply_to, user_inboxes};
use crate::gateway::protocol::client_error::ClientError;
use crate::gateway::protocol::op::{NO_SERVICE, Publication};
use crate::gateway::protocol::refusal::{self, Refusal};
use crate::gateway::protocol::repeats::Repeats;
use crate::gateway::protocol::reply;
use crate::submission::job_options;

impl Client {
    /// Publishes an answer on the reply subject, or the error `too_long`
    /// if it exceeds the payload limit. Returns false if nobody subscribes to it.
    pub(super) fn answer(&self, reply: &Topic, answer: impl Into<Bytes>, too_long: &str) -> bool {
        let send = |answer| {
            let message = Message::new(reply.clone(), answer);
            self.session.answered_by_node(message)
        };
        let answered = match send(answer.into()) {
            Err(BroadcastError::PayloadTooLarge { .. }) => {
                send(json!({ "error": too_long }).to_string().into())
            }
            answered => answered,
        };
        match answered {
            Ok(receipt) => receipt.local + receipt.dropped > 0,
            Err(error) => {
                debug!(%error, "cannot answer a client");
                false
            }
        }
    }

    /// Publishes an answer on the reply subject, however long it is. In JSON, a job's result can
    /// exceed the payload limit that it has kept as bytes, and it must still be possible to fetch it.
    pub(super) fn answer_in_full(&mut self, reply: Topic, json: Vec<u8>) {
        let answer = Message::new(reply, json);
        if answer.size_bytes() > self.session.payload_bytes_max() {
            self.answer_directly(&answer);
            return;
        }
        match self.session.answered_by_node(answer) {
            Ok(receipt) => self.has_backpressure |= receipt.must_wait(),
            Err(error) => debug!(%error, "cannot answer a client"),
        }
    }

    /// Writes an answer straight to the client. Returns false if it has no subscription for it.
    pub(super) fn answer_directly(&mut self, answer: &Message) -> bool {
        let tag = self.inbox_for(&answer.topic).unwrap_or_default();
        self.write_to_subscription(tag, answer)
    }

    /// Writes a message of the node straight to a subscription. Returns false if that has ended.
    pub(super) fn write_to_subscription(&mut self, tag: u64, message: &Message) -> bool {
        let Some(inbox) = self.subscriptions.get_mut(&tag) else {
            return false;
        };
        let reply_to = message.reply_to.as_ref().map_or("", Topic::as_str);
        reply::message_on(
            &mut self.out,
            &user_inboxes::unmap(&self.session, &message.topic),
            &inbox.sid,
            message,
            reply_to,
            self.options.headers,
        );
        inbox.delivered += 1;
        if inbox.is_used_up() {
            self.end_subscription(tag);
        }
        true
    }

    /// Returns the tag of the subscription with which the client waits for an answer: the longest
    /// that matches, because a library's inbox is longer than a pattern such as `>`. As in the NATS
    /// server, it is never in a queue group.
    pub(super) fn inbox_for(&mut self, reply: &Topic) -> Option<u64> {
        let last = self.subscriptions.get(&self.last_inbox);
        if !last
            .is_some_and(|one| one.pattern.matches(reply) && !one.pattern.as_str().ends_with('>'))
        {
            let tags = self.session.tags_of(reply).into_iter();
            let lengths = tags.filter_map(|tag| {
                Some((self.subscriptions.get(&tag)?.pattern.as_str().len(), tag))
            });
            self.last_inbox = lengths.max()?.1;
        }
        Some(self.last_inbox)
    }

    /// Sends answers to a request. Ends the request if nobody listens to them.
    pub(in crate::gateway) fn send_answers(&mut self, target: &AnswerTarget, answers: Vec<String>) {
        let too_long = "the answer is too long: ask for fewer items with `limit`";
        let mut is_heard = true;
        for answer in answers {
            is_heard = match target {
                AnswerTarget::Subject(reply) => self.answer(reply, answer, too_long),
                AnswerTarget::Whole(reply) => {
                    self.answer_in_full(reply.clone(), answer.into());
                    true
                }
                AnswerTarget::Asker(reply) => {
                    let answer = Message::new(reply.clone(), answer);
                    self.answer_directly(&answer) || self.answer(reply, answer.payload, too_long)
                }
                AnswerTarget::Gaps => self.report_gap(answer),
            };
        }
        if !is_heard {
            self.requests.end(target);
        }
    }

    /// Serves a request to the node itself. Returns the number of recipients, as for a message.
    ///
    /// Without a reply subject, an error is reported as for any other operation.
    pub(super) fn serve_request(
        &mut self,
        request: &str,
        publication: &Publication<'_>,
    ) -> Result<usize, ClientError> {
        let node = &self.context.node;
        if self.next_metadata.keep(publication, node, &self.session) {
            return self.finish_request(publication, Ok(Some(presence::answer(0))));
        }
        let subject = publication.subject;
        let operation = Operation::of_subject(subject);
        let is_for_jobs = subject.starts_with(JOB_PREFIX);
        if operation.map_or(!is_for_jobs, |operation| operation.needs_subject) {
            match Pattern::parse(subject) {
                Ok(asked) if self.session.may_ask(&asked).is_ok() => {}
                Ok(_) => return Err(ClientError::publish_denied(subject)),
                Err(error) => return self.finish_request(publication, Err(error.into())),
            }
        }
        let allowed = match operation {
            Some(operation) => self
                .context
                .node
                .may_begin(self.session.access(), operation),
            None if is_for_jobs => return self.refuse_job_request(publication, NO_SERVICE),
            None => return self.finish_request(publication, Err(anyhow!(NO_SERVICE))),
        };
        match allowed {
            Ok(()) => self.dispatch_request(request, publication),
            Err(denied) => self.finish_request(publication, Err(denied.into())),
        }
    }

    fn dispatch_request(
        &mut self,
        request: &str,
        publication: &Publication<'_>,
    ) -> Result<usize, ClientError> {
        let (subject, payload) = (publication.subject, publication.payload);
        if let Some((ACK, number)) = request.split_once('.') {
            return self.acknowledge(number, publication);
        }
        if let Some(credit) = subject.strip_prefix(CREDIT_PREFIX) {
            self.streams.parts(&self.session).follows.credit(credit);
            return Ok(0);
        }
        if let Some(job) = request.strip_prefix("job.stream.")
            && let Ok(read) = polls::parse::<Read>(payload)
            && (read.push || read.cancel)
        {
            let served = self.follow_attempt(job, read, reply_to(publication)?.as_ref());
            return self.finish_request(publication, served.map(|()| None));
        }
        if subject.starts_with(JOB_PREFIX) {
            return self.serve_job_request(publication).map(|()| 0);
        }
        if let Some(topic) = request.strip_prefix("unread.") {
            return self.return_unread(topic, publication).map(|()| 0);
        }
        if request == "token" {
            return self.renew_token(publication).map(|()| 0);
        }
        if subject == INFO {
            self.send_info(reply_to(publication)?);
            return Ok(0);
        }
        if let Some(topic) = subject.strip_prefix(PUBLISH_PREFIX) {
            return self.publish_with_receipt(topic, publication);
        }
        if let Some(topic) = subject.strip_prefix(GET_PREFIX) {
            return self.send_kept(topic, publication).map(|()| 0);
        }
        let reply_to = reply_to(publication)?;
        let session = &self.session;
        let served = match request.split_once('.') {
            Some(("presence", pattern)) => set_presence(session, pattern, payload).map(Some),
            Some(("stream", name)) => {
                let served = self.serve_stream_request(name, payload, reply_to.as_ref());
                served.map(|answer| answer.map(|answer| (answer.to_string(), 0)))
            }
            _ => {
                let (context, reply_to) = (&self.context, reply_to.as_ref());
                let members = self.subscriptions.values().map(|one| one.member);
                let taken =
                    self.requests
                        .take(request, reply_to, payload, (session, members), context);
                taken.map(|()| None)
            }
        };
        self.finish_request(publication, served)
    }

    /// Sends the outcome of a request: its answer with the number of changed memberships, or its error.
    fn finish_request(
        &mut self,
        publication: &Publication<'_>,
        served: anyhow::Result<Option<(String, usize)>>,
    ) -> Result<usize, ClientError> {
        let subject = publication.subject;
        let reply_to = reply_to(publication)?;
        let (answer, members) = match (served, &reply_to) {
            (Ok(Some(served)), _) => served,
            // The answer follows later.
            (Ok(None), _) => return Ok(0),
            (Err(error), Some(_)) if self.refusals.is_none() => {
                (json!({ "error": error.to_string() }).to_string(), 0)
            }
            (Err(error), _) => return Err(refusals::of_request(subject, &error).into()),
        };
        let Some(topic) = reply_to else {
            return Ok(members);
        };
        // If the session has ended, the inbox reports why.
        let answered = self.session.answered_by_node(Message::new(topic, answer));
        let receipt = answered.unwrap_or_default();
        self.has_backpressure |= receipt.must_wait();
        Ok(receipt.local + members)
    }

    /// Publishes the request's payload and headers on `subject`, and answers with the receipt.
    fn publish_with_receipt(
        &mut self,
        subject: &str,
        request: &Publication<'_>,
    ) -> Result<usize, ClientError> {
        let Some(reply_to) = reply_to(request)? else {
            let reason = "the request needs a reply subject for the receipt";
            return Err(ClientError::publish(request.subject, reason));
        };
        let publication = Publication {
            subject,
            reply: None,
            ..*request
        };
        let sum_until_ping = self.receipts.replace(Box::default());
        let writes = self.kept_writes.len();
        let published = self.publish(&publication, Repeats::default(), &mut 0);
        let receipt = std::mem::replace(&mut self.receipts, sum_until_ping);
        let recipients = published?;
        if self.has_unpublished {
            return Ok(0);
        }
        if let Some(write) = self.kept_writes.added_since(writes) {
            write.reply_to = Some(reply_to);
            return Ok(recipients);
        }
        let json = serde_json::to_vec(&receipt).expect("numbers always serialise");
        self.answer_directly(&Message::new(reply_to, json));
        Ok(recipients)
    }

    /// Answers with the kept message of a topic, or with a refusal.
    fn send_kept(&mut self, topic: &str, request: &Publication<'_>) -> Result<(), ClientError> {
        let Some(reply_to) = reply_to(request)? else {
            return Err(ClientError::publish(
                request.subject,
                "the request needs a reply subject",
            ));
        };
        let (code, reason) = match Topic::parse(topic).map(|topic| self.session.kept(&topic)) {
            Ok(Ok(Some(kept))) => {
                // A publisher must not make its message pass for a refusal.
                let headers = job_options::without(&kept.headers, ["Tidings-Refused"])
                    .with_sender(kept.sender());
                self.answer_directly(
                    &Message::new(reply_to, kept.payload.clone()).with_headers(headers),
                );
                return Ok(());
            }
            Ok(Ok(None)) => ("unknown", format!("{topic} has no kept message")),
            Ok(Err(denied)) => ("denied", denied.to_string()),
            Err(TopicError::Wildcard(_)) => (
                "invalid",
                format!(
                    "{topic} is a pattern; subscribe to get the kept messages of several topics"
                ),
            ),
            Err(error) => ("invalid", error.to_string()),
        };
        let refusal = Refusal::new(refusal::Operation::Publish, request.subject, code, reason);
        self.send_refusal(refusal, Some(reply_to));
        Ok(())
    }

    /// Passes an acknowledgement on to the publisher of the message, if it wants an answer.
    fn acknowledge(
        &mut self,
        number: &str,
        publication: &Publication<'_>,
    ) -> Result<usize, ClientError> {
        let subject = publication.subject;
        let Some(asker) = self.acks.take(number) else {
            let reason = "no message expects this answer";
            return Err(ClientError::publish(subject, reason));
        };
        let block = publication.headers.unwrap_or_default();
        let headers = Headers::from_block(Bytes::copy_from_slice(block)).without_applied();
        let payload = Bytes::copy_from_slice(publication.payload);
        match self.session.answer_to(&asker, headers, payload) {
            Ok(receipt) => Ok(receipt.local + receipt.nodes),
            Err(error) => not_published(subject, error),
        }
    }

    /// Repeats the node's own fields of INFO, which some client libraries hide from their users.
    /// Answers on the reply subject, or else on the subscription to refusals, which every role may have.
    fn send_info(&mut self, reply_to: Option<Topic>) {
        let mut info = json!(
            self.context
                .clients
                .info(None, self.peer.as_deref().copied(), 0)
        );
        if let Value::Object(fields) = &mut info {
            fields.retain(|name, _| name.starts_with("tidings") || name.starts_with("server_"));
        }
        if let Some(reply_to) = reply_to {
            self.answer_directly(&Message::new(reply_to, info.to_string()));
        } else if let Some(sid) = &self.refusals {
            let answer = Message::new(Topic::parse(INFO).expect("it is a topic"), info.to_string());
            reply::message(&mut self.out, sid, &answer, "", self.options.headers);
        }
    }
}

const GET_PREFIX: &str = "$TIDINGS.get.";
const INFO: &str = "$TIDINGS.info";
