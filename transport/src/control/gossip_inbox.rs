use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use tidings_identity::{NodeId, NodeRun};
use tokio::sync::Notify;
use tokio::task::coop::consume_budget;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use crate::control::gossip_scheduler::{GossipScheduler, NextGossip};

/// The receiver of the gossip that arrives, message by message, each with its sender. The sender's
/// name comes from its certificate, its incarnation and address from its Hello.
///
/// The peers take turns, so a peer's backlog delays no other peer. Up to 64 messages or 1 MiB of
/// each peer wait here. If more arrive, the node stops reading the control stream of that peer
/// until there is room. Each peer has a budget of 4,096 messages and 32 MiB a second. After a rest
/// it may use one second's messages and 64 MiB at once. Messages beyond the budget wait.
///
/// Once the receiver is dropped, the node drops all gossip that arrives.
#[derive(derive_more::Debug)]
#[debug("GossipReceiver {{ .. }}")]
pub struct GossipReceiver {
    gossip: Arc<GossipInbox>,
    token: CancellationToken,
}

/// Passes gossip from the readers of the control streams to the [`GossipReceiver`].
#[derive(Debug, Default)]
pub(crate) struct GossipInbox {
    state: Mutex<State>,
    /// Wakes the receiver.
    filled: Notify,
}

#[derive(Debug, Default)]
struct State {
    scheduler: GossipScheduler,
    /// Wakes readers that are blocked on a peer's full queue. Only peers with such
    /// readers are here.
    blocked: BTreeMap<NodeId, Arc<Notify>>,
    /// The receiver was dropped.
    is_closed: bool,
}

impl GossipReceiver {
    /// Creates the receiver, which ends when `token` is cancelled.
    pub(crate) fn new(gossip: Arc<GossipInbox>, token: CancellationToken) -> Self {
        Self { gossip, token }
    }

    /// Waits for the next message. Returns `None` when the transport has ended. Cancelling the
    /// call loses nothing.
    pub async fn recv(&mut self) -> Option<(NodeRun, Bytes)> {
        // Let other tasks on this thread run, however much gossip there is.
        consume_budget().await;
        loop {
            let at = match self.gossip.take() {
                NextGossip::Message(from, message) => return Some((from, message)),
                NextGossip::At(at) => Some(at),
                NextGossip::Nothing => None,
            };
            tokio::select! {
                biased;
                () = self.token.cancelled() => return None,
                () = self.gossip.filled.notified() => {}
                () = sleep_until(at.unwrap_or_else(Instant::now)), if at.is_some() => {}
            }
        }
    }
}

impl Drop for GossipReceiver {
    fn drop(&mut self) {
        let mut state = self.gossip.state.lock();
        let State { blocked, .. } = std::mem::replace(
            &mut *state,
            State {
                is_closed: true,
                ..State::default()
            },
        );
        drop(state);
        blocked.values().for_each(|room| room.notify_waiters());
    }
}

impl GossipInbox {
    /// Queues a message, and waits for room if the queue of its peer is full. Returns false if
    /// there is no receiver.
    pub(crate) async fn push(&self, from: NodeRun, message: Bytes) -> bool {
        let mut waiting = (from, message);
        loop {
            let made_room = {
                let mut state = self.state.lock();
                if state.is_closed {
                    return false;
                }
                waiting = match state.scheduler.push(waiting.0, waiting.1) {
                    Ok(()) => break,
                    Err(waiting) => waiting,
                };
                let room = state.blocked.entry(waiting.0.node.clone()).or_default();
                // From here on `made_room` catches every wake-up, even before it is awaited.
                Arc::clone(room).notified_owned()
            };
            made_room.await;
        }
        self.filled.notify_one();
        true
    }

    /// Drops the queued messages from this incarnation of a peer. Returns their number.
    pub(crate) fn discard(&self, run: &NodeRun) -> u64 {
        let mut state = self.state.lock();
        let discarded = state.scheduler.discard(run);
        state.wake_readers(&run.node);
        discarded
    }

    /// Drops the budget of a peer that has left.
    pub(crate) fn forget(&self, peer: &NodeId) {
        self.state.lock().scheduler.forget(peer);
    }

    fn take(&self) -> NextGossip {
        let mut state = self.state.lock();
        let next = state.scheduler.take(Instant::now());
        if let NextGossip::Message(from, _) = &next {
            state.wake_readers(&from.node);
        }
        next
    }
}

impl State {
    fn wake_readers(&mut self, peer: &NodeId) {
        if let Some(room) = self.blocked.remove(peer) {
            room.notify_waiters();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Waker};
    use std::time::Duration;

    use tokio::time::timeout;

    use super::*;

    fn run(peer: &str) -> NodeRun {
        NodeRun::new(peer.parse().unwrap(), 1.into(), ([10, 0, 0, 1], 1).into())
    }

    fn gossip() -> (Arc<GossipInbox>, GossipReceiver, CancellationToken) {
        let (gossip, token) = (Arc::<GossipInbox>::default(), CancellationToken::new());
        let receiver = GossipReceiver::new(gossip.clone(), token.clone());
        (gossip, receiver, token)
    }

    /// Pushes until a push has to wait. Returns the number of accepted messages.
    fn fill(gossip: &GossipInbox, peer: &str) -> usize {
        let mut cx = Context::from_waker(Waker::noop());
        let mut pushed = 0;
        while pin!(gossip.push(run(peer), Bytes::from_static(b"flood")))
            .poll(&mut cx)
            .is_ready()
        {
            pushed += 1;
        }
        pushed
    }

    #[tokio::test(start_paused = true)]
    async fn peer_with_a_full_inbox_waits_and_delays_no_other() {
        let (gossip, mut receiver, _token) = gossip();
        let full = fill(&gossip, "a");
        let mut waits = pin!(gossip.push(run("a"), Bytes::from_static(b"late")));
        let mut cx = Context::from_waker(Waker::noop());
        assert!(waits.as_mut().poll(&mut cx).is_pending());
        assert!(gossip.push(run("b"), Bytes::from_static(b"hi")).await);
        assert_eq!(receiver.recv().await.unwrap().0, run("a"));
        assert_eq!(receiver.recv().await.unwrap().0, run("b"));
        let waits = timeout(Duration::from_secs(1), waits).await;
        assert_eq!(waits, Ok(true), "there is room");
        for _ in 1..full {
            assert_eq!(receiver.recv().await.unwrap().1, "flood");
        }
        assert_eq!(receiver.recv().await.unwrap().1, "late");
    }

    #[tokio::test(start_paused = true)]
    async fn gossip_budget_refills_over_time() {
        let (gossip, mut receiver, _token) = gossip();
        let start = Instant::now();
        let flood = async {
            for _ in 0..3 * 4_096 {
                gossip.push(run("a"), Bytes::new()).await;
            }
        };
        let receive = async {
            for _ in 0..3 * 4_096 {
                receiver.recv().await;
            }
        };
        tokio::join!(flood, receive);
        let took = start.elapsed().as_millis();
        assert!((1_950..2_050).contains(&took), "{took} ms");
    }

    #[tokio::test(start_paused = true)]
    async fn senders_do_not_wait_without_a_receiver() {
        let (gossip, receiver, _token) = gossip();
        fill(&gossip, "a");
        let waits = gossip.push(run("a"), Bytes::new());
        let ends = async {
            tokio::task::yield_now().await;
            drop(receiver);
        };
        assert!(!tokio::join!(waits, ends).0);
        assert!(!gossip.push(run("b"), Bytes::new()).await);
    }

    #[tokio::test]
    async fn gossip_inbox_ends_with_the_transport() {
        let (_gossip, mut receiver, token) = gossip();
        let cancel = async { token.cancel() };
        assert_eq!(tokio::join!(receiver.recv(), cancel).0, None);
    }
}
