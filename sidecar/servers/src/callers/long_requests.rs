use tidings::Node;
use tidings::access::Access;
use tidings::gateway::{Capacity, Charge};
use tidings::monitoring::{ExplainedResource, Resource};

/// Slots for HTTP requests that last long, because they watch or wait. They may use half of the
/// connections, so that connections stay free for other requests. Another quarter is the reserve for
/// identities that hold few slots. A further long request is refused, as is one beyond
/// [`PER_USER_MAX`] of a user with a signed token.
#[derive(Debug, Clone)]
pub(crate) struct LongRequestSlots {
    node: Node,
    capacity: Capacity,
}

/// A slot, which is free again when it is dropped.
pub(crate) type LongRequestSlot = Charge;

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "too many requests are watching or waiting: they may use only half of the HTTP connections (http_connections_max), and a user with a signed token only {PER_USER_MAX}"
)]
pub(crate) struct TooManyLongRequests;

const PER_USER_MAX: usize = 32;

impl LongRequestSlots {
    /// Allows long requests on a part of this number of connections.
    pub(crate) fn among(node: &Node, connections: usize) -> Self {
        Self {
            node: node.clone(),
            capacity: Capacity::with_reserve(connections / 2, connections / 4),
        }
    }

    /// Takes a slot for the identity that has this access.
    pub(crate) fn acquire(&self, access: &Access) -> Result<LongRequestSlot, TooManyLongRequests> {
        let capacity = self
            .capacity
            .for_account(access.user().map_or(usize::MAX, |_| PER_USER_MAX));
        let charge = self.node.account(access).charge(LONG_REQUESTS, 1, capacity);
        charge.map_err(|_| TooManyLongRequests)
    }
}

const LONG_REQUESTS: ExplainedResource = Resource::LongRequests.explained(
    "further HTTP requests that watch or wait",
    "raise http_connections_max",
);
