//! How soon the nodes of a cluster and one that joins it know each other.

use std::time::Duration;

use crate::switchboard::{Node, Setup, Switchboard, cluster, members, setup, until};
use tidings_identity::NodeRun;

/// Far less than the 250 ms between two rounds of gossip. The network delivers in 1 ms.
const AT_ONCE: Duration = Duration::from_millis(20);

/// Waits until all nodes show all others. Returns how long that took.
async fn met(nodes: &[Node]) -> Duration {
    let all_see_all = || nodes.iter().all(|node| node.live().len() == nodes.len());
    until("all see each other", Duration::from_secs(5), all_see_all).await
}

#[tokio::test(start_paused = true)]
async fn a_joining_node_and_all_others_know_each_other_at_once() {
    let board = Switchboard::default();
    let mut nodes = cluster(&board, 10).await;
    let member = nodes[7].join("a");
    // It knows the address of one node only.
    nodes.push(Node::start(&board, 10, &[4]).await);
    let took = met(&nodes).await;
    assert!(took < AT_ONCE, "{took:?}");
    assert_eq!(members(&nodes[10].view(), "a"), [member]);
}

#[tokio::test(start_paused = true)]
async fn the_next_run_of_a_dead_node_is_known_at_once() {
    let board = Switchboard::default();
    let mut nodes = cluster(&board, 5).await;
    drop(nodes.pop());
    let next = Setup {
        run: NodeRun {
            incarnation: 2.into(),
            ..setup(4).run
        },
        ..setup(4)
    };
    nodes.push(Node::start_with(&board, next, &[1]).await);
    let shown = || {
        let run = |node: &Node| node.view().run(&setup(4).run.node);
        let mut others = nodes[..4].iter();
        others.all(|node| run(node) == Some((2.into(), true))) && nodes[4].live().len() == 5
    };
    let took = until("its next run is live", Duration::from_secs(5), shown).await;
    assert!(took < AT_ONCE, "{took:?}");
}
