use std::time::Duration;

use serde::{Deserialize, Serialize};
use tidings_bounds::{Count, Time};

/// The limits of the jobs that a node stores, including its copies of other nodes' jobs. When a
/// limit is reached, the node first forgets the jobs that have ended, and then refuses new ones.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct JobsConfig {
    /// The number of jobs. Default 2,000,000. A node checks its whole store when it starts, so a
    /// higher limit can make starts slower.
    pub count_max: Count<1, 1_000_000_000>,
    /// The bytes of all jobs in the data directory: headers and payload or result, and about 500
    /// bytes more for each job. Default 4 GiB, 1 MiB to 1 TiB. Allow twice as much room on the disk.
    pub bytes_max: Count<{ 1 << 20 }, { 1 << 40 }>,
    /// The same limit for a node without a data directory, which keeps its jobs in memory. Default
    /// 128 MiB, 1 MiB to 1 TiB.
    pub memory_bytes_max: Count<{ 1 << 20 }, { 1 << 40 }>,
    /// The number of topics on which jobs wait. Default 100,000. Each takes about 200 bytes of
    /// memory, besides its name.
    pub topics_max: Count<1, 100_000_000>,
    /// How long a job that is done or cancelled stays listed. Its result can be fetched, and its key
    /// prevents a repetition, for this long. Default 1 day, up to a year.
    pub done_kept: Time<0, YEAR_MS>,
    /// How long a job that has failed or expired stays listed, and can be retried. Default 7 days,
    /// up to a year.
    pub failed_kept: Time<0, YEAR_MS>,
    /// Whether the node stores copies of other nodes' jobs. Default true. Turn it off on a machine
    /// that is often offline, such as a laptop. That node then also counts as the youngest voter.
    pub takes_copies: bool,
}

impl Default for JobsConfig {
    fn default() -> Self {
        Self {
            count_max: Count::of::<2_000_000>(),
            bytes_max: Count::of::<{ 4 << 30 }>(),
            memory_bytes_max: Count::of::<{ 128 << 20 }>(),
            topics_max: Count::of::<100_000>(),
            done_kept: Time::of_ms::<DAY_MS>(),
            failed_kept: Time::of_ms::<{ 7 * DAY_MS }>(),
            takes_copies: true,
        }
    }
}

pub(super) const DAY_MS: u64 = 86_400_000;
const YEAR_MS: u64 = 365 * DAY_MS;
/// The longest delay of a job, and the longest interval of a schedule: ten years.
pub(super) const DELAY_MAX: Duration = Duration::from_millis(3_653 * DAY_MS);
