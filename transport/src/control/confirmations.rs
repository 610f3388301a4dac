use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::config::LANES_MAX;
use crate::control::Control;

/// How far this node has read each lane of one link, for the writer of the control stream.
///
/// Only the last number of a lane waits. A few small messages are not worth a packet, so they are
/// confirmed with later ones, or by the next [`flush`](Self::flush).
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
}

impl Confirmations {
    /// Records that more bytes of a lane were read, and all whole frames in them delivered.
    pub(crate) fn record(&self, lane: u8, bytes: usize) {
        let progress = &mut self.lanes.lock()[usize::from(lane)];
        progress.read += bytes as u64;
        if progress.read - progress.confirmed >= UNCONFIRMED_BYTES_MAX {
            progress.is_due = true;
            self.filled.notify_one();
        }
    }

    /// Confirms everything that was read.
    pub(crate) fn flush(&self) {
        for progress in self.lanes.lock().iter_mut() {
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

/// A quarter of the smallest window of a lane, so that no sender waits for a flush.
const UNCONFIRMED_BYTES_MAX: u64 = 8 << 10;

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
}
