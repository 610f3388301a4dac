//! The fair queue of a mailbox.
//!
//! Each publisher has a backlog of its own, and the backlogs take turns by bytes (deficit
//! round robin). So a publisher that sends little does not wait behind the backlog of one
//! that sends much. A message that is longer than the rest of a turn is delivered all the
//! same. Its publisher pays for it with its next turns, while others wait.
//!
//! Losses are reported where the messages are missing: directly after the publisher's
//! last message before them, or at once if there is none.

use std::collections::{HashMap, VecDeque};

use slab::Slab;

use super::budget_charge::MESSAGE_BYTES;
use super::max_heap::MaxHeap;
use super::publisher_id::PublisherId;

/// Messages in the order of delivery. The queue itself has no bounds; the mailbox sets them.
#[derive(Debug)]
pub(crate) struct FairQueue<T> {
    /// All waiting messages, as long as they are of one publisher. That is the usual case. It
    /// needs no turns, so the threads of publisher and subscriber share few cache lines. Without a
    /// `sole_source`, it holds the messages up to the last [kept](PublisherId::KEPT) one. They
    /// precede all backlogs.
    sole: VecDeque<Waiting<T>>,
    sole_source: Option<PublisherId>,
    /// The backlogs of publishers with waiting messages, and a few empty ones, because
    /// most publishers come back.
    backlogs: Slab<Backlog<T>>,
    places: HashMap<PublisherId, usize>,
    /// The backlog that received the last message, which usually receives the next one too.
    last: usize,
    /// The backlogs in the order of their turns; the first one is being served. A
    /// backlog that losses have emptied stays until its turn.
    turns: VecDeque<usize>,
    longest: MaxHeap,
    /// The number of waiting messages.
    messages: usize,
    /// The bytes of their payloads and headers.
    bytes: usize,
    /// Lost messages to report next.
    missed: u64,
    /// The round of the backlog that was served last.
    round: u64,
    /// The number of messages pushed so far.
    pushed: u64,
    /// The value of `pushed` when the [mark](Self::mark) was set.
    mark: u64,
    /// The number of messages from before the mark that still wait.
    marked: usize,
}

#[derive(Debug)]
struct Waiting<T> {
    item: T,
    bytes: usize,
    /// The number of messages pushed before this one.
    number: u64,
    /// The number of messages lost between this one and the next.
    missed_after: u64,
}

/// The waiting messages of one publisher.
#[derive(Debug)]
struct Backlog<T> {
    source: PublisherId,
    waiting: VecDeque<Waiting<T>>,
    /// Their total cost.
    cost: usize,
    /// The bytes left in its current turn. A negative value is a debt.
    credit: isize,
    /// The round in which it has its turn, or had the last one.
    round: u64,
    /// Whether it is in the list of turns.
    is_in_turns: bool,
}

/// An item that [`FairQueue::pop`] returns.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum FairPop<T> {
    /// The next message, and its bytes.
    Message(T, usize),
    /// The number of messages lost at this place.
    Missed(u64),
}

impl<T> FairQueue<T> {
    /// The number of waiting messages.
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

    /// Whether [`pop`](Self::pop) returns something.
    pub(crate) fn has_next(&self) -> bool {
        self.missed > 0 || !self.is_empty()
    }

    /// Adds one or more messages, each with its bytes, to the backlog of their publisher.
    #[inline]
    pub(crate) fn extend(&mut self, source: PublisherId, items: impl Iterator<Item = (usize, T)>) {
        let is_kept = source == PublisherId::KEPT;
        if is_kept {
            self.end_turns();
        } else if self.is_empty() {
            self.sole_source = Some(source);
        } else if let Some(other) = self.sole_source.take_if(|sole| *sole != source) {
            let waiting = std::mem::take(&mut self.sole);
            self.append(other, waiting);
        }
        let (mut count, mut all_bytes) = (0, 0);
        let items = items.zip(self.pushed..).map(|((bytes, item), number)| {
            count += 1;
            all_bytes += bytes;
            Waiting {
                item,
                bytes,
                number,
                missed_after: 0,
            }
        });
        match is_kept || self.sole_source.is_some() {
            true => self.sole.extend(items),
            false => self.append(source, items),
        }
        self.pushed += count as u64;
        self.messages += count;
        self.bytes += all_bytes;
    }

    /// Puts all waiting messages in front of those that come later, in the order of their arrival.
    #[cold]
    fn end_turns(&mut self) {
        self.sole_source = None;
        let mut waiting = Vec::new();
        for place in self.turns.drain(..) {
            let backlog = &mut self.backlogs[place];
            waiting.extend(std::mem::take(&mut backlog.waiting));
            (backlog.cost, backlog.is_in_turns) = (0, false);
        }
        waiting.sort_by_key(|own| own.number);
        self.sole.extend(waiting);
        self.longest = MaxHeap::default();
    }

    fn append(&mut self, source: PublisherId, items: impl IntoIterator<Item = Waiting<T>>) {
        let place = match self.find(source) {
            Some(place) => place,
            None => self.add(source),
        };
        self.last = place;
        let backlog = &mut self.backlogs[place];
        let was_empty = backlog.waiting.is_empty();
        let items = items
            .into_iter()
            .inspect(|own| backlog.cost += cost(own.bytes));
        backlog.waiting.extend(items);
        self.longest.grown(place, was_empty, backlog.cost);
        if !backlog.is_in_turns {
            self.enqueue(place);
        }
    }

    /// Records that a message of this publisher was refused.
    pub(crate) fn lose(&mut self, source: PublisherId) {
        let may_be_in_sole = self.sole_source.is_none_or(|sole| sole == source);
        let place = self.find(source);
        let newest = place.and_then(|place| self.backlogs[place].waiting.back_mut());
        let newest = newest.or(self.sole.back_mut().filter(|_| may_be_in_sole));
        let missed = newest.map(|newest| &mut newest.missed_after);
        *missed.unwrap_or(&mut self.missed) += 1;
    }

    /// Drops the oldest message of the longest backlog, if there is one.
    pub(crate) fn lose_oldest(&mut self) -> Option<T> {
        let lost = match self.take_sole() {
            Some(lost) => lost,
            None => self.take_first(self.longest.first()?)?,
        };
        self.missed += 1;
        Some(lost.item)
    }

    /// Removes and returns what comes next.
    #[inline]
    pub(crate) fn pop(&mut self) -> Option<FairPop<T>> {
        if self.missed > 0 {
            return Some(FairPop::Missed(std::mem::take(&mut self.missed)));
        }
        if let Some(Waiting { item, bytes, .. }) = self.take_sole() {
            return Some(FairPop::Message(item, bytes));
        }
        let place = self.next_turn()?;
        let Waiting { item, bytes, .. } = self.take_first(place)?;
        let backlog = &mut self.backlogs[place];
        backlog.credit = backlog.credit.saturating_sub_unsigned(cost(bytes));
        if backlog.waiting.is_empty() {
            backlog.is_in_turns = false;
            self.turns.pop_front();
        }
        Some(FairPop::Message(item, bytes))
    }

    /// Moves the next messages that need no turns, faster than [`pop`](Self::pop) does. Stops at a
    /// loss, and once it has `max` messages or `bytes_max` bytes. Returns their bytes.
    pub(crate) fn pop_run(
        &mut self,
        into: &mut VecDeque<T>,
        max: usize,
        bytes_max: usize,
    ) -> usize {
        let (mut count, mut bytes, mut missed, mut marked) = (0, 0, self.missed, 0);
        for waiting in &self.sole {
            if count == max || bytes >= bytes_max || missed > 0 {
                break;
            }
            count += 1;
            bytes += waiting.bytes;
            missed = waiting.missed_after;
            marked += usize::from(waiting.number < self.mark);
        }
        into.extend(self.sole.drain(..count).map(|waiting| waiting.item));
        self.messages -= count;
        self.bytes -= bytes;
        self.missed = missed;
        self.marked -= marked;
        bytes
    }

    /// Removes everything, including unreported losses. Returns the messages in no
    /// particular order.
    pub(crate) fn clear(&mut self) -> impl Iterator<Item = T> + use<T> {
        let Self { sole, backlogs, .. } = std::mem::take(self);
        let waiting = backlogs
            .into_iter()
            .flat_map(|(_, backlog)| backlog.waiting);
        waiting.chain(sole).map(|waiting| waiting.item)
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
        self.remove_empty();
        if self.is_empty() {
            // Restarts the ring at its front, which is still in the cache.
            self.sole.clear();
            self.sole.shrink_to(MESSAGES_KEPT);
        }
        if self.is_empty() && self.backlogs.capacity() > PUBLISHERS_KEPT {
            self.backlogs = Slab::new();
            self.places = HashMap::new();
            self.turns = VecDeque::new();
            self.longest = MaxHeap::default();
        }
    }

    fn find(&self, source: PublisherId) -> Option<usize> {
        let is_match = |backlog: &Backlog<T>| backlog.source == source;
        match self.backlogs.get(self.last) {
            Some(last) if is_match(last) => Some(self.last),
            _ => self.places.get(&source).copied(),
        }
    }

    fn add(&mut self, source: PublisherId) -> usize {
        self.remove_empty();
        let place = self.backlogs.insert(Backlog {
            source,
            waiting: VecDeque::new(),
            cost: 0,
            credit: TURN,
            round: 0,
            is_in_turns: false,
        });
        self.places.insert(source, place);
        place
    }

    /// Removes empty backlogs, and their debts, if there are many.
    fn remove_empty(&mut self) {
        if self.backlogs.len() <= 2 * self.longest.len() + PUBLISHERS_KEPT {
            return;
        }
        let backlogs = &mut self.backlogs;
        self.turns
            .retain(|place| !backlogs[*place].waiting.is_empty());
        backlogs.retain(|_, backlog| !backlog.waiting.is_empty());
        self.places.retain(|_, place| backlogs.contains(*place));
    }

    /// Puts a backlog at the end of the turns.
    fn enqueue(&mut self, place: usize) {
        let last = self.turns.back();
        let round = last.map_or(self.round, |last| self.backlogs[*last].round);
        let backlog = &mut self.backlogs[place];
        // Each round that it missed pays off one turn of its debt. It cannot save up
        // more than one turn.
        let missed = isize::try_from(round.saturating_sub(backlog.round)).unwrap_or(isize::MAX);
        let earned = TURN.saturating_mul(missed);
        backlog.credit = backlog.credit.saturating_add(earned).min(TURN);
        backlog.round = round;
        backlog.is_in_turns = true;
        self.turns.push_back(place);
    }

    /// The backlog whose turn it is.
    fn next_turn(&mut self) -> Option<usize> {
        loop {
            let place = *self.turns.front()?;
            let backlog = &mut self.backlogs[place];
            if backlog.waiting.is_empty() {
                backlog.is_in_turns = false;
                self.turns.pop_front();
            } else if backlog.credit > 0 {
                self.round = backlog.round;
                return Some(place);
            } else {
                backlog.credit += TURN;
                backlog.round += 1;
                self.turns.rotate_left(1);
            }
        }
    }

    /// Removes the first message of a backlog that is not empty.
    fn take_first(&mut self, place: usize) -> Option<Waiting<T>> {
        let backlog = &mut self.backlogs[place];
        let first = backlog.waiting.pop_front()?;
        backlog.cost -= cost(first.bytes);
        self.longest.shrunk(place, backlog.cost);
        if backlog.waiting.is_empty() && backlog.waiting.capacity() > MESSAGES_KEPT {
            backlog.waiting.shrink_to(MESSAGES_KEPT);
        }
        self.count_out(&first);
        if self.messages == 0 {
            self.round += ROUNDS_WHEN_EMPTY;
        }
        Some(first)
    }

    #[inline]
    fn take_sole(&mut self) -> Option<Waiting<T>> {
        self.sole.pop_front().inspect(|first| self.count_out(first))
    }

    fn count_out(&mut self, taken: &Waiting<T>) {
        self.messages -= 1;
        self.bytes -= taken.bytes;
        self.missed += taken.missed_after;
        self.marked -= usize::from(taken.number < self.mark);
    }
}

impl<T> Default for FairQueue<T> {
    fn default() -> Self {
        Self {
            sole: VecDeque::new(),
            sole_source: None,
            backlogs: Slab::new(),
            places: HashMap::new(),
            last: 0,
            turns: VecDeque::new(),
            longest: MaxHeap::default(),
            messages: 0,
            bytes: 0,
            missed: 0,
            round: 0,
            pushed: 0,
            mark: 0,
            marked: 0,
        }
    }
}

/// The cost of a message in a turn. The fixed part makes many small messages take turns too.
fn cost(bytes: usize) -> usize {
    bytes + MESSAGE_BYTES
}

/// The bytes that a publisher may deliver in one turn.
const TURN: isize = 64 << 10;
/// The rounds that pass when the queue becomes empty. They are enough to pay off any
/// debt, because nobody waits then.
const ROUNDS_WHEN_EMPTY: u64 = 1 << 16;
/// The number of empty backlogs that are kept.
const PUBLISHERS_KEPT: usize = 16;
/// The number of messages for which an empty backlog keeps memory.
const MESSAGES_KEPT: usize = 256;

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;
    use crate::session::registry::SessionId;

    fn source(publisher: usize) -> PublisherId {
        PublisherId::local(SessionId::new(publisher as u64))
    }

    /// Messages that consist of their publisher and its number.
    type Numbered = FairQueue<(usize, u64)>;

    impl<T> FairQueue<T> {
        fn push(&mut self, source: PublisherId, bytes: usize, item: T) {
            self.extend(source, [(bytes, item)].into_iter());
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
        received: u64,
        missed: u64,
    }

    impl Told {
        fn next(&mut self, publisher: usize) -> u64 {
            let number = self.published.entry(publisher).or_default();
            *number += 1;
            *number
        }

        fn pop(&mut self, turns: &mut Numbered) -> bool {
            match turns.pop() {
                None => return false,
                Some(FairPop::Missed(count)) => self.missed += count,
                Some(FairPop::Message((publisher, number), _)) => {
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
            true
        }
    }

    proptest! {
        #[test]
        fn each_publishers_messages_leave_in_order_with_losses_in_their_place(
            steps in prop::collection::vec((0_u8..8, 0_usize..40, 0_usize..200_000), 1..300),
        ) {
            let (mut turns, mut told) = (Numbered::default(), Told::default());
            for (step, publisher, bytes) in steps {
                match step {
                    0..3 => {
                        let number = told.next(publisher);
                        turns.push(source(publisher), bytes, (publisher, number));
                    }
                    3 => {
                        let number = told.next(publisher);
                        turns.lose(source(publisher));
                        told.lost.entry(publisher).or_default().push(number);
                    }
                    4 => if let Some(longest) = turns.longest.first() {
                        let backlog = &turns.backlogs[longest];
                        prop_assert!(turns.backlogs.iter().all(|(_, own)| own.cost <= backlog.cost));
                        let (publisher, number) = backlog.waiting[0].item;
                        turns.lose_oldest();
                        told.lost.entry(publisher).or_default().push(number);
                    } else if let Some((publisher, number)) = turns.lose_oldest() {
                        told.lost.entry(publisher).or_default().push(number);
                    }
                    5 => {
                        turns.shrink();
                        prop_assert!(turns.backlogs.len() <= 2 * turns.longest.len() + PUBLISHERS_KEPT);
                    }
                    _ => {
                        told.pop(&mut turns);
                    }
                }
                let waiting = turns.backlogs.iter().flat_map(|(_, backlog)| &backlog.waiting);
                let bytes: usize = waiting.chain(&turns.sole).map(|waiting| waiting.bytes).sum();
                prop_assert_eq!(turns.bytes(), bytes);
            }
            while told.pop(&mut turns) {}
            prop_assert!(!turns.has_next());
            let lost: usize = told.lost.values().map(Vec::len).sum();
            prop_assert_eq!(told.missed, lost as u64);
            prop_assert_eq!(told.received + told.missed, told.published.values().sum::<u64>());
        }

        /// This holds for any backlogs of other publishers, and whatever they have sent before.
        #[test]
        fn a_quiet_publisher_waits_at_most_a_turn_and_a_message_of_each_other(
            backlogs in prop::collection::vec((1_usize..60, 1_usize..200_000), 1..6),
            taken in 0_usize..100,
            quiet in 0_usize..1_000_000,
        ) {
            let mut turns = Numbered::default();
            for (publisher, (count, bytes)) in backlogs.iter().enumerate() {
                (0..*count).for_each(|_| turns.push(source(publisher), *bytes, (publisher, 0)));
            }
            for _ in 0..taken {
                turns.pop();
            }
            turns.push(source(99), quiet, (99, 0));
            let mut sent = vec![0; backlogs.len()];
            while let Some(FairPop::Message((publisher, _), _)) = turns.pop() && publisher != 99 {
                sent[publisher] += cost(backlogs[publisher].1);
            }
            for (sent, (_, bytes)) in sent.into_iter().zip(&backlogs) {
                prop_assert!(sent <= TURN as usize + cost(*bytes), "{sent} before it");
            }
        }

        /// This holds with backlogs, and for messages so long that one at a time is enough.
        #[test]
        fn publishers_who_always_have_more_send_the_same_number_of_bytes(
            publishers in prop::collection::vec((1_usize..300_000, any::<bool>()), 2..6),
        ) {
            let mut turns = Numbered::default();
            for (publisher, (bytes, has_backlog)) in publishers.iter().enumerate() {
                let is_long = *bytes > TURN as usize;
                for _ in 0..if is_long && !has_backlog { 1 } else { 1_000 } {
                    turns.push(source(publisher), *bytes, (publisher, 0));
                }
            }
            let mut sent = vec![0; publishers.len()];
            while sent.iter().sum::<usize>() < 20 << 20 {
                let Some(FairPop::Message((publisher, _), _)) = turns.pop() else {
                    panic!("there is always more")
                };
                sent[publisher] += cost(publishers[publisher].0);
                turns.push(source(publisher), publishers[publisher].0, (publisher, 0));
            }
            let (least, most) = (sent.iter().min().unwrap(), sent.iter().max().unwrap());
            prop_assert!(most - least <= 3 * 300_000, "{sent:?}");
        }
    }

    #[test]
    fn a_publishers_debt_is_forgotten_while_others_send() {
        let mut turns = Numbered::default();
        let rounds = 10;
        turns.push(source(1), rounds * TURN as usize, (1, 0));
        (0..100).for_each(|_| turns.push(source(2), TURN as usize, (2, 0)));
        let popped = |turns: &mut Numbered| match turns.pop() {
            Some(FairPop::Message((publisher, _), _)) => publisher,
            _ => panic!("there is more"),
        };
        assert_eq!(popped(&mut turns), 1);
        turns.push(source(1), 1, (1, 1));
        let before = (0..100).take_while(|_| popped(&mut turns) == 2).count();
        assert!(before.abs_diff(rounds) <= 1, "{before}");
        turns.push(source(1), rounds * TURN as usize, (1, 2));
        while popped(&mut turns) == 2 {}
        (0..2 * rounds).for_each(|_| assert_eq!(popped(&mut turns), 2));
        turns.push(source(1), 1, (1, 3));
        assert!((0..2).any(|_| popped(&mut turns) == 1), "it is quiet again");
    }

    #[test]
    fn a_mark_separates_earlier_messages_from_later_ones() {
        let mut turns = Numbered::default();
        turns.push(source(1), 1, (1, 1));
        turns.push(source(1), TURN as usize, (1, 2));
        turns.push(source(2), 1, (2, 1));
        turns.mark();
        turns.push(source(2), 1, (2, 2));
        assert!(!turns.is_past_mark());
        turns.pop();
        turns.lose_oldest();
        assert!(!turns.is_past_mark());
        assert_eq!(turns.pop(), Some(FairPop::Missed(1)));
        turns.pop();
        assert!(turns.is_past_mark());
        assert_eq!(turns.len(), 1);
    }

    #[test]
    fn a_flood_from_one_publisher_leaves_little_memory_in_use() {
        let mut turns = Numbered::default();
        for number in 0..100_000 {
            turns.push(source(1), 1, (1, number));
        }
        // The second publisher keeps the mailbox from becoming empty.
        for number in 0..250_000 {
            turns.push(source(2), 1, (2, number));
            turns.pop();
        }
        let flooded = &turns.backlogs[turns.find(source(1)).unwrap()].waiting;
        assert!(flooded.is_empty() && flooded.capacity() < 2 * MESSAGES_KEPT);
    }

    #[test]
    fn a_flood_from_many_publishers_leaves_no_memory_in_use() {
        let flooded = |loses: bool| {
            let mut turns = Numbered::default();
            for publisher in 0..100_000 {
                turns.push(source(publisher), 1, (publisher, 0));
                if loses && publisher >= 1_000 {
                    turns.lose_oldest();
                }
            }
            turns
        };
        let mut turns = flooded(true);
        assert!(turns.backlogs.len() <= 3_000 && turns.turns.len() <= 3_000);
        assert!(turns.backlogs.capacity() < 10_000 && turns.turns.capacity() < 10_000);
        assert!(turns.places.capacity() < 10_000);
        for turns in [&mut turns, &mut flooded(false)] {
            while turns.pop().is_some() {}
            turns.shrink();
            assert_eq!(turns.backlogs.capacity() + turns.turns.capacity(), 0);
            assert_eq!(turns.places.capacity(), 0);
        }
    }

    proptest::proptest! {
        #[test]
        fn a_run_takes_what_single_pops_would(
            steps in proptest::collection::vec((0..9_u8, 0..6_usize), 0..200)
        ) {
            let [mut runs, mut single] = [(); 2].map(|()| FairQueue::default());
            for (number, (step, size)) in steps.into_iter().enumerate() {
                for queue in [&mut runs, &mut single] {
                    match step {
                        0 => drop(queue.pop()),
                        1 => queue.lose(source(0)),
                        2 => queue.mark(),
                        3..6 => queue.push(source(usize::from(size == 0)), size, number),
                        _ => {}
                    }
                }
                let mut run = VecDeque::new();
                let mut bytes = if step < 6 { 0 } else { runs.pop_run(&mut run, size, 7) };
                assert!(run.len() <= size);
                for item in run {
                    let Some(FairPop::Message(same, own)) = single.pop() else {
                        panic!("the run has passed a loss");
                    };
                    assert_eq!(item, same);
                    bytes -= own;
                }
                let state = |own: &FairQueue<_>| (own.messages, own.bytes, own.missed, own.marked);
                assert_eq!((bytes, state(&runs)), (0, state(&single)));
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
                        order.extend(queue.pop());
                        continue;
                    }
                    1 => PublisherId::KEPT,
                    _ => PublisherId::local(crate::session::registry::SessionId::new(step)),
                };
                kept.extend((step == 1).then_some(number));
                queue.extend(source, [(bytes, number)].into_iter());
            }
            order.extend(std::iter::from_fn(|| queue.pop()));
            assert_eq!((queue.len(), queue.bytes()), (0, 0));
            let era = |pop: &FairPop<usize>| match pop {
                FairPop::Message(number, _) => {
                    (kept.partition_point(|kept| kept < number), kept.contains(number))
                }
                FairPop::Missed(_) => unreachable!("nothing is lost"),
            };
            assert!(order.iter().map(era).is_sorted());
        }
    }
}
