//! Turns the gossip states and the changes of other nodes into what the view shows.
//!
//! Only the newest incarnation of a node counts, whether it is live or not. An older one is never
//! shown again. The peers that are down or have left are forgotten after the grace, or earlier if they are
//! many. The address book remembers where peers were, so that a partition can heal. Nothing here sends
//! messages or checks signatures: [`guard`](crate::guard) has checked each state before.
//!
//! No step visits all live peers, so the cost of a change does not grow with the cluster.

pub(crate) mod address_book;
pub(crate) mod observe;
pub(crate) mod peer;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tidings_identity::{Incarnation, NodeId, NodeRun};
use tokio::time::Instant;
use tracing::warn;

use crate::changes::reader::{Numbered, Resumption};
use crate::changes::room::Reservation;
use crate::config::Config;
use crate::peers::address_book::{AddressBook, PeerState};
use crate::peers::peer::{ObservedNode, Peer};
use crate::view::node_view::NodeView;
use crate::view::{NodeSummary, Nodes, set_node};
use crate::wire::probe::Summary;

/// All other nodes that this node knows, and the address book.
#[derive(Debug)]
pub(crate) struct Peers {
    local_run: NodeRun,
    silence_min: Duration,
    grace: Duration,
    /// How long a peer is held after it has gone down.
    pub(crate) hold: Duration,
    /// Whether each link brings the members of its peer.
    pub(crate) has_change_streams: bool,
    peers: BTreeMap<NodeId, Peer>,
    down: BTreeSet<NodeId>,
    left: BTreeSet<NodeId>,
    /// The summary of the live peers.
    summary: Summary,
    /// The peers that the next [`observe`](Self::observe) must look at, and report as changed.
    touched: BTreeSet<NodeId>,
    /// When a hold ends next, or a peer is to be forgotten.
    due_at: Option<Instant>,
    /// A later incarnation of this node, its heartbeat, and when that last advanced.
    later_incarnation: Option<(NodeRun, u64, Instant)>,
    pub(crate) book: AddressBook,
}

/// The result of observing gossip states.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Observed {
    /// The names whose entries in the view may have to change.
    pub(crate) changed: BTreeSet<NodeId>,
    /// The incarnations whose states are not needed any more.
    pub(crate) forgotten: Vec<NodeRun>,
    /// The number of malformed values.
    pub(crate) malformed: u64,
    /// A later incarnation of this node that has ended. Peers ignore the present one.
    pub(crate) outdated_by: Option<Incarnation>,
    /// The peers that this node has just learnt of, and those that have come up.
    pub(crate) met: Vec<NodeRun>,
    /// Whether a peer that was live before has come up again.
    pub(crate) has_returned: bool,
}

impl Peers {
    /// Creates an empty set of peers.
    pub(crate) fn new(config: &Config, local_run: NodeRun) -> Self {
        Self {
            silence_min: config.silence_min.get(),
            grace: config.dead_node_grace.get(),
            hold: Duration::ZERO,
            has_change_streams: false,
            peers: BTreeMap::new(),
            down: BTreeSet::new(),
            left: BTreeSet::new(),
            summary: Summary::default(),
            touched: BTreeSet::new(),
            due_at: None,
            later_incarnation: None,
            book: AddressBook::new(local_run.addr, config.address_book_max.get()),
            local_run,
        }
    }

    pub(crate) fn local_run(&self) -> &NodeRun {
        &self.local_run
    }

    pub(crate) fn get(&self, name: &str) -> Option<&Peer> {
        self.peers.get(name)
    }

    fn of_run(&self, run: &NodeRun) -> Option<&Peer> {
        self.peers.get(&run.node).filter(|peer| peer.run == *run)
    }

    /// Returns whether the view shows this incarnation of a peer.
    pub(crate) fn is_shown(&self, run: &NodeRun) -> bool {
        self.of_run(run)
            .is_some_and(|peer| peer.state == PeerState::Live)
    }

    /// Returns whether this incarnation is known to have left, or to be revoked.
    pub(crate) fn has_ended(&self, run: &NodeRun) -> bool {
        self.of_run(run)
            .is_some_and(|peer| peer.state == PeerState::Left || peer.is_revoked)
    }

    /// Returns the peers that are down, and may come up.
    pub(crate) fn lost(&self) -> impl Iterator<Item = &Peer> {
        self.named(&self.down).filter(|peer| !peer.is_revoked)
    }

    /// Returns the number of peers that count for the size of the cluster: the live ones, and those that
    /// may soon be, because the cluster is forming or has just split.
    pub(crate) fn count_recent(&self, now: Instant) -> usize {
        let live = self.peers.len() - self.down.len() - self.left.len();
        live + self.lost().filter(|peer| is_recent(peer, now)).count()
    }

    /// Summarises the peers that the view shows.
    pub(crate) fn summary(&self) -> Summary {
        self.summary
    }

    /// Returns the peers that are down, and whose hold is not over.
    pub(crate) fn held(&self) -> BTreeSet<NodeRun> {
        let held = self
            .named(&self.down)
            .filter(|peer| peer.held_until.is_some());
        held.map(|peer| peer.run.clone()).collect()
    }

    /// Returns the peers that are not live, sorted by name. One that is known only from its changes is
    /// about to come up, and left out.
    pub(crate) fn gone(&self) -> Vec<NodeSummary> {
        let gone = self
            .down
            .union(&self.left)
            .filter_map(|name| self.peers.get(name));
        let summary = |peer: &Peer| NodeSummary {
            run: peer.run.clone(),
            is_self: false,
            live: false,
            left: peer.state == PeerState::Left,
            listeners: Arc::clone(&peer.view.listeners),
            lacks: Arc::clone(&peer.view.lacks),
        };
        gone.filter(|peer| peer.version > 0).map(summary).collect()
    }

    /// Brings these names up to date among the `live` peers, and among those whose members get messages.
    /// Returns the live ones whose topic descriptions are new.
    pub(crate) fn update_views(
        &self,
        names: &BTreeSet<NodeId>,
        live: &mut Nodes,
        routed: &mut Nodes,
    ) -> Vec<Arc<NodeView>> {
        let mut described = Vec::new();
        for name in names {
            let view_if = |is_wanted: fn(&Peer) -> bool| {
                let peer = self.peers.get(name).filter(|peer| is_wanted(peer));
                peer.map(|peer| Arc::clone(&peer.view))
            };
            let shown = view_if(|peer| peer.state == PeerState::Live);
            let has_news = |new: &Arc<NodeView>| {
                !live
                    .get(name)
                    .is_some_and(|old| Arc::ptr_eq(&old.records, &new.records))
            };
            described.extend(shown.clone().filter(has_news));
            set_node(live, name, shown);
            set_node(routed, name, view_if(Peer::is_routed));
        }
        described
    }

    /// Makes the next [`observe`](Self::observe) look at a peer, because something else than its state has changed.
    pub(crate) fn touch(&mut self, name: &NodeId) {
        self.touched.insert(name.clone());
    }

    /// Returns the names that need observing even if their states have not changed.
    pub(crate) fn unsettled(&self) -> impl Iterator<Item = &NodeId> {
        let later = self.later_incarnation.iter().map(|(run, ..)| &run.node);
        self.touched.iter().chain(&self.down).chain(later)
    }

    /// Returns whether the passing of time alone may change the result of [`observe`](Self::observe).
    pub(crate) fn needs_observing(&self, now: Instant) -> bool {
        self.later_incarnation.is_some() || self.due_at.is_some_and(|at| at <= now)
    }

    /// Counts a new stream of changes, and returns where it continues. Returns `None` if a later
    /// incarnation is known.
    pub(crate) fn open_stream(&mut self, run: &NodeRun, now: Instant) -> Option<Resumption> {
        self.add(run, now);
        self.change(run, Peer::open_stream)
    }

    /// Records the members that a stream has brought. Returns the peer's new view, unless it has ended.
    pub(crate) fn advance(
        &mut self,
        run: &NodeRun,
        members: Numbered,
        now: Instant,
    ) -> Option<Arc<NodeView>> {
        let peer = self
            .get_mut(run)
            .filter(|peer| peer.state != PeerState::Left)?;
        peer.advance(members, now);
        Some(Arc::clone(&peer.view))
    }

    pub(crate) fn close_stream(
        &mut self,
        run: &NodeRun,
        reservation: Option<Reservation>,
        now: Instant,
    ) {
        let held_until = now + self.hold;
        let was_held = self
            .of_run(run)
            .is_some_and(|peer| peer.held_until.is_some());
        let is_held = self.change(run, |peer| {
            peer.close_stream(reservation, held_until);
            peer.held_until.is_some()
        });
        if is_held.is_some_and(|is_held| is_held != was_held) {
            self.touch(&run.node);
        }
    }

    /// Records the heartbeat of an indirect probe. Returns false if such a probe has brought it before.
    /// Digests do not count, because they may overtake the probe with the same heartbeat.
    pub(crate) fn record_witnessed(&mut self, run: &NodeRun, heartbeat: u64) -> bool {
        self.get_mut(run).is_some_and(|peer| {
            std::mem::replace(&mut peer.witnessed_heartbeat, heartbeat) < heartbeat
        })
    }

    /// Records that a running peer has no link. Returns whether it has had none for longer than a dial takes.
    /// Its members then come from its checkpoints.
    pub(crate) fn record_unlinked(&mut self, run: &NodeRun, now: Instant) -> bool {
        let Some(peer) = self.get_mut(run) else {
            return false;
        };
        let is_unlinked = now >= *peer.unlinked_since.get_or_insert(now) + DIAL_TIME;
        if is_unlinked && !std::mem::replace(&mut peer.lacks_stream, true) {
            self.touch(&run.node);
        }
        is_unlinked
    }

    /// Stops looking for the revoked ones among the peers that only the address book remembers.
    pub(crate) fn revoke_forgotten(&mut self, is_revoked: impl Fn(&NodeId) -> bool) {
        self.book
            .revoke(|name| !self.peers.contains_key(name) && is_revoked(name));
    }

    /// Reads the states of some nodes, which must include the [`unsettled`](Self::unsettled) ones.
    pub(crate) fn observe(
        &mut self,
        nodes: Vec<ObservedNode>,
        is_live: impl Fn(&NodeRun) -> bool,
        now: Instant,
    ) -> Observed {
        let mut observed = Observed::default();
        for seen in nodes {
            if seen.run.node == self.local_run.node {
                observed.outdated_by = self.observe_later_incarnation(&seen, now);
                continue;
            }
            if self.of_run(&seen.run).is_none() && !self.book.has_ended(&seen.run) {
                self.add(&seen.run, now);
            }
            let hold = self.hold;
            let is_live = is_live(&seen.run) && !seen.is_revoked;
            let observe =
                |peer: &mut Peer| observe_peer(peer, &seen, (is_live, hold), now, &mut observed);
            if self.change(&seen.run, observe).is_none() {
                observed.forgotten.push(seen.run);
            }
        }
        self.due_at = None;
        self.end_holds(now);
        self.forget(now, &mut observed.forgotten);
        observed.changed.append(&mut self.touched);
        observed
    }

    fn named<'a>(&'a self, names: &'a BTreeSet<NodeId>) -> impl Iterator<Item = &'a Peer> {
        names.iter().filter_map(|name| self.peers.get(name))
    }

    /// The caller must not change what [`change`](Self::change) keeps track of.
    fn get_mut(&mut self, run: &NodeRun) -> Option<&mut Peer> {
        self.peers
            .get_mut(&run.node)
            .filter(|peer| peer.run == *run)
    }

    /// Adds a peer in the place of its earlier incarnation, unless this or a later one is known.
    fn add(&mut self, run: &NodeRun, now: Instant) {
        let known = self.peers.get(&run.node);
        if known.is_none_or(|known| known.run != *run && known.run.incarnation <= run.incarnation) {
            self.remove(&run.node);
            self.peers
                .insert(run.node.clone(), Peer::new(run.clone(), now));
        }
    }

    fn remove(&mut self, name: &NodeId) -> Option<Peer> {
        self.touch(name);
        let peer = self.peers.remove(name)?;
        if peer.state == PeerState::Live {
            self.summary = self.summary.without(&peer.run, peer.version);
        }
        for names in [&mut self.down, &mut self.left] {
            names.remove(name);
        }
        Some(peer)
    }

    /// Changes a peer, and updates the summary, the sets of names and the address book.
    fn change<T>(&mut self, run: &NodeRun, change: impl FnOnce(&mut Peer) -> T) -> Option<T> {
        let peer = self
            .peers
            .get_mut(&run.node)
            .filter(|peer| peer.run == *run)?;
        let shown_version = |peer: &Peer| (peer.state == PeerState::Live).then_some(peer.version);
        let before = shown_version(peer);
        let result = change(peer);
        peer.release_members();
        let after = shown_version(peer);
        if before != after {
            self.summary =
                before.map_or(self.summary, |version| self.summary.without(run, version));
            self.summary = after.map_or(self.summary, |version| self.summary.with(run, version));
        }
        for (names, is_member) in [
            (&mut self.down, peer.state == PeerState::Down),
            (&mut self.left, peer.state == PeerState::Left),
        ] {
            match is_member {
                true => names.insert(run.node.clone()),
                false => names.remove(&run.node),
            };
        }
        let is_refused = peer.is_revoked && peer.state == PeerState::Down;
        self.book.record(
            run,
            if is_refused {
                PeerState::Revoked
            } else {
                peer.state
            },
        );
        Some(result)
    }

    fn end_holds(&mut self, now: Instant) {
        let holds = self
            .named(&self.down)
            .filter_map(|peer| Some((peer.run.clone(), peer.held_until?)));
        for (run, until) in holds.collect::<Vec<_>>() {
            if now >= until {
                self.change(&run, |peer| peer.held_until = None);
                self.touch(&run.node);
            } else {
                self.wake_at(until);
            }
        }
    }

    /// Forgets the peers that have been absent for too long, and the oldest of those that are too many.
    fn forget(&mut self, now: Instant, forgotten: &mut Vec<NodeRun>) {
        let mut deadlines = Vec::new();
        for (names, count_max, bytes_max) in [
            (&self.down, DOWN_MAX, DOWN_BYTES_MAX),
            (&self.left, LEFT_MAX, LEFT_BYTES_MAX),
        ] {
            let unused = self
                .named(names)
                .filter(|peer| !peer.is_routed() && !peer.has_open_stream());
            let mut unused: Vec<_> = unused.collect();
            unused.sort_by_key(|peer| Reverse(peer.turned_at));
            let mut bytes = 0;
            for (count, peer) in (1..).zip(unused) {
                bytes += peer.state_bytes;
                let kept = match peer.has_been_live || peer.state == PeerState::Left {
                    _ if count > count_max || bytes > bytes_max => KEPT_MIN,
                    true => self.grace,
                    false => RECENT_FOR,
                };
                deadlines.push((peer.run.node.clone(), peer.turned_at + kept.min(self.grace)));
            }
        }
        for (name, deadline) in deadlines {
            if now < deadline {
                self.wake_at(deadline);
            } else if let Some(peer) = self.remove(&name) {
                // Only peers have told of it. They tell again if it runs.
                if !peer.has_been_live && peer.state == PeerState::Down {
                    self.book.remove(&name);
                }
                forgotten.push(peer.run);
            }
        }
    }

    fn wake_at(&mut self, at: Instant) {
        self.due_at = Some(self.due_at.map_or(at, |due| due.min(at)));
    }

    /// Records another incarnation of this node. Returns its number if it is later
    /// than this one and has ended.
    fn observe_later_incarnation(
        &mut self,
        seen: &ObservedNode,
        now: Instant,
    ) -> Option<Incarnation> {
        if seen.run.incarnation <= self.local_run.incarnation {
            return None;
        }
        let known = self.later_incarnation.take();
        let known = known.filter(|(run, ..)| *run == seen.run);
        let later = known.unwrap_or_else(|| {
            warn!(
                node = %self.local_run.node, addr = %seen.run.addr, incarnation = %seen.run.incarnation,
                "gossip reports a later run of this node"
            );
            // It counts as running until it has been silent.
            (seen.run.clone(), seen.heartbeat, now)
        });
        let (_, heartbeat, advanced_at) = self.later_incarnation.insert(later);
        if seen.heartbeat > *heartbeat {
            *heartbeat = seen.heartbeat;
            *advanced_at = now;
        }
        // If both are running, an operator must decide. Otherwise each would restart with a
        // higher incarnation forever.
        (now >= *advanced_at + 2 * self.silence_min).then_some(seen.run.incarnation)
    }
}

/// Applies a peer's state, and whether it is live. A peer that goes down is held for `hold`.
fn observe_peer(
    peer: &mut Peer,
    seen: &ObservedNode,
    (is_live, hold): (bool, Duration),
    now: Instant,
    observed: &mut Observed,
) {
    let was_unknown = peer.version == 0;
    let has_news = seen.version > peer.version || peer.lacks_buckets(seen);
    if has_news {
        observed.malformed += peer.apply(seen, now);
    }
    peer.is_revoked = seen.is_revoked;
    let has_turned = peer.set_live(is_live, hold, now);
    let has_ended = peer.state == PeerState::Left || peer.is_revoked;
    let is_released = peer.held_until.take_if(|_| has_ended).is_some();
    if has_news || has_turned || is_released {
        observed.changed.insert(peer.run.node.clone());
    }
    let has_come_up = has_turned && peer.state == PeerState::Live;
    observed.has_returned |= has_come_up && peer.has_been_live;
    peer.has_been_live |= has_come_up;
    if (was_unknown || has_come_up) && !has_ended {
        observed.met.push(peer.run.clone());
    }
}

fn is_recent(peer: &Peer, now: Instant) -> bool {
    match peer.state {
        PeerState::Down => now < peer.turned_at + RECENT_FOR,
        state => state == PeerState::Live,
    }
}

/// A link that is missing for no longer than this is probably being dialled.
pub(crate) const DIAL_TIME: Duration = Duration::from_millis(500);
const RECENT_FOR: Duration = Duration::from_secs(60);
/// The most peers that are remembered as down, and the most memory for their gossip states.
const DOWN_MAX: usize = 2_048;
const DOWN_BYTES_MAX: usize = 32 << 20;
/// The same for peers that have left.
const LEFT_MAX: usize = 256;
const LEFT_BYTES_MAX: usize = 4 << 20;
/// Peers beyond these limits stay for this long, so that all watchers learn how they have ended.
const KEPT_MIN: Duration = Duration::from_secs(5);
