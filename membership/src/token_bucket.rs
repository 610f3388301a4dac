use std::time::Duration;

use tokio::time::Instant;

/// A token bucket: it allows a burst, then one more each time that `each` has passed.
#[derive(Debug, Clone, Copy)]
pub struct TokenBucket {
    at_once: u32,
    /// The time until one token returns.
    each: Duration,
    /// When the bucket is, or was, full again.
    full_at: Instant,
}

impl TokenBucket {
    /// Creates a full bucket.
    pub fn new(at_once: u32, each: Duration, now: Instant) -> Self {
        Self {
            at_once,
            each,
            full_at: now,
        }
    }

    /// Takes this many tokens, or none if there are fewer. A count above the
    /// capacity takes a full bucket.
    pub fn take(&mut self, count: usize, now: Instant) -> bool {
        let is_there = self.has(count, now);
        if is_there {
            self.full_at = self.full_without(count, now);
        }
        is_there
    }

    /// Whether this many tokens are available.
    pub fn has(&self, count: usize, now: Instant) -> bool {
        self.full_without(count, now).duration_since(now) <= self.each * self.at_once
    }

    /// Returns the time until a token is available.
    pub fn wait(&self, now: Instant) -> Duration {
        let until_full = self.full_without(1, now).duration_since(now);
        until_full.saturating_sub(self.each * self.at_once)
    }

    /// When the bucket would be full again after this many are taken.
    fn full_without(&self, count: usize, now: Instant) -> Instant {
        let count = u32::try_from(count).unwrap_or(u32::MAX).min(self.at_once);
        self.full_at.max(now) + self.each * count
    }

    /// Whether the bucket is full, as if nothing had ever been taken.
    pub fn is_full(&self, now: Instant) -> bool {
        self.full_at <= now
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_bucket_refills_at_its_rate() {
        let start = Instant::now();
        let after = |ms| start + Duration::from_millis(ms);
        let mut allowance = TokenBucket::new(10, Duration::from_millis(500), start);
        assert!(allowance.take(10, start));
        assert!(!allowance.is_full(start));
        assert!(!allowance.take(1, after(400)));
        assert!(allowance.take(1, after(500)));
        assert!(!allowance.take(3, after(1_500)));
        assert!(allowance.take(2, after(1_500)));
        assert!(allowance.is_full(after(7_000)));
        assert!(allowance.take(usize::MAX, after(7_000)));
        assert!(!allowance.take(1, after(7_000)));
    }
}
