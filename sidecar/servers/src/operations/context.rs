//! The caller and the resources that a handler may use, and the errors that it may return.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use derive_more::Deref;
use tidings::access::{Access, Denied};
use tidings::errors::OpenError;
use tidings::history::{History, HistoryError};
use tidings::jobs::{JobError, JobId, JobInfo, Jobs};
use tidings::{MemberId, Node, Pattern, Scope, Session};
use tokio::time::timeout;

use crate::callers::caller::Caller;
use crate::callers::long_answers::{LongAnswerError, LongAnswerPool};
use crate::callers::long_requests::{LongRequestSlot, TooManyLongRequests};
use crate::callers::publishers::PublisherError;

/// The circumstances of one request.
pub(crate) struct Context {
    pub(crate) node: Node,
    pub(crate) long_answers: LongAnswerPool,
    /// The caller's own subscriptions, which a list of members marks.
    pub(crate) own_members: Arc<HashSet<MemberId>>,
    /// Whether a list without a scope covers all scopes that the caller may see.
    pub(crate) spans_scopes: bool,
    origin: Origin,
}

enum Origin {
    /// A NATS client has its own session, and stays in the scope of that session.
    Client {
        scope: Scope,
        access: Access,
        jobs: Jobs,
        history: History,
    },
    /// A request over HTTP or MCP borrows a session in the scope that it names.
    Request(Caller),
}

/// The jobs of a scope, with the session and the slot that a request has borrowed for them.
#[derive(Deref)]
pub(crate) struct BorrowedJobs {
    #[deref]
    jobs: Jobs,
    _session: Option<Arc<Session>>,
    _slot: Option<LongRequestSlot>,
}

/// Why an operation has failed. Each interface converts this in one place.
#[derive(Debug, thiserror::Error)]
pub(crate) enum OperationError {
    #[error("{0}")]
    Invalid(String),
    #[error(transparent)]
    Denied(#[from] Denied),
    #[error(transparent)]
    Job(#[from] JobError),
    #[error(transparent)]
    History(#[from] HistoryError),
    #[error(transparent)]
    LongAnswer(#[from] LongAnswerError),
    #[error(transparent)]
    LongRequests(#[from] TooManyLongRequests),
    #[error(transparent)]
    SharedSession(#[from] PublisherError),
    #[error(transparent)]
    OwnSession(#[from] OpenError),
}

impl Context {
    /// The gateway must have checked that the client [may begin](Node::may_begin) the operation.
    pub(crate) fn of_client(node: &Node, session: &Session, long_answers: &LongAnswerPool) -> Self {
        let origin = Origin::Client {
            scope: session.scope().clone(),
            access: session.access().clone(),
            jobs: session.jobs(),
            history: session.history(),
        };
        Self::new(node, origin, long_answers)
    }

    pub(crate) fn of_caller(caller: &Caller) -> Self {
        Self::new(
            &caller.node,
            Origin::Request(caller.clone()),
            &caller.long_answers,
        )
    }

    fn new(node: &Node, origin: Origin, long_answers: &LongAnswerPool) -> Self {
        Self {
            node: node.clone(),
            long_answers: long_answers.clone(),
            own_members: Arc::default(),
            spans_scopes: false,
            origin,
        }
    }

    /// Returns the named scope, or else the caller's own, if the caller may see it.
    pub(crate) fn readable_scope(&self, named: Option<Scope>) -> Result<Scope, OperationError> {
        match &self.origin {
            Origin::Client { scope, .. } => refuse_scope(named).map(|()| scope.clone()),
            Origin::Request(caller) => Ok(caller.readable_scope(named)?),
        }
    }

    /// Like [`readable_scope`](Self::readable_scope), for the members of these topics only.
    pub(crate) fn scope_of_members(
        &self,
        named: Option<Scope>,
        topics: &Pattern,
    ) -> Result<Scope, OperationError> {
        match &self.origin {
            Origin::Client { scope, access, .. } => {
                refuse_scope(named)?;
                self.node.may_see_members(access, scope, scope, topics)?;
                Ok(scope.clone())
            }
            Origin::Request(caller) => Ok(caller.scope_of_members(named, topics)?),
        }
    }

    /// Like [`readable_scope`](Self::readable_scope), but `None` stands for all scopes.
    pub(crate) fn readable_scopes(
        &self,
        named: Option<Scope>,
    ) -> Result<Option<Scope>, OperationError> {
        match &self.origin {
            Origin::Request(caller) if self.spans_scopes => Ok(caller.readable_scopes(named)?),
            _ => self.readable_scope(named).map(Some),
        }
    }

    /// Returns the history of the named scope, or else of the caller's own.
    pub(super) fn history(&self, named: Option<Scope>) -> Result<History, OperationError> {
        match &self.origin {
            Origin::Client { history, .. } => refuse_scope(named).map(|()| history.clone()),
            Origin::Request(caller) => {
                let scope = caller.publish_scope(named)?;
                Ok(caller.shared_session(&scope)?.history())
            }
        }
    }

    /// Returns the jobs of the named scope, or else of the caller's own, for a brief request.
    pub(super) fn jobs(&self, named: Option<Scope>) -> Result<BorrowedJobs, OperationError> {
        let (jobs, session) = match &self.origin {
            Origin::Client { jobs, .. } => refuse_scope(named).map(|()| (jobs.clone(), None))?,
            Origin::Request(caller) => {
                let session = caller.shared_session(&caller.publish_scope(named)?)?;
                (session.jobs(), Some(session))
            }
        };
        Ok(BorrowedJobs {
            jobs,
            _session: session,
            _slot: None,
        })
    }

    /// Like [`jobs`](Self::jobs), for a request that takes long. Such a request opens its own session,
    /// because it would keep a shared one from other identities.
    pub(crate) fn jobs_for_long(
        &self,
        named: Option<Scope>,
    ) -> Result<BorrowedJobs, OperationError> {
        let Origin::Request(caller) = &self.origin else {
            return self.jobs(named);
        };
        let scope = caller.publish_scope(named)?;
        let slot = caller.long_request_slot()?;
        let (session, _) = caller.open_session(scope)?;
        Ok(BorrowedJobs {
            jobs: session.jobs(),
            _session: Some(Arc::new(session)),
            _slot: Some(slot),
        })
    }
}

fn refuse_scope(named: Option<Scope>) -> Result<(), OperationError> {
    match named {
        Some(_) => Err(OperationError::invalid(
            "scope: a client always uses the scope of its connection",
        )),
        None => Ok(()),
    }
}

impl BorrowedJobs {
    /// Describes a job as soon as it has ended, or as it is after `wait`.
    pub(crate) async fn ended_or_after(
        &self,
        id: JobId,
        wait: Duration,
    ) -> Result<JobInfo, JobError> {
        match timeout(wait, self.wait(id)).await {
            Ok(ended) => ended,
            Err(_) => self.get(id).await,
        }
    }
}

impl OperationError {
    pub(crate) fn invalid(problem: impl ToString) -> Self {
        Self::Invalid(problem.to_string())
    }

    /// Returns the word by which programs tell refusals apart.
    pub(crate) fn code(&self) -> &'static str {
        match self {
            Self::Invalid(_) => "invalid",
            Self::Denied(_) => "denied",
            Self::Job(error) => error.code(),
            Self::History(error) => error.code(),
            Self::LongAnswer(_)
            | Self::LongRequests(_)
            | Self::SharedSession(_)
            | Self::OwnSession(_) => "busy",
        }
    }
}
