//! The cluster's policy: rules that the authority has signed for all nodes.
//!
//! The transport spreads it and the data directory stores it, both like revocation lists. Its text is
//! a JSON object. The library applies the rates and schemas in it. It never reads the identities and
//! roles, because gateways authenticate.

use serde::{Deserialize, Serialize};
use tidings_identity::Policies;
use tokio::time::timeout_at;
use tracing::{error, info};

use super::Node;
use crate::features::rates::{RateRule, RuleSource};
use crate::features::schemas::SchemaRule;
use crate::session::Sessions;

/// The rules of a policy that every node applies, also one that is embedded in a program.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct PolicyRules {
    /// Publish rates, in addition to [those of the node](Node::limit_rates).
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub rates: Vec<RateRule>,
    /// Schemas, in addition to those in [descriptions](Node::describe_topic).
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub schemas: Vec<SchemaRule>,
}

impl Node {
    /// The policies that the node knows; none for a node on its own.
    ///
    /// A policy that [`learn`](Policies::learn) adds here is applied, sent to all other nodes and
    /// stored in the data directory.
    pub fn policies(&self) -> Option<&Policies> {
        Some(self.sessions().transport.as_ref()?.policies())
    }

    /// Waits until the node has applied the policy of its first peer, if that has one. Call it before
    /// the first message. Returns false if no peer has answered within the node's first second.
    /// Without seeds it returns true at once.
    pub async fn learn_policy(&self) -> bool {
        let sessions = self.sessions();
        let Some(until) = sessions.joins_until else {
            return true;
        };
        // A peer sends its policy before its first gossip.
        let mut views = sessions.membership.views();
        let has_peer = timeout_at(until, views.wait_for(|view| view.has_live_peer()))
            .await
            .is_ok();
        sessions.apply_policy();
        has_peer
    }

    /// If the node has started with a damaged policy, returns a future that ends once it has the
    /// newest one again. Until then, [`policies`](Self::policies) may have an older and weaker one.
    pub fn policy_recovery(&self) -> Option<impl Future<Output = ()> + Send + use<>> {
        let has_policy = self.sessions().has_policy.clone();
        (!has_policy.is_cancelled()).then(|| has_policy.cancelled_owned())
    }

    /// Whether the node refuses to publish, because no peer has replaced its damaged policy or
    /// schemas yet.
    pub fn lacks_rules(&self) -> bool {
        self.sessions().features.schemas.is_incomplete()
    }

    /// Replaces the node's own publish rates. Those of the policy apply as well.
    pub fn limit_rates(&self, rules: Vec<RateRule>) {
        self.sessions()
            .features
            .rates
            .replace(RuleSource::Node, rules);
    }
}

impl Sessions {
    pub(crate) async fn follow_policy(&self, policies: Policies) {
        let mut watch = policies.watch();
        loop {
            self.apply_policy();
            watch.changed().await;
        }
    }

    /// Applies the newest policy. Rules stay in force until a readable policy replaces them.
    pub(crate) fn apply_policy(&self) {
        let mut applied = self.applied_policy.lock();
        let newest = self
            .transport
            .as_ref()
            .and_then(|transport| transport.policies().newest());
        let Some(policy) = newest.filter(|newest| applied.as_ref() != Some(newest)) else {
            return;
        };
        let version = policy.version();
        match serde_json::from_str::<PolicyRules>(policy.text()) {
            Ok(rules) => {
                self.features.rates.replace(RuleSource::Policy, rules.rates);
                self.features.schemas.set_rules(rules.schemas);
                info!(version, "the cluster's policy applies");
            }
            Err(error) => {
                error!(version, %error, "cannot read the cluster's policy; upgrade this node")
            }
        }
        *applied = Some(policy);
    }
}
