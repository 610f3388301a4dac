use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::wire::LANES_MAX;
use crate::wire::control::Control;

/// How far this node has read each lane of one link, for the writer of the control stream.
///
/// Only the last number of a lane waits. A confirmation costs a packet, so it waits for a step of
/// bytes, which grows with the lane's rate, or for the next [`flush`](Self::flush).
#[derive(Debug, Default)]
pub(crate) struct Confirmations {
    lanes: Mutex<[ReadProgress; LANES_MAX as usize]>,
    /// Wakes the writer of the control stream.
    pub(crate) filled: Notify,
}

#[derive(Debug, Default, Clone, Copy)]
struct ReadProgress {
    read: u64,
    confirmed: u64,
    is_due: bool,
    /// `read` at the last flush.
    flushed: u64,
    /// The bytes that were read between the last two flushes.
    pace: u64,
}

impl Confirmations {
    /// Records that more bytes of a lane were read, and all whole frames in them delivered.
    pub(crate) fn record(&self, lane: u8, bytes: usize) {
        let progress = &mut self.lanes.lock()[usize::from(lane)];
        progress.read += bytes as u64;
        let step = (progress.pace / STEPS_BETWEEN_FLUSHES).clamp(STEP_BYTES_MIN, STEP_BYTES_MAX);
        if progress.read - progress.confirmed >= step {
            progress.is_due = true;
            self.filled.notify_one();
        }
    }

    /// Confirms everything that was read. Call it four times a second.
    pub(crate) fn flush(&self) {
        for progress in self.lanes.lock().iter_mut() {
            progress.pace = progress.read - progress.flushed;
            progress.flushed = progress.read;
            if progress.read > progress.confirmed {
                progress.is_due = true;
                self.filled.notify_one();
            }
        }
    }

    pub(crate) fn pop(&self) -> Option<Control> {
        let mut lanes = self.lanes.lock();
        let (lane, progress) = (0..).zip(lanes.iter_mut()).find(|(_, lane)| lane.is_due)?;
        progress.is_due = false;
        progress.confirmed = progress.read;
        let bytes = progress.read;
        Some(Control::Confirm { lane, bytes })
    }
}

/// A step is at most a quarter of the sender's window, so that no sender waits for a flush. That
/// window has at least 32 KiB, and covers 25 ms up to 1 MiB.
const STEPS_BETWEEN_FLUSHES: u64 = 100;
const STEP_BYTES_MIN: u64 = 8 << 10;
const STEP_BYTES_MAX: u64 = 256 << 10;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn few_bytes_are_confirmed_by_the_next_flush_and_many_at_once() {
        let confirmations = Confirmations::default();
        let confirm = |lane, bytes| Some(Control::Confirm { lane, bytes });
        confirmations.record(1, 100);
        confirmations.record(2, 5_000);
        assert_eq!(confirmations.pop(), None);
        confirmations.record(2, 5_000);
        assert_eq!(confirmations.pop(), confirm(2, 10_000));
        confirmations.flush();
        assert_eq!(confirmations.pop(), confirm(1, 100));
        assert_eq!(confirmations.pop(), None);
    }

    #[test]
    fn fast_lane_is_confirmed_in_larger_steps_until_it_slows_down() {
        let confirmations = Confirmations::default();
        for (pace, is_due) in [(100 << 20, false), (0, true)] {
            confirmations.record(0, pace);
            confirmations.flush();
            confirmations.pop();
            confirmations.record(0, 100 << 10);
            assert_eq!(confirmations.pop().is_some(), is_due);
        }
    }
}
