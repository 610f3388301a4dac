use std::ops::Range;

/// A set of the blocks of a file, with one bit for each.
#[derive(Debug, Default)]
pub(super) struct Blocks {
    words: Vec<u64>,
    count: u64,
}

impl Blocks {
    pub(super) fn count(&self) -> u64 {
        self.count
    }

    pub(super) fn contains(&self, block: u64) -> bool {
        let word = self.words.get((block / 64) as usize);
        word.is_some_and(|word| word >> (block % 64) & 1 == 1)
    }

    pub(super) fn insert(&mut self, blocks: Range<u64>) {
        let words = self.words.len().max(blocks.end.div_ceil(64) as usize);
        self.words.resize(words, 0);
        for block in blocks {
            let word = &mut self.words[(block / 64) as usize];
            self.count += !*word >> (block % 64) & 1;
            *word |= 1 << (block % 64);
        }
    }

    pub(super) fn remove(&mut self, blocks: Range<u64>) {
        for block in blocks.start..blocks.end.min(64 * self.words.len() as u64) {
            let word = &mut self.words[(block / 64) as usize];
            self.count -= *word >> (block % 64) & 1;
            *word &= !(1 << (block % 64));
        }
    }

    /// Returns the runs of blocks that are in this set, but not in `other`.
    pub(super) fn without(&self, other: &Self) -> Vec<Range<u64>> {
        let mut runs: Vec<Range<u64>> = Vec::new();
        for (index, word) in self.words.iter().enumerate() {
            let mut bits = word & !other.words.get(index).unwrap_or(&0);
            while bits != 0 {
                let block = 64 * index as u64 + u64::from(bits.trailing_zeros());
                bits &= bits - 1;
                match runs.last_mut() {
                    Some(run) if run.end == block => run.end += 1,
                    _ => runs.push(block..block + 1),
                }
            }
        }
        runs
    }
}
