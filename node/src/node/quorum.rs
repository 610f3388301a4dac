//! Connects a node with the feature `quorum`, and has the node's methods about voters.

use std::net::SocketAddr;
use std::sync::Arc;

use tidings_membership::View;
use tokio::time::Instant;

use super::Node;
use super::search::SEARCH_MAX;
use super::seeds::Seed;
use crate::core::disk::Disk;
use crate::features::quorum::listing::Voters;
use crate::features::quorum::participant::Role;
use crate::features::quorum::service::Inputs;
use crate::features::quorum::task::QuorumTask;

impl Node {
    /// Returns the nodes whose majority claims and serial jobs need, and whether this node reaches it.
    pub fn voters(&self) -> Voters {
        self.sessions().quorum.voters()
    }

    /// Makes the nodes that this node reaches the only voters, and returns them. It changes nothing if the node has a
    /// majority.
    ///
    /// Call it only if the missing voters have stopped for good. If they are running on the other side of a partition,
    /// each side may have a holder of a claim until the sides meet.
    pub async fn give_up_missing_voters(&self) -> Voters {
        self.sessions().quorum.give_up_missing().await;
        self.voters()
    }

    pub(super) fn spawn_quorum(
        &self,
        inputs: Inputs,
        is_ephemeral: bool,
        disk: Option<Arc<dyn Disk>>,
    ) {
        let Some(transport) = self.transport().cloned() else {
            return;
        };
        let membership = self.sessions().membership.clone();
        let task = QuorumTask {
            quorum: Arc::clone(&self.sessions().quorum),
            run: (self.name().clone(), self.incarnation()),
            cluster: self.cluster().clone(),
            role: if is_ephemeral {
                Role::Ephemeral
            } else {
                self.role()
            },
            membership: membership.clone(),
            transport: transport.clone(),
            disk,
        };
        let has_searched = self.has_searched(View::shows_all_nodes);
        let search = Arc::clone(&self.inner.search);
        let seeds = self.config().seeds.clone();
        let began = Instant::now();
        let dir = self.config().data_dir.as_ref();
        let is_restored = dir.is_some_and(|dir| dir.join(RESTORED).exists());
        let needs_peer = self.config().has_had_peers || is_restored && search.expects_peers();
        let reaches_seeds = move || {
            let nodes = membership.view().nodes();
            let has_peer = nodes.iter().any(|node| node.live && !node.is_self);
            if needs_peer && !has_peer {
                return false;
            }
            // A seed may lead to a node that announces another address, for example through a load balancer.
            let answers = |addr: &SocketAddr| {
                nodes.iter().any(|node| node.live && node.run.addr == *addr)
                    || has_peer
                        && began.elapsed() >= SEARCH_MAX
                        && transport.dial_failure(*addr).is_none()
            };
            let is_reached = |seed: &&Seed| {
                let addrs = search.addrs_of(seed);
                addrs.is_ok_and(|addrs| addrs.is_empty() || addrs.iter().any(answers))
            };
            // As with voters, a tie goes to one side only. A node that is alone may be cut off.
            let wins_tie = has_peer
                && seeds
                    .iter()
                    .min_by_key(|seed| seed.as_str())
                    .is_some_and(|seed| is_reached(&seed));
            seeds.is_empty()
                || 2 * seeds.iter().filter(is_reached).count() + usize::from(wins_tie) > seeds.len()
        };
        // A cluster that is being upgraded has no voters yet, and may have lost its seeds long ago.
        self.spawn(task.run(inputs, move |is_upgrade| {
            has_searched() && (is_upgrade || reaches_seeds())
        }));
    }

    fn role(&self) -> Role {
        let config = self.config();
        #[cfg(feature = "jobs")]
        if !config.jobs.takes_copies {
            return Role::Last;
        }
        match config.seeds.is_empty() {
            true => Role::First,
            false => Role::Ordinary,
        }
    }
}

/// The file that marks a restored data directory. Its node has lost its vote, and its peers may be running without it.
pub(super) const RESTORED: &str = "restored";
