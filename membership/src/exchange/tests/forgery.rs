//! Forged, incomplete and excessive gossip about other nodes, and its effect.

use tidings_identity::NodeRun;

use crate::config::BUCKETS_MAX;
use crate::exchange::message_builder::{
    ack, certificate, certificate_of, digest_entry, id, id_at, node_delta, signed, signed_by,
    signed_with, syn, syn_ack, value, version,
};
use crate::exchange::test_node::{TestNode, issue, prove_sound, run};
use crate::fault::Fault;
use crate::wire::keys::{OTHER_KEYS_MAX, bucket_key};

fn from(n: u8) -> NodeRun {
    run(n, 1)
}

/// A delta with node 2's certificate and these values.
fn of_n2<'a>(shown: &'a str, values: &[(&'a str, &'a str, u64)]) -> Vec<u8> {
    let says = [&[("cert", shown, 1)], values].concat();
    [node_delta(&id(2), 0), signed(2, &[], &says)].concat()
}

const HAS: [(&str, u64); 1] = [("cert", 1)];

#[tokio::test(start_paused = true)]
async fn node_ignores_what_peers_claim_about_it() {
    let mut tested = TestNode::start(1, 1).await;
    let before = tested.state_of(&run(1, 1));
    let (peer, shown) = (digest_entry(&id(2), 1, 1), certificate(2));
    for claim in [
        vec![node_delta(&id(1), 1), value("left", "1", 9)],
        vec![
            node_delta(&id(1), 0),
            value("b/0", "", 1),
            value("b/1", "", 1 << 53),
        ],
        vec![node_delta(&id(1), 0), version(1 << 53)],
    ] {
        let rest = vec![of_n2(&shown, &[("b/0", "x", 2)])];
        let delta = [claim, rest].concat();
        tested
            .receive(&from(2), syn_ack(std::slice::from_ref(&peer), &delta))
            .await;
    }
    assert_eq!(tested.state_of(&run(1, 1)), before);
    let (version, _) = tested.state_of(&run(2, 1)).unwrap();
    assert_eq!(version, 2);
    assert_eq!(
        (tested.faults().of(Fault::Itself), tested.faults().total()),
        (3, 3)
    );
    // An old copy of the node's own state is no claim.
    tested
        .receive(
            &from(2),
            ack(&[node_delta(&id(1), 0), value("buckets", "64", 2)]),
        )
        .await;
    // A digest entry changes nothing, but shows that the peer believes the claim.
    tested
        .receive(&from(2), syn(&[digest_entry(&id(1), 1 << 53, 1)]))
        .await;
    tested
        .receive(&from(2), syn(&[digest_entry(&id(1), 1, 1 << 53)]))
        .await;
    let asks_for_nothing = digest_entry(&id(1), 0, (1 << 53) - 1);
    tested.receive(&from(2), syn(&[asks_for_nothing])).await;
    assert_eq!(
        (tested.faults().of(Fault::Itself), tested.faults().total()),
        (5, 5)
    );
    tested.set("b/0", "a");
    let (version, _) = tested.state_of(&run(1, 1)).unwrap();
    assert_eq!(version, 5);
    prove_sound(&mut tested).await;
}

#[tokio::test(start_paused = true)]
async fn forged_records_are_refused() {
    let mut tested = TestNode::start(1, 1).await;
    let shown = certificate(2);
    let truth = of_n2(&shown, &[("b/0", "x", 2)]);
    tested
        .receive(&from(3), ack(std::slice::from_ref(&truth)))
        .await;
    let before = tested.state_of(&run(2, 1));
    assert_eq!(
        before.as_ref().map(|(at, _)| *at),
        Some(2),
        "others pass it on"
    );
    let has = [("cert", 1), ("b/0", 2)];
    let more = |values| [node_delta(&id(2), 2), values].concat();
    let altered = |at: usize| {
        let mut bytes = signed(2, &has, &[("b/0", "", 3)]);
        bytes[at] ^= 1;
        more(bytes)
    };
    // `altered(5)` changes the key, `altered(8)` the value.
    let lies = [
        more(value("left", "1", 3)),
        more(value("left", "1.AAAA", 3)),
        more(signed_by(3, 2, &has, &[("left", "1", 3)])),
        more(signed(3, &has, &[("left", "1", 3)])),
        altered(5),
        altered(8),
        more(signed_by(3, 2, &[], &[("cert", &certificate(3), 3)])),
        more(signed(2, &has, &[("cert", "AAA", 3)])),
        // Another valid certificate of node 2, which anybody may know.
        more(signed_by(
            3,
            2,
            &has,
            &[("cert", &certificate_of(&issue(2)), 3)],
        )),
        more(signed(2, &has, &[("pulse", "x", 3)])),
        [
            node_delta(&id_at("n2", 2, &[10, 0, 0, 2], 4_000), 0),
            signed(2, &[], &[("cert", &shown, 1)]),
        ]
        .concat(),
        [
            node_delta(&id_at("n2", 1, &[10, 0, 0, 9], 4_000), 0),
            signed(2, &[], &[("cert", &shown, 1)]),
        ]
        .concat(),
    ];
    for (n, lie) in lies.into_iter().enumerate() {
        let faults = tested.faults().total();
        tested.receive(&from(3), ack(&[lie])).await;
        assert_eq!(tested.state_of(&run(2, 1)), before, "lie {n}");
        if n != 11 {
            assert_eq!(tested.faults().total(), faults + 1, "lie {n}");
        }
    }
    assert!(
        tested.faults().of(Fault::Seal) >= 8,
        "{:?}",
        tested.faults()
    );
    // The next true record is accepted.
    let word = more(signed(2, &has, &[("b/0", "", 3)]));
    tested.receive(&from(3), ack(&[word])).await;
    assert_eq!(tested.state_of(&run(2, 1)).map(|(at, _)| at), Some(3));
    prove_sound(&mut tested).await;
}

#[tokio::test(start_paused = true)]
async fn failed_signature_checks_count_towards_their_limit() {
    let mut tested = TestNode::start(1, 1).await;
    let shown = certificate(2);
    tested.receive(&from(2), ack(&[of_n2(&shown, &[])])).await;
    let keys: Vec<_> = (0..400).map(bucket_key).collect();
    let news = keys.iter().zip(2..).map(|(key, at)| (key.as_str(), "", at));
    let news: Vec<_> = news.collect();
    // The last record is forged, so the node checks all others each time.
    let last = [("left", "1", 402)];
    let records = [signed(2, &HAS, &news), signed_by(3, 2, &HAS, &last)].concat();
    let message = ack(&[node_delta(&id(2), 1), records]);
    for _ in 0..25 {
        tested.receive(&from(3), message.clone()).await;
    }
    let faults = tested.faults();
    assert_eq!(faults.of(Fault::Seal), 8_192 / 401, "{faults:?}");
    assert_eq!(faults.of(Fault::Pace), 25 - 8_192 / 401, "{faults:?}");
    // One forged record does not use up what the node's own records need.
    let mut tested = TestNode::start(1, 1).await;
    tested.receive(&from(2), ack(&[of_n2(&shown, &[])])).await;
    let forged = [
        signed_by(3, 2, &HAS, &[("left", "1", 2)]),
        signed(2, &HAS, &news[1..]),
    ];
    let forged = ack(&[node_delta(&id(2), 1), forged.concat()]);
    for _ in 0..25 {
        tested.receive(&from(3), forged.clone()).await;
    }
    assert_eq!(tested.faults().of(Fault::Seal), 25, "{:?}", tested.faults());
}

#[tokio::test(start_paused = true)]
async fn refused_message_leaves_no_trace_of_its_incarnation() {
    let mut tested = TestNode::start(1, 1).await;
    let shown = certificate(2);
    let malformed = of_n2(&shown, &[("pulse", "x", 2)]);
    tested.receive(&from(2), ack(&[malformed])).await;
    assert_eq!(tested.faults().of(Fault::Beat), 1);
    // Without the certificate nobody can check this, not even a node that has seen it before.
    let alone = signed(2, &[], &[("b/0", "", 3)]);
    tested
        .receive(&from(2), ack(&[node_delta(&id(2), 0), alone]))
        .await;
    assert_eq!(tested.state_of(&run(2, 1)), None);
}

#[tokio::test(start_paused = true)]
async fn peer_that_withholds_records_does_not_hide_them() {
    let mut tested = TestNode::start(1, 1).await;
    let shown = certificate(2);
    let says = [
        ("cert", shown.as_str(), 1),
        ("b/0", "x", 2),
        ("b/1", "y", 3),
    ];
    let one = |at: usize| {
        let has: Vec<_> = says[..at].iter().map(|(key, _, at)| (*key, *at)).collect();
        signed(2, &has, &says[at..=at])
    };
    let tell = |values: &[Vec<u8>]| ack(&[node_delta(&id(2), 0), values.concat()]);
    // Node 3 withholds a record; node 4 does not.
    tested.receive(&from(3), tell(&[one(0), one(2)])).await;
    assert_eq!(tested.state_of(&run(2, 1)), None);
    tested.receive(&from(4), tell(&[one(0)])).await;
    assert_eq!(tested.state_of(&run(2, 1)).map(|(at, _)| at), Some(1));
    tested.receive(&from(3), tell(&[one(0), one(2)])).await;
    assert_eq!(tested.state_of(&run(2, 1)).map(|(at, _)| at), Some(1));
    tested
        .receive(&from(4), tell(&[one(0), one(1), one(2)]))
        .await;
    let (version, values) = tested.state_of(&run(2, 1)).unwrap();
    assert_eq!((version, values.len()), (3, 3));
    assert_eq!(tested.faults().total(), 0, "{:?}", tested.faults());
    prove_sound(&mut tested).await;
}

#[tokio::test(start_paused = true)]
async fn partly_received_renewal_blames_no_honest_peer() {
    let mut tested = TestNode::start(1, 1).await;
    let (shown, renewed) = (certificate(2), issue(2));
    let renewed_text = certificate_of(&renewed);
    tested
        .receive(&from(2), ack(&[of_n2(&shown, &[("b/0", "x", 2)])]))
        .await;
    let anew = |has: &[_], values: &[_]| signed_with(&renewed, 2, has, values);
    // Node 2 writes `b/1`, which nobody receives, then renews its certificate
    // and writes all records again.
    let first = anew(
        &[("b/1", 3)],
        &[("cert", &renewed_text, 4), ("b/0", "x", 5)],
    );
    tested
        .receive(&from(3), ack(&[[node_delta(&id(2), 2), first].concat()]))
        .await;
    // A peer that does not know the renewal forwards the older record.
    let before = signed(2, &[("cert", 1), ("b/0", 2)], &[("b/1", "y", 3)]);
    tested
        .receive(&from(4), ack(&[[node_delta(&id(2), 2), before].concat()]))
        .await;
    assert_eq!(tested.state_of(&run(2, 1)).map(|(at, _)| at), Some(3));
    let rest = anew(&[("cert", 4), ("b/0", 5)], &[("b/1", "y", 6)]);
    tested
        .receive(&from(3), ack(&[[node_delta(&id(2), 5), rest].concat()]))
        .await;
    assert_eq!(tested.state_of(&run(2, 1)).map(|(at, _)| at), Some(6));
    let next = anew(&[("cert", 4), ("b/0", 5), ("b/1", 6)], &[("b/0", "", 7)]);
    tested
        .receive(&from(4), ack(&[[node_delta(&id(2), 6), next].concat()]))
        .await;
    assert_eq!(tested.state_of(&run(2, 1)).map(|(at, _)| at), Some(7));
    assert_eq!(tested.faults().total(), 0, "{:?}", tested.faults());
    prove_sound(&mut tested).await;
}

#[tokio::test(start_paused = true)]
async fn peer_cannot_forge_the_heartbeat_of_another_node() {
    let (mut tested, mut n2) = (TestNode::start(1, 1).await, TestNode::start(2, 1).await);
    let heart = run(2, 1);
    tested.fetch(&mut n2).await;
    let before = tested.exchange.guard.heartbeat(&heart);
    for count in [2, 3, 4_095, 4_096, 10_000, 1 << 53] {
        tested
            .receive(&from(3), syn(&[digest_entry(&id(2), count, 4)]))
            .await;
        assert_eq!(tested.exchange.guard.heartbeat(&heart), before, "{count}");
    }
    assert!(
        tested.faults().of(Fault::Beat) >= 3,
        "{:?}",
        tested.faults()
    );
    tokio::time::advance(std::time::Duration::from_secs(5)).await;
    let syn_of_n2 = n2.syn(&tested.run);
    tested.receive(&from(3), syn_of_n2).await;
    assert_eq!(
        tested.exchange.guard.heartbeat(&heart),
        before + 1,
        "others pass it on"
    );
}

#[tokio::test(start_paused = true)]
async fn peer_cannot_invent_nodes_or_many_runs_of_one() {
    let mut tested = TestNode::start(1, 1).await;
    tested
        .receive(&from(2), syn(&[digest_entry(&id(2), 1, 1)]))
        .await;
    let said = tested.syn(&from(2)).len();
    let phantom = |n: u32| {
        let [_, a, b, c] = n.to_be_bytes();
        digest_entry(&id_at(&format!("p{n:05}"), 1, &[11, a, b, c], 1), 1, 1)
    };
    let entries: Vec<_> = (10_000..10_800).map(phantom).collect();
    tested.receive(&from(9), syn(&entries)).await;
    assert_eq!(tested.syn(&from(2)).len(), said);
    for incarnation in 2..1_000 {
        let run = run(2, incarnation);
        let id = id_at("n2", incarnation, &[10, 0, 0, 2], 4_000);
        tested.receive(&run, syn(&[digest_entry(&id, 1, 1)])).await;
    }
    assert_eq!(tested.syn(&from(2)).len(), said);
    assert_eq!(tested.faults().total(), 0, "{:?}", tested.faults());
    prove_sound(&mut tested).await;
}

#[tokio::test(start_paused = true)]
async fn node_may_have_only_few_unknown_keys() {
    let mut tested = TestNode::start(1, 1).await;
    let shown = certificate(2);
    tested.receive(&from(2), ack(&[of_n2(&shown, &[])])).await;
    let keys: Vec<_> = (0..OTHER_KEYS_MAX + 1).map(|n| format!("x{n}")).collect();
    let values = |count: usize| {
        let value = |n: usize| (keys[n].as_str(), "", n as u64 + 2);
        let values: Vec<_> = (0..count).map(value).collect();
        ack(&[node_delta(&id(2), 1), signed(2, &HAS, &values)])
    };
    tested.receive(&from(2), values(OTHER_KEYS_MAX + 1)).await;
    assert_eq!(tested.state_of(&run(2, 1)).map(|(at, _)| at), Some(1));
    assert_eq!(tested.faults().of(Fault::Room), 1);
    tested.receive(&from(2), values(OTHER_KEYS_MAX)).await;
    let (version, values) = tested.state_of(&run(2, 1)).unwrap();
    assert_eq!((version, values.len()), (17, OTHER_KEYS_MAX + 1));
    prove_sound(&mut tested).await;
}

#[tokio::test(start_paused = true)]
async fn state_with_the_highest_version_does_not_stop_gossip() {
    let mut tested = TestNode::start(1, 1).await;
    let highest = of_n2(&certificate(2), &[("b/0", "x", 1 << 53)]);
    tested.receive(&from(2), ack(&[highest])).await;
    assert!(tested.state_of(&run(2, 1)).is_some());
    // Node 2 gets a delta that must leave its own state out.
    assert!(tested.receive(&from(2), syn(&[])).await.is_some());
    prove_sound(&mut tested).await;
}

#[tokio::test(start_paused = true)]
async fn highly_compressible_state_silences_no_node() {
    let (mut rogue, mut victim) = (TestNode::start(2, 1).await, TestNode::start(1, 1).await);
    let texts = "x".repeat(5_000);
    for bucket in 0..BUCKETS_MAX {
        rogue.set(&bucket_key(bucket), &texts);
    }
    let mut other = TestNode::start(3, 1).await;
    tell_all(&mut rogue, &mut victim).await;
    tell_all(&mut victim, &mut other).await;
}

/// Sends the whole state of node 2 to a node, in a few messages.
async fn tell_all(from: &mut TestNode, to: &mut TestNode) {
    for _ in 0..6 {
        to.fetch(from).await;
    }
    assert_eq!(to.faults().total(), 0, "{:?}", to.faults());
    let (version, values) = to.state_of(&run(2, 1)).unwrap();
    assert_eq!((version, values.len()), (1_028, 1_028));
}
