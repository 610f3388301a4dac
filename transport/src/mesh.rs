//! The decisions of one node about its links: which connections become links, which peers and
//! addresses need one, and where gossip goes.
//!
//! A peer that is *kept* has a link, or the node dials it. Gossip for an address goes over the link
//! of the peer that is reached there, or waits for a dial. The [`Pair`] chooses which connection
//! between two nodes is their link.
//!
//! The mesh is a state machine without I/O, clock, lock or randomness. Its inputs report events.
//! Some return an answer, and all may leave [`Effect`]s. The caller must perform these in order
//! before the next input. `C` stands for a connection. An effect names only connections that were
//! introduced with [`offer`](Mesh::offer), [`answer`](Mesh::answer) or [`answered`](Mesh::answered)
//! and have not [`ended`](Mesh::ended).

pub(crate) mod effect;
mod errand;
pub(crate) mod pair;
mod peer_record;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;

use bytes::Bytes;
use tidings_identity::{Incarnation, NodeId, NodeRun};

use crate::wire::control::Hello;
use crate::{CloseCode, Gossiped, LinkNumber};
use errand::{Errand, MESSAGES_MAX};
use pair::Pair;
use peer_record::{DesiredPeer, Numbering, PeerRecord, peer_record};

pub(crate) use effect::Effect;
pub(crate) use errand::{Sought, Target};

/// The peers and links of one node.
#[derive(Debug)]
pub(crate) struct Mesh<C> {
    numbering: Numbering,
    /// The addresses that this node advertises and listens on.
    local_addrs: BTreeSet<SocketAddr>,
    /// A record stays until its peer has left, so that link numbers continue when the peer comes back.
    peers: BTreeMap<NodeId, PeerRecord<C>>,
    /// The peers whose links lead to an address.
    routes: BTreeMap<SocketAddr, AddressOwner>,
    /// Up to [`DIALS_MAX`]. Gossip for a further target is refused.
    errands: BTreeMap<Target, Errand>,
    /// The node wants no new links.
    draining: bool,
    effects: Vec<Effect<C>>,
}

/// The peer to which an address leads.
#[derive(Debug)]
struct AddressOwner {
    peer: NodeId,
    /// Whether the peer has answered at the address. Otherwise it only claims the address.
    is_confirmed: bool,
}

impl<C: Copy + Eq> Mesh<C> {
    /// Creates the mesh of `run`, which is also reached at `local`.
    pub(crate) fn new(run: &NodeRun, local: SocketAddr) -> Self {
        Self {
            numbering: Numbering {
                node: run.node.clone(),
                incarnation: run.incarnation,
                dropped: LinkNumber::default(),
            },
            local_addrs: [run.addr, local].into(),
            peers: BTreeMap::new(),
            routes: BTreeMap::new(),
            errands: BTreeMap::new(),
            draining: false,
            effects: Vec::new(),
        }
    }

    /// Returns the effects that have accumulated since the last call.
    pub(crate) fn effects(&mut self) -> Vec<Effect<C>> {
        std::mem::take(&mut self.effects)
    }

    /// Returns the peers that are kept or have a link, each with the connection that is its link.
    pub(crate) fn peers(&self) -> impl Iterator<Item = (&NodeId, Option<C>)> {
        let peers = self.peers.iter();
        let peers = peers.filter(|(_, record)| record.is_present());
        peers.map(|(peer, record)| (peer, record.link()))
    }

    /// Returns whether a peer is kept or has a link.
    pub(crate) fn has(&self, peer: &NodeId) -> bool {
        self.peers.get(peer).is_some_and(PeerRecord::is_present)
    }

    /// Returns the connection that is the link to a peer.
    pub(crate) fn link(&self, peer: &NodeId) -> Option<C> {
        self.peers.get(peer)?.link()
    }

    pub(crate) fn is_local(&self, addr: SocketAddr) -> bool {
        self.local_addrs.contains(&addr)
    }

    /// Returns the address of a kept peer.
    pub(crate) fn kept_at(&self, peer: &NodeId) -> Option<SocketAddr> {
        Some(self.peers.get(peer)?.desired?.addr)
    }

    /// Returns where to look for a target that is kept or has gossip waiting, unless a connection to it
    /// is its link or is becoming it.
    pub(crate) fn sought(&self, target: &Target) -> Option<Sought> {
        let record = target.peer().and_then(|peer| self.peers.get(peer));
        if self.draining || record.is_some_and(|record| record.pair.slot().is_some()) {
            return None;
        }
        let kept = record
            .and_then(|record| record.desired)
            .map(|desired| Sought {
                addr: desired.addr,
                incarnation: Some(desired.incarnation),
                dials_addr: !self.is_local(desired.addr),
            });
        let errand = self.errands.get(target).map(|errand| errand.sought);
        errand
            .into_iter()
            .chain(kept)
            .max_by_key(|sought| sought.incarnation)
    }

    /// Closes this link to a peer, because a connection on a better path is about to be offered.
    pub(crate) fn replace(&mut self, peer: &NodeId, link: C) {
        if let Some(record) = self.peers.get_mut(peer)
            && record.link() == Some(link)
        {
            self.effects.extend(record.evict(CloseCode::Replaced));
        }
    }

    /// Keeps a link to this incarnation of a peer, because membership calls it live.
    pub(crate) fn keep(&mut self, run: &NodeRun) {
        let (peer, incarnation, addr) = (&run.node, run.incarnation, run.addr);
        if *peer == self.numbering.node {
            return;
        }
        let record = peer_record(&mut self.peers, &self.numbering, peer);
        if record.desired_run() > Some(incarnation) {
            return;
        }
        if record.pair.go_back_to(incarnation) {
            self.effects.push(Effect::RenumberLinks(peer.clone()));
        }
        record.desired = Some(DesiredPeer { incarnation, addr });
        self.effects.push(Effect::ReviveLanes(peer.clone()));
        let held = record.pair.slot().and_then(|slot| slot.incarnation);
        if held.is_some_and(|held| held < incarnation) {
            self.effects.extend(record.evict(CloseCode::Stale));
        }
        // Membership may lag behind a link that already leads to a later incarnation.
        if record.incarnation < Some(incarnation) {
            self.effects.extend(record.expect_run(peer, incarnation));
        }
        if let Some(link) = record.link() {
            self.claim_address(addr, peer, link);
        }
        self.review(peer);
    }

    /// Closes the link to a peer if membership calls this incarnation dead, and drops its frames.
    /// The link to a later incarnation stays, because a node may be back before its death is known.
    pub(crate) fn forget(&mut self, peer: &NodeId, incarnation: Incarnation) {
        self.release(peer, incarnation, false);
        self.close_link(peer, incarnation, CloseCode::Forgotten);
    }

    /// Closes the link to a peer if membership calls this incarnation down, because a new link may
    /// work where the old one does not. The peer stays kept, and its frames stay queued.
    pub(crate) fn hold(&mut self, peer: &NodeId, incarnation: Incarnation) {
        self.close_link(peer, incarnation, CloseCode::Silent);
    }

    /// Closes the link to a peer, unless it leads to a later incarnation than this one. A handshake
    /// goes on: it ends by itself if the peer is dead, and otherwise brings the peer back.
    fn close_link(&mut self, peer: &NodeId, incarnation: Incarnation, code: CloseCode) {
        if let Some(record) = self.peers.get_mut(peer)
            && let Some(slot) = record.pair.slot()
            && slot.up
            && slot.incarnation <= Some(incarnation)
        {
            self.effects.extend(record.evict(code));
        }
    }

    /// Drops the frames for an incarnation of a peer that is leaving. The peer closes the link
    /// itself when it has sent everything.
    pub(crate) fn departed(&mut self, peer: &NodeId, incarnation: Incarnation) {
        self.release(peer, incarnation, true);
    }

    /// Returns the incarnation of a peer that was kept or linked last.
    pub(crate) fn last_run(&self, peer: &NodeId) -> Option<Incarnation> {
        self.peers.get(peer)?.incarnation
    }

    /// Returns whether a peer is neither kept nor has any connection.
    pub(crate) fn is_idle(&self, peer: &NodeId) -> bool {
        let record = self.peers.get(peer);
        record.is_none_or(|record| !record.is_present() && record.pair.slot().is_none())
    }

    /// Drops the record of an [idle](Self::is_idle) peer that has left.
    pub(crate) fn remove(&mut self, peer: &NodeId) {
        debug_assert!(self.is_idle(peer));
        let record = self.peers.remove(peer);
        if let Some(record) = record.filter(|_| self.numbering.node < *peer) {
            self.numbering.dropped = self.numbering.dropped.max(record.pair.latest);
        }
    }

    /// Closes the connection to an incarnation of a peer that broke the protocol.
    pub(crate) fn violated(&mut self, peer: &NodeId, incarnation: Incarnation) {
        if let Some(record) = self.peers.get_mut(peer)
            && let Some(slot) = record.pair.slot()
            // A later incarnation has done nothing wrong. The incarnation behind an unanswered dial
            // is still unknown, so that connection is closed as well.
            && slot.incarnation.is_none_or(|held| held <= incarnation)
        {
            self.effects.extend(record.evict(CloseCode::Violation));
        }
    }

    /// Stops keeping this incarnation of a peer and earlier ones, and drops their frames.
    pub(crate) fn release(&mut self, peer: &NodeId, incarnation: Incarnation, has_left: bool) {
        let record = self.peers.get_mut(peer);
        let run = record.as_ref().and_then(|record| record.incarnation);
        let is_over = |desired: &mut DesiredPeer| desired.incarnation <= incarnation;
        if record
            .and_then(|record| record.desired.take_if(is_over))
            .is_some()
        {
            self.review(peer);
        }
        let peer = peer.clone();
        if run.is_none_or(|run| run <= incarnation) {
            let left = has_left.then(|| run.unwrap_or_default());
            self.effects.push(Effect::ShutLanes { peer, left });
        } else {
            // The lanes serve a later incarnation already, and may never have carried this one.
            let left = has_left.then_some(incarnation);
            self.effects.push(Effect::CheckEnd { peer, left });
        }
    }

    /// Stops dialling, and accepts no new links.
    pub(crate) fn drain(&mut self) {
        self.draining = true;
        for errand in std::mem::take(&mut self.errands).into_values() {
            self.count_lost_gossip(errand.messages.len());
        }
    }

    /// Returns the link over which gossip for `addr` goes.
    pub(crate) fn link_to(&self, addr: SocketAddr) -> Option<C> {
        self.peers.get(&self.routes.get(&addr)?.peer)?.link()
    }

    /// Asks for a link to a `peer`, or without one to any node at `addr`, for a message that waits until
    /// there is one.
    pub(crate) fn wait_for_dial(
        &mut self,
        peer: Option<&NodeRun>,
        addr: SocketAddr,
        message: Bytes,
    ) -> Gossiped {
        let errand = self.errand(peer, addr, self.link_to(addr).is_none());
        let Some(errand) = errand.filter(|errand| errand.sought.dials_addr) else {
            return Gossiped::Dropped;
        };
        errand.messages.push_back(message);
        if errand.messages.len() > MESSAGES_MAX {
            errand.messages.pop_front();
            self.count_lost_gossip(1);
        }
        Gossiped::Waiting
    }

    /// Returns the latest known incarnation of a peer.
    pub(crate) fn latest_run(&self, peer: &NodeId) -> Option<Incarnation> {
        let record = self.peers.get(peer)?;
        record.desired_run().max(Some(record.pair.latest_run()))
    }

    /// Returns the number for this node's Hello on a connection that it dialled, or `None` if the
    /// pair needs no further link.
    pub(crate) fn offer(&mut self, peer: &NodeId, connection: C) -> Option<LinkNumber> {
        if self.draining {
            return None;
        }
        let record = peer_record(&mut self.peers, &self.numbering, peer);
        self.effects
            .push(Effect::Review(Target::Peer(peer.clone())));
        record.pair.offer(connection)
    }

    /// Handles the peer's Hello on a connection that the peer dialled. On success this node
    /// answers with its own Hello, which carries the returned number.
    pub(crate) fn answer(
        &mut self,
        peer: &NodeId,
        hello: &Hello,
        connection: C,
    ) -> Result<LinkNumber, CloseCode> {
        self.choose(peer, hello, |pair| pair.answer(hello, connection))
    }

    /// Handles the peer's Hello on a connection that this node dialled. On success this node
    /// answers with Ready.
    pub(crate) fn answered(
        &mut self,
        peer: &NodeId,
        hello: &Hello,
        connection: C,
    ) -> Result<LinkNumber, CloseCode> {
        self.choose(peer, hello, |pair| pair.answered(hello, connection))
    }

    /// Makes a connection the link to a peer, after both sides have agreed on it. The node may have
    /// `dialled` the peer at another address than the `advertised` one. Returns false if the
    /// connection has been replaced in the meantime.
    pub(crate) fn up(
        &mut self,
        peer: &NodeId,
        connection: C,
        advertised: SocketAddr,
        dialled: Option<SocketAddr>,
    ) -> bool {
        let Some(record) = self.peers.get_mut(peer) else {
            return false;
        };
        let Some(incarnation) = record.pair.ready(connection) else {
            return false;
        };
        self.effects.push(Effect::ReviveLanes(peer.clone()));
        self.effects.extend(record.expect_run(peer, incarnation));
        // Membership may know the peer at another address than the one in its Hello.
        let desired = record.desired.map(|desired| desired.addr);
        self.routes.retain(|_, to| to.peer != *peer);
        self.deliver(Target::Peer(peer.clone()), connection);
        if let Some(addr) = dialled {
            self.add_route(addr, peer, connection, true);
        }
        for addr in desired.into_iter().chain([advertised]) {
            self.claim_address(addr, peer, connection);
        }
        true
    }

    /// Handles the end of a connection to a peer, whether it was the link or not.
    pub(crate) fn ended(&mut self, peer: &NodeId, connection: C) {
        let Some(record) = self.peers.get_mut(peer) else {
            return;
        };
        record.pair.release(connection);
        if record.link().is_none() {
            self.routes.retain(|_, to| to.peer != *peer);
        }
        if record.desired.is_none() && record.pair.slot().is_none() {
            self.effects.push(Effect::DropFrames(peer.clone()));
        }
        self.review(peer);
    }

    /// Handles a dial of `addr` that has led to a peer, which may have had a link already.
    pub(crate) fn found(&mut self, target: &Target, addr: SocketAddr, peer: &NodeId) {
        if let Some(link) = self.link(peer) {
            self.add_route(addr, peer, link, true);
            // A node that has taken over a lost peer's address may be the only way back to the cluster.
            self.end_dial(target, addr, Some(link));
        }
    }

    /// Sends the gossip that has waited for the dial of `addr` over a link, or drops it.
    pub(crate) fn end_dial(&mut self, target: &Target, addr: SocketAddr, link: Option<C>) {
        if let Some(errand) = self
            .errands
            .get_mut(target)
            .filter(|errand| errand.sought.addr == addr)
        {
            errand.sought.dials_addr = false;
            let messages = std::mem::take(&mut errand.messages);
            match link {
                Some(link) => self.send(messages, link),
                None => self.count_lost_gossip(messages.len()),
            }
            self.end_errand_if_done(target);
        }
    }

    /// Records whether the search for a target has leads left to try.
    pub(crate) fn searched(&mut self, target: &Target, has_leads: bool) {
        if let Some(errand) = self.errands.get_mut(target) {
            errand.needs_search = has_leads;
            self.end_errand_if_done(target);
        }
    }

    fn choose(
        &mut self,
        peer: &NodeId,
        hello: &Hello,
        choose: impl FnOnce(&mut Pair<C>) -> Result<Option<C>, CloseCode>,
    ) -> Result<LinkNumber, CloseCode> {
        if self.draining {
            return Err(CloseCode::Shutdown);
        }
        let record = peer_record(&mut self.peers, &self.numbering, peer);
        if record.desired_run() > Some(hello.incarnation) {
            return Err(CloseCode::Stale);
        }
        if let Some(replaced) = choose(&mut record.pair)? {
            self.effects
                .push(Effect::Close(replaced, CloseCode::Replaced));
        }
        self.effects
            .push(Effect::Review(Target::Peer(peer.clone())));
        Ok(record.pair.latest)
    }

    /// Handles a peer's claim that it is reached at `addr`. If two peers with links claim the same
    /// address, gossip for it goes to neither until one has answered there.
    fn claim_address(&mut self, addr: SocketAddr, peer: &NodeId, connection: C) {
        match self.routes.get(&addr) {
            Some(to) if to.peer == *peer || to.is_confirmed => {}
            Some(_) => {
                self.routes.remove(&addr);
                self.errand(None, addr, true);
            }
            None => self.add_route(addr, peer, connection, false),
        }
    }

    /// Sends gossip for `addr` over this link from now on, and also the messages that
    /// wait for a dial. `is_confirmed` says whether the peer has answered at the address.
    fn add_route(&mut self, addr: SocketAddr, peer: &NodeId, connection: C, is_confirmed: bool) {
        let peer = peer.clone();
        self.routes
            .insert(addr, AddressOwner { peer, is_confirmed });
        self.deliver(Target::Address(addr), connection);
    }

    fn deliver(&mut self, target: Target, link: C) {
        if let Some(errand) = self.errands.remove(&target) {
            self.send(errand.messages, link);
        }
        self.effects.push(Effect::Review(target));
    }

    fn send(&mut self, messages: VecDeque<Bytes>, link: C) {
        let messages = messages.into_iter();
        self.effects
            .extend(messages.map(|message| Effect::Gossip(link, message)));
    }

    /// Begins or renews an errand. `is_vacant` says that no other peer is linked at the address.
    fn errand(
        &mut self,
        peer: Option<&NodeRun>,
        addr: SocketAddr,
        is_vacant: bool,
    ) -> Option<&mut Errand> {
        let target = peer.map_or(Target::Address(addr), |run| Target::Peer(run.node.clone()));
        let sought = Sought {
            addr,
            incarnation: peer.map(|run| run.incarnation),
            dials_addr: is_vacant && !self.is_local(addr),
        };
        if self.draining || !(sought.dials_addr || peer.is_some()) {
            return None;
        }
        let earlier = self.errands.remove(&target);
        if self.errands.len() >= DIALS_MAX {
            self.effects.push(Effect::TooManyDials(addr));
            return None;
        }
        self.effects.push(Effect::Review(target.clone()));
        Some(self.errands.entry(target).or_insert(Errand {
            sought,
            needs_search: peer.is_some(),
            messages: earlier.map(|errand| errand.messages).unwrap_or_default(),
        }))
    }

    fn end_errand_if_done(&mut self, target: &Target) {
        if let Some(errand) = self.errands.get(target)
            && !(errand.sought.dials_addr || errand.needs_search)
        {
            self.count_lost_gossip(errand.messages.len());
            self.errands.remove(target);
        }
        self.effects.push(Effect::Review(target.clone()));
    }

    fn review(&mut self, peer: &NodeId) {
        self.effects
            .push(Effect::Review(Target::Peer(peer.clone())));
    }

    fn count_lost_gossip(&mut self, messages: usize) {
        if messages > 0 {
            self.effects.push(Effect::GossipLost(messages as u64));
        }
    }
}

/// The number of targets for which gossip may wait at a time.
pub(crate) const DIALS_MAX: usize = 1024;

#[cfg(test)]
mod tests;
