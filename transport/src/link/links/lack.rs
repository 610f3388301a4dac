use std::net::SocketAddr;
use std::sync::Arc;

use tidings_identity::NodeId;
use tokio::time::Instant;

use super::{ConnectionId, Links, State};
use crate::LinkPath;
use crate::link::Link;
use crate::link::searches::Need;

/// A peer's need for a better path.
pub(crate) struct Lack {
    pub(crate) need: Need,
    pub(crate) advertised: SocketAddr,
    /// The link to replace.
    pub(crate) link: Option<(ConnectionId, Arc<Link>)>,
}

impl Lack {
    pub(crate) fn is_like(&self, other: &Self) -> bool {
        let id = |lack: &Self| lack.link.as_ref().map(|(id, _)| *id);
        (self.need, id(self)) == (other.need, id(other))
    }
}

impl Links {
    /// Returns why a peer needs a better path, if it does.
    pub(crate) fn lack(&self, peer: &NodeId) -> Option<Lack> {
        self.lack_in(&self.state.lock(), peer)
    }

    pub(super) fn lack_in(&self, state: &State, peer: &NodeId) -> Option<Lack> {
        let slowness = state.slowness();
        let Some(id) = state.mesh.link(peer) else {
            let advertised = state
                .mesh
                .kept_at(peer)
                .or_else(|| self.searches.wanted_at(peer))?;
            // In a large cluster a dial may wait long for its turn, and searches would add to the load.
            let is_early = slowness > 1 && state.mesh.is_first_dial(advertised);
            let is_suspended = state
                .suspensions
                .suspended_for(peer, Instant::now())
                .is_some();
            let is_missing = !(is_early || is_suspended || state.mesh.is_connecting(peer));
            return is_missing.then_some(Lack {
                need: Need::Missing,
                advertised,
                link: None,
            });
        };
        let link = state.links.get(&id)?;
        let need = match link.path {
            _ if link.peer.path().is_stalled(slowness) => Need::Stalled,
            LinkPath::Direct => return None,
            _ => Need::Detour,
        };
        Some(Lack {
            need,
            advertised: link.run.addr,
            link: Some((id, Arc::clone(link))),
        })
    }

    /// Returns the links to the peers that may help to find a path.
    pub(crate) fn helpers(&self) -> Vec<Arc<Link>> {
        let state = self.state.lock();
        let hops = state.links.values().filter(|link| link.is_working_hop());
        hops.cloned().collect()
    }

    /// Returns whether a peer broke the protocol lately.
    pub(crate) fn distrusts(&self, peer: &NodeId) -> bool {
        let state = self.state.lock();
        state.suspensions.remembers(peer, Instant::now())
    }

    /// Returns the factor by which searches for paths are slower than in a small cluster.
    pub(crate) fn slowness(&self) -> u32 {
        self.state.lock().slowness()
    }

    /// Returns the factor by which a connection waits longer for an answer than in a small cluster.
    pub(crate) fn leniency(&self) -> u32 {
        self.slowness().min(LENIENCY_MAX)
    }
}

impl State {
    fn slowness(&self) -> u32 {
        ((self.links.len() + self.dials.len()) / BRISK_PEERS).max(1) as u32
    }
}

/// Searches slow down by one more step for each such number of peers.
const BRISK_PEERS: usize = 16;
pub(crate) const LENIENCY_MAX: u32 = 4;
