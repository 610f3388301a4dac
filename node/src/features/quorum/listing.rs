//! The voters as an operator sees them.

use serde::{Deserialize, Serialize};
use tidings_identity::NodeId;

/// The nodes whose majority claims and serial jobs need, as one node sees them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
#[cfg_attr(feature = "schemars", derive(schemars::JsonSchema))]
pub struct Voters {
    /// The voters, the oldest first. The list is empty until the node has found its cluster.
    pub voters: Vec<VoterInfo>,
    /// Whether the node reaches a majority of them, and that majority confirms its work.
    pub has_majority: bool,
}

/// A node that votes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
#[cfg_attr(feature = "schemars", derive(schemars::JsonSchema))]
pub struct VoterInfo {
    /// Its name.
    pub node: NodeId,
    /// Whether it cannot be reached, or has lost its data since it became a voter.
    pub is_missing: bool,
}

impl Voters {
    /// Returns a sentence that says why claims and serial jobs wait on this node, or none if it has a majority.
    pub fn problem(&self) -> Option<String> {
        let missing = self.voters.iter().filter(|voter| voter.is_missing);
        let missing: Vec<_> = missing.map(|voter| voter.node.as_str()).collect();
        let cause = match self.voters.len() {
            _ if self.has_majority => return None,
            0 => "this node has not found the voters of its cluster".to_owned(),
            _ if missing.is_empty() => {
                "too few voters answer, or can write to their disks".to_owned()
            }
            _ => format!("this node misses {}", missing.join(", ")),
        };
        Some(format!(
            "claims and serial jobs wait for a majority: {cause}; {GIVE_UP}"
        ))
    }
}

/// The advice that goes with every wait for a majority.
pub(crate) const GIVE_UP: &str = "bring the missing nodes back, or run `tidings voters --give-up-missing` if they are lost for good";
