//! The numbered round trips by which a store learns that its peers have its heads, and that it has theirs.
//!
//! Channels keep their order, and a question or an answer follows the sender's heads. One round serves all
//! jobs of a step. A node without serial jobs of its own begins none.
//!
//! A round waits for a silent peer until its channel ends, or it says that its store has stalled. Silence alone
//! may come from a slow link, behind which the peer gives turns too.

use std::collections::{BTreeMap, BTreeSet};

use tidings_identity::NodeId;

use crate::features::jobs::protocol::Replication;
use crate::features::jobs::scheduler::ledger::Ledger;

#[derive(Default)]
pub(crate) struct RoundTrips {
    peers: BTreeMap<NodeId, Peer>,
    /// The last round that has begun.
    last: u64,
    is_requested: bool,
    /// Earlier rounds no longer count, because jobs may have moved when a peer came or went.
    first_valid: u64,
}

#[derive(Default)]
struct Peer {
    confirmed: u64,
    /// Its last question, until that is answered.
    question: Option<u64>,
    has_asked: bool,
    /// The absent nodes whose heads this peer may have forgotten.
    unmet: BTreeSet<NodeId>,
}

impl RoundTrips {
    /// Asks for a round at the end of this step, and returns its number.
    pub(crate) fn request(&mut self) -> u64 {
        self.is_requested = true;
        self.last + 1
    }

    /// Returns the round to wait for in place of this one, and makes sure that it begins.
    pub(super) fn require(&mut self, round: u64) -> u64 {
        self.is_requested |= self.first_valid > self.last;
        round.max(self.first_valid)
    }

    pub(super) fn invalidate(&mut self) {
        self.first_valid = self.last + 1;
    }

    /// Returns the last round that all peers have confirmed.
    pub(crate) fn confirmed(&self) -> u64 {
        let rounds = self.peers.values().map(|peer| peer.confirmed);
        rounds.min().unwrap_or(u64::MAX)
    }

    /// Whether a peer has a working store, so that each round brings its heads.
    pub(super) fn answers(&self, node: &NodeId) -> bool {
        self.peers.contains_key(node)
    }

    /// Whether a peer answers rounds, and has all heads that an absent node has sent it.
    pub(super) fn is_witness(&self, node: &NodeId, absent: &NodeId) -> bool {
        self.answers(node) && !self.peers[node].unmet.contains(absent)
    }

    pub(super) fn set_unmet(&mut self, node: &NodeId, other: &NodeId) {
        if let Some(peer) = self.peers.get_mut(node)
            && peer.unmet.len() < UNMET_MAX
        {
            peer.unmet.insert(other.clone());
        }
    }

    pub(super) fn connect(&mut self, ledger: &mut Ledger<'_>, node: &NodeId) {
        self.peers.insert(node.clone(), Peer::default());
        for peer in self.peers.values_mut() {
            peer.unmet.remove(node);
        }
        if self.last > 0 {
            ledger
                .effects
                .before_commit
                .send(node, Replication::Round(self.last));
        }
    }

    pub(super) fn disconnect(&mut self, node: &NodeId) {
        self.peers.remove(node);
    }

    pub(super) fn peers(&self) -> impl Iterator<Item = &NodeId> {
        self.peers.keys()
    }

    /// Returns whether this is the peer's first question on its channel.
    pub(super) fn receive_question(&mut self, node: &NodeId, round: u64) -> bool {
        self.peers.get_mut(node).is_some_and(|peer| {
            peer.question = Some(round);
            !std::mem::replace(&mut peer.has_asked, true)
        })
    }

    pub(super) fn receive_answer(&mut self, node: &NodeId, round: u64) {
        if let Some(peer) = self
            .peers
            .get_mut(node)
            .filter(|peer| round > peer.confirmed)
        {
            peer.confirmed = round.min(self.last);
        }
    }

    /// A new round asks for the heads of the `working` nodes, and of the awaited ones among the former peers and the
    /// `outdated`.
    pub(super) fn send(
        &mut self,
        ledger: &mut Ledger<'_>,
        outdated: &BTreeSet<NodeId>,
        working: &BTreeSet<NodeId>,
    ) {
        let begins = std::mem::take(&mut self.is_requested);
        let mut absent = BTreeSet::new();
        if begins {
            let known = outdated.iter().chain(ledger.peers.known());
            let awaited = known.filter(|node| ledger.peers.is_awaited(node, ledger.moment.now));
            absent.extend(awaited.chain(working).cloned());
            self.last += 1;
        }
        for (node, peer) in &mut self.peers {
            for other in &absent {
                ledger
                    .effects
                    .before_commit
                    .send(node, Replication::Absent(other.clone()));
            }
            if begins {
                ledger
                    .effects
                    .before_commit
                    .send(node, Replication::Round(self.last));
            }
            if let Some(round) = peer.question.take() {
                ledger
                    .effects
                    .before_commit
                    .send(node, Replication::RoundConfirmed(round));
            }
        }
    }
}

/// Only a faulty peer names more.
const UNMET_MAX: usize = 4_096;
