use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use tidings::policy::SchemaRule;

use super::config::IdentitiesConfig;

/// The rules of a cluster. The text of a signed policy is this as JSON.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Policy {
    /// The roles that the settings of a node may give to identities of their own.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub node_roles: BTreeSet<String>,
    /// Identities, roles and rates, in the form that they have in settings.
    #[serde(flatten)]
    pub access: IdentitiesConfig,
    /// The schemas of topics.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub schemas: Vec<SchemaRule>,
}
