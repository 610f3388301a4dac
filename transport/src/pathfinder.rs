//! Finds a path to a peer whose advertised address does not work, and a direct one for a link that
//! takes a detour.
//!
//! The node asks other peers where they see that peer, and whether they relay for it. It dials the
//! direct addresses first, and the relays a little later. The other end does the same, so the first
//! packets open both NATs. A better path becomes a new link, and the lanes continue on it as after any
//! broken link. Nothing here dials TCP, or an address for the mesh: `handshake` does.

mod inquirer;
mod schedule;

use std::future::pending;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::select_ok;
use quinn::Connection;
use rand::seq::SliceRandom;
use tidings_identity::NodeId;
use tokio::sync::{Notify, Semaphore, mpsc};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::handshake::Handshake;
use crate::link::connector::connect_to_peer;
use crate::link::links::Lack;
use crate::link::searches::{Need, SearchRequest};
use crate::net::canonical;
use crate::socket::route::Route;
use crate::{CloseCode, LinkPath, quic};
use inquirer::{Inquirer, Lead};
use schedule::{Schedule, Step};

struct Pathfinder {
    handshake: Arc<Handshake>,
    inquirer: Inquirer,
    /// Limits the attempts for links that work. Most of them fail, and must not delay other dials.
    upgrades: Semaphore,
}

/// Runs the requested searches, with a task for each.
pub(crate) async fn search_requested(
    handshake: Arc<Handshake>,
    mut requests: mpsc::Receiver<SearchRequest>,
) {
    let links = Arc::clone(&handshake.links);
    let pathfinder = Arc::new(Pathfinder {
        inquirer: Inquirer::start(&links),
        handshake,
        upgrades: Semaphore::new(UPGRADES_MAX),
    });
    while let Some((peer, wake)) = requests.recv().await {
        let pathfinder = Arc::clone(&pathfinder);
        links
            .tasks
            .spawn_dial(async move { pathfinder.search(&peer, &wake).await });
    }
}

impl Pathfinder {
    async fn search(&self, peer: &NodeId, wake: &Notify) {
        let links = &self.handshake.links;
        let mut schedule = Schedule::new(Instant::now());
        loop {
            let lack = links.lack(peer);
            let need = lack.as_ref().map(|lack| lack.need);
            match (schedule.next(need, links.slowness(), Instant::now()), lack) {
                (Step::Wait(until), _) => drop(timeout_at(until, wake.notified()).await),
                (Step::Attempt, Some(lack)) => {
                    // Boxed, because hundreds of these tasks may wait.
                    Box::pin(self.attempt(peer, &lack, wake)).await;
                    links.searches.settle(peer);
                    schedule.attempted(Instant::now());
                }
                _ => return links.searches.end(peer),
            }
        }
    }

    async fn attempt(&self, peer: &NodeId, lack: &Lack, wake: &Notify) {
        let links = &self.handshake.links;
        let is_lacking = || links.lack(peer).is_some_and(|now| now.is_like(lack));
        let changed = async {
            while is_lacking() {
                wake.notified().await;
            }
        };
        let acknowledged = || {
            lack.link
                .as_ref()
                .map(|(_, link)| link.measure().acknowledgements)
        };
        let acknowledged_before = acknowledged();
        let connection = tokio::select! {
            biased;
            () = changed => None,
            connection = self.connect(peer, lack) => connection,
        };
        let Some(connection) = connection else {
            return;
        };
        if lack.need == Need::Stalled && acknowledged() != acknowledged_before {
            return CloseCode::Abandoned.close(&connection);
        }
        if let Some((id, link)) = &lack.link {
            if lack.need == Need::Detour {
                // Unlike frames, questions are lost with their link.
                let patience = QUESTIONS_WAIT_MAX.min(links.config.handshake_timeout.get() / 2);
                let _ = timeout(patience, link.questions.idle()).await;
            }
            if connection.close_reason().is_some() {
                return;
            }
            links.decide(|mesh| mesh.replace(peer, *id));
        }
        let initiated = self.handshake.initiate(&connection, None);
        match timeout(self.handshake.step_max(connection.rtt()), initiated).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => drop(self.handshake.close_failed(&connection, &error)),
            Err(_) => CloseCode::HandshakeTimeout.close(&connection),
        }
    }

    /// Returns the first connection to the peer that passes TLS.
    async fn connect(&self, peer: &NodeId, lack: &Lack) -> Option<Connection> {
        let (links, pacer) = (&self.handshake.links, &self.handshake.dial_pacer);
        let leads = self.inquirer.ask(peer).await;
        let tunnel = lack
            .link
            .as_ref()
            .filter(|(_, link)| link.path == LinkPath::Tcp);
        // If nobody reaches the peer, it is probably down, and dialling its address is enough.
        if leads.is_empty() && lack.need != Need::Detour {
            return None;
        }
        if lack
            .link
            .as_ref()
            .is_some_and(|(_, link)| link.is_dormant())
        {
            // The link will probably wake, which ends this attempt and costs less than a handshake.
            links.retry_dormant().await;
        }
        let seen = leads.iter().filter_map(|lead| lead.seen_at);
        let dialled = tunnel.filter(|(_, link)| link.connection.side().is_client());
        let known = dialled
            .map(|(_, link)| link.remote)
            .into_iter()
            .chain([lack.advertised]);
        let mut direct: Vec<_> = seen.chain(known).map(canonical).collect();
        direct.sort_unstable();
        direct.dedup();
        direct.retain(|addr| ![links.run.addr, links.local.listen].contains(addr));
        let direct = direct.into_iter().map(|addr| (addr, Duration::ZERO));
        if lack.need == Need::Detour {
            let _permit = self.upgrades.acquire().await;
            return self.race(peer, direct, true).await;
        }
        let turn = pacer.turn(false, pending()).await;
        let relayed = relays(leads).map(|route| links.socket.address(route));
        let relayed = relayed.zip((1..).map(|rank| rank * self.handshake.head_start()));
        turn.run(self.race(peer, direct.chain(relayed), false))
            .await
    }

    /// Dials each address after its delay.
    async fn race(
        &self,
        peer: &NodeId,
        candidates: impl Iterator<Item = (SocketAddr, Duration)>,
        is_upgrade: bool,
    ) -> Option<Connection> {
        let links = &self.handshake.links;
        let dial = async |(addr, delay)| {
            sleep(delay).await;
            let limits = match is_upgrade {
                true => Arc::new(quic::limits_for_unlikely(&links.config, addr)),
                false => self.handshake.limits_for(addr),
            };
            let connection = connect_to_peer(links, &links.endpoint, peer, addr, limits);
            connection.await.ok_or(())
        };
        let dials: Vec<_> = candidates
            .map(|candidate| Box::pin(dial(candidate)))
            .collect();
        if dials.is_empty() {
            return None;
        }
        select_ok(dials)
            .await
            .ok()
            .map(|(connection, _)| connection)
    }
}

/// Returns the routes through relays, the nearest first. Equally near ones share the load. A distrusted
/// relay comes last, because its next suspension would break every link that it carries.
fn relays(mut leads: Vec<Lead>) -> impl Iterator<Item = Route> {
    leads.shuffle(&mut rand::rng());
    let distance = |lead: &Lead| lead.round_trip.div_duration_f64(EQUALLY_NEAR) as u64;
    leads.sort_by_key(|lead| (lead.is_distrusted, distance(lead)));
    leads.into_iter().filter_map(|lead| lead.route)
}

const UPGRADES_MAX: usize = 8;
const QUESTIONS_WAIT_MAX: Duration = Duration::from_secs(1);
const EQUALLY_NEAR: Duration = Duration::from_millis(10);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn relays_are_tried_by_distance_and_a_distrusted_one_last() {
        let lead = |relay, millis, is_distrusted| Lead {
            seen_at: None,
            route: Route::relayed(relay, 0),
            round_trip: Duration::from_millis(millis),
            is_distrusted,
        };
        let leads = vec![lead(2, 1, true), lead(1, 90, false), lead(0, 40, false)];
        let expected = (0..3).filter_map(|relay| Route::relayed(relay, 0));
        assert!(relays(leads).eq(expected));
    }
}
