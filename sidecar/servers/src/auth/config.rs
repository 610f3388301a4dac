use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Deserializer, Serialize};
use serde_with::skip_serializing_none;
use tidings::access::{Responses, Rules, SubscribeRule, Visibility};
use tidings::config::Count;
use tidings::policy::{Rate, RateRule, SchemaRule};
use tidings::{Pattern, Scope};

use super::{short_rules, tool_lists};

/// The identities that may connect to a node, and their
/// roles. Without identities, the node admits only its own user, root and the clients in `admit`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct IdentitiesConfig {
    /// The identities. If there is at least one, nobody else may connect.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub identities: Vec<IdentityConfig>,
    /// Named sets of permissions.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub roles: BTreeMap<String, RoleConfig>,
    /// Publish rates by topic and agent.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub rates: Vec<RateRule>,
}

/// An identity: a person, a program or a tenant, with exactly one way to authenticate.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct IdentityConfig {
    /// The identity's name, which is also the user name for its password.
    /// It is unique and has 1 to 128 bytes without control characters.
    pub name: String,
    /// The name of its role in `roles`.
    pub role: String,
    /// The hash of its password: argon2id from `tidings passwd`,
    /// or bcrypt as in settings of the NATS server.
    pub password: Option<String>,
    /// The hash of its token, from `tidings passwd --token`. The token of one
    /// identity may have a bcrypt hash, as in settings of the NATS server.
    pub token: Option<String>,
    /// Its public key as a NATS user (`U…`).
    pub nkey: Option<String>,
    /// Whether clients without credentials get this identity. Only one identity may be anonymous.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub anonymous: bool,
}

/// The permissions of all identities with this role. An omitted key grants nothing.
#[skip_serializing_none]
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RoleConfig {
    /// The scope of these identities. Default: the scope of the gateway (`gateway.scope`).
    pub scope: Option<Scope>,
    /// The topics on which they may publish. Default none, except that `work = [">"]` without `publish` and
    /// `subscribe` allows a configured identity all topics.
    #[serde(deserialize_with = "tool_lists::deserialize_publish")]
    pub publish: Option<Rules<Pattern>>,
    /// The topics to which they may subscribe. Add `_INBOX.>` if they send requests. Default as for `publish`.
    #[serde(deserialize_with = "short_rules::deserialize_some")]
    pub subscribe: Option<Rules<SubscribeRule>>,
    /// The topics whose jobs and mail they may take and answer, and that they may claim. Default none.
    #[serde(deserialize_with = "short_rules::deserialize_some")]
    pub work: Option<Rules<Pattern>>,
    /// Whether they may answer requests on any reply topic. Default no.
    /// `true` or an empty table allows one answer within two minutes.
    #[serde(deserialize_with = "deserialize_responses")]
    pub allow_responses: Option<Responses>,
    /// The visible part of the cluster: `nothing`, `scope` (the nodes, and the topics and
    /// members of their own scope) or `everything` (all scopes, and metrics). Default `nothing`, or `scope` if
    /// `publish` allows the request `$TIDINGS.members.…`.
    pub view: Option<Visibility>,
    /// Whether they may drain the node, from its own machine, and force the release of a claim. Default no.
    pub operate: Option<bool>,
    /// Whether they may declare and clear the history of topics on which they may publish. Users with
    /// signed tokens never may. Default no.
    pub history: Option<bool>,
    /// Whether they may describe topics on which they may publish. A description's JSON Schema binds all
    /// publishers. Default no.
    pub describe: Option<bool>,
    /// Whether they may read the answers to other identities, if `subscribe` allows `_INBOX.>`. Default no.
    pub audit: Option<bool>,
    /// The maximum number of sessions of each identity: its clients, and
    /// publishing over HTTP. Default: as many as the node has room for.
    pub sessions_max: Option<Count<1, 100_000_000>>,
    /// The maximum number of subscriptions in a session. Default: the value in the node's `limits`.
    pub subscriptions_max: Option<Count<0, 100_000_000>>,
    /// The largest payload, in bytes. Default: the value in the node's `limits`.
    pub payload_bytes_max: Option<Count<0, { 64 << 20 }>>,
    /// The rate at which each identity may publish on a node. Default unlimited.
    pub publish_rate: Option<Rate>,
    /// The topics that an omitted `work` grants to configured identities, in a policy of an earlier release.
    #[serde(skip)]
    #[doc(hidden)]
    pub implied_work: Option<Rules<Pattern>>,
}

impl IdentitiesConfig {
    /// Returns all publish rates, including those of the roles.
    pub(super) fn rate_rules(&self) -> impl Iterator<Item = RateRule> {
        let of_roles = self.roles.iter().filter_map(|(name, role)| {
            let mut rule = RateRule::new(role.publish_rate?);
            rule.role = Some(name.clone());
            Some(rule)
        });
        self.rates.iter().cloned().chain(of_roles)
    }
}

fn deserialize_responses<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<Responses>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged, expecting = "not true, false or a table of max and expires")]
    enum SwitchOrTable {
        Switch(bool),
        Responses(Responses),
    }
    Ok(match SwitchOrTable::deserialize(deserializer)? {
        SwitchOrTable::Switch(on) => on.then(Responses::default),
        SwitchOrTable::Responses(responses) => Some(responses),
    })
}

/// The rules of a cluster. The text of a signed policy is [this struct as JSON](Self::to_signed).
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
