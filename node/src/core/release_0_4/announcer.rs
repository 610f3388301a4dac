//! The sending side: which subscriptions a peer may lack, and the frames that bring them there.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};

use parking_lot::Mutex;
use rustc_hash::FxBuildHasher;
use tidings_identity::NodeId;
use tidings_membership::MemberId;
use tidings_transport::{CHANGES_VERSION, Frame, Peer, SendError};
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
    /// Whether a peer may need announcements. Otherwise the announcer knows no subscription.
    is_active: AtomicBool,
    /// Held while `is_active` changes.
    switching: Mutex<()>,
    pub(super) activated: Notify,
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
            is_active: AtomicBool::new(false),
            switching: Mutex::default(),
            activated: Notify::new(),
        }
    }

    pub(crate) fn is_active(&self) -> bool {
        self.is_active.load(SeqCst)
    }

    /// Begins to announce, unless it does already. `add_all` has to [add](Self::add) all subscriptions.
    pub(crate) fn activate(&self, add_all: impl FnOnce()) {
        let _switching = self.switching.lock();
        if !self.is_active.swap(true, SeqCst) {
            add_all();
            self.activated.notify_one();
        }
    }

    pub(super) fn deactivate_unless(&self, is_needed: impl FnOnce() -> bool) {
        let _switching = self.switching.lock();
        if !is_needed() {
            self.is_active.store(false, SeqCst);
            self.log.lock().clear();
        }
    }

    /// Adds a subscription. It must be in this node's view already, so that any later write of the
    /// gossip state includes it.
    pub(crate) fn add(&self, session: SessionId, subscription: Announced) {
        let sessions = self.sessions.pin();
        let progress = sessions.get_or_insert_with(session.number(), Mutex::default);
        let mut progress = progress.lock();
        let mut log = self.log.lock();
        if self.is_active() {
            log.remove(session.number(), subscription.member);
            progress.newest = log.add(session.number(), subscription);
        }
    }

    pub(crate) fn remove(&self, session: SessionId, members: impl IntoIterator<Item = MemberId>) {
        for member in members.into_iter().take_while(|_| self.is_active()) {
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
        if !self.serves(peer) {
            return Ok(());
        }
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
        if !self.serves(peer) {
            return Ok(());
        }
        progress.newest = self.newest();
        let after = |known| self.log.lock().after(known).collect();
        self.catch_up(peer, progress, after, send)
    }

    /// Whether the peer may need announcements. Its version is unknown before its first link.
    #[inline]
    fn serves(&self, peer: &Peer) -> bool {
        self.is_active() && peer.version() < CHANGES_VERSION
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
        let known = announced.max(self.confirmed.lock().number(peer));
        let mut numbers = numbers_after(known).into_iter();
        let frames = std::iter::from_fn(|| self.log.lock().encode(&mut numbers));
        for (payload, number) in frames {
            send(&Frame::new(HEADER, payload.into()))?;
            self.counters.announcements_sent.fetch_add(1, Relaxed);
            progress.announced.advance(peer, Mark { number, ..goal });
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
