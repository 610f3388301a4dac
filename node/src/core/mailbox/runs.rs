//! A list of waiting messages that stores once what successive messages have in common.
//!
//! Most messages then take one pointer. That decides the speed of a mailbox, because each cache line
//! of the list moves from the publisher's processor to the subscriber's, and back.

use std::collections::{VecDeque, vec_deque};
use std::sync::Arc;

use super::budget_charge::MESSAGE_BYTES;
use super::delivery::Addressee;
use crate::core::message::Message;

/// Messages in order, each with its addressee. The list has no bounds; the mailbox sets them.
#[derive(Debug, Default)]
pub(crate) struct Runs {
    items: VecDeque<Arc<Message>>,
    /// The runs before the last one. The lengths of all add up to the number of items.
    earlier: VecDeque<Run>,
    /// Usually the only run. It is stored inline, which saves a cache miss.
    last: Option<Run>,
}

/// One or more messages with the same addressee and consecutive numbers, and no loss between them.
#[derive(Debug)]
struct Run {
    to: Addressee,
    len: usize,
    first_number: u64,
    missed_after: u64,
}

/// One message with all that the list knows of it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Waiting {
    pub(crate) to: Addressee,
    pub(crate) item: Arc<Message>,
    /// The number of messages that the queue got before this one.
    pub(super) number: u64,
    /// The number of messages lost between this one and the next.
    pub(super) missed_after: u64,
}

/// The count of the messages that leave a queue together, and its limits.
#[derive(Debug)]
pub(super) struct Portion {
    pub(super) len: usize,
    pub(super) bytes: usize,
    /// How many of them have a number below the mark.
    pub(super) marked: usize,
    len_max: usize,
    /// The last message may exceed this limit.
    bytes_max: usize,
    mark: u64,
}

impl Portion {
    pub(super) fn new(len_max: usize, bytes_max: usize, mark: u64) -> Self {
        Self {
            len: 0,
            bytes: 0,
            marked: 0,
            len_max,
            bytes_max,
            mark,
        }
    }

    pub(super) fn is_full(&self) -> bool {
        self.len >= self.len_max || self.bytes >= self.bytes_max
    }
}

impl Runs {
    pub(super) fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    pub(crate) fn items(&self) -> vec_deque::Iter<'_, Arc<Message>> {
        self.items.iter()
    }

    /// Adds one or more messages, and numbers them from `first_number` on.
    #[inline]
    pub(super) fn extend(
        &mut self,
        to: Addressee,
        first_number: u64,
        items: impl ExactSizeIterator<Item = Arc<Message>>,
    ) {
        let len = items.len();
        self.items.extend(items);
        self.add_run(Run {
            to,
            len,
            first_number,
            missed_after: 0,
        });
    }

    /// Adds a message that was taken from another list.
    pub(super) fn push(&mut self, waiting: Waiting) {
        self.extend(waiting.to, waiting.number, [waiting.item].into_iter());
        self.lose(waiting.missed_after);
    }

    /// Records losses after the last message. Returns false if there is none.
    pub(super) fn lose(&mut self, count: u64) -> bool {
        let last = self.last.as_mut();
        last.map(|last| last.missed_after += count).is_some()
    }

    /// Removes the first message.
    #[inline(always)]
    pub(super) fn pop(&mut self) -> Option<Waiting> {
        let run = self.take_run(1)?;
        Some(Waiting {
            to: run.to,
            item: self.items.pop_front()?,
            number: run.first_number,
            missed_after: run.missed_after,
        })
    }

    /// Moves messages to another list, until the portion is full or their cost has reached
    /// `cost_max`. Returns that cost: their bytes, and the fixed cost of each.
    #[inline]
    pub(super) fn move_to(
        &mut self,
        into: &mut Self,
        portion: &mut Portion,
        cost_max: usize,
    ) -> usize {
        let (mut len, mut cost) = (0, 0);
        for item in &self.items {
            if portion.is_full() || cost >= cost_max {
                break;
            }
            len += 1;
            cost += item.size_bytes() + MESSAGE_BYTES;
            portion.len += 1;
            portion.bytes += item.size_bytes();
        }
        into.items.extend(self.items.drain(..len));
        while len > 0
            && let Some(run) = self.take_run(len)
        {
            len -= run.len;
            let marked = portion.mark.saturating_sub(run.first_number);
            portion.marked += marked.min(run.len as u64) as usize;
            into.add_run(run);
        }
        cost
    }

    /// Removes all messages, in order.
    pub(crate) fn take_all(&mut self) -> impl Iterator<Item = Waiting> + use<> {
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

    #[inline(always)]
    fn add_run(&mut self, run: Run) {
        let goes_on = |last: &&mut Run| {
            let next_number = last.first_number + last.len as u64;
            next_number == run.first_number && last.missed_after == 0 && last.to == run.to
        };
        if let Some(last) = self.last.as_mut().filter(goes_on) {
            last.len += run.len;
            last.missed_after = run.missed_after;
        } else if let Some(before) = self.last.replace(run) {
            self.earlier.push_back(before);
        }
    }

    /// Removes the first run, or its beginning if it is longer than `len_max`.
    #[inline(always)]
    fn take_run(&mut self, len_max: usize) -> Option<Run> {
        let run = self.earlier.front_mut().or(self.last.as_mut())?;
        if run.len <= len_max {
            return self.earlier.pop_front().or_else(|| self.last.take());
        }
        let beginning = Run {
            to: run.to.clone(),
            len: len_max,
            first_number: run.first_number,
            missed_after: 0,
        };
        run.first_number += len_max as u64;
        run.len -= len_max;
        Some(beginning)
    }
}

/// Messages and losses that have left the queue of a mailbox, and are not received yet.
#[derive(Debug, Default)]
pub(crate) struct Taken {
    /// The number of lost messages before the first one.
    pub(crate) missed: u64,
    pub(crate) messages: Runs,
}

/// A message with its addressee, or the number of messages lost at this place.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Next {
    Message(Addressee, Arc<Message>),
    Missed(u64),
}

impl Taken {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.missed == 0 && self.messages.is_empty()
    }

    /// Removes and returns what comes next.
    #[inline(always)]
    pub(crate) fn pop(&mut self) -> Option<Next> {
        if self.missed > 0 {
            return Some(Next::Missed(std::mem::take(&mut self.missed)));
        }
        let first = self.messages.pop()?;
        self.missed = first.missed_after;
        Some(Next::Message(first.to, first.item))
    }
}

/// An empty list keeps memory for this many messages and runs: at most 22 KiB.
const MESSAGES_KEPT: usize = 1024;
const RUNS_KEPT: usize = 256;

#[cfg(test)]
pub(super) use tests::{addressee, message};

#[cfg(test)]
mod tests {
    use std::sync::LazyLock;

    use bytes::Bytes;
    use proptest::prelude::*;
    use tidings_membership::{MemberId, Topic};

    use super::*;

    pub(crate) fn addressee(tag: usize) -> Addressee {
        Addressee {
            member: MemberId::from_bytes([0; 16]),
            tag: tag as u64,
            queue: None,
        }
    }

    /// Returns a message of this size, up to 1 MiB. All share the memory of their payloads.
    pub(crate) fn message(bytes: usize) -> Arc<Message> {
        static ZEROS: LazyLock<Bytes> = LazyLock::new(|| vec![0; 1 << 20].into());
        let topic = Topic::parse("t").unwrap();
        Arc::new(Message::new(topic, ZEROS.slice(..bytes)))
    }

    proptest! {
        #[test]
        fn runs_return_what_a_list_of_single_messages_would(
            steps in prop::collection::vec((0..8_u8, 1..6_usize, 0..5_usize), 0..200),
        ) {
            let (mut runs, mut single, mut number) = (Runs::default(), VecDeque::new(), 0);
            for (step, count, bytes) in steps {
                match step {
                    0..3 => {
                        let (to, item) = (addressee(usize::from(step == 0)), message(bytes));
                        runs.extend(to.clone(), number, std::iter::repeat_n(item.clone(), count));
                        for _ in 0..count {
                            let (to, item) = (to.clone(), item.clone());
                            single.push_back(Waiting { to, item, number, missed_after: 0 });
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
                        let (mut to, mark) = (Runs::default(), number / 2);
                        let mut portion = Portion::new(count, 7, mark);
                        runs.move_to(&mut to, &mut portion, usize::MAX);
                        let moved: Vec<_> = single.drain(..portion.len).collect();
                        let bytes = moved.iter().map(|waiting| waiting.item.size_bytes()).sum();
                        let marked = moved.iter().filter(|waiting| waiting.number < mark).count();
                        prop_assert_eq!((portion.bytes, portion.marked), (bytes, marked));
                        prop_assert!(portion.is_full() || single.is_empty());
                        let last = moved.last().map_or(0, |last| last.item.size_bytes());
                        prop_assert!(moved.len() <= count && bytes - last < 7);
                        prop_assert_eq!(to.take_all().collect::<Vec<_>>(), moved);
                    }
                }
            }
            prop_assert_eq!(runs.take_all().collect::<VecDeque<_>>(), single);
        }
    }

    #[test]
    fn successive_messages_for_one_addressee_share_a_run() {
        let mut runs = Runs::default();
        (0..1_000).for_each(|number| runs.extend(addressee(0), number, [message(1)].into_iter()));
        assert_eq!((runs.items.len(), runs.earlier.capacity()), (1_000, 0));
    }

    impl Runs {
        pub(in crate::core::mailbox) fn keeps_little_memory(&self) -> bool {
            self.items.capacity() < 2 * MESSAGES_KEPT && self.earlier.capacity() < 2 * RUNS_KEPT
        }
    }
}
