//! Flow control between nodes: how much of what a publisher sends to a peer is under way.
//!
//! From time to time a frame asks for credit. The receiving node grants it once there
//! is room in the mailboxes that the publisher's messages have filled. Bytes without
//! credit are under way: in the lane, in the network, or in front of those mailboxes.
//! When they are many, only this publisher waits; others have windows of their own.
//!
//! A window follows the rate at which credit returns, and the round trip. It becomes small again
//! when the peer holds credit back. Then a mailbox there is half full already, and the other half
//! has to hold what some dozens of publishers have under way.
//!
//! A publisher waits for as long as its frames are in a lane that moves, however slowly, or that
//! repeats lost packets. While the path is stalled, it waits only if the lane is nearly full, so that
//! a broken link does not delay its other subscribers. It never waits for an unreachable peer.
//!
//! Credit can be lost with a link or for lack of room. The next credit includes it, and no
//! publisher waits long without news. After a wait that has timed out, the bytes under way are
//! forgiven until credit comes, and the publisher waits again only after sending twice as much as
//! before. It does not wait for a lane that has not moved since. So a publisher waits once for a
//! stuck peer, and ever more rarely for a peer that reads everything but never gives credit.

use std::fmt::Debug;
use std::time::Duration;

use parking_lot::Mutex;
use tidings_transport::{Headroom, LaneProgress, PathState, PathWindow, SendError};
use tokio::sync::Notify;
use tokio::time::Instant;

use super::backpressure::{Backpressure, QueueFill};
use super::credit_gate::CREDIT_WITHHELD;
use super::full_queues::BlockingQueue;

/// The window of one publisher to one peer.
#[derive(Debug)]
pub(crate) struct SendWindow {
    /// The most bytes that may be under way.
    under_way_max: usize,
    lane: Box<dyn Lane>,
    flow: Mutex<FlowState>,
    /// Wakes the publisher that waits for room.
    room: Notify,
}

/// The lane that carries a publisher's frames to the peer.
pub(crate) trait Lane: Debug + Send + Sync {
    fn path(&self) -> PathState;
    fn round_trip(&self) -> Duration;
    fn progress(&self) -> LaneProgress;
    /// A number that changes while the path loses packets.
    fn losses(&self) -> u64;
    /// Tells the peer to read the next frames only as fast as its mailboxes have room.
    fn mark_backlog(&self);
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
    /// The bytes under way at which the publisher should wait: half of its window.
    limit: PathWindow,
    sent: u64,
    /// The position of the last frame that asked for credit.
    asked: u64,
    /// The position up to which there is credit.
    credited: u64,
    /// The position at the last wait that timed out. Credit resets it.
    forgiven: u64,
    /// Whether the last frame found little room in the lane.
    is_scarce: bool,
    /// The activity of the lane during this wait, and when it last changed.
    moved: Option<(u64, Instant)>,
    /// The number of consecutive waits that timed out.
    vain: u32,
    /// The progress of the lane at the last wait that timed out, until it changes.
    stuck_at: Option<u64>,
    backpressure: Backpressure,
}

impl SendWindow {
    /// A window in which at most half of `bytes_max` is under way.
    pub(crate) fn new(bytes_max: usize, lane: Box<dyn Lane>) -> Self {
        let under_way_max = bytes_max / 2;
        Self {
            under_way_max,
            lane,
            flow: Mutex::new(FlowState {
                limit: PathWindow::new(under_way_max, ROUND_TRIPS),
                sent: 0,
                asked: 0,
                credited: 0,
                forgiven: 0,
                is_scarce: false,
                moved: None,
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
        let waits_at = flow.settled().saturating_add(flow.allowed() as u64 / 2);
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
        let cost = bytes + frames * FRAME_BYTES;
        let position = flow.sent + cost as u64;
        let has_moved = |at: &mut u64| *at != self.lane.progress().bytes_done;
        flow.stuck_at.take_if(has_moved);
        let path = self.lane.path();
        let may_wait = flow.may_wait(path);
        let under_way = flow.under_way(position);
        if path != PathState::Moving || under_way.saturating_mul(frames) / UNPACED_MAX > cost {
            self.lane.mark_backlog();
        }
        // A frame that found little room has not asked for credit, so the next one
        // asks, and the publisher waits for that.
        let fill = match flow.is_scarce {
            _ if !may_wait => QueueFill::Low,
            true => QueueFill::High,
            false => QueueFill::of(under_way, flow.allowed()),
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
            Err(SendError::Full) if may_wait && flow.sent > flow.settled() => {
                (QueueFill::High, false)
            }
            Err(_) => {
                return SendOutcome {
                    is_kept: false,
                    must_wait: false,
                };
            }
        };
        if begins {
            flow.limit.record_full();
            flow.moved = None;
        }
        SendOutcome {
            is_kept,
            must_wait: may_wait && flow.backpressure.pushed(fill, Instant::now),
        }
    }

    /// Handles credit up to this position, or the notice that the peer holds credit back.
    pub(crate) fn credit(&self, position: u64) {
        let mut flow = self.flow.lock();
        let now = Instant::now();
        if position == CREDIT_WITHHELD {
            flow.limit = PathWindow::new(self.under_way_max, ROUND_TRIPS);
        } else if (flow.credited + 1..=flow.sent).contains(&position) {
            let bytes = usize::try_from(position - flow.credited).unwrap_or(usize::MAX);
            flow.limit.confirm(bytes, self.lane.round_trip(), now);
            flow.credited = position;
            flow.forgiven = 0;
            flow.vain = 0;
            flow.stuck_at = None;
        } else {
            // A greater position was meant for another run of this node.
            return;
        }
        let fill = QueueFill::of(flow.under_way(flow.sent), flow.allowed());
        if flow.backpressure.took(fill, || now) {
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
        if !flow.may_wait(self.lane.path()) {
            flow.backpressure = Backpressure::None;
            return None;
        }
        let progress = self.lane.progress();
        let round_trips = 3 * self.lane.round_trip();
        // A lane can stand still for long while its oldest packet is lost again and again.
        let activity = progress.bytes_done + self.lane.losses();
        let is_active = flow.is_active(activity, now, LANE_STALL_MAX + round_trips);
        if progress.has_frames && is_active {
            // The time limits apply to the peer's credit, so they start when the lane has sent all
            // frames.
            flow.backpressure.restart(now);
        }
        let until = flow
            .backpressure
            .wait(now, STALL_MAX + round_trips, wait_max);
        if until.is_none() {
            flow.forgiven = flow.sent;
            flow.vain = flow.vain.saturating_add(1);
            flow.stuck_at = Some(progress.bytes_done);
            flow.backpressure = Backpressure::None;
        }
        // Nothing wakes the publisher when the state of the path changes.
        Some(until?.min(now + PATH_CHECK_INTERVAL))
    }

    fn room(&self) -> &Notify {
        &self.room
    }
}

impl FlowState {
    /// Whether credit can arrive, so that waiting makes sense.
    fn may_wait(&self, path: PathState) -> bool {
        match path {
            PathState::Moving => self.stuck_at.is_none(),
            PathState::Stalled => self.stuck_at.is_none() && self.is_scarce,
            PathState::Unreachable => false,
        }
    }

    /// Whether this measure of the lane's activity has changed within `stall_max`.
    fn is_active(&mut self, activity: u64, now: Instant, stall_max: Duration) -> bool {
        self.moved.take_if(|(before, _)| *before != activity);
        let (_, moved_at) = *self.moved.get_or_insert((activity, now));
        now < moved_at + stall_max
    }

    fn ask_after(&self) -> u64 {
        (2 * self.limit.bytes() / ASKS).min(ASK_BYTES_MAX) as u64
    }

    /// Returns the size of the window.
    fn allowed(&self) -> usize {
        let doublings = self.vain.min(DOUBLINGS_MAX);
        self.limit.bytes().saturating_mul(2 << doublings)
    }

    /// Returns the position up to which the publisher waits for no credit.
    fn settled(&self) -> u64 {
        self.credited.max(self.forgiven)
    }

    fn under_way(&self, sent: u64) -> usize {
        usize::try_from(sent - self.settled()).unwrap_or(usize::MAX)
    }
}

/// Bytes that a frame counts for in addition to its payload and headers, so that the
/// number of small messages is bounded too.
const FRAME_BYTES: usize = 128;
/// The round trips that may be under way. It is more than a lane allows, because the publisher
/// continues only when half of them have credit.
const ROUND_TRIPS: u32 = 5;
/// More messages under way than this are a backlog. It is a quarter of a default mailbox.
const UNPACED_MAX: usize = 16 << 10;
/// How often the publisher asks for credit within one window, and the most bytes
/// between two requests.
const ASKS: usize = 8;
const ASK_BYTES_MAX: usize = 256 << 10;
/// After this many doublings, a window never fills.
const DOUBLINGS_MAX: u32 = 24;
/// A peer that has all frames and sends no credit for this time plus three round trips counts as
/// stalled.
const STALL_MAX: Duration = Duration::from_secs(1);
/// A peer that acknowledges packets but reads nothing of a lane for this time plus three round
/// trips is stuck.
const LANE_STALL_MAX: Duration = Duration::from_secs(4);
const PATH_CHECK_INTERVAL: Duration = Duration::from_millis(100);

#[cfg(test)]
mod tests;
