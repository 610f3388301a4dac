use std::sync::Arc;

use parking_lot::Mutex;
use tidings::access::Access;
use tidings::errors::OpenError;
use tidings::{Scope, Session};

/// The sessions of callers that publish over HTTP, by request
/// or by MCP tool. There is one for each identity and scope.
///
/// All callers with the same identity and scope share a session, so they are one
/// publisher. A caller may open a connection for each message and still needs its
/// messages to arrive in order. At most [`SESSIONS_MAX`] sessions are open. When
/// a new one is needed, the idle session that was used least recently is closed.
/// If none is idle, the caller is refused with [`PublisherError::Busy`].
///
/// Users with signed tokens have a separate list, and are never refused for it. Beyond
/// [`USER_SESSIONS_KEPT`], only their requests in progress make it grow.
#[derive(Debug, Default)]
pub(crate) struct PublisherSessions {
    /// In order of use: the session used last is at the end.
    open: Mutex<Vec<Arc<Session>>>,
    of_users: Mutex<Vec<Arc<Session>>>,
}

/// Why a caller cannot publish now. Nothing has changed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PublisherError {
    /// All sessions are in use.
    #[error("too many scopes have publishers at the same time")]
    Busy,
    /// The node refuses a new session.
    #[error(transparent)]
    Open(#[from] OpenError),
}

impl PublisherSessions {
    /// Returns the session of this caller in this scope. Opens it if necessary.
    pub(crate) fn session(
        &self,
        access: &Access,
        scope: &Scope,
        open_new: impl FnOnce() -> Result<Session, OpenError>,
    ) -> Result<Arc<Session>, PublisherError> {
        let is_user = access.user().is_some();
        let (mut open, max) = match is_user {
            true => (self.of_users.lock(), USER_SESSIONS_KEPT),
            false => (self.open.lock(), SESSIONS_MAX),
        };
        open.retain(|session| !session.access().is_withdrawn());
        let is_callers =
            |session: &Arc<Session>| session.scope() == scope && session.access().is_same(access);
        let session = match open.iter().position(is_callers) {
            Some(place) => open.remove(place),
            None => {
                let is_idle = |session: &Arc<Session>| Arc::strong_count(session) == 1;
                if is_user {
                    // The sessions of the user's other tokens count towards its limit.
                    open.retain(|other| other.access().name() != access.name() || !is_idle(other));
                }
                while open.len() >= max
                    && let Some(idle) = open.iter().position(is_idle)
                {
                    open.remove(idle);
                }
                if open.len() >= max && !is_user {
                    return Err(PublisherError::Busy);
                }
                Arc::new(open_new()?)
            }
        };
        open.push(Arc::clone(&session));
        Ok(session)
    }
}

/// The maximum number of open sessions, each for one identity and scope.
const SESSIONS_MAX: usize = 16;
const USER_SESSIONS_KEPT: usize = 256;

#[cfg(test)]
mod tests {
    use tidings::{Config, Node, SessionOptions};

    use super::*;

    fn scope(number: usize) -> Scope {
        format!("s{number}").parse().unwrap()
    }

    #[tokio::test]
    async fn a_scope_has_one_publisher_and_only_so_many_are_kept() {
        let node = Node::start(Config::default(), None).await.unwrap();
        let publishers = PublisherSessions::default();
        let access = Access::default();
        let session = |number| {
            let options = SessionOptions {
                scope: scope(number),
                access: access.clone(),
                ..SessionOptions::default()
            };
            publishers.session(&access, &scope(number), || Ok(node.session(options)?.0))
        };
        let first = session(0).unwrap();
        assert!(Arc::ptr_eq(&first, &session(0).unwrap()));
        for number in 1..=3 * SESSIONS_MAX {
            session(number).unwrap();
        }
        assert_eq!(node.stats().sessions, SESSIONS_MAX);
        let again = session(0).unwrap();
        assert!(
            Arc::ptr_eq(&first, &again),
            "who is at it keeps its session"
        );

        let all: Vec<_> = (1..SESSIONS_MAX)
            .map(|number| session(number).unwrap())
            .collect();
        assert!(session(SESSIONS_MAX).is_err());
        drop(all);
        assert!(session(SESSIONS_MAX).is_ok());
    }
}
