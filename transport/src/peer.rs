//! The state of one peer that outlives its links: lanes, reports, the measurements of its path, and
//! the counts of lost frames.
//!
//! Nothing here touches a connection, or decides whether the peer gets a link.

pub(crate) mod gap;
pub(crate) mod link_info;
pub(crate) mod path;

use std::sync::Arc;
use std::sync::atomic::{
    AtomicBool, AtomicU16, AtomicU64, AtomicUsize,
    Ordering::{Relaxed, SeqCst},
};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use tidings_identity::{Incarnation, NodeId};
use tokio::sync::Notify;

use crate::control::report_queue::ReportQueue;
use crate::lane::queue::{Headroom, LaneProgress, LaneQueue, SendError};
use crate::lane::receive_position::{MissingFrames, ReceivePosition};
use crate::peer::gap::{Direction, Gaps};
use crate::stats::Counters;
use crate::wire::LANES_MAX;
use crate::wire::frame::Frames;
use crate::{Carried, Config, Credit, LinkInfo, LinkNumber, LinkUp, Local, Path};

/// The handle for sending frames to one peer. It stays valid while links to the peer come and go.
///
/// The frames of one publisher arrive in the order in which they were sent, and none arrives twice.
/// A frame that a broken link did not deliver is sent again on the next one. An accepted frame is
/// delivered, or counted as dropped. This node counts it if the peer is forgotten or restarts before
/// it is sent. The peer counts it if it was lost with a link and the peer was forgotten then.
///
/// The transport keeps the record of a peer, of about 2 KiB, so that the frame numbers continue when the
/// peer comes back. It drops the record only after the peer [has departed](Self::has_departed), and once
/// nobody else has this handle. The certificate authority bounds the number of names.
#[derive(derive_more::Debug)]
#[debug("Peer({name})")]
pub struct Peer {
    name: NodeId,
    own_frame_bytes_max: usize,
    /// The limit of the peer's present incarnation, or `usize::MAX` if it is unknown.
    frame_bytes_max: AtomicUsize,
    pub(crate) send_lanes: Box<[SendLane]>,
    receive_positions: [Mutex<ReceivePosition>; LANES_MAX as usize],
    pub(crate) reports: ReportQueue,
    path: Path,
    /// Whether the peer was added to the `BusyPeers` since its last inspection began.
    pub(crate) is_busy: AtomicBool,
    /// The number of frames to the peer that this node dropped.
    dropped: AtomicU64,
    /// The number of frames from the peer that were lost with a link.
    lost: AtomicU64,
    /// The number of frames that the peer dropped instead of sending them here, as it reports.
    dropped_there: AtomicU64,
    /// The number of frames to the peer that were lost with a link, as it reports.
    lost_there: AtomicU64,
    /// The part of `lost_there` that concerns the present incarnation of the peer.
    lost_there_in_run: AtomicU64,
    /// How often an unknown number of frames from the peer may have been missing.
    unknown_gaps: AtomicU64,
    resets: AtomicU64,
    /// The number of lanes that each of the peer's last two incarnations opens, the latest first.
    lanes: Mutex<[(Incarnation, u8); 2]>,
    version: AtomicU16,
    /// Whether frames from the peer have ever had to wait for its changes.
    pub(crate) has_ordered_frames: AtomicBool,
    /// The number of links to the peer that are up. It exceeds one only for a moment.
    links: AtomicUsize,
    /// Whether membership called the peer gone, and it is not [known](Self::know) again yet.
    is_absent: AtomicBool,
    /// Whether the peer has announced that it leaves.
    has_left: AtomicBool,
    /// Whether it has left, has no connection, and is not kept.
    pub(crate) has_departed: AtomicBool,
    gaps: Arc<Gaps>,
    counters: Arc<Counters>,
}

/// The sending end of a lane.
#[derive(Debug)]
pub(crate) struct SendLane {
    pub(crate) queue: Mutex<LaneQueue>,
    /// Wakes the writer when the queue is no longer empty.
    pub(crate) filled: Notify,
    /// The queue's `awaited_change`, which publishers read without its lock.
    awaited_change: AtomicU64,
}

impl Peer {
    pub(crate) fn new(
        name: NodeId,
        config: &Config,
        local: &Local,
        gaps: Arc<Gaps>,
        counters: Arc<Counters>,
    ) -> Self {
        let send_lane = || SendLane {
            queue: Mutex::new(LaneQueue::new(
                config.outbound_bytes_max.get(),
                &local.budget,
            )),
            filled: Notify::new(),
            awaited_change: AtomicU64::new(0),
        };
        Self {
            name,
            own_frame_bytes_max: local.frame_bytes_max,
            frame_bytes_max: AtomicUsize::new(usize::MAX),
            send_lanes: (0..config.lanes.get()).map(|_| send_lane()).collect(),
            receive_positions: Default::default(),
            reports: ReportQueue::default(),
            path: Path::default(),
            is_busy: AtomicBool::new(false),
            dropped: AtomicU64::new(0),
            lost: AtomicU64::new(0),
            dropped_there: AtomicU64::new(0),
            lost_there: AtomicU64::new(0),
            lost_there_in_run: AtomicU64::new(0),
            unknown_gaps: AtomicU64::new(0),
            resets: AtomicU64::new(0),
            lanes: Mutex::default(),
            version: AtomicU16::new(0),
            has_ordered_frames: AtomicBool::new(false),
            links: AtomicUsize::new(0),
            is_absent: AtomicBool::new(false),
            has_left: AtomicBool::new(false),
            has_departed: AtomicBool::new(false),
            gaps,
            counters,
        }
    }

    /// Returns the peer's name.
    pub fn name(&self) -> &NodeId {
        &self.name
    }

    /// Returns the newest protocol version that the peer speaks, or 0 before the first link to its
    /// present incarnation.
    pub fn version(&self) -> u16 {
        self.version.load(SeqCst)
    }

    /// Returns the size of the largest frame that both this node and the peer accept, as far as this node knows.
    pub fn frame_bytes_max(&self) -> usize {
        self.frame_bytes_max
            .load(Relaxed)
            .min(self.own_frame_bytes_max)
    }

    /// Returns a number that grows when the peer restarts, or its lanes discard accepted frames. While
    /// it stays the same, a frame arrives only after all that were accepted from its publisher before.
    pub fn resets(&self) -> u64 {
        self.resets.load(SeqCst)
    }

    /// Returns whether frames get to the peer, and how long that takes.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Queues a frame for the peer, and never waits. Without a link the frame stays queued
    /// until one comes up.
    ///
    /// The frames of one publisher share a lane and keep their order. Publishers that share a
    /// lane take turns.
    ///
    /// # Errors
    /// Returns an error if the frame was dropped.
    pub fn send(
        &self,
        publisher: u64,
        header: &[u8],
        payload: &Bytes,
    ) -> Result<Headroom, SendError> {
        self.send_all(publisher, Frames::one(header, payload))
    }

    /// Queues frames like [`send`](Self::send): all of them or none.
    ///
    /// # Errors
    /// Returns an error if the frames were dropped.
    pub fn send_all(&self, publisher: u64, frames: Frames<'_>) -> Result<Headroom, SendError> {
        let (count, bytes) = (frames.count(), frames.bytes_max());
        let lane = self.lane(publisher);
        let bytes_max = self.frame_bytes_max();
        if bytes > bytes_max {
            lane.queue.lock().withhold(count);
            lane.filled.notify_one();
            self.count_dropped(&self.counters.dropped_too_large, count);
            return Err(SendError::TooLarge { bytes, bytes_max });
        }
        let mut queue = lane.queue.lock();
        let was_empty = queue.bytes == 0;
        let sent = queue.push(publisher, frames);
        drop(queue);
        match sent {
            Ok(_) if !was_empty => {}
            Ok(_) => lane.filled.notify_one(),
            Err(SendError::Forgotten) => {
                self.count_dropped(&self.counters.dropped_peer_forgotten, count);
            }
            Err(_) => {
                lane.filled.notify_one();
                self.count_dropped(&self.counters.dropped_outbound_full, count);
            }
        }
        sent
    }

    /// Makes the peer apply this node's [changes](crate::ChangeSource) up to this number before it
    /// delivers the publisher's later frames. Other frames of the same lane may wait with them.
    #[inline]
    pub fn order_after(&self, publisher: u64, change: u64) {
        if change == 0 {
            return;
        }
        let lane = self.lane(publisher);
        if lane.awaited_change.load(SeqCst) < change {
            let mut queue = lane.queue.lock();
            queue.awaited_change = queue.awaited_change.max(change);
            lane.awaited_change.store(queue.awaited_change, SeqCst);
        }
    }

    /// Returns whether the peer has ever [ordered](Self::order_after) frames after its changes.
    pub fn has_ordered_frames(&self) -> bool {
        self.has_ordered_frames.load(Relaxed)
    }

    /// Returns the bytes that a publisher's lane can still take, of all its publishers together.
    pub fn free_bytes(&self, publisher: u64) -> usize {
        self.lane(publisher).queue.lock().free_bytes()
    }

    /// Returns the bytes that wait in a publisher's lane, of all its publishers together.
    pub fn queued_bytes(&self, publisher: u64) -> usize {
        self.lane(publisher).queue.lock().bytes
    }

    /// Drops a frame of a publisher that would have to wait for room. The frame is counted, and the
    /// peer learns that it is missing.
    pub fn withhold(&self, publisher: u64) {
        let lane = self.lane(publisher);
        lane.queue.lock().withhold(1);
        lane.filled.notify_one();
        self.count_dropped(&self.counters.dropped_congested, 1);
    }

    /// Declares that this node knows all receivers on the peer, so frames sent from now on are
    /// meant for all of them. If the peer was [forgotten](crate::Transport::forget) before, that
    /// was not so in between, and both ends report a gap.
    pub fn know(&self) {
        self.end_absence();
    }

    /// Ends the absence of a peer that was taken for gone, and reports it on the first lane.
    /// Returns false if there was none.
    pub(crate) fn end_absence(&self) -> bool {
        let was_absent = self.is_absent.swap(false, SeqCst);
        if was_absent {
            let lane = &self.send_lanes[0];
            lane.queue.lock().note_absence();
            lane.filled.notify_one();
            self.gaps.add(&self.name, Direction::Outbound, None);
        }
        was_absent
    }

    /// Returns how far a publisher's lane has got.
    pub fn progress(&self, publisher: u64) -> LaneProgress {
        self.lane(publisher).queue.lock().progress(publisher)
    }

    /// Declares that a publisher's next frames are more than the peer may have room for. The peer
    /// then reads them, and those before them in the lane, only as fast as it has
    /// [room](crate::Receive::room).
    pub fn mark_backlog(&self, publisher: u64) {
        self.lane(publisher).queue.lock().mark_backlog();
    }

    /// Sends credit to a publisher on the peer. The credit is lost if the link is lost, so the
    /// publisher must be able to do without it.
    pub fn give(&self, credit: Credit) {
        self.reports.push_credit(credit);
    }

    /// Sends the peer a message about assured messages. It is lost if the link is lost, or if too
    /// many others wait.
    pub fn assure(&self, message: Bytes) {
        self.reports.push_assurance(message);
    }

    /// Returns the link that takes the frames of this publisher now, or took them last. While it
    /// stays the same, no frame that was taken is lost.
    pub fn carrier(&self, publisher: u64) -> Option<LinkNumber> {
        self.lane(publisher).queue.lock().writer
    }

    fn lane(&self, publisher: u64) -> &SendLane {
        let lanes = self.send_lanes.len() as u64;
        &self.send_lanes[(publisher % lanes) as usize]
    }

    /// Returns the receiving end of a lane. While the caller holds it, no other task delivers
    /// frames of the lane. `lane` is below [`LANES_MAX`].
    pub(crate) fn receive_position(&self, lane: u8) -> MutexGuard<'_, ReceivePosition> {
        self.receive_positions[usize::from(lane)].lock()
    }

    /// Returns the state of the peer, with `up` as its link.
    pub(crate) fn info(&self, up: Option<LinkUp>) -> LinkInfo {
        let (mut queued_frames, mut queued_bytes) = (0, 0);
        for lane in &self.send_lanes {
            let queue = lane.queue.lock();
            queued_frames += queue.frames;
            queued_bytes += queue.bytes;
        }
        LinkInfo {
            peer: self.name.clone(),
            is_held: self.path.is_down() && !self.is_forgotten(),
            missing: self.path.missing_link(),
            up,
            queued_frames,
            queued_bytes,
            dropped_frames: self.dropped.load(Relaxed),
            lost_frames: self.lost.load(Relaxed),
            dropped_frames_there: self.dropped_there.load(Relaxed),
            lost_frames_there: self.lost_there.load(Relaxed),
            unknown_gaps: self.unknown_gaps.load(Relaxed),
            carried: self.carried(),
        }
    }

    /// Returns whether more frames wait for the link than a short burst explains.
    pub(crate) fn has_backlog(&self) -> bool {
        let mut lanes = self.send_lanes.iter();
        lanes.any(|lane| lane.queue.lock().bytes > BURST_BYTES_MAX)
    }

    fn carried(&self) -> Carried {
        let mut carried = Carried::default();
        for lane in &self.send_lanes {
            carried.sent += lane.queue.lock().taken;
        }
        for position in &self.receive_positions {
            let position = position.lock();
            carried.received += position.received;
            // A peer may report any number of lost frames, so the sum must not overflow.
            carried.lost = carried.lost.saturating_add(position.lost);
        }
        carried
    }

    /// Counts frames from the peer that are missing in a lane.
    pub(crate) fn count_missing(&self, missing: MissingFrames) {
        let (lost, withheld) = (missing.lost, missing.withheld);
        self.counters.dropped_link_lost.fetch_add(lost, Relaxed);
        self.lost.fetch_add(lost, Relaxed);
        self.dropped_there.fetch_add(withheld, Relaxed);
        let known = lost.saturating_add(withheld);
        let frames = if missing.unknown { None } else { Some(known) };
        self.report_missing(frames);
    }

    /// Reports to the peer how many of its frames were lost with links, if any were.
    pub(crate) fn report_lost(&self) {
        let lost = self.carried().lost;
        if lost > 0 {
            self.reports.push_lost(lost);
        }
    }

    /// Sends a message that changes nothing, and that the peer's QUIC acknowledges.
    pub(crate) fn ping(&self) {
        self.reports.push_lost(self.carried().lost);
    }

    /// Records the peer's report of how many frames to its present incarnation were
    /// lost with links.
    pub(crate) fn record_lost_there(&self, frames: u64) {
        let known = self.lost_there_in_run.fetch_max(frames, Relaxed);
        let more = frames.saturating_sub(known);
        self.lost_there.fetch_add(more, Relaxed);
        self.gaps.add(&self.name, Direction::Outbound, Some(more));
    }

    /// Handles a lane that broke off. Usually the number of missing frames is known once the lane
    /// continues. After the peer has left it never continues, so the number stays unknown.
    pub(crate) fn count_interrupted(&self) {
        if self.has_left.load(SeqCst) {
            self.report_missing(None);
        }
    }

    /// Records that a link to the peer has come up, on which the peer opens this many lanes.
    pub(crate) fn record_link_up(&self, incarnation: Incarnation, lanes: u8) {
        let [latest, previous] = &mut *self.lanes.lock();
        if latest.0 != incarnation {
            *previous = *latest;
        }
        *latest = (incarnation, lanes);
        self.links.fetch_add(1, Relaxed);
    }

    pub(crate) fn record_version(&self, version: u16) {
        self.version.store(version, SeqCst);
    }

    pub(crate) fn record_frame_limit(&self, bytes: usize) {
        self.frame_bytes_max.store(bytes, Relaxed);
    }

    pub(crate) fn record_link_down(&self) {
        self.links.fetch_sub(1, Relaxed);
    }

    /// Returns whether there is a link to the peer, so that a frame need not wait for one. The link
    /// may be broken without this node knowing it yet.
    pub fn is_linked(&self) -> bool {
        self.links.load(Relaxed) > 0 && !self.path.is_dormant()
    }

    /// Returns whether membership called the peer gone, and it is not [known](Self::know) again
    /// yet.
    pub fn is_forgotten(&self) -> bool {
        self.is_absent.load(SeqCst)
    }

    /// Returns whether the peer has left for good, so that its handle should be dropped.
    pub fn has_departed(&self) -> bool {
        self.has_departed.load(SeqCst)
    }

    /// Drops the queued frames, and accepts no more until the lanes are [revived](Self::revive).
    pub(crate) fn drop_frames(&self) {
        let lanes = self.send_lanes.iter();
        let dropped = lanes.map(|lane| lane.queue.lock().shut()).sum();
        self.resets.fetch_add(1, SeqCst);
        self.count_dropped(&self.counters.dropped_peer_forgotten, dropped);
    }

    /// Drops the frames that were sent and not confirmed. The peer counts those that it lacks.
    pub(crate) fn give_up_unconfirmed(&self) {
        let lanes = self.send_lanes.iter();
        lanes.for_each(|lane| lane.queue.lock().give_up_unconfirmed());
        self.resets.fetch_add(1, SeqCst);
    }

    /// Lets the lanes continue on the next link, although earlier links had greater numbers.
    pub(crate) fn renumber_links(&self) {
        let positions = self.receive_positions.iter();
        positions.for_each(|position| position.lock().renumber_links());
    }

    /// Drops the queued frames and accepts no more. `left` is the incarnation of the peer that has
    /// announced that it leaves, if one has.
    pub(crate) fn shut(&self, left: Option<Incarnation>) {
        self.reports.clear();
        self.is_absent.store(true, SeqCst);
        self.path.record_down();
        self.drop_frames();
        // Store this before looking at the lanes. If a lane breaks off now, either this function or
        // `count_interrupted` notices it.
        self.has_left.store(left.is_some(), SeqCst);
        self.check_end(left);
    }

    /// Reports a gap for an incarnation of the peer that has ended, unless it has `left` and
    /// the lanes account for all of its frames.
    pub(crate) fn check_end(&self, left: Option<Incarnation>) {
        // A peer that did not announce that it leaves may have died with frames that it
        // was about to send.
        let is_all_read = left.is_some_and(|run| {
            let known = self.lanes.lock().into_iter().find(|known| known.0 == run);
            let lanes = known.map_or(0, |(_, lanes)| lanes);
            lanes > 0 && (0..lanes).all(|lane| !self.receive_position(lane).is_interrupted(run))
        });
        if !is_all_read {
            self.report_missing(None);
        }
    }

    /// Accepts frames again.
    pub(crate) fn revive(&self) {
        self.has_left.store(false, SeqCst);
        self.has_departed.store(false, SeqCst);
        self.send_lanes
            .iter()
            .for_each(|lane| lane.queue.lock().reopen());
    }

    /// Drops the frames for the previous incarnation of the peer. Another one has taken its place.
    pub(crate) fn restart(&self) {
        self.version.store(0, SeqCst);
        self.record_frame_limit(usize::MAX);
        self.reports.clear();
        self.lost_there_in_run.store(0, Relaxed);
        self.is_absent.store(false, SeqCst);
        let lanes = self.send_lanes.iter();
        let dropped = lanes.map(|lane| lane.queue.lock().restart()).sum();
        self.resets.fetch_add(1, SeqCst);
        self.count_dropped(&self.counters.dropped_peer_restarted, dropped);
    }

    /// Records missing frames from the peer. `None` stands for an unknown number.
    fn report_missing(&self, frames: Option<u64>) {
        if self.gaps.add(&self.name, Direction::Inbound, frames) {
            self.unknown_gaps.fetch_add(1, Relaxed);
        }
    }

    fn count_dropped(&self, reason: &AtomicU64, frames: u64) {
        reason.fetch_add(frames, Relaxed);
        self.dropped.fetch_add(frames, Relaxed);
        self.gaps.add(&self.name, Direction::Outbound, Some(frames));
    }
}

const BURST_BYTES_MAX: usize = 64 << 10;
