use std::time::Duration;

use tokio::time::Instant;

/// A rate limiter that allows a burst, and then a steady rate. It reads no clock: each call takes
/// the present time.
#[derive(Debug, Clone, Copy)]
pub struct TokenBucket {
    burst: u32,
    /// The bucket regains `rate` tokens in each `period`.
    rate: u64,
    period: Duration,
    /// When the bucket is, or was, full again. `None` if nothing was ever taken.
    full_at: Option<Instant>,
}

impl TokenBucket {
    /// Creates a full bucket of `burst` tokens, which regains one token per `interval`.
    pub fn new(burst: u32, interval: Duration, now: Instant) -> Self {
        Self {
            burst,
            rate: 1,
            period: interval,
            full_at: Some(now),
        }
    }

    /// Creates a full bucket of `burst` tokens, which regains `rate` tokens a second, and at least one.
    pub fn per_second(rate: u64, burst: u32) -> Self {
        Self {
            burst,
            rate: rate.max(1),
            period: Duration::from_secs(1),
            full_at: None,
        }
    }

    /// Changes the rate and the burst to those of another bucket. The tokens that were taken stay taken.
    pub fn adopt_limits(&mut self, other: Self, now: Instant) {
        let nanos = self.refill_begins(now).duration_since(now).as_nanos();
        let taken = nanos * u128::from(self.rate) / self.period.as_nanos().max(1);
        *self = other;
        self.full_at = Some(now + self.cost(taken.min(self.burst.into()) as usize));
    }

    /// Takes `count` tokens if all are available, and returns whether it did. A count above the
    /// burst needs and takes a full bucket.
    pub fn take(&mut self, count: usize, now: Instant) -> bool {
        let is_available = self.has(count, now);
        if is_available {
            self.full_at = Some(self.full_without(count, now));
        }
        is_available
    }

    /// Returns whether [`take`](Self::take) would succeed.
    pub fn has(&self, count: usize, now: Instant) -> bool {
        self.full_without(count, now).duration_since(now) <= self.capacity()
    }

    /// Returns the time until a token is available.
    pub fn wait(&self, now: Instant) -> Duration {
        let until_full = self.full_without(1, now).duration_since(now);
        until_full.saturating_sub(self.capacity())
    }

    /// Takes `count` tokens even if they are missing, for work whose cost is known only afterwards.
    pub fn overdraw(&mut self, count: usize, now: Instant) {
        let full_at = self.refill_begins(now).checked_add(self.cost(count));
        self.full_at = full_at.or(self.full_at);
    }

    /// Returns when the [overdrawn](Self::overdraw) tokens will have returned, or `None` if there are none.
    pub fn overdrawn_until(&self, now: Instant) -> Option<Instant> {
        let until = self.full_at?.checked_sub(self.capacity())?;
        (until > now).then_some(until)
    }

    /// Leaves an [overdrawn](Self::overdraw) bucket merely empty.
    pub fn forgive(&mut self, now: Instant) {
        self.full_at = self.full_at.min(Some(now + self.capacity()));
    }

    /// Whether the bucket is full, as if nothing had ever been taken.
    pub fn is_full(&self, now: Instant) -> bool {
        self.full_at <= Some(now)
    }

    /// When the bucket would be full again after this many are taken.
    fn full_without(&self, count: usize, now: Instant) -> Instant {
        self.refill_begins(now) + self.cost(count.min(self.burst as usize))
    }

    /// When the bucket would begin to regain further tokens that are taken now.
    fn refill_begins(&self, now: Instant) -> Instant {
        self.full_at.map_or(now, |full_at| full_at.max(now))
    }

    /// The time in which an empty bucket fills.
    fn capacity(&self) -> Duration {
        self.cost(self.burst as usize)
    }

    /// The time in which the bucket regains this many tokens.
    fn cost(&self, count: usize) -> Duration {
        let nanos = self.period.as_nanos().saturating_mul(count as u128);
        Duration::from_nanos_u128(
            nanos
                .div_ceil(self.rate.into())
                .min(Duration::MAX.as_nanos()),
        )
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

    #[test]
    fn overdrawn_bucket_waits_for_its_debt_unless_that_is_forgiven() {
        let start = Instant::now();
        let mut bucket = TokenBucket::per_second(1 << 31, 1 << 30);
        bucket.overdraw(1 << 30, start);
        assert_eq!(bucket.overdrawn_until(start), None);
        bucket.overdraw(1 << 31, start);
        assert_eq!(
            bucket.overdrawn_until(start),
            Some(start + Duration::from_secs(1))
        );
        bucket.forgive(start);
        assert_eq!(bucket.overdrawn_until(start), None);
        assert!(!bucket.has(1_000, start));
    }

    #[test]
    fn new_limits_neither_return_nor_take_tokens() {
        let start = Instant::now();
        let mut bucket = TokenBucket::per_second(10, 100);
        assert!(bucket.take(60, start));
        bucket.adopt_limits(TokenBucket::per_second(1_000, 100), start);
        assert!(bucket.has(40, start) && !bucket.has(41, start));
        assert!(bucket.is_full(start + Duration::from_millis(60)));
    }
}
