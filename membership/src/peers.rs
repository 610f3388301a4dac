//! Turns the gossip states of other nodes into what the view shows.
//!
//! Only the newest incarnation of a node counts, whether it is live or not. An older one is never
//! shown again. The address book remembers where peers were, so that a partition can heal. Nothing
//! here sends messages or checks signatures: [`guard`](crate::guard) has checked each state before.

pub(crate) mod address_book;
pub(crate) mod detector;
mod liveness;
pub(crate) mod observe;
mod own_health;
pub(crate) mod peer;
pub(crate) mod prober;

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::Arc;
use std::time::Duration;

use tidings_identity::{Incarnation, NodeId, NodeRun};
use tokio::time::Instant;
use tracing::{info, warn};

use crate::config::Config;
use crate::peers::address_book::{AddressBook, PeerState};
use crate::peers::liveness::Liveness;
use crate::peers::own_health::OwnHealth;
use crate::peers::peer::{ObservedNode, Peer};
use crate::peers::prober::Tolerance;
use crate::view::NodeSummary;
use crate::view::node_view::NodeView;
use crate::wire::probe::Summary;

/// All other nodes in the gossip state, and the address book.
#[derive(Debug)]
pub(crate) struct Peers {
    local_run: NodeRun,
    silence_min: Duration,
    /// How long a peer is held after it has gone down.
    pub(crate) hold: Duration,
    health: OwnHealth,
    /// Until then, peers that are missing from gossip are kept, because gossip has restarted.
    settled_at: Option<Instant>,
    peers: BTreeMap<NodeId, Peer>,
    /// A later incarnation of this node.
    later_incarnation: Option<(NodeRun, Liveness)>,
    pub(crate) book: AddressBook,
}

/// The result of observing the gossip state.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Observed {
    /// Whether the view must change.
    pub(crate) changed: bool,
    /// The number of malformed values.
    pub(crate) malformed: u64,
    /// A later incarnation of this node that has ended. Peers ignore the present one.
    pub(crate) outdated_by: Option<Incarnation>,
    /// The peers that this node has just learnt of, and those that have come up. A peer that has
    /// returned comes with the time at which it fell silent.
    pub(crate) met: Vec<(NodeRun, Option<Instant>)>,
    /// Whether a peer that was live before has come up again.
    pub(crate) has_returned: bool,
}

impl Peers {
    /// Creates an empty set of peers. The node must observe gossip at least once per interval.
    pub(crate) fn new(config: &Config, local_run: NodeRun) -> Self {
        let (silence_min, interval) = (config.silence_min.get(), config.interval.get());
        Self {
            silence_min,
            hold: Duration::ZERO,
            health: OwnHealth::new(interval),
            settled_at: None,
            peers: BTreeMap::new(),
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

    /// Call this after a restart of gossip, which then knows no peers. Keeps them for a while and
    /// measures their silence anew.
    pub(crate) fn restart(&mut self, now: Instant) {
        self.settled_at = Some(now + 2 * self.silence_min);
        for peer in self.peers.values_mut() {
            peer.liveness.restart_silence(now);
        }
    }

    /// Records when peers last sent a packet of any kind.
    pub(crate) fn record_packets(&mut self, heard: Vec<(NodeRun, Instant)>) {
        for (run, at) in heard {
            if let Some(peer) = self.peers.get_mut(&run.node)
                && peer.run.incarnation == run.incarnation
            {
                peer.liveness.record_packet(at);
            }
        }
    }

    /// Records which peers owe an answer, and since when. No other peer is silent.
    pub(crate) fn record_unanswered(
        &mut self,
        unanswered: &BTreeMap<NodeId, Instant>,
        now: Instant,
    ) {
        for (name, peer) in &mut self.peers {
            if peer.live_view().is_some() {
                let since = unanswered.get(name).map_or(now, |since| now.min(*since));
                peer.liveness.record_packet(since);
            }
        }
    }

    /// Records that a peer has been silent since this time, and not for longer.
    pub(crate) fn record_silence(&mut self, name: &NodeId, since: Instant) {
        if let Some(peer) = self.peers.get_mut(name) {
            peer.liveness.record_packet(since);
        }
    }

    /// Makes the next observation find a peer down, unless it has sent a message meanwhile.
    pub(crate) fn call_down(&mut self, name: &NodeId) {
        if let Some(peer) = self.peers.get_mut(name) {
            peer.liveness.call_down();
        }
    }

    /// Records that a peer has answered this late.
    pub(crate) fn record_late_answer(&mut self, late: Duration) {
        self.health.record_late_answer(late);
    }

    /// Notices whether this node has stood still. Call it, or `observe`, at least once per interval.
    pub(crate) fn keep_time(&mut self, now: Instant) {
        let late = self.health.observe(now);
        if late >= self.silence_min / 2 {
            info!(?late, "this node was paused or had no processor time");
        }
        if !late.is_zero() {
            let peers = self.peers.values_mut();
            peers.for_each(|peer| peer.liveness.excuse(late, now));
            if self.slowness() > 1 {
                // Peers may share the overload that delayed this node, and the slowest of many
                // peers is delayed much longer.
                self.health.record_late_answer(2 * late);
            }
        }
    }

    /// Returns the factor by which probes and verdicts are slower than configured. In a large cluster
    /// some node is nearly always late, and each false verdict makes work for all.
    pub(crate) fn slowness(&self) -> u32 {
        if self.peers.len() < BRISK_NODES_MAX {
            1
        } else {
            2
        }
    }

    /// Returns how long a peer may be silent.
    pub(crate) fn tolerance(&self) -> Tolerance {
        let usual = self.silence_min * self.slowness();
        let present = usual + self.health.patience();
        Tolerance { usual, present }
    }

    /// Returns the peer of this name if the view shows it.
    pub(crate) fn shown(&self, name: &NodeId) -> Option<&Peer> {
        self.peers
            .get(name)
            .filter(|peer| peer.live_view().is_some())
    }

    /// Returns the peers in this state, beginning with the next name after this node's.
    pub(crate) fn in_state(&self, state: PeerState) -> impl Iterator<Item = &Peer> {
        let name = &self.local_run.node;
        let later = self.peers.range::<NodeId, _>((Excluded(name), Unbounded));
        let all = later.chain(self.peers.range::<NodeId, _>(..name));
        all.map(|(_, peer)| peer)
            .filter(move |peer| peer.state == state)
    }

    /// Summarises the peers that the view shows.
    pub(crate) fn summary(&self) -> Summary {
        let shown = self
            .peers
            .values()
            .filter(|peer| peer.live_view().is_some());
        shown.fold(Summary::default(), |sum, peer| {
            sum.with(&peer.run, peer.version)
        })
    }

    /// Records the newest incarnation of each other node in gossip. Forgets peers that are missing,
    /// once they are neither live nor held.
    pub(crate) fn observe(&mut self, nodes: Vec<ObservedNode>, now: Instant) -> Observed {
        self.keep_time(now);
        let silence_min = self.tolerance().present;
        let mut observed = Observed::default();
        let mut seen = Vec::new();
        for observed_node in nodes {
            let node = observed_node.run.node.clone();
            if node == self.local_run.node {
                observed.outdated_by = self.observe_later_incarnation(&observed_node, now);
                continue;
            }
            if self.observe_one(observed_node, now, &mut observed) {
                seen.push(node);
            }
        }
        seen.sort_unstable();
        let is_settled = self.settled_at.is_none_or(|at| now >= at);
        let known = self.peers.len();
        let book = &mut self.book;
        self.peers.retain(|node, peer| {
            let is_missing = is_settled && seen.binary_search(node).is_err();
            // While this node is patient after a pause, gossip may forget a peer that is still shown.
            if is_missing && peer.live_view().is_some() {
                if peer.liveness.observe(0, false, now, silence_min) {
                    return true;
                }
                peer.state = PeerState::Down;
                peer.held_until = Some(now + self.hold);
                book.record(&peer.run, peer.state);
                observed.changed = true;
            }
            observed.changed |= peer.held_until.take_if(|until| now >= *until).is_some();
            let keep = !is_missing || peer.held_until.is_some();
            if !keep && peer.state != PeerState::Left {
                book.record(&peer.run, PeerState::Down);
            }
            keep
        });
        observed.changed |= self.peers.len() != known;
        observed
    }

    pub(crate) fn live(&self) -> BTreeMap<NodeId, Arc<NodeView>> {
        let shown = |peer: &Peer| Some((peer.run.node.clone(), peer.live_view()?.clone()));
        self.peers.values().filter_map(shown).collect()
    }

    /// Returns the peers that are down, and whose hold is not over.
    pub(crate) fn held(&self) -> Vec<Arc<NodeView>> {
        let held = self.peers.values().filter_map(Peer::held_view);
        held.cloned().collect()
    }

    /// Returns the other peers, sorted by name.
    pub(crate) fn gone(&self) -> Vec<NodeSummary> {
        let peers = self.peers.values();
        let gone = peers.filter(|peer| peer.live_view().is_none());
        gone.map(|peer| NodeSummary {
            run: peer.run.clone(),
            is_self: false,
            live: false,
            left: peer.state == PeerState::Left,
            door: peer.door(),
        })
        .collect()
    }

    /// Records one node. Returns false if it is outdated and must not be kept.
    fn observe_one(&mut self, seen: ObservedNode, now: Instant, observed: &mut Observed) -> bool {
        let silence_min = self.tolerance().present;
        let known = self.peers.get_mut(&seen.run.node);
        let peer = match known.filter(|peer| peer.run == seen.run) {
            Some(peer) => peer,
            None => {
                // A newer incarnation of it may be known.
                if !self.book.record(&seen.run, PeerState::Down) {
                    return false;
                }
                observed.changed = true;
                let entry = self.peers.entry(seen.run.node.clone());
                let peer = Peer::new(&seen, now, self.silence_min);
                entry.insert_entry(peer).into_mut()
            }
        };
        let was_unknown = peer.version == 0;
        // Once gossip has forgotten a state, another node can bring back an older version of it.
        let has_changed = seen.version > peer.version;
        if has_changed {
            peer.version = seen.version;
            observed.changed = true;
            observed.malformed += peer.apply(&seen.changes);
            peer.show_version(now);
        }
        let was_shown = peer.live_view().is_some();
        let has_turned = peer.update_liveness(&seen, now, silence_min);
        if peer.state != PeerState::Down || seen.is_revoked {
            observed.changed |= peer.held_until.take().is_some();
        } else if was_shown {
            peer.fell_silent = Some(peer.liveness.silent_since());
            peer.held_until = Some(now + self.hold);
        }
        observed.changed |= has_turned;
        let has_come_up = has_turned && peer.state == PeerState::Live;
        observed.has_returned |= has_come_up && peer.has_been_live;
        peer.has_been_live |= has_come_up;
        let is_met = peer.version > 0 && (was_unknown || has_come_up);
        if is_met && peer.state != PeerState::Left {
            observed.met.push((peer.run.clone(), peer.fell_silent));
        }
        self.book.record(&peer.run, peer.state);
        if has_come_up && self.peers.len() >= CROWD_MIN {
            self.health.record_arrival(self.slowness(), now);
        } else if has_changed && self.slowness() > 1 {
            self.health.record_change();
        }
        true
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
        let known = known.filter(|(run, _)| *run == seen.run);
        let later = known.unwrap_or_else(|| {
            warn!(
                node = %self.local_run.node, addr = %seen.run.addr, incarnation = %seen.run.incarnation,
                "gossip reports a later run of this node"
            );
            // It counts as running until it has been silent.
            (seen.run.clone(), Liveness::new(seen.heartbeat, true, now))
        });
        let (_, liveness) = self.later_incarnation.insert(later);
        // If both are running, an operator must decide. Otherwise each would restart with a
        // higher incarnation forever.
        let silence_min = 2 * self.silence_min;
        let is_running = liveness.observe(seen.heartbeat, seen.detected, now, silence_min);
        (!is_running).then_some(seen.run.incarnation)
    }
}

/// The largest cluster that probes and judges at the configured pace.
const BRISK_NODES_MAX: usize = 64;
/// With this many peers, arrivals make a node patient. That is fewer than a large cluster has, because
/// one that is still forming may be overloaded before this node knows all of it.
const CROWD_MIN: usize = 32;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bucket::packed::pack;
    use crate::bucket::{Bucket, MemberEntry};
    use crate::config::BUCKET_BYTES_MAX;
    use crate::wire::keys::{BUCKETS_KEY, LEFT_KEY, bucket_key};
    use crate::{MemberId, Pattern, Profile, Scope};

    fn peers() -> Peers {
        Peers::new(&Config::default(), run("n0", 5, 1))
    }

    fn run(name: &str, incarnation: u64, host: u8) -> NodeRun {
        let addr = ([10, 0, 0, host], 1).into();
        NodeRun::new(NodeId::parse(name).unwrap(), incarnation.into(), addr)
    }

    fn observed_node(name: &str, incarnation: u64, version: u64) -> ObservedNode {
        ObservedNode {
            run: run(name, incarnation, 2),
            heartbeat: version,
            detected: true,
            last_heard: None,
            is_revoked: false,
            version,
            changes: vec![bucket_value("a"), (BUCKETS_KEY.into(), "1".into())],
        }
    }

    fn bucket_value(topic: &str) -> (String, String) {
        let mut bucket = Bucket::default();
        let membership = MemberEntry::new(MemberId::from_bytes([1; 16]), Profile::default());
        let pattern = Pattern::parse(topic).unwrap();
        bucket.join(&Scope::default(), &pattern, membership);
        (bucket_key(0), pack(&bucket, |_| 0))
    }

    fn topics(peers: &Peers) -> Vec<(String, u64, Vec<String>)> {
        let live = peers.live().into_values();
        live.map(|node| {
            let topics = node.topics().map(|topic| topic.pattern.to_string());
            (
                node.run.node.to_string(),
                node.run.incarnation.get(),
                topics.collect(),
            )
        })
        .collect()
    }

    fn is(node: &str, incarnation: u64, topic: &str) -> Vec<(String, u64, Vec<String>)> {
        vec![(node.into(), incarnation, vec![topic.into()])]
    }

    #[test]
    fn only_the_newest_incarnation_counts_from_then_on() {
        let (mut peers, now) = (peers(), Instant::now());
        assert!(peers.observe(vec![observed_node("n1", 2, 2)], now).changed);
        assert_eq!(topics(&peers), is("n1", 2, "a"));
        assert!(!peers.observe(vec![observed_node("n1", 2, 2)], now).changed);
        let unheard = ObservedNode {
            detected: false,
            ..observed_node("n1", 3, 2)
        };
        assert!(peers.observe(vec![unheard], now).changed);
        assert_eq!(topics(&peers), []);
        assert!(peers.observe(vec![], now).changed);
        assert!(!peers.observe(vec![observed_node("n1", 2, 9)], now).changed);
        assert_eq!((topics(&peers), peers.gone()), (vec![], vec![]));
        assert!(peers.observe(vec![observed_node("n1", 3, 3)], now).changed);
        assert_eq!(topics(&peers), is("n1", 3, "a"));
    }

    #[test]
    fn node_that_was_heard_before_its_state_arrived_is_up_at_once() {
        let (mut peers, now) = (peers(), Instant::now());
        let later = now + Duration::from_millis(3);
        let heard = |node: &str, at| ObservedNode {
            detected: false,
            last_heard: at,
            ..observed_node(node, 1, 2)
        };
        peers.observe(vec![heard("n1", Some(now)), heard("n2", None)], later);
        assert_eq!(topics(&peers), is("n1", 1, "a"));
        // A message from an earlier meeting says nothing.
        let later = now + Duration::from_secs(60);
        let nodes = vec![heard("n1", Some(now)), heard("n3", Some(now))];
        peers.observe(nodes, later);
        assert_eq!(topics(&peers), is("n1", 1, "a"), "this node was frozen");
    }

    #[test]
    fn late_heartbeats_do_not_bring_a_peer_down_while_its_first_link_may_come_up() {
        for (is_linked, down_after_s) in [(true, 1), (false, 20)] {
            let (mut peers, start) = (peers(), Instant::now());
            peers.observe(vec![observed_node("n1", 1, 2)], start);
            if is_linked {
                peers.record_packets(vec![(run("n1", 1, 2), start)]);
            }
            let mut silences = (1..100).map(|round| Duration::from_millis(250) * round);
            let down_after = silences.find(|silence| {
                let silent = ObservedNode {
                    detected: false,
                    ..observed_node("n1", 1, 2)
                };
                peers.observe(vec![silent], start + *silence);
                peers.live().is_empty()
            });
            assert_eq!(down_after, Some(Duration::from_secs(down_after_s)));
        }
    }

    #[test]
    fn this_node_is_never_its_own_peer() {
        let mut peers = peers();
        for incarnation in [4, 5, 6] {
            let observed = peers.observe(vec![observed_node("n0", incarnation, 2)], Instant::now());
            assert_eq!(observed, Observed::default());
        }
        assert_eq!((topics(&peers), peers.gone()), (vec![], vec![]));
    }

    #[test]
    fn a_later_run_of_this_node_counts_once_it_has_ended() {
        let (mut peers, start) = (peers(), Instant::now());
        let mut see = |incarnation, heartbeat, detected, ms| {
            let seen = ObservedNode {
                heartbeat,
                detected,
                ..observed_node("n0", incarnation, 2)
            };
            let now = start + Duration::from_millis(ms);
            peers.observe(vec![seen], now).outdated_by
        };
        assert_eq!(see(4, 1, false, 0), None);
        assert_eq!(see(4, 1, false, 5_000), None);
        assert_eq!(see(9, 1, false, 5_100), None);
        assert_eq!(see(9, 2, false, 6_000), None, "it lives");
        assert_eq!(see(9, 2, true, 8_100), None, "it may");
        assert_eq!(see(9, 2, false, 7_900), None);
        assert_eq!(see(9, 2, false, 8_000), Some(9.into()));
    }

    #[test]
    fn malformed_value_is_counted_and_keeps_the_previous_state() {
        let (mut peers, now) = (peers(), Instant::now());
        peers.observe(vec![observed_node("n1", 1, 2)], now);
        let bad = [
            ("b/0", "junk"),
            ("b/0", &"x".repeat(BUCKET_BYTES_MAX + 1)),
            ("b/1", ""),
            ("b/", ""),
            ("b/é", ""),
            ("a/0", "junk"),
            ("a/", ""),
            ("buckets", "2"),
            ("buckets", "-1"),
            ("clients", "nowhere"),
        ];
        for (version, (key, value)) in (3..).zip(bad) {
            let changes = vec![(key.into(), value.into())];
            let seen = ObservedNode {
                changes,
                ..observed_node("n1", 1, version)
            };
            assert_eq!(peers.observe(vec![seen], now).malformed, 1, "{key} {value}");
            assert_eq!(topics(&peers), is("n1", 1, "a"));
        }
        let changes = vec![bucket_value("b"), ("future".into(), "?".into())];
        let seen = ObservedNode {
            changes,
            ..observed_node("n1", 1, 99)
        };
        assert_eq!(peers.observe(vec![seen], now).malformed, 0);
        assert_eq!(topics(&peers), is("n1", 1, "b"));
    }

    #[test]
    fn repaired_value_lets_later_versions_be_shown() {
        let (mut peers, now) = (peers(), Instant::now());
        let junk = (bucket_key(0), "junk".to_owned());
        let unrelated = ("future".to_owned(), "?".to_owned());
        let mut shown = |version, change| {
            let seen = ObservedNode {
                changes: vec![change],
                ..observed_node("n1", 1, version)
            };
            peers.observe(vec![seen], now);
            peers.live().into_values().next().unwrap().version
        };
        assert_eq!(shown(2, (BUCKETS_KEY.into(), "1".into())), 2);
        assert_eq!(shown(3, junk), 2);
        assert_eq!(shown(4, unrelated), 2, "the bucket is still malformed");
        assert_eq!(shown(5, bucket_value("a")), 5);
    }

    #[test]
    fn a_node_that_left_is_down_at_once_and_for_good() {
        let (mut peers, now) = (peers(), Instant::now());
        peers.observe(vec![observed_node("n1", 1, 2)], now);
        let changes = vec![(LEFT_KEY.into(), "1".into())];
        let left = ObservedNode {
            changes,
            ..observed_node("n1", 1, 3)
        };
        assert!(peers.observe(vec![left], now).changed);
        assert_eq!(topics(&peers), []);
        assert!(!peers.gone()[0].live);
        peers.observe(vec![observed_node("n1", 1, 4)], now);
        assert_eq!(topics(&peers), []);
        peers.observe(vec![observed_node("n1", 2, 1)], now);
        assert_eq!(topics(&peers), is("n1", 2, "a"));
    }

    #[test]
    fn frozen_node_declares_no_peer_dead() {
        let (mut peers, start) = (peers(), Instant::now());
        let silent = || ObservedNode {
            detected: false,
            ..observed_node("n1", 1, 2)
        };
        peers.observe(vec![observed_node("n1", 1, 2)], start);
        let after = |ms| start + Duration::from_millis(ms);
        peers.observe(vec![silent()], after(60_000));
        assert_eq!(topics(&peers), is("n1", 1, "a"));
        // It may need new links before it hears anybody.
        for ms in (60_250..64_250).step_by(250) {
            peers.observe(vec![silent()], after(ms));
            assert_eq!(topics(&peers), is("n1", 1, "a"));
        }
        for ms in [64_250, 64_500] {
            peers.observe(vec![silent()], after(ms));
        }
        assert_eq!(topics(&peers), []);
    }

    #[test]
    fn arrivals_make_a_node_patient_only_in_a_crowd() {
        let is_patient = |arrivals: usize| {
            let mut peers = peers();
            let nodes = (1..=arrivals).map(|n| observed_node(&format!("n{n}"), 1, 2));
            peers.observe(nodes.collect(), Instant::now());
            peers.tolerance().present > peers.tolerance().usual
        };
        assert!(!is_patient(31));
        assert!(is_patient(32));
    }

    /// Returns peers with a hold of 10 s, of which `n1` has just gone down, and the time.
    fn with_held_peer() -> (Peers, Instant) {
        let (mut peers, mut now) = (peers(), Instant::now());
        peers.hold = Duration::from_secs(10);
        peers.observe(vec![observed_node("n1", 1, 2)], now);
        while !peers.live().is_empty() {
            assert!(peers.held().is_empty());
            now += ROUND;
            peers.observe(vec![silent_node()], now);
        }
        assert_eq!(peers.held().len(), 1);
        (peers, now)
    }

    fn silent_node() -> ObservedNode {
        ObservedNode {
            detected: false,
            ..observed_node("n1", 1, 2)
        }
    }

    const ROUND: Duration = Duration::from_millis(250);

    #[test]
    fn silent_peer_is_held_for_the_hold_even_if_gossip_forgets_it() {
        let (mut peers, now) = with_held_peer();
        assert!(!peers.observe(vec![], now + Duration::from_secs(9)).changed);
        assert_eq!(peers.held().len(), 1);
        assert!(peers.observe(vec![], now + Duration::from_secs(10)).changed);
        assert!(peers.held().is_empty());
    }

    #[test]
    fn live_peer_that_gossip_forgets_goes_down_after_its_silence_and_is_held() {
        let (mut peers, mut now) = (peers(), Instant::now());
        peers.hold = Duration::from_secs(10);
        peers.observe(vec![observed_node("n1", 1, 2)], now);
        peers.record_packets(vec![(run("n1", 1, 2), now)]);
        assert!(!peers.observe(vec![], now).changed);
        for _ in 0..8 {
            now += ROUND;
            peers.observe(vec![], now);
        }
        assert_eq!((peers.live().len(), peers.held().len()), (0, 1));
    }

    #[test]
    fn hold_ends_when_the_peer_returns_restarts_leaves_or_is_revoked() {
        let left = ObservedNode {
            version: 3,
            changes: vec![(LEFT_KEY.into(), "1".into())],
            ..silent_node()
        };
        let revoked = ObservedNode {
            is_revoked: true,
            ..silent_node()
        };
        let (returned, restarted) = (observed_node("n1", 1, 2), observed_node("n1", 2, 2));
        for seen in [returned, restarted, left, revoked] {
            let (mut peers, now) = with_held_peer();
            assert!(peers.observe(vec![seen], now + ROUND).changed);
            assert!(peers.held().is_empty());
        }
    }

    #[test]
    fn peer_whose_packets_arrive_is_live_without_heartbeats() {
        let (mut peers, mut now) = (peers(), Instant::now());
        peers.observe(vec![observed_node("n1", 1, 2)], now);
        for (incarnation, live) in [(1, 1), (2, 0)] {
            for _ in 0..40 {
                now += ROUND;
                peers.record_packets(vec![(run("n1", incarnation, 2), now)]);
                peers.observe(vec![silent_node()], now);
            }
            assert_eq!(peers.live().len(), live);
        }
    }
}
