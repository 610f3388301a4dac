use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// Gives the members of a queue group their turns. It takes no lock, and repeats in a simulation.
///
/// Successive turns go to different places until each place has had one. The first place is random.
/// Otherwise all nodes would begin with the same member.
#[derive(Debug)]
pub(crate) struct Turns(AtomicU64);

impl Turns {
    /// Returns which of this many places has the next turn; 0 if there are none.
    pub(crate) fn next(&self, places: usize) -> usize {
        let turn = self.0.fetch_add(1, Relaxed);
        // One place is passed over from time to time. Otherwise one of two members would get
        // all long jobs when every other job is long.
        let turn = turn + turn / PASSES_OVER_AFTER;
        (turn.wrapping_mul(STRIDE) % places.max(1) as u64) as usize
    }
}

impl Default for Turns {
    fn default() -> Self {
        let random = RandomState::new().hash_one(());
        Self(AtomicU64::new(random >> u32::BITS))
    }
}

impl Clone for Turns {
    fn clone(&self) -> Self {
        Self(AtomicU64::new(self.0.load(Relaxed)))
    }
}

/// The distance between successive turns. It is prime, so that it reaches every place. It is large,
/// because neighbouring places are often on the same node.
const STRIDE: u64 = 0x9e37_79b1;
/// One less than a prime, so that it is not always the same place that is passed over.
const PASSES_OVER_AFTER: u64 = 60;

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn shares(places: usize, turns: impl Iterator<Item = usize>) -> Vec<usize> {
        let mut shares = vec![0; places];
        turns.for_each(|place| shares[place] += 1);
        shares
    }

    proptest! {
        #[test]
        fn a_few_turns_are_shared_evenly(places in 1_usize..200, rounds in 1_usize..5) {
            let turns = Turns::default();
            let count = places * rounds;
            let shares = shares(places, (0..count).map(|_| turns.next(places)));
            let passed_over = count / PASSES_OVER_AFTER as usize + 1;
            let (least, most) = (shares.iter().min().unwrap(), shares.iter().max().unwrap());
            prop_assert!(*least + passed_over >= rounds && *most <= rounds + passed_over, "{shares:?}");
        }

        /// Some messages are longer than others, or go elsewhere, in a regular pattern.
        #[test]
        fn every_nth_turn_is_shared_evenly_in_the_long_run(places in 1_usize..9, nth in 1_usize..9) {
            let turns = Turns::default();
            let even = 10 * PASSES_OVER_AFTER as usize;
            let all = (0..places * nth * even).map(|_| turns.next(places));
            let shares = shares(places, all.step_by(nth));
            prop_assert!(shares.iter().all(|share| share.abs_diff(even) <= even / 4), "{shares:?}");
        }
    }
}
