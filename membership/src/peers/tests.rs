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
        rewritten_at: 1,
        bytes: 2_000,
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
    let live = peers
        .peers
        .values()
        .filter(|peer| peer.state == PeerState::Live);
    live.map(|Peer { view: node, .. }| {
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
    peers.observe(vec![observed_node("n1", 2, 2)], up, now);
    assert_eq!(topics(&peers), is("n1", 2, "a"));
    let again = peers.observe(vec![observed_node("n1", 2, 2)], up, now);
    assert_eq!(again, Observed::default());
    peers.observe(vec![observed_node("n1", 3, 2)], up, now);
    peers.observe(vec![observed_node("n1", 3, 2)], down, now);
    assert_eq!(topics(&peers), []);

    let later = now + peers.grace;
    assert_eq!(
        peers.observe(vec![], up, later).forgotten,
        [run("n1", 3, 2)]
    );
    let replayed = peers.observe(vec![observed_node("n1", 2, 9)], up, later);
    assert_eq!(replayed.forgotten, [run("n1", 2, 2)]);
    assert_eq!((topics(&peers), peers.gone()), (vec![], vec![]));
    peers.observe(vec![observed_node("n1", 3, 3)], up, later);
    assert_eq!(topics(&peers), is("n1", 3, "a"));
}

fn left(name: &str) -> ObservedNode {
    ObservedNode {
        changes: vec![(LEFT_KEY.into(), "1".into())],
        ..observed_node(name, 1, 3)
    }
}

#[test]
fn short_lived_nodes_leave_a_bounded_trace_and_do_not_return() {
    let (mut peers, mut now) = (peers(), Instant::now());
    for number in 0..600 {
        let name = format!("pod{number}");
        peers.observe(vec![observed_node(&name, 1, 2)], up, now);
        peers.observe(vec![left(&name)], up, now);
        assert_eq!(peers.get(&name).unwrap().view.members.len(), 0);
        now += ROUND;
    }
    assert_eq!(
        (peers.gone().len(), peers.summary()),
        (LEFT_MAX, Summary::default())
    );

    peers.observe(vec![observed_node("pod0", 1, 2)], up, now);
    assert!(peers.get("pod0").is_none());
}

#[test]
fn node_that_only_peers_have_told_of_is_soon_forgotten_and_not_looked_for() {
    let (mut peers, now) = (peers(), Instant::now());
    peers.observe(vec![observed_node("n1", 1, 2)], down, now);
    assert!(!peers.needs_observing(now + RECENT_FOR - ROUND));
    assert!(peers.needs_observing(now + RECENT_FOR));
    peers.observe(vec![], down, now + RECENT_FOR);
    assert_eq!(
        (peers.gone(), peers.book.rejoin_candidates(1)),
        (vec![], vec![])
    );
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
        peers.get("n1").unwrap().view.version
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
    assert_eq!(peers.observe(vec![left], up, now).changed.len(), 1);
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
fn silent_peer_is_held_for_the_hold_even_beyond_the_grace() {
    let (mut peers, now) = with_held_peer();
    peers.grace = Duration::from_secs(2);
    peers.observe(vec![], down, now + Duration::from_secs(9));
    assert_eq!(peers.held().len(), 1);
    peers.observe(vec![], down, now + Duration::from_secs(10));
    assert!(peers.held().is_empty());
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
        assert_eq!(peers.observe(vec![seen], up, now + ROUND).changed.len(), 1);
        assert!(peers.held().is_empty());
    }
}
