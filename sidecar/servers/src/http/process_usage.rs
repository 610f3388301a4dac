use std::fs;
use std::time::Duration;

use parking_lot::Mutex;
use rustix::param::page_size;
use rustix::time::{ClockId, clock_gettime};
use tokio::time::Instant;

/// The resources that the process uses. A value is 0 if it cannot be found out.
#[derive(Debug, Default)]
pub(crate) struct ProcessUsage {
    last: Mutex<Option<Sample>>,
}

#[derive(Debug, Clone, Copy)]
struct Sample {
    at: Instant,
    cpu: Duration,
    percent: f64,
}

impl ProcessUsage {
    /// Returns the resident memory in bytes.
    pub(crate) fn memory_bytes(&self) -> u64 {
        let pages = fs::read_to_string("/proc/self/statm").ok();
        let resident = pages.and_then(|text| text.split(' ').nth(1)?.parse().ok());
        resident.unwrap_or(0_u64) * page_size() as u64
    }

    /// Returns the processor use in percent of one core since the last call, over at least a
    /// second. The first call covers the time since the process began.
    pub(crate) fn cpu_percent(&self, age: Duration) -> f64 {
        let cpu = cpu();
        let now = Instant::now();
        let mut last = self.last.lock();
        let (spent, passed) = match *last {
            Some(last) if now - last.at < SPAN_MIN => return last.percent,
            Some(last) => (cpu.saturating_sub(last.cpu), now - last.at),
            None => (cpu, age.max(SPAN_MIN)),
        };
        let percent = (spent.as_secs_f64() / passed.as_secs_f64() * 1_000.0).round() / 10.0;
        *last = Some(Sample {
            at: now,
            cpu,
            percent,
        });
        percent
    }
}

/// Returns the processor time that the process has used.
fn cpu() -> Duration {
    let spent = clock_gettime(ClockId::ProcessCPUTime);
    Duration::try_from(spent).unwrap_or_default()
}

const SPAN_MIN: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_process_uses_memory_and_time() {
        let usage = ProcessUsage::default();
        assert!(usage.memory_bytes() > 100_000);
        let first = usage.cpu_percent(Duration::from_secs(1));
        assert!(cpu() > Duration::ZERO && first >= 0.0);
        // A second call within a second returns the same value.
        assert_eq!(
            usage.cpu_percent(Duration::from_secs(1)).to_bits(),
            first.to_bits()
        );
    }
}
