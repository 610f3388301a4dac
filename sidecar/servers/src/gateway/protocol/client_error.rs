use std::fmt::Display;

use tidings::errors::ScopeError;

use super::refusal::{Operation, Refusal};
use crate::auth::{NotAuthenticated, TokenError};

/// An error that is sent to the client as `-ERR`. It has the NATS server's text where there is one,
/// because clients decide by the text what to do.
///
/// Most clients close the connection on a text that they do not know, but
/// only report one that begins with `Permissions Violation`. So errors of
/// a single operation begin like that if they have no text of their own.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ClientError {
    #[error("Unknown Protocol Operation")]
    UnknownOperation,
    #[error("Parser Error")]
    Malformed,
    #[error("maximum control line exceeded")]
    LineTooLong,
    #[error("Maximum Payload Violation")]
    PayloadTooLarge,
    #[error("Authentication Timeout")]
    ConnectTimeout,
    #[error("Authorization Violation")]
    NotAuthorized,
    #[error("Authorization Violation: {0}")]
    TokenRefused(TokenError),
    #[error("Authorization Violation: {0}")]
    NotAdmitted(String),
    #[error("User Authentication Expired")]
    TokenExpired,
    #[error("Policy Required: this node does not know the policy of its cluster yet")]
    NoPolicy,
    #[error("Key Set Unavailable: {}", NotAuthenticated::NoKeySet)]
    NoKeySet,
    #[error("Secure Connection - TLS Required")]
    TlsRequired,
    #[error("invalid client protocol")]
    InvalidProtocol,
    #[error("no responders requires headers support")]
    NoRespondersWithoutHeaders,
    #[error("message headers not supported")]
    HeadersNotAnnounced,
    #[error("Invalid Scope {0:?}: {1}")]
    InvalidScope(String, ScopeError),
    #[error("Invalid Scope: a connection keeps that of its first CONNECT")]
    ScopeIsKept,
    #[error("Invalid Resume Key: it needs at least 16 characters")]
    ShortResumeKey,
    #[error("maximum connections exceeded")]
    TooManyConnections,
    #[error("Stale Connection")]
    Stale,
    #[error("Slow Consumer")]
    SlowConsumer,
    #[error("maximum subscriptions exceeded")]
    TooManySubscriptions,
    #[error("Invalid Subject")]
    InvalidSubject,
    #[error("Invalid Publish Subject")]
    InvalidPublishSubject,
    #[error("Permissions Violation for {0}")]
    PermissionsViolation(Box<Refusal>),
}

impl From<Refusal> for ClientError {
    fn from(refusal: Refusal) -> Self {
        Self::PermissionsViolation(Box::new(refusal))
    }
}

impl ClientError {
    pub(crate) fn publish_denied(subject: &str) -> Self {
        Refusal::denied(Operation::Publish, subject).into()
    }

    /// The publication is invalid.
    pub(crate) fn publish(subject: &str, reason: impl Display) -> Self {
        Refusal::new(Operation::Publish, subject, "invalid", reason).into()
    }

    pub(crate) fn subscribe_denied(subject: &str, queue: Option<&str>) -> Self {
        Refusal::denied(Operation::subscribe(queue), subject).into()
    }

    /// The subscription is invalid.
    pub(crate) fn subscribe(subject: &str, queue: Option<&str>, reason: impl Display) -> Self {
        Refusal::new(Operation::subscribe(queue), subject, "invalid", reason).into()
    }

    /// The client's new permissions no longer allow this subscription.
    pub(crate) fn subscription_ended(subject: &str, sid: &str) -> Self {
        Refusal::denied(Operation::Continue { sid: sid.into() }, subject).into()
    }

    /// Whether the error ends the connection.
    pub(crate) fn is_fatal(&self) -> bool {
        !matches!(
            self,
            Self::TooManySubscriptions
                | Self::InvalidSubject
                | Self::InvalidPublishSubject
                | Self::PermissionsViolation(_)
        )
    }

    /// The NATS server's name for the end of a connection with this error.
    pub(crate) fn close_reason(&self) -> &'static str {
        match self {
            Self::NotAuthorized
            | Self::NotAdmitted(_)
            | Self::TokenRefused(_)
            | Self::NoPolicy
            | Self::NoKeySet => "Authentication Failure",
            Self::TokenExpired => "Authentication Expired",
            Self::TlsRequired => "TLS Handshake Failure",
            Self::InvalidProtocol => "Bad Client Protocol Version",
            Self::NoRespondersWithoutHeaders => "No Responders Requires Headers",
            Self::LineTooLong => "Maximum Control Line Exceeded",
            Self::PayloadTooLarge => "Maximum Message Payload Exceeded",
            Self::ConnectTimeout => "Authentication Timeout",
            Self::TooManyConnections => "Maximum Connections Exceeded",
            Self::Stale => "Stale Connection",
            Self::SlowConsumer => "Slow Consumer (Pending Bytes)",
            _ => "Protocol Violation",
        }
    }
}
