use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use tidings_identity::{NodeId, NodeRun};
use tokio::sync::{Notify, mpsc};

use crate::mesh::DIALS_MAX;

/// The peers for which a task looks for a better path.
///
/// Up to 1,024 peers are wanted, and as many searches wait for their task. A further one is left out
/// until it is reported again.
#[derive(Debug)]
pub(crate) struct Searches {
    state: Mutex<State>,
    requests: mpsc::Sender<SearchRequest>,
}

/// A peer to search for, and the notifier that wakes its task when the peer's need may have changed.
pub(crate) type SearchRequest = (NodeId, Arc<Notify>);

/// Why a peer needs a better path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Need {
    /// It has no link.
    Missing,
    /// It acknowledges nothing on its link.
    Stalled,
    /// Its link runs through a relay or over TCP.
    Detour,
}

#[derive(Debug, Default)]
struct State {
    running: BTreeMap<NodeId, Arc<Notify>>,
    /// The peers that had no link for their gossip, each with its advertised address. They get one
    /// search even if membership does not call them live.
    wanted: BTreeMap<NodeId, SocketAddr>,
}

impl Searches {
    pub(crate) fn new() -> (Self, mpsc::Receiver<SearchRequest>) {
        let (requests, receiver) = mpsc::channel(DIALS_MAX);
        let state = Mutex::default();
        (Self { state, requests }, receiver)
    }

    /// Starts the search for a peer, or wakes it.
    pub(crate) fn start(&self, peer: &NodeId) {
        let mut state = self.state.lock();
        if let Some(wake) = state.running.get(peer) {
            return wake.notify_one();
        }
        let wake = Arc::new(Notify::new());
        if self
            .requests
            .try_send((peer.clone(), Arc::clone(&wake)))
            .is_ok()
        {
            state.running.insert(peer.clone(), wake);
        }
    }

    pub(crate) fn end(&self, peer: &NodeId) {
        self.state.lock().running.remove(peer);
    }

    pub(super) fn want(&self, run: &NodeRun) {
        let mut state = self.state.lock();
        if state.wanted.len() < DIALS_MAX {
            state.wanted.insert(run.node.clone(), run.addr);
        }
    }

    pub(super) fn wanted_at(&self, peer: &NodeId) -> Option<SocketAddr> {
        self.state.lock().wanted.get(peer).copied()
    }

    /// Records that a peer has a new link, or has had its search.
    pub(crate) fn settle(&self, peer: &NodeId) {
        let mut state = self.state.lock();
        state.wanted.remove(peer);
        if let Some(wake) = state.running.get(peer) {
            wake.notify_one();
        }
    }

    /// Starts the searches for the wanted peers at an address that does not lead to them.
    pub(crate) fn dial_failed(&self, addr: SocketAddr) {
        let state = self.state.lock();
        let at_addr = state.wanted.iter().filter(|(_, at)| **at == addr);
        let peers: Vec<_> = at_addr.map(|(peer, _)| peer.clone()).collect();
        drop(state);
        peers.iter().for_each(|peer| self.start(peer));
    }
}
