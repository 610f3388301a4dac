use std::time::Duration;

use axum::Json;
use axum::http::header::{RETRY_AFTER, WWW_AUTHENTICATE};
use axum::http::{HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use tidings::access::Denied;
use tidings::errors::BroadcastError;
use tidings::history::HistoryError;
use tidings::jobs::JobError;
use tidings::streams::{FollowError, StreamError};

use crate::callers::long_answers::LongAnswerError;
use crate::callers::long_requests::TooManyLongRequests;
use crate::callers::publishers::PublisherError;
use crate::interface::route::ErrorBody;
use crate::operations::context::OperationError;

/// An error response.
#[derive(Debug, Clone)]
pub(super) struct Error {
    status: StatusCode,
    problem: String,
    retry_after: Option<Duration>,
    /// The kind of a refusal that concerns jobs, claims or streams.
    code: Option<&'static str>,
}

impl Error {
    pub(super) fn new(status: StatusCode, problem: impl ToString) -> Self {
        Self {
            status,
            problem: problem.to_string(),
            retry_after: None,
            code: None,
        }
    }

    /// Adds the word by which programs tell refusals apart.
    pub(super) fn with_code(self, code: &'static str) -> Self {
        let code = Some(code);
        Self { code, ..self }
    }

    pub(super) fn with_hint(mut self, hint: &str) -> Self {
        self.problem += hint;
        self
    }

    /// Creates an error for a request that comes too early.
    pub(super) fn too_early(problem: String, retry_after: Duration) -> Self {
        Self {
            retry_after: Some(retry_after),
            ..Self::new(StatusCode::TOO_MANY_REQUESTS, problem)
        }
    }

    /// Creates an error for an invalid request.
    pub(super) fn bad_request(problem: impl ToString) -> Self {
        Self::new(StatusCode::BAD_REQUEST, problem)
    }

    /// Creates an error for a request that the node has no room for now.
    pub(super) fn unavailable(problem: impl ToString) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, problem)
    }

    /// Whether the same request may succeed later, or on another node.
    pub(super) fn is_unavailable(&self) -> bool {
        self.status == StatusCode::SERVICE_UNAVAILABLE
    }

    pub(super) fn body(&self) -> ErrorBody {
        ErrorBody {
            error: self.problem.clone(),
            code: self.code,
        }
    }
}

impl From<LongAnswerError> for Error {
    fn from(error: LongAnswerError) -> Self {
        let status = match error {
            LongAnswerError::Busy => StatusCode::SERVICE_UNAVAILABLE,
            LongAnswerError::Stopped => StatusCode::INTERNAL_SERVER_ERROR,
        };
        Self::new(status, error)
    }
}

impl From<Denied> for Error {
    fn from(denied: Denied) -> Self {
        Self::new(StatusCode::FORBIDDEN, denied)
    }
}

impl From<JobError> for Error {
    fn from(error: JobError) -> Self {
        let code = error.code();
        if let JobError::Refused(BroadcastError::RateExceeded { retry_after, .. }) = error {
            return Self::too_early(error.to_string(), retry_after).with_code(code);
        }
        let status = match code {
            "invalid" | "schema" => StatusCode::BAD_REQUEST,
            "denied" => StatusCode::FORBIDDEN,
            "unknown" => StatusCode::NOT_FOUND,
            "state" | "stopped" => StatusCode::CONFLICT,
            "too_large" => StatusCode::PAYLOAD_TOO_LARGE,
            "full" => StatusCode::INSUFFICIENT_STORAGE,
            _ => StatusCode::SERVICE_UNAVAILABLE,
        };
        Self::new(status, error).with_code(code)
    }
}

impl From<StreamError> for Error {
    fn from(error: StreamError) -> Self {
        let status = match error.code() {
            "invalid" => StatusCode::BAD_REQUEST,
            "denied" => StatusCode::FORBIDDEN,
            "taken" | "superseded" | "written" => StatusCode::CONFLICT,
            _ => StatusCode::SERVICE_UNAVAILABLE,
        };
        Self::new(status, &error).with_code(error.code())
    }
}

impl From<FollowError> for Error {
    fn from(error: FollowError) -> Self {
        let status = match (&error, error.code()) {
            (FollowError::NotUnderstood { .. }, _) => StatusCode::NOT_IMPLEMENTED,
            (_, "invalid") => StatusCode::BAD_REQUEST,
            (_, "denied") => StatusCode::FORBIDDEN,
            (_, "unknown") => StatusCode::NOT_FOUND,
            _ => StatusCode::SERVICE_UNAVAILABLE,
        };
        Self::new(status, &error).with_code(error.code())
    }
}

impl From<PublisherError> for Error {
    fn from(error: PublisherError) -> Self {
        Self::unavailable(error)
    }
}

impl From<TooManyLongRequests> for Error {
    fn from(error: TooManyLongRequests) -> Self {
        Self::unavailable(error)
    }
}

impl From<HistoryError> for Error {
    fn from(error: HistoryError) -> Self {
        let status = match error {
            HistoryError::Denied(denied) => return denied.into(),
            HistoryError::NoHistory(_) => StatusCode::NOT_FOUND,
            HistoryError::ForeignCursor => StatusCode::BAD_REQUEST,
            _ => StatusCode::CONFLICT,
        };
        Self::new(status, error.to_string()).with_code(error.code())
    }
}

impl From<OperationError> for Error {
    fn from(error: OperationError) -> Self {
        match error {
            OperationError::Invalid(problem) => Self::bad_request(problem),
            OperationError::Denied(denied) => denied.into(),
            OperationError::Job(error) => error.into(),
            OperationError::History(error) => error.into(),
            OperationError::LongAnswer(error) => error.into(),
            OperationError::LongRequests(_)
            | OperationError::SharedSession(_)
            | OperationError::OwnSession(_) => Self::unavailable(error),
        }
    }
}

impl IntoResponse for Error {
    fn into_response(self) -> Response {
        let mut response = (self.status, Json(self.body())).into_response();
        if self.status == StatusCode::UNAUTHORIZED {
            let schemes = HeaderValue::from_static(match self.code {
                // With `Basic`, a browser would ask the user of a page for a password.
                Some(TOKEN_REFUSED) => "Bearer realm=\"tidings\", error=\"invalid_token\"",
                _ => SCHEMES,
            });
            response.headers_mut().insert(WWW_AUTHENTICATE, schemes);
        }
        if let Some(time) = self.retry_after {
            let seconds = time.as_secs() + u64::from(time.subsec_nanos() > 0);
            response.headers_mut().insert(RETRY_AFTER, seconds.into());
        }
        if self.status == StatusCode::FORBIDDEN {
            // The layer that knows the caller's token may add a hint.
            response.extensions_mut().insert(self);
        }
        response
    }
}

/// The code of an error that concerns a signed token.
pub(super) const TOKEN_REFUSED: &str = "invalid_token";
/// The authentication schemes for callers.
const SCHEMES: &str = "Basic realm=\"tidings\", charset=\"UTF-8\", Bearer realm=\"tidings\"";
