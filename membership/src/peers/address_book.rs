//! The addresses that a node dials to find the rest of the cluster.
//!
//! Gossip forgets a dead node after a grace period. Two sides of a longer partition have forgotten
//! each other. If all seeds are on one side, neither side would try again. So each node remembers
//! every peer it has met and regularly tries some that are not live.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use rand::Rng;
use rand::seq::{IndexedRandom, IteratorRandom};
use tidings_identity::{NodeId, NodeRun};

use crate::contact::Contact;

/// The seeds and a bounded number of known peers
/// ([`Config::address_book_max`](crate::Config::address_book_max)). A full book forgets the peer
/// that has been down or departed for longest. It never forgets a live peer, because those get
/// updates of gossip, so it has more entries while more peers are live.
#[derive(Debug)]
pub(crate) struct AddressBook {
    local_addr: SocketAddr,
    seeds: Vec<SocketAddr>,
    peers: BTreeMap<NodeId, Entry>,
    peers_max: usize,
    /// Grows with each recorded state, so that entries can be ordered by age.
    clock: u64,
}

#[derive(Debug)]
struct Entry {
    run: NodeRun,
    state: PeerState,
    since: u64,
}

/// The state of a peer in the address book.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PeerState {
    /// It is up.
    Live,
    /// It seems to be down, but may be running.
    Down,
    /// It announced its departure, so there is no point in contacting it.
    Left,
}

impl AddressBook {
    pub(crate) fn new(local_addr: SocketAddr, peers_max: usize) -> Self {
        Self {
            local_addr,
            seeds: Vec::new(),
            peers: BTreeMap::new(),
            peers_max,
            clock: 0,
        }
    }

    /// Replaces the seeds. The node's own address is left out.
    pub(crate) fn set_seeds(&mut self, seeds: &[SocketAddr]) {
        let seeds: BTreeSet<_> = seeds
            .iter()
            .filter(|&&seed| seed != self.local_addr)
            .collect();
        self.seeds = seeds.into_iter().copied().collect();
    }

    /// Records the address and state of a peer. Returns false, and records nothing, if a newer
    /// incarnation is on record.
    pub(crate) fn record(&mut self, run: &NodeRun, state: PeerState) -> bool {
        self.clock += 1;
        let known = self.peers.get(&run.node);
        if known.is_some_and(|known| known.run.incarnation > run.incarnation) {
            return false;
        }
        if known.is_some_and(|known| (&known.run, known.state) == (run, state)) {
            return true;
        }
        let is_new = known.is_none();
        while is_new && self.peers.len() >= self.peers_max {
            let others = self.peers.values().filter(|e| e.state != PeerState::Live);
            let Some(oldest) = others.min_by_key(|e| e.since) else {
                break;
            };
            let oldest = oldest.run.node.clone();
            self.peers.remove(&oldest);
        }
        let entry = Entry {
            run: run.clone(),
            state,
            since: self.clock,
        };
        self.peers.insert(run.node.clone(), entry);
        true
    }

    pub(crate) fn live(&self) -> impl Iterator<Item = &NodeRun> {
        let live = self.peers.values().filter(|e| e.state == PeerState::Live);
        live.map(|entry| &entry.run)
    }

    /// Returns up to `max` live peers, chosen at random.
    pub(crate) fn sample_live(&self, max: usize, rng: &mut impl Rng) -> Vec<NodeRun> {
        self.live().sample(rng, max).into_iter().cloned().collect()
    }

    /// Returns some seeds, unless a peer is live.
    pub(crate) fn seeds_if_alone(&self, rng: &mut impl Rng) -> Vec<SocketAddr> {
        match self.live().next() {
            Some(_) => Vec::new(),
            None => self.seeds.sample(rng, SEEDS_TRIED_MAX).copied().collect(),
        }
    }

    /// Returns a seed that is not live, a recently lost peer, and a peer that was lost earlier. The
    /// members of each group take turns, so that old addresses never delay the likely ones.
    pub(crate) fn rejoin_candidates(&self, turn: usize) -> Vec<Contact> {
        let is_live = |seed: &SocketAddr| self.live().any(|run| run.addr == *seed);
        let seeds: Vec<_> = self.seeds.iter().filter(|seed| !is_live(seed)).collect();
        let down = self.peers.values().filter(|e| e.state == PeerState::Down);
        let mut down: Vec<_> = down.collect();
        down.sort_unstable_by_key(|entry| Reverse(entry.since));
        let (recent, old) = down.split_at(RECENT_MAX.min(down.len()));
        let seed = in_turn(&seeds, turn).map(|seed| Contact::Address(*seed));
        let peers = [recent, old]
            .into_iter()
            .filter_map(|group| in_turn(group, turn));
        let peers = peers.map(|entry| Contact::Peer(entry.run.clone()));
        seed.into_iter().chain(peers).collect()
    }
}

fn in_turn<T: Copy>(group: &[T], turn: usize) -> Option<T> {
    Some(group[turn.checked_rem(group.len())?])
}

/// The number of lost peers that count as recent.
const RECENT_MAX: usize = 4;
/// The number of seeds that a node without live peers tries in one round.
const SEEDS_TRIED_MAX: usize = 8;

#[cfg(test)]
mod tests {
    use super::*;

    /// Incarnation `incarnation` of node `n`, at an address of its own.
    fn run(n: u16, incarnation: u64) -> NodeRun {
        let node = NodeId::parse(&format!("n{n}")).unwrap();
        NodeRun::new(node, incarnation.into(), addr(n))
    }

    fn addr(n: u16) -> SocketAddr {
        ([10, 0, 0, 1], n).into()
    }

    fn live(book: &AddressBook) -> Vec<SocketAddr> {
        book.live().map(|run| run.addr).collect()
    }

    fn candidates(book: &AddressBook) -> BTreeSet<SocketAddr> {
        (0..200)
            .flat_map(|turn| book.rejoin_candidates(turn))
            .map(|contact| match contact {
                Contact::Peer(run) => run.addr,
                Contact::Address(addr) => addr,
            })
            .collect()
    }

    #[test]
    fn address_book_looks_only_for_seeds_and_nodes_that_are_down() {
        let mut book = AddressBook::new(addr(0), 10);
        book.set_seeds(&[addr(0), addr(1), addr(2), addr(1)]);
        assert_eq!(candidates(&book), [addr(1), addr(2)].into());
        assert!(book.record(&run(1, 7), PeerState::Live));
        assert!(book.record(&run(3, 7), PeerState::Down));
        assert!(book.record(&run(4, 7), PeerState::Left));
        assert_eq!(candidates(&book), [addr(2), addr(3)].into());
        assert_eq!(live(&book), [addr(1)]);
    }

    #[test]
    fn many_old_addresses_delay_neither_a_seed_nor_a_recently_lost_peer() {
        let mut book = AddressBook::new(addr(0), 1_024);
        book.set_seeds(&[addr(500)]);
        for n in (1..=150).rev() {
            book.record(&run(n, 1), PeerState::Down);
        }
        for first in 0..200 {
            assert!(book.rejoin_candidates(first).contains(&addr(500).into()));
            let mut tried =
                (first..first + RECENT_MAX).flat_map(|turn| book.rejoin_candidates(turn));
            assert!(tried.any(|contact| contact == run(1, 1).into()));
        }
        assert_eq!(candidates(&book).len(), 151);
    }

    #[test]
    fn an_older_incarnation_is_not_recorded() {
        let mut book = AddressBook::new(addr(0), 10);
        assert!(book.record(&run(1, 7), PeerState::Down));
        let elsewhere = |incarnation| NodeRun {
            addr: addr(3),
            ..run(1, incarnation)
        };
        assert!(!book.record(&elsewhere(6), PeerState::Live));
        assert!(book.record(&elsewhere(8), PeerState::Live));
        assert_eq!(live(&book), [addr(3)]);
    }

    #[test]
    fn full_address_book_forgets_the_node_that_is_down_longest() {
        let mut book = AddressBook::new(addr(0), 3);
        for (n, state) in [
            (1, PeerState::Live),
            (2, PeerState::Down),
            (3, PeerState::Live),
        ] {
            book.record(&run(n, 1), state);
        }
        book.record(&run(3, 1), PeerState::Down);
        book.record(&run(4, 1), PeerState::Down);
        assert_eq!(candidates(&book), [addr(3), addr(4)].into());
        book.record(&run(3, 1), PeerState::Live);
        book.record(&run(4, 1), PeerState::Live);
        assert_eq!(live(&book), [addr(1), addr(3), addr(4)]);
    }

    #[test]
    fn full_address_book_still_records_live_nodes() {
        let mut book = AddressBook::new(addr(0), 3);
        for n in 1..=5 {
            // A node is down until it has a link.
            book.record(&run(n, 1), PeerState::Down);
            book.record(&run(n, 1), PeerState::Live);
        }
        assert_eq!(book.live().count(), 5);
        for n in 1..=5 {
            book.record(&run(n, 1), PeerState::Down);
        }
        book.record(&run(6, 1), PeerState::Down);
        assert_eq!(candidates(&book), [addr(4), addr(5), addr(6)].into());
    }
}
