use std::collections::{HashMap, VecDeque};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::Credit;
use crate::wire::control::Control;

/// A node's reports about the frames it has received, which wait for the writer of
/// the control stream.
///
/// Of one publisher only the furthest credit waits, because it includes all earlier ones. Credit
/// waits for up to 16,384 publishers. That of a further one is dropped, and the publisher waits for
/// a second. Of the numbers of lost frames only the last one waits.
///
/// Up to 4,096 messages about assured messages wait, of up to 1 MiB together. A further one is
/// dropped, and the peer asks again.
#[derive(Debug, Default)]
pub(crate) struct ReportQueue {
    state: Mutex<State>,
    /// Wakes the writer of the control stream.
    pub(crate) filled: Notify,
}

#[derive(Debug, Default)]
struct State {
    lost: Option<u64>,
    positions: HashMap<u64, u64>,
    publishers: VecDeque<u64>,
    assurances: VecDeque<Bytes>,
    assurance_bytes: usize,
}

impl ReportQueue {
    /// Queues the total number of lost frames from this incarnation of the peer.
    pub(crate) fn push_lost(&self, frames: u64) {
        self.state.lock().lost = Some(frames);
        self.filled.notify_one();
    }

    /// Queues credit, or drops it if there is no room.
    pub(crate) fn push_credit(&self, credit: Credit) {
        let mut state = self.state.lock();
        let is_full = state.publishers.len() >= PUBLISHERS_MAX;
        match state.positions.get_mut(&credit.publisher) {
            Some(position) => *position = credit.position.max(*position),
            None if is_full => return,
            None => {
                state.positions.insert(credit.publisher, credit.position);
                state.publishers.push_back(credit.publisher);
            }
        }
        drop(state);
        self.filled.notify_one();
    }

    /// Queues a message about assured messages, or drops it if there is no room.
    pub(crate) fn push_assurance(&self, message: Bytes) {
        let mut state = self.state.lock();
        let bytes = state.assurance_bytes + message.len();
        if state.assurances.len() >= ASSURANCES_MAX || bytes > ASSURANCE_BYTES_MAX {
            return;
        }
        state.assurance_bytes = bytes;
        state.assurances.push_back(message);
        drop(state);
        self.filled.notify_one();
    }

    pub(crate) fn pop(&self) -> Option<Control> {
        let mut state = self.state.lock();
        if let Some(frames) = state.lost.take() {
            return Some(Control::Lost(frames));
        }
        if let Some(publisher) = state.publishers.pop_front() {
            let position = state.positions.remove(&publisher)?;
            if state.publishers.is_empty() {
                (state.positions, state.publishers) = Default::default();
            }
            return Some(Control::Credit(Credit {
                publisher,
                position,
            }));
        }
        let message = state.assurances.pop_front()?;
        state.assurance_bytes -= message.len();
        if state.assurances.is_empty() {
            state.assurances = VecDeque::new();
        }
        Some(Control::Assurance(message))
    }

    pub(crate) fn clear(&self) {
        *self.state.lock() = State::default();
    }
}

/// More publishers than a peer is likely to have. A publisher whose credit is dropped waits as long
/// as for a node that sends none.
const PUBLISHERS_MAX: usize = 16 << 10;
/// The bounds of the queued messages about assured messages, in messages and bytes. They suffice
/// for some 50,000 members.
const ASSURANCES_MAX: usize = 4 << 10;
const ASSURANCE_BYTES_MAX: usize = 1 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    fn credit(publisher: u64, position: u64) -> Credit {
        Credit {
            publisher,
            position,
        }
    }

    #[test]
    fn only_the_highest_credit_of_a_publisher_is_sent() {
        let queue = ReportQueue::default();
        queue.push_credit(credit(1, 10));
        queue.push_credit(credit(2, 20));
        queue.push_credit(credit(1, 11));
        queue.push_credit(credit(1, 0));
        queue.push_lost(3);
        queue.push_lost(5);
        assert_eq!(queue.pop(), Some(Control::Lost(5)));
        assert_eq!(queue.pop(), Some(Control::Credit(credit(1, 11))));
        assert_eq!(queue.pop(), Some(Control::Credit(credit(2, 20))));
        assert_eq!(queue.pop(), None);
    }

    #[test]
    fn invented_publishers_do_not_grow_the_report_queue() {
        let queue = ReportQueue::default();
        for publisher in 0..2 * PUBLISHERS_MAX as u64 {
            queue.push_credit(credit(publisher, 1));
        }
        queue.push_credit(credit(0, 2));
        assert_eq!(queue.state.lock().publishers.len(), PUBLISHERS_MAX);
        assert_eq!(queue.pop(), Some(Control::Credit(credit(0, 2))));
    }

    #[test]
    fn assurance_reports_queue_in_order_and_are_bounded() {
        let queue = ReportQueue::default();
        let long = Bytes::from(vec![0; 1 << 10]);
        for number in 0..2 * ASSURANCE_BYTES_MAX / long.len() {
            queue.push_assurance(long.clone());
            queue.push_assurance(number.to_string().into());
        }
        assert!(queue.state.lock().assurance_bytes <= ASSURANCE_BYTES_MAX);
        queue.push_credit(credit(1, 1));
        assert_eq!(queue.pop(), Some(Control::Credit(credit(1, 1))));
        for number in 0..3 {
            assert_eq!(queue.pop(), Some(Control::Assurance(long.clone())));
            let next = Control::Assurance(number.to_string().into());
            assert_eq!(queue.pop(), Some(next));
        }
        while queue.pop().is_some() {}
        assert_eq!(queue.state.lock().assurance_bytes, 0);
        for _ in 0..2 * ASSURANCES_MAX {
            queue.push_assurance(Bytes::new());
        }
        assert_eq!(queue.state.lock().assurances.len(), ASSURANCES_MAX);
    }
}
