//! The refusal of one operation, as the text of an `-ERR` or as JSON.

use std::fmt::{self, Display, Formatter};
use std::time::Duration;

use serde_json::{Value, json};
use tidings::errors::BroadcastError;

/// Why the node has refused or undone one operation of a client, whose connection stays open.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Refusal {
    pub(crate) operation: Operation,
    pub(crate) subject: String,
    /// The kind of problem, as one word that programs can rely on.
    pub(crate) code: String,
    /// The problem in words. The NATS server gives none if the role forbids the operation.
    pub(crate) reason: Option<String>,
    /// The time after which the operation may succeed, if that is known.
    pub(crate) retry_after: Option<Duration>,
    /// The `sid` of a refused SUB. Of several SUBs to one subject, any may be refused for its metadata.
    /// The field `sid` cannot carry it, because clients take that for the end of a subscription.
    pub(crate) refused_sid: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Operation {
    Publish,
    Subscribe {
        queue: Option<String>,
    },
    /// The client's new permissions no longer allow this subscription.
    Continue {
        sid: String,
    },
}

impl Refusal {
    /// Returns the refusal of an operation that the client's role forbids.
    pub(crate) fn denied(operation: Operation, subject: &str) -> Self {
        Self {
            operation,
            subject: subject.into(),
            code: "denied".into(),
            reason: None,
            retry_after: None,
            refused_sid: None,
        }
    }

    pub(crate) fn new(operation: Operation, subject: &str, code: &str, why: impl Display) -> Self {
        Self {
            code: code.into(),
            reason: Some(why.to_string()),
            ..Self::denied(operation, subject)
        }
    }

    /// Returns the refusal of a message that the session has not accepted.
    pub(crate) fn of_broadcast(subject: &str, error: &BroadcastError) -> Self {
        let reason = error.text_for(subject);
        Self {
            retry_after: match error {
                BroadcastError::RateExceeded { retry_after, .. } => Some(*retry_after),
                _ => None,
            },
            ..Self::new(Operation::Publish, subject, error.code(), reason)
        }
    }

    pub(crate) fn to_json(&self) -> Value {
        let Self { subject, code, .. } = self;
        let (operation, verb) = match self.operation {
            Operation::Publish => ("publish", "publish on"),
            _ => ("subscribe", "subscribe to"),
        };
        let needed = if subject.starts_with("_INBOX.") {
            "`_INBOX.>`"
        } else {
            "that"
        };
        let forbidden = || {
            format!(
                "the client's role may not {verb} {subject}; it needs {needed} in `{operation}`"
            )
        };
        let error = self.reason.clone().unwrap_or_else(forbidden);
        let mut json =
            json!({ "error": error, "code": code, "operation": operation, "subject": subject });
        match &self.operation {
            Operation::Subscribe { queue: Some(queue) } => json["queue"] = json!(queue),
            Operation::Continue { sid } => json["sid"] = json!(sid),
            _ => {}
        }
        if let Some(sid) = &self.refused_sid {
            json["refused_sid"] = json!(sid);
        }
        if let Some(time) = self.retry_after {
            json["retry_after_ms"] = json!(time.as_micros().div_ceil(1000));
        }
        json
    }
}

impl Operation {
    pub(crate) fn subscribe(queue: Option<&str>) -> Self {
        let queue = queue.map(Into::into);
        Self::Subscribe { queue }
    }
}

/// Continues the words "Permissions Violation for", as the NATS server does.
impl Display for Refusal {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let subject = &self.subject;
        match &self.operation {
            Operation::Publish => write!(f, "Publish to {subject:?}"),
            Operation::Subscribe { queue: None } => write!(f, "Subscription to {subject:?}"),
            Operation::Subscribe { queue: Some(queue) } => {
                write!(f, "Subscription to {subject:?} using queue {queue:?}")
            }
            Operation::Continue { sid } => write!(f, "Subscription to {subject:?} (sid {sid:?})"),
        }?;
        match &self.reason {
            Some(reason) => write!(f, ": {reason}"),
            None => Ok(()),
        }
    }
}
