//! A node behind a slow link learns large states in a few times the time that they take to cross it.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tidings_identity::NodeRun;
use tidings_membership::Links;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::sleep;
use tokio_util::task::TaskTracker;

use crate::switchboard::{Node, Switchboard, setup, until};

#[tokio::test(start_paused = true)]
async fn states_of_several_messages_arrive_side_by_side() {
    // Each state takes about 4.5 s.
    join_slowly(4, 5_000).await;
}

#[tokio::test(start_paused = true)]
async fn peers_do_not_all_forward_the_same_states() {
    // Each state takes about 0.9 s.
    join_slowly(14, 450).await;
}

#[tokio::test(start_paused = true)]
async fn digests_that_have_waited_behind_a_long_message_do_not_multiply_the_rest() {
    // The rest has several lengths, of which some are just below that of a truncated message.
    for topics in (1_400..=2_000).step_by(100) {
        let nodes = join_slowly(1, topics).await;
        sleep(PATIENCE).await;
        let received = nodes[1].membership.stats().bytes_in as usize;
        // A topic takes 48 bytes.
        assert!(
            received < 63 * topics,
            "{received} bytes for {topics} topics"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn exchange_of_several_pages_ends_although_confirmations_come_late() {
    let board = Switchboard::default();
    let (mut nodes, mut readers) = (Vec::new(), Vec::new());
    for n in 0..2 {
        let direction = Arc::new(Semaphore::new(1));
        let links = SlowLinks::new(&board, n, direction);
        let node = Node::start_on(&board, setup(n), &[], links).await;
        // A digest lists the linked peers. With these names, it has three pages.
        for peer in 2..300 {
            let mut run = setup(peer).run;
            run.node = format!("{peer:063}").parse().unwrap();
            readers.push(node.membership.change_reader(run).await);
        }
        nodes.push(node);
    }
    nodes[0].seeds.send_replace(vec![setup(1).run.addr]);
    sleep(Duration::from_secs(20)).await;

    let received = || nodes[0].membership.stats().bytes_in;
    let before = received();
    sleep(Duration::from_secs(20)).await;
    let bytes = received() - before;
    assert!(nodes[0].live().contains(&"n1".to_owned()));
    assert!(bytes < 100_000, "{bytes} bytes without news");
}

/// Lets node 0 join `peers` nodes, all with this many topics, and waits until all have all topics.
/// Returns the nodes, with node 0 last.
async fn join_slowly(peers: usize, topics: usize) -> Vec<Node> {
    let board = Switchboard::default();
    let directions = [(); 2].map(|()| Arc::new(Semaphore::new(1)));
    let mut nodes = Vec::new();
    for n in (1..=peers).chain([0]) {
        sleep(Duration::from_secs(2)).await;

        let direction = directions[n.min(1)].clone();
        let links = SlowLinks::new(&board, n, direction);
        let node = Node::start_on(&board, setup(n), &[], links).await;
        // Once buckets have been rewritten, a state is complete only with its last message.
        for half in 0..2 {
            node.join_random(topics / 2, 2 * n as u64 + half);
            sleep(Duration::from_secs(1)).await;
        }
        node.seeds.send_replace(vec![setup(1).run.addr]);
        nodes.push(node);
    }
    let is_complete = |node: &Node| node.view().count_memberships().1 == (peers + 1) * topics;
    let have_all = || nodes.iter().rev().all(is_complete);
    until("all have all topics", PATIENCE, have_all).await;
    nodes
}

/// The links of one node. Those to and from node 0 share 0.5 Mbit/s in each direction.
struct SlowLinks {
    board: Switchboard,
    local: NodeRun,
    /// The streams take turns with their packets.
    direction: Arc<Semaphore>,
    streams: Mutex<BTreeMap<NodeRun, mpsc::Sender<Queued>>>,
}

enum Queued {
    Gossip(Bytes),
    Confirmation(oneshot::Sender<()>),
}

impl SlowLinks {
    fn new(board: &Switchboard, n: usize, direction: Arc<Semaphore>) -> Self {
        Self {
            board: board.clone(),
            local: setup(n).run,
            direction,
            streams: Mutex::default(),
        }
    }

    fn send(&self, to: &NodeRun, item: Queued) {
        let mut streams = self.streams.lock();
        let stream = streams.entry(to.clone()).or_insert_with(|| self.open(to));
        assert!(stream.try_send(item).is_ok(), "the stream overflows");
    }

    fn open(&self, to: &NodeRun) -> mpsc::Sender<Queued> {
        let (stream, mut queue) = mpsc::channel(10_000);
        let (board, direction) = (self.board.clone(), self.direction.clone());
        let is_slow = [&self.local, to].contains(&&setup(0).run);
        let (from, to) = (self.local.clone(), to.addr);
        TaskTracker::new().spawn(async move {
            while let Some(item) = queue.recv().await {
                match item {
                    Queued::Confirmation(confirm) => _ = confirm.send(()),
                    Queued::Gossip(message) => {
                        sleep(Duration::from_millis(1)).await;
                        for packet in message.chunks(1_250).filter(|_| is_slow) {
                            let _turn = direction.acquire().await;
                            sleep(BYTE_TIME * packet.len() as u32).await;
                        }
                        board.deliver(from.clone(), to, message);
                    }
                }
            }
        });
        stream
    }
}

impl Links for SlowLinks {
    fn gossip(&self, to: SocketAddr, message: Bytes) -> bool {
        self.board.links(self.local.clone()).gossip(to, message)
    }

    fn gossip_to(&self, to: &NodeRun, message: Bytes) -> bool {
        self.send(to, Queued::Gossip(message));
        true
    }

    fn gossip_delivery(&self, to: &NodeRun) -> Option<BoxFuture<'static, ()>> {
        let (confirm, confirmed) = oneshot::channel();
        self.send(to, Queued::Confirmation(confirm));
        Some(Box::pin(async {
            _ = confirmed.await;
            sleep(CONFIRMATION_TIME).await;
        }))
    }

    fn probe(&self, to: &NodeRun, message: Bytes) {
        self.send(to, Queued::Gossip(message));
    }

    fn is_linked(&self, _: &NodeRun) -> bool {
        true
    }
}

const BYTE_TIME: Duration = Duration::from_micros(16);
/// The peer's reaction to a message may overtake its confirmation.
const CONFIRMATION_TIME: Duration = Duration::from_millis(300);
const PATIENCE: Duration = Duration::from_secs(45);
