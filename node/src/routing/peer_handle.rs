use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use rustc_hash::FxBuildHasher;
use tidings_identity::{Incarnation, NodeId};
use tidings_transport::Peer;

use crate::flow::send_window::SendWindow;
use crate::session::registry::SessionId;

/// A live peer, the handle to send to it, and the windows of publishers here.
#[derive(Debug)]
pub(crate) struct PeerHandle {
    pub(crate) node: NodeId,
    pub(crate) incarnation: Incarnation,
    pub(crate) peer: Arc<Peer>,
    /// Whether the peer is draining: it will leave, and its clients move to other nodes.
    pub(crate) is_draining: AtomicBool,
    window_bytes: usize,
    /// The windows of this node's sessions that have sent something to the peer: one for each open
    /// session, so at most `sessions_max`.
    pub(crate) windows: papaya::HashMap<SessionId, Arc<SendWindow>, FxBuildHasher>,
}

impl PeerHandle {
    /// A new incarnation of a peer. Each publisher gets a window of `window_bytes`.
    pub(crate) fn new(peer: Arc<Peer>, incarnation: Incarnation, window_bytes: usize) -> Self {
        Self {
            node: peer.name().clone(),
            incarnation,
            peer,
            is_draining: AtomicBool::new(false),
            window_bytes,
            windows: papaya::HashMap::default(),
        }
    }

    /// The window of a publisher that sends to this peer.
    pub(crate) fn window(&self, publisher: SessionId) -> Arc<SendWindow> {
        let windows = self.windows.pin();
        if let Some(window) = windows.get(&publisher) {
            return Arc::clone(window);
        }
        let peer = Arc::clone(&self.peer);
        let moved = Box::new(move || peer.frames_taken(publisher.number()));
        let window = Arc::new(SendWindow::new(self.window_bytes, moved));
        Arc::clone(windows.get_or_insert(publisher, window))
    }
}
