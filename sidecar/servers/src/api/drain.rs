use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidings::{Node, NodeId};

/// The progress of draining: the node sends its clients and jobs to other nodes before it leaves.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
#[schemars(rename = "Drain")]
pub struct DrainProgress {
    /// The node.
    pub node: NodeId,
    /// Whether it drains, or is about to.
    pub draining: bool,
    /// The number of clients that are still connected.
    pub clients: usize,
    /// Its jobs. Every node reports them.
    pub jobs: Option<DrainJobs>,
    /// The streams that it waits for, or in the last event those that it has cut.
    pub streams: DrainStreams,
    /// Whether the figures are final, as they are in the last event of a drain.
    pub ended: bool,
}

/// The jobs of a node that drains or shuts down.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
#[schemars(inline)]
pub struct DrainJobs {
    /// The jobs that its workers have yet to answer.
    pub running: usize,
    /// The jobs that it has yet to hand over. 0 until the hand-over begins.
    pub pending: u64,
    /// The unfinished jobs that no staying node is known to have. 0 until the hand-over begins.
    pub remaining: u64,
    /// The same for finished jobs, with their results or errors.
    pub remaining_finished: u64,
    /// Whether the node keeps its jobs in a data directory.
    pub on_disk: bool,
}

/// The unfinished streams of a node that drains or shuts down.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
#[schemars(inline)]
pub struct DrainStreams {
    /// The streams that are being written, including the output of jobs.
    pub writing: usize,
    /// The finished streams that wait for their reader.
    pub unread: usize,
    /// The readers on this node, or of its streams, that have not reached the end.
    pub readers: usize,
}

impl DrainStreams {
    /// Returns the figures in words, or `None` if all are 0.
    pub fn summary(&self) -> Option<String> {
        let Self {
            writing,
            unread,
            readers,
        } = self;
        (*self != Self::default()).then(|| {
            format!("open streams: {writing}, unread streams: {unread}, stream readers: {readers}")
        })
    }

    /// Says what a node that has ended had to cut, and how to avoid that. `None` if it has cut nothing.
    pub fn warning(&self) -> Option<String> {
        Some(format!(
            "the node has cut streams ({}); it waits for them only during a drain, for up to gateway.lame_duck_duration",
            self.summary()?
        ))
    }
}

impl DrainJobs {
    /// Returns the present figures of this node.
    pub fn of(node: &Node) -> Self {
        let hand_over = node.job_stats().hand_over;
        Self {
            running: node.running_attempts(),
            pending: hand_over.as_ref().map_or(0, |jobs| jobs.pending),
            remaining: hand_over.as_ref().map_or(0, |jobs| jobs.remaining),
            remaining_finished: hand_over.as_ref().map_or(0, |jobs| jobs.remaining_finished),
            on_disk: node.config().data_dir.is_some(),
        }
    }

    /// Says how many finished jobs remain with a node that has ended. They do not fail a drain, because
    /// the last node of a cluster nearly always has some.
    pub fn warning(&self) -> Option<String> {
        let results = match self.remaining_finished {
            0 => return None,
            1 => "1 finished job, so its result is".to_owned(),
            count => format!("{count} finished jobs, so their results are"),
        };
        let fate = match self.on_disk {
            true => "only in this node's data directory",
            false => "lost",
        };
        Some(format!("no other node has taken {results} {fate}"))
    }

    /// Says how many unfinished jobs remain with a node that has ended, and what to do. `None` if none remain.
    pub fn problem(&self) -> Option<String> {
        let jobs = match self.remaining {
            0 => return None,
            1 => "1 unfinished job".to_owned(),
            count => format!("{count} unfinished jobs"),
        };
        Some(match self.on_disk {
            true => format!(
                "no other node has taken {jobs}; nothing is lost, because the disk keeps jobs and mail in \
                 the data directory until you start this node again. To stop a node in the background, use \
                 `tidings stop`. To remove a node, drain it while another one is up and has room"
            ),
            false => format!(
                "no other node has taken {jobs}, and this node has no data directory; submit the lost \
                 work again, and give nodes a data directory"
            ),
        })
    }
}
