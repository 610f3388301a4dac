//! The content of a mailbox, and how full it is.

use std::sync::Arc;
use std::task::Waker;

use tidings_membership::QueueGroup;
use tidings_transport::Budget;
use tokio::time::Instant;

use super::budget_charge::{BudgetCharge, MESSAGE_BYTES, STEP_BYTES_MAX};
use super::config::{MailboxConfig, Overflow};
use super::delivery::{LastTaken, RecvError};
use super::fair_queue::FairQueue;
use crate::core::flow::backpressure::{Backpressure, QueueFill};
use crate::core::message::{Message, batch};

/// Undelivered messages for queue groups, in order. Other members of the groups can get them.
pub(crate) type Undelivered = Vec<(QueueGroup, Arc<Message>)>;

/// The part of a mailbox that its lock protects.
#[derive(Debug)]
pub(super) struct State {
    pub(super) queue: FairQueue,
    pub(super) charge: BudgetCharge,
    pub(super) closed: Option<RecvError>,
    /// Whether the waiting messages were dropped, so that no later one can be taken either.
    pub(super) is_cleared: bool,
    /// The number of threads that are about to add messages for which they were promised room.
    pub(super) promises: usize,
    /// Undelivered messages for queue groups after an overflow or the drop of the inbox, until they
    /// are handed over.
    pub(super) undelivered: Undelivered,
    /// The task that waits for something to take, or for the end.
    pub(super) receiver: Option<Waker>,
    pub(super) is_nudged: bool,
    pub(super) backpressure: Backpressure,
    pub(super) may_slow_publishers: bool,
    /// The number of other mailboxes that the last message went to.
    pub(super) siblings: usize,
    pub(super) last_taken: Option<LastTaken>,
}

impl State {
    pub(super) fn new(budget: &Arc<Budget>) -> Self {
        Self {
            queue: FairQueue::default(),
            charge: BudgetCharge::new(budget),
            closed: None,
            is_cleared: false,
            promises: 0,
            undelivered: Undelivered::new(),
            receiver: None,
            is_nudged: false,
            backpressure: Backpressure::default(),
            may_slow_publishers: true,
            siblings: 0,
            last_taken: None,
        }
    }

    /// Returns why no further message will be added, if that is so.
    pub(super) fn end(&self) -> Option<RecvError> {
        self.closed
            .filter(|_| self.promises == 0 || self.is_cleared)
    }

    /// Call this after adding messages. Returns whether publishers should wait.
    pub(super) fn update_backpressure(&mut self, config: &MailboxConfig) -> bool {
        // A mailbox that drops the oldest never asks publishers to wait: its subscriber wants the
        // latest messages.
        let wants_all = config.overflow != Overflow::DropOldest;
        wants_all
            && self.may_slow_publishers
            && self.backpressure.pushed(self.fill(config), Instant::now)
    }

    pub(super) fn batch_bytes_max(&self, config: &MailboxConfig, queues: usize) -> usize {
        if self.backpressure.is_active() {
            return 0;
        }
        let messages = config.messages_max.get().saturating_mul(MESSAGE_BYTES);
        let share = self.charge.budget.share(self.cost());
        let bound = messages.min(config.bytes_max.get());
        batch::part_of(bound, 1).min(batch::part_of(share, queues))
    }

    pub(super) fn fill(&self, config: &MailboxConfig) -> QueueFill {
        let messages = QueueFill::of(self.queue.len(), config.messages_max.get());
        let bytes = QueueFill::of(self.queue.bytes(), config.bytes_max.get());
        // The next message may need memory in all siblings, so that much does not count as free.
        let share = self.charge.budget.share(self.cost());
        let share = share.saturating_sub(self.siblings * STEP_BYTES_MAX / 2);
        messages.max(bytes).max(QueueFill::of(self.cost(), share))
    }

    pub(super) fn takes(
        &self,
        config: &MailboxConfig,
        count: usize,
        bytes: usize,
        fill_max: QueueFill,
    ) -> bool {
        self.closed.is_none()
            && self.has_room(config, count, bytes)
            && self.fill(config) <= fill_max
    }

    /// Returns whether there is room for this many messages with these bytes in all.
    pub(super) fn has_room(&self, config: &MailboxConfig, count: usize, bytes: usize) -> bool {
        let len = self.queue.len() + count;
        let is_within = len == 1
            || (len <= config.messages_max.get()
                && self.queue.bytes() + bytes <= config.bytes_max.get());
        // Only the first message may use the reserve of the budget for empty mailboxes.
        let held = self.cost() + (count - 1) * MESSAGE_BYTES;
        is_within
            && self
                .charge
                .budget
                .admits(held, bytes + count * MESSAGE_BYTES)
    }

    /// Returns the bytes that the waiting messages would take of the budget if they
    /// waited nowhere else.
    fn cost(&self) -> usize {
        self.queue.bytes() + self.queue.len() * MESSAGE_BYTES
    }

    pub(super) fn lose_oldest(&mut self) {
        if let Some(lost) = self.queue.lose_oldest() {
            self.charge.remove([&*lost]);
        }
    }

    /// Drops all messages except those that other members of queue groups can get. Returns the
    /// number of lost messages.
    pub(super) fn clear(&mut self) -> u64 {
        self.is_cleared = true;
        let mut lost = 0;
        for (to, message) in self.queue.clear() {
            self.charge.remove([&*message]);
            match to.queue {
                Some(queue) if can_be_handed_over(&message) => {
                    self.undelivered.push((queue, message));
                }
                _ => lost += 1,
            }
        }
        // Replaced routes are freed only later, and must not keep the account open through this mailbox.
        self.charge = BudgetCharge::ended();
        lost
    }
}

/// Returns whether another member of a queue group can get a message. A message to be acknowledged
/// cannot be handed over: its publisher learns that the member has died.
pub(crate) fn can_be_handed_over(message: &Message) -> bool {
    message.ticket().0.is_none()
}
