//! Random messages. Gossip must continue after any message that the guard accepts.

use proptest::prelude::*;

use crate::exchange::message_builder::{
    ack, certificate, digest_entry, id, id_at, node_delta, signed, syn, syn_ack, u64_bytes, value,
    version as version_alone,
};

use crate::exchange::test_node::{TestNode, prove_sound, run, run_paused};

/// A number that is often a boundary value.
fn number() -> impl Strategy<Value = u64> {
    prop_oneof![8 => 0..8_u64, 1 => Just(1 << 53), 1 => Just(u64::MAX)]
}

/// Mostly incarnation 1 of one of the nodes 1 to 4. Node 1 is the one under test.
fn some_id() -> impl Strategy<Value = Vec<u8>> {
    (1..5_u8, prop_oneof![20 => Just(1), 1 => 2..4_u64])
        .prop_map(|(n, run)| id_at(&format!("n{n}"), run, &[10, 0, 0, n], 4_000))
}

/// The delta of one node, mostly well-formed: versions increase by these steps.
fn some_delta() -> impl Strategy<Value = Vec<u8>> {
    let key = prop_oneof![
        12 => (0..9_u8).prop_map(|n| format!("b/{n}")),
        4 => "x[0-9]?",
        2 => Just("left".to_owned()),
        1 => Just("clients".to_owned()),
        1 => ".?",
    ];
    let step = prop_oneof![30 => 1..3_u64, 1 => Just(0), 1 => number()];
    let state = prop_oneof![30 => Just(0_u8), 1 => 0..4_u8];
    let one = (key, "[a-z]{0,9}", step, state);
    let zero = prop_oneof![20 => Just(0), 1 => number()];
    let values = proptest::collection::vec(one, 0..6);
    let alone = proptest::option::weighted(0.1, number());
    let from = prop_oneof![6 => Just(0), 1 => number()];
    (some_id(), zero, from, values, alone).prop_map(|(id, gone, from, values, alone)| {
        let mut bytes = [vec![0], id, u64_bytes(gone), u64_bytes(from)].concat();
        let mut version = from;
        for (key, text, step, state) in values {
            version = version.wrapping_add(step);
            bytes.extend(value(&key, &text, version));
            *bytes.last_mut().unwrap() = state;
        }
        bytes.extend(alone.into_iter().flat_map(version_alone));
        bytes
    })
}

/// Correctly signed records of one of the nodes 2 to 4, sometimes with one left out.
fn some_signed_delta() -> impl Strategy<Value = Vec<u8>> {
    let key = prop_oneof![
        12 => (0..9_u8).prop_map(|n| format!("b/{n}")),
        2 => "x[0-9]",
        1 => Just("left".to_owned()),
    ];
    let values = proptest::collection::btree_map(key, ("[a-z]{0,9}", 1..4_u64), 0..6);
    let held_back = proptest::option::weighted(0.2, any::<prop::sample::Index>());
    (2..5_u8, values, held_back).prop_map(|(n, values, held_back)| {
        let shown = certificate(n);
        let mut version = 1;
        let mut says = vec![("cert", shown.as_str(), version)];
        for (key, (text, step)) in &values {
            version += step;
            says.push((key, text, version));
        }
        let sealed: Vec<_> = (0..says.len())
            .map(|at| {
                let has: Vec<_> = says[..at].iter().map(|(key, _, at)| (*key, *at)).collect();
                signed(n, &has, &says[at..=at])
            })
            .collect();
        let without = held_back.map(|index| index.index(sealed.len()));
        let kept = sealed.into_iter().enumerate();
        let kept = kept.filter(|(at, _)| Some(*at) != without);
        let values: Vec<_> = kept.map(|(_, bytes)| bytes).collect();
        [node_delta(&id(n), 0), values.concat()].concat()
    })
}

fn some_message() -> impl Strategy<Value = Vec<u8>> {
    let entry =
        (some_id(), number(), number()).prop_map(|(id, beat, at)| digest_entry(&id, beat, at));
    let entries = proptest::collection::vec(entry, 0..5).prop_map(|mut entries| {
        // Mostly sorted, as a digest must be.
        entries.sort_by_key(|entry| entry[..4].to_vec());
        entries.dedup_by_key(|entry| entry[..4].to_vec());
        entries
    });
    let one = prop_oneof![1 => some_delta(), 2 => some_signed_delta()];
    let delta = proptest::collection::vec(one, 0..4);
    (entries, delta, 0..8_u8).prop_map(|(entries, delta, kind)| match kind {
        0 => syn(&entries),
        1..5 => ack(&delta),
        _ => syn_ack(&entries, &delta),
    })
}

/// An edit of a message: its position, the new bytes, and the number of bytes replaced.
type Change = (prop::sample::Index, Vec<u8>, usize);

fn changes() -> impl Strategy<Value = Vec<Change>> {
    let bytes = prop_oneof![
        proptest::collection::vec(any::<u8>(), 0..3),
        Just(vec![0xff; 8]),
        Just(u64_bytes(1 << 53)),
    ];
    proptest::collection::vec((any::<prop::sample::Index>(), bytes, 0..9_usize), 0..4)
}

fn changed(mut bytes: Vec<u8>, changes: Vec<Change>) -> Vec<u8> {
    for (at, with, len) in changes {
        let at = at.index(bytes.len() + 1);
        let end = (at + len).min(bytes.len());
        bytes.splice(at..end, with);
    }
    bytes
}

/// Returns real messages between nodes 2 and 3. They are too short to be compressed, so
/// that an edit changes the content.
async fn honest_messages() -> Vec<Vec<u8>> {
    let (mut a, mut b) = (TestNode::start(2, 1).await, TestNode::start(3, 1).await);
    let mut messages = Vec::new();
    for round in 0..3 {
        a.set(&format!("b/{round}"), "text");
        b.set("b/0", &format!("text {round}"));
        let syn = a.syn(&b.run);
        let syn_ack = b.receive(&a.run, &syn).await.unwrap();
        let ack = a.receive(&b.run, &syn_ack).await.unwrap();
        b.receive(&a.run, &ack).await;
        messages.extend([syn, syn_ack, ack]);
    }
    messages
}

async fn feed(messages: Vec<Vec<u8>>) {
    let (mut victim, from) = (TestNode::start(1, 1).await, run(2, 1));
    for (n, message) in messages.into_iter().enumerate() {
        victim.receive(&from, message).await;
        victim.set("b/0", &n.to_string());
    }
    prove_sound(&mut victim).await;
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn random_messages_do_not_stop_gossip(
        messages in proptest::collection::vec(some_message(), 1..8),
    ) {
        let first = syn(&[2, 3, 4].map(|n| digest_entry(&id(n), 1, 0)));
        run_paused(feed([vec![first], messages].concat()));
    }

    #[test]
    fn altered_honest_messages_do_not_stop_gossip(
        changes in proptest::collection::vec((0..9_usize, changes()), 1..12),
    ) {
        let honest = run_paused(honest_messages());
        let change = |(n, changes): (usize, _)| changed(honest[n].clone(), changes);
        run_paused(feed(changes.into_iter().map(change).collect()));
    }
}
