//! The limited resources of a node. The feature that limits one also explains its shortage.

use strum::{VariantArray, VariantNames};

/// A limited resource that a node holds on behalf of its clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, VariantArray, VariantNames)]
#[strum(serialize_all = "snake_case")]
#[non_exhaustive]
pub enum Resource {
    /// The bytes in mailboxes, in the buffers of clients and on the way to peers.
    WaitingBytes,
    /// Sessions.
    Sessions,
    /// The connections of NATS clients.
    Connections,
    /// The bytes of subscriptions and claims.
    Memberships,
    /// Claims, including those that only wait for the end of their TTL.
    Claims,
    /// The assured messages that await their outcomes.
    AssuredMessages,
    /// The kept messages that were published on this node.
    KeptMessages,
    /// Their bytes.
    KeptBytes,
    /// The streams that are being written, or wait for their readers.
    Streams,
    /// The writers that have the name of a stream, or wait for it.
    StreamNames,
    /// The streams that clients follow or search for.
    Reads,
    /// The streams of other nodes that clients follow.
    RemoteReads,
    /// Workers.
    Workers,
    /// The bytes of the jobs that wait for their receipts.
    Submissions,
    /// The unfinished jobs in the node's store.
    Jobs,
    /// The bytes of the unfinished jobs in the node's store.
    JobBytes,
    /// The serial keys that have unfinished jobs.
    SerialKeys,
    /// The HTTP requests that watch or wait.
    LongRequests,
    /// The inboxes of MCP agents.
    Inboxes,
}

impl Resource {
    /// All resources.
    pub const ALL: &[Self] = <Self as VariantArray>::VARIANTS;

    /// Returns the name that metrics use.
    pub const fn name(self) -> &'static str {
        <Self as VariantNames>::VARIANTS[self as usize]
    }

    /// Adds the words for a shortage: the things for which there was no room, and what an operator can do.
    pub const fn explained(self, things: &'static str, remedy: &'static str) -> ExplainedResource {
        ExplainedResource {
            resource: self,
            things,
            remedy,
        }
    }
}

/// A resource, with the words in which its feature explains a [shortage](super::Shortage).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ExplainedResource {
    pub(super) resource: Resource,
    pub(super) things: &'static str,
    pub(super) remedy: &'static str,
}

impl From<Resource> for ExplainedResource {
    fn from(resource: Resource) -> Self {
        resource.explained(resource.name(), "move clients to other nodes")
    }
}
