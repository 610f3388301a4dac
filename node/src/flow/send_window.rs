//! Flow control between nodes: how much of what a publisher sends to a peer is under way.
//!
//! From time to time a frame asks for credit. The receiving node grants it once there
//! is room in the mailboxes that the publisher's messages have filled. Bytes without
//! credit are under way: in the lane, in the network, or in front of those mailboxes.
//! When they are many, only this publisher waits; others have windows of their own.
//!
//! A window starts small and grows with the credit. It shrinks again when the peer
//! holds credit back. Then a mailbox there is half full already, and the other half has
//! to hold what some dozens of publishers have under way.
//!
//! Credit can be lost with a link or for lack of room. The next credit includes it, and no
//! publisher waits long without news. After a wait in vain, the bytes under way are
//! forgiven, and the publisher waits again only after sending twice as much as before. It
//! does not wait for a lane that has not moved since. So a publisher waits once for a stuck
//! peer, and ever more rarely for a peer that reads everything but never gives credit.

use std::fmt;
use std::time::Duration;

use parking_lot::Mutex;
use tidings_transport::{Headroom, SendError};
use tokio::sync::Notify;
use tokio::time::Instant;

use super::backpressure::{Backpressure, QueueFill};
use super::credit_gate::CREDIT_WITHHELD;
use super::full_queues::BlockingQueue;

/// The window of one publisher to one peer.
pub(crate) struct SendWindow {
    bytes_max: usize,
    /// Returns a value that changes whenever the lane moves.
    lane: Box<dyn Fn() -> u64 + Send + Sync>,
    flow: Mutex<FlowState>,
    /// Wakes the publisher that waits for room.
    room: Notify,
}

/// The result of sending a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SendOutcome {
    /// Whether the frame is under way. Otherwise it was lost and counted.
    pub(crate) is_kept: bool,
    /// Whether the publisher should wait for room before the next frame.
    pub(crate) must_wait: bool,
}

/// Positions count the bytes sent so far, including a fixed number for each frame.
#[derive(Debug)]
struct FlowState {
    /// The size of the window. The publisher should wait from when half of it is under way.
    bytes: usize,
    sent: u64,
    /// The position of the last frame that asked for credit.
    asked: u64,
    /// The position up to which there is credit.
    credited: u64,
    /// Whether the last frame found little room in the lane.
    is_scarce: bool,
    /// The last value of `lane`.
    moved: u64,
    /// The number of consecutive waits in vain.
    vain: u32,
    /// The value of `lane` at the last wait in vain, until it changes.
    stuck_at: Option<u64>,
    backpressure: Backpressure,
}

impl SendWindow {
    /// A window in which at most half of `bytes_max` is under way. `lane` returns a
    /// value that changes when frames are taken from the publisher's lane.
    pub(crate) fn new(bytes_max: usize, lane: Box<dyn Fn() -> u64 + Send + Sync>) -> Self {
        Self {
            bytes_max,
            lane,
            flow: Mutex::new(FlowState {
                bytes: bytes_max / SMALL,
                sent: 0,
                asked: 0,
                credited: 0,
                is_scarce: false,
                moved: 0,
                vain: 0,
                stuck_at: None,
                backpressure: Backpressure::default(),
            }),
            room: Notify::new(),
        }
    }

    /// Returns how far the position can move before a frame has to ask for credit or its publisher
    /// has to wait.
    pub(crate) fn batch_bytes_max(&self) -> usize {
        let flow = self.flow.lock();
        if flow.is_scarce || flow.backpressure.is_active() {
            return 0;
        }
        let asks_at = flow.asked + flow.ask_after();
        let waits_at = flow.credited.saturating_add(flow.allowed() as u64 / 2);
        let bytes = asks_at.min(waits_at).saturating_sub(flow.sent + 1);
        usize::try_from(bytes).unwrap_or(0)
    }

    /// Sends frames for messages of this total size. `send` receives the position for which
    /// they should ask for credit, if any.
    pub(crate) fn send(
        &self,
        frames: usize,
        bytes: usize,
        send: impl FnOnce(Option<u64>) -> Result<Headroom, SendError>,
    ) -> SendOutcome {
        let mut flow = self.flow.lock();
        let position = flow.sent + (bytes + frames * FRAME_BYTES) as u64;
        if flow.stuck_at.is_some_and(|at| at != (self.lane)()) {
            flow.stuck_at = None;
        }
        let is_stuck = flow.stuck_at.is_some();
        // A frame that found little room has not asked for credit, so the next one
        // asks, and the publisher waits for that.
        let fill = match flow.is_scarce {
            _ if is_stuck => QueueFill::Low,
            true => QueueFill::High,
            false => QueueFill::of(flow.under_way(position), flow.allowed()),
        };
        let begins = fill == QueueFill::High && !flow.backpressure.is_active();
        let asks = begins || flow.is_scarce || position - flow.asked >= flow.ask_after();
        let (fill, is_kept) = match send(asks.then_some(position)) {
            Ok(room) => {
                flow.sent = position;
                if asks {
                    flow.asked = position;
                }
                flow.is_scarce = room == Headroom::Scarce;
                (fill, true)
            }
            // Waiting helps only if frames of this publisher are under way.
            Err(SendError::Full) if flow.sent > flow.credited && !is_stuck => {
                (QueueFill::High, false)
            }
            Err(_) => {
                return SendOutcome {
                    is_kept: false,
                    must_wait: false,
                };
            }
        };
        SendOutcome {
            is_kept,
            must_wait: flow.backpressure.pushed(fill, Instant::now),
        }
    }

    /// Handles credit up to this position, or the notice that the peer holds credit back.
    pub(crate) fn credit(&self, position: u64) {
        let mut flow = self.flow.lock();
        // A greater position was meant for another run of this node.
        if position == CREDIT_WITHHELD {
            flow.bytes = self.bytes_max / SMALL;
        } else if (flow.credited + 1..=flow.sent).contains(&position) {
            let credited = position - flow.credited;
            let grown = flow.bytes as u64 + credited;
            flow.bytes = usize::try_from(grown).map_or(self.bytes_max, |b| b.min(self.bytes_max));
            flow.credited = position;
            (flow.vain, flow.stuck_at) = (0, None);
        } else {
            return;
        }
        let fill = QueueFill::of(flow.under_way(flow.sent), flow.allowed());
        if flow.backpressure.took(fill, Instant::now) {
            self.room.notify_waiters();
        }
    }
}

impl BlockingQueue for SendWindow {
    fn wait(&self, now: Instant, wait_max: Duration) -> Option<Instant> {
        let mut flow = self.flow.lock();
        if !flow.backpressure.is_active() {
            return None;
        }
        let moved = (self.lane)();
        if moved != flow.moved {
            flow.moved = moved;
            // The link moves, even if only with frames of other publishers.
            flow.backpressure.took(QueueFill::Middle, || now);
        }
        let until = flow.backpressure.wait(now, STALL_MAX, wait_max);
        if until.is_none() {
            flow.credited = flow.sent;
            flow.vain = flow.vain.saturating_add(1);
            flow.stuck_at = Some(moved);
            flow.backpressure = Backpressure::None;
        }
        until
    }

    fn room(&self) -> &Notify {
        &self.room
    }
}

impl fmt::Debug for SendWindow {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("SendWindow")
            .field(&self.flow.lock())
            .finish()
    }
}

impl FlowState {
    fn ask_after(&self) -> u64 {
        (self.bytes / ASKS).min(ASK_BYTES_MAX) as u64
    }

    fn allowed(&self) -> usize {
        self.bytes.saturating_mul(1 << self.vain.min(DOUBLINGS_MAX))
    }

    fn under_way(&self, sent: u64) -> usize {
        usize::try_from(sent - self.credited).unwrap_or(usize::MAX)
    }
}

/// Bytes that a frame counts for in addition to its payload and headers, so that the
/// number of small messages is bounded too.
const FRAME_BYTES: usize = 128;
/// How often the publisher asks for credit within one window, and the most bytes
/// between two requests.
const ASKS: usize = 8;
const ASK_BYTES_MAX: usize = 64 << 10;
/// After this many doublings, a window never fills.
const DOUBLINGS_MAX: u32 = 24;
/// After this long without movement, a link is stuck. A link whose queue of half a second
/// overflows stands still for longer than that, until the lost packets are sent again.
const STALL_MAX: Duration = Duration::from_secs(1);
/// A small window is this fraction of a full one.
const SMALL: usize = 8;

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

    use proptest::prelude::*;

    use super::*;

    const BYTES_MAX: usize = 64 << 10;
    const KEPT: SendOutcome = outcome(true, false);
    const KEPT_BUT_WAIT: SendOutcome = outcome(true, true);
    const LOST: SendOutcome = outcome(false, false);
    const LOST_AND_WAIT: SendOutcome = outcome(false, true);

    const fn outcome(is_kept: bool, must_wait: bool) -> SendOutcome {
        SendOutcome { is_kept, must_wait }
    }

    /// A window whose lane stands still.
    fn window() -> SendWindow {
        SendWindow::new(BYTES_MAX, Box::new(|| 0))
    }

    /// A window whose lane moves all the time.
    fn moving() -> SendWindow {
        let lane = AtomicU64::new(0);
        SendWindow::new(BYTES_MAX, Box::new(move || lane.fetch_add(1, Relaxed)))
    }

    /// Waits in vain, and returns the time at which the wait ended.
    fn wait(window: &SendWindow, mut now: Instant) -> Instant {
        while let Some(until) = window.wait(now, Duration::from_secs(5)) {
            now = until;
        }
        now
    }

    fn send(window: &SendWindow, bytes: usize, asked: &mut VecDeque<u64>) -> SendOutcome {
        window.send(1, bytes, |credit_at| {
            asked.extend(credit_at);
            Ok(Headroom::Plenty)
        })
    }

    /// Sends and receives credit until the window has its full size.
    fn grow(window: &SendWindow) {
        let mut asked = VecDeque::new();
        for _ in 0..SMALL * ASKS * ASKS {
            while asked.is_empty() {
                send(window, 1024 - FRAME_BYTES, &mut asked);
            }
            asked.drain(..).for_each(|position| window.credit(position));
        }
    }

    #[test]
    fn a_publisher_waits_at_half_a_window_and_continues_at_a_quarter() {
        let window = window();
        let mut asked = VecDeque::new();
        let frame = 1024 - FRAME_BYTES;
        grow(&window);
        for _ in 0..31 {
            assert_eq!(send(&window, frame, &mut asked), KEPT);
        }
        assert_eq!(send(&window, frame, &mut asked), KEPT_BUT_WAIT);
        let now = Instant::now();
        let waits = || window.wait(now, Duration::from_secs(5)).is_some();
        let begun = asked[0] - (8 << 10);
        assert_eq!(asked, [8, 16, 24, 32].map(|kib| begun + (kib << 10)));
        window.credit(asked[0]);
        assert!(waits());
        window.credit(asked[1]);
        assert!(!waits());
    }

    #[test]
    fn the_window_is_small_at_first_and_after_withheld_credit() {
        let window = window();
        let under_way = || {
            let mut asked = VecDeque::new();
            let mut sent = FRAME_BYTES + 100;
            while send(&window, 100, &mut asked) == KEPT {
                sent += FRAME_BYTES + 100;
            }
            (sent, asked.pop_back().unwrap())
        };
        let (sent, last) = under_way();
        assert!(sent <= BYTES_MAX / SMALL / 2 + 1_000, "{sent}");
        window.credit(last);
        grow(&window);
        let (sent, last) = under_way();
        assert!(sent >= BYTES_MAX / 2, "{sent}");
        window.credit(0);
        window.credit(last);
        let (sent, _) = under_way();
        // The peer held credit back once and then gave it for half a window.
        assert!(sent <= BYTES_MAX / 2 * 3 / 4, "{sent}");
    }

    #[test]
    fn frames_that_were_never_sent_are_not_in_flight() {
        let window = window();
        for _ in 0..1_000 {
            let lost = window.send(1, 1_000, |_| Err(SendError::Full));
            assert_eq!(lost, LOST);
        }
        assert_eq!(send(&window, 1_000, &mut VecDeque::new()), KEPT);
    }

    #[test]
    fn a_publisher_on_a_nearly_full_lane_waits_for_credit_of_its_next_frame() {
        let window = window();
        assert_eq!(window.send(1, 1, |_| Ok(Headroom::Scarce)), KEPT);
        let mut asked = None;
        let next = window.send(1, 1, |credit_at| {
            asked = credit_at;
            Ok(Headroom::Plenty)
        });
        assert_eq!(next, KEPT_BUT_WAIT);
        window.credit(asked.expect("it asks"));
        assert_eq!(window.send(1, 1, |_| Ok(Headroom::Plenty)), KEPT);
    }

    #[test]
    fn credit_for_unsent_frames_is_ignored() {
        let window = window();
        let mut asked = VecDeque::new();
        while send(&window, 1_000, &mut asked) == KEPT {}
        window.credit(u64::MAX);
        let wait = window.wait(Instant::now(), Duration::from_secs(5));
        assert!(wait.is_some(), "it waits on");
    }

    #[test]
    fn a_publisher_that_loses_a_frame_waits_for_the_kept_ones() {
        let window = window();
        let mut asked = VecDeque::new();
        let lose = || window.send(1, 1, |_| Err(SendError::Full));
        assert_eq!(lose(), LOST);
        while asked.is_empty() {
            send(&window, 100, &mut asked);
        }
        assert_eq!(lose(), LOST_AND_WAIT);
        window.credit(asked[0]);
        assert_eq!(lose(), LOST);
    }

    #[test]
    fn a_publisher_waits_once_for_a_stalled_lane() {
        let lane = Arc::new(AtomicU64::new(0));
        let moved = Arc::clone(&lane);
        let window = SendWindow::new(BYTES_MAX, Box::new(move || moved.load(Relaxed)));
        let mut asked = VecDeque::new();
        while send(&window, 1_000, &mut asked) == KEPT {}
        let begun = Instant::now();
        assert!(wait(&window, begun) <= begun + Duration::from_millis(1_100));
        for _ in 0..1_000 {
            assert_eq!(send(&window, 1_000, &mut asked), KEPT);
        }
        assert_eq!(window.send(1, 1, |_| Err(SendError::Full)), LOST);
        // The bytes under way count again as soon as the link moves.
        lane.fetch_add(1, Relaxed);
        assert_eq!(send(&window, 1_000, &mut asked), KEPT_BUT_WAIT);
    }

    #[test]
    fn publishers_wait_ever_more_rarely_for_a_peer_that_gives_no_credit() {
        let window = moving();
        let (mut sent, mut waits) = (0_u64, 0);
        let mut now = Instant::now();
        while sent < 1 << 30 {
            sent += 60_000;
            if send(&window, 60_000, &mut VecDeque::new()) == KEPT_BUT_WAIT {
                // The peer holds back credit that it will never give.
                window.credit(CREDIT_WITHHELD);
                now = wait(&window, now);
                waits += 1;
            }
        }
        assert!(waits <= 24, "{waits} waits");
    }

    #[test]
    fn a_publisher_waits_for_a_moving_lane_up_to_the_bound() {
        let lane = Arc::new(AtomicU64::new(0));
        let moved = Arc::clone(&lane);
        let window = SendWindow::new(BYTES_MAX, Box::new(move || moved.load(Relaxed)));
        while send(&window, 1_000, &mut VecDeque::new()) == KEPT {}
        let bound = Duration::from_secs(5);
        let begun = Instant::now();
        let mut now = begun;
        while let Some(until) = window.wait(now, bound) {
            lane.fetch_add(1, Relaxed);
            now = until - Duration::from_millis(1);
            assert!(now <= begun + 2 * bound);
            if now + Duration::from_millis(2) >= begun + bound {
                now = begun + bound;
            }
        }
        assert!(
            now >= begun + bound - Duration::from_millis(100),
            "{:?}",
            now - begun
        );
    }

    proptest! {
        /// However frames and credit are lost, a waiting publisher continues: at once
        /// when credit for everything arrives, and within the bound when none does.
        #[test]
        fn a_waiting_publisher_continues_whatever_is_lost(
            steps in prop::collection::vec((1..4_000_usize, 0..4_u8), 1..400),
        ) {
            let window = moving();
            let mut asked = VecDeque::new();
            for (bytes, fate) in steps {
                send(&window, bytes, &mut asked);
                match fate {
                    0 => drop(asked.pop_front()),
                    1 => if let Some(position) = asked.pop_front() {
                        window.credit(position);
                    },
                    _ => {}
                }
            }
            let bound = Duration::from_secs(5);
            let mut now = Instant::now();
            let begun = now;
            let mut other = now;
            while let Some(until) = window.wait(now, bound) {
                prop_assert!(until > now && until <= begun + bound);
                other = now;
                now = until;
            }
            prop_assert!(other <= begun + bound);
            // A publisher neither waits for ever nor stops waiting for good.
            let mut sent = 0;
            while send(&window, 1_000, &mut asked) == KEPT {
                sent += 1_000 + FRAME_BYTES;
                prop_assert!(sent <= BYTES_MAX);
            }
            let last = asked.pop_back().unwrap();
            window.credit(last);
            prop_assert_eq!(send(&window, 1_000, &mut asked), KEPT);
        }
    }

    #[test]
    fn the_largest_batch_ends_before_the_next_request_for_credit() {
        let (window, mut asked) = (window(), VecDeque::new());
        grow(&window);
        let bytes = window.batch_bytes_max();
        assert_eq!(send(&window, bytes - FRAME_BYTES, &mut asked), KEPT);
        assert!(asked.is_empty());
        send(&window, 0, &mut asked);
        assert_eq!(asked.len(), 1);
        while !send(&window, 0, &mut asked).must_wait {}
        assert_eq!(window.batch_bytes_max(), 0);
    }
}
