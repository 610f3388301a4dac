use std::collections::VecDeque;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// Gossip messages that wait for the writer of a link, up to 64.
///
/// A full queue refuses the new message. Dropping the oldest would keep the more useful one, but
/// lose a message that was already accepted. This way the caller knows the outcome at once, and
/// gossip repeats itself anyway.
#[derive(Debug, Default)]
pub(crate) struct GossipQueue {
    messages: Mutex<VecDeque<Bytes>>,
    /// Wakes the writer of the control stream.
    pub(crate) filled: Notify,
}

impl GossipQueue {
    /// Queues a message. Returns false if the queue is full.
    pub(crate) fn push(&self, message: Bytes) -> bool {
        let mut messages = self.messages.lock();
        if messages.len() == MESSAGES_MAX {
            return false;
        }
        messages.push_back(message);
        drop(messages);
        self.filled.notify_one();
        true
    }

    pub(crate) fn pop(&self) -> Option<Bytes> {
        self.messages.lock().pop_front()
    }

    /// Drops all messages. Returns their number.
    pub(crate) fn clear(&self) -> u64 {
        std::mem::take(&mut *self.messages.lock()).len() as u64
    }
}

/// Membership soon calls a peer dead that takes no gossip, so few messages are worth keeping.
const MESSAGES_MAX: usize = 64;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_queue_refuses_the_new_message_and_keeps_the_old() {
        let queue = GossipQueue::default();
        for n in 0..MESSAGES_MAX {
            assert!(queue.push(vec![n as u8].into()));
        }
        assert!(!queue.push(Bytes::from_static(b"new")));
        assert_eq!(queue.pop().unwrap(), vec![0]);
        assert!(queue.push(Bytes::from_static(b"new")));
        assert_eq!(queue.clear(), MESSAGES_MAX as u64);
        assert_eq!(queue.pop(), None);
    }
}
