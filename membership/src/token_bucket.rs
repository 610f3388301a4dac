use std::time::Duration;

use tokio::time::Instant;

/// A rate limiter that allows a burst, and then a steady rate. It reads no clock: each call takes
/// the present time.
#[derive(Debug, Clone, Copy)]
pub struct TokenBucket {
    burst: u32,
    /// The time until one token returns.
    interval: Duration,
    /// When the bucket is, or was, full again.
    full_at: Instant,
}

impl TokenBucket {
    /// Creates a full bucket of `burst` tokens, which regains one token per `interval`.
    pub fn new(burst: u32, interval: Duration, now: Instant) -> Self {
        Self {
            burst,
            interval,
            full_at: now,
        }
    }

    /// Takes `count` tokens if all are available, and returns whether it did. A count above the
    /// burst needs and takes a full bucket.
    pub fn take(&mut self, count: usize, now: Instant) -> bool {
        let is_available = self.has(count, now);
        if is_available {
            self.full_at = self.full_without(count, now);
        }
        is_available
    }

    /// Returns whether [`take`](Self::take) would succeed.
    pub fn has(&self, count: usize, now: Instant) -> bool {
        self.full_without(count, now).duration_since(now) <= self.interval * self.burst
    }

    /// Returns the time until a token is available.
    pub fn wait(&self, now: Instant) -> Duration {
        let until_full = self.full_without(1, now).duration_since(now);
        until_full.saturating_sub(self.interval * self.burst)
    }

    /// When the bucket would be full again after this many are taken.
    fn full_without(&self, count: usize, now: Instant) -> Instant {
        let count = u32::try_from(count).unwrap_or(u32::MAX).min(self.burst);
        self.full_at.max(now) + self.interval * count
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
