use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use rand::seq::SliceRandom;
use tidings_identity::NodeId;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, sleep_until};

use crate::link::Link;
use crate::link::links::Links;
use crate::socket::route::Route;
use crate::wire::inquiry::{Inquiry, Sighting};

/// Asks a few peers where they see the nodes that this node looks for. All searches share these
/// questions, so a partition does not cost one for each missing peer.
#[derive(Debug)]
pub(super) struct Inquirer {
    /// Holds the requests for one question. Further searches wait.
    requests: mpsc::Sender<Request>,
}

type Request = (NodeId, oneshot::Sender<Vec<Lead>>);

/// One peer's knowledge of a sought node.
#[derive(Debug, Clone, Copy)]
pub(super) struct Lead {
    pub(super) seen_at: Option<SocketAddr>,
    /// The route through that peer, if it relays.
    pub(super) route: Option<Route>,
    /// The round trip to that peer.
    pub(super) round_trip: Duration,
    /// Whether that peer broke the protocol lately.
    pub(super) is_distrusted: bool,
}

impl Inquirer {
    pub(super) fn start(links: &Arc<Links>) -> Self {
        let (requests, receiver) = mpsc::channel(Inquiry::NODES_MAX);
        links.tasks.spawn_dial(inquire(Arc::clone(links), receiver));
        Self { requests }
    }

    pub(super) async fn ask(&self, node: &NodeId) -> Vec<Lead> {
        let (answer, answered) = oneshot::channel();
        // Both fail only when the node leaves.
        let _ = self.requests.send((node.clone(), answer)).await;
        answered.await.unwrap_or_default()
    }
}

async fn inquire(links: Arc<Links>, mut requests: mpsc::Receiver<Request>) {
    let mut helpful = BTreeSet::new();
    while let Some(first) = requests.recv().await {
        // Searches often begin together.
        sleep(GATHERING).await;
        let next_at = Instant::now() + PAUSE * links.slowness();
        let others = std::iter::from_fn(|| requests.try_recv().ok());
        let waiting = [first]
            .into_iter()
            .chain(others)
            .filter(|(_, answer)| !answer.is_closed());
        let batch: Vec<_> = waiting.take(Inquiry::NODES_MAX).collect();
        if batch.is_empty() {
            continue;
        }
        let inquiry = Inquiry::Whereabouts(batch.iter().map(|(node, _)| node.clone()).collect());
        let asked = choose(&links, &helpful);
        let ask = async |link: &Arc<Link>| {
            let patience = PATIENCE + 2 * link.connection.rtt();
            link.inquire::<Vec<Sighting>>(&inquiry, patience)
                .await
                .unwrap_or_default()
        };
        let answers: Vec<_> = asked
            .iter()
            .zip(join_all(asked.iter().map(ask)).await)
            .collect();
        let relays = |sightings: &[Sighting]| sightings.iter().any(|seen| seen.number.is_some());
        let relaying = answers.iter().filter(|(_, sightings)| relays(sightings));
        helpful = relaying
            .map(|(link, _)| link.run.node.clone())
            .take(ASKED_MAX / 2)
            .collect();
        for (node, answer) in batch {
            let leads = answers.iter().filter_map(|(link, sightings)| {
                let sighting = sightings.iter().find(|sighting| sighting.node == node)?;
                Some(lead(&links, link, sighting))
            });
            let _ = answer.send(leads.collect());
        }
        sleep_until(next_at).await;
    }
}

/// Returns the links to ask: those that were helpful last time, and others at random.
fn choose(links: &Links, helpful: &BTreeSet<NodeId>) -> Vec<Arc<Link>> {
    let mut hops = links.helpers();
    hops.shuffle(&mut rand::rng());
    hops.sort_by_key(|link| !helpful.contains(&link.run.node));
    hops.truncate(ASKED_MAX);
    hops
}

fn lead(links: &Links, link: &Link, sighting: &Sighting) -> Lead {
    let relay = links.socket.hops.lock().number(&link.run.node);
    Lead {
        seen_at: sighting.addr.filter(|addr| Route::of(*addr).is_none()),
        route: relay
            .zip(sighting.number)
            .and_then(|(relay, far_end)| Route::relayed(relay, far_end)),
        round_trip: link.connection.rtt(),
        is_distrusted: links.distrusts(&link.run.node),
    }
}

const ASKED_MAX: usize = 4;
const GATHERING: Duration = Duration::from_millis(10);
const PAUSE: Duration = Duration::from_millis(250);
const PATIENCE: Duration = Duration::from_millis(500);
