//! The fields of the event that starts a claimant.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tidings::ResumeKey;
use tidings::claims::ClaimOptions;

use crate::plan::resuming::Move;

/// An agent that claims a topic, once or repeatedly. It starts again whenever its host does, unless it has moves. All
/// claimants of a topic must have the same `ttl_ms` and `min_nodes`.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ClaimantPlan {
    /// The host of its node.
    pub host: usize,
    /// The topic. Default `leader`.
    pub topic: String,
    /// The TTL, in milliseconds. Default 1,000.
    pub ttl_ms: u64,
    /// The option of that name. Default 0, which needs a majority of the voters.
    pub min_nodes: usize,
    /// Whether it waits as a standby. Default true.
    pub waits: bool,
    /// Whether it acts like the client of a gateway, which renews its claim, and outlives its node.
    pub is_remote: bool,
    /// The number of its claims, one after the other. Default 1.
    pub times: u32,
    /// The time between two claims, in milliseconds.
    pub pause_ms: u64,
    /// The time for which it holds each claim, in milliseconds. By default it holds on.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hold_ms: Option<u64>,
    /// Its next step after that time.
    pub then: AfterHold,
    /// The time that it takes to stop its work after a loss, in milliseconds.
    pub stop_ms: u64,
    /// Its moves, if it resumes its claims. It must then be remote, and have a TTL of at most 20 s.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub moves: Vec<Move>,
}

/// The way in which a holder gives its claim up.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum AfterHold {
    /// It releases the claim.
    Release,
    /// It does nothing for three TTLs. Only a remote claimant can freeze without its node.
    Freeze,
    /// Its node ends the claim, and the holder does not hear of that.
    Disconnect,
}

impl Default for ClaimantPlan {
    fn default() -> Self {
        Self {
            host: 0,
            topic: "leader".into(),
            ttl_ms: 1_000,
            min_nodes: 0,
            waits: true,
            is_remote: false,
            times: 1,
            pause_ms: 0,
            hold_ms: None,
            then: AfterHold::Release,
            stop_ms: 0,
            moves: Vec::new(),
        }
    }
}

impl ClaimantPlan {
    /// Returns the TTL.
    pub fn ttl(&self) -> Duration {
        Duration::from_millis(self.ttl_ms)
    }

    /// Returns whether its claims need a majority of the voters.
    pub fn needs_majority(&self) -> bool {
        self.min_nodes != 1
    }

    /// Returns the options of its claims, or none if the fields are not valid.
    pub fn options(&self) -> Option<ClaimOptions> {
        let mut options = ClaimOptions::default();
        options.ttl = self.ttl().try_into().ok()?;
        options.min_nodes = self.min_nodes.try_into().ok()?;
        options.waits = self.waits;
        options.needs_renewal = self.is_remote;
        let is_valid = match self.moves.is_empty() {
            true => self.is_remote || self.then != AfterHold::Freeze,
            false => self.is_remote && self.ttl() <= ResumeKey::OUTAGE_MAX,
        };
        is_valid.then_some(options)
    }
}
