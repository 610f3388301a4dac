//! Flow control for publishers on other nodes: withholds their credit while their messages
//! fill mailboxes here.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tidings_identity::NodeId;
use tidings_transport::{Credit, Peer};
use tokio::sync::mpsc;
use tokio::task::{JoinSet, yield_now};
use tokio::time::{Instant, MissedTickBehavior, interval_at, timeout};

use super::full_queues::{BlockingQueue, FullQueues};

/// The publishers on peers whose credit is withheld: up to [`WITHHELD_MAX`] of each peer. Any more
/// get their credit at once.
#[derive(Debug)]
pub(crate) struct CreditGate {
    /// The withheld credit of each peer, by publisher.
    withheld: Mutex<HashMap<NodeId, HashMap<u64, WithheldCredit>>>,
    started: mpsc::UnboundedSender<Withholding>,
    /// The longest wait for one mailbox.
    wait_max: Duration,
}

/// The withheld credit of one publisher.
#[derive(Debug, Default)]
struct WithheldCredit {
    /// The mailboxes that have to get room first.
    full_queues: Arc<FullQueues>,
    /// The furthest position for which the publisher has requested credit meanwhile.
    requested: Option<u64>,
}

/// A publisher on a peer, and the mailboxes that have to get room before it gets its credit.
pub(crate) type Withholding = (Arc<Peer>, u64, Arc<FullQueues>);

impl CreditGate {
    /// Starts without withheld credit. The receiver returns what is withheld, for
    /// [`give`](Self::give).
    pub(crate) fn new(wait_max: Duration) -> (Self, mpsc::UnboundedReceiver<Withholding>) {
        #[expect(
            clippy::disallowed_methods,
            reason = "it has at most one entry for each publisher whose credit is withheld"
        )]
        let (started, to_give) = mpsc::unbounded_channel();
        let withheld = Mutex::default();
        (
            Self {
                withheld,
                started,
                wait_max,
            },
            to_give,
        )
    }

    /// Handles a message of a peer's publisher that has filled these mailboxes,
    /// requests credit, or both.
    pub(crate) fn received(
        &self,
        peer: &Arc<Peer>,
        publisher: u64,
        full_queues: Vec<Arc<dyn BlockingQueue>>,
        credit_request: Option<u64>,
    ) {
        let mut all = self.withheld.lock();
        if !full_queues.is_empty() {
            let of_peer = all.entry(peer.name().clone()).or_default();
            if of_peer.len() < WITHHELD_MAX && !of_peer.contains_key(&publisher) {
                let withheld = WithheldCredit::default();
                let full_queues = Arc::clone(&withheld.full_queues);
                // Fails only when the node has stopped.
                let _ = self
                    .started
                    .send((Arc::clone(peer), publisher, full_queues));
                of_peer.insert(publisher, withheld);
            }
        }
        let of_peer = all.get_mut(peer.name());
        if let Some(withheld) = of_peer.and_then(|of_peer| of_peer.get_mut(&publisher)) {
            withheld.requested = withheld.requested.max(credit_request);
            let awaited = Arc::clone(&withheld.full_queues);
            drop(all);
            // Without the lock, because one message may fill thousands of mailboxes.
            awaited.add(full_queues);
            return;
        }
        drop(all);
        if let Some(position) = credit_request {
            give(peer, publisher, position);
        }
    }

    /// Returns a future that waits for the mailboxes that a peer's publishers have filled, if there
    /// are any.
    pub(crate) fn room(&self, peer: &NodeId) -> Option<impl Future<Output = ()> + Send + use<>> {
        let all = self.withheld.lock();
        let of_peer = all.get(peer)?.values();
        let full_queues = FullQueues::default();
        for withheld in of_peer {
            full_queues.add(withheld.full_queues.queues());
        }
        let wait_max = self.wait_max;
        Some(async move {
            // Other publishers may fill a mailbox again and again.
            let _ = timeout(wait_max, full_queues.room(wait_max)).await;
        })
    }

    /// Gives all withheld credit, each as soon as its mailboxes have room.
    pub(crate) async fn give(self: Arc<Self>, mut started: mpsc::UnboundedReceiver<Withholding>) {
        let mut waiting = JoinSet::new();
        loop {
            tokio::select! {
                Some(withheld) = started.recv() => {
                    waiting.spawn(Arc::clone(&self).release_one(withheld));
                }
                Some(_) = waiting.join_next() => {}
                else => return,
            }
        }
    }

    async fn release_one(self: Arc<Self>, (peer, publisher, full_queues): Withholding) {
        let mut repeats = interval_at(Instant::now() + REPEAT, REPEAT);
        repeats.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let ended = loop {
            tokio::select! {
                () = full_queues.room(self.wait_max) => {}
                // Without this, the publisher would stop waiting as if this node were silent.
                _ = repeats.tick() => {
                    give(&peer, publisher, CREDIT_WITHHELD);
                    continue;
                }
            }
            let mut all = self.withheld.lock();
            // The map and this task each hold a reference. A third reference means that `received`
            // is about to add mailboxes.
            let is_complete = Arc::strong_count(&full_queues) == 2;
            // New messages may have filled mailboxes meanwhile.
            if is_complete && full_queues.is_empty() {
                let of_peer = all.entry(peer.name().clone()).or_default();
                let ended = of_peer.remove(&publisher);
                if of_peer.is_empty() {
                    all.remove(peer.name());
                }
                break ended;
            }
            drop(all);
            if !is_complete {
                yield_now().await;
            }
        };
        if let Some(position) = ended.and_then(|withheld| withheld.requested) {
            give(&peer, publisher, position);
        }
    }
}

fn give(peer: &Peer, publisher: u64, position: u64) {
    peer.give(Credit {
        publisher,
        position,
    });
}

/// The position that tells a publisher that its credit is withheld and not lost.
pub(crate) const CREDIT_WITHHELD: u64 = 0;
/// The number of publishers of one peer whose credit can be withheld at a time. Others get
/// their credit at once.
const WITHHELD_MAX: usize = 4 << 10;
/// How often a publisher learns that its credit is withheld: several times in the period after
/// which it would stop waiting.
const REPEAT: Duration = Duration::from_millis(100);

#[cfg(test)]
mod tests {

    use bytes::Bytes;
    use tidings_identity::{Authority, Identity, Incarnation, Validity};
    use tidings_membership::MemberId;
    use tidings_transport::{Budget, Config, Local, Net, Receive, SystemNet, Transport, Violation};
    use tokio_util::sync::CancellationToken;
    use tokio_util::task::TaskTracker;

    use super::*;
    use crate::config::Count;
    use crate::core::mailbox::publisher_id::PublisherId;
    use crate::core::mailbox::runs::Taken;
    use crate::core::mailbox::{Mailbox, MailboxConfig, PushOutcome, Subscriber};
    use crate::core::message::Message;
    use crate::core::registry::SessionId;

    struct Nobody;

    impl Receive for Nobody {
        fn frames(
            &self,
            _: &Arc<Peer>,
            _: Incarnation,
            frames: &mut std::slice::Iter<'_, Bytes>,
        ) -> Result<(), Violation> {
            frames.for_each(drop);
            Ok(())
        }

        fn credit(&self, _: &Arc<Peer>, _: Incarnation, _: Credit) {}
    }

    fn peer(token: &CancellationToken) -> Arc<Peer> {
        let validity = Validity::starting(SystemNet.unix_time(), REPEAT * 1_000).unwrap();
        let authority = Authority::create(&"test".parse().unwrap(), validity).unwrap();
        let issued = authority.issue(&"a".parse().unwrap(), validity).unwrap();
        let ca = authority.certificate_pem();
        let identity = Identity::from_pem(ca, &issued.certificate_pem, &issued.key_pem).unwrap();
        let local = Local {
            listen: ([127, 0, 0, 1], 0).into(),
            advertise: None,
            incarnation: 1.into(),
            frame_bytes_max: 1_000,
            budget: Arc::new(Budget::new(usize::MAX)),
        };
        let (net, receive) = (Arc::new(SystemNet), Arc::new(Nobody));
        let (config, tasks, token) = (Config::default(), TaskTracker::new(), token.clone());
        let started = Transport::start(config, local, identity, net, receive, tasks, token);
        started.unwrap().0.peer(&"b".parse().unwrap())
    }

    /// Returns a full mailbox that asks publishers to wait.
    fn full() -> Arc<Mailbox> {
        let config = MailboxConfig {
            messages_max: Count::of::<1>(),
            ..MailboxConfig::default()
        };
        let budget = Arc::new(Budget::new(usize::MAX));
        let mailbox = Arc::new(Mailbox::new(config, &budget));
        let subscriber = Arc::new(Subscriber {
            member: MemberId::from_bytes([0; 16]),
            tag: 0,
            session: SessionId::new(1),
            is_private: false,
            queue: None,
            mailbox: Arc::clone(&mailbox),
            grant: None,
        });
        let message = Arc::new(Message::new("t".parse().unwrap(), "x"));
        let source = PublisherId::local(SessionId::new(2));
        let pushed = mailbox.push(source, &subscriber, &message, 0);
        assert_eq!(pushed, PushOutcome::KeptWithBackpressure);
        mailbox
    }

    #[tokio::test]
    async fn withheld_credit_is_bounded_and_given_once_there_is_room() {
        let token = CancellationToken::new();
        let (peer, mailbox) = (peer(&token), full());
        let (gate, started) = CreditGate::new(REPEAT * 100);
        let gate = Arc::new(gate);
        let full_queues = || vec![Arc::clone(&mailbox) as Arc<dyn BlockingQueue>];
        for publisher in 0..3 * WITHHELD_MAX as u64 {
            gate.received(&peer, publisher, full_queues(), Some(1));
            gate.received(&peer, publisher, Vec::new(), Some(2));
        }
        let count = || {
            gate.withheld
                .lock()
                .values()
                .map(HashMap::len)
                .sum::<usize>()
        };
        assert_eq!(count(), WITHHELD_MAX);

        let giving = Arc::clone(&gate).give(started);
        let emptied = async {
            mailbox.take(&mut Taken::default(), 1).unwrap();
            while count() > 0 {
                tokio::task::yield_now().await;
            }
        };
        tokio::select! {
            () = giving => panic!("it goes on as long as the node"),
            () = emptied => {}
        }
        // Nothing is withheld any more, and withholding begins anew.
        let again = full();
        gate.received(&peer, 1, vec![again as Arc<dyn BlockingQueue>], Some(3));
        assert_eq!(count(), 1);
        token.cancel();
    }
}
