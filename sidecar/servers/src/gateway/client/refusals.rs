//! How a client learns that an operation was refused: from an `-ERR`, or from a message.
//!
//! Client libraries cannot connect an `-ERR` with the call that caused it. A client that subscribes
//! to [`REFUSALS`] therefore gets each refusal as a message: on the reply subject if the operation
//! was a request, and otherwise on that subscription.

use serde_json::Value;
use tidings::access::Denied;
use tidings::streams::{FollowError, StreamError};
use tidings::{Headers, Message, Topic};
use tracing::debug;

use super::pending_requests::TooManyRequests;
use super::streams::follows::TooManyFollows;
use super::streams::names::TooManyNames;
use super::{Client, REFUSALS};
use crate::callers::name_hint::name_hint;
use crate::gateway::protocol::client_error::ClientError;
use crate::gateway::protocol::op::Op;
use crate::gateway::protocol::refusal::{Operation, Refusal};
use crate::gateway::protocol::reply;

impl Client {
    /// Tells the client why an operation has failed. Returns an error that ends the connection.
    pub(super) fn refuse(&mut self, op: &Op<'_>, error: ClientError) -> Result<(), ClientError> {
        debug!(%error, "refused a client's operation");
        if self.refusals.is_some()
            && let Some(mut refusal) = self.refusal_of(op, &error)
        {
            if let Op::Subscribe { sid, .. } = op {
                refusal.refused_sid = Some((*sid).into());
            }
            if refusal.code == "denied"
                && let Some(hint) = name_hint(self.session.access())
            {
                refusal.reason = refusal.to_json()["error"]
                    .as_str()
                    .map(|problem| [problem, &hint].concat());
            }
            let reply_to = match op {
                Op::Publish(publication) => publication.reply,
                _ => None,
            };
            let reply_to = reply_to.and_then(|subject| Topic::parse(subject).ok());
            self.send_refusal(refusal, reply_to);
            return Ok(());
        }
        if error.is_fatal() {
            return Err(error);
        }
        self.report(&error);
        Ok(())
    }

    /// Sends a refusal on the reply subject if the client listens there, and reports it otherwise.
    pub(super) fn send_refusal(&mut self, refusal: Refusal, reply_to: Option<Topic>) {
        if !reply_to.is_some_and(|inbox| self.answer_directly(&message(inbox, &refusal))) {
            self.report(&refusal.into());
        }
    }

    /// Reports an error that leaves the connection open, and that answers no request.
    pub(super) fn report(&mut self, error: &ClientError) {
        match (&self.refusals, error) {
            (Some(sid), ClientError::PermissionsViolation(refusal)) => {
                let topic = Topic::parse(REFUSALS).expect("it is a topic");
                let report = message(topic, refusal);
                reply::message(&mut self.out, sid, &report, "", self.options.headers);
            }
            _ => reply::error(&mut self.out, error),
        }
    }

    /// Describes an error that concerns only this operation. Returns `None` for any other error.
    fn refusal_of(&self, op: &Op<'_>, error: &ClientError) -> Option<Refusal> {
        let (operation, subject) = match op {
            Op::Publish(publication) => (Operation::Publish, publication.subject),
            Op::Subscribe { subject, queue, .. } => (Operation::subscribe(*queue), *subject),
            _ => return None,
        };
        let (code, reason) = match error {
            ClientError::PermissionsViolation(refusal) => return Some(Refusal::clone(refusal)),
            ClientError::PayloadTooLarge => {
                let max = self.session.payload_bytes_max();
                let reason = format!(
                    "payload and headers exceed the limit of {max} bytes (payload_bytes_max); raise that setting, or send the data as a stream"
                );
                ("too_large", reason)
            }
            ClientError::TooManySubscriptions => {
                let reason = "the client has as many subscriptions as it may have";
                ("full", reason.into())
            }
            ClientError::InvalidSubject => {
                let reason = format!("{subject} has an empty token or a misplaced wildcard");
                ("invalid", reason)
            }
            _ => return None,
        };
        Some(Refusal::new(operation, subject, code, reason))
    }
}

/// Returns the refusal of a request to the node.
pub(super) fn of_request(subject: &str, error: &anyhow::Error) -> Refusal {
    let code = match (error.downcast_ref(), error.downcast_ref()) {
        (Some::<&StreamError>(error), _) => error.code(),
        (_, Some::<&FollowError>(error)) => error.code(),
        _ if error.is::<Denied>() => "denied",
        _ if error.is::<TooManyRequests>()
            || error.is::<TooManyFollows>()
            || error.is::<TooManyNames>() =>
        {
            "busy"
        }
        _ => "invalid",
    };
    Refusal::new(Operation::Publish, subject, code, error)
}

fn message(topic: Topic, refusal: &Refusal) -> Message {
    with_code(topic, &refusal.code, &refusal.to_json())
}

/// Returns a message that is marked as a refusal.
pub(super) fn with_code(topic: Topic, code: &str, json: &Value) -> Message {
    let headers = format!("NATS/1.0\r\nTidings-Refused: {code}\r\n\r\n");
    Message::new(topic, json.to_string()).with_headers(Headers::from_block(headers.into()))
}
