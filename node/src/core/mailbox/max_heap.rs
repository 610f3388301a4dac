/// Finds the longest of many queues as they grow and shrink: a binary heap in which each queue
/// knows its place.
///
/// The caller numbers the queues, with small numbers. Finding the longest takes constant time, and
/// a change takes logarithmic time.
#[derive(Debug, Default)]
pub(crate) struct MaxHeap {
    /// The length and number of each queue. None is longer than its parent.
    heap: Vec<(usize, usize)>,
    /// The place of each queue in the heap, by number. Meaningless for queues that are not in it.
    places: Vec<usize>,
}

impl MaxHeap {
    pub(crate) fn len(&self) -> usize {
        self.heap.len()
    }

    /// Returns the longest queue; none if all are empty.
    pub(crate) fn first(&self) -> Option<usize> {
        self.heap.first().map(|(_, number)| *number)
    }

    /// Records that a queue has grown to this length, perhaps from empty.
    pub(crate) fn grown(&mut self, number: usize, was_empty: bool, length: usize) {
        if was_empty {
            if self.places.len() <= number {
                self.places.resize(number + 1, 0);
            }
            self.places[number] = self.heap.len();
            self.heap.push((length, number));
        } else {
            self.heap[self.places[number]].0 = length;
        }
        self.sift_up(self.places[number]);
    }

    /// Records that a queue has shrunk to this length, perhaps to empty.
    pub(crate) fn shrunk(&mut self, number: usize, length: usize) {
        let at = self.places[number];
        if length > 0 {
            self.heap[at].0 = length;
            self.sift_down(at);
            return;
        }
        self.heap.swap_remove(at);
        if let Some((_, moved)) = self.heap.get(at) {
            self.places[*moved] = at;
            self.sift_up(at);
            self.sift_down(at);
        }
    }

    fn sift_up(&mut self, mut at: usize) {
        while at > 0 && self.heap[at].0 > self.heap[(at - 1) / 2].0 {
            self.swap(at, (at - 1) / 2);
            at = (at - 1) / 2;
        }
    }

    fn sift_down(&mut self, mut at: usize) {
        loop {
            let below = [2 * at + 1, 2 * at + 2];
            let below = below.into_iter().filter(|below| *below < self.heap.len());
            match below.max_by_key(|below| self.heap[*below].0) {
                Some(below) if self.heap[below].0 > self.heap[at].0 => {
                    self.swap(at, below);
                    at = below;
                }
                _ => return,
            }
        }
    }

    fn swap(&mut self, a: usize, b: usize) {
        self.heap.swap(a, b);
        self.places[self.heap[a].1] = a;
        self.places[self.heap[b].1] = b;
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn no_entry_is_longer_than_the_first(
            changes in prop::collection::vec((0_usize..12, 0_usize..20), 1..200),
        ) {
            let (mut longest, mut lengths) = (MaxHeap::default(), [0; 12]);
            for (number, length) in changes {
                let was = std::mem::replace(&mut lengths[number], length);
                if length > was {
                    longest.grown(number, was == 0, length);
                } else if length < was {
                    longest.shrunk(number, length);
                }
                let most = lengths.into_iter().max().filter(|most| *most > 0);
                prop_assert_eq!(longest.first().map(|number| lengths[number]), most);
                prop_assert_eq!(longest.len(), lengths.iter().filter(|length| **length > 0).count());
            }
        }
    }
}
