//! Requests without a subscriber. The node answers them itself, once it knows that there is none.

use serde_json::json;
use tidings::{Headers, Message, Topic};

use super::{Client, user_inboxes};
use crate::gateway::protocol::client_error::ClientError;
use crate::gateway::protocol::op::{Op, Publication, SERVICE_PREFIX};
use crate::gateway::protocol::reply;

impl Client {
    /// Whether to apply this operation later: a request on a topic without a known subscriber, while
    /// the node is still learning who subscribes on other nodes. Otherwise the client would be told
    /// that nobody listens. Its next operations wait, too, so that they keep their order.
    /// The [renewal of a token](Self::postpones_renewal) may have to wait as well, and a PING waits until the disk
    /// has the client's kept messages.
    pub(in crate::gateway) fn postpones(&mut self, op: &Op<'_>) -> bool {
        if let Op::Publish(publication) = op
            && self.options.no_responders
            && publication.reply.is_some()
            && self.session.is_joining()
            && !publication.subject.starts_with(SERVICE_PREFIX)
            && let Ok(topic) = Topic::parse(publication.subject)
            && let Some(known) = self.session.seek_subscriber(&topic)
        {
            self.requests.hold(topic, known);
            return true;
        }
        if matches!(op, Op::Ping) {
            return self.kept_writes.hold_client();
        }
        self.login.is_some() && self.postpones_renewal(op)
    }

    /// Whether the client's next operation has to wait.
    pub(in crate::gateway) fn must_wait(&self) -> bool {
        self.has_backpressure
            || self.requests.holds_client()
            || self.jobs.holds_client()
            || self.kept_writes.holds_client()
    }

    /// Fails a request on this topic that the client has not read. The payload is its `sid` and its reply subject.
    pub(super) fn return_unread(
        &self,
        topic: &str,
        publication: &Publication<'_>,
    ) -> Result<(), ClientError> {
        let parse = || {
            let (sid, reply_to) = str::from_utf8(publication.payload).ok()?.split_once(' ')?;
            Some((sid, topic.parse().ok()?, reply_to.parse().ok()?))
        };
        let problem =
            "the payload is the sid and the reply subject of a request, with a space between them";
        let (sid, topic, reply_to) =
            parse().ok_or_else(|| ClientError::publish(publication.subject, problem))?;
        let subscription = self
            .tags
            .get(sid)
            .and_then(|tag| self.subscriptions.get(tag));
        self.session
            .return_unread(&topic, reply_to, subscription.map(|one| one.member));
        Ok(())
    }

    /// Answers a request that nobody received, if the client itself waits for the answer.
    pub(super) fn report_no_responders(&mut self, subject: &str, reply_to: Topic) {
        let Some(tag) = self.inbox_for(&reply_to) else {
            return;
        };
        let answer = if is_for_jetstream(subject) {
            Message::new(reply_to, no_jetstream())
        } else if self.options.no_responders {
            let status = format!("NATS/1.0 503\r\nNats-Subject: {subject}\r\n\r\n");
            Message::new(reply_to, "").with_headers(Headers::from_block(status.into()))
        } else {
            return;
        };
        reply::message_on(
            &mut self.out,
            &user_inboxes::unmap(&self.session, &answer.topic),
            &self.subscriptions[&tag].sid,
            &answer,
            "",
            true,
        );
    }
}

/// Whether a subject is `$JS.API.…`, or `$JS.DOMAIN.API.…`.
fn is_for_jetstream(subject: &str) -> bool {
    let rest = subject.strip_prefix("$JS.").unwrap_or_default();
    rest.split('.').take(2).any(|token| token == "API")
}

/// Returns an error of the JetStream API. Clients know its code as "JetStream not enabled".
fn no_jetstream() -> String {
    let description = "Tidings has no JetStream; use core NATS, kept messages or assured messages";
    json!({ "error": { "code": 503, "err_code": 10076, "description": description } }).to_string()
}
