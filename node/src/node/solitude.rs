//! Tells a node that is alone from one that is cut off from its peers.
//!
//! A peer counts until it announces that it leaves, or is revoked, however long it stays silent.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tidings_identity::{NodeId, Revocations};
use tidings_membership::Membership;
use tokio::time::sleep;

use super::search::Search;

/// Reports whether the node is alone, for as long as it runs. `remembered` has the peers of its earlier runs.
pub(super) async fn follow(
    remembered: Vec<NodeId>,
    search: Arc<Search>,
    membership: Membership,
    revocations: Revocations,
    report: impl Fn(bool),
) {
    // Each peer with the time at which it has started, if that is known.
    let mut peers = BTreeMap::from_iter(remembered.into_iter().map(|node| (node, Duration::ZERO)));
    let mut has_known_peer = !peers.is_empty();
    let (_, mut changes) = membership.watch_nodes();
    let mut revocation_changes = revocations.watch();
    loop {
        let nodes = membership.view().nodes().into_iter();
        let (left, others): (Vec<_>, Vec<_>) = nodes
            .filter(|node| !node.is_self)
            .partition(|node| node.left);
        has_known_peer |= !left.is_empty() || !others.is_empty();
        left.iter()
            .for_each(|node| _ = peers.remove(&node.run.node));
        let others = others.into_iter().map(|node| {
            (
                node.run.node,
                Duration::from_millis(node.run.incarnation.get()),
            )
        });
        let counts = |(node, started): &(NodeId, Duration)| !revocations.is_revoked(node, *started);
        let mut counted = BTreeMap::from_iter(others.filter(counts).take(PEERS_MAX));
        let room = PEERS_MAX - counted.len();
        let earlier = peers
            .into_iter()
            .filter(|peer| !counted.contains_key(&peer.0) && counts(peer));
        counted.extend(Vec::from_iter(earlier.take(room)));
        peers = counted;

        let is_seeking = !has_known_peer && search.may_find_peer();
        report(peers.is_empty() && !is_seeking);
        tokio::select! {
            biased;
            events = changes.next() => if events.is_none() {
                return;
            },
            () = revocation_changes.changed() => {}
            () = sleep(SEEDS_CHECK), if is_seeking => {}
        }
    }
}

/// One peer is enough not to be alone, so further ones need not be remembered.
const PEERS_MAX: usize = 16;
const SEEDS_CHECK: Duration = Duration::from_secs(1);
