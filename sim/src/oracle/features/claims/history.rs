//! Everything that has happened to one claim, and what its claimant may conclude from that.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use crate::journal::GroundTruth;
use crate::journal::absences::Run;
use crate::plan::claimant::ClaimantPlan;

#[derive(Debug)]
pub(super) struct History {
    pub(super) number: u64,
    pub(super) plan: ClaimantPlan,
    pub(super) run: Run,
    pub(super) entered: Duration,
    pub(super) renewed: Duration,
    pub(super) held: Option<Duration>,
    pub(super) fence: Option<u64>,
    /// Whether the claimant has fallen silent, or was told of a loss.
    pub(super) has_stopped: bool,
    /// When it was released, or its claimant crashed with the node.
    pub(super) released: Option<Duration>,
    /// The standbys that its node must have known when it entered.
    pub(super) behind: Vec<u64>,
    /// The nodes that must know its fencing number.
    pub(super) known_by: BTreeSet<Run>,
    /// Set if it continues a claim of an earlier session. It has that claim's fencing number from the start.
    pub(super) resumes: Option<Resumption>,
    /// Whether the claimant no longer relies on it, although nodes may keep its ticket.
    pub(super) is_given_up: bool,
    /// The time by which all nodes had replaced its ticket with the ticket of a resumption.
    pub(super) replaced: Option<Duration>,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Resumption {
    pub(super) earlier: u64,
    pub(super) has_key: bool,
}

impl History {
    pub(super) fn new(number: u64, plan: &ClaimantPlan, truth: &GroundTruth) -> Self {
        let run = truth.run(plan.host).expect("claims begin on running nodes");
        Self {
            number,
            plan: plan.clone(),
            run,
            entered: truth.at,
            renewed: truth.at,
            held: None,
            fence: None,
            has_stopped: false,
            released: None,
            behind: Vec::new(),
            known_by: BTreeSet::new(),
            resumes: None,
            is_given_up: false,
            replaced: None,
        }
    }

    /// Returns the earliest time at which the claim may expire.
    pub(super) fn safe_until(&self) -> Duration {
        self.renewed + self.plan.ttl() - self.renewal_error()
    }

    /// Returns the latest time at which its node may have had the claim, as far as is known now.
    pub(super) fn kept_until(&self) -> Duration {
        // A node renews a resumption when it replaces the earlier ticket, and again when it grants the claim.
        let ttls = if self.is_unfinished_resumption() {
            3
        } else {
            1
        };
        let expiry = self.renewed + ttls * self.plan.ttl() + self.renewal_error();
        self.released
            .into_iter()
            .chain(self.replaced)
            .fold(expiry, Duration::min)
    }

    pub(super) fn is_unfinished_resumption(&self) -> bool {
        self.resumes.is_some() && self.held.is_none()
    }

    /// A node renews the claims of its own process five times in each TTL, at moments that nobody sees.
    fn renewal_error(&self) -> Duration {
        self.plan.ttl() / 4 * u32::from(!self.plan.is_remote)
    }

    /// Returns whether the claimant may be doing the holder's work.
    pub(super) fn believes(&self, now: Duration) -> bool {
        self.held.is_some()
            && self.released.is_none()
            && !self.is_given_up
            && now < self.safe_until()
    }

    pub(super) fn has_node(&self, truth: &GroundTruth) -> bool {
        truth.run(self.plan.host) == Some(self.run)
    }

    pub(super) fn is_holder(&self, truth: &GroundTruth) -> bool {
        self.held.is_some() && self.is_active(truth)
    }

    pub(super) fn is_standby(&self, truth: &GroundTruth) -> bool {
        self.held.is_none() && self.is_active(truth)
    }

    fn is_active(&self, truth: &GroundTruth) -> bool {
        self.released.is_none()
            && !self.has_stopped
            && truth.at < self.safe_until()
            && self.has_node(truth)
    }
}

impl fmt::Display for History {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "claim {} of {} on host {}",
            self.number, self.plan.topic, self.plan.host
        )
    }
}
