//! The sending side: which subscriptions a peer may lack, and the frames that bring them there.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use parking_lot::Mutex;
use rustc_hash::FxBuildHasher;
use tidings_identity::NodeId;
use tidings_membership::MemberId;
use tidings_transport::{Frame, PUSH_VERSION, Peer, SendError};
use tokio::sync::Notify;

use super::subscription_log::SubscriptionLog;
use super::wire::{Announced, HEADER};
use crate::core::registry::SessionId;
use crate::core::stats::Counters;

/// Announces the subscriptions of this node. Lanes keep only the frames of one publisher in order, so
/// each publisher announces a subscription itself, once to each peer that it sends to.
#[derive(Debug)]
pub(crate) struct Announcer {
    log: Mutex<SubscriptionLog>,
    /// The progress of each open session that has ever subscribed.
    sessions: papaya::HashMap<u64, Mutex<Progress>, FxBuildHasher>,
    /// The subscriptions that peers are known to have from gossip.
    confirmed: Mutex<Marks>,
    counters: Arc<Counters>,
    /// Notified while there are more than [`FEW`] subscriptions.
    has_many: Notify,
    /// Notified when a peer of version 0.3, which learns only from gossip, may lack a subscription.
    pub(crate) needs_gossip: Notify,
}

/// How far one publisher has got with its announcements.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    /// The number of the newest subscription that it has to announce.
    newest: u64,
    announced: Marks,
}

/// Says that a peer has the subscriptions up to a number.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Mark {
    /// The mark is void after the next [reset](Peer::resets), because the peer may have lost them.
    resets: u64,
    number: u64,
}

/// The latest mark of each peer. Like the transport's records of peers, they are never removed.
#[derive(Debug, Default)]
struct Marks(BTreeMap<NodeId, Mark>);

impl Announcer {
    pub(crate) fn new(counters: Arc<Counters>) -> Self {
        Self {
            log: Mutex::default(),
            sessions: papaya::HashMap::default(),
            confirmed: Mutex::default(),
            counters,
            has_many: Notify::new(),
            needs_gossip: Notify::new(),
        }
    }

    /// Adds a subscription. It must be in this node's view already, so that any later write of the
    /// gossip state includes it.
    pub(crate) fn add(&self, session: SessionId, subscription: Announced) {
        let sessions = self.sessions.pin();
        let progress = sessions.get_or_insert_with(session.number(), Mutex::default);
        let mut progress = progress.lock();
        let mut log = self.log.lock();
        progress.newest = log.add(session.number(), subscription);
        if log.len() > FEW {
            self.has_many.notify_one();
        }
    }

    pub(crate) fn remove(&self, session: SessionId, members: impl IntoIterator<Item = MemberId>) {
        for member in members {
            self.log.lock().remove(session.number(), member);
        }
    }

    pub(crate) fn forget(&self, session: SessionId) {
        self.sessions.pin().remove(&session.number());
    }

    /// Queues the subscriptions of a session that the peer may lack. After an error, the session's
    /// message must not be sent: the lane has counted the refused frame as lost in its place.
    #[inline]
    pub(crate) fn announce(&self, peer: &Peer, session: SessionId) -> Result<(), SendError> {
        let session = session.number();
        let sessions = self.sessions.pin();
        let Some(progress) = sessions.get(&session) else {
            return Ok(());
        };
        let after = |known| self.log.lock().of_session_after(session, known);
        let send = |frame: &Frame| peer.send(session, frame).map(drop);
        self.catch_up(peer, &mut progress.lock(), after, send)
    }

    /// Like [`announce`](Self::announce), for a publisher that sends on behalf of all sessions.
    pub(crate) fn announce_all(
        &self,
        peer: &Peer,
        progress: &mut Progress,
        send: impl FnMut(&Frame) -> Result<(), SendError>,
    ) -> Result<(), SendError> {
        progress.newest = self.newest();
        let after = |known| self.log.lock().after(known).collect();
        self.catch_up(peer, progress, after, send)
    }

    fn catch_up(
        &self,
        peer: &Peer,
        progress: &mut Progress,
        numbers_after: impl FnOnce(u64) -> Vec<u64>,
        mut send: impl FnMut(&Frame) -> Result<(), SendError>,
    ) -> Result<(), SendError> {
        let goal = Mark::new(peer, progress.newest);
        let announced = progress.announced.number(peer);
        if announced >= goal.number {
            return Ok(());
        }
        if (1..PUSH_VERSION).contains(&peer.version()) {
            self.needs_gossip.notify_one();
        } else {
            let known = announced.max(self.confirmed.lock().number(peer));
            let mut numbers = numbers_after(known).into_iter();
            let frames = std::iter::from_fn(|| self.log.lock().encode(&mut numbers));
            for (payload, number) in frames {
                send(&Frame::new(HEADER, payload.into()))?;
                self.counters.announcements_sent.fetch_add(1, Relaxed);
                progress.announced.advance(peer, Mark { number, ..goal });
            }
        }
        progress.announced.advance(peer, goal);
        Ok(())
    }

    /// Returns the number of the newest subscription.
    pub(crate) fn newest(&self) -> u64 {
        self.log.lock().newest
    }

    /// Records that gossip has brought a peer up to this mark.
    pub(crate) fn confirm(&self, peer: &Peer, mark: Mark) {
        self.confirmed.lock().advance(peer, mark);
    }

    /// Whether a confirmation from this peer would cost less than announcing what it may lack.
    pub(crate) fn may_lack_many(&self, peer: &Peer) -> bool {
        let known = self.confirmed.lock().number(peer);
        self.log.lock().after(known).nth(FEW).is_some()
    }

    /// Waits until there are so many subscriptions that a peer [may lack many](Self::may_lack_many).
    pub(crate) async fn wait_for_many(&self) {
        while self.log.lock().len() <= FEW {
            self.has_many.notified().await;
        }
    }
}

impl Mark {
    pub(crate) fn new(peer: &Peer, number: u64) -> Self {
        let resets = peer.resets();
        Self { resets, number }
    }
}

impl Marks {
    /// Returns the number up to which a peer has the subscriptions.
    fn number(&self, peer: &Peer) -> u64 {
        let mark = self.0.get(peer.name());
        let valid = mark.filter(|mark| mark.resets == peer.resets());
        valid.map_or(0, |mark| mark.number)
    }

    fn advance(&mut self, peer: &Peer, mark: Mark) {
        let latest = self.0.entry(peer.name().clone()).or_default();
        *latest = mark.max(*latest);
    }
}

/// This many subscriptions take about as many packets as a question and its answer.
const FEW: usize = 64;
