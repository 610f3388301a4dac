use super::runs::{Item, Runs};

/// Messages and losses that have left the queue of a mailbox, and are not received yet.
#[derive(Debug)]
pub(crate) struct Taken<L, T> {
    /// The number of lost messages before the first one.
    pub(crate) missed: u64,
    pub(crate) messages: Runs<L, T>,
}

/// A message with its label, or the number of messages lost at this place.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Next<L, T> {
    Message(L, T),
    Missed(u64),
}

impl<L: Clone + PartialEq, T: Item> Taken<L, T> {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.missed == 0 && self.messages.is_empty()
    }

    /// Removes and returns what comes next.
    #[inline(always)]
    pub(crate) fn pop(&mut self) -> Option<Next<L, T>> {
        if self.missed > 0 {
            return Some(Next::Missed(std::mem::take(&mut self.missed)));
        }
        let first = self.messages.pop()?;
        self.missed = first.missed_after;
        Some(Next::Message(first.label, first.item))
    }
}

impl<L, T> Default for Taken<L, T> {
    fn default() -> Self {
        Self {
            missed: 0,
            messages: Runs::default(),
        }
    }
}
