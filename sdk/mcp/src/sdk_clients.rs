//! The state that a notifier keeps about the clients of a server written with rmcp.

use std::collections::VecDeque;
use std::sync::Arc;

use rmcp::RoleServer;
use rmcp::model::ClientConfig;
use rmcp::service::Peer;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::hub::ListenerId;

/// The clients that must not miss a change although they do not listen yet.
///
/// The SDK acknowledges a client before it calls the server's `listen`. The time in between is
/// microseconds, or much longer on a busy machine.
///
/// It keeps a fixed number of clients (`PROMISED_MAX`, 1,024). When it is full, it forgets the
/// oldest one, which is then notified of everything that it listens for.
#[derive(Debug)]
pub(crate) struct PromisedListeners<K> {
    /// The clients by their keys, with the times of their promises. The oldest promise comes first.
    open: VecDeque<(K, Instant)>,
    open_max: usize,
}

impl<K: PartialEq> PromisedListeners<K> {
    pub(crate) fn new(open_max: usize) -> Self {
        Self {
            open: VecDeque::new(),
            open_max,
        }
    }

    /// Records that `listener` must not miss a change from `now` on. If there are too many, the
    /// oldest promise is dropped.
    pub(crate) fn add(&mut self, listener: K, now: Instant) {
        if self.open.len() == self.open_max {
            self.open.pop_front();
        }
        self.open.push_back((listener, now));
    }

    /// Removes a promise and returns its time, or `None` if it was dropped.
    pub(crate) fn take(&mut self, listener: K) -> Option<Instant> {
        let found = self.open.iter().rposition(|(open, _)| *open == listener)?;
        self.open.remove(found).map(|(_, since)| since)
    }
}

/// The sessions of clients that speak a 2025 revision of MCP and subscribe to resources.
#[derive(Debug, Default)]
pub(crate) struct LegacySessions {
    pub(crate) open: Vec<LegacySession>,
    /// The tasks that notify the clients. Each one ends with its session or with the notifier.
    pub(crate) tasks: JoinSet<()>,
}

impl LegacySessions {
    /// Returns the session of the client with this information.
    pub(crate) fn find(&self, info: &Arc<ClientConfig>) -> Option<&LegacySession> {
        let mut open = self.open.iter();
        open.find(|session| Arc::ptr_eq(&session.info, info))
    }
}

/// The session of a client that speaks a 2025 revision of MCP.
#[derive(Debug)]
pub(crate) struct LegacySession {
    /// Identifies the session by its address. The SDK makes one for each session, and this
    /// reference keeps another session from getting the same address.
    pub(crate) info: Arc<ClientConfig>,
    pub(crate) peer: Peer<RoleServer>,
    pub(crate) listener: ListenerId,
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_promised_listener_is_remembered_until_it_is_taken_or_pushed_out() {
        let begun = Instant::now();
        let at = |ms| begun + Duration::from_millis(ms);
        let mut promised = PromisedListeners::new(3);
        (0..3).for_each(|n| promised.add(n, at(n)));
        assert_eq!(promised.take(1), Some(at(1)));
        assert_eq!(promised.take(1), None);
        (3..5).for_each(|n| promised.add(n, at(n)));
        assert_eq!(promised.take(0), None);
        assert_eq!(promised.take(4), Some(at(4)));
    }
}
