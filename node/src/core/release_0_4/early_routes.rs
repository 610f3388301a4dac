//! The receiving side: routes to the subscriptions that peers have announced ahead of gossip.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use tidings_identity::{Incarnation, NodeId};
use tidings_membership::{MemberId, View};
use tidings_transport::Peer;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use super::wire::Announced;
use crate::core::routing::peer_handle::PeerHandle;
use crate::core::routing::route::RouteChange;
use crate::core::routing::scopes::Scopes;

/// The early routes to all peers. Each counts in the routes like a member that gossip has brought.
///
/// An early route ends when gossip brings its member. Gossip never brings a subscription that has
/// ended quickly, so the remaining routes are [settled](Self::settle) from time to time.
#[derive(Debug)]
pub(crate) struct EarlyRoutes {
    scopes: Arc<Scopes>,
    window_bytes: usize,
    /// Set once membership has started.
    pub(crate) views: OnceLock<watch::Receiver<Arc<View>>>,
    peers: Mutex<BTreeMap<(NodeId, Incarnation), PeerRoutes>>,
    /// Notified when a peer gets its first early route.
    pub(crate) added: Notify,
}

/// The early routes to one incarnation of a peer, up to [`BYTES_MAX`]. Beyond that the oldest ones end.
#[derive(Debug)]
struct PeerRoutes {
    /// An announcement may come before gossip shows its node. Routes of both kinds share this handle,
    /// because it has the windows to which credit returns.
    handle: Arc<PeerHandle>,
    /// Whether the peer is live or held.
    is_known: bool,
    /// Each route with the number of the announcement that brought it.
    routes: BTreeMap<MemberId, (Announced, u64)>,
    announcements: u64,
    announced_at: Instant,
    bytes: usize,
}

/// The early routes that a peer had at one moment.
#[derive(Debug)]
pub(crate) struct Unsettled {
    pub(crate) handle: Arc<PeerHandle>,
    announcements: u64,
}

impl EarlyRoutes {
    /// Each publisher gets a window of up to `window_bytes` to each peer.
    pub(crate) fn new(scopes: Arc<Scopes>, window_bytes: usize) -> Self {
        Self {
            scopes,
            window_bytes,
            views: OnceLock::new(),
            peers: Mutex::default(),
            added: Notify::new(),
        }
    }

    /// Adds a route for each announced subscription that does not have one yet.
    pub(crate) fn add(&self, from: &Arc<Peer>, run: Incarnation, mut announced: Vec<Announced>) {
        if let Some(view) = self.views.get().map(|views| Arc::clone(&views.borrow())) {
            announced.retain(|new| !view.shows(from.name(), &new.scope, &new.pattern, new.member));
        }
        if announced.is_empty() {
            return;
        }
        self.with_peer(from, run, |peer| {
            if peer.routes.is_empty() {
                self.added.notify_one();
            }
            peer.announcements += 1;
            peer.announced_at = Instant::now();
            for subscription in announced {
                peer.add(&self.scopes, subscription);
            }
        });
    }

    /// Whether gossip lags behind the subscriptions of this peer.
    pub(crate) fn has_any(&self, node: &NodeId) -> bool {
        let peers = self.peers.lock();
        let mut runs = peers.range(all_runs(node));
        runs.any(|(_, peer)| !peer.routes.is_empty())
    }

    /// Returns the handle of a peer, even if only its announcements have arrived so far.
    pub(crate) fn handle(&self, node: &NodeId, run: Incarnation) -> Option<Arc<PeerHandle>> {
        Some(Arc::clone(
            &self.peers.lock().get(&(node.clone(), run))?.handle,
        ))
    }

    /// Returns the handle for a peer that has come up.
    pub(crate) fn node_up(&self, peer: &Arc<Peer>, run: Incarnation) -> Arc<PeerHandle> {
        self.with_peer(peer, run, |peer| {
            peer.is_known = true;
            Arc::clone(&peer.handle)
        })
    }

    /// Ends the early routes to a peer that is gone.
    pub(crate) fn node_down(&self, node: &NodeId, run: Incarnation) {
        self.remove_if(node, run, |_| true);
    }

    /// Ends the early routes to a peer that has no link and has announced nothing for `hold`, unless
    /// membership knows the peer and will report its end.
    pub(crate) fn link_down(&self, node: &NodeId, run: Incarnation, hold: Duration) {
        self.remove_if(node, run, |peer| {
            !peer.is_known && peer.announced_at.elapsed() >= hold
        });
    }

    /// Ends the early route to a member, after the routes have applied what gossip says about it.
    pub(crate) fn supersede(&self, node: &NodeId, member: MemberId) {
        for (_, peer) in self.peers.lock().range_mut(all_runs(node)) {
            peer.remove(&self.scopes, member);
        }
    }

    pub(crate) fn unsettled(&self) -> Vec<Unsettled> {
        let peers = self.peers.lock();
        let peers = peers.values().filter(|peer| !peer.routes.is_empty());
        let unsettled = |peer: &PeerRoutes| Unsettled {
            handle: Arc::clone(&peer.handle),
            announcements: peer.announcements,
        };
        peers.map(unsettled).collect()
    }

    /// Ends these routes, because the view shows a state that their peer has written since.
    pub(crate) fn settle(&self, settled: &Unsettled) {
        let handle = &settled.handle;
        let mut peers = self.peers.lock();
        if let Some(peer) = peers.get_mut(&(handle.node.clone(), handle.incarnation))
            && Arc::ptr_eq(&peer.handle, handle)
        {
            peer.remove_up_to(&self.scopes, settled.announcements);
        }
    }

    fn with_peer<T>(
        &self,
        peer: &Arc<Peer>,
        run: Incarnation,
        change: impl FnOnce(&mut PeerRoutes) -> T,
    ) -> T {
        let mut peers = self.peers.lock();
        let entry = peers.entry((peer.name().clone(), run));
        change(entry.or_insert_with(|| PeerRoutes {
            handle: Arc::new(PeerHandle::new(Arc::clone(peer), run, self.window_bytes)),
            is_known: false,
            routes: BTreeMap::new(),
            announcements: 0,
            announced_at: Instant::now(),
            bytes: 0,
        }))
    }

    fn remove_if(&self, node: &NodeId, run: Incarnation, is_gone: impl Fn(&PeerRoutes) -> bool) {
        let key = (node.clone(), run);
        let mut peers = self.peers.lock();
        for (_, mut peer) in peers.extract_if(&key..=&key, |_, peer| is_gone(peer)) {
            peer.remove_up_to(&self.scopes, u64::MAX);
            peer.handle.record_gone();
        }
    }
}

impl PeerRoutes {
    fn add(&mut self, scopes: &Arc<Scopes>, new: Announced) {
        if self.routes.contains_key(&new.member) {
            return;
        }
        let change = RouteChange::AddRemote(Arc::clone(&self.handle), new.queue.clone());
        scopes.hold(&new.scope).change(&new.pattern, change);
        self.bytes += bytes(&new);
        self.routes.insert(new.member, (new, self.announcements));
        while self.bytes > BYTES_MAX
            && let Some(&oldest) = self.routes.keys().next()
        {
            self.remove(scopes, oldest);
        }
    }

    fn remove(&mut self, scopes: &Arc<Scopes>, member: MemberId) {
        if let Some((ended, _)) = self.routes.remove(&member) {
            self.bytes -= bytes(&ended);
            let change = RouteChange::RemoveRemote(self.handle.node.clone(), ended.queue);
            scopes.hold(&ended.scope).change(&ended.pattern, change);
        }
    }

    fn remove_up_to(&mut self, scopes: &Arc<Scopes>, announcement: u64) {
        let routes = self.routes.values();
        let ended = routes.filter(|(_, number)| *number <= announcement);
        let ended: Vec<_> = ended.map(|(route, _)| route.member).collect();
        for member in ended {
            self.remove(scopes, member);
        }
    }
}

fn all_runs(node: &NodeId) -> std::ops::RangeInclusive<(NodeId, Incarnation)> {
    (node.clone(), Incarnation::new(0))..=(node.clone(), Incarnation::new(u64::MAX))
}

fn bytes(route: &Announced) -> usize {
    let queue = route.queue.as_ref().map_or(0, |queue| queue.as_str().len());
    size_of::<MemberId>() + route.scope.as_str().len() + route.pattern.as_str().len() + queue
}

/// The ids and names of a peer's early routes: about as much as all the memberships that it may have.
const BYTES_MAX: usize = 16 << 20;
