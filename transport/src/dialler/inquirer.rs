use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use rand::seq::SliceRandom;
use tidings_identity::NodeId;

use crate::LinkPath;
use crate::dialling::want::Leads;
use crate::link::Link;
use crate::link::links::Links;
use crate::mesh::Target;
use crate::net::canonical;
use crate::socket::route::Route;
use crate::wire::inquiry::{Inquiry, Sighting};

/// Asks a few peers where they see the nodes that this node looks for.
pub(super) struct Inquirer {
    links: Arc<Links>,
    /// Some peers that offered to relay in the last inquiry.
    helpful: Mutex<BTreeSet<NodeId>>,
}

type Answer<'a> = (&'a Arc<Link>, Vec<Sighting>);

impl Inquirer {
    pub(super) fn new(links: Arc<Links>) -> Self {
        let helpful = Mutex::default();
        Self { links, helpful }
    }

    pub(super) async fn inquire(self: Arc<Self>, peers: Vec<NodeId>) {
        let links = &self.links;
        let inquiry = Inquiry::Whereabouts(peers.clone());
        let asked = self.choose();
        let ask = async |link: &Arc<Link>| {
            let patience = PATIENCE + 2 * link.connection.rtt();
            link.inquire(&inquiry, patience).await.unwrap_or_default()
        };
        let sightings = join_all(asked.iter().map(ask)).await;
        let answers: Vec<Answer<'_>> = asked.iter().zip(sightings).collect();
        let relays = answers
            .iter()
            .filter(|(_, all)| all.iter().any(|seen| seen.number.is_some()));
        let relays = relays.map(|(link, _)| link.run.node.clone());
        *self.helpful.lock() = relays.take(ASKED_MAX / 2).collect();
        let with_leads = |peer: NodeId| {
            let leads = self.leads(&peer, &answers);
            links.decide(|mesh| mesh.searched(&Target::Peer(peer.clone()), leads.is_some()));
            (peer, leads)
        };
        let leads = peers.into_iter().map(with_leads).collect();
        links.dialling(|dialling, now| dialling.inquired(leads, now));
        links.dialling_changed.notify_waiters();
    }

    /// Returns the links to ask: those that were helpful last time, and others at random. Distrusted
    /// peers come last.
    fn choose(&self) -> Vec<Arc<Link>> {
        let mut hops = self.links.links_up();
        hops.retain(|link| link.is_working_hop());
        hops.shuffle(&mut rand::rng());
        let helpful = self.helpful.lock();
        hops.sort_by_cached_key(|link| {
            let peer = &link.run.node;
            (self.links.distrusts(peer), !helpful.contains(peer))
        });
        hops.truncate(ASKED_MAX);
        hops
    }

    /// Returns `None` if nobody reaches the peer. It is then probably down, and dialling its address is enough.
    fn leads(&self, peer: &NodeId, answers: &[Answer<'_>]) -> Option<Leads> {
        let links = &self.links;
        let seen = answers.iter().filter_map(|(helper, all)| {
            Some((helper, all.iter().find(|seen| seen.node == *peer)?))
        });
        let mut seen: Vec<_> = seen.collect();
        let link = links.any_link(peer).map(|(_, link)| link);
        let works = |link: &Arc<Link>| {
            link.path != LinkPath::Direct && !link.peer.path().is_stalled(Duration::ZERO)
        };
        if seen.is_empty() && !link.as_ref().is_some_and(works) {
            return None;
        }
        // Equally good relays share the load.
        seen.shuffle(&mut rand::rng());
        seen.sort_by_cached_key(|(helper, _)| {
            rank(links.distrusts(&helper.run.node), helper.connection.rtt())
        });
        let relayed = seen.iter().filter_map(|(helper, seen)| {
            let relay = links.socket.hops.lock().number(&helper.run.node)?;
            Some(links.socket.address(Route::relayed(relay, seen.number?)?))
        });
        let advertised = match &link {
            Some(link) => link.run.addr,
            None => {
                links
                    .decide(|mesh| mesh.sought(&Target::Peer(peer.clone())))?
                    .addr
            }
        };
        let tunnel =
            link.filter(|link| link.path == LinkPath::Tcp && link.connection.side().is_client());
        let known = [Some(advertised), tunnel.map(|link| link.remote)];
        let direct = seen.iter().map(|(_, seen)| seen.addr).chain(known);
        let mut direct: BTreeSet<_> = direct.flatten().map(canonical).collect();
        direct.retain(|addr| {
            Route::of(*addr).is_none() && ![links.run.addr, links.local.listen].contains(addr)
        });
        Some(Leads {
            direct: direct.into_iter().collect(),
            relayed: relayed.collect(),
        })
    }
}

/// Puts the nearest relay first. A distrusted one comes last, because its next suspension would break
/// every link that it carries.
fn rank(is_distrusted: bool, round_trip: Duration) -> (bool, u64) {
    (
        is_distrusted,
        round_trip.div_duration_f64(EQUALLY_NEAR) as u64,
    )
}

const ASKED_MAX: usize = 4;
const PATIENCE: Duration = Duration::from_millis(500);
const EQUALLY_NEAR: Duration = Duration::from_millis(10);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn relays_are_tried_by_distance_and_a_distrusted_one_last() {
        let rank = |is_distrusted, millis| rank(is_distrusted, Duration::from_millis(millis));
        assert_eq!(rank(false, 41), rank(false, 42));
        assert!(rank(false, 40) < rank(false, 90) && rank(false, 90) < rank(true, 1));
    }
}
