//! Clusters whose digests do not fit into one message.

use tidings_identity::{NodeId, NodeRun};

use crate::exchange::test_node::{TestNode, cluster};
use crate::wire::gossip_message::{GossipMessage, NodeDelta, Value};
use crate::wire::name_range::NameRange;

/// Gives a node the unsigned states of these nodes, whose names are as long as possible.
fn add_states(node: &mut TestNode, numbers: impl Iterator<Item = u32>) {
    for number in numbers {
        let value = Value {
            key: "witness".into(),
            value: "1.".into(),
            version: 1,
        };
        node.exchange.states.apply(NodeDelta {
            node: long_named(number),
            from: 0,
            values: vec![value],
            version: 1,
        });
    }
}

fn long_named(number: u32) -> NodeRun {
    let letter = char::from(b'a' + (number % 26) as u8);
    let name = NodeId::parse(&format!("{letter}{number:x>62}")).unwrap();
    NodeRun::new(name, 1.into(), ([10, 1, 0, 1], 1).into())
}

#[tokio::test(start_paused = true)]
async fn pages_cover_all_names_and_bring_news_in_both_directions() {
    let [mut asker, mut peer] = [1, 2].map(|n| TestNode::start(n, 1));
    asker.fetch(&mut peer);
    peer.fetch(&mut asker);
    // The two nodes would cut their pages at different names.
    add_states(&mut asker, 0..3_000);
    add_states(&mut peer, 0..5_000);
    peer.down.extend((3_000..5_000).map(long_named));
    asker.set("b/0", "of the asker");
    peer.set("b/0", "of the peer");

    let mut listed = 0;
    let mut next = Some(NameRange::default());
    while let Some(range) = next {
        let syn_ack = peer
            .receive(&asker.run.clone(), asker.request(&peer.run, Some(&range)))
            .unwrap();
        listed += GossipMessage::read(&syn_ack, cluster().as_str())
            .unwrap()
            .digest
            .len();
        let received = asker.take(&peer.run, &syn_ack);
        received
            .answer
            .and_then(|ack| peer.receive(&asker.run, ack));
        next = received.next;
    }

    assert_eq!(listed, 5_002);
    assert_eq!(asker.state_of(&peer.run), peer.state_of(&peer.run));
    assert_eq!(peer.state_of(&asker.run), asker.state_of(&asker.run));
    assert_eq!(asker.faults().total() + peer.faults().total(), 0);
}

#[tokio::test(start_paused = true)]
async fn stranger_gets_chitchats_format_however_many_nodes_there_are() {
    let [mut joiner, mut seed] = [1, 2].map(|n| TestNode::start(n, 1));
    add_states(&mut seed, 0..5_000);
    seed.down.extend((0..5_000).map(long_named));

    let syn_ack = seed
        .receive(&joiner.run.clone(), joiner.syn(&seed.run))
        .unwrap();
    assert!(
        GossipMessage::read(&syn_ack, cluster().as_str())
            .unwrap()
            .range
            .is_all()
    );
    let ack = joiner.receive(&seed.run, syn_ack).unwrap();
    seed.receive(&joiner.run, ack);

    assert_eq!(joiner.state_of(&seed.run), seed.state_of(&seed.run));
    assert_eq!(seed.state_of(&joiner.run), joiner.state_of(&joiner.run));
}
