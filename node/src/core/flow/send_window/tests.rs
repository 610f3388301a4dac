use std::collections::VecDeque;
use std::sync::Arc;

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

/// A lane in the state that the test sets.
#[derive(Debug, Clone)]
struct TestLane(Arc<Mutex<LaneState>>);

#[derive(Debug)]
struct LaneState {
    path: PathState,
    progress: LaneProgress,
    /// The bytes by which the lane moves between two looks at it.
    pace: u64,
    losses: u64,
    is_backlog: bool,
}

impl Lane for TestLane {
    fn path(&self) -> PathState {
        self.0.lock().path
    }

    fn round_trip(&self) -> Duration {
        Duration::ZERO
    }

    fn progress(&self) -> LaneProgress {
        let mut lane = self.0.lock();
        lane.progress.bytes_done += lane.pace;
        lane.progress
    }

    fn losses(&self) -> u64 {
        self.0.lock().losses
    }

    fn mark_backlog(&self) {
        self.0.lock().is_backlog = true;
    }
}

/// A window of up to `bytes_max`, whose lane stands still and holds none of its frames.
fn with_lane(bytes_max: usize) -> (SendWindow, Arc<Mutex<LaneState>>) {
    let lane = Arc::new(Mutex::new(LaneState {
        path: PathState::Moving,
        progress: LaneProgress {
            bytes_done: 0,
            has_frames: false,
        },
        pace: 0,
        losses: 0,
        is_backlog: false,
    }));
    let window = SendWindow::new(bytes_max, Box::new(TestLane(Arc::clone(&lane))));
    (window, lane)
}

fn window() -> SendWindow {
    with_lane(BYTES_MAX).0
}

/// A window whose lane moves all the time, with the frames of other publishers.
fn moving() -> SendWindow {
    let (window, lane) = with_lane(BYTES_MAX);
    lane.lock().pace = 1;
    window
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

/// Sends until the publisher has to wait. Returns the bytes, and the last position that asked.
fn fill(window: &SendWindow) -> (usize, u64) {
    let mut asked = VecDeque::new();
    let mut sent = 1_024;
    while send(window, 1_024 - FRAME_BYTES, &mut asked) == KEPT {
        sent += 1_024;
    }
    (sent, asked.pop_back().unwrap())
}

#[test]
fn a_publisher_waits_at_half_a_window_and_continues_at_a_quarter() {
    let window = window();
    let mut asked = VecDeque::new();
    let frame = 1024 - FRAME_BYTES;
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

#[tokio::test(start_paused = true)]
async fn the_window_is_small_at_first_and_after_withheld_credit() {
    let (window, _) = with_lane(32 << 20);
    let round = || {
        let (sent, last) = fill(&window);
        window.credit(last);
        sent
    };
    let first = round();
    assert_eq!(first, 128 << 10);
    assert_eq!((0..20).map(|_| round()).max(), Some(1 << 20));
    window.credit(CREDIT_WITHHELD);
    assert_eq!(round(), first);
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
fn a_publisher_waits_once_for_a_peer_that_reads_nothing() {
    let (window, lane) = with_lane(BYTES_MAX);
    lane.lock().progress.has_frames = true;
    let mut asked = VecDeque::new();
    fill(&window);
    let begun = Instant::now();
    assert!(wait(&window, begun) <= begun + LANE_STALL_MAX + STALL_MAX);
    for _ in 0..1_000 {
        assert_eq!(send(&window, 1_000, &mut asked), KEPT);
    }
    assert_eq!(window.send(1, 1, |_| Err(SendError::Full)), LOST);
    // The bytes under way count again as soon as the link moves.
    lane.lock().progress.bytes_done += 1;
    assert_eq!(send(&window, 1_000, &mut asked), KEPT_BUT_WAIT);
}

#[test]
fn credit_that_comes_after_a_wait_in_vain_restores_the_window() {
    let window = moving();
    let (first, last) = fill(&window);
    wait(&window, Instant::now());
    window.credit(last);
    assert_eq!(fill(&window).0, first);
}

#[test]
fn a_publisher_waits_on_a_stalled_path_only_for_a_nearly_full_lane() {
    let (window, lane) = with_lane(BYTES_MAX);
    fill(&window);
    assert!(!lane.lock().is_backlog);
    lane.lock().path = PathState::Stalled;
    assert_eq!(window.wait(Instant::now(), Duration::from_secs(5)), None);
    assert_eq!(window.send(1, 1, |_| Ok(Headroom::Scarce)), KEPT);
    assert_eq!(window.send(1, 1, |_| Ok(Headroom::Scarce)), KEPT_BUT_WAIT);
    assert!(lane.lock().is_backlog);
}

#[test]
fn a_publisher_never_waits_for_an_unreachable_peer() {
    let (window, lane) = with_lane(BYTES_MAX);
    fill(&window);
    lane.lock().path = PathState::Unreachable;
    for _ in 0..1_000 {
        assert_eq!(window.send(1, 1_000, |_| Ok(Headroom::Scarce)), KEPT);
    }
    assert_eq!(window.send(1, 1, |_| Err(SendError::Full)), LOST);
    assert_eq!(window.wait(Instant::now(), Duration::from_secs(5)), None);
    lane.lock().path = PathState::Moving;
    assert_eq!(send(&window, 1, &mut VecDeque::new()), KEPT_BUT_WAIT);
}

#[test]
fn more_messages_under_way_than_a_mailbox_has_to_spare_are_a_backlog() {
    let (window, lane) = with_lane(BYTES_MAX);
    window.send(UNPACED_MAX, 0, |_| Ok(Headroom::Plenty));
    assert!(!lane.lock().is_backlog);
    window.send(1_000, 0, |_| Ok(Headroom::Plenty));
    assert!(lane.lock().is_backlog);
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
fn a_publisher_waits_for_as_long_as_its_frames_are_in_a_moving_lane() {
    let (window, lane) = with_lane(BYTES_MAX);
    lane.lock().progress.has_frames = true;
    fill(&window);
    let mut now = Instant::now();
    for _ in 0..100 {
        now += Duration::from_secs(3);
        lane.lock().progress.bytes_done += 1;
        assert!(window.wait(now, Duration::from_secs(5)).is_some());
    }
    lane.lock().progress.has_frames = false;
    assert_eq!(wait(&window, now), now + STALL_MAX);
}

#[test]
fn a_publisher_waits_for_as_long_as_its_lane_repeats_lost_packets() {
    let (window, lane) = with_lane(BYTES_MAX);
    lane.lock().progress.has_frames = true;
    fill(&window);
    let mut now = Instant::now();
    for _ in 0..100 {
        now += Duration::from_secs(3);
        lane.lock().losses += 1;
        assert!(window.wait(now, Duration::from_secs(5)).is_some());
    }
    assert!(wait(&window, now) <= now + LANE_STALL_MAX + STALL_MAX);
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
    let bytes = window.batch_bytes_max();
    assert_eq!(send(&window, bytes - FRAME_BYTES, &mut asked), KEPT);
    assert!(asked.is_empty());
    send(&window, 0, &mut asked);
    assert_eq!(asked.len(), 1);
    while !send(&window, 0, &mut asked).must_wait {}
    assert_eq!(window.batch_bytes_max(), 0);
}
