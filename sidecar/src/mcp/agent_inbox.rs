use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tidings::{BroadcastOptions, BudgetShare, Delivery, Inbox, Message, RecvError, Session};
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout, timeout_at};

use super::arguments::PublishArguments;
use super::batch::{BYTES_MAX, Batch};
use super::hand_over::HandOver;
use super::parsing::build_published;
use super::results::{PublishResult, ReceiveResult, to_json};
use super::tool_error::ToolError;

/// An agent's subscriptions and the messages that wait for it.
#[derive(Debug)]
pub(super) struct AgentInbox {
    pub(super) session: Session,
    /// The name of the agent's identity. `None` if the node had no identities.
    pub(super) identity: Option<String>,
    /// The messages on their way to an agent at another node.
    pub(super) hand_over: HandOver,
    /// The arguments of a long message that an agent at another node publishes.
    pub(super) upload: Mutex<Upload>,
    inbox: Mutex<Inbox>,
    returned: Mutex<Returned>,
    /// Lets one call receive at a time. Otherwise messages could arrive out of order.
    turn: Semaphore,
    used: Mutex<Instant>,
}

/// The first parts of something that is too long for one question between nodes.
#[derive(Debug)]
pub(super) struct Upload {
    call: u64,
    parts: Vec<u8>,
    held: BudgetShare,
}

/// Messages that have not reached another node. They come before everything in the inbox.
#[derive(Debug)]
struct Returned {
    items: VecDeque<Item>,
    held: BudgetShare,
}

/// One thing that an inbox reports.
#[derive(Debug)]
enum Item {
    Message(Arc<Message>),
    Missed(u64),
}

impl From<Delivery> for Item {
    fn from(delivery: Delivery) -> Self {
        match delivery {
            Delivery::Message { message, .. } => Self::Message(message),
            Delivery::Missed(count) => Self::Missed(count),
        }
    }
}

impl Upload {
    /// Adds a part. Returns false if there are more than `bytes_max` bytes, or if the node's memory
    /// budget has no room.
    pub(super) fn add(&mut self, call: u64, part: &[u8], bytes_max: usize) -> bool {
        if self.call != call {
            self.take(call);
            self.call = call;
        }
        let bytes = self.parts.len() + part.len();
        let has_room = bytes <= bytes_max && self.held.admits(part.len());
        if has_room {
            self.parts.extend_from_slice(part);
            self.held.set(self.parts.capacity());
        }
        has_room
    }

    /// Returns the parts of this call, and forgets all others.
    pub(super) fn take(&mut self, call: u64) -> Vec<u8> {
        self.held.set(0);
        let parts = std::mem::take(&mut self.parts);
        if self.call == call { parts } else { Vec::new() }
    }
}

impl AgentInbox {
    pub(super) fn new(session: Session, inbox: Inbox, identity: Option<String>) -> Self {
        let returned = Returned {
            items: VecDeque::new(),
            held: session.hold(),
        };
        let upload = Upload {
            call: 0,
            parts: Vec::new(),
            held: session.hold(),
        };
        Self {
            session,
            identity,
            hand_over: HandOver::default(),
            upload: Mutex::new(upload),
            inbox: Mutex::new(inbox),
            returned: Mutex::new(returned),
            turn: Semaphore::new(1),
            used: Mutex::new(Instant::now()),
        }
    }

    /// Waits for a message until `until`. Returns it with the messages that wait behind it, up
    /// to `max`. The batch is empty if no message came. Cancelling the call loses no message.
    pub(super) async fn receive(&self, until: Instant, max: usize) -> Result<Batch, RecvError> {
        // The semaphore never closes, so this is always a time-out.
        let Ok(Ok(_turn)) = timeout_at(until, self.turn.acquire()).await else {
            return Ok(Batch::default());
        };
        self.take(until, max).await
    }

    /// Receives for an agent at another node. `send` gets the result. If that node does not confirm
    /// that it has arrived, the messages return to the inbox, where the next call gets them.
    pub(super) async fn receive_for_other_node(
        &self,
        call: u64,
        until: Instant,
        max: usize,
        send: impl FnOnce(Result<Bytes, RecvError>),
    ) {
        let Ok(Ok(_turn)) = timeout_at(until, self.turn.acquire()).await else {
            return send(Ok(to_json(&ReceiveResult::new(&Batch::default()))));
        };
        let batch = match self.take(until, max).await {
            Ok(batch) => batch,
            Err(error) => return send(Err(error)),
        };
        let result = to_json(&ReceiveResult::new(&batch));
        if batch.is_empty() {
            return send(Ok(result));
        }
        let mut held = self.session.hold();
        held.set(result.len() + batch.bytes());
        self.hand_over.begin(call, result.clone());
        send(Ok(result));
        if !self.hand_over.is_confirmed(call).await {
            self.put_back(batch);
        }
        self.touch();
    }

    /// Publishes a message as the agent of this inbox, which does not get the message itself. Waits
    /// for up to `wait` if the receivers are slow.
    pub(super) async fn publish(
        &self,
        given: PublishArguments,
        wait: Duration,
    ) -> Result<PublishResult, ToolError> {
        if given.scope.is_some() {
            let problem = "cannot be combined with `inbox`, which has its own scope";
            return Err(ToolError::argument("scope", problem));
        }
        let options = BroadcastOptions {
            skip_own: true,
            ..BroadcastOptions::default()
        };
        let message = build_published(given)?;
        let receipt = self.session.broadcast_with(message, options)?;
        if receipt.must_wait() {
            // Bound the whole wait, however many mailboxes are full.
            let _ = timeout(wait, self.session.room()).await;
        }
        Ok(receipt.into())
    }

    /// Takes the next messages. Only the call whose turn it is may do so.
    async fn take(&self, until: Instant, max: usize) -> Result<Batch, RecvError> {
        self.touch();
        let mut batch = Batch::default();
        let first = timeout_at(until, poll_fn(|cx| self.poll_next(cx)));
        let mut next = first.await.ok().transpose()?;
        let mut bytes = 0;
        while let Some(item) = next {
            match item {
                Item::Missed(count) => batch.missed += count,
                Item::Message(message) => {
                    bytes += message.size_bytes();
                    batch.messages.push(message);
                }
            }
            batch.more = batch.messages.len() >= max || bytes >= BYTES_MAX;
            if batch.more {
                break;
            }
            // If the inbox has ended, the next call returns the error.
            next = self.next_returned().or_else(|| {
                let next = self.inbox.lock().try_recv();
                next.unwrap_or_default().map(Item::from)
            });
        }
        self.touch();
        Ok(batch)
    }

    fn poll_next(&self, cx: &mut Context<'_>) -> Poll<Result<Item, RecvError>> {
        match self.next_returned() {
            Some(item) => Poll::Ready(Ok(item)),
            None => self.inbox.lock().poll_recv(cx).map_ok(Item::from),
        }
    }

    fn next_returned(&self) -> Option<Item> {
        let mut returned = self.returned.lock();
        let next = returned.items.pop_front();
        if returned.items.is_empty() {
            returned.held.set(0);
        }
        next
    }

    fn put_back(&self, batch: Batch) {
        let mut returned = self.returned.lock();
        let bytes = returned.held.bytes() + batch.bytes();
        returned.held.set(bytes);
        for message in batch.messages.into_iter().rev() {
            returned.items.push_front(Item::Message(message));
        }
        if batch.missed > 0 {
            returned.items.push_front(Item::Missed(batch.missed));
        }
    }

    fn touch(&self) {
        *self.used.lock() = Instant::now();
    }

    /// Whether a call receives now, or has received since then.
    pub(super) fn is_used_since(&self, since: Instant) -> bool {
        self.turn.available_permits() == 0 || *self.used.lock() >= since
    }
}
