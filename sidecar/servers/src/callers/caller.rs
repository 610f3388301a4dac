use std::sync::Arc;

use tidings::access::{Access, Denied, Visibility};
use tidings::errors::OpenError;
use tidings::{Inbox, Node, Pattern, Scope, Session, SessionOptions, Topic};

use super::long_answers::LongAnswerPool;
use super::long_requests::{LongRequestSlot, LongRequestSlots, TooManyLongRequests};
use super::publishers::{PublisherError, PublisherSessions};
use crate::auth::AcceptedToken;

/// The caller of an HTTP request, with its permissions. The library decides what the caller may do.
#[derive(Debug, Clone)]
pub(crate) struct Caller {
    pub(crate) access: Access,
    /// True if the node has no identities, so that all callers are the same.
    pub(crate) is_open_access: bool,
    /// The caller's signed token, if it has one.
    pub(crate) token: Option<AcceptedToken>,
    /// The caller's own scope.
    pub(crate) home: Scope,
    pub(crate) node: Node,
    /// The pools that all callers of the HTTP listener share.
    pub(crate) publishers: Arc<PublisherSessions>,
    pub(crate) long_requests: LongRequestSlots,
    pub(crate) long_answers: LongAnswerPool,
}

impl Caller {
    /// Opens a session that serves requests of this caller. It is not listed as an agent.
    pub(crate) fn open_session(&self, scope: Scope) -> Result<(Session, Inbox), OpenError> {
        let (session, inbox) = self.node.session(SessionOptions {
            scope,
            access: self.access.clone(),
            ..SessionOptions::default()
        })?;
        session.unlist();
        Ok((session, inbox))
    }

    /// Returns the session that the caller's short requests in this scope share.
    pub(crate) fn shared_session(&self, scope: &Scope) -> Result<Arc<Session>, PublisherError> {
        // The session never subscribes, so it needs no inbox.
        let open = || Ok(self.open_session(scope.clone())?.0);
        self.publishers.session(&self.access, scope, open)
    }

    /// Takes a slot for a request that watches or waits.
    pub(crate) fn long_request_slot(&self) -> Result<LongRequestSlot, TooManyLongRequests> {
        self.long_requests.acquire(&self.access)
    }

    /// Returns the name of the caller's identity, if the node has identities.
    pub(crate) fn identity(&self) -> Option<String> {
        (!self.is_open_access).then(|| self.access.name().to_owned())
    }

    /// Returns the scope in which a request acts: the named one, or else
    /// the caller's own. Fails if the caller may not publish there.
    pub(crate) fn publish_scope(&self, named: Option<Scope>) -> Result<Scope, Denied> {
        let scope = named.unwrap_or_else(|| self.home.clone());
        let may_enter = self.node.may_enter(&self.access, &self.home, &scope);
        may_enter.map(|()| scope)
    }

    /// Returns the scope that a request reads: the named one, or
    /// else the caller's own. Fails if the caller may not see it.
    pub(crate) fn readable_scope(&self, named: Option<Scope>) -> Result<Scope, Denied> {
        let scope = named.unwrap_or_else(|| self.home.clone());
        self.check_view(Some(&scope)).map(|()| scope)
    }

    /// Like [`readable_scope`](Self::readable_scope), for the members of these topics only.
    pub(crate) fn scope_of_members(
        &self,
        named: Option<Scope>,
        topics: &Pattern,
    ) -> Result<Scope, Denied> {
        let scope = named.unwrap_or_else(|| self.home.clone());
        self.node
            .may_see_members(&self.access, &self.home, &scope, topics)?;
        Ok(scope)
    }

    /// Like [`readable_scope`](Self::readable_scope), but returns `None`, for all scopes,
    /// if the request names none and the caller may see everything.
    pub(crate) fn readable_scopes(&self, named: Option<Scope>) -> Result<Option<Scope>, Denied> {
        if named.is_none() && self.access.sight() == Visibility::Everything {
            return self.check_view(None).map(|()| None);
        }
        self.readable_scope(named).map(Some)
    }

    /// Checks that the caller may see this scope. `None` stands for
    /// all scopes and for data of the node itself, such as metrics.
    pub(crate) fn check_view(&self, scope: Option<&Scope>) -> Result<(), Denied> {
        self.node.may_see(&self.access, &self.home, scope)
    }

    /// Checks that the caller may describe this topic.
    pub(crate) fn check_describe(&self, topic: &Topic) -> Result<(), Denied> {
        self.node.may_describe(&self.access, topic)
    }
}
