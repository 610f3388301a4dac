use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use rustc_hash::FxBuildHasher;
use tidings_identity::{Incarnation, NodeId};
use tidings_transport::{LaneProgress, PathState, Peer};

use crate::core::flow::send_window::{Lane, SendWindow};
use crate::core::registry::SessionId;

/// A peer that is live or held, the handle to send to it, and the windows of publishers here.
#[derive(Debug)]
pub(crate) struct PeerHandle {
    pub(crate) node: NodeId,
    pub(crate) incarnation: Incarnation,
    pub(crate) peer: Arc<Peer>,
    /// Whether the peer is draining: it will leave, and its clients move to other nodes.
    pub(crate) is_draining: AtomicBool,
    /// Whether this incarnation is gone. `peer` may lead to a later one then.
    is_gone: Arc<AtomicBool>,
    window_bytes: usize,
    /// The windows of this node's sessions that have sent something to the peer: one for each open
    /// session, so at most `sessions_max`. Made on first use, because even an empty map takes 10 KiB.
    windows: OnceLock<papaya::HashMap<SessionId, Arc<SendWindow>, FxBuildHasher>>,
}

/// The lane of one publisher to a peer.
#[derive(Debug)]
struct PublisherLane {
    peer: Arc<Peer>,
    is_gone: Arc<AtomicBool>,
    publisher: u64,
}

impl PeerHandle {
    /// A new incarnation of a peer. Each publisher gets a window of up to `window_bytes`.
    pub(crate) fn new(peer: Arc<Peer>, incarnation: Incarnation, window_bytes: usize) -> Self {
        Self {
            node: peer.name().clone(),
            incarnation,
            peer,
            is_draining: AtomicBool::new(false),
            is_gone: Arc::default(),
            window_bytes,
            windows: OnceLock::new(),
        }
    }

    /// Records that this incarnation is gone, so that no publisher waits for its credit any longer.
    pub(crate) fn record_gone(&self) {
        self.is_gone.store(true, Relaxed);
    }

    /// Whether the peer is down. Its routes stay for a while, and broadcasts wait for its return.
    pub(crate) fn is_held(&self) -> bool {
        self.peer.path().is_down()
    }

    /// Adds credit to the window of a publisher, if it has one.
    pub(crate) fn credit(&self, publisher: SessionId, position: u64) {
        if let Some(windows) = self.windows.get()
            && let Some(window) = windows.pin().get(&publisher)
        {
            window.credit(position);
        }
    }

    pub(crate) fn forget_publisher(&self, publisher: SessionId) {
        if let Some(windows) = self.windows.get() {
            windows.pin().remove(&publisher);
        }
    }

    /// The window of a publisher that sends to this peer.
    pub(crate) fn window(&self, publisher: SessionId) -> Arc<SendWindow> {
        let windows = self.windows.get_or_init(Default::default).pin();
        if let Some(window) = windows.get(&publisher) {
            return Arc::clone(window);
        }
        let lane = PublisherLane {
            peer: Arc::clone(&self.peer),
            is_gone: Arc::clone(&self.is_gone),
            publisher: publisher.number(),
        };
        let window = Arc::new(SendWindow::new(self.window_bytes, Box::new(lane)));
        Arc::clone(windows.get_or_insert(publisher, window))
    }
}

impl Lane for PublisherLane {
    fn path(&self) -> PathState {
        match self.is_gone.load(Relaxed) {
            true => PathState::Unreachable,
            false => self.peer.path().state(),
        }
    }

    fn round_trip(&self) -> Duration {
        self.peer.path().round_trip()
    }

    fn progress(&self) -> LaneProgress {
        self.peer.progress(self.publisher)
    }

    fn losses(&self) -> u64 {
        self.peer.path().losses()
    }

    fn mark_backlog(&self) {
        self.peer.mark_backlog(self.publisher);
    }
}
