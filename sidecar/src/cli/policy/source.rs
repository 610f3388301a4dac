//! Reads a policy as people write it.

use std::path::Path;

use anyhow::{anyhow, bail, ensure};
use serde::{Deserialize, Serialize, Serializer};
use serde_json::{Map, Value as Json};
use tidings::policy::{SchemaRule, SignedPolicy};
use tidings_servers::auth::{Policy, TokenKeysConfig};

use crate::settings::file;
use crate::settings::pasted::explained;

/// The keys that a policy has, but a settings file does not.
#[derive(Default, Deserialize)]
#[serde(default)]
struct PolicyKeys {
    node_roles: Vec<String>,
    schemas: Vec<SchemaRule>,
}

/// Everything that is signed.
#[derive(Serialize)]
pub(super) struct Source {
    #[serde(flatten, serialize_with = "serialize_rules")]
    pub(super) policy: Policy,
    #[serde(flatten)]
    pub(super) keys: TokenKeysConfig,
}

fn serialize_rules<S: Serializer>(policy: &Policy, to: S) -> Result<S::Ok, S::Error> {
    policy.to_signed().serialize(to)
}

impl Source {
    /// Whether it has no rules. It has no token keys then, because they need an identity.
    pub(super) fn is_empty(&self) -> bool {
        self.policy == Policy::default()
    }
}

/// Returns a policy that every node can apply, and the text to sign.
pub(super) fn read(path: &Path) -> anyhow::Result<(Source, String)> {
    let source = path.display();
    let mut values = file::read_toml(path)?;
    let mut keys = values.as_object().into_iter().flat_map(Map::keys);
    if let Some(key) = keys.find(|key| !KEYS.contains(&key.as_str())) {
        bail!(
            "in {source}: {key}: unknown key; a policy has {}",
            KEYS.join(", ")
        );
    }
    let rules = values.get_mut("schemas").and_then(Json::as_array_mut);
    for rule in rules.into_iter().flatten() {
        inline_schema(rule, path)?;
    }
    let access = file::read_identities(path, &values)?;
    let keys = file::read_token_keys(path, &mut values, &access)?;
    ensure!(
        keys.token_keys.is_empty() || !access.identities.is_empty(),
        "in {source}: a policy with token_keys needs an identity, for example for your backend"
    );
    let PolicyKeys {
        node_roles,
        schemas,
    } = file::convert(path, &values)?;
    let of_rates = access.rates.iter().filter_map(|rule| rule.role.as_ref());
    if let Some(role) = of_rates
        .chain(&node_roles)
        .find(|role| !access.roles.contains_key(*role))
    {
        let problem = explained(format!("there is no [roles.{role}]"));
        bail!("in {source}: {problem}");
    }
    for rule in &schemas {
        let topic = &rule.topic;
        if let Err(problem) = rule.check() {
            bail!("in {source}: the schema of {topic} cannot be used: {problem}");
        }
    }
    let policy = Policy {
        node_roles: node_roles.into_iter().collect(),
        access,
        schemas,
    };
    let rules = Source { policy, keys };
    let text = serde_json::to_string(&rules)?;
    let (bytes, max) = (text.len(), SignedPolicy::TEXT_BYTES_MAX);
    ensure!(
        bytes <= max,
        "in {source}: the policy has {bytes} bytes, the limit is {max}"
    );
    Ok((rules, text))
}

/// Replaces the `file` of a rule by its content, and a table by its JSON. Drops white space, which
/// would count towards the limit.
fn inline_schema(rule: &mut Json, policy: &Path) -> anyhow::Result<()> {
    let Some(rule) = rule.as_object_mut() else {
        return Ok(());
    };
    if !rule.contains_key("schema")
        && let Some(Json::String(name)) = rule.remove("file")
    {
        let path = policy.with_file_name("").join(name);
        let schema: Json = serde_json::from_str(&file::read_text(&path)?)
            .map_err(|error| anyhow!("{} is not JSON: {error}", path.display()))?;
        rule.insert("schema".into(), schema);
    }
    if let Some(schema) = rule.get_mut("schema") {
        let parsed = schema
            .as_str()
            .map_or(Ok(schema.clone()), serde_json::from_str);
        if let Ok(parsed) = parsed {
            *schema = parsed.to_string().into();
        }
    }
    Ok(())
}

const KEYS: [&str; 6] = [
    "identities",
    "roles",
    "node_roles",
    "rates",
    "schemas",
    "token_keys",
];
