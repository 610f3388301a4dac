//! The fair queue of a mailbox.
//!
//! Publishers take [turns](super::backlogs) as soon as messages of two of them wait.
//!
//! Losses are reported where the messages are missing: directly after the publisher's
//! last message before them, or at once if there is none.

use std::sync::Arc;

use super::backlogs::Backlogs;
use super::delivery::Addressee;
use super::publisher_id::PublisherId;
use super::runs::{Portion, Runs, Taken};
use crate::core::message::Message;

/// Messages in the order of delivery, each with its addressee. The queue itself has no bounds; the
/// mailbox sets them.
#[derive(Debug, Default)]
pub(crate) struct FairQueue {
    /// All waiting messages, as long as they come from one publisher. That is the usual case. It
    /// needs no turns, so the threads of publisher and subscriber share few cache lines. Without a
    /// `sole_source`, it holds the messages up to the last [kept](PublisherId::KEPT) one. They
    /// precede all backlogs.
    sole: Runs,
    sole_source: Option<PublisherId>,
    /// Boxed, so that the usual case fits into fewer cache lines.
    backlogs: Option<Box<Backlogs>>,
    /// The number of waiting messages.
    messages: usize,
    /// The bytes of their payloads and headers.
    bytes: usize,
    /// Lost messages to report next.
    missed: u64,
    /// The number of messages pushed so far.
    pushed: u64,
    /// The value of `pushed` when the [mark](Self::mark) was set.
    mark: u64,
    /// The number of messages from before the mark that still wait.
    marked: usize,
}

impl FairQueue {
    pub(crate) fn len(&self) -> usize {
        self.messages
    }

    /// Whether no message waits. There may still be losses to report.
    pub(crate) fn is_empty(&self) -> bool {
        self.messages == 0
    }

    /// The bytes of the waiting messages, without the fixed cost of each.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether there is a message or a loss to [take](Self::take).
    pub(crate) fn has_next(&self) -> bool {
        self.missed > 0 || !self.is_empty()
    }

    /// Adds one or more messages with one addressee to the backlog of their publisher.
    #[inline]
    pub(crate) fn extend(&mut self, source: PublisherId, to: Addressee, items: &[Arc<Message>]) {
        let (number, bytes) = (
            self.pushed,
            items.iter().map(|item| item.size_bytes()).sum(),
        );
        let waiting = self.grow(source, items.len(), bytes);
        waiting.extend(to, number, items.iter().cloned());
    }

    /// Adds one or more messages, each with its addressee, to the backlog of their publisher.
    pub(crate) fn append(&mut self, source: PublisherId, items: Vec<(Addressee, Arc<Message>)>) {
        let first = self.pushed;
        let bytes = items.iter().map(|(_, item)| item.size_bytes()).sum();
        let waiting = self.grow(source, items.len(), bytes);
        for ((to, item), number) in items.into_iter().zip(first..) {
            waiting.extend(to, number, [item].into_iter());
        }
    }

    /// Counts messages of a publisher, with their bytes. The caller adds them to the returned list.
    #[inline]
    fn grow(&mut self, source: PublisherId, count: usize, bytes: usize) -> &mut Runs {
        let is_kept = source == PublisherId::KEPT;
        if is_kept {
            self.end_turns();
        } else if self.is_empty() {
            self.sole_source = Some(source);
        } else if let Some(other) = self.sole_source.take_if(|sole| *sole != source) {
            // All waiting messages are in `sole`, so the backlog is empty.
            let backlogs = self.backlogs.get_or_insert_default();
            std::mem::swap(
                backlogs.grow(other, self.messages, self.bytes),
                &mut self.sole,
            );
        }
        self.pushed += count as u64;
        self.messages += count;
        self.bytes += bytes;
        match is_kept || self.sole_source.is_some() {
            true => &mut self.sole,
            false => self
                .backlogs
                .get_or_insert_default()
                .grow(source, count, bytes),
        }
    }

    /// Puts all waiting messages in front of those that come later, in the order of their arrival.
    #[cold]
    fn end_turns(&mut self) {
        self.sole_source = None;
        let Some(backlogs) = &mut self.backlogs else {
            return;
        };
        let mut waiting = backlogs.take_all();
        waiting.sort_by_key(|message| message.number);
        waiting
            .into_iter()
            .for_each(|message| self.sole.push(message));
    }

    /// Records that a message of this publisher was refused.
    pub(crate) fn lose(&mut self, source: PublisherId) {
        let may_be_in_sole = self.sole_source.is_none_or(|sole| sole == source);
        let is_placed = self
            .backlogs
            .as_mut()
            .is_some_and(|backlogs| backlogs.lose(source))
            || (may_be_in_sole && self.sole.lose(1));
        self.missed += u64::from(!is_placed);
    }

    /// Drops the oldest message of the longest backlog, if there is one.
    pub(crate) fn lose_oldest(&mut self) -> Option<Arc<Message>> {
        let lost = self
            .sole
            .pop()
            .or_else(|| self.backlogs.as_mut()?.pop_of_longest())?;
        self.messages -= 1;
        self.bytes -= lost.item.size_bytes();
        self.marked -= usize::from(lost.number < self.mark);
        self.missed += 1 + lost.missed_after;
        Some(lost.item)
    }

    /// Moves the next messages, with the losses around them, until it has moved `max` of them or
    /// `bytes_max` bytes. `into` is empty.
    #[inline]
    pub(crate) fn take(&mut self, into: &mut Taken, max: usize, bytes_max: usize) {
        into.missed = std::mem::take(&mut self.missed);
        let mut portion = Portion::new(max, bytes_max, self.mark);
        self.sole
            .move_to(&mut into.messages, &mut portion, usize::MAX);
        if let Some(backlogs) = &mut self.backlogs {
            backlogs.move_to(&mut into.messages, &mut portion);
        }
        self.messages -= portion.len;
        self.bytes -= portion.bytes;
        self.marked -= portion.marked;
    }

    /// Removes everything, including unreported losses. Returns the messages in the order of their
    /// arrival.
    pub(crate) fn clear(&mut self) -> impl Iterator<Item = (Addressee, Arc<Message>)> + use<> {
        let mut all = std::mem::take(self);
        all.end_turns();
        all.sole
            .take_all()
            .map(|waiting| (waiting.to, waiting.item))
    }

    /// Marks the messages that wait now, in place of the previous mark.
    pub(crate) fn mark(&mut self) {
        self.mark = self.pushed;
        self.marked = self.messages;
    }

    /// Whether all messages from before the [mark](Self::mark) are gone.
    pub(crate) fn is_past_mark(&self) -> bool {
        self.marked == 0
    }

    /// Frees memory that a burst has left behind.
    pub(crate) fn shrink(&mut self) {
        self.sole.shrink();
        if let Some(backlogs) = &mut self.backlogs {
            backlogs.shrink();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;
    use crate::core::mailbox::runs::Next;
    use crate::core::mailbox::runs::{addressee, message};
    use crate::core::registry::SessionId;

    fn source(publisher: usize) -> PublisherId {
        PublisherId::local(SessionId::new(publisher as u64))
    }

    impl FairQueue {
        fn push(&mut self, source: PublisherId, bytes: usize, tag: usize) {
            self.extend(source, addressee(tag), &[message(bytes)]);
        }

        fn next(&mut self, max: usize) -> Vec<Next> {
            let mut taken = Taken::default();
            self.take(&mut taken, max, usize::MAX);
            std::iter::from_fn(|| taken.pop()).collect()
        }
    }

    /// The messages that publishers have sent, and their outcomes.
    #[derive(Default)]
    struct Told {
        published: BTreeMap<usize, u64>,
        /// The lost messages of each publisher, in order.
        lost: BTreeMap<usize, Vec<u64>>,
        /// The latest message received from each publisher.
        newest: BTreeMap<usize, u64>,
        /// The waiting messages by their sizes, which all differ.
        waiting: BTreeMap<usize, (usize, u64)>,
        received: u64,
        missed: u64,
    }

    impl Told {
        fn next(&mut self, publisher: usize) -> u64 {
            let number = self.published.entry(publisher).or_default();
            *number += 1;
            *number
        }

        fn note(&mut self, next: &Next) {
            match next {
                Next::Missed(count) => self.missed += count,
                Next::Message(_, message) => {
                    let (publisher, number) = self.waiting.remove(&message.size_bytes()).unwrap();
                    let before = self.newest.insert(publisher, number);
                    assert!(before < Some(number), "out of order");
                    self.received += 1;
                }
            }
            // All losses before a received message have been reported.
            let due = |(publisher, lost): (&usize, &Vec<u64>)| {
                let newest = self.newest.get(publisher).copied().unwrap_or_default();
                lost.iter().filter(|number| **number < newest).count() as u64
            };
            let due: u64 = self.lost.iter().map(due).sum();
            assert!(due <= self.missed, "{due} lost, {} told", self.missed);
        }
    }

    proptest! {
        #[test]
        fn each_publishers_messages_leave_in_order_with_losses_in_their_place(
            steps in prop::collection::vec((0_u8..8, 0_usize..40, 0_usize..600), 1..300),
        ) {
            let (mut turns, mut told) = (FairQueue::default(), Told::default());
            for (index, (step, publisher, size)) in steps.into_iter().enumerate() {
                match step {
                    0..3 => {
                        let number = told.next(publisher);
                        let bytes = size * 300 + index;
                        turns.push(source(publisher), bytes, publisher);
                        told.waiting.insert(bytes, (publisher, number));
                    }
                    3 => {
                        let number = told.next(publisher);
                        turns.lose(source(publisher));
                        told.lost.entry(publisher).or_default().push(number);
                    }
                    4 => if let Some(lost) = turns.lose_oldest() {
                        let (publisher, number) = told.waiting.remove(&lost.size_bytes()).unwrap();
                        told.lost.entry(publisher).or_default().push(number);
                    }
                    5 => turns.shrink(),
                    _ => turns.next(1).iter().for_each(|next| told.note(next)),
                }
                prop_assert_eq!(turns.len(), told.waiting.len());
                prop_assert_eq!(turns.bytes(), told.waiting.keys().sum::<usize>());
            }
            turns.next(usize::MAX).iter().for_each(|next| told.note(next));
            prop_assert!(!turns.has_next());
            let lost: usize = told.lost.values().map(Vec::len).sum();
            prop_assert_eq!(told.missed, lost as u64);
            prop_assert_eq!(told.received + told.missed, told.published.values().sum::<u64>());
        }
    }

    #[test]
    fn a_mark_separates_earlier_messages_from_later_ones() {
        let mut turns = FairQueue::default();
        turns.push(source(1), 1, 1);
        turns.push(source(1), 1 << 20, 2);
        turns.push(source(2), 1, 3);
        turns.mark();
        turns.push(source(2), 1, 4);
        assert!(!turns.is_past_mark());
        turns.next(1);
        turns.lose_oldest();
        assert!(!turns.is_past_mark());
        assert_eq!(
            turns.next(1),
            [Next::Missed(1), Next::Message(addressee(3), message(1))]
        );
        assert!(turns.is_past_mark());
        assert_eq!(turns.len(), 1);
    }

    #[test]
    fn a_mark_may_lie_within_a_run() {
        let mut queue = FairQueue::default();
        queue.extend(source(1), addressee(0), &[1, 1, 1].map(message));
        queue.mark();
        queue.extend(source(1), addressee(0), &[1, 1, 1].map(message));
        queue.next(2);
        assert!(!queue.is_past_mark());
        queue.next(3);
        assert!(queue.is_past_mark());
    }

    proptest::proptest! {
        #[test]
        fn a_batch_takes_what_single_takes_would(
            steps in proptest::collection::vec((0..9_u8, 1..6_usize), 0..200)
        ) {
            let [mut batched, mut single] = [(); 2].map(|()| FairQueue::default());
            for (number, (step, size)) in steps.into_iter().enumerate() {
                for queue in [&mut batched, &mut single] {
                    match step {
                        0 => drop(queue.lose_oldest()),
                        1 => queue.lose(source(0)),
                        2 => queue.mark(),
                        3..7 => queue.push(source(usize::from(size == 1)), size, number / 4),
                        _ => {}
                    }
                }
                if step >= 7 {
                    let singles: Vec<_> = (0..size).flat_map(|_| single.next(1)).collect();
                    assert_eq!(batched.next(size), singles);
                }
                let state = |queue: &FairQueue| (queue.messages, queue.bytes, queue.missed, queue.marked);
                assert_eq!(state(&batched), state(&single));
            }
        }

        #[test]
        fn nothing_overtakes_a_kept_message_and_it_overtakes_nothing(
            steps in proptest::collection::vec((0..5_u64, 0..100_000_usize), 0..200)
        ) {
            let (mut queue, mut kept, mut order) = (FairQueue::default(), Vec::new(), Vec::new());
            for (number, (step, bytes)) in steps.into_iter().enumerate() {
                let source = match step {
                    0 => {
                        order.extend(queue.next(1));
                        continue;
                    }
                    1 => PublisherId::KEPT,
                    _ => PublisherId::local(crate::core::registry::SessionId::new(step)),
                };
                kept.extend((step == 1).then_some(number));
                queue.push(source, bytes, number);
            }
            order.extend(queue.next(usize::MAX));
            assert_eq!((queue.len(), queue.bytes()), (0, 0));
            let era = |pop: &Next| match pop {
                Next::Message(to, _) => {
                    let number = &(to.tag as usize);
                    (kept.partition_point(|kept| kept < number), kept.contains(number))
                }
                Next::Missed(_) => unreachable!("nothing is lost"),
            };
            assert!(order.iter().map(era).is_sorted());
        }
    }
}
