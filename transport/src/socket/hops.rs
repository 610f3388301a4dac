use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use tidings_identity::NodeId;
use tokio::time::Instant;

use super::allowance::Allowance;
use crate::wire::relay::Token;

/// The links that can carry relayed packets, and the limits on relaying.
///
/// Only the links themselves add addresses here. So a relay serves only nodes that have proven their
/// membership, and sends only to them.
#[derive(Debug)]
pub(crate) struct Hops {
    /// A peer keeps its number, so a relayed path survives when one of its two links is replaced.
    numbers: BTreeMap<NodeId, u32>,
    peers: BTreeMap<u32, Neighbour>,
    /// No number is used again, because other nodes may still relay packets to it.
    next_number: u32,
    tokens: BTreeMap<Token, u32>,
    /// `None` if this node relays nothing.
    budget: Option<Allowance>,
}

/// A link that is not relayed itself, and so can be one half of a relayed path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Hop {
    pub(crate) token: Token,
    /// The address of the peer or of its tunnel.
    pub(crate) remote: SocketAddr,
    /// The address at which the peer's packets arrive, if the node has several.
    pub(crate) local_ip: Option<IpAddr>,
}

#[derive(Debug)]
struct Neighbour {
    name: NodeId,
    hop: Option<Hop>,
    /// A further limit on packets for this peer, and its end.
    share: Option<(Allowance, Instant)>,
}

impl Hops {
    pub(super) fn new(rate: u64) -> Self {
        Self {
            numbers: BTreeMap::new(),
            peers: BTreeMap::new(),
            next_number: 0,
            tokens: BTreeMap::new(),
            budget: (rate > 0).then(|| Allowance::new(rate)),
        }
    }

    /// Adds the link to a peer, in place of an earlier one.
    pub(crate) fn add(&mut self, name: &NodeId, hop: Hop) {
        let number = *self.numbers.entry(name.clone()).or_insert_with(|| {
            let next = self.next_number.wrapping_add(1);
            std::mem::replace(&mut self.next_number, next)
        });
        let peer = self.peers.entry(number).or_insert_with(|| Neighbour {
            name: name.clone(),
            hop: None,
            share: None,
        });
        if let Some(earlier) = peer.hop.replace(hop) {
            self.tokens.remove(&earlier.token);
        }
        self.tokens.insert(hop.token, number);
    }

    pub(crate) fn remove(&mut self, hop: &Hop) {
        let number = self.tokens.remove(&hop.token);
        if let Some(peer) = number.and_then(|number| self.peers.get_mut(&number)) {
            peer.hop = None;
        }
    }

    /// Drops the number of a peer that has no link.
    pub(crate) fn forget(&mut self, name: &NodeId) {
        if let Some(number) = self.numbers.remove(name) {
            self.peers.remove(&number);
        }
    }

    pub(crate) fn number(&self, name: &NodeId) -> Option<u32> {
        self.numbers.get(name).copied()
    }

    /// Gives way to this node's own frames, which wait for a peer that takes `rate` bytes a second of
    /// them. For a while, relayed packets for that peer get only a fraction of that rate.
    pub(crate) fn give_way(&mut self, name: &NodeId, rate: u64, now: Instant) {
        let Some(peer) = self
            .number(name)
            .and_then(|number| self.peers.get_mut(&number))
        else {
            return;
        };
        let rate = (rate / OWN_PER_RELAYED).max(SHARE_MIN);
        let (allowance, until) = peer.share.get_or_insert((Allowance::new(rate), now));
        allowance.set_rate(rate, now);
        *until = now + SHARE_DURATION;
    }

    pub(super) fn hop(&self, number: u32) -> Option<Hop> {
        self.peers.get(&number)?.hop
    }

    pub(super) fn by_number(&self, number: u32) -> Option<(NodeId, Option<Hop>)> {
        let peer = self.peers.get(&number)?;
        Some((peer.name.clone(), peer.hop))
    }

    /// Returns the number of the peer whose link has this token and address.
    pub(super) fn authenticate(&self, token: Token, from: SocketAddr) -> Option<u32> {
        let number = *self.tokens.get(&token)?;
        (self.hop(number)?.remote == from).then_some(number)
    }

    /// Returns the link to a peer, if the limits allow these bytes to be relayed to it.
    pub(super) fn admit(&mut self, number: u32, bytes: usize, now: Instant) -> Option<Hop> {
        let peer = self.peers.get_mut(&number)?;
        let hop = peer.hop?;
        let budget = self.budget.as_mut()?;
        peer.share.take_if(|(_, until)| *until <= now);
        let fits_share = peer
            .share
            .as_mut()
            .is_none_or(|(share, _)| share.take(bytes, now));
        (fits_share && budget.take(bytes, now)).then_some(hop)
    }
}

const OWN_PER_RELAYED: u64 = 4;
/// Bytes a second that keep relayed links alive, however slow the peer is.
const SHARE_MIN: u64 = 32_000;
const SHARE_DURATION: Duration = Duration::from_secs(1);
