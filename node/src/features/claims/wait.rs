use derive_more::Display;
use serde::{Deserialize, Serialize};

use crate::features::quorum::listing::GIVE_UP;

/// Why a standby does not get a claim that no live node holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
#[cfg_attr(feature = "schemars", derive(schemars::JsonSchema))]
pub struct ClaimWait {
    /// The reason.
    pub code: WaitCode,
    /// When the wait ends, if that is known: in milliseconds since the Unix epoch, by the clock of the standby's node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub until_ms: Option<u64>,
}

/// The reason for a wait. It displays as a sentence for people.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Display)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
#[cfg_attr(feature = "schemars", derive(schemars::JsonSchema), schemars(inline))]
pub enum WaitCode {
    /// The standby's node has just started, and is looking for its peers.
    #[display("the standby's node has just started, and is looking for its peers")]
    Starting,
    /// A claimant's node is down, and that claimant may hold the claim until its TTL has passed.
    #[display("a claimant's node is down, and its TTL has not passed")]
    HolderDown,
    /// The standby's node does not reach a majority of the cluster's voters.
    #[display("the standby's node reaches no majority of the voters; {GIVE_UP}")]
    NoMajority,
    /// Fewer than `min_nodes` nodes answer.
    #[display("fewer than min_nodes nodes answer")]
    TooFewNodes,
    /// Too few nodes have run for long enough to count towards `min_nodes`. Only the claimants of older nodes wait for that.
    #[display("a node counts towards min_nodes only once it has run for the TTL and 5 s")]
    NewNodes,
    /// A live node has not answered.
    #[display("a live node has not answered")]
    SilentNode,
    /// There is a claimant on a node that the standby's node cannot reach.
    #[display("there is a claimant on a node that the standby's node cannot reach")]
    UnreachableRival,
    /// A reason that only a later release knows.
    #[serde(other)]
    #[display("this release does not know the reason")]
    Other,
}

impl ClaimWait {
    /// Returns the reason in words, with the time that is left at this time since the Unix epoch.
    pub fn describe(&self, now_ms: u64) -> String {
        match self.until_ms {
            Some(until) => {
                let seconds = until.saturating_sub(now_ms).div_ceil(1_000);
                format!("{}; {seconds} s are left", self.code)
            }
            None => self.code.to_string(),
        }
    }

    /// Whether both describe the same wait. The end time may vary a little, because it is derived from two clocks.
    pub(super) fn is_like(&self, other: &Self) -> bool {
        let [one, two] = [self, other].map(|wait| wait.until_ms.unwrap_or(0));
        self.code == other.code && one.abs_diff(two) < 1_000
    }
}
