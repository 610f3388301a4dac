//! The messages between the program and the processes of its nodes, one line of JSON each.

use std::net::SocketAddr;
use std::num::NonZeroUsize;

use serde::{Deserialize, Serialize};

use crate::usage::ProcessUsage;

/// A command to a node, which answers with one [`Reply`].
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum Command {
    Start {
        authority: String,
        certificate: String,
        key: String,
        seed: Option<SocketAddr>,
    },
    /// Create the memberships.
    Load(Load),
    /// Wait until the view has exactly these numbers of live nodes and memberships.
    Wait {
        nodes: usize,
        memberships: usize,
    },
    /// Join a topic that has no other member.
    Join {
        topic: String,
    },
    /// Return when the view showed a member of that topic.
    Seen {
        topic: String,
    },
    /// Leave and rejoin topics at this rate, for this time.
    Change {
        per_second: f64,
        seconds: f64,
    },
    Usage,
}

/// The memberships of one node.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Load {
    pub(crate) memberships: usize,
    pub(crate) topics: NonZeroUsize,
    pub(crate) agents: NonZeroUsize,
    /// How many of the memberships are for one common topic, which is not counted in `topics`.
    pub(crate) of_one: usize,
    /// The length of agents' names. Agents have no names if it is 0.
    pub(crate) name_bytes: usize,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Reply {
    Started {
        addr: SocketAddr,
    },
    Loaded {
        seconds: f64,
        refused: usize,
        why: Option<String>,
    },
    Done,
    /// The time of the event, since the Unix epoch.
    At {
        unix_ns: u64,
    },
    Usage(ProcessUsage),
    Failed {
        why: String,
    },
}
