//! What only peers of release 0.6 need. The next release deletes this file, and the code that uses it.

use tidings_identity::{Incarnation, NodeId};

/// How long a node has run. Only such a peer reads it in the answer about a claim.
pub(crate) type UptimeMs = u64;

/// A run that such a peer has a channel to. Nothing reads this.
pub(crate) type KnownRun = (NodeId, Incarnation);
