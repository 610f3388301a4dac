//! Clusters whose digests do not fit into one message.

use tidings_identity::{NodeId, NodeRun};

use crate::exchange::test_node::{TestNode, cluster};
use crate::wire::gossip_message::{GossipMessage, NodeDelta, Value};
use crate::wire::name_range::NameRange;

/// Gives a node the unsigned states of these nodes, whose names are as long as possible.
async fn add_states(node: &mut TestNode, numbers: impl Iterator<Item = u32>) {
    for number in numbers {
        let value = Value {
            key: "buckets".into(),
            value: "1.".into(),
            version: 1,
        };
        node.exchange
            .engine
            .apply(NodeDelta {
                node: long_named(number),
                from: 0,
                values: vec![value],
                version: 1,
            })
            .await;
    }
}

fn long_named(number: u32) -> NodeRun {
    let letter = char::from(b'a' + (number % 26) as u8);
    let name = NodeId::parse(&format!("{letter}{number:x>62}")).unwrap();
    NodeRun::new(name, 1.into(), ([10, 1, 0, 1], 1).into())
}

#[tokio::test(start_paused = true)]
async fn pages_cover_all_names_and_bring_news_in_both_directions() {
    let [mut asker, mut peer] = TestNode::several().await;
    asker.fetch(&mut peer).await;
    peer.fetch(&mut asker).await;
    // The two nodes would cut their pages at different names.
    add_states(&mut asker, 0..3_000).await;
    add_states(&mut peer, 0..5_000).await;
    peer.down.extend((3_000..5_000).map(long_named));
    asker.set("b/0", "of the asker");
    peer.set("b/0", "of the peer");

    let mut listed = 0;
    let mut next = Some(NameRange::default());
    while let Some(range) = next {
        let syn_ack = peer
            .receive(&asker.run.clone(), asker.request(&peer.run, &range))
            .await
            .unwrap();
        listed += GossipMessage::read(&syn_ack, cluster().as_str())
            .unwrap()
            .digest
            .len();
        let received = asker.take(&peer.run, &syn_ack).await;
        if let Some(ack) = received.answer {
            peer.receive(&asker.run, ack.message).await;
        }
        next = received.next;
    }

    assert_eq!(listed, 5_002);
    assert_eq!(asker.state_of(&peer.run), peer.state_of(&peer.run));
    assert_eq!(peer.state_of(&asker.run), asker.state_of(&asker.run));
    assert_eq!(asker.faults().total() + peer.faults().total(), 0);
}

#[tokio::test(start_paused = true)]
async fn node_beyond_the_limit_is_refused_until_another_is_forgotten() {
    let [mut tested, last, mut excess] = TestNode::several().await;
    add_states(&mut tested, 1..8_192).await;
    tested
        .receive(&last.run, last.exchange.engine.local().update(0).unwrap())
        .await;
    assert_eq!(tested.state_of(&last.run), last.state_of(&last.run));

    let greeting = excess.exchange.engine.local().update(0).unwrap();
    let received = tested.take(&excess.run, &greeting).await;
    assert_eq!(received.without_room, [excess.run.clone()]);
    assert_eq!(tested.state_of(&excess.run), None);

    tested.exchange.forget(&long_named(1), true);
    tested.receive(&excess.run, greeting).await;
    excess.set("b/0", "news");
    let own_name = NameRange::only(&excess.run.node);
    let syn_ack = excess
        .receive(
            &tested.run.clone(),
            tested.request(&excess.run.clone(), &own_name),
        )
        .await;
    tested.receive(&excess.run, syn_ack.unwrap()).await;
    assert_eq!(tested.state_of(&excess.run), excess.state_of(&excess.run));
}
