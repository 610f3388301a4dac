use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tidings_bounds::accounts::Charge;

/// Identifies a session within one run of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct SessionId(u64);

/// The open sessions by id. Each is charged to its account until it is removed.
#[derive(Debug)]
pub(crate) struct Registry<S> {
    open: Mutex<HashMap<SessionId, (Weak<S>, Charge)>>,
    /// The id of the last session. It changes under the lock only.
    last: AtomicU64,
    /// Set once the node leaves. From then on no session is opened and nothing is broadcast.
    stopped: AtomicBool,
}

/// Why a session was not opened.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    /// The limit `sessions_max` is reached, or the remaining sessions are kept for other identities.
    #[error(
        "the node has no room for another session of this client: it allows {max} in all (sessions_max)"
    )]
    TooMany {
        /// The limit.
        max: usize,
    },
    /// The limit of sessions that share an [`Access`](crate::access::Access) is reached.
    #[error("the identity already has {max} open sessions, its limit (sessions_max)")]
    TooManyOfIdentity {
        /// The limit.
        max: usize,
    },
    /// The access was withdrawn.
    #[error("the access of the identity was withdrawn")]
    Withdrawn,
    /// The node is leaving or has left.
    #[error("the node has stopped")]
    NodeStopped,
}

impl SessionId {
    pub(crate) fn new(number: u64) -> Self {
        Self(number)
    }

    /// The session's number on lanes and at other nodes.
    pub(crate) fn number(self) -> u64 {
        self.0
    }
}

impl<S> Registry<S> {
    pub(crate) fn new() -> Self {
        Self {
            open: Mutex::default(),
            last: AtomicU64::new(0),
            stopped: AtomicBool::new(false),
        }
    }

    /// Makes a session and registers it until it is removed.
    pub(crate) fn open(
        &self,
        charge: Charge,
        make: impl FnOnce(SessionId) -> S,
    ) -> Result<Arc<S>, OpenError> {
        let mut open = self.open.lock();
        // Checked under the lock, which `stop` takes after it has set the flag. So it misses no session.
        if self.is_stopped() {
            return Err(OpenError::NodeStopped);
        }
        let id = SessionId(self.last.fetch_add(1, Relaxed) + 1);
        let session = Arc::new(make(id));
        open.insert(id, (Arc::downgrade(&session), charge));
        Ok(session)
    }

    pub(crate) fn get(&self, id: SessionId) -> Option<Arc<S>> {
        self.open.lock().get(&id)?.0.upgrade()
    }

    pub(crate) fn remove(&self, id: SessionId) {
        self.open.lock().remove(&id);
    }

    pub(crate) fn all(&self) -> Vec<Arc<S>> {
        let open = self.open.lock();
        open.values()
            .filter_map(|(session, _)| session.upgrade())
            .collect()
    }

    pub(crate) fn count(&self) -> usize {
        self.open.lock().len()
    }

    /// Refuses new sessions from now on, and returns those that are open.
    pub(crate) fn stop(&self) -> Vec<Arc<S>> {
        self.stopped.store(true, Relaxed);
        self.all()
    }

    /// Whether the node is leaving or has left.
    pub(crate) fn is_stopped(&self) -> bool {
        self.stopped.load(Relaxed)
    }
}
