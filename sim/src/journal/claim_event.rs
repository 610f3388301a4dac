use serde::{Deserialize, Serialize};

use crate::plan::claimant::ClaimantPlan;

/// An event in the life of one claim.
#[derive(Debug, Clone, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ClaimEvent {
    /// The claimant has joined the line.
    Entered(ClaimantPlan),
    /// The claimant is awake, and its claim has not ended.
    Renewed,
    /// The claimant has become the holder, with this fencing number.
    Held(u64),
    /// The holder has stopped renewing and answering, but has not heard of any loss.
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
