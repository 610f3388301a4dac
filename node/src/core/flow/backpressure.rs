//! Backpressure: when publishers should wait for a queue that they fill.
//!
//! A queue asks publishers to wait from when it is half full until it is down to a quarter. It
//! asks only while somebody reads it. It gives up when nothing is taken for a while, or when
//! it does not come down within a bounded time. From then until it has come down, its overflow
//! policy decides what happens when it is full. So a publisher is slowed, never stopped.

use std::time::Duration;

use tokio::time::Instant;

/// How full a queue is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum QueueFill {
    Low,
    Middle,
    High,
}

/// Whether publishers should wait for one queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Backpressure {
    /// The queue has not been half full since it was last down to a quarter.
    #[default]
    None,
    /// The queue asks publishers to wait.
    Active {
        /// When it began to ask.
        since: Instant,
        /// When something was last taken out.
        taken: Instant,
    },
    /// Publishers waited in vain. They do not wait again until the queue is down to a quarter.
    GivenUp,
}

impl QueueFill {
    pub(crate) fn of(fill: usize, max: usize) -> Self {
        match fill {
            // An empty queue is never full, even without capacity: nobody waits for it.
            0 => Self::Low,
            fill if fill >= max.div_ceil(2) => Self::High,
            fill if fill > max / 4 => Self::Middle,
            _ => Self::Low,
        }
    }
}

impl Backpressure {
    /// Records that something was put in. Returns whether the publisher should wait
    /// before the next message.
    pub(crate) fn pushed(&mut self, fill: QueueFill, now: impl FnOnce() -> Instant) -> bool {
        if fill == QueueFill::High && *self == Self::None {
            let now = now();
            *self = Self::Active {
                since: now,
                taken: now,
            };
        }
        self.is_active()
    }

    /// Records that something was taken out. Returns whether waiting publishers may go on.
    pub(crate) fn took(&mut self, fill: QueueFill, now: impl FnOnce() -> Instant) -> bool {
        let was_active = self.is_active();
        match self {
            _ if fill == QueueFill::Low => *self = Self::None,
            Self::Active { taken, .. } => *taken = now(),
            Self::None | Self::GivenUp => {}
        }
        was_active && !self.is_active()
    }

    /// Lets the time limits of a wait count from now on.
    pub(crate) fn restart(&mut self, now: Instant) {
        if let Self::Active { since, taken } = self {
            *since = now;
            *taken = now;
        }
    }

    /// Whether publishers should wait.
    pub(crate) fn is_active(&self) -> bool {
        matches!(self, Self::Active { .. })
    }

    /// Until when publishers wait if nothing happens. None when they need not wait: the queue has
    /// come down, nothing was taken for `stall_max`, or it did not come down within `wait_max`.
    pub(crate) fn wait(
        &mut self,
        now: Instant,
        stall_max: Duration,
        wait_max: Duration,
    ) -> Option<Instant> {
        let Self::Active { since, taken } = *self else {
            return None;
        };
        let until = (since + wait_max).min(taken + stall_max);
        if until <= now {
            *self = Self::GivenUp;
            return None;
        }
        Some(until)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const STALL_MAX: Duration = Duration::from_millis(500);
    const WAIT_MAX: Duration = Duration::from_secs(2);

    fn half_full(now: Instant) -> Backpressure {
        let mut pressure = Backpressure::default();
        assert!(!pressure.pushed(QueueFill::of(4, 10), || now));
        assert!(pressure.pushed(QueueFill::of(5, 10), || now));
        pressure
    }

    #[test]
    fn an_empty_queue_is_never_full() {
        let now = Instant::now();
        let mut pressure = half_full(now);
        assert!(pressure.took(QueueFill::of(0, 0), || now));
        assert_eq!(QueueFill::of(1, 0), QueueFill::High);
    }

    #[test]
    fn publishers_wait_from_half_full_down_to_a_quarter() {
        let now = Instant::now();
        let mut pressure = half_full(now);
        assert!(
            pressure.pushed(QueueFill::of(4, 10), || now),
            "others wait, too"
        );
        assert!(!pressure.took(QueueFill::of(3, 10), || now));
        assert!(pressure.wait(now, STALL_MAX, WAIT_MAX).is_some());
        assert!(pressure.took(QueueFill::of(2, 10), || now));
        assert_eq!(pressure.wait(now, STALL_MAX, WAIT_MAX), None);
        assert!(!pressure.pushed(QueueFill::of(3, 10), || now));
    }

    #[test]
    fn publishers_stop_waiting_for_a_reader_that_takes_nothing() {
        let start = Instant::now();
        let mut pressure = half_full(start);
        assert_eq!(
            pressure.wait(start, STALL_MAX, WAIT_MAX),
            Some(start + STALL_MAX)
        );
        let now = start + STALL_MAX;
        assert_eq!(pressure.wait(now, STALL_MAX, WAIT_MAX), None);
        assert!(
            !pressure.pushed(QueueFill::High, || now),
            "it is not waited for again"
        );
        assert!(!pressure.took(QueueFill::Low, || now));
        assert!(
            pressure.pushed(QueueFill::High, || now),
            "until it has come down"
        );
    }

    #[test]
    fn a_slow_reader_delays_publishers_no_longer_than_the_bound() {
        let start = Instant::now();
        let mut pressure = half_full(start);
        let mut now = start;
        while pressure.wait(now, STALL_MAX, WAIT_MAX).is_some() {
            now += STALL_MAX / 2;
            pressure.took(QueueFill::Middle, || now);
        }
        assert_eq!(now, start + WAIT_MAX);
    }

    proptest! {
        #[test]
        fn a_wait_always_ends_within_its_bound(
            steps in prop::collection::vec((0..3_u8, any::<bool>(), 0..400_u64), 1..80),
        ) {
            let start = Instant::now();
            let (mut pressure, mut now) = (half_full(start), start);
            for (fill, takes, ms) in steps {
                let fill = [QueueFill::Low, QueueFill::Middle, QueueFill::High][usize::from(fill)];
                pressure.pushed(fill, || now);
                if takes && pressure.took(fill, || now) {
                    return Ok(());
                }
                match pressure.wait(now, STALL_MAX, WAIT_MAX) {
                    None => return Ok(()),
                    Some(until) => {
                        prop_assert!(now < until && until <= start + WAIT_MAX);
                        now = until.min(now + Duration::from_millis(ms));
                    }
                }
            }
        }
    }
}
