//! The order in which the node processes arriving gossip.
//!
//! Each peer has a queue of its own, and the peers take turns, one message each. So a message waits
//! only for the backlog of its own peer, and for one message of each other peer. Messages beyond a
//! peer's budget wait in its queue. While the queue is full, the reader of the link waits for room.
//!
//! The queue and the budget belong to the peer, not to its link. So a peer cannot renew them by
//! dialling again, and the node still reads the messages of a peer that has left.
//!
//! This module uses no I/O, clock or lock.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use tidings_bounds::TokenBucket;
use tidings_identity::{NodeId, NodeRun};
use tokio::time::Instant;

/// The gossip of all peers that has arrived and is not taken yet.
///
/// The queue of a peer holds up to 64 messages, and accepts no more once it holds 1 MiB. While it
/// is full, the node reads nothing from the peer's control stream, so QUIC holds up the peer.
#[derive(Debug, Default)]
pub(crate) struct GossipScheduler {
    /// A budget outlasts links, so an entry stays until its peer has left.
    peers: BTreeMap<NodeId, PeerQueue>,
    /// The peers that take turns. Every peer with messages is either here or in `throttled`.
    ready: VecDeque<NodeId>,
    /// The peers that have used up their budget, by the time when they may continue.
    throttled: BTreeSet<(Instant, NodeId)>,
}

/// The result of [`GossipScheduler::take`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum NextGossip {
    /// The next message.
    Message(NodeRun, Bytes),
    /// All queued messages are beyond budgets until this time.
    At(Instant),
    /// No message is queued.
    Nothing,
}

#[derive(Debug)]
struct PeerQueue {
    messages: VecDeque<(NodeRun, Bytes)>,
    bytes: usize,
    /// Whether the peer is in `ready` or `throttled`.
    is_listed: bool,
    message_rate: TokenBucket,
    byte_rate: TokenBucket,
}

impl GossipScheduler {
    /// Queues a message, or returns it if the queue of its peer is full.
    pub(crate) fn push(&mut self, from: NodeRun, message: Bytes) -> Result<(), (NodeRun, Bytes)> {
        let queue = match self.peers.get_mut(&from.node) {
            Some(queue) => queue,
            None => self.peers.entry(from.node.clone()).or_default(),
        };
        if queue.messages.len() >= MESSAGES_MAX || queue.bytes >= BYTES_MAX {
            return Err((from, message));
        }
        if !queue.is_listed {
            queue.is_listed = true;
            self.ready.push_back(from.node.clone());
        }
        queue.bytes += message.len();
        queue.messages.push_back((from, message));
        Ok(())
    }

    pub(crate) fn take(&mut self, now: Instant) -> NextGossip {
        while self.throttled.first().is_some_and(|(at, _)| *at <= now) {
            let released = self.throttled.pop_first();
            self.ready.extend(released.map(|(_, peer)| peer));
        }
        while let Some(peer) = self.ready.pop_front() {
            let Some(queue) = self.peers.get_mut(&peer) else {
                continue;
            };
            if let Some(at) = queue.throttled_until(now) {
                self.throttled.insert((at, peer));
                continue;
            }
            let Some((from, message)) = queue.messages.pop_front() else {
                // All messages of the peer were discarded.
                queue.is_listed = false;
                continue;
            };
            queue.bytes -= message.len();
            queue.message_rate.overdraw(1, now);
            queue.byte_rate.overdraw(message.len(), now);
            queue.is_listed = !queue.messages.is_empty();
            if queue.is_listed {
                self.ready.push_back(peer);
            }
            return NextGossip::Message(from, message);
        }
        let next = self.throttled.first();
        next.map_or(NextGossip::Nothing, |(at, _)| NextGossip::At(*at))
    }

    /// Drops the budget of a peer, unless messages of it wait.
    pub(crate) fn forget(&mut self, peer: &NodeId) {
        if self.peers.get(peer).is_some_and(|queue| !queue.is_listed) {
            self.peers.remove(peer);
        }
    }

    /// Drops the queued messages from this incarnation of a peer. Returns their number.
    pub(crate) fn discard(&mut self, run: &NodeRun) -> u64 {
        let Some(queue) = self.peers.get_mut(&run.node) else {
            return 0;
        };
        let before = queue.messages.len();
        let is_of_other = |(from, _): &(NodeRun, Bytes)| from.incarnation != run.incarnation;
        queue.messages.retain(is_of_other);
        queue.bytes = queue
            .messages
            .iter()
            .map(|(_, message)| message.len())
            .sum();
        (before - queue.messages.len()) as u64
    }
}

impl PeerQueue {
    /// Returns the time from which on the next message is within the budget, unless it is already.
    fn throttled_until(&self, now: Instant) -> Option<Instant> {
        let for_messages = self.message_rate.overdrawn_until(now);
        for_messages.max(self.byte_rate.overdrawn_until(now))
    }
}

impl Default for PeerQueue {
    fn default() -> Self {
        Self {
            messages: VecDeque::new(),
            bytes: 0,
            is_listed: false,
            message_rate: TokenBucket::per_second(MESSAGES_PER_SECOND.into(), MESSAGES_BURST),
            byte_rate: TokenBucket::per_second(BYTES_PER_SECOND.into(), BYTES_BURST),
        }
    }
}

/// The number of messages that a peer's queue holds at most.
const MESSAGES_MAX: usize = 64;
/// A peer's queue accepts no more messages once it holds this many bytes: sixteen of the
/// longest messages.
const BYTES_MAX: usize = 1 << 20;
/// A node announces its changes at most once a millisecond, with two messages. It answers each
/// announcement of this node with one message, and gossips twelve times a second besides.
const MESSAGES_PER_SECOND: u32 = 4_096;
const MESSAGES_BURST: u32 = MESSAGES_PER_SECOND;
/// Four times the default budget for a node's changes, because a peer also passes on digests and
/// the changes of other nodes.
const BYTES_PER_SECOND: u32 = 32 << 20;
/// A joining node receives the whole gossip state at once. This is half of the largest state.
const BYTES_BURST: u32 = 2 * BYTES_PER_SECOND;

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use proptest::prelude::*;

    use super::*;

    fn run(peer: u8) -> NodeRun {
        let node = NodeId::parse(&format!("n{peer}")).unwrap();
        NodeRun::new(node, 1.into(), ([10, 0, 0, peer], 1).into())
    }

    /// Pushes until the queue of a peer is full.
    fn fill(scheduler: &mut GossipScheduler, peer: &NodeRun, bytes: usize) {
        let message = Bytes::from_static(&[0; 65_507][..bytes]);
        while scheduler.push(peer.clone(), message.clone()).is_ok() {}
    }

    fn count(had: &mut [(u128, u128)], from: &NodeRun, sizes: &[usize]) {
        let peer = (1..).zip(sizes).zip(had);
        for ((_, size), had) in peer.filter(|((peer, _), _)| run(*peer) == *from) {
            *had = (had.0 + 1, had.1 + *size as u128);
        }
    }

    fn taken(scheduler: &mut GossipScheduler, now: Instant) -> Option<NodeRun> {
        match scheduler.take(now) {
            NextGossip::Message(from, _) => Some(from),
            NextGossip::At(_) | NextGossip::Nothing => None,
        }
    }

    #[test]
    fn the_queue_of_a_peer_is_bounded_in_messages_and_bytes() {
        let mut scheduler = GossipScheduler::default();
        fill(&mut scheduler, &run(1), 10);
        fill(&mut scheduler, &run(2), 65_507);
        let waiting =
            |scheduler: &GossipScheduler, peer| scheduler.peers[&run(peer).node].messages.len();
        assert_eq!(waiting(&scheduler, 1), MESSAGES_MAX);
        assert_eq!(waiting(&scheduler, 2), BYTES_MAX.div_ceil(65_507));
    }

    #[test]
    fn discarding_affects_one_run_and_makes_room() {
        let mut scheduler = GossipScheduler::default();
        let now = Instant::now();
        let (first, second) = (
            run(1),
            NodeRun {
                incarnation: 2.into(),
                ..run(1)
            },
        );
        scheduler.push(first.clone(), Bytes::new()).unwrap();
        scheduler.push(second.clone(), Bytes::new()).unwrap();
        assert_eq!(scheduler.discard(&first), 1);
        assert_eq!(taken(&mut scheduler, now), Some(second.clone()));
        assert_eq!(taken(&mut scheduler, now), None);
        fill(&mut scheduler, &first, 65_507);
        scheduler.discard(&first);
        assert_eq!(scheduler.take(now), NextGossip::Nothing);
        scheduler.push(second.clone(), Bytes::new()).unwrap();
        assert_eq!(taken(&mut scheduler, now), Some(second));
        assert_eq!(scheduler.discard(&run(9)), 0);
    }

    #[test]
    fn gossip_over_budget_waits_until_the_budget_refills() {
        let mut scheduler = GossipScheduler::default();
        let start = Instant::now();
        let mut had = 0;
        let at = loop {
            fill(&mut scheduler, &run(1), 0);
            match scheduler.take(start) {
                NextGossip::Message(..) => had += 1,
                NextGossip::At(at) => break at,
                NextGossip::Nothing => panic!("it is full"),
            }
        };
        assert!(had >= MESSAGES_PER_SECOND as usize && had <= MESSAGES_PER_SECOND as usize + 1);
        assert!(start < at && at <= start + Duration::from_millis(1));
        assert_eq!(
            scheduler.take(at - Duration::from_nanos(1)),
            NextGossip::At(at)
        );
        assert_eq!(taken(&mut scheduler, at), Some(run(1)));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]
        /// Peers 1 to 3 always fill their queues. Peer 9 sends a message now and then.
        #[test]
        fn backlog_of_a_peer_delays_no_other_and_budgets_hold(
            sizes in prop::array::uniform3(0usize..=65_507),
            steps in prop::collection::vec((0u64..3_000, 0usize..400), 1..40),
        ) {
            let mut scheduler = GossipScheduler::default();
            let start = Instant::now();
            let mut now = start;
            let mut had = [(0u128, 0u128); 3];
            for (wait_us, takes) in steps {
                now += Duration::from_micros(wait_us);
                for _ in 0..takes {
                    for (peer, size) in (1..).zip(sizes) {
                        fill(&mut scheduler, &run(peer), size);
                    }
                    let Some(from) = taken(&mut scheduler, now) else { break };
                    count(&mut had, &from, &sizes);
                }
                scheduler.push(run(9), Bytes::new()).unwrap();
                let mut turns = (0..4).map_while(|_| taken(&mut scheduler, now));
                let before = turns.by_ref().take_while(|from| *from != run(9));
                before.for_each(|from| count(&mut had, &from, &sizes));
                prop_assert!(
                    scheduler.peers[&run(9).node].messages.is_empty(),
                    "it waited for more than a message of each other"
                );
            }
            let nanos = (now - start).as_nanos();
            for (messages, bytes) in had {
                let allowed = |per_second: u32, burst: u32| {
                    nanos * u128::from(per_second) / 1_000_000_000 + u128::from(burst)
                };
                prop_assert!(messages <= allowed(MESSAGES_PER_SECOND, MESSAGES_BURST) + 1);
                prop_assert!(bytes <= allowed(BYTES_PER_SECOND, BYTES_BURST) + 65_507);
            }
        }

        #[test]
        fn a_peer_gets_all_of_its_budget_while_others_flood(peers in 1u8..8) {
            let mut scheduler = GossipScheduler::default();
            let start = Instant::now();
            let mut had = 0;
            for ms in 0..500 {
                let now = start + Duration::from_millis(ms);
                // One peer sends as much as a busy node does, and all others as much as they can.
                for _ in 0..3 {
                    scheduler.push(run(0), Bytes::new()).unwrap();
                }
                for other in 1..=peers {
                    fill(&mut scheduler, &run(other), 100);
                }
                for _ in 0..3 * (usize::from(peers) + 1) {
                    had += usize::from(taken(&mut scheduler, now) == Some(run(0)));
                }
            }
            prop_assert!(had >= 3 * 500 - 3, "{had}");
        }
    }
}
