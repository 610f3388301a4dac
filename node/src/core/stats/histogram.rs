use super::tally::Tally;

/// Counts of values by size. Its counters are those of one shard.
///
/// Bucket `n` counts the values up to `FIRST * 4^n` that are too large for the bucket before. The
/// last bucket counts all larger values.
#[derive(Debug)]
pub(crate) struct Histogram<const BUCKETS: usize, const FIRST: u64> {
    counts: [Tally; BUCKETS],
    sum: Tally,
}

/// The distribution of values since the node started.
#[derive(Debug, Clone, Default, PartialEq)]
#[non_exhaustive]
pub struct Distribution {
    /// The upper bound of each bucket, and the number of values up to it and above the bound
    /// before. The last bound is infinite.
    pub buckets: Vec<(f64, u64)>,
    /// The sum of all values.
    pub sum: f64,
}

impl<const BUCKETS: usize, const FIRST: u64> Default for Histogram<BUCKETS, FIRST> {
    fn default() -> Self {
        Self {
            counts: std::array::from_fn(|_| Tally::default()),
            sum: Tally::default(),
        }
    }
}

impl<const BUCKETS: usize, const FIRST: u64> Histogram<BUCKETS, FIRST> {
    /// Counts `count` equal values with this sum.
    #[inline(always)]
    pub(crate) fn observe(&self, sum: u64, count: u64) {
        let bounds = (0..BUCKETS - 1).map(Self::bound);
        let bucket = bounds.take_while(|bound| sum > bound * count).count();
        self.counts[bucket].add(count);
        self.sum.add(sum);
    }

    pub(crate) fn merge(&self, other: &Self) {
        for (count, other) in self.counts.iter().zip(&other.counts) {
            count.add(other.get());
        }
        self.sum.add(other.sum.get());
    }

    pub(crate) fn count(&self) -> u64 {
        self.counts.iter().map(Tally::get).sum()
    }

    /// Returns the counts so far. `unit` is the number of recorded units in one unit of the result.
    pub(crate) fn snapshot(&self, unit: f64) -> Distribution {
        let bound = |bucket| match bucket {
            last if last == BUCKETS - 1 => f64::INFINITY,
            bucket => Self::bound(bucket) as f64 / unit,
        };
        let counts = self.counts.iter().map(Tally::get);
        Distribution {
            buckets: (0..BUCKETS).map(bound).zip(counts).collect(),
            sum: self.sum.get() as f64 / unit,
        }
    }

    fn bound(bucket: usize) -> u64 {
        FIRST << (2 * bucket)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_value_is_in_the_bucket_of_the_next_larger_bound() {
        let histogram = Histogram::<4, 1>::default();
        for value in [0, 1, 2, 4, 5, 16, 17, 1_000] {
            histogram.observe(value, 1);
        }
        let Distribution { buckets, sum } = histogram.snapshot(1.0);
        let expected = [(1.0, 2), (4.0, 2), (16.0, 2), (f64::INFINITY, 2)];
        assert_eq!(buckets, expected);
        assert_eq!(sum, 1_045.0);
        assert_eq!(histogram.count(), 8);
        assert_eq!(histogram.snapshot(2.0).buckets[1], (2.0, 2));
    }
}
