//! The resources that a process has used, as Linux reports them. `tests/bench/load` and `tests/bench/spread`
//! include this file, too.

#![allow(
    unreachable_pub,
    reason = "it is private in the programs that include it"
)]

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

/// The resources that a process has used so far.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub struct ProcessUsage {
    /// The resident memory.
    pub memory_kib: u64,
    /// The peak of the resident memory.
    pub memory_peak_kib: u64,
    /// The processor time, including that of the kernel on behalf of the process.
    pub cpu_ms: u64,
}

impl ProcessUsage {
    /// Reads the usage of a running process.
    pub fn of(pid: u32) -> Result<Self> {
        let read = |name| {
            let path = format!("/proc/{pid}/{name}");
            std::fs::read_to_string(&path).with_context(|| path)
        };
        Self::parse(&read("status")?, &read("stat")?).context("cannot read the usage of a process")
    }

    /// Parses the contents of `status` and `stat`.
    fn parse(status: &str, stat: &str) -> Option<Self> {
        let kib = |name: &str| {
            let line = status.lines().find_map(|line| line.strip_prefix(name))?;
            line.trim().strip_suffix(" kB")?.parse().ok()
        };
        // The second field is the program's name, which may contain spaces.
        let fields = stat.rsplit_once(") ")?.1.split(' ');
        let mut times = fields.skip(11).map_while(|field| field.parse::<u64>().ok());
        let ticks = times.next()? + times.next()?;
        Some(Self {
            memory_kib: kib("VmRSS:")?,
            memory_peak_kib: kib("VmHWM:")?,
            cpu_ms: ticks * MS_PER_TICK,
        })
    }
}

/// `USER_HZ` is 100 on all supported machines.
const MS_PER_TICK: u64 = 10;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usage_is_read_as_the_kernel_writes_it() {
        let status = "Name:\tx\nVmHWM:\t    2048 kB\nVmRSS:\t    1024 kB\n";
        let stat = "12 (a ) b) S 1 12 12 0 -1 4194560 500 0 0 0 150 50 7 8 20 0 9 0 1 2";
        let usage = ProcessUsage::parse(status, stat).unwrap();
        assert_eq!((usage.memory_peak_kib, usage.memory_kib), (2048, 1024));
        assert_eq!(usage.cpu_ms, 2_000);
        assert!(ProcessUsage::parse("", stat).is_none());
    }

    #[test]
    fn usage_of_this_process_can_be_read() {
        let usage = ProcessUsage::of(std::process::id()).unwrap();
        assert!(usage.memory_peak_kib >= usage.memory_kib && usage.memory_kib > 0);
    }
}
