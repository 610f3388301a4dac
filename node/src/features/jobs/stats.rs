use super::info::JobCounts;

/// The jobs of a node. The first five fields describe the present, and the others count since the
/// node's start.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct JobStats {
    /// The jobs that this node owns.
    pub owned: JobCounts,
    /// The jobs of other nodes of which this node has a copy.
    pub copies: u64,
    /// The bytes of all these jobs, as [`bytes_max`](crate::jobs::JobsConfig::bytes_max) counts them.
    pub bytes: u64,
    /// The workers on this node.
    pub workers: usize,
    /// Whether the node refuses jobs because its disk is full, or its store cannot be opened.
    pub is_store_failing: bool,
    /// Jobs that were submitted and stored here.
    pub submitted: u64,
    /// Submissions that were refused because of a limit of the store, or because it failed.
    pub refused: u64,
    /// Jobs that have ended while this node owned them, by the state in which they ended.
    pub ended: JobCounts,
    /// Attempts that failed or lost their worker, after which the job waited for another one.
    pub retried: u64,
    /// Jobs that this node has taken over from an owner that was gone.
    pub taken_over: u64,
    /// Ended jobs that were forgotten before their time, to make room for new ones.
    pub evicted: u64,
}
