//! What a witness can and cannot make a node believe.

use tokio::time::Instant;

use crate::fault::Fault;
use crate::gossip::test_node::{TestNode, node, run};
use crate::rounds::Incoming;
use crate::wire::heartbeat::Heartbeat;
use crate::wire::indirect_probe::IndirectProbe;

#[tokio::test(start_paused = true)]
async fn witness_cannot_forge_a_sign_of_life() {
    let mut tested = TestNode::start(1, 1).await;
    let mut origin = TestNode::start(2, 1).await;
    let syn = origin.gossip(tested.run.addr).await.remove(0).1;
    let syn_ack = tested.receive(&origin.run, syn).await.remove(0).1;
    let ack = origin.receive(&tested.run, syn_ack).await.remove(0).1;
    tested.receive(&origin.run, ack).await;

    tokio::time::advance(std::time::Duration::from_secs(1)).await;
    let mut source = origin.record_signer.heartbeat.clone().unwrap();
    let genuine = source.next(Instant::now());
    let forged = |count| Heartbeat { count, token: 7 };
    for heartbeat in [genuine, genuine, forged(1), forged(genuine.count + 1)] {
        let probe = IndirectProbe {
            origin: node(2, 1),
            heartbeat,
            target: tested.run.node.clone(),
            is_answer: true,
        };
        tested.receive(&run(3, 1), probe.write()).await;
    }

    let accepted = tested.shared.take_probes().into_iter();
    let accepted = accepted.map(|(_, message)| match message {
        Incoming::Indirect(probe) => probe.heartbeat,
        Incoming::Direct(probe) => panic!("{probe:?} was not sent"),
    });
    assert_eq!(accepted.collect::<Vec<_>>(), [genuine; 3]);
    assert_eq!(tested.faults().of(Fault::Beat), 1);
}
