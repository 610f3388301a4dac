//! The messages of the history, and the logs in which nodes number them.

use aws_lc_rs::digest::{SHA256, digest};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tidings_identity::{Incarnation, NodeId};
use tidings_membership::{Scope, Topic};

/// The run of a node. It numbers the messages that are published on it in a *log* of its own.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Origin {
    pub(crate) node: NodeId,
    pub(crate) incarnation: Incarnation,
}

/// A short identifier of a log, used in cursors and requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct LogId(#[serde(with = "postcard::fixint::be")] pub(super) u64);

/// A message as its node has recorded and signed it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Record {
    /// Increases within the log. It is close to the Unix time in microseconds, unless the clock has stepped
    /// back.
    pub(super) number: u64,
    pub(super) time_us: u64,
    pub(super) scope: Scope,
    pub(super) topic: Topic,
    /// The agent, identity and role of the publisher.
    pub(super) names: [Bytes; 3],
    /// The publishing agent, if it does not want to receive its own messages.
    pub(super) skips: Option<u64>,
    /// Whether the publisher expected answers or acknowledgements. Only the live copy can be answered or
    /// acknowledged.
    pub(super) is_interactive: bool,
    pub(super) headers: Bytes,
    pub(super) payload: Bytes,
}

impl Origin {
    pub(crate) fn log(&self) -> LogId {
        let text = format!("{} {}", self.node, self.incarnation);
        let hash = digest(&SHA256, text.as_bytes());
        let first = std::array::from_fn(|at| hash.as_ref()[at]);
        LogId(u64::from_be_bytes(first))
    }
}

impl Record {
    /// Returns the size that counts against the store's limit, which is roughly the memory that the record
    /// takes.
    pub(super) fn bytes(&self) -> usize {
        let names: usize = self.names.iter().map(Bytes::len).sum();
        let content = self.headers.len() + self.payload.len();
        FIXED_BYTES + self.topic.as_str().len() + names + content
    }
}

/// The memory overhead of an item, apart from its topic, names, headers and payload.
pub(super) const FIXED_BYTES: usize = 512;
