//! The numbered round trips by which a store learns that its peers have its heads, and that it has theirs.
//!
//! Channels keep their order, and a question or an answer follows the sender's heads. One round serves all
//! jobs of a step. A node without serial jobs of its own begins none.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tidings_identity::NodeId;
use tokio::time::Instant;

use super::newcomers::{COUNT_MAX, Newcomers};
use crate::features::jobs::protocol::Replication;
use crate::features::jobs::scheduler::ledger::Ledger;

#[derive(Default)]
pub(crate) struct RoundTrips {
    peers: BTreeMap<NodeId, Peer>,
    /// The last round that has begun.
    last: u64,
    began: Option<Instant>,
    is_requested: bool,
    /// Earlier rounds no longer count, because jobs may have moved when a peer came or went.
    first_valid: u64,
}

#[derive(Default)]
struct Peer {
    confirmed: u64,
    /// Since when it has owed an answer, and has given none.
    silent_since: Option<Instant>,
    is_hung: bool,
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

    /// Returns the last round that all peers have confirmed, apart from those that hang.
    pub(crate) fn confirmed(&self) -> u64 {
        let awaited = self.peers.values().filter(|peer| !peer.is_hung);
        awaited.map(|peer| peer.confirmed).min().unwrap_or(u64::MAX)
    }

    /// Whether this node may be on the smaller side of an outage that has not lasted for the hold yet, or may
    /// not know what the other side runs. That side goes on with its jobs, so this side must wait.
    pub(super) fn may_be_cut_off<'a>(
        &self,
        ledger: &'a Ledger<'_>,
        expected: impl IntoIterator<Item = &'a NodeId>,
    ) -> bool {
        let moment = &ledger.moment;
        let absent = absent_peers(ledger, expected);
        let present = ledger.peers.connected().count() + 1;
        !ledger.knows_peers()
            || moment.yielding.is_smaller_side(present, absent.iter())
            // A majority knows of each running job, so any half of the nodes includes a node that knows.
            || !absent.is_empty() && 2 * self.count_witnesses(ledger, &absent) < present + absent.len()
            || (moment.awaits_links || moment.is_in_minority)
                && ledger.peers.is_within_first_hold(moment.now)
    }

    /// Counts the stores, including this one, that answer rounds and have all heads that the absent nodes sent them.
    fn count_witnesses(&self, ledger: &Ledger<'_>, absent: &BTreeSet<NodeId>) -> usize {
        let is_witness = |peer: &&Peer| !peer.is_hung && peer.unmet.is_disjoint(absent);
        let remembers = !absent.iter().any(|node| may_have_forgotten(ledger, node));
        self.peers.values().filter(is_witness).count() + usize::from(remembers)
    }

    pub(super) fn set_unmet(&mut self, node: &NodeId, other: &NodeId) {
        if let Some(peer) = self.peers.get_mut(node)
            && peer.unmet.len() < COUNT_MAX
        {
            peer.unmet.insert(other.clone());
        }
    }

    pub(super) fn set_met(&mut self, node: &NodeId, other: &NodeId) {
        if let Some(peer) = self.peers.get_mut(node) {
            peer.unmet.remove(other);
        }
    }

    /// Returns the peers that have now owed an answer for a whole hold, for example because their disks hang.
    pub(super) fn find_hung(&mut self, ledger: &Ledger<'_>) -> Vec<NodeId> {
        let now = ledger.moment.now;
        let hold = ledger.peers.hold.max(SILENCE_MIN);
        // A peer that hangs with a copy holds up its key, and only a round shows that.
        self.is_requested |= ledger.tables.summary.serial_jobs > 0
            && self.began.is_some_and(|began| now >= began + hold);
        let peers = self.peers.iter_mut();
        peers
            .filter_map(|(node, peer)| {
                let is_overdue = now >= peer.silent_since? + hold;
                (is_overdue && !std::mem::replace(&mut peer.is_hung, true)).then(|| node.clone())
            })
            .collect()
    }

    /// A pause of this node does not count as silence of its peers.
    pub(super) fn resume(&mut self) {
        self.peers
            .values_mut()
            .for_each(|peer| peer.silent_since = None);
    }

    pub(super) fn connect(&mut self, ledger: &mut Ledger<'_>, node: &NodeId) {
        self.peers.insert(node.clone(), Peer::default());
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

    /// Returns the peers that have begun a round on their present channels.
    pub(super) fn askers(&self) -> impl Iterator<Item = &NodeId> {
        let peers = self.peers.iter();
        peers.filter_map(|(node, peer)| peer.has_asked.then_some(node))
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
            peer.silent_since = None;
            peer.is_hung = false;
        }
    }

    pub(super) fn send(
        &mut self,
        ledger: &mut Ledger<'_>,
        outdated: &BTreeSet<NodeId>,
        newcomers: &Newcomers,
    ) {
        let begins = std::mem::take(&mut self.is_requested);
        let mut absent = BTreeSet::new();
        if begins {
            absent = absent_peers(ledger, outdated);
            absent.extend(newcomers.names().cloned());
            self.last += 1;
            self.began = Some(ledger.moment.now);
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
            if peer.confirmed < self.last {
                peer.silent_since.get_or_insert(ledger.moment.now);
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

/// Whether this store may have had the heads of an absent node before it was opened, and has not got them again.
pub(super) fn may_have_forgotten(ledger: &Ledger<'_>, node: &NodeId) -> bool {
    ledger.peers.is_within_first_hold(ledger.moment.now) && ledger.peers.incarnation(node).is_none()
}

/// Returns the nodes that are awaited, among the former peers and these others.
pub(super) fn absent_peers<'a>(
    ledger: &'a Ledger<'_>,
    others: impl IntoIterator<Item = &'a NodeId>,
) -> BTreeSet<NodeId> {
    let known = others.into_iter().chain(ledger.peers.known());
    known
        .filter(|node| ledger.peers.is_awaited(node, ledger.moment.now))
        .cloned()
        .collect()
}

/// The hold may be zero, but a peer needs time to answer.
const SILENCE_MIN: Duration = Duration::from_secs(10);
