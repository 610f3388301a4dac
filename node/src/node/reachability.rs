//! Tests the seeds and the lost peers, for `tidings doctor`.

use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::{join, join_all};
use serde::{Deserialize, Serialize};
use tidings_identity::{NodeId, NodeRun};
use tidings_transport::{Diagnosis, LinkPath, Transport, Verdict};
use tokio::net::lookup_host;
use tokio::time::timeout;

use super::seeds::Seed;
use super::{Node, own_addrs};

/// Whether a node reaches its seeds and lost peers, or why not.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
#[cfg_attr(feature = "schemars", derive(schemars::JsonSchema), schemars(inline))]
pub struct Reachability {
    /// The seeds, in the order of the settings.
    pub seeds: Vec<TestedSeed>,
    /// The peers that went down recently without announcing it.
    pub lost_peers: Vec<LostPeer>,
    /// Whether the node has no live peer, and its machine has no route to a seed and no default route.
    #[serde(default)]
    pub offline: bool,
}

/// A seed and the result of its test.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
#[cfg_attr(feature = "schemars", derive(schemars::JsonSchema), schemars(inline))]
pub struct TestedSeed {
    /// The seed.
    pub seed: Seed,
    /// The best result among its addresses.
    pub diagnosis: Diagnosis,
}

/// A peer that is down, and the result of its test.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
#[cfg_attr(feature = "schemars", derive(schemars::JsonSchema), schemars(inline))]
pub struct LostPeer {
    /// The peer's name.
    pub node: NodeId,
    /// The address that it has advertised.
    pub addr: SocketAddr,
    /// Why it is not reached.
    pub diagnosis: Diagnosis,
}

impl Node {
    /// Tries to reach each seed and each lost peer, which takes a few seconds at most.
    pub async fn reachability(&self) -> Reachability {
        let Some(transport) = self.transport() else {
            return Reachability::default();
        };
        let seeds = self.config().seeds.iter().map(|seed| async move {
            let diagnosis = self.diagnose_seed(transport, seed).await;
            TestedSeed {
                seed: seed.clone(),
                diagnosis,
            }
        });
        let lost = self
            .nodes()
            .into_iter()
            .filter(|peer| !peer.live && !peer.left);
        let lost = lost.map(|peer| async move {
            let diagnosis = self.diagnose_peer(transport, &peer.run).await;
            LostPeer {
                node: peer.run.node,
                addr: peer.run.addr,
                diagnosis,
            }
        });
        let (mut seeds, lost_peers) = join(join_all(seeds), join_all(lost)).await;
        // More is known about a lost peer than about its mere address.
        for tested in seeds
            .iter_mut()
            .filter(|tested| tested.diagnosis.verdict == Verdict::Silent)
        {
            if let Some(peer) = lost_peers
                .iter()
                .find(|peer| Some(peer.addr) == tested.seed.addr())
            {
                tested.diagnosis = peer.diagnosis.clone();
            }
        }
        Reachability {
            offline: self.is_offline(&lost_peers),
            seeds,
            lost_peers,
        }
    }

    /// Tests a seed that need not be in the settings, without linking to it. It takes a few seconds.
    pub async fn test_seed(&self, seed: &Seed) -> Diagnosis {
        let Some(transport) = self.transport() else {
            return Diagnosis::new(Verdict::Refused, "this node has no certificate");
        };
        let found = timeout(DIAGNOSIS_LOOKUP_MAX, lookup_host(seed.as_str())).await;
        let mut addrs: Vec<_> = found.into_iter().flatten().flatten().collect();
        if seed.addr().is_none() {
            let stand_in = transport.name_seed(seed.as_str(), &addrs);
            addrs.extend(stand_in.filter(|_| addrs.is_empty()));
        }
        let all = join_all(addrs.into_iter().map(|addr| self.diagnose(transport, addr))).await;
        let best = all.into_iter().min_by_key(|diagnosis| diagnosis.verdict);
        best.unwrap_or_else(|| Diagnosis::new(Verdict::Unresolved, "the name does not resolve"))
    }

    fn is_offline(&self, lost_peers: &[LostPeer]) -> bool {
        let config = self.config();
        let mut targets = self.inner.search.addrs().borrow().clone();
        targets.extend(lost_peers.iter().map(|peer| peer.addr));
        // A node behind a proxy needs no route to its peers.
        config.links.proxy.is_none()
            && !config.listen.ip().is_loopback()
            && !self.view().has_live_peer()
            && own_addrs::is_offline(&targets, &*self.inner.net)
    }

    async fn diagnose_seed(&self, transport: &Transport, seed: &Seed) -> Diagnosis {
        let addrs = match self.inner.search.addrs_of(seed) {
            Ok(addrs) => addrs,
            Err(problem) => return Diagnosis::new(Verdict::Unresolved, problem),
        };
        // A seed behind NAT answers no dial, but may well have a link.
        let mut links = self
            .links()
            .into_iter()
            .filter(|link| !link.is_held && link.missing.is_none());
        if let Some(link) = links.find(|link| {
            link.up
                .as_ref()
                .is_some_and(|up| addrs.contains(&up.advertised))
        }) {
            return Diagnosis::reachable(link.peer);
        }
        let is_stand_in = addrs.iter().any(|addr| addr.ip().is_unspecified());
        let all = join_all(addrs.into_iter().map(|addr| self.diagnose(transport, addr))).await;
        let best = all.into_iter().min_by_key(|diagnosis| diagnosis.verdict);
        let mut best = best.unwrap_or_else(|| Diagnosis::reachable(self.name().clone()));
        if best.node.as_ref() == Some(self.name()) {
            best.detail = "it leads to this node itself".into();
        } else if is_stand_in && matches!(best.verdict, Verdict::Proxy | Verdict::Unresponsive) {
            best.detail += "; directly: the name does not resolve";
        }
        best
    }

    async fn diagnose_peer(&self, transport: &Transport, peer: &NodeRun) -> Diagnosis {
        let found = self.diagnose(transport, peer.addr).await;
        let started = Duration::from_millis(peer.incarnation.get());
        if found.node.as_ref() == Some(&peer.node) || found.verdict == Verdict::Revoked {
            found
        } else if transport.revocations().is_revoked(&peer.node, started) {
            Diagnosis::new(Verdict::PeerRevoked, "its certificate is revoked")
        } else if let Some(LinkPath::Relay(relay)) = transport.last_path(&peer.node)
            && !self
                .nodes()
                .iter()
                .any(|node| node.live && node.run.node == relay)
        {
            Diagnosis::new(
                Verdict::RelayLost,
                format_args!("it was reached via {relay}, which is lost too"),
            )
        } else if let Some(other) = found.node {
            Diagnosis::new(
                Verdict::Silent,
                format_args!("from here, that address leads to {other}"),
            )
        } else {
            found
        }
    }

    async fn diagnose(&self, transport: &Transport, addr: SocketAddr) -> Diagnosis {
        let diagnosis = timeout(DIAGNOSIS_MAX, async {
            let _permit = self.inner.diagnoses.acquire().await;
            Box::pin(transport.diagnose(addr)).await
        });
        let untested = |_| Diagnosis::new(Verdict::Unknown, "its test did not finish in time");
        diagnosis.await.unwrap_or_else(untested)
    }
}

/// The addresses that all callers together may test at a time. Further ones wait.
pub(super) const DIAGNOSES_MAX: usize = 64;
/// Long enough for the resolver to try a second name server.
const DIAGNOSIS_LOOKUP_MAX: Duration = Duration::from_secs(6);
/// Shorter than the time for which `tidings doctor` waits.
const DIAGNOSIS_MAX: Duration = Duration::from_secs(8);
