//! A client's assured messages, and the answers with their outcomes.

use serde_json::json;
use tidings::assured::Outcomes;
use tidings::errors::BroadcastError;
use tidings::{Audience, Message, Topic};

use super::{Client, not_published, refusals};
use crate::api::AssuredAnswer;
use crate::gateway::protocol::client_error::ClientError;
use crate::message_options::assured_options;

const TOO_LONG: &str = "the message has so many members that the list of outcomes is too long";

impl Client {
    /// Publishes an assured message. The outcome goes to its reply subject. Subscribers can answer
    /// there only if the client waits for their answers.
    pub(super) fn publish_assured(
        &mut self,
        subject: &str,
        mut message: Message,
        to: &Audience,
    ) -> Result<usize, ClientError> {
        let options = assured_options::read(&message.headers, None, to);
        let options = options.map_err(|reason| ClientError::publish(subject, reason))?;
        let Some(reply_to) = message.reply_to.take() else {
            let reason = "an assured message needs a reply subject for the outcome";
            return Err(ClientError::publish(subject, reason));
        };
        let published = if assured_options::collects_answers(&message.headers) {
            // NATS clients do not see this subject, so they could not refuse a topic of orders.
            if !reply_to.as_str().starts_with("_INBOX.") {
                let reason = "the reply subject for answers must begin with _INBOX.";
                return Err(ClientError::publish(subject, reason));
            }
            self.questions
                .get_or_insert_default()
                .add(&reply_to, &self.session);
            message.reply_to = Some(reply_to.clone());
            self.session.broadcast_assured_to_others(message, options)
        } else {
            self.session.broadcast_assured(message, options)
        };
        match published {
            Ok(assured) => {
                let members = assured.members();
                self.assured.spawn(async move { (reply_to, assured.await) });
                // `Session::room` returns at once if the client need not wait.
                self.has_backpressure = true;
                Ok(members)
            }
            // Client libraries do not connect an -ERR with its request.
            Err(error @ BroadcastError::TooFewMembers { .. }) => {
                let answer = json!({
                    "complete": false,
                    "wait_for": options.wait_for,
                    "members": [],
                    "error": error.to_string(),
                    "code": error.code(),
                    "operation": "publish",
                    "subject": subject,
                });
                let refusal = refusals::with_code(reply_to.clone(), error.code(), &answer);
                if self.refusals.is_some() && self.answer_directly(&refusal) {
                    return Ok(0);
                }
                self.answer(&reply_to, answer.to_string(), TOO_LONG);
                Ok(0)
            }
            Err(error) => not_published(subject, error),
        }
    }

    /// Sends the outcomes of an assured message to the client.
    pub(in crate::gateway) fn send_outcomes(&self, reply_to: &Topic, outcomes: Outcomes) {
        let answer = serde_json::to_vec(&AssuredAnswer::from(outcomes));
        let answer = answer.expect("answers have nothing that JSON cannot hold");
        self.answer(reply_to, answer, TOO_LONG);
    }
}
