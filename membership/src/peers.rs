//! Turns the gossip states and the changes of other nodes into what the view shows.
//!
//! Only the newest incarnation of a node counts, whether it is live or not. An older one is never
//! shown again. The address book remembers where peers were, so that a partition can heal. Nothing
//! here sends messages or checks signatures: [`guard`](crate::guard) has checked each state before.

pub(crate) mod address_book;
pub(crate) mod observe;
pub(crate) mod peer;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tidings_identity::{Incarnation, NodeId, NodeRun};
use tokio::time::Instant;
use tracing::warn;

use crate::config::Config;
use crate::peers::address_book::{AddressBook, PeerState};
use crate::peers::peer::{ObservedNode, Peer};
use crate::view::{NodeSummary, Nodes};
use crate::wire::probe::Summary;

/// All other nodes in the gossip state, and the address book.
#[derive(Debug)]
pub(crate) struct Peers {
    local_run: NodeRun,
    silence_min: Duration,
    /// How long a peer is held after it has gone down.
    pub(crate) hold: Duration,
    peers: BTreeMap<NodeId, Peer>,
    /// A later incarnation of this node, its heartbeat, and when that last advanced.
    later_incarnation: Option<(NodeRun, u64, Instant)>,
    pub(crate) book: AddressBook,
    /// Whether a stream has changed which peers there are, or which are routed to.
    pub(crate) has_changed: bool,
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
            hold: Duration::ZERO,
            peers: BTreeMap::new(),
            later_incarnation: None,
            book: AddressBook::new(local_run.addr, config.address_book_max.get()),
            has_changed: false,
            local_run,
        }
    }

    pub(crate) fn local_run(&self) -> &NodeRun {
        &self.local_run
    }

    pub(crate) fn get(&self, name: &str) -> Option<&Peer> {
        self.peers.get(name)
    }

    /// Returns whether the view shows this incarnation of a peer.
    pub(crate) fn is_shown(&self, run: &NodeRun) -> bool {
        let peer = self.peers.get(&run.node);
        peer.is_some_and(|peer| peer.run == *run && peer.state == PeerState::Live)
    }

    pub(crate) fn get_mut(&mut self, run: &NodeRun) -> Option<&mut Peer> {
        self.peers
            .get_mut(&run.node)
            .filter(|peer| peer.run == *run)
    }

    /// Returns a peer, which replaces its earlier incarnation. Returns `None` if a later one is known.
    pub(crate) fn get_or_add(&mut self, run: &NodeRun, now: Instant) -> Option<&mut Peer> {
        if self.get_mut(run).is_none() {
            if !self.book.record(run, PeerState::Down) {
                return None;
            }
            self.has_changed = true;
            let peer = Peer::new(run.clone(), now);
            self.peers.insert(run.node.clone(), peer);
        }
        self.get_mut(run)
    }

    /// Returns whether some peer learns this node's members only from gossip.
    pub(crate) fn need_checkpoints(&self, links_carry_changes: bool, now: Instant) -> bool {
        let mut known = self.recent(now).filter(|peer| peer.version > 0);
        known.any(|peer| !links_carry_changes || !peer.view.numbers_changes)
    }

    /// Records the heartbeat of an indirect probe. Returns false if such a probe has brought it before.
    /// Digests do not count, because they may overtake the probe with the same heartbeat.
    pub(crate) fn record_witnessed(&mut self, name: &NodeId, heartbeat: u64) -> bool {
        let peer = self.peers.get_mut(name);
        peer.is_some_and(|peer| {
            std::mem::replace(&mut peer.witnessed_heartbeat, heartbeat) < heartbeat
        })
    }

    pub(crate) fn in_state(&self, state: PeerState) -> impl Iterator<Item = &Peer> {
        self.peers.values().filter(move |peer| peer.state == state)
    }

    /// Returns the peers that count for the size of the cluster: the live ones, and those that may
    /// soon be, because the cluster is forming or has just split.
    pub(crate) fn recent(&self, now: Instant) -> impl Iterator<Item = &Peer> {
        let down = self.in_state(PeerState::Down);
        let expected = down.filter(move |peer| now < peer.turned_at + RECENT_FOR);
        self.in_state(PeerState::Live).chain(expected)
    }

    /// Returns whether the passing of time alone may change the result of [`observe`](Self::observe).
    pub(crate) fn needs_observing(&self, now: Instant) -> bool {
        let mut holds = self.peers.values().filter_map(|peer| peer.held_until);
        self.later_incarnation.is_some() || holds.any(|until| until <= now)
    }

    /// Summarises the peers that the view shows.
    pub(crate) fn summary(&self) -> Summary {
        let shown = self.in_state(PeerState::Live);
        shown.fold(Summary::default(), |sum, peer| {
            sum.with(&peer.run, peer.version)
        })
    }

    /// Records the newest incarnation of each other node in gossip. Forgets peers that are missing,
    /// once they are neither live nor held, and have no stream.
    pub(crate) fn observe(
        &mut self,
        nodes: Vec<ObservedNode>,
        is_live: impl Fn(&NodeRun) -> bool,
        now: Instant,
    ) -> Observed {
        let mut observed = Observed::default();
        let mut seen = Vec::new();
        for observed_node in nodes {
            let node = observed_node.run.node.clone();
            if node == self.local_run.node {
                observed.outdated_by = self.observe_later_incarnation(&observed_node, now);
                continue;
            }
            if self.observe_one(
                &observed_node,
                is_live(&observed_node.run),
                now,
                &mut observed,
            ) {
                seen.push(node);
            }
        }
        seen.sort_unstable();
        let known = self.peers.len();
        let book = &mut self.book;
        self.peers.retain(|node, peer| {
            // Gossip may lack a live peer, for example after chitchat has restarted.
            let is_missing = seen.binary_search(node).is_err();
            if is_missing && !is_live(&peer.run) && peer.set_live(false, self.hold, now) {
                book.record(&peer.run, peer.state);
                observed.changed = true;
            }
            observed.changed |= peer.held_until.take_if(|until| now >= *until).is_some();
            !is_missing || peer.is_routed() || peer.has_open_stream()
        });
        observed.changed |= std::mem::take(&mut self.has_changed) || self.peers.len() != known;
        observed
    }

    pub(crate) fn live(&self) -> Nodes {
        views(self.in_state(PeerState::Live))
    }

    /// Returns the peers whose members get messages.
    pub(crate) fn routed(&self) -> Nodes {
        views(self.peers.values().filter(|peer| peer.is_routed()))
    }

    /// Returns the peers that are down, and whose hold is not over.
    pub(crate) fn held(&self) -> BTreeSet<NodeRun> {
        let held = self.peers.values().filter(|peer| peer.held_until.is_some());
        held.map(|peer| peer.run.clone()).collect()
    }

    /// Returns the peers that are not live, sorted by name. One that is known only from its changes is
    /// about to come up, and left out.
    pub(crate) fn gone(&self) -> Vec<NodeSummary> {
        let peers = self.peers.values();
        let gone = peers.filter(|peer| peer.state != PeerState::Live && peer.version > 0);
        gone.map(|peer| NodeSummary {
            run: peer.run.clone(),
            is_self: false,
            live: false,
            left: peer.state == PeerState::Left,
            door: Arc::clone(&peer.view.door),
        })
        .collect()
    }

    /// Records one node. Returns false if it is outdated and must not be kept.
    fn observe_one(
        &mut self,
        seen: &ObservedNode,
        is_live: bool,
        now: Instant,
        observed: &mut Observed,
    ) -> bool {
        let hold = self.hold;
        let Some(peer) = self.get_or_add(&seen.run, now) else {
            return false;
        };
        let was_unknown = peer.version == 0;
        // Once gossip has forgotten a state, another node can bring back an older version of it.
        if seen.version > peer.version || peer.lacks_buckets(seen) {
            observed.changed = true;
            observed.malformed += peer.apply(seen, now);
        }
        let has_turned = peer.set_live(is_live && !seen.is_revoked, hold, now);
        if peer.state == PeerState::Left || seen.is_revoked {
            observed.changed |= peer.held_until.take().is_some();
        }
        observed.changed |= has_turned;
        let has_come_up = has_turned && peer.state == PeerState::Live;
        observed.has_returned |= has_come_up && peer.has_been_live;
        peer.has_been_live |= has_come_up;
        let is_met = peer.version > 0 && (was_unknown || has_come_up);
        if is_met && peer.state != PeerState::Left {
            observed.met.push(peer.run.clone());
        }
        let state = peer.state;
        self.book.record(&seen.run, state);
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

fn views<'a>(peers: impl Iterator<Item = &'a Peer>) -> Nodes {
    let named = peers.map(|peer| (peer.run.node.clone(), Arc::clone(&peer.view)));
    named.collect()
}

const RECENT_FOR: Duration = Duration::from_secs(60);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bucket::Bucket;
    use crate::bucket::packed::pack;
    use crate::config::BUCKET_BYTES_MAX;
    use crate::members::entry::MemberEntry;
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
            is_revoked: false,
            version,
            changes: vec![bucket_value("a"), (BUCKETS_KEY.into(), "1".into())],
            has_buckets: true,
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
        let live = peers.live().into_iter();
        live.map(|(_, node)| {
            let topics = node
                .members
                .topics()
                .map(|(topic, _)| topic.pattern.to_string());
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
        assert!(
            peers
                .observe(vec![observed_node("n1", 2, 2)], up, now)
                .changed
        );
        assert_eq!(topics(&peers), is("n1", 2, "a"));
        assert!(
            !peers
                .observe(vec![observed_node("n1", 2, 2)], up, now)
                .changed
        );
        let unheard = observed_node("n1", 3, 2);
        assert!(peers.observe(vec![unheard], down, now).changed);
        assert_eq!(topics(&peers), []);
        assert!(peers.observe(vec![], up, now).changed);
        assert!(
            !peers
                .observe(vec![observed_node("n1", 2, 9)], up, now)
                .changed
        );
        assert_eq!((topics(&peers), peers.gone()), (vec![], vec![]));
        assert!(
            peers
                .observe(vec![observed_node("n1", 3, 3)], up, now)
                .changed
        );
        assert_eq!(topics(&peers), is("n1", 3, "a"));
    }

    #[test]
    fn this_node_is_never_its_own_peer() {
        let mut peers = peers();
        for incarnation in [4, 5, 6] {
            let observed = peers.observe(
                vec![observed_node("n0", incarnation, 2)],
                up,
                Instant::now(),
            );
            assert_eq!(observed, Observed::default());
        }
        assert_eq!((topics(&peers), peers.gone()), (vec![], vec![]));
    }

    #[test]
    fn a_later_run_of_this_node_counts_once_it_has_ended() {
        let (mut peers, start) = (peers(), Instant::now());
        let mut see = |incarnation, heartbeat, ms| {
            let seen = ObservedNode {
                heartbeat,
                ..observed_node("n0", incarnation, 2)
            };
            let now = start + Duration::from_millis(ms);
            peers.observe(vec![seen], up, now).outdated_by
        };
        assert_eq!(see(4, 1, 0), None);
        assert_eq!(see(4, 1, 5_000), None);
        assert_eq!(see(9, 1, 5_100), None);
        assert_eq!(see(9, 2, 6_000), None, "it lives");
        assert_eq!(see(9, 2, 7_900), None);
        assert_eq!(see(9, 2, 8_000), Some(9.into()));
    }

    #[test]
    fn malformed_value_is_counted_and_keeps_the_previous_state() {
        let (mut peers, now) = (peers(), Instant::now());
        peers.observe(vec![observed_node("n1", 1, 2)], up, now);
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
            assert_eq!(
                peers.observe(vec![seen], up, now).malformed,
                1,
                "{key} {value}"
            );
            assert_eq!(topics(&peers), is("n1", 1, "a"));
        }
        let changes = vec![bucket_value("b"), ("future".into(), "?".into())];
        let seen = ObservedNode {
            changes,
            ..observed_node("n1", 1, 99)
        };
        assert_eq!(peers.observe(vec![seen], up, now).malformed, 0);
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
            peers.observe(vec![seen], up, now);
            peers.live().values().next().unwrap().version
        };
        assert_eq!(shown(2, (BUCKETS_KEY.into(), "1".into())), 2);
        assert_eq!(shown(3, junk), 2);
        assert_eq!(shown(4, unrelated), 2, "the bucket is still malformed");
        assert_eq!(shown(5, bucket_value("a")), 5);
    }

    #[test]
    fn a_node_that_left_is_down_at_once_and_for_good() {
        let (mut peers, now) = (peers(), Instant::now());
        peers.observe(vec![observed_node("n1", 1, 2)], up, now);
        let changes = vec![(LEFT_KEY.into(), "1".into())];
        let left = ObservedNode {
            changes,
            ..observed_node("n1", 1, 3)
        };
        assert!(peers.observe(vec![left], up, now).changed);
        assert_eq!(topics(&peers), []);
        assert!(!peers.gone()[0].live);
        peers.observe(vec![observed_node("n1", 1, 4)], up, now);
        assert_eq!(topics(&peers), []);
        peers.observe(vec![observed_node("n1", 2, 1)], up, now);
        assert_eq!(topics(&peers), is("n1", 2, "a"));
    }

    /// Returns peers with a hold of 10 s, of which `n1` has just gone down, and the time.
    fn with_held_peer() -> (Peers, Instant) {
        let (mut peers, mut now) = (peers(), Instant::now());
        peers.hold = Duration::from_secs(10);
        peers.observe(vec![observed_node("n1", 1, 2)], up, now);
        assert!(peers.held().is_empty());
        now += ROUND;
        peers.observe(vec![observed_node("n1", 1, 2)], down, now);
        assert_eq!(peers.held().len(), 1);
        (peers, now)
    }

    fn up(_: &NodeRun) -> bool {
        true
    }

    fn down(_: &NodeRun) -> bool {
        false
    }

    const ROUND: Duration = Duration::from_millis(250);

    #[test]
    fn silent_peer_is_held_for_the_hold_even_if_gossip_forgets_it() {
        let (mut peers, now) = with_held_peer();
        assert!(
            !peers
                .observe(vec![], down, now + Duration::from_secs(9))
                .changed
        );
        assert_eq!(peers.held().len(), 1);
        assert!(
            peers
                .observe(vec![], down, now + Duration::from_secs(10))
                .changed
        );
        assert!(peers.held().is_empty());
    }

    #[test]
    fn live_peer_that_gossip_forgets_goes_down_after_its_silence_and_is_held() {
        let (mut peers, mut now) = (peers(), Instant::now());
        peers.hold = Duration::from_secs(10);
        peers.observe(vec![observed_node("n1", 1, 2)], up, now);
        assert!(!peers.observe(vec![], up, now).changed);
        now += ROUND;
        peers.observe(vec![], down, now);
        assert_eq!((peers.live().len(), peers.held().len()), (0, 1));
    }

    #[test]
    fn hold_ends_when_the_peer_returns_restarts_leaves_or_is_revoked() {
        let left = ObservedNode {
            version: 3,
            changes: vec![(LEFT_KEY.into(), "1".into())],
            ..observed_node("n1", 1, 2)
        };
        let revoked = ObservedNode {
            is_revoked: true,
            ..observed_node("n1", 1, 2)
        };
        let (returned, restarted) = (observed_node("n1", 1, 2), observed_node("n1", 2, 2));
        for seen in [returned, restarted, left, revoked] {
            let (mut peers, now) = with_held_peer();
            assert!(peers.observe(vec![seen], up, now + ROUND).changed);
            assert!(peers.held().is_empty());
        }
    }
}
