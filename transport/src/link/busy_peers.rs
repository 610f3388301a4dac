use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use parking_lot::Mutex;
use tidings_identity::NodeId;

use crate::Peer;

/// The peers whose paths need frequent inspection: those with recent traffic, and those that owe an
/// answer. In a large cluster most peers are idle, and reading all their counters would be the
/// node's main work. There is at most one entry for each [`Peer`].
#[derive(Debug, Default)]
pub(crate) struct BusyPeers(Mutex<BTreeMap<NodeId, Arc<Peer>>>);

impl BusyPeers {
    #[inline]
    pub(crate) fn add(&self, peer: &Arc<Peer>) {
        if !peer.is_busy.load(Relaxed) {
            let mut peers = self.0.lock();
            peer.is_busy.store(true, Relaxed);
            peers.insert(peer.name().clone(), Arc::clone(peer));
        }
    }

    pub(crate) fn remove(&self, peer: &Peer) {
        if peer.is_busy.load(Relaxed) {
            let mut peers = self.0.lock();
            peer.is_busy.store(false, Relaxed);
            peers.remove(peer.name());
        }
    }

    pub(crate) fn list(&self) -> Vec<Arc<Peer>> {
        self.0.lock().values().cloned().collect()
    }
}
