//! A witness can pass on a heartbeat, but cannot forge one.

use tokio::time::Instant;

use crate::exchange::test_node::{TestNode, run};
use crate::wire::heartbeat::{Heartbeat, HeartbeatCheck};
use crate::wire::indirect_probe::IndirectProbe;

#[tokio::test(start_paused = true)]
async fn witness_cannot_forge_a_sign_of_life() {
    let mut tested = TestNode::start(1, 1).await;
    let mut origin = TestNode::start(2, 1).await;
    tested.fetch(&mut origin).await;

    tokio::time::advance(std::time::Duration::from_secs(1)).await;
    let mut source = origin.record_signer.heartbeat.clone().unwrap();
    let genuine = source.next(Instant::now());
    let forged = |count| Heartbeat { count, token: 7 };
    for (heartbeat, expected) in [
        (genuine, HeartbeatCheck::New),
        (genuine, HeartbeatCheck::Old),
        (forged(1), HeartbeatCheck::Old),
        (forged(genuine.count + 1), HeartbeatCheck::Forged),
    ] {
        let mut probe = IndirectProbe {
            origin: run(2, 1),
            heartbeat,
            target: tested.run.node.clone(),
            is_answer: true,
        };
        assert_eq!(tested.exchange.guard.verify_probe(&mut probe), expected);
        assert_eq!(probe.heartbeat, genuine);
    }
}
