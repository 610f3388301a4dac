//! How soon the nodes of a cluster and one that joins it know each other.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use crate::switchboard::{Node, Setup, Switchboard, cluster, members, routine_pause, setup, until};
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
    let has_member = || members(&nodes[10].view(), "a") == [member];
    until("it has the member", AT_ONCE - took, has_member).await;
}

#[tokio::test(start_paused = true)]
async fn a_node_that_its_seed_has_only_greeted_does_not_claim_to_show_all_nodes() {
    let board = Switchboard::default();
    let _nodes = cluster(&board, 3).await;
    // The seed gets the new node's state, but not the question that follows it.
    let sent = AtomicUsize::new(0);
    board.accept(move |from, to| {
        from != 3 && to != 3 || from == 0 || to == 0 && sent.fetch_add(1, Relaxed) == 0
    });
    let node = Node::start(&board, 3, &[0]).await;
    until("the seed is live", AT_ONCE, || node.live().len() == 2).await;
    assert_eq!(node.view().nodes().len(), 2);
    assert!(!node.view().shows_all_nodes());

    board.accept(|_, _| true);
    let shows_all = || node.view().shows_all_nodes();
    until("all are shown", routine_pause(), shows_all).await;
    assert_eq!(node.live().len(), 4);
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
