//! The decisions of one node about its links: which connections become links, which addresses to
//! dial and for how long, and where gossip goes.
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

mod dial;
pub(crate) mod effect;
pub(crate) mod pair;
mod peer_record;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use bytes::Bytes;
use tidings_identity::{Incarnation, NodeId, NodeRun};

use crate::wire::control::Hello;
use crate::{CloseCode, Gossiped, LinkNumber};
use dial::Dial;
use pair::Pair;
use peer_record::{DesiredPeer, PeerRecord, peer_record};

pub(crate) use dial::{DialOutcome, DialStep, Target};
pub(crate) use effect::Effect;

/// The peers and links of one node.
#[derive(Debug)]
pub(crate) struct Mesh<C> {
    node: NodeId,
    incarnation: Incarnation,
    /// The addresses that this node advertises and listens on.
    local_addrs: BTreeSet<SocketAddr>,
    /// Never removed, so that link numbers continue when a peer comes back.
    peers: BTreeMap<NodeId, PeerRecord<C>>,
    /// The peers whose links lead to an address.
    routes: BTreeMap<SocketAddr, AddressOwner>,
    /// The addresses that are being dialled, up to [`DIALS_MAX`]. Gossip for a further one is
    /// refused, and a kept peer waits until membership reports it again.
    dials: BTreeMap<SocketAddr, Dial>,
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
            node: run.node.clone(),
            incarnation: run.incarnation,
            local_addrs: [run.addr, local].into(),
            peers: BTreeMap::new(),
            routes: BTreeMap::new(),
            dials: BTreeMap::new(),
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

    /// Returns the address of a kept peer.
    pub(crate) fn kept_at(&self, peer: &NodeId) -> Option<SocketAddr> {
        Some(self.peers.get(peer)?.desired?.addr)
    }

    /// Returns whether a connection to a peer is its link, or is becoming it.
    pub(crate) fn is_connecting(&self, peer: &NodeId) -> bool {
        self.peers
            .get(peer)
            .is_some_and(|record| record.pair.slot().is_some())
    }

    /// Returns whether an address is being dialled, and has not failed yet.
    pub(crate) fn is_first_dial(&self, addr: SocketAddr) -> bool {
        self.dials.get(&addr).is_some_and(|dial| dial.failures == 0)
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
        if *peer == self.node {
            return;
        }
        let record = peer_record(&mut self.peers, &self.node, self.incarnation, peer);
        if record.desired_run() > Some(incarnation) {
            return;
        }
        if record.pair.go_back_to(incarnation) {
            self.effects.push(Effect::RenumberLinks(peer.clone()));
        }
        let is_elsewhere = self.local_addrs.contains(&addr)
            || record.desired.is_some_and(|desired| {
                desired.is_elsewhere && (desired.incarnation, desired.addr) == (incarnation, addr)
            });
        let before = record.desired.replace(DesiredPeer {
            incarnation,
            addr,
            is_elsewhere,
        });
        self.effects.push(Effect::ReviveLanes(peer.clone()));
        let held = record.pair.slot().and_then(|slot| slot.incarnation);
        if held.is_some_and(|held| held < incarnation) {
            self.effects.extend(record.evict(CloseCode::Stale));
        }
        // Membership may lag behind a link that already leads to a later incarnation.
        if record.incarnation < Some(incarnation) {
            self.effects.extend(record.expect_run(peer, incarnation));
        }
        let link = record.link();
        if let Some(before) = before.filter(|before| before.addr != addr) {
            self.wake_dial(before.addr);
        }
        if let Some(link) = link {
            self.claim_address(addr, peer, link);
        }
        self.dial_if_missing(peer, false);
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
        if let Some(desired) = record.and_then(|record| record.desired.take_if(is_over)) {
            self.wake_dial(desired.addr);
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
        for dial in std::mem::take(&mut self.dials).into_values() {
            self.count_lost_gossip(dial.waiting());
        }
    }

    /// Returns the link over which gossip for `addr` goes.
    pub(crate) fn link_to(&self, addr: SocketAddr) -> Option<C> {
        self.peers.get(&self.routes.get(&addr)?.peer)?.link()
    }

    /// Dials an address to which no link leads, for a message that waits until one does.
    pub(crate) fn wait_for_dial(&mut self, to: SocketAddr, message: Bytes) -> Gossiped {
        if self.local_addrs.contains(&to) {
            return Gossiped::Dropped;
        }
        let Some(dial) = self.dial(to, false) else {
            return Gossiped::Dropped;
        };
        let lost = dial.wait(message);
        self.count_lost_gossip(lost);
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
        let record = peer_record(&mut self.peers, &self.node, self.incarnation, peer);
        record.pair.offer(connection)
    }

    /// Takes in the peer's Hello on a connection that the peer dialled. On success this node
    /// answers with its own Hello, which carries the returned number.
    pub(crate) fn answer(
        &mut self,
        peer: &NodeId,
        hello: &Hello,
        connection: C,
    ) -> Result<LinkNumber, CloseCode> {
        self.choose(peer, hello, |pair| pair.answer(hello, connection))
    }

    /// Takes in the peer's Hello on a connection that this node dialled. On success this node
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
        self.dial_if_missing(peer, true);
    }

    /// Returns the next step for an address from [`Effect::StartDial`]. The caller asks until the
    /// answer is [`DialStep::End`].
    pub(crate) fn next_dial(&mut self, addr: SocketAddr) -> DialStep {
        let target = self.target(addr);
        let Some(dial) = self.dials.get_mut(&addr) else {
            return DialStep::End;
        };
        let step = dial.next(target);
        if step == DialStep::End
            && let Some(dial) = self.dials.remove(&addr)
        {
            self.count_lost_gossip(dial.waiting());
        }
        step
    }

    /// Handles the end of an attempt to dial `addr`.
    pub(crate) fn dial_ended(&mut self, addr: SocketAddr, outcome: DialOutcome) {
        let failed = match outcome {
            DialOutcome::Up => false,
            DialOutcome::Superseded(peer) => {
                if let Some(link) = self.peers.get(&peer).and_then(PeerRecord::link) {
                    self.add_route(addr, &peer, link, true);
                }
                self.target(addr).is_some()
            }
            DialOutcome::Elsewhere(peer) => {
                let record = self.peers.get_mut(&peer);
                let desired = record.and_then(|record| record.desired.as_mut());
                if let Some(desired) = desired.filter(|desired| desired.addr == addr) {
                    desired.is_elsewhere = true;
                }
                true
            }
            DialOutcome::Failed => true,
        };
        if let Some(dial) = self.dials.get_mut(&addr) {
            let lost = dial.ended(failed);
            self.count_lost_gossip(lost);
        }
    }

    /// Records that nothing has needed `addr` for a while.
    pub(crate) fn lingered(&mut self, addr: SocketAddr) {
        if let Some(dial) = self.dials.get_mut(&addr) {
            dial.lingered = true;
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
        let record = peer_record(&mut self.peers, &self.node, self.incarnation, peer);
        if record.desired_run() > Some(hello.incarnation) {
            return Err(CloseCode::Stale);
        }
        if let Some(replaced) = choose(&mut record.pair)? {
            self.effects
                .push(Effect::Close(replaced, CloseCode::Replaced));
        }
        Ok(record.pair.latest)
    }

    /// Handles a peer's claim that it is reached at `addr`. If two peers with links claim the same
    /// address, gossip for it goes to neither until one has answered there.
    fn claim_address(&mut self, addr: SocketAddr, peer: &NodeId, connection: C) {
        match self.routes.get(&addr) {
            Some(to) if to.peer == *peer || to.is_confirmed => {}
            Some(_) => {
                self.routes.remove(&addr);
                if let Some(dial) = self.dial(addr, false) {
                    dial.probe = true;
                }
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
        if let Some(dial) = self.dials.get_mut(&addr) {
            let waiting = dial.take_waiting();
            let sent = waiting.map(|message| Effect::Gossip(connection, message));
            self.effects.extend(sent);
        }
    }

    /// Dials a kept peer that has neither a link nor a connection that may become one.
    fn dial_if_missing(&mut self, peer: &NodeId, backoff: bool) {
        if let Some(record) = self.peers.get(peer)
            && let (Some(desired), None) = (record.desired, record.pair.slot())
            && !desired.is_elsewhere
        {
            self.dial(desired.addr, backoff);
        }
    }

    /// Wakes the dial of `addr`, and returns it. Starts one if there is none, which begins with a
    /// wait if `backoff` is set.
    fn dial(&mut self, addr: SocketAddr, backoff: bool) -> Option<&mut Dial> {
        if self.draining {
            return None;
        }
        if !self.dials.contains_key(&addr) {
            if self.dials.len() >= DIALS_MAX {
                self.effects.push(Effect::TooManyDials(addr));
                return None;
            }
            self.effects.push(Effect::StartDial(addr));
            self.dials.insert(addr, Dial::new(backoff));
        }
        self.effects.push(Effect::WakeDial(addr));
        self.dials.get_mut(&addr)
    }

    /// Wakes the dial of an address at which a peer is no longer kept. Any node that answers there
    /// may get the gossip that waits.
    fn wake_dial(&mut self, addr: SocketAddr) {
        if self.dials.contains_key(&addr) {
            self.effects.push(Effect::WakeDial(addr));
        }
    }

    /// Returns the node to dial at `addr`, or `None` if nothing needs the address now.
    pub(crate) fn target(&self, addr: SocketAddr) -> Option<Target> {
        let at_addr = |(_, record): &(&NodeId, &PeerRecord<C>)| {
            let desired = record.desired.filter(|desired| desired.addr == addr);
            desired.is_some_and(|desired| !desired.is_elsewhere)
        };
        let mut desired = self.peers.iter().filter(at_addr);
        if let Some((peer, _)) = desired
            .clone()
            .find(|(_, record)| record.pair.slot().is_none())
        {
            return Some(Target::Peer(peer.clone()));
        }
        // A connection in the slot carries the gossip as soon as it is up.
        if desired.any(|(_, record)| record.link().is_none()) {
            return None;
        }
        let is_for_anyone = self.dials.get(&addr)?.is_for_anyone();
        (is_for_anyone && !self.local_addrs.contains(&addr)).then_some(Target::Anyone)
    }

    fn count_lost_gossip(&mut self, messages: u64) {
        if messages > 0 {
            self.effects.push(Effect::GossipLost(messages));
        }
    }
}

/// The number of addresses that may be dialled at a time. Gossip to further addresses is dropped,
/// and a kept peer waits until membership reports it again.
pub(crate) const DIALS_MAX: usize = 1024;

#[cfg(test)]
mod tests;
