//! The bodies of long calls and answers, while they travel in parts.
//!
//! The caller pushes the parts of its call, and pulls those of the answer. So a node never has to
//! ask a question in order to answer one, which would deadlock two nodes whose links are both full.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tidings_identity::NodeId;
use tidings_transport::{Budget, BudgetShare};
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep};

use super::wire::{ANSWER_BYTES_MAX, CALL_BYTES_MAX, PARTS_UNDER_WAY, PullPart, PushPart};

/// The bodies that are under way from or to each peer. Those of one peer share one part of the
/// node's memory budget, and a body without room is refused.
#[derive(Debug)]
pub(crate) struct Parts {
    budget: Arc<Budget>,
    by_peer: Mutex<HashMap<NodeId, PeerBodies>>,
    /// Wakes the task that removes abandoned bodies.
    used: Notify,
}

#[derive(Debug)]
struct PeerBodies {
    /// Ids are random, so those of the two nodes do not collide.
    by_id: HashMap<u64, LongBody>,
    held: BudgetShare,
}

#[derive(Debug)]
struct LongBody {
    bytes: Vec<u8>,
    /// How many bytes of a call have arrived. Fewer than its length means that it has a gap.
    received: usize,
    last_part: Instant,
    /// Tells the gateway that its answer has left this node, by being dropped.
    _sending: Option<oneshot::Sender<()>>,
}

impl Parts {
    pub(crate) fn new(budget: &Arc<Budget>) -> Self {
        Self {
            budget: Arc::clone(budget),
            by_peer: Mutex::default(),
            used: Notify::new(),
        }
    }

    /// Adds a part to a call. The parts that are under way together may arrive in any order. Returns
    /// false, and forgets the call, if there is no room or a part before those is missing.
    pub(crate) fn push(&self, peer: NodeId, part: &PushPart) -> bool {
        self.of_peer(peer, |bodies| {
            let known = bodies.take(part.id);
            let mut body = known.unwrap_or_else(|| LongBody::new(Vec::new(), None));
            if part.offset >= body.received + PARTS_UNDER_WAY * CALL_BYTES_MAX {
                return false;
            }
            let end = part.offset + part.bytes.len();
            body.bytes.resize(end.max(body.bytes.len()), 0);
            body.bytes[part.offset..end].copy_from_slice(&part.bytes);
            body.received = body.bytes.len().min(body.received + part.bytes.len());
            body.last_part = Instant::now();
            bodies.put(part.id, body)
        })
    }

    /// Returns the body of a call, if all of its bytes have arrived.
    pub(super) fn take_call(&self, peer: &NodeId, id: u64, bytes: usize) -> Option<Bytes> {
        let body = self.of_peer(peer.clone(), |bodies| bodies.take(id))?;
        (body.received == bytes && body.bytes.len() == bytes).then(|| body.bytes.into())
    }

    /// Holds an answer until the peer has pulled it. Returns its id, or none if there is no room.
    pub(super) fn hold_answer(
        &self,
        peer: NodeId,
        answer: Bytes,
        sending: oneshot::Sender<()>,
    ) -> Option<u64> {
        let id = rand::random();
        let body = LongBody::new(answer.into(), Some(sending));
        let is_held = self.of_peer(peer, |bodies| bodies.put(id, body));
        is_held.then_some(id)
    }

    /// Returns a part of an answer, and forgets the answer after its last part.
    pub(crate) fn pull(&self, peer: NodeId, part: &PullPart) -> Option<Bytes> {
        self.of_peer(peer, |bodies| {
            let body = bodies.by_id.get_mut(&part.id)?;
            body.last_part = Instant::now();
            let rest = body.bytes.get(part.offset..)?;
            let next = Bytes::copy_from_slice(&rest[..rest.len().min(ANSWER_BYTES_MAX)]);
            if next.len() == rest.len() {
                bodies.take(part.id);
            }
            Some(next)
        })
    }

    /// Forgets the bodies whose callers have given up, for as long as the node runs.
    pub(crate) async fn expire(self: Arc<Self>) {
        loop {
            if self.by_peer.lock().is_empty() {
                self.used.notified().await;
            }
            sleep(PAUSE_MAX / 4).await;
            self.by_peer.lock().retain(|_, bodies| {
                let abandoned = bodies
                    .by_id
                    .extract_if(|_, body| body.last_part.elapsed() > PAUSE_MAX);
                let freed: usize = abandoned.map(|(_, body)| body.cost()).sum();
                bodies.held.set(bodies.held.bytes() - freed);
                !bodies.by_id.is_empty()
            });
        }
    }

    fn of_peer<T>(&self, peer: NodeId, change: impl FnOnce(&mut PeerBodies) -> T) -> T {
        let mut by_peer = self.by_peer.lock();
        self.used.notify_one();
        change(by_peer.entry(peer).or_insert_with(|| PeerBodies {
            by_id: HashMap::new(),
            held: self.budget.part(),
        }))
    }
}

impl PeerBodies {
    fn put(&mut self, id: u64, body: LongBody) -> bool {
        let held = self.held.bytes() + body.cost();
        if held > self.held.share() {
            return false;
        }
        self.held.set(held);
        self.by_id.insert(id, body);
        true
    }

    fn take(&mut self, id: u64) -> Option<LongBody> {
        let body = self.by_id.remove(&id)?;
        self.held.set(self.held.bytes() - body.cost());
        Some(body)
    }
}

impl LongBody {
    fn new(bytes: Vec<u8>, sending: Option<oneshot::Sender<()>>) -> Self {
        Self {
            bytes,
            received: 0,
            last_part: Instant::now(),
            _sending: sending,
        }
    }

    /// Returns the bytes that it counts for in the budget. The fixed part bounds the number of bodies.
    fn cost(&self) -> usize {
        self.bytes.capacity() + 1024
    }
}

/// After this time without a part, a body counts as abandoned.
const PAUSE_MAX: Duration = Duration::from_secs(30);

#[cfg(test)]
mod tests {
    use super::*;

    fn part(id: u64, offset: usize, bytes: usize) -> PushPart {
        let bytes = vec![7; bytes].into();
        PushPart { id, offset, bytes }
    }

    #[tokio::test]
    async fn call_with_a_missing_part_or_of_another_peer_is_not_taken() {
        let parts = Parts::new(&Arc::new(Budget::new(1 << 20)));
        let [peer, other] = ["n1", "n2"].map(|name| NodeId::parse(name).unwrap());
        assert!(parts.push(peer.clone(), &part(1, 0, 10)));
        assert!(parts.push(peer.clone(), &part(1, 20, 10)));
        assert_eq!(parts.take_call(&peer, 1, 30), None);
        assert!(
            !parts.push(peer.clone(), &part(1, 60 << 10, 10)),
            "too far ahead"
        );
        assert!(parts.push(peer.clone(), &part(2, 0, 10)));
        assert_eq!(parts.take_call(&other, 2, 10), None);
        assert_eq!(parts.take_call(&peer, 2, 20), None);
    }

    #[tokio::test]
    async fn parts_are_put_in_order() {
        let parts = Parts::new(&Arc::new(Budget::new(1 << 20)));
        let peer = NodeId::parse("n1").unwrap();
        for (offset, text) in [(4, "e"), (0, "ab"), (2, "cd")] {
            let (id, bytes) = (1, text.into());
            assert!(parts.push(peer.clone(), &PushPart { id, offset, bytes }));
        }
        assert_eq!(parts.take_call(&peer, 1, 5).unwrap(), "abcde");
    }

    #[tokio::test(start_paused = true)]
    async fn abandoned_bodies_are_bounded_and_return_their_memory() {
        let budget = Arc::new(Budget::new(1 << 20));
        let parts = Arc::new(Parts::new(&budget));
        let peer = NodeId::parse("n1").unwrap();
        let (sending, mut sent) = oneshot::channel();
        parts
            .hold_answer(peer.clone(), "answer".into(), sending)
            .unwrap();
        let taken = (0..10_000).filter(|id| parts.push(peer.clone(), &part(*id, 0, 1)));
        assert!((100..512).contains(&taken.count()));
        let expiring = tokio::time::timeout(2 * PAUSE_MAX, Arc::clone(&parts).expire());
        expiring.await.unwrap_err();
        assert_eq!(budget.held(), 0);
        assert_eq!(sent.try_recv(), Err(oneshot::error::TryRecvError::Closed));
    }
}
