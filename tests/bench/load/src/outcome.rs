use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;

use crate::usage::ProcessUsage;

/// Counters that are not 0, by name.
pub(crate) type Counters = BTreeMap<String, u64>;

/// The outcome of one run of a row on one contender.
///
/// The counts `delivered`, `lost` and `cut_off` leave out the deliberately slow subscriber. Its
/// outcome is in `slow`.
#[derive(Debug, Clone, Default, Serialize)]
pub(crate) struct Outcome {
    /// Messages that publishers wrote and the server accepted.
    pub(crate) published: u64,
    /// Messages delivered, counted once for each subscriber.
    pub(crate) delivered: u64,
    /// Messages that did not reach a subscriber, counted once for each.
    pub(crate) lost: u64,
    pub(crate) duplicated: u64,
    pub(crate) disordered: u64,
    pub(crate) misdelivered: u64,
    /// Jobs without a receipt for two copies on disk.
    pub(crate) unconfirmed: u64,
    /// Subscribers that the server disconnected.
    pub(crate) cut_off: u64,
    /// The time from the first published message to the last delivered one.
    pub(crate) seconds: f64,
    pub(crate) published_per_second: f64,
    pub(crate) delivered_per_second: f64,
    /// The rate of delivered payload.
    pub(crate) megabytes_per_second: f64,
    /// The peak memory of each node.
    pub(crate) memory_peak_kib: Vec<u64>,
    /// The processor time of all nodes together.
    pub(crate) cpu_seconds: f64,
    /// The measured times, in rows that measure latency.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) latency: Option<Latency>,
    pub(crate) bystander: Bystander,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) slow: Option<Slow>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) kib_per_idle_client: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) waiting_jobs: Option<WaitingJobs>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) delayed_jobs: Option<CostAtRest>,
    /// In a row about serial jobs, the rate of the same jobs without serial keys.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) plain_jobs_per_second: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) held_claims: Option<CostAtRest>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) churn: Option<ChurnCost>,
    /// The losses that the server itself counts.
    pub(crate) server_counts: Counters,
    /// Errors of the clients.
    pub(crate) troubles: Vec<String>,
}

/// The outcome for the bystanders: a publisher and a subscriber with a topic of their own.
#[derive(Debug, Clone, Default, Serialize)]
pub(crate) struct Bystander {
    pub(crate) sent: u64,
    pub(crate) lost: u64,
    /// The time from write to read, for messages that were sent under load.
    pub(crate) latency: Option<Latency>,
}

/// The outcome for the deliberately slow subscriber.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Slow {
    pub(crate) delivered: u64,
    pub(crate) lost: u64,
    /// The server's reason for disconnecting it, if it did.
    pub(crate) cut_off: Option<String>,
}

/// The cost of many waiting jobs.
#[derive(Debug, Clone, Copy, Serialize)]
pub(crate) struct WaitingJobs {
    /// How far the peak memory of the jobs' owner exceeds its memory without jobs.
    pub(crate) owner_growth_kib: u64,
    /// The same for the node that has the copies.
    pub(crate) copy_growth_kib: u64,
    /// The size of the owner's data directory.
    pub(crate) disk_kib: u64,
    /// The time from starting the killed owner again until a worker has a job.
    pub(crate) restart_seconds: f64,
}

/// The cost of many jobs that are not due, or of many held claims.
#[derive(Debug, Clone, Copy, Serialize)]
pub(crate) struct CostAtRest {
    /// The most by which the peak memory of a node exceeds its memory without them.
    pub(crate) growth_kib: u64,
    /// The share of one core that all nodes use together.
    pub(crate) cpu_percent: f64,
    /// The same without the jobs or claims.
    pub(crate) idle_cpu_percent: f64,
}

/// The cost of subscriptions that come and go.
#[derive(Debug, Clone, Copy, Serialize)]
pub(crate) struct ChurnCost {
    /// The traffic of all nodes and clients while subscriptions are replaced.
    pub(crate) network_bytes_per_second: f64,
    /// The time from making all standing subscriptions until they get messages from another node.
    pub(crate) spread_seconds: f64,
}

/// Percentiles of the time that messages took, in milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub(crate) struct Latency {
    /// The median.
    pub(crate) p50_ms: f64,
    /// The 99th percentile.
    pub(crate) p99_ms: f64,
    /// The maximum.
    pub(crate) max_ms: f64,
}

impl Outcome {
    /// Records how long the run took, and derives the rates from the counts.
    pub(crate) fn set_rates(&mut self, took: Duration, payload_bytes: usize) {
        self.seconds = took.as_secs_f64();
        self.published_per_second = rate(self.published, took);
        self.delivered_per_second = rate(self.delivered, took);
        self.megabytes_per_second = self.delivered_per_second * payload_bytes as f64 / 1e6;
    }

    /// Records what the measured processes used between two readings.
    pub(crate) fn set_usage(&mut self, before: &[ProcessUsage], after: &[ProcessUsage]) {
        let cpu = |usages: &[ProcessUsage]| usages.iter().map(|usage| usage.cpu_ms).sum::<u64>();
        self.cpu_seconds = cpu(after).saturating_sub(cpu(before)) as f64 / 1e3;
        self.memory_peak_kib = after.iter().map(|usage| usage.memory_peak_kib).collect();
    }
}

impl CostAtRest {
    pub(crate) fn growth_kib(empty: &[ProcessUsage], filled: &[ProcessUsage]) -> u64 {
        let nodes = empty.iter().zip(filled);
        nodes
            .map(|(empty, filled)| filled.memory_peak_kib.saturating_sub(empty.memory_kib))
            .fold(0, u64::max)
    }
}

/// Returns a count per second, or 0 if no time has passed.
pub(crate) fn rate(count: u64, took: Duration) -> f64 {
    match took.is_zero() {
        true => 0.0,
        false => count as f64 / took.as_secs_f64(),
    }
}

impl Latency {
    /// Returns the percentiles of these durations, or `None` if there are none.
    pub(crate) fn of(mut durations: Vec<Duration>) -> Option<Self> {
        durations.sort_unstable();
        let at = |hundredths| Some(percentile(&durations, hundredths)?.as_secs_f64() * 1e3);
        Some(Self {
            p50_ms: at(50)?,
            p99_ms: at(99)?,
            max_ms: at(100)?,
        })
    }
}

/// Returns the smallest sorted value that `hundredths` percent do not exceed (nearest rank).
pub(crate) fn percentile<T: Copy>(sorted: &[T], hundredths: usize) -> Option<T> {
    let rank = (sorted.len() * hundredths).div_ceil(100);
    sorted.get(rank.saturating_sub(1)).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_percentile_is_the_nearest_rank() {
        let hundred: Vec<u32> = (1..=100).collect();
        assert_eq!(percentile(&hundred, 50), Some(50));
        assert_eq!(percentile(&hundred, 99), Some(99));
        assert_eq!(percentile(&hundred, 100), Some(100));
        assert_eq!(percentile(&[1, 2, 3], 50), Some(2));
        assert_eq!(percentile(&[1, 2], 50), Some(1));
        assert_eq!(percentile(&[7], 0), Some(7));
        assert_eq!(percentile::<u32>(&[], 50), None);
    }

    #[test]
    fn latency_is_in_milliseconds_whatever_the_order() {
        let durations = [30, 10, 20].map(Duration::from_millis).to_vec();
        let latency = Latency::of(durations).unwrap();
        assert_eq!((latency.p50_ms, latency.max_ms), (20.0, 30.0));
        assert_eq!(Latency::of(Vec::new()), None);
    }
}
