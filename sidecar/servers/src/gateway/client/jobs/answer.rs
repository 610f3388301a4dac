//! The answers to requests about jobs.

use std::fmt::Display;

use serde::Serialize;
use tidings::Topic;
use tidings::jobs::JobError;

use crate::api::JobErrorAnswer;
use crate::gateway::protocol::client_error::ClientError;
use crate::gateway::protocol::refusal::{Operation, Refusal};

/// The place for the answer to a request.
pub(crate) enum Recipient {
    /// The request's reply subject.
    Reply(Topic),
    /// The request on this subject has no reply subject, so the client learns only of a refusal.
    Connection(Box<str>),
}

/// An answer that is ready to be sent.
pub(crate) enum Answer {
    Reply(Topic, Vec<u8>),
    Error(ClientError),
    Nothing,
}

impl Recipient {
    pub(crate) fn new(reply_to: Option<Topic>, subject: &str) -> Self {
        reply_to.map_or_else(|| Self::Connection(subject.into()), Self::Reply)
    }

    pub(crate) fn answer(self, outcome: Result<impl Serialize, JobError>) -> Answer {
        match (self, outcome) {
            (Self::Reply(reply_to), Ok(answer)) => Answer::Reply(reply_to, json(&answer)),
            (Self::Connection(_), Ok(_)) => Answer::Nothing,
            (recipient, Err(error)) => recipient.refuse((&error).into()),
        }
    }

    pub(crate) fn refuse(self, refusal: JobErrorAnswer) -> Answer {
        match self {
            Self::Reply(reply_to) => Answer::Reply(reply_to, json(&refusal)),
            Self::Connection(subject) => {
                let JobErrorAnswer { code, error } = refusal;
                Answer::Error(Refusal::new(Operation::Publish, &subject, &code, error).into())
            }
        }
    }
}

impl Answer {
    pub(crate) fn size_bytes(&self) -> usize {
        match self {
            Self::Reply(_, json) => json.len(),
            Self::Error(_) | Self::Nothing => 0,
        }
    }
}

/// Returns the refusal of a request that cannot be understood.
pub(crate) fn invalid(problem: impl Display) -> JobErrorAnswer {
    refusal("invalid", problem)
}

/// Returns a refusal with one of the [codes](JobError::code) of the library.
pub(crate) fn refusal(code: &str, problem: impl Display) -> JobErrorAnswer {
    JobErrorAnswer {
        error: problem.to_string(),
        code: code.to_owned(),
    }
}

fn json(answer: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(answer).expect("answers have nothing that JSON cannot hold")
}
