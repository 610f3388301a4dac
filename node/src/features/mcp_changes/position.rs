use std::collections::BTreeMap;

use tidings_identity::{Incarnation, NodeId};

use super::number::ChangeNumber;

/// How far a subscriber knows the changes of one server, for each incarnation of each node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Position {
    runs: BTreeMap<(NodeId, Incarnation), Progress>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Progress {
    /// All changes up to this number are known.
    number: u64,
    /// Changes that arrived before their predecessor: their numbers, by the
    /// number of the predecessor.
    ahead: BTreeMap<u64, u64>,
}

impl Position {
    /// Records a received change. Changes that it has overtaken are
    /// [missing](Self::is_missing_any) until they arrive.
    pub fn receive(&mut self, change: &ChangeNumber) {
        let run = (change.node.clone(), change.incarnation);
        let progress = self.runs.entry(run).or_default();
        if change.number <= progress.number {
            return;
        }
        if progress.ahead.len() < AHEAD_MAX || change.after <= progress.number {
            progress.ahead.insert(change.after, change.number);
        }
        progress.close_up();
    }

    /// Returns whether some change has arrived before its predecessor.
    pub fn is_missing_any(&self) -> bool {
        self.runs
            .values()
            .any(|progress| !progress.ahead.is_empty())
    }

    /// Records that all changes of this incarnation up to this number are known.
    pub fn advance(&mut self, node: &NodeId, incarnation: Incarnation, number: u64) {
        let progress = self.runs.entry((node.clone(), incarnation)).or_default();
        progress.number = progress.number.max(number);
        progress.close_up();
    }

    /// Removes an incarnation of which nothing more can be learnt.
    pub fn forget(&mut self, node: &NodeId, incarnation: Incarnation) {
        self.runs.remove(&(node.clone(), incarnation));
    }

    /// Returns whether the position has an entry for this incarnation, even if
    /// no change of it is known.
    pub fn has(&self, node: &NodeId, incarnation: Incarnation) -> bool {
        self.runs.contains_key(&(node.clone(), incarnation))
    }

    /// Returns the number up to which all changes of an incarnation are known; 0 if none are.
    pub fn number(&self, node: &NodeId, incarnation: Incarnation) -> u64 {
        let progress = self.runs.get(&(node.clone(), incarnation));
        progress.map_or(0, |progress| progress.number)
    }

    /// Returns each incarnation, and the number up to which all its changes are known.
    pub fn iter(&self) -> impl Iterator<Item = (&NodeId, Incarnation, u64)> {
        let runs = self.runs.iter();
        runs.map(|((node, incarnation), progress)| (node, *incarnation, progress.number))
    }
}

impl Progress {
    /// Advances over the changes that have arrived early.
    fn close_up(&mut self) {
        while let Some(first) = self.ahead.first_entry()
            && *first.key() <= self.number
        {
            self.number = self.number.max(first.remove());
        }
    }
}

/// The number of early changes to keep for each incarnation. Beyond that, a position only shows
/// that some changes are missing.
const AHEAD_MAX: usize = 256;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn change(after: u64, number: u64) -> ChangeNumber {
        ChangeNumber {
            node: "n1".parse().unwrap(),
            incarnation: 7.into(),
            after,
            number,
        }
    }

    fn number(position: &Position) -> u64 {
        position.number(&"n1".parse().unwrap(), 7.into())
    }

    #[test]
    fn a_recall_closes_the_gap_that_it_covers() {
        let mut position = Position::default();
        position.receive(&change(0, 2));
        position.receive(&change(5, 9));
        assert!(position.is_missing_any() && number(&position) == 2);
        position.advance(&"n1".parse().unwrap(), 7.into(), 6);
        assert!(!position.is_missing_any() && number(&position) == 9);
        position.receive(&change(0, 2));
        assert_eq!(number(&position), 9);
    }

    #[test]
    fn changes_ahead_of_a_gap_take_bounded_room() {
        let mut position = Position::default();
        (1..10_000).for_each(|n| position.receive(&change(n, n + 1)));
        assert!(position.is_missing_any());
        assert_eq!(
            position.runs.values().next().unwrap().ahead.len(),
            AHEAD_MAX
        );
        position.receive(&change(0, 1));
        assert_eq!(number(&position), AHEAD_MAX as u64 + 1);
    }

    proptest! {
        /// Changes may arrive in any order. All are known once all have
        /// arrived, and none is skipped.
        #[test]
        fn the_order_does_not_matter(order in Just((0..20_usize).collect::<Vec<_>>()).prop_shuffle(), lost in 0..30_usize) {
            let numbers: Vec<u64> = (0..20).map(|n| n * 3 + 1).collect();
            let mut position = Position::default();
            for at in order.into_iter().filter(|at| *at != lost) {
                let after = at.checked_sub(1).map_or(0, |before| numbers[before]);
                position.receive(&change(after, numbers[at]));
            }
            let known = match lost {
                0 => 0,
                lost => numbers[(lost - 1).min(19)],
            };
            prop_assert_eq!(number(&position), known);
            prop_assert_eq!(position.is_missing_any(), lost < 19);
        }
    }
}
