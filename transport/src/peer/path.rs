//! Whether packets get to a peer and back, over whichever link it has.
//!
//! Time is counted in inspections and not read from a clock. So a node that was paused or starved
//! does not take its own delay for the peer's silence.

use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::{LinkNumber, MissingLink};

/// A node's measurements of the network path to one peer.
#[derive(Debug, Default)]
pub struct Path {
    is_down: AtomicBool,
    is_dormant: AtomicBool,
    /// The [`PathState`] that the last inspection found.
    state: AtomicU8,
    round_trip_us: AtomicU32,
    /// The shortest round trip of the link, which has no queues in it.
    round_trip_min_us: AtomicU32,
    history: Mutex<History>,
}

/// Whether frames get to a peer at the moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PathState {
    /// The peer acknowledges packets, however slowly.
    Moving,
    /// It has acknowledged nothing for half a second and two round trips.
    Stalled,
    /// It has acknowledged nothing for two seconds and three round trips, or membership
    /// calls it down.
    Unreachable,
}

/// QUIC's counters of one link, which only grow.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct PacketCounts {
    pub(crate) link: LinkNumber,
    /// Changes with each authentic packet of the peer.
    pub(crate) received: u64,
    /// Changes when the peer acknowledges packets.
    pub(crate) acknowledgements: u64,
    /// Changes with each packet that the peer has to acknowledge.
    pub(crate) sent: u64,
    pub(crate) lost_bytes: u64,
}

#[derive(Debug, Default)]
struct History {
    /// The counters at the last inspection. `None` if there was no link.
    last: Option<PacketCounts>,
    /// The number of the last inspection. Those of an idle peer are not consecutive.
    inspection: u64,
    /// `sent` at the last inspection that found an acknowledgement.
    sent_when_answered: u64,
    /// For how long the link has received nothing.
    silent: Duration,
    /// For how long the peer has owed an acknowledgement, or has had no link.
    unanswered: Duration,
    awaited: Option<AwaitedAnswer>,
    heard_at: Option<Instant>,
    losses: u64,
    /// Why the last dial of the peer failed, unless nobody answered it.
    refusal: Option<String>,
}

/// The wait for a sign of life from a peer that owes one. Any packet ends it.
#[derive(Debug, Clone, Copy)]
struct AwaitedAnswer {
    since: Instant,
    /// The length of the wait, counted in inspections.
    waited: Duration,
    /// The link and its count of received packets when the wait began.
    received: Option<(LinkNumber, u64)>,
}

/// The result of inspecting a path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Findings {
    /// For how long the link has received nothing.
    pub(crate) silent: Duration,
    /// For how long a sign of life has been awaited, if one is.
    pub(crate) awaited: Option<Duration>,
    /// Whether no counter has changed since the last inspection, and no answer is expected.
    pub(crate) is_idle: bool,
}

impl Path {
    /// The time between two inspections.
    pub(crate) const INSPECTION_PERIOD: Duration = Duration::from_millis(250);

    /// Returns whether frames get to the peer.
    pub fn state(&self) -> PathState {
        match self.state.load(Relaxed) {
            _ if self.is_down() => PathState::Unreachable,
            state if state == PathState::Moving as u8 => PathState::Moving,
            state if state == PathState::Stalled as u8 => PathState::Stalled,
            _ => PathState::Unreachable,
        }
    }

    /// Returns whether membership calls the peer down or gone.
    pub fn is_down(&self) -> bool {
        self.is_down.load(Relaxed)
    }

    /// Returns the round-trip time of the present or last link.
    pub fn round_trip(&self) -> Duration {
        Duration::from_micros(self.round_trip_us.load(Relaxed).into())
    }

    /// Returns the shortest round trip of the present or last link, which includes no queues.
    pub fn shortest_round_trip(&self) -> Duration {
        Duration::from_micros(self.round_trip_min_us.load(Relaxed).into())
    }

    /// Returns a number that changes while the path loses full packets, as it does under load.
    pub fn losses(&self) -> u64 {
        self.history.lock().losses
    }

    /// Returns whether the peer has acknowledged nothing for the usual time, and for `at_least`.
    pub(crate) fn is_stalled(&self, at_least: Duration) -> bool {
        self.history.lock().unanswered > STALLED_AFTER.max(at_least) + 2 * self.round_trip()
    }

    pub(crate) fn record_down(&self) {
        self.is_down.store(true, Relaxed);
    }

    /// Lets the link count as missing until the measurements [start anew](Self::start_anew).
    pub(crate) fn record_dormant(&self) {
        self.is_dormant.store(true, Relaxed);
    }

    pub(crate) fn is_dormant(&self) -> bool {
        self.is_dormant.load(Relaxed)
    }

    /// Records that membership calls the peer live. If it was down, its link gets time to come up.
    pub(crate) fn record_live(&self) {
        if self.is_down() {
            self.start_anew();
            self.is_down.store(false, Relaxed);
        }
    }

    pub(crate) fn record_link_up(&self, round_trip: Duration) {
        self.record_round_trips(round_trip, round_trip);
        self.start_anew();
    }

    pub(crate) fn record_round_trips(&self, mean: Duration, shortest: Duration) {
        let micros = |time: Duration| u32::try_from(time.as_micros()).unwrap_or(u32::MAX);
        self.round_trip_us.store(micros(mean), Relaxed);
        self.round_trip_min_us.store(micros(shortest), Relaxed);
    }

    /// Records a failed dial, with the reason if anybody answered it.
    pub(crate) fn record_dial_failure(&self, refusal: Option<String>) {
        self.history.lock().refusal = refusal;
    }

    /// Records the counters of the link, if there is one. `inspection` counts the periods since the
    /// node started.
    pub(crate) fn inspect(
        &self,
        counts: Option<PacketCounts>,
        inspection: u64,
        now: Instant,
    ) -> Findings {
        let mut history = self.history.lock();
        let is_unchanged = history.last == counts;
        history.add(counts, inspection, now);
        history.update_wait(counts, now);
        let round_trip = self.round_trip();
        let state = if history.unanswered > UNREACHABLE_AFTER + 3 * round_trip {
            PathState::Unreachable
        } else if history.unanswered > STALLED_AFTER + 2 * round_trip {
            PathState::Stalled
        } else {
            PathState::Moving
        };
        self.state.store(state as u8, Relaxed);
        let owes_nothing = history.unanswered.is_zero() && history.awaited.is_none();
        let is_given_up = (counts.is_none() || self.is_dormant()) && self.is_down();
        Findings {
            silent: history.silent,
            awaited: history.awaited.map(|awaited| awaited.waited),
            is_idle: is_unchanged && (owes_nothing || is_given_up),
        }
    }

    /// Records that the peer owes a sign of life from now on, unless it owes one already.
    pub(crate) fn await_answer(&self, counts: PacketCounts, now: Instant) {
        let mut history = self.history.lock();
        history.end_wait_if_heard(Some(counts));
        history.begin_wait(Some(counts), now);
    }

    /// Counts the silence of a peer that owes a sign of life only from now on.
    pub(crate) fn excuse_silence(&self, now: Instant) {
        if let Some(awaited) = &mut self.history.lock().awaited {
            awaited.since = now;
        }
    }

    /// Returns the time from which on a peer that owes a sign of life counts as silent.
    ///
    /// The peer gets one round trip to answer, and a second one in case a packet is lost. Only the first
    /// includes queues, because an idle link keeps the high estimate of a past overload for minutes.
    pub(crate) fn silent_from(&self, counts: Option<PacketCounts>) -> Option<Instant> {
        let mut history = self.history.lock();
        history.end_wait_if_heard(counts);
        let shortest = self.shortest_round_trip();
        let allowance = match counts {
            Some(_) => self.round_trip() + shortest,
            None => {
                let plausible = self.round_trip().min(shortest + QUEUE_DELAY_MAX);
                self.round_trip() + (NEW_LINK_ROUND_TRIPS - 1) * plausible
            }
        };
        Some(history.awaited?.since + allowance)
    }

    /// Returns the time of the last inspection that found a new packet of the peer.
    pub(crate) fn heard_at(&self) -> Option<Instant> {
        self.history.lock().heard_at
    }

    /// Describes the missing link of a live peer, once it has been missing for some seconds.
    pub(crate) fn missing_link(&self) -> Option<MissingLink> {
        let history = self.history.lock();
        let is_missing = history.last.is_none() && history.unanswered >= MISSING_AFTER;
        (is_missing && !self.is_down()).then(|| MissingLink {
            duration: history.unanswered,
            cause: history.refusal.as_deref().unwrap_or(NO_ANSWER).into(),
        })
    }

    /// Forgets all silence, because the peer or its link has come up.
    pub(crate) fn start_anew(&self) {
        let mut history = self.history.lock();
        *history = History::default();
        self.is_dormant.store(false, Relaxed);
        self.state.store(PathState::Moving as u8, Relaxed);
    }
}

impl History {
    fn add(&mut self, counts: Option<PacketCounts>, inspection: u64, now: Instant) {
        let periods = inspection - std::mem::replace(&mut self.inspection, inspection);
        let last = std::mem::replace(&mut self.last, counts);
        let Some(counts) = counts else {
            self.silent = Duration::ZERO;
            self.unanswered += Path::INSPECTION_PERIOD;
            return;
        };
        let last = last.filter(|last| last.link == counts.link);
        if last.is_some_and(|last| counts.lost_bytes >= last.lost_bytes + FULL_PACKET_BYTES) {
            self.losses += 1;
        }
        if last.is_none_or(|last| last.received != counts.received) {
            self.silent = Duration::ZERO;
            self.heard_at = Some(now);
        } else {
            self.silent += Path::INSPECTION_PERIOD * u32::try_from(periods).unwrap_or(u32::MAX);
        }
        if last.is_none_or(|last| last.acknowledgements != counts.acknowledgements) {
            self.unanswered = Duration::ZERO;
            self.sent_when_answered = counts.sent;
        } else if counts.sent != self.sent_when_answered {
            self.unanswered += Path::INSPECTION_PERIOD;
        }
    }

    fn update_wait(&mut self, counts: Option<PacketCounts>, now: Instant) {
        self.end_wait_if_heard(counts);
        if let Some(awaited) = &mut self.awaited {
            awaited.waited += Path::INSPECTION_PERIOD;
        } else if counts.is_none() || !self.unanswered.min(self.silent).is_zero() {
            self.begin_wait(counts, now);
        }
    }

    fn begin_wait(&mut self, counts: Option<PacketCounts>, now: Instant) {
        self.awaited.get_or_insert(AwaitedAnswer {
            since: now,
            waited: Duration::ZERO,
            received: counts.map(|counts| (counts.link, counts.received)),
        });
    }

    fn end_wait_if_heard(&mut self, counts: Option<PacketCounts>) {
        let received = counts.map(|counts| (counts.link, counts.received));
        self.awaited
            .take_if(|awaited| received.is_some() && received != awaited.received);
    }
}

const NEW_LINK_ROUND_TRIPS: u32 = 6;
/// A round trip that exceeds the shortest by more than this has probably measured a pause of this node.
const QUEUE_DELAY_MAX: Duration = Duration::from_secs(1);
/// The smallest size that QUIC allows. The gossip of an idle link is mostly smaller.
const FULL_PACKET_BYTES: u64 = 1_200;
const STALLED_AFTER: Duration = Duration::from_millis(500);
/// As long as membership takes to call a silent peer down, by default.
const UNREACHABLE_AFTER: Duration = Duration::from_secs(2);
/// Longer than a handshake takes at a round trip of a second.
const MISSING_AFTER: Duration = Duration::from_secs(5);
const NO_ANSWER: &str = "its address does not answer, and no other node relays to it; \
                         `tidings doctor` on both nodes tells what to change";

#[cfg(test)]
mod tests {
    use super::*;

    /// Inspects a path this many times, with the counters that `change` leaves each time.
    fn inspect(path: &Path, times: u32, change: fn(&mut PacketCounts)) -> Duration {
        let mut counts = path.history.lock().last.unwrap_or_default();
        let mut silent = Duration::ZERO;
        for _ in 0..times {
            change(&mut counts);
            silent = inspect_next(path, Some(counts)).silent;
        }
        silent
    }

    fn inspect_next(path: &Path, counts: Option<PacketCounts>) -> Findings {
        let inspection = path.history.lock().inspection + 1;
        path.inspect(counts, inspection, Instant::now())
    }

    fn answer(counts: &mut PacketCounts) {
        counts.received += 1;
        counts.acknowledgements += 1;
    }

    #[test]
    fn path_stalls_only_while_the_peer_owes_an_acknowledgement() {
        let path = Path::default();
        inspect(&path, 1, answer);
        assert_eq!(inspect(&path, 12, |_| {}), Duration::from_secs(3));
        assert_eq!(path.state(), PathState::Moving, "nothing was sent");
        inspect(&path, 3, |counts| counts.sent += 1);
        assert_eq!(path.state(), PathState::Stalled);
        // Packets arrive, but those of this node do not.
        let silent = inspect(&path, 6, |counts| counts.received += 1);
        assert_eq!(silent, Duration::ZERO);
        assert_eq!(path.state(), PathState::Unreachable);
        inspect(&path, 1, answer);
        assert_eq!(path.state(), PathState::Moving);
    }

    #[test]
    fn idle_peer_is_silent_only_while_it_owes_an_answer() {
        let (path, now) = (Path::default(), Instant::now());
        let mut counts = PacketCounts::default();
        path.inspect(Some(counts), 1, now);
        let findings = path.inspect(Some(counts), 41, now);
        assert_eq!(findings.silent, Duration::from_secs(10));
        assert!(findings.is_idle);
        assert_eq!(path.silent_from(Some(counts)), None);

        path.await_answer(counts, now);
        path.await_answer(counts, now + Duration::from_secs(1));
        assert!(!inspect_next(&path, Some(counts)).is_idle);
        assert_eq!(path.silent_from(Some(counts)), Some(now));
        assert_eq!(path.silent_from(None), Some(now), "the link has ended");
        counts.received += 1;
        assert_eq!(path.silent_from(Some(counts)), None);
    }

    #[test]
    fn answer_may_take_two_round_trips_but_queues_count_only_once() {
        let allowance_ms = |mean, shortest| {
            let (path, counts, now) = (Path::default(), PacketCounts::default(), Instant::now());
            path.record_round_trips(Duration::from_millis(mean), Duration::from_millis(shortest));
            path.await_answer(counts, now);
            (path.silent_from(Some(counts)).unwrap() - now).as_millis()
        };
        assert_eq!(allowance_ms(600, 600), 1_200, "a long path");
        assert_eq!(
            allowance_ms(1_500, 1),
            1_501,
            "a short one after an overload"
        );
    }

    #[test]
    fn long_path_gets_more_time() {
        let path = Path::default();
        path.record_link_up(Duration::from_secs(1));
        inspect(&path, 10, |counts| counts.sent += 1);
        assert_eq!(path.state(), PathState::Moving);
    }

    #[test]
    fn link_is_missing_after_some_seconds_and_only_while_the_peer_is_live() {
        let path = Path::default();
        let wait = |times| (0..times).for_each(|_| _ = inspect_next(&path, None));
        wait(19);
        assert_eq!(path.missing_link(), None);
        wait(1);
        assert!(
            path.missing_link()
                .unwrap()
                .cause
                .contains("does not answer")
        );
        path.record_dial_failure(Some("the certificate is revoked".into()));
        assert!(path.missing_link().unwrap().cause.contains("revoked"));
        path.record_down();
        assert_eq!(path.missing_link(), None);
        path.record_live();
        assert_eq!(
            (path.missing_link(), path.state()),
            (None, PathState::Moving)
        );
    }

    #[test]
    fn round_trip_that_spans_a_pause_counts_once_for_a_peer_without_a_link() {
        let path = Path::default();
        let now = Instant::now();
        path.record_round_trips(Duration::from_secs(10), Duration::ZERO);
        path.inspect(None, 1, now);
        assert_eq!(path.silent_from(None), Some(now + Duration::from_secs(15)));
    }
}
