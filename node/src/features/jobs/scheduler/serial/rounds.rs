//! The numbered round trips by which a store learns that its peers have its heads, and that it has theirs.
//!
//! Channels keep their order, and a question or an answer follows the sender's heads. One round serves all
//! jobs of a step. A node without serial jobs of its own begins none.

use std::collections::{BTreeMap, BTreeSet};

use tidings_identity::NodeId;
use tokio::time::Instant;

use crate::features::jobs::protocol::Replication;
use crate::features::jobs::scheduler::ledger::Ledger;

#[derive(Default)]
pub(crate) struct Rounds {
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
    /// Since when it has owed an answer, and has given none.
    silent_since: Option<Instant>,
    /// Its last question, until that is answered.
    question: Option<u64>,
}

impl Rounds {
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

    /// Returns the last round that all peers have confirmed. A peer that hangs for a whole hold is left out.
    pub(crate) fn confirmed(&self, ledger: &Ledger<'_>) -> u64 {
        let is_awaited = |peer: &&Peer| {
            peer.silent_since
                .is_none_or(|since| ledger.moment.now < since + ledger.peers.hold)
        };
        self.peers
            .values()
            .filter(is_awaited)
            .map(|peer| peer.confirmed)
            .min()
            .unwrap_or(u64::MAX)
    }

    pub(super) fn connect(&mut self, ledger: &mut Ledger<'_>, node: &NodeId) {
        self.peers.insert(node.clone(), Peer::default());
        if self.last > 0 {
            ledger.send(node, Replication::Round(self.last));
        }
    }

    pub(super) fn disconnect(&mut self, node: &NodeId) {
        self.peers.remove(node);
        self.invalidate();
    }

    pub(super) fn peers(&self) -> impl Iterator<Item = &NodeId> {
        self.peers.keys()
    }

    pub(super) fn receive_question(&mut self, node: &NodeId, round: u64) {
        if let Some(peer) = self.peers.get_mut(node) {
            peer.question = Some(round);
        }
    }

    pub(super) fn receive_answer(&mut self, node: &NodeId, round: u64) {
        if let Some(peer) = self
            .peers
            .get_mut(node)
            .filter(|peer| round > peer.confirmed)
        {
            peer.confirmed = round.min(self.last);
            peer.silent_since = None;
        }
    }

    pub(super) fn send(&mut self, ledger: &mut Ledger<'_>) {
        let begins = std::mem::take(&mut self.is_requested);
        self.last += u64::from(begins);
        for (node, peer) in &mut self.peers {
            if begins {
                ledger.send(node, Replication::Round(self.last));
            }
            if peer.confirmed < self.last {
                peer.silent_since.get_or_insert(ledger.moment.now);
            }
            if let Some(round) = peer.question.take() {
                ledger.send(node, Replication::RoundConfirmed(round));
            }
        }
    }
}

/// Whether this node may be on the smaller side of an outage that has not lasted for the hold yet. The
/// other side goes on with its turns, so this side must wait.
pub(super) fn may_be_cut_off(ledger: &Ledger<'_>) -> bool {
    let now = ledger.moment.now;
    let peers = &ledger.peers;
    let holders = ledger
        .tables
        .summary
        .holders
        .keys()
        .map(|holder| &holder.node);
    let absent: BTreeSet<_> = holders
        .chain(peers.known())
        .filter(|node| peers.is_awaited(node, now))
        .collect();
    absent.len() > peers.connected().count()
        || ledger.moment.awaits_links && peers.is_within_first_hold(now)
}
