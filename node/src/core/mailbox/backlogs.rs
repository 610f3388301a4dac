//! The backlogs of the publishers in a mailbox, which take turns by bytes (deficit round robin).
//!
//! So a publisher that sends little does not wait behind the backlog of one that sends much. A
//! message that is longer than the rest of a turn is delivered all the same. Its publisher pays for
//! it with its next turns, while others wait.

use std::collections::{HashMap, VecDeque};

use slab::Slab;

use super::budget_charge::MESSAGE_BYTES;
use super::max_heap::MaxHeap;
use super::publisher_id::PublisherId;
use super::runs::{Portion, Runs, Waiting};

/// Messages by publisher, each with its addressee. They have no bounds; the mailbox sets them.
#[derive(Debug, Default)]
pub(super) struct Backlogs {
    /// The backlogs of publishers with waiting messages, and a few empty ones, because
    /// most publishers come back.
    backlogs: Slab<Backlog>,
    places: HashMap<PublisherId, usize>,
    /// The backlog that received the last message, which usually receives the next one too.
    last: usize,
    /// The backlogs in the order of their turns; the first one is being served. A
    /// backlog that losses have emptied stays until its turn.
    turns: VecDeque<usize>,
    longest: MaxHeap,
    /// The round of the backlog that was served last.
    round: u64,
}

/// The waiting messages of one publisher.
#[derive(Debug)]
struct Backlog {
    source: PublisherId,
    waiting: Runs,
    /// Their bytes, and a fixed cost for each, so that many small messages take turns too.
    cost: usize,
    /// The bytes left in its current turn. A negative value is a debt.
    credit: isize,
    /// The round in which it has its turn, or had the last one.
    round: u64,
    /// Whether it is in the list of turns.
    is_in_turns: bool,
}

impl Backlogs {
    /// Counts messages of a publisher, with their bytes. The caller adds them to the returned list.
    pub(super) fn grow(&mut self, source: PublisherId, count: usize, bytes: usize) -> &mut Runs {
        let place = match self.find(source) {
            Some(place) => place,
            None => self.add(source),
        };
        self.last = place;
        let backlog = &mut self.backlogs[place];
        let was_empty = backlog.waiting.is_empty();
        backlog.cost += bytes + count * MESSAGE_BYTES;
        self.longest.grown(place, was_empty, backlog.cost);
        if !backlog.is_in_turns {
            self.enqueue(place);
        }
        &mut self.backlogs[place].waiting
    }

    /// Records a loss after the last message of a publisher. Returns false if none waits.
    pub(super) fn lose(&mut self, source: PublisherId) -> bool {
        self.find(source)
            .is_some_and(|place| self.backlogs[place].waiting.lose(1))
    }

    /// Moves messages to a list in the order of their turns, until the portion is full.
    pub(super) fn move_to(&mut self, to: &mut Runs, portion: &mut Portion) {
        while !portion.is_full()
            && let Some(place) = self.next_turn()
        {
            let backlog = &mut self.backlogs[place];
            let cost = backlog
                .waiting
                .move_to(to, portion, backlog.credit.unsigned_abs());
            backlog.credit = backlog.credit.saturating_sub_unsigned(cost);
            if backlog.waiting.is_empty() {
                backlog.is_in_turns = false;
                self.turns.pop_front();
            }
            self.count_out(place, cost);
        }
    }

    pub(super) fn pop_of_longest(&mut self) -> Option<Waiting> {
        let place = self.longest.first()?;
        let first = self.backlogs[place].waiting.pop()?;
        self.count_out(place, first.item.size_bytes() + MESSAGE_BYTES);
        Some(first)
    }

    /// Removes all messages, in no particular order.
    pub(super) fn take_all(&mut self) -> Vec<Waiting> {
        let mut all = Vec::new();
        for place in self.turns.drain(..) {
            let backlog = &mut self.backlogs[place];
            all.extend(backlog.waiting.take_all());
            (backlog.cost, backlog.is_in_turns) = (0, false);
        }
        self.longest = MaxHeap::default();
        all
    }

    /// Frees the memory that a burst of publishers has left behind.
    pub(super) fn shrink(&mut self) {
        self.remove_empty();
        if self.longest.len() == 0 && self.backlogs.capacity() > PUBLISHERS_KEPT {
            *self = Self::default();
        }
    }

    fn find(&self, source: PublisherId) -> Option<usize> {
        let is_match = |backlog: &Backlog| backlog.source == source;
        match self.backlogs.get(self.last) {
            Some(last) if is_match(last) => Some(self.last),
            _ => self.places.get(&source).copied(),
        }
    }

    fn add(&mut self, source: PublisherId) -> usize {
        self.remove_empty();
        let place = self.backlogs.insert(Backlog {
            source,
            waiting: Runs::default(),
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

    /// Records that messages of this cost have left a backlog.
    fn count_out(&mut self, place: usize, cost: usize) {
        let backlog = &mut self.backlogs[place];
        backlog.cost -= cost;
        self.longest.shrunk(place, backlog.cost);
        backlog.waiting.shrink();
        if self.longest.len() == 0 {
            self.round += ROUNDS_WHEN_EMPTY;
        }
    }
}

/// The bytes that a publisher may deliver in one turn.
const TURN: isize = 64 << 10;
/// The rounds that pass when the queue becomes empty. They are enough to pay off any
/// debt, because nobody waits then.
const ROUNDS_WHEN_EMPTY: u64 = 1 << 16;
/// The number of empty backlogs that are kept.
const PUBLISHERS_KEPT: usize = 16;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::core::mailbox::runs::{addressee, message};
    use crate::core::registry::SessionId;

    fn source(publisher: usize) -> PublisherId {
        PublisherId::local(SessionId::new(publisher as u64))
    }

    fn cost(bytes: usize) -> usize {
        bytes + MESSAGE_BYTES
    }

    impl Backlogs {
        /// Adds a message whose addressee has the number of the publisher.
        fn push(&mut self, publisher: usize, bytes: usize) {
            let waiting = self.grow(source(publisher), 1, bytes);
            waiting.extend(addressee(publisher), 0, [message(bytes)].into_iter());
        }

        fn pop(&mut self) -> Option<Waiting> {
            let mut taken = Runs::default();
            self.move_to(&mut taken, &mut Portion::new(1, usize::MAX, 0));
            taken.pop()
        }

        fn next(&mut self) -> usize {
            self.pop().expect("there is more").to.tag as usize
        }
    }

    proptest! {
        #[test]
        fn the_longest_backlog_loses_and_few_empty_ones_stay(
            steps in prop::collection::vec((0_u8..6, 0_usize..40, 0_usize..200_000), 1..300),
        ) {
            let (mut turns, mut costs) = (Backlogs::default(), [0; 40]);
            for (step, publisher, bytes) in steps {
                match step {
                    0..3 => {
                        turns.push(publisher, bytes);
                        costs[publisher] += cost(bytes);
                    }
                    3 => if let Some(lost) = turns.pop_of_longest() {
                        prop_assert!(costs.iter().all(|cost| *cost <= costs[lost.to.tag as usize]));
                        costs[lost.to.tag as usize] -= cost(lost.item.size_bytes());
                    }
                    4 => if let Some(next) = turns.pop() {
                        costs[next.to.tag as usize] -= cost(next.item.size_bytes());
                    }
                    _ => {
                        turns.shrink();
                        prop_assert!(turns.backlogs.len() <= 2 * turns.longest.len() + PUBLISHERS_KEPT);
                    }
                }
            }
        }

        /// This holds for any backlogs of other publishers, and whatever they have sent before.
        #[test]
        fn a_quiet_publisher_waits_at_most_a_turn_and_a_message_of_each_other(
            backlogs in prop::collection::vec((1_usize..60, 1_usize..200_000), 1..6),
            taken in 0_usize..100,
            quiet in 0_usize..1_000_000,
        ) {
            let mut turns = Backlogs::default();
            for (publisher, (count, bytes)) in backlogs.iter().enumerate() {
                (0..*count).for_each(|_| turns.push(publisher, *bytes));
            }
            for _ in 0..taken {
                turns.pop();
            }
            turns.push(99, quiet);
            let mut sent = vec![0; backlogs.len()];
            while let publisher = turns.next() && publisher != 99 {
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
            let mut turns = Backlogs::default();
            for (publisher, (bytes, has_backlog)) in publishers.iter().enumerate() {
                let is_long = *bytes > TURN as usize;
                for _ in 0..if is_long && !has_backlog { 1 } else { 1_000 } {
                    turns.push(publisher, *bytes);
                }
            }
            let mut sent = vec![0; publishers.len()];
            while sent.iter().sum::<usize>() < 20 << 20 {
                let publisher = turns.next();
                sent[publisher] += cost(publishers[publisher].0);
                turns.push(publisher, publishers[publisher].0);
            }
            let (least, most) = (sent.iter().min().unwrap(), sent.iter().max().unwrap());
            prop_assert!(most - least <= 3 * 300_000, "{sent:?}");
        }
    }

    #[test]
    fn a_publishers_debt_is_forgotten_while_others_send() {
        let mut turns = Backlogs::default();
        let rounds = 10;
        turns.push(1, rounds * TURN as usize);
        (0..100).for_each(|_| turns.push(2, TURN as usize));
        assert_eq!(turns.next(), 1);
        turns.push(1, 1);
        let before = (0..100).take_while(|_| turns.next() == 2).count();
        assert!(before.abs_diff(rounds) <= 1, "{before}");
        turns.push(1, rounds * TURN as usize);
        while turns.next() == 2 {}
        (0..2 * rounds).for_each(|_| assert_eq!(turns.next(), 2));
        turns.push(1, 1);
        assert!((0..2).any(|_| turns.next() == 1), "it is quiet again");
    }

    #[test]
    fn a_flood_from_one_publisher_leaves_little_memory_in_use() {
        let mut turns = Backlogs::default();
        (0..100_000).for_each(|_| turns.push(1, 1));
        // The second publisher keeps the mailbox from becoming empty.
        for _ in 0..250_000 {
            turns.push(2, 1);
            turns.pop();
        }
        let flooded = &turns.backlogs[turns.find(source(1)).unwrap()].waiting;
        assert!(flooded.is_empty() && flooded.keeps_little_memory());
    }

    #[test]
    fn a_flood_from_many_publishers_leaves_no_memory_in_use() {
        let flooded = |loses: bool| {
            let mut turns = Backlogs::default();
            for publisher in 0..100_000 {
                turns.push(publisher, 1);
                if loses && publisher >= 1_000 {
                    turns.pop_of_longest();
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
}
