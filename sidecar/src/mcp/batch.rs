use std::sync::Arc;

use tidings::Message;

/// The messages that one call has received: at most [`BYTES_MAX`]
/// and one message. The others stay in the inbox.
#[derive(Debug, Default)]
pub(super) struct Batch {
    pub(super) messages: Vec<Arc<Message>>,
    /// How many messages were lost before the last one of this batch.
    pub(super) missed: u64,
    /// True if the batch is full, so that more messages may be waiting.
    pub(super) more: bool,
}

impl Batch {
    pub(super) fn is_empty(&self) -> bool {
        self.messages.is_empty() && self.missed == 0
    }

    pub(super) fn bytes(&self) -> usize {
        self.messages.iter().map(|own| own.size_bytes()).sum()
    }
}

/// A batch ends with the message that reaches this size. It is about as much as a model reads
/// at once. It also bounds the memory of an answer, which the node's budget does not count.
pub(super) const BYTES_MAX: usize = 64 << 10;
