use std::time::Duration;

use tidings_transport::PathState;
use tokio::time::Instant;

use crate::core::flow::congestion::Congestion;
use crate::core::flow::full_queues::BlockingQueue;
use crate::core::registry::SessionId;
use crate::core::routing::peer_handle::PeerHandle;

/// The publisher of a message, with the settings that delivery depends on.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Publisher {
    pub(crate) session: SessionId,
    /// The number of the change that made its newest subscription, or 0. Its messages must not overtake it.
    pub(crate) last_change: u64,
    /// Whether its own subscriptions do not receive the message.
    pub(crate) skips_itself: bool,
    pub(crate) congestion: Congestion,
    /// The longest time that it waits for room in one queue.
    pub(crate) wait_max: Duration,
    /// Whether its message may wait in a [parcel](super::parcels). It must not if a lock decides
    /// the order of the messages of several threads.
    pub(crate) may_gather: bool,
}

impl Publisher {
    /// Whether the publisher drops its message because this queue applies backpressure.
    pub(crate) fn drops_for(&self, queue: &dyn BlockingQueue) -> bool {
        let waits = || queue.wait(Instant::now(), self.wait_max).is_some();
        self.congestion == Congestion::Drop && waits()
    }

    /// Whether the publisher drops its message because it would have to wait for this peer, or in
    /// the peer's lane.
    pub(crate) fn drops_for_peer(&self, remote: &PeerHandle) -> bool {
        self.congestion == Congestion::Drop
            && (remote.peer.path().state() != PathState::Moving
                || self.drops_for(&*remote.window(self.session)))
    }

    /// Whether the message is not for this session, because it published the message itself.
    pub(crate) fn skips(&self, session: SessionId) -> bool {
        self.skips_itself && self.session == session
    }
}
