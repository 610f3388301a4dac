use tidings_bounds::{Count, Time};

use super::reason::ClaimReason;
use crate::features::resume_key::Mark;

/// The time for which a silent holder keeps its claim: 1 s to an hour.
pub type ClaimTtl = Time<1_000, 3_600_000>;

/// How a session claims a topic. All claimants of a topic should use the same `ttl` and `min_nodes`.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClaimOptions {
    /// How long the holder may be frozen before it loses the claim. Default 5 s. A successor also waits
    /// this long after the holder's node has gone down, so choose little more than the longest pause
    /// that the holder should survive.
    pub ttl: ClaimTtl,
    /// Default 0: the claim needs a majority of the cluster's [voters](crate::Node::voters), so it has one holder even
    /// in a partition. Choose 1 if two holders are better than none, because each side may then have one. A greater
    /// number needs the majority, and also so many live nodes.
    pub min_nodes: Count<0, 1_024>,
    /// Whether to wait as a standby if the claim is taken. Default true.
    pub waits: bool,
    /// Whether the session has to [renew](crate::Session::renew_claims) the claim within each `ttl`.
    /// Default false: the node renews it for as long as this process runs. A gateway sets this if its
    /// client has chosen a `ttl`.
    pub needs_renewal: bool,
    /// The [tag](crate::SubscribeOptions::tag) of the holder's subscription.
    pub tag: u64,
    /// The fencing number of a claim that an earlier session with the same [resume key](crate::Session::set_resume_key)
    /// has held. The session gets that claim with that number, or [`Expired`](crate::claims::ClaimError::Expired).
    pub resumes: Option<u64>,
    /// Why the session wants the claim. Lists show it, and so do the errors of other claimants.
    pub reason: Option<ClaimReason>,
    pub(crate) mark: Option<Mark>,
    /// Whether the session works on a job, which a draining node lets finish.
    pub(crate) is_for_job: bool,
}

impl Default for ClaimOptions {
    fn default() -> Self {
        Self {
            ttl: Time::of_ms::<5_000>(),
            min_nodes: Count::MIN,
            waits: true,
            needs_renewal: false,
            tag: 0,
            resumes: None,
            reason: None,
            mark: None,
            is_for_job: false,
        }
    }
}
