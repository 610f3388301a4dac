use std::time::Duration;

use tokio::time::Instant;

use crate::config::Config;
use crate::guard::origin_verifier::{RECORD_INTERVAL, RECORDS_BURST};
use crate::token_bucket::TokenBucket;
use crate::view::topic_records::RECORDS_MAX;

/// Schedules when changed buckets are sent to peers.
///
/// The cost depends on time, not on the number of changes. The first change of a quiet bucket is
/// sent at once, or `coalesce` after the node's last update if that is later. If the bucket keeps
/// changing, the delay doubles from `coalesce` with each update, up to `interval`. A bucket that
/// was not sent for one second is quiet again. All buckets together stay within
/// `change_bytes_per_second_max`. Beyond it, buckets wait, and the one that was sent longest ago
/// goes first. So an agent that changes much mostly delays its own changes. Waiting loses nothing,
/// because an update has the current content of the bucket. Waiting changes take one entry for each
/// bucket, so there is no queue that could fill.
///
/// A topic for each request changes a different quiet bucket each time. During such *churn*, all
/// buckets wait for one update, for a quarter of the time that the churn has lasted and up to
/// `interval`. So a short burst of subscriptions still spreads almost at once.
///
/// The indices after the buckets stand for the topic records, and the last
/// one for the client listeners. Churn does not delay them.
#[derive(Debug)]
pub(crate) struct PublishSchedule {
    coalesce: Duration,
    interval: Duration,
    bytes_per_second: usize,
    buckets: Vec<BucketSchedule>,
    /// The earliest `due` of all buckets. The gossip task reads it in each turn.
    first_due: Option<Instant>,
    /// The bytes that may be sent now, at most those of one second. Negative after a bucket that
    /// was longer than the rest of the budget.
    budget: isize,
    refilled: Instant,
    /// Peers drop the values beyond their limit of signature checks, so the node stays below it.
    signatures: TokenBucket,
    /// The earliest time for the next update of quiet buckets.
    gathers_until: Instant,
    churn: Churn,
}

/// The latest series of changes to quiet buckets.
#[derive(Debug)]
struct Churn {
    began: Instant,
    last_change: Instant,
    /// The earliest time for the next update of any bucket.
    gathers_until: Instant,
}

impl Churn {
    fn begin(now: Instant) -> Self {
        Self {
            began: now,
            last_change: now,
            gathers_until: now,
        }
    }

    /// Records the change of a bucket, and returns the earliest time to send it.
    fn record(&mut self, is_quiet: bool, now: Instant) -> Instant {
        if now >= self.last_change + CHURN_PAUSE {
            *self = Self::begin(now);
        } else if is_quiet {
            self.last_change = now;
        }
        self.gathers_until
    }
}

#[derive(Debug, Clone, Default)]
struct BucketSchedule {
    sent: Option<Instant>,
    /// The delay of the last or current change.
    wait: Duration,
    /// When to send the bucket, if it has changed since it was last sent.
    due: Option<Instant>,
}

impl PublishSchedule {
    pub(crate) fn new(config: &Config, now: Instant) -> Self {
        let bytes_per_second = config.change_bytes_per_second_max.get();
        Self {
            coalesce: config.coalesce.get(),
            interval: config.interval.get(),
            bytes_per_second,
            buckets: vec![BucketSchedule::default(); config.buckets.get() + RECORDS_MAX + 1],
            first_due: None,
            budget: bytes_per_second.cast_signed(),
            refilled: now,
            signatures: TokenBucket::new(RECORDS_BURST / 2, RECORD_INTERVAL * 9 / 8, now),
            gathers_until: now,
            churn: Churn::begin(now),
        }
    }

    /// Schedules the bucket at this index, which has changed.
    pub(crate) fn changed(&mut self, index: usize, now: Instant) {
        let has_members = index + RECORDS_MAX + 1 < self.buckets.len();
        let bucket = &mut self.buckets[index];
        if bucket.due.is_some() {
            return;
        }
        let is_quiet = bucket.sent.is_none_or(|sent| now >= sent + QUIET);
        bucket.wait = if is_quiet {
            self.coalesce
        } else {
            let longer = (bucket.wait * 2).max(WAIT_MIN);
            longer.min(self.interval).max(self.coalesce)
        };
        let mut due = match is_quiet {
            true => now.max(self.gathers_until),
            false => now + bucket.wait,
        };
        if has_members {
            due = due.max(self.churn.record(is_quiet, now));
        }
        bucket.due = Some(due);
        self.first_due = Some(self.first_due.map_or(due, |first| first.min(due)));
    }

    /// Leaves a bucket out of the next [`take`](Self::take), because its changes have cancelled out.
    pub(crate) fn cancel(&mut self, index: usize) {
        self.buckets[index].due = None;
    }

    /// Schedules all current changes as early as those of quiet buckets,
    /// because a caller waits for them.
    pub(crate) fn hurry(&mut self, now: Instant) {
        let soon = now.max(self.gathers_until);
        for due in self.buckets.iter_mut().filter_map(|one| one.due.as_mut()) {
            *due = soon.min(*due);
        }
        self.first_due = self.first_due.map(|first| first.min(soon));
    }

    /// Returns when the next buckets can be sent, or `None` if nothing has changed.
    pub(crate) fn next(&self) -> Option<Instant> {
        let due = self.first_due?;
        let missing = usize::try_from(1 - self.budget).unwrap_or(0);
        let nanos = missing as u128 * NANOS_PER_SECOND / self.bytes_per_second as u128;
        let wait = Duration::from_nanos(nanos.try_into().unwrap_or(u64::MAX));
        // One more nanosecond, because the division rounds down.
        let affordable = self.refilled + wait.max(REFILL_MIN) + Duration::from_nanos(1);
        Some(if missing > 0 || !self.signatures.has(1, self.refilled) {
            due.max(affordable)
        } else {
            due
        })
    }

    /// Returns the buckets to send now. `bytes` returns the cost of a bucket.
    pub(crate) fn take(&mut self, now: Instant, bytes: impl Fn(usize) -> usize) -> Vec<usize> {
        self.refill(now);
        self.gathers_until = now + self.coalesce;
        let lasted = self.churn.last_change - self.churn.began;
        self.churn.gathers_until = now + self.interval.min(lasted / 4);
        let is_due = |index: &usize| self.buckets[*index].due.is_some_and(|due| due <= now);
        let mut due: Vec<usize> = (0..self.buckets.len()).filter(is_due).collect();
        due.sort_by_key(|&index| self.buckets[index].sent);
        let mut taken = Vec::new();
        for index in due {
            if self.budget <= 0 || !self.signatures.take(1, now) {
                break;
            }
            self.budget = self.budget.saturating_sub_unsigned(bytes(index));
            let bucket = &mut self.buckets[index];
            (bucket.sent, bucket.due) = (Some(now), None);
            taken.push(index);
        }
        self.find_first_due();
        taken
    }

    /// Marks further buckets as sent together with those that `take` returned.
    pub(crate) fn mark_sent(
        &mut self,
        now: Instant,
        indices: &[usize],
        bytes: impl Fn(usize) -> usize,
    ) {
        for &index in indices {
            let bucket = &mut self.buckets[index];
            if bucket.sent != Some(now) {
                (bucket.sent, bucket.due) = (Some(now), None);
                self.budget = self.budget.saturating_sub_unsigned(bytes(index));
            }
        }
        self.find_first_due();
    }

    fn find_first_due(&mut self) {
        self.first_due = self.buckets.iter().filter_map(|bucket| bucket.due).min();
    }

    fn refill(&mut self, now: Instant) {
        let nanos = now.duration_since(self.refilled).as_nanos();
        let gained = nanos * self.bytes_per_second as u128 / NANOS_PER_SECOND;
        let gained = usize::try_from(gained).unwrap_or(usize::MAX);
        if gained > 0 {
            let max = self.bytes_per_second.cast_signed();
            self.budget = self.budget.saturating_add_unsigned(gained).min(max);
            self.refilled = now;
        }
    }
}

/// A bucket that was not sent for this long counts as quiet.
const QUIET: Duration = Duration::from_secs(1);
/// A pause of this length ends churn. Rarer changes would gain little from sharing an update.
const CHURN_PAUSE: Duration = Duration::from_millis(100);
/// The shortest wait once a limit is reached. Without it, each bucket would take an update of its own.
const REFILL_MIN: Duration = Duration::from_millis(30);
/// The first delay to be doubled if `coalesce` is zero.
const WAIT_MIN: Duration = Duration::from_millis(1);
const NANOS_PER_SECOND: u128 = 1_000_000_000;

#[cfg(test)]
mod tests {
    use super::*;
    use tidings_bounds::Count;

    const KILOBYTE: usize = 1_000;

    fn schedule(kilobytes_per_second: usize) -> (PublishSchedule, Instant) {
        let config = Config {
            change_bytes_per_second_max: Count::try_from(kilobytes_per_second * KILOBYTE).unwrap(),
            ..Config::default()
        };
        let start = Instant::now();
        (PublishSchedule::new(&config, start), start)
    }

    /// Changes these buckets every millisecond. Sending one costs 48 kB. Returns which bucket was
    /// sent when, since the start.
    fn churn(
        schedule: &mut PublishSchedule,
        start: Instant,
        buckets: &[usize],
        ms: u64,
    ) -> Vec<(Duration, usize)> {
        let mut sent = Vec::new();
        for ms in 0..ms {
            let now = start + Duration::from_millis(ms);
            for &index in buckets {
                schedule.changed(index, now);
            }
            if schedule.next().is_some_and(|next| next <= now) {
                let taken = schedule.take(now, |_| 48 * KILOBYTE);
                sent.extend(taken.into_iter().map(|index| (now - start, index)));
            }
        }
        sent
    }

    #[test]
    fn first_change_is_published_at_once_and_later_ones_wait_longer() {
        let (mut schedule, start) = schedule(100_000);
        let sent = churn(&mut schedule, start, &[3], 1_500);
        let gaps = sent.windows(2).map(|two| (two[1].0 - two[0].0).as_millis());
        let gaps: Vec<_> = gaps.collect();
        assert_eq!(sent[0].0.as_millis(), 0);
        // The next change comes a millisecond later.
        assert_eq!(gaps[..8], [2, 4, 8, 16, 32, 64, 128, 250].map(|ms| ms + 1));
        assert!(gaps[8..].iter().all(|gap| *gap == 251), "{gaps:?}");
        let later = start + Duration::from_secs(3);
        // The last change was still waiting.
        assert_eq!(schedule.take(later, |_| 1), [3]);
        let later = later + QUIET;
        schedule.changed(3, later);
        assert_eq!(schedule.next(), Some(later));
    }

    #[test]
    fn churn_is_sent_once_an_interval_and_a_change_after_it_at_once() {
        let (mut schedule, start) = schedule(100_000);
        let at = |ms: usize| start + Duration::from_millis(ms as u64);
        let mut updates = Vec::new();
        for ms in (0..5_000).step_by(10) {
            schedule.changed(ms / 10, at(ms));
            if schedule.next().is_some_and(|next| next <= at(ms)) {
                schedule.take(at(ms), |_| 1);
                updates.push(ms);
            }
        }
        assert_eq!(updates[..3], [0, 10, 20]);
        assert_eq!(updates.iter().filter(|ms| **ms >= 2_000).count(), 12);
        schedule.take(at(5_250), |_| 1);
        schedule.changed(1_000, at(5_260));
        assert_eq!(schedule.next(), Some(at(5_260)));
    }

    #[test]
    fn hurried_changes_stay_within_the_signatures_that_peers_check() {
        let (mut schedule, start) = schedule(100_000);
        let mut checks = TokenBucket::new(RECORDS_BURST, RECORD_INTERVAL, start);
        for change in 0..30_000 {
            let now = start + Duration::from_micros(change as u64 * 200);
            schedule.changed(change % 1_024, now);
            if change % 50 == 0 {
                schedule.hurry(now);
                assert!(checks.take(schedule.take(now, |_| 1).len(), now));
            }
        }
    }

    #[test]
    fn awaited_change_is_published_soon_after_any_amount_of_changes() {
        let (mut schedule, start) = schedule(100_000);
        churn(&mut schedule, start, &[3], 700);
        let now = start + Duration::from_millis(700);
        assert!(schedule.next().unwrap() > now + Duration::from_millis(10));
        schedule.hurry(now);
        assert_eq!(schedule.next(), Some(now));
        schedule.hurry(now + Duration::from_millis(1));
        assert_eq!(schedule.next(), Some(now));
    }

    #[test]
    fn a_quiet_bucket_does_not_wait_for_busy_ones() {
        let (mut schedule, start) = schedule(1_000);
        let busy: Vec<usize> = (0..63).collect();
        churn(&mut schedule, start, &busy, 5_000);
        let now = start + Duration::from_secs(5);
        schedule.changed(63, now);
        let next = schedule.next().unwrap().max(now + Duration::from_millis(1));
        assert!(next <= now + Duration::from_millis(50), "{:?}", next - now);
        assert_eq!(schedule.take(next, |_| 48 * KILOBYTE)[0], 63);
    }

    #[test]
    fn buckets_share_the_budget_and_take_turns() {
        let (mut schedule, start) = schedule(1_000);
        let all: Vec<usize> = (0..64).collect();
        let sent = churn(&mut schedule, start, &all, 10_000);
        let bytes = sent.len() * 48 * KILOBYTE;
        // The budget of ten seconds, the burst of one second, and one bucket beyond the budget.
        assert!(bytes <= 11 * 1_000 * KILOBYTE + 48 * KILOBYTE, "{bytes}");
        assert!(bytes >= 10 * 1_000 * KILOBYTE, "{bytes}");
        for index in all {
            let times = sent.iter().filter(|(_, bucket)| *bucket == index).count();
            assert!(times >= 3, "bucket {index} was sent {times} times");
        }
    }

    #[test]
    fn a_burst_over_quiet_buckets_is_gathered_after_its_first_change() {
        let (mut schedule, start) = schedule(100_000);
        schedule.changed(0, start);
        assert_eq!(schedule.take(start, |_| 1), [0]);
        schedule.changed(1, start + Duration::from_micros(100));
        schedule.changed(2, start + Duration::from_micros(900));
        let next = start + Duration::from_millis(1);
        assert_eq!(schedule.next(), Some(next));
        assert_eq!(schedule.take(next, |_| 1), [1, 2]);
    }
}
