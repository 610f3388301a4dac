use serde::{Deserialize, Serialize};

use crate::plan::claimant::ClaimantPlan;

/// An event in the life of one claim.
#[derive(Debug, Clone, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ClaimEvent {
    /// The claimant has joined the line.
    Entered(ClaimantPlan),
    /// The claimant has asked a node to resume a claim. Each of its sessions has a claim with a number of its own.
    Resuming {
        /// The claimant, with the host of its new session.
        plan: ClaimantPlan,
        /// The claim that it has held last.
        earlier: u64,
        /// Whether it has the key with which it got that claim.
        has_key: bool,
    },
    /// The claimant is awake, and its claim has not ended.
    Renewed,
    /// The claimant has become the holder, with this fencing number.
    Held(u64),
    /// The claimant has stopped renewing and answering, or has left its session. It has not heard of any loss.
    FellSilent,
    /// The claimant was told that it does not get the claim, or has lost it.
    Lost {
        /// The error's code.
        code: String,
        /// The fencing number of the holder that the error names.
        rival: Option<u64>,
    },
    /// The claimant has stopped its work, and has released the claim.
    Released,
}
