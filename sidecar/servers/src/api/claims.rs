//! The notices that a claimant gets.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidings::claims::{ClaimError, ClaimWait, Claimant};

/// A change of a claim.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "event", rename_all = "lowercase")]
#[non_exhaustive]
pub enum ClaimNotice {
    /// The claimant holds the claim, and gets the topic's messages from now on.
    Held {
        /// The fencing number.
        fence: u64,
    },
    /// The claimant has not got the claim, and no longer waits for it.
    Refused(ClaimEnd),
    /// The holder has lost the claim. It should stop its work, and then release the claim.
    Lost(ClaimEnd),
    /// The node has held a NATS client back, and has renewed all its claims in its place.
    #[schemars(skip)]
    Extended {
        /// The milliseconds to add to the time for which the claims are safe.
        ms: u64,
    },
    /// A NATS client that has asked for explanations waits for something other than a holder.
    #[schemars(skip)]
    Waiting {
        /// The reason, and its end.
        #[serde(flatten)]
        wait: ClaimWait,
        /// The same in words.
        reason: String,
    },
}

/// Why a claim has ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct ClaimEnd {
    /// The kind of reason, as one word that programs can rely on.
    pub code: String,
    /// The reason in words.
    pub error: String,
    /// The claimant that has the claim instead, if that is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub holder: Option<Claimant>,
}

impl ClaimEnd {
    pub(crate) fn new(error: &ClaimError) -> Self {
        Self {
            code: error.code().into(),
            error: error.to_string(),
            holder: error.holder().cloned(),
        }
    }
}

impl ClaimNotice {
    /// The subject of a notice in the NATS protocol. No claimed topic has it.
    pub const SUBJECT: &str = "$TIDINGS.claim";

    pub(crate) fn of_end(error: &ClaimError, was_held: bool) -> Self {
        let end = ClaimEnd::new(error);
        if was_held {
            Self::Lost(end)
        } else {
            Self::Refused(end)
        }
    }

    pub(crate) fn invalid(error: String) -> Self {
        Self::Refused(ClaimEnd {
            code: "invalid".into(),
            error,
            holder: None,
        })
    }
}
