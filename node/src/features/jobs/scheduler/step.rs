//! The inputs and the effects of a step.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tidings_bounds::accounts::{Accounts, Charge};
use tidings_identity::{Incarnation, NodeId};
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::features::jobs::error::JobError;
use crate::features::jobs::guard::ScheduleGuard;
use crate::features::jobs::id::JobId;
use crate::features::jobs::info::JobReceipt;
use crate::features::jobs::protocol::{JobMessage, NewJob, Order};
use crate::features::jobs::record::LineId;
use crate::features::quorum::lease::Lease;

/// Something that has happened since the last step.
#[derive(Debug)]
pub(crate) enum Input {
    /// The channel to this node has started or restarted. The node has a channel to itself too.
    Connected {
        node: NodeId,
        incarnation: Incarnation,
        /// The router's number for this start.
        start: u64,
    },
    /// There is no channel to this node any more.
    Disconnected {
        node: NodeId,
        has_left: bool,
    },
    Messages(NodeId, Vec<JobMessage>),
    Submit(Box<Submission>),
    /// This node has been paused or suspended for this time.
    Resumed(Duration),
}

/// A job on its way from a session to the store.
#[derive(Debug)]
pub(crate) struct Submission {
    pub(crate) session: u64,
    /// The id that follows from its key, or from the name of its schedule.
    pub(crate) keyed_id: Option<JobId>,
    pub(crate) is_key_new: bool,
    pub(crate) job: NewJob,
    pub(crate) reply: Reply,
}

/// The submitter's wait for a receipt.
#[derive(Debug)]
pub(crate) struct Reply {
    pub(crate) sender: oneshot::Sender<Result<JobReceipt, JobError>>,
    /// Its part of the room for unconfirmed submissions, which bounds the state of the intake.
    pub(crate) room: Charge,
}

/// The circumstances of a step.
pub(crate) struct Moment {
    pub(crate) now: Instant,
    pub(crate) unix: Duration,
    pub(crate) phase: Phase,
    /// The nodes whose channels have a backlog, so that they get no more jobs for now.
    pub(crate) congested: BTreeSet<NodeId>,
    /// Whether a live peer has no channel yet.
    pub(crate) awaits_links: bool,
    /// The number of peers with channels, whose inputs may still be queued. None during the first search for a peer.
    pub(crate) peer_count: Option<usize>,
    /// Whether the node has seeds, and knows no peer.
    pub(crate) is_stranded: bool,
    pub(crate) lease: Arc<Lease>,
    /// The known nodes that were built without jobs, and so get no channels.
    pub(crate) without_jobs: Arc<BTreeSet<NodeId>>,
    /// The serial attempts on this node that their owners may have lost sight of.
    pub(crate) stray_attempts: BTreeSet<(LineId, JobId)>,
    /// Whether membership misses any node.
    pub(crate) misses_node: bool,
    /// None if schedules run without a check.
    pub(crate) guard: Option<Arc<ScheduleGuard>>,
    pub(crate) accounts: Arc<Accounts>,
}

impl Moment {
    /// Whether this node reaches all nodes that it knows of.
    pub(super) fn is_cluster_whole(&self) -> bool {
        !self.misses_node && !self.is_stranded && !self.awaits_links
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Phase {
    Staying,
    /// The node is going to leave, and its sessions still work.
    HandingOver,
    /// The node leaves as soon as it has handed over, so no more jobs go to workers.
    Closing,
}

/// Everything that leaves the scheduler in a step.
#[derive(Default)]
pub(crate) struct Effects {
    /// The receipts for the jobs of earlier commits, the early copies of new jobs, and the rounds of serial jobs.
    pub(crate) before_commit: Output,
    pub(crate) commits: bool,
    /// All other output waits for the commit, so nobody hears of a change that a crash could undo.
    pub(crate) after_commit: Output,
    /// The new jobs whose early copies must be withdrawn if the commit fails. A job with a key is not
    /// among them, because its holder may have confirmed the key to another submitter.
    pub(crate) admitted: BTreeSet<JobId>,
    /// When the next step is due at the latest, if that is before the next tick.
    pub(crate) wake_at: Option<Instant>,
    /// Whether all connected holders have confirmed all changes.
    pub(crate) is_replicated: bool,
    /// Whether the hand-over has nothing more to do or to wait for.
    pub(crate) is_handed_over: bool,
    /// Whether serial jobs need the node's lease.
    pub(crate) wants_lease: bool,
    /// Whether all channels must restart, because the store has become another holder.
    pub(crate) restarts_channels: bool,
}

#[derive(Default)]
pub(crate) struct Output {
    pub(crate) messages: BTreeMap<NodeId, Vec<JobMessage>>,
    pub(crate) receipts: Vec<(Reply, Result<JobReceipt, JobError>)>,
}

impl Output {
    /// Marks all offers as possible redeliveries. It is for a step that took so long that another node may have
    /// handed the jobs out.
    pub(crate) fn doubt_offers(&mut self) {
        for message in self.messages.values_mut().flatten() {
            if let JobMessage::Order(Order::Offer(offer)) = message {
                offer.is_first = false;
            }
        }
    }

    pub(super) fn send(&mut self, to: &NodeId, message: impl Into<JobMessage>) {
        self.messages
            .entry(to.clone())
            .or_default()
            .push(message.into());
    }
}

/// The most jobs that one part of a step takes on of its own accord, so that a step stays short.
pub(super) const BATCH_MAX: usize = 512;
