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

    /// Makes traffic from now on [add](Self::add) the peer again. The peer stays listed, because
    /// membership would take its absence for an answer.
    pub(crate) fn begin_inspection(&self, peer: &Peer) {
        peer.is_busy.store(false, Relaxed);
    }

    /// Removes a peer, unless it was added since its inspection began.
    pub(crate) fn remove_unless_added(&self, peer: &Peer) {
        let mut peers = self.0.lock();
        if !peer.is_busy.load(Relaxed) {
            peers.remove(peer.name());
        }
    }

    /// Removes a peer that is neither kept nor linked.
    pub(crate) fn remove(&self, peer: &Peer) {
        self.begin_inspection(peer);
        self.remove_unless_added(peer);
    }

    pub(crate) fn list(&self) -> Vec<Arc<Peer>> {
        self.0.lock().values().cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Budget, Config, Local};

    #[test]
    fn peer_stays_listed_during_its_inspection_and_if_it_has_traffic_meanwhile() {
        let local = Local {
            listen: ([127, 0, 0, 1], 0).into(),
            advertise: None,
            incarnation: 1.into(),
            frame_bytes_max: 1,
            budget: Arc::new(Budget::new(1)),
        };
        let name = NodeId::parse("n1").unwrap();
        let peer = Peer::new(
            name,
            &Config::default(),
            &local,
            Arc::default(),
            Arc::default(),
        );
        let peer = Arc::new(peer);
        let busy = BusyPeers::default();
        busy.add(&peer);
        busy.begin_inspection(&peer);
        assert_eq!(busy.list().len(), 1);
        busy.add(&peer);
        busy.remove_unless_added(&peer);
        assert_eq!(busy.list().len(), 1);
        busy.begin_inspection(&peer);
        busy.remove_unless_added(&peer);
        assert!(busy.list().is_empty());
    }
}
