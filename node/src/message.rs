use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use tidings_membership::Topic;

use crate::assured::acknowledger::AckTicket;
use crate::headers::Headers;
use crate::last_values::life::Life;
use crate::sender::Sender;

/// A message to publish: a topic, a payload, and headers.
///
/// Delivery is at most once. Every subscriber of the topic gets the topic, headers and payload
/// as they were published, except for headers that claim a [sender](Sender::HEADERS).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Message {
    /// The topic to publish on.
    pub topic: Topic,
    /// The topic on which the publisher wants answers, if any. Subscribers get it unchanged.
    pub reply_to: Option<Topic>,
    /// The headers: name and value pairs, as a block of bytes.
    pub headers: Headers,
    /// The content, which may be any bytes.
    pub payload: Bytes,
    /// The number of mailboxes in which the message waits, for the memory budget of this node.
    pub(crate) mailboxes: MailboxCount,
    pub(crate) extras: ExtrasSlot,
}

/// The parts that few messages have. They share one pointer, so that a message with its reference
/// counts fits two cache lines. They do not count when messages are compared.
#[derive(Debug, Clone, Default)]
pub(crate) struct ExtrasSlot(Option<Box<Extras>>);

const _: () = assert!(size_of::<Message>() + 2 * size_of::<usize>() <= 128);

#[derive(Debug, Clone, Default)]
struct Extras {
    /// Acknowledges the message, if its publisher waits for that.
    ticket: AckTicket,
    sender: Option<Arc<Sender>>,
    /// The times of a message to keep, on the node that publishes it.
    life: Option<Life>,
    /// When a traced message arrived on this node, since the Unix epoch.
    traced_at: Option<Duration>,
}

impl Message {
    /// Creates a message without headers.
    pub fn new(topic: Topic, payload: impl Into<Bytes>) -> Self {
        Self {
            topic,
            reply_to: None,
            headers: Headers::default(),
            payload: payload.into(),
            mailboxes: MailboxCount::default(),
            extras: ExtrasSlot::default(),
        }
    }

    /// Returns the message with these headers instead of its own.
    pub fn with_headers(self, headers: Headers) -> Self {
        Self { headers, ..self }
    }

    /// Returns the publisher of a received message, for sessions that have called
    /// [`show_senders`](crate::Session::show_senders). Returns none if another node has passed the
    /// message on within a queue group, because no node may speak for another.
    pub fn sender(&self) -> Option<&Sender> {
        self.shared_sender().map(AsRef::as_ref)
    }

    #[inline]
    pub(crate) fn shared_sender(&self) -> Option<&Arc<Sender>> {
        self.extras.0.as_ref()?.sender.as_ref()
    }

    #[inline]
    pub(crate) fn life(&self) -> Option<Life> {
        self.extras.0.as_ref()?.life
    }

    pub(crate) fn set_life(&mut self, life: Life) {
        self.extras.0.get_or_insert_default().life = Some(life);
    }

    pub(crate) fn traced_at(&self) -> Option<Duration> {
        self.extras.0.as_ref()?.traced_at
    }

    pub(crate) fn set_traced_at(&mut self, unix: Duration) {
        self.extras.0.get_or_insert_default().traced_at = Some(unix);
    }

    #[inline]
    pub(crate) fn set_sender(&mut self, sender: Option<Arc<Sender>>) {
        if sender.is_some() || self.extras.0.is_some() {
            self.extras.0.get_or_insert_default().sender = sender;
        }
    }

    pub(crate) fn ticket(&self) -> &AckTicket {
        self.extras
            .0
            .as_ref()
            .map_or(&AckTicket(None), |own| &own.ticket)
    }

    pub(crate) fn set_ticket(&mut self, ticket: AckTicket) {
        self.extras.0.get_or_insert_default().ticket = ticket;
    }

    /// Returns the bytes that the message counts for in limits: payload and headers.
    pub fn size_bytes(&self) -> usize {
        self.payload.len() + self.headers.as_block().len()
    }
}

/// The number of mailboxes in which a message waits. It does not count when messages
/// are compared, and a clone starts at zero.
#[derive(Debug, Default)]
pub(crate) struct MailboxCount(AtomicU32);

impl MailboxCount {
    /// Counts one more mailbox. Returns true if it is the first.
    pub(crate) fn enter(&self) -> bool {
        self.0.fetch_add(1, Relaxed) == 0
    }

    /// Counts one mailbox less. Returns true if it was the last.
    pub(crate) fn leave(&self) -> bool {
        self.0.fetch_sub(1, Relaxed) == 1
    }
}

impl Clone for MailboxCount {
    fn clone(&self) -> Self {
        Self::default()
    }
}

impl PartialEq for MailboxCount {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for MailboxCount {}

impl PartialEq for ExtrasSlot {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for ExtrasSlot {}
