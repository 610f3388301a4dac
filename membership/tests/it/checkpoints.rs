//! Gossip carries the members even when there are change streams, and does so within a small
//! budget.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use tidings_bounds::Count;
use tidings_identity::{NodeId, NodeRun};
use tidings_membership::{Limit, Links, MemberId, Metadata, Profile, Scope};
use tokio::time::{Instant, sleep, timeout};

use crate::switchboard::{Node, Setup, Switchboard, contents, number, pattern, setup, until};

#[tokio::test(start_paused = true)]
async fn quiet_node_publishes_its_members_within_seconds_although_no_peer_needs_them() {
    let nodes = cluster(3, |_, _| true).await;
    let before = nodes[1].membership.stats().bytes_in;
    nodes[0].join_random(3_000, 1);
    let version = timeout(2 * SOON, nodes[0].membership.written()).await;
    let version = version.unwrap().unwrap();

    let run = setup(0).run;
    let has = || nodes[1].view().has(&run.node, run.incarnation, version);
    until("the peer has the checkpoint", SOON, has).await;
    let received = nodes[1].membership.stats().bytes_in - before;
    assert!(received > 3_000 * 32, "{received} bytes");
}

#[tokio::test(start_paused = true)]
async fn checkpoint_never_fills_a_slow_link() {
    let nodes = cluster(2, |_, _| true).await;
    nodes[0].join_random(5_000, 1);
    for _ in 0..10 {
        let before = nodes[1].membership.stats().bytes_in;
        sleep(Duration::from_secs(1)).await;
        let bits = 8 * (nodes[1].membership.stats().bytes_in - before);
        assert!(bits < 500_000, "{bits} bits in a second");
    }
}

#[tokio::test(start_paused = true)]
async fn churn_keeps_to_the_budget_and_a_peer_without_a_link_catches_up_afterwards() {
    let nodes = cluster(3, through_hub).await;
    let mut members: Vec<_> = (0..5_000).map(|n| join(&nodes[0], n)).collect();
    let mut sent_at_first = 0;
    for second in 0..300 {
        if second == 10 {
            sent_at_first = nodes[0].membership.stats().bytes_out;
        }
        for n in (0..50).map(|n| 50 * second + n) {
            nodes[0].leave(&topic(n), members[n]);
            members.push(join(&nodes[0], members.len()));
        }
        sleep(Duration::from_secs(1)).await;
    }
    let per_second = (nodes[0].membership.stats().bytes_out - sent_at_first) / 290;
    assert!((1_000..6_000).contains(&per_second), "{per_second}");

    sleep(Duration::from_secs(400)).await;
    assert_eq!(contents(&nodes[2].view()), contents(&nodes[0].view()));
}

#[tokio::test(start_paused = true)]
async fn members_beyond_the_size_of_a_checkpoint_reach_linked_peers_and_return_to_gossip() {
    let nodes = cluster(3, through_hub).await;
    let first = nodes[0].join("first");
    let shows = |n: usize, count| nodes[n].view().count_memberships().1 == count;
    until("the peer without a link has it", SOON, || shows(2, 1)).await;

    let large = join_large(&nodes[0], 1_000);
    until("the linked peer has all", SOON, || shows(1, 1_001)).await;
    let reached = || nodes[0].membership.reached_limits();
    until("the limit is reported", SOON, || !reached().is_empty()).await;
    assert_eq!(reached()[0].limit, Limit::Checkpoint);

    nodes[0].leave("first", first);
    for member in &large[2..] {
        nodes[0].leave("large", *member);
    }
    until("gossip has the rest", SOON, || shows(2, 2)).await;
    assert_eq!(contents(&nodes[2].view()), contents(&nodes[0].view()));
}

#[tokio::test(start_paused = true)]
async fn node_beyond_the_size_of_a_checkpoint_reports_no_limit_while_all_peers_are_linked() {
    let nodes = cluster(2, |_, _| true).await;
    join_large(&nodes[0], 1_000);
    sleep(SOON).await;
    assert_eq!(nodes[1].view().count_memberships().1, 1_000);
    assert_eq!(nodes[0].membership.reached_limits(), []);
}

#[tokio::test(start_paused = true)]
async fn growing_cluster_drops_the_checkpoints_that_would_fill_its_memory() {
    let board = Switchboard::default();
    let mut nodes = Vec::new();
    add_node(&board, &mut nodes, |_, _| true).await;
    join_large(&nodes[0], 800);
    nodes[0].membership.written().await.unwrap();
    for _ in 1..20 {
        add_node(&board, &mut nodes, |_, _| true).await;
    }
    sleep(SOON).await;
    let written = timeout(Duration::from_secs(60), nodes[0].membership.written());
    assert!(written.await.is_err());
    assert_eq!(nodes[19].view().count_memberships().1, 800);
}

#[tokio::test(start_paused = true)]
async fn departure_of_a_node_with_a_long_checkpoint_takes_one_short_update() {
    let board = Switchboard::default();
    let mut nodes = Vec::new();
    for _ in 0..2 {
        add_node(&board, &mut nodes, |_, _| true).await;
    }
    sleep(SOON).await;
    // The peer misses the whole checkpoint.
    board.cut(|_, _| false);
    nodes[0].join_random(3_000, 1);
    nodes[0].membership.written().await.unwrap();
    sleep(Duration::from_millis(10)).await;
    board.heal();

    let before = nodes[1].membership.stats().bytes_in;
    nodes[0].membership.depart(SOON).await;
    until("it has left", SOON, || nodes[1].live() == ["n1"]).await;
    let received = nodes[1].membership.stats().bytes_in - before;
    assert!(received < 16_000, "{received} bytes");
}

#[tokio::test(start_paused = true)]
async fn checkpoint_does_not_bypass_the_limit_on_the_memberships_of_peers() {
    let board = Switchboard::default();
    let mut nodes = Vec::new();
    add_node(&board, &mut nodes, |_, _| true).await;
    nodes[0].join_random(100, 1);
    nodes[0].membership.written().await.unwrap();

    let mut full = setup(1);
    full.config.peer_memberships_bytes_max = Count::of::<1_000>();
    add_node_with(&board, &mut nodes, full, |_, _| true).await;
    sleep(SOON).await;
    assert_eq!(nodes[0].live(), ["n0", "n1"]);
    assert_eq!(nodes[1].live(), ["n1"]);
}

fn topic(n: usize) -> String {
    format!("user.{n:016x}")
}

fn join(node: &Node, n: usize) -> MemberId {
    node.join(&topic(n))
}

/// Joins one topic many times, each with 4 kB of metadata.
fn join_large(node: &Node, count: u16) -> Vec<MemberId> {
    let json = format!(r#"{{"a":"{}"}}"#, "x".repeat(4_000));
    let profile = Profile {
        metadata: Metadata::parse(&json).unwrap(),
        ..Profile::default()
    };
    let join = |n: u16| {
        let member = MemberId::from_bytes(u128::from(n).to_be_bytes());
        let share = &mut node.membership.share();
        let scope = Scope::default();
        node.membership
            .join_within(share, &scope, &pattern("large"), member, &profile)
            .unwrap();
        member
    };
    (0..count).map(join).collect()
}

/// Says whether two nodes have a link.
type Topology = fn(usize, usize) -> bool;

fn through_hub(one: usize, other: usize) -> bool {
    one == 1 || other == 1
}

/// Starts nodes, and waits until all see each other.
async fn cluster(count: usize, are_linked: Topology) -> Vec<Node> {
    let board = Switchboard::default();
    board.cut(are_linked);
    let mut nodes = Vec::new();
    for _ in 0..count {
        add_node(&board, &mut nodes, are_linked).await;
    }
    let all_see_all = || nodes.iter().all(|node| node.live().len() == count);
    until("all nodes see each other", SOON, all_see_all).await;
    nodes
}

async fn add_node(board: &Switchboard, nodes: &mut Vec<Node>, are_linked: Topology) {
    add_node_with(board, nodes, setup(nodes.len()), are_linked).await;
}

/// Starts a node whose links have a change stream in each direction.
async fn add_node_with(
    board: &Switchboard,
    nodes: &mut Vec<Node>,
    node: Setup,
    are_linked: Topology,
) {
    let last = nodes.len();
    let links = StreamLinks {
        board: board.clone(),
        local: last,
        are_linked,
        since: Instant::now(),
    };
    nodes.push(Node::start_on(board, node, &[0, 1], links).await);
    let peers = (0..last).filter(|peer| are_linked(*peer, last));
    for (from, to) in peers.flat_map(|peer| [(peer, last), (last, peer)]) {
        let opening = nodes[to].membership.change_reader(setup(from).run);
        let mut writer = nodes[from].membership.change_writer(0);
        nodes[to].tasks.spawn(async move {
            let mut reader = opening.await;
            loop {
                writer.changed().await;
                let messages = Vec::from_iter(std::iter::from_fn(|| writer.next_message()));
                if reader.apply(&messages).await.is_err() {
                    return;
                }
            }
        });
    }
}

struct StreamLinks {
    board: Switchboard,
    local: usize,
    are_linked: Topology,
    since: Instant,
}

impl Links for StreamLinks {
    fn gossip(&self, to: SocketAddr, message: Bytes) -> bool {
        self.board.links(setup(self.local).run).gossip(to, message)
    }

    fn carry_changes(&self) -> bool {
        true
    }

    fn probe(&self, to: &NodeRun, message: Bytes) {
        self.board.deliver(setup(self.local).run, to.addr, message);
    }

    fn is_linked(&self, run: &NodeRun) -> bool {
        (self.are_linked)(self.local, number(run.addr))
    }

    fn unanswered(&self) -> Vec<(NodeId, Instant)> {
        let unlinked = (0..3).filter(|peer| !(self.are_linked)(self.local, *peer));
        unlinked.map(|n| (setup(n).run.node, self.since)).collect()
    }
}

const SOON: Duration = Duration::from_secs(5);
