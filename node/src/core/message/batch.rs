use std::cell::OnceCell;
use std::sync::Arc;

use arc_swap::ArcSwap;
use bytes::Bytes;

use super::Message;
use super::sender::Sender;

/// Successive messages of one publisher that differ only in their payloads. Most batches have one.
///
/// A batch costs one lookup of the routes, and takes the lock of each mailbox and lane once.
#[derive(Debug)]
pub(crate) struct Batch<'a> {
    pub(crate) first: &'a Arc<Message>,
    /// The payloads of the other messages.
    pub(crate) more: &'a [&'a [u8]],
    /// The sender for frames, if the messages lack it because no session on this node asks for
    /// senders.
    pub(crate) sender: Option<&'a ArcSwap<Sender>>,
    /// Built only for mailboxes, because lanes need nothing but the payloads.
    messages: OnceCell<Vec<Arc<Message>>>,
}

impl<'a> Batch<'a> {
    pub(crate) fn new(first: &'a Arc<Message>, more: &'a [&'a [u8]]) -> Self {
        Self {
            first,
            more,
            sender: None,
            messages: OnceCell::new(),
        }
    }

    pub(crate) fn single(message: &'a Arc<Message>) -> Self {
        Self::new(message, &[])
    }

    pub(crate) fn sent_by(self, sender: Option<&'a ArcSwap<Sender>>) -> Self {
        Self { sender, ..self }
    }

    pub(crate) fn len(&self) -> usize {
        1 + self.more.len()
    }

    /// Returns the bytes of all payloads and headers.
    pub(crate) fn size_bytes(&self) -> usize {
        let headers = self.first.headers.as_block().len();
        let more = self.more.iter().map(|payload| headers + payload.len());
        self.first.size_bytes() + more.sum::<usize>()
    }

    /// Returns all messages in order.
    pub(crate) fn messages(&self) -> &[Arc<Message>] {
        if self.more.is_empty() {
            return std::slice::from_ref(self.first);
        }
        self.messages.get_or_init(|| {
            let first = self.first;
            let copy = |payload: &&[u8]| first.with_payload(Bytes::copy_from_slice(payload));
            let more = self.more.iter().map(copy).map(Arc::new);
            std::iter::once(Arc::clone(first)).chain(more).collect()
        })
    }
}

/// Returns the size of the largest batch for this many `queues` that share their `room`. Several
/// threads can each add such a batch before they learn that they should wait.
pub(crate) fn part_of(room: usize, queues: usize) -> usize {
    room / (8 * queues).max(64)
}

/// The most bytes in a batch, with the fixed cost of each message. It is one turn of a publisher in
/// a mailbox or lane, and fits into the processor's cache.
pub(crate) const BATCH_BYTES_MAX: usize = 64 << 10;
/// The most deliveries that one batch causes: about a millisecond of work.
pub(crate) const BATCH_DELIVERIES_MAX: usize = 32 << 10;
