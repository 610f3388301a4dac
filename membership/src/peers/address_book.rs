//! The addresses that a node dials to find the rest of the cluster.
//!
//! Gossip forgets a dead node after a grace period. Two sides of a longer partition have forgotten
//! each other. If all seeds are on one side, neither side would try again. So each node remembers
//! every peer it has met and regularly tries some that are not live.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use rand::Rng;
use rand::seq::IteratorRandom;
use tidings_identity::{NodeId, NodeRun};

use crate::contact::Contact;

/// The seeds and a bounded number of known peers
/// ([`Config::address_book_max`](crate::Config::address_book_max)). A full book forgets the peers
/// that have left first, so that short-lived nodes do not displace the other side of a partition, and then
/// those that have been down for longest. It never forgets a live peer, because those get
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
    /// Its certificate is revoked, so it would get no link. Only the address book has this state.
    Revoked,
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

    /// Whether the book shows that an incarnation has ended: it has left, or a later one is on record.
    pub(crate) fn has_ended(&self, run: &NodeRun) -> bool {
        self.peers.get(&run.node).is_some_and(|known| {
            known.run.incarnation > run.incarnation
                || (&known.run, known.state) == (run, PeerState::Left)
        })
    }

    /// Records the address and state of a peer.
    pub(crate) fn record(&mut self, run: &NodeRun, state: PeerState) {
        self.clock += 1;
        let known = self.peers.get(&run.node);
        if known.is_some_and(|known| (&known.run, known.state) == (run, state)) {
            return;
        }
        let is_new = known.is_none();
        while is_new && self.peers.len() >= self.peers_max {
            let others = self.peers.values().filter(|e| e.state != PeerState::Live);
            let Some(oldest) = others.min_by_key(|e| (e.state != PeerState::Left, e.since)) else {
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
    }

    pub(crate) fn remove(&mut self, name: &NodeId) {
        self.peers.remove(name);
    }

    /// Marks the selected peers as revoked, if they are down.
    pub(crate) fn revoke(&mut self, is_revoked: impl Fn(&NodeId) -> bool) {
        let down = self
            .peers
            .values_mut()
            .filter(|e| e.state == PeerState::Down);
        for entry in down.filter(|entry| is_revoked(&entry.run.node)) {
            entry.state = PeerState::Revoked;
        }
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
            None => self
                .seeds_unless(PeerState::Revoked)
                .sample(rng, SEEDS_TRIED_MAX),
        }
    }

    /// Returns a seed that is not live, a recently lost peer, and a peer that was lost earlier. The
    /// members of each group take turns, so that old addresses never delay the likely ones.
    pub(crate) fn rejoin_candidates(&self, turn: usize) -> Vec<Contact> {
        let mut seeds: Vec<_> = self.seeds_unless(PeerState::Live).collect();
        // Another node may take over the address of a revoked seed, and know no seeds itself.
        if !turn.is_multiple_of(REVOKED_SEED_TURNS) {
            let others: Vec<_> = self.seeds_unless(PeerState::Revoked).collect();
            seeds.retain(|seed| others.binary_search(seed).is_ok());
        }
        let down = self.peers.values().filter(|e| e.state == PeerState::Down);
        let mut down: Vec<_> = down.collect();
        down.sort_unstable_by_key(|entry| Reverse(entry.since));
        let (recent, old) = down.split_at(RECENT_MAX.min(down.len()));
        let seed = in_turn(&seeds, turn).map(Contact::Address);
        let peers = [recent, old]
            .into_iter()
            .filter_map(|group| in_turn(group, turn));
        let peers = peers.map(|entry| Contact::Peer(entry.run.clone()));
        seed.into_iter().chain(peers).collect()
    }

    /// Returns the seeds, sorted, except those at which a peer in this state was seen last.
    fn seeds_unless(&self, state: PeerState) -> impl Iterator<Item = SocketAddr> {
        let mut last: BTreeMap<_, Option<&Entry>> =
            self.seeds.iter().map(|seed| (*seed, None)).collect();
        for entry in self.peers.values() {
            if let Some(last) = last.get_mut(&entry.run.addr) {
                let rank = |entry: &Entry| (entry.state == PeerState::Live, entry.since);
                *last = last.filter(|last| rank(last) > rank(entry)).or(Some(entry));
            }
        }
        let others = last
            .into_iter()
            .filter(move |(_, last)| last.is_none_or(|last| last.state != state));
        others.map(|(seed, _)| seed)
    }
}

fn in_turn<T: Copy>(group: &[T], turn: usize) -> Option<T> {
    Some(group[turn.checked_rem(group.len())?])
}

/// The number of lost peers that count as recent.
const RECENT_MAX: usize = 4;
/// A seed whose node is revoked has a chance in one of this many turns.
const REVOKED_SEED_TURNS: usize = 307;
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
        book.record(&run(1, 7), PeerState::Live);
        book.record(&run(3, 7), PeerState::Down);
        book.record(&run(4, 7), PeerState::Left);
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
    fn revoked_node_is_not_looked_for_and_rarely_as_a_seed() {
        let mut book = AddressBook::new(addr(0), 10);
        book.set_seeds(&[addr(1)]);
        (1..=3).for_each(|n| book.record(&run(n, 1), PeerState::Down));
        book.revoke(|name| name.as_str() != "n3");
        let tried = (1..=600).flat_map(|turn| book.rejoin_candidates(turn));
        let tried: Vec<_> = tried.filter(|it| *it != run(3, 1).into()).collect();
        assert_eq!(tried, [addr(1).into()]);
        assert_eq!(book.seeds_if_alone(&mut rand::rng()), []);
    }

    #[test]
    fn nodes_that_have_left_do_not_displace_the_other_side_of_a_partition() {
        let mut book = AddressBook::new(addr(0), 3);
        book.record(&run(1, 1), PeerState::Down);
        for n in 2..100 {
            book.record(&run(n, 1), PeerState::Down);
            book.record(&run(n, 1), PeerState::Left);
        }
        assert_eq!(candidates(&book), [addr(1)].into());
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
