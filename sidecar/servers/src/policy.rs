//! Applies the identities, roles and rates of the cluster's policy to a sidecar, and shows a policy.
//!
//! The library spreads the policy and applies its schemas.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidings::Node;
use tidings::identity::Document;
use tidings::policy::SignedPolicy;
use tokio::task::spawn_blocking;
use tracing::{error, info, warn};

use crate::auth::{Identities, Policy, TokenKeyConfig, TokenKeysConfig};

/// Whether a node needs the cluster's policy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum PolicyNeed {
    /// Without a policy, the node's own settings decide alone.
    Optional,
    /// Without a policy, the node refuses clients and is not ready.
    Required,
}

/// A policy for people to read.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Policy")]
#[non_exhaustive]
pub struct ShownPolicy {
    /// The cluster.
    pub cluster: String,
    /// The version, which is the time of signing in seconds since the Unix epoch.
    pub version: u64,
    /// The rules, under the keys of a policy file: `node_roles`, `identities`, `roles`, `rates` and
    /// `schemas`. Each password or token hash is replaced by `hidden`.
    #[schemars(with = "serde_json::Map<String, serde_json::Value>")]
    pub rules: Policy,
    /// The keys for signed tokens. Each secret is replaced by `hidden`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(with = "Vec<serde_json::Map<String, serde_json::Value>>")]
    pub token_keys: Vec<TokenKeyConfig>,
}

impl ShownPolicy {
    /// Reads a signed policy.
    ///
    /// # Errors
    /// When it has rules that this version does not know.
    pub fn of(signed: &SignedPolicy) -> serde_json::Result<Self> {
        let mut rules = Policy::from_signed(signed.text())?;
        for identity in &mut rules.access.identities {
            for secret in identity.password.iter_mut().chain(&mut identity.token) {
                "hidden".clone_into(secret);
            }
        }
        Ok(Self {
            cluster: signed.cluster().to_string(),
            version: signed.version(),
            rules,
            token_keys: TokenKeysConfig::of_policy(signed.text())?
                .without_secrets()
                .token_keys,
        })
    }
}

/// Applies the policy of the node's first peer, and from then on each newer one.
pub(crate) async fn follow(node: &Node, identities: &Identities, need: PolicyNeed) {
    let recovery = node.policy_recovery();
    if need == PolicyNeed::Required || recovery.is_some() {
        identities.require_policy();
    }
    let has_peer = node.learn_policy().await;
    if let Some(policies) = node.policies().cloned() {
        let mut watch = policies.watch();
        match policies.newest() {
            _ if recovery.is_some() => {}
            Some(policy) => apply(identities, &policy),
            None if has_peer || need == PolicyNeed::Required => {}
            None => info!(
                "no peer has answered yet, so this node cannot know whether its cluster has a policy; its own \
                 settings decide until then, unless they say policy = \"required\""
            ),
        }
        let identities = identities.clone();
        node.spawn(async move {
            match recovery {
                Some(recovery) => recovery.await,
                None => watch.changed().await,
            }
            loop {
                if let (identities, Some(policy)) = (identities.clone(), policies.newest()) {
                    // Ending many subscriptions takes time. It fails only when the process ends.
                    let _ = spawn_blocking(move || apply(&identities, &policy)).await;
                }
                watch.changed().await;
            }
        });
    }
    if identities.lacks_policy() {
        warn!(
            "this node refuses clients until it has the policy of its cluster, from a peer or in its tls_dir"
        );
    }
    follow_rules(node, identities.clone());
}

/// Applies the rates and logs the warnings about roles, now and after each change.
fn follow_rules(node: &Node, identities: Identities) {
    let mut rates = identities.watch_rates();
    let limited = node.clone();
    let apply = move |rates| {
        limited.limit_rates(rates);
        // One line, because the log suppresses repeated ones.
        let warnings = identities.warnings().join(". ");
        if !warnings.is_empty() {
            warn!("{warnings}");
        }
    };
    let present = rates.borrow_and_update().clone();
    apply(present);
    node.spawn(async move {
        while rates.changed().await.is_ok() {
            let changed = rates.borrow_and_update().clone();
            apply(changed);
        }
    });
}

/// Applies a policy. If that fails, the former one stays. Without one, nobody may connect.
fn apply(identities: &Identities, signed: &SignedPolicy) {
    let version = signed.version();
    match apply_text(identities, signed.text()) {
        Ok(()) => info!(version, "clients are served by the cluster's policy"),
        Err(error) => {
            error!(version, %error, "cannot apply the identities of the policy; upgrade this node");
            identities.require_policy();
        }
    }
    identities.set_policy_version(version);
}

fn apply_text(identities: &Identities, text: &str) -> anyhow::Result<()> {
    let policy = Policy::from_signed(text)?;
    let keys = TokenKeysConfig::of_policy(text)?.parse(&policy.access)?;
    Ok(identities.apply_policy(policy, keys)?)
}
