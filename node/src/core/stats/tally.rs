use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};

/// A counter in a shard. A thread may add only to those of [its own](own_shard).
///
/// The first threads each have a shard to themselves, and need no atomic addition. The six atomic
/// additions of a message would take a tenth of its time.
#[derive(Debug, Default)]
pub(crate) struct Tally(AtomicU64);

impl Tally {
    #[inline]
    pub(crate) fn add(&self, count: u64) {
        if own_shard() < EXCLUSIVE_SHARDS {
            self.0.store(self.get().wrapping_add(count), Relaxed);
        } else {
            self.0.fetch_add(count, Relaxed);
        }
    }

    pub(crate) fn get(&self) -> u64 {
        self.0.load(Relaxed)
    }
}

/// Returns the number of this thread's shard, below [`SHARDS`].
#[inline]
pub(super) fn own_shard() -> usize {
    static THREADS: AtomicUsize = AtomicUsize::new(0);
    thread_local! {
        static SHARD: usize = match THREADS.fetch_add(1, Relaxed) {
            thread @ ..EXCLUSIVE_SHARDS => thread,
            thread => EXCLUSIVE_SHARDS + thread % (SHARDS - EXCLUSIVE_SHARDS),
        };
    }
    SHARD.with(|shard| *shard)
}

pub(super) const SHARDS: usize = 32;
const EXCLUSIVE_SHARDS: usize = 16;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn more_threads_than_shards_lose_no_count() {
        let shards: [Tally; SHARDS] = Default::default();
        std::thread::scope(|scope| {
            for _ in 0..100 {
                scope.spawn(|| (0..100_000).for_each(|_| shards[own_shard()].add(1)));
            }
        });
        assert_eq!(shards.iter().map(Tally::get).sum::<u64>(), 10_000_000);
    }
}
