//! A list of waiting messages that stores once what successive messages have in common.
//!
//! Most messages then take one pointer. That decides the speed of a mailbox, because each cache line
//! of the list moves from the publisher's processor to the subscriber's, and back.

use std::collections::{VecDeque, vec_deque};

/// A message in a queue.
pub(crate) trait Item {
    /// Returns the bytes of its payload and headers.
    fn bytes(&self) -> usize;
}

/// Messages in order, each with a label. The list has no bounds; the mailbox sets them.
#[derive(Debug)]
pub(crate) struct Runs<L, T> {
    items: VecDeque<T>,
    /// The runs before the last one. The lengths of all add up to the number of items.
    earlier: VecDeque<Run<L>>,
    /// Usually the only run. It is stored inline, which saves a cache miss.
    last: Option<Run<L>>,
}

/// One or more messages with the same label and consecutive numbers, and no loss between them.
#[derive(Debug)]
struct Run<L> {
    label: L,
    len: usize,
    first_number: u64,
    missed_after: u64,
}

/// One message with all that the list knows of it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Waiting<L, T> {
    pub(crate) label: L,
    pub(crate) item: T,
    /// The number of messages that the queue got before this one.
    pub(super) number: u64,
    /// The number of messages lost between this one and the next.
    pub(super) missed_after: u64,
}

/// The messages that have left a list. Their numbers are consecutive.
#[derive(Debug)]
pub(super) struct Removed {
    pub(super) len: usize,
    pub(super) bytes: usize,
    pub(super) first_number: u64,
}

impl<L, T: Item> Waiting<L, T> {
    pub(super) fn removed(&self) -> Removed {
        Removed {
            len: 1,
            bytes: self.item.bytes(),
            first_number: self.number,
        }
    }
}

impl<L: Clone + PartialEq, T: Item> Runs<L, T> {
    pub(super) fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    pub(crate) fn items(&self) -> vec_deque::Iter<'_, T> {
        self.items.iter()
    }

    /// Adds one or more messages, and numbers them from `first_number` on.
    #[inline]
    pub(super) fn extend(
        &mut self,
        label: L,
        first_number: u64,
        items: impl ExactSizeIterator<Item = T>,
    ) {
        let len = items.len();
        self.items.extend(items);
        let goes_on = |last: &&mut Run<L>| {
            let next_number = last.first_number + last.len as u64;
            next_number == first_number && last.missed_after == 0 && last.label == label
        };
        if let Some(last) = self.last.as_mut().filter(goes_on) {
            last.len += len;
        } else if let Some(before) = self.last.replace(Run {
            label,
            len,
            first_number,
            missed_after: 0,
        }) {
            self.earlier.push_back(before);
        }
    }

    /// Adds a message that was taken from another list.
    pub(super) fn push(&mut self, waiting: Waiting<L, T>) {
        self.extend(waiting.label, waiting.number, [waiting.item].into_iter());
        self.lose(waiting.missed_after);
    }

    /// Records losses after the last message. Returns false if there is none.
    pub(super) fn lose(&mut self, count: u64) -> bool {
        let last = self.last.as_mut();
        last.map(|last| last.missed_after += count).is_some()
    }

    /// Removes the first message.
    #[inline(always)]
    pub(super) fn pop(&mut self) -> Option<Waiting<L, T>> {
        let label = self.earlier.front().or(self.last.as_ref())?.label.clone();
        let item = self.items.pop_front()?;
        let (number, missed_after) = self.advance(1)?;
        Some(Waiting {
            label,
            item,
            number,
            missed_after,
        })
    }

    /// Moves messages of the first run to another list, until it has moved `max` of them or
    /// `bytes_max` bytes. Both limits are above zero.
    #[inline]
    pub(super) fn move_run(
        &mut self,
        to: &mut Self,
        max: usize,
        bytes_max: usize,
    ) -> Option<Removed> {
        let run = self.earlier.front().or(self.last.as_ref())?;
        let (mut len, mut bytes) = (0, 0);
        for item in self.items.range(..run.len.min(max)) {
            if bytes >= bytes_max {
                break;
            }
            len += 1;
            bytes += item.bytes();
        }
        to.extend(run.label.clone(), run.first_number, self.items.drain(..len));
        let (first_number, missed_after) = self.advance(len)?;
        to.lose(missed_after);
        Some(Removed {
            len,
            bytes,
            first_number,
        })
    }

    /// Removes all messages, in order.
    pub(crate) fn take_all(&mut self) -> impl Iterator<Item = Waiting<L, T>> + use<L, T> {
        let mut all = std::mem::take(self);
        std::iter::from_fn(move || all.pop())
    }

    /// Frees the memory that a burst has left behind, if the list is empty.
    pub(crate) fn shrink(&mut self) {
        if !self.is_empty() {
            return;
        }
        // Restarts the ring at its front, which is still in the cache.
        self.items.clear();
        if self.items.capacity() > MESSAGES_KEPT || self.earlier.capacity() > RUNS_KEPT {
            self.items.shrink_to(MESSAGES_KEPT);
            self.earlier.shrink_to(RUNS_KEPT);
        }
    }

    /// Shortens the first run. Returns the number of its first message, and the losses that now
    /// come first.
    #[inline(always)]
    fn advance(&mut self, len: usize) -> Option<(u64, u64)> {
        let run = self.earlier.front_mut().or(self.last.as_mut())?;
        let first_number = run.first_number;
        run.first_number += len as u64;
        run.len -= len;
        if run.len > 0 {
            return Some((first_number, 0));
        }
        let ended = self.earlier.pop_front().or_else(|| self.last.take())?;
        Some((first_number, ended.missed_after))
    }
}

impl<L, T> Default for Runs<L, T> {
    fn default() -> Self {
        Self {
            items: VecDeque::new(),
            earlier: VecDeque::new(),
            last: None,
        }
    }
}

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

/// An empty list keeps memory for this many messages and runs: at most 22 KiB.
const MESSAGES_KEPT: usize = 1024;
const RUNS_KEPT: usize = 256;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// In tests, a message is its size.
    impl Item for usize {
        fn bytes(&self) -> usize {
            *self
        }
    }

    proptest! {
        #[test]
        fn runs_return_what_a_list_of_single_messages_would(
            steps in prop::collection::vec((0..8_u8, 1..6_usize, 0..5_usize), 0..200),
        ) {
            let (mut runs, mut single, mut number) = (Runs::default(), VecDeque::new(), 0);
            for (step, count, item) in steps {
                match step {
                    0..3 => {
                        let label = step == 0;
                        runs.extend(label, number, std::iter::repeat_n(item, count));
                        for _ in 0..count {
                            single.push_back(Waiting { label, item, number, missed_after: 0 });
                            number += 1;
                        }
                    }
                    3 => number += 1,
                    4 => {
                        let last = single.back_mut().map(|last| last.missed_after += 2);
                        prop_assert_eq!(runs.lose(2), last.is_some());
                    }
                    5 => prop_assert_eq!(runs.pop(), single.pop_front()),
                    6 => runs.shrink(),
                    _ => {
                        let mut to = Runs::default();
                        let Some(removed) = runs.move_run(&mut to, count, 7) else {
                            prop_assert!(single.is_empty());
                            continue;
                        };
                        let moved: Vec<_> = single.drain(..removed.len).collect();
                        let bytes = moved.iter().map(|waiting| waiting.item).sum();
                        prop_assert_eq!((removed.bytes, removed.first_number), (bytes, moved[0].number));
                        prop_assert!(moved.len() <= count && bytes - moved[moved.len() - 1].item < 7);
                        prop_assert_eq!(to.take_all().collect::<Vec<_>>(), moved);
                    }
                }
            }
            prop_assert_eq!(runs.take_all().collect::<VecDeque<_>>(), single);
        }
    }

    #[test]
    fn successive_messages_with_one_label_share_a_run() {
        let mut runs = Runs::default();
        (0..1_000).for_each(|number| runs.extend((), number, [1].into_iter()));
        assert_eq!((runs.items.len(), runs.earlier.capacity()), (1_000, 0));
    }

    impl<L, T> Runs<L, T> {
        pub(in crate::core::mailbox) fn keeps_little_memory(&self) -> bool {
            self.items.capacity() < 2 * MESSAGES_KEPT && self.earlier.capacity() < 2 * RUNS_KEPT
        }
    }
}
