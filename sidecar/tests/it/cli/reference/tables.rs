//! Collects all settings: their keys and defaults from the types, their texts from the sources.

use std::collections::HashMap;
use std::fs;

use serde_json::Value;
use tidings_servers::Config;

use super::doc_comments::{self, Item, Member};
use super::in_repository;

/// The table of a settings file, and the file and name of a struct with its keys.
const SOURCES: &[(&str, &str, &str)] = &[
    ("", "node/src/node/config.rs", "Config"),
    ("", "sidecar/servers/src/config.rs", "Config"),
    ("", "sidecar/servers/src/http/config.rs", "HttpConfig"),
    (
        "[gateway]",
        "sidecar/servers/src/gateway/config.rs",
        "GatewayConfig",
    ),
    (
        "[gateway.tls]",
        "sidecar/servers/src/gateway/config.rs",
        "TlsConfig",
    ),
    (
        "[gateway.mailbox]",
        "node/src/core/mailbox/config.rs",
        MAILBOX,
    ),
    ("[mcp]", "sidecar/servers/src/mcp/config.rs", "McpConfig"),
    ("[mcp.mailbox]", "node/src/core/mailbox/config.rs", MAILBOX),
    (
        "[metrics]",
        "sidecar/servers/src/http/config.rs",
        "MetricsConfig",
    ),
    (
        "[tracing]",
        "sidecar/servers/src/otlp/config.rs",
        "TracingConfig",
    ),
    ("[limits]", "node/src/core/limits.rs", "Limits"),
    ("[jobs]", "node/src/features/jobs/config.rs", "JobsConfig"),
    ("[gossip]", "membership/src/config.rs", "Config"),
    ("[links]", "transport/src/config.rs", "Config"),
    ("[[identities]]", AUTH, "IdentityConfig"),
    (
        "[[token_keys]]",
        "sidecar/servers/src/auth/tokens/keys.rs",
        "TokenKeyConfig",
    ),
    ("[roles.agents]", AUTH, "RoleConfig"),
    ("[[rates]]", "node/src/features/rates.rs", "RateRule"),
];
const AUTH: &str = "sidecar/servers/src/auth/config.rs";
/// The file with the values of the setting `policy`.
const POLICY: &str = "sidecar/servers/src/policy.rs";
/// Several tables have this struct, each with defaults of its own.
const MAILBOX: &str = "MailboxConfig";

/// A value for each setting that has no default. An ellipsis stands for the rest of a secret.
const EXAMPLES: &str = r#"
name = "n1"
cluster = "prod"
advertise = "10.0.0.1:7946"
data_dir = "/var/lib/tidings"
tls_dir = "/etc/tidings/tls"
links.proxy = "http://proxy.example:3128"
gateway.unix = "/run/tidings/client.sock"
gateway.websocket = "0.0.0.0:8443"
gateway.tls.cert = "/etc/tidings/server.pem"
gateway.tls.key = "/etc/tidings/server-key.pem"
gateway.tls.ca = "/etc/tidings/clients-ca.pem"
tracing.endpoint = "http://127.0.0.1:4318"
tracing.service_name = "tidings"
identities.name = "planner"
identities.role = "agents"
identities.password = "$argon2id$…"
identities.token = "sha256:…"
identities.nkey = "U…"
identities.anonymous = true
token_keys.name = "web"
token_keys.roles = ["agents"]
token_keys.secret = "…"
token_keys.public_key = "MCowBQYDK2VwAyEAQGnlwUc4EWifV1Z1Zwq2Vlq1PLw57ut35DSf3Ee2qK4="
token_keys.jwks = "…"
token_keys.jwks_url = "https://login.example/…"
token_keys.algorithm = "EdDSA"
token_keys.audience = "tidings"
token_keys.issuer = "https://login.example/"
token_keys.role_claim = "realm_access.roles"
token_keys.default_role = "agents"
token_keys.user_prefix = "staff-"
token_keys.submit_jobs = true
roles.agents.scope = "research"
roles.agents.publish = { allow = ["kb.>"], deny = ["kb.admin.>"] }
roles.agents.subscribe = ["news.>", "tasks.> workers"]
roles.agents.work = ["render.>"]
roles.agents.operate = false
roles.agents.history = true
roles.agents.allow_responses = { max = 1, expires = "2m" }
roles.agents.view = "nothing"
roles.agents.describe = true
roles.agents.audit = true
roles.agents.sessions_max = 10
roles.agents.subscriptions_max = 100
roles.agents.payload_bytes_max = 65536
roles.agents.publish_rate = "100/s"
rates.topic = "kb.>"
rates.scope = "research"
rates.agent = "planner"
rates.role = "agents"
rates.publish_rate = "30/min, burst 5"
"#;

/// A table of a settings file.
pub(super) struct Table {
    /// As in the file. Empty for the keys before the first table.
    pub(super) header: &'static str,
    pub(super) text: String,
    /// Whether the table exists only if the user adds it.
    pub(super) is_example: bool,
    pub(super) settings: Vec<Setting>,
}

pub(super) struct Setting {
    pub(super) name: String,
    pub(super) text: String,
    pub(super) value: Shown,
}

pub(super) enum Shown {
    Default(Value),
    /// A value in TOML.
    Example(&'static str),
}

/// Returns the defaults in the form of a settings file. A setting without one is `null`.
pub(super) fn defaults() -> Value {
    serde_json::to_value(Config::default()).unwrap()
}

pub(super) fn tables() -> Vec<Table> {
    let defaults = defaults();
    let default_of = |key: &str| key.split('.').try_fold(&defaults, |at, part| at.get(part));
    let mut tables: Vec<Table> = Vec::new();
    let mut texts_of_tables = HashMap::new();
    for &(header, file, name) in SOURCES {
        let source = fs::read_to_string(in_repository(file)).unwrap();
        let item = doc_comments::find(&source, &format!("struct {name}"));
        let Item { summary, members } = item.unwrap_or_else(|| panic!("no {name} in {file}"));
        let table = header.trim_matches(['[', ']']);
        let mut settings = Vec::new();
        for field in members {
            let key = format!("{table}.{}", field.name);
            let key = key.trim_start_matches('.');
            let value = match default_of(key) {
                Some(Value::Object(_)) => {
                    texts_of_tables.insert(key.to_owned(), field.text);
                    continue;
                }
                None | Some(Value::Null) => Shown::Example(example_of(key)),
                Some(default) => Shown::Default(default.clone()),
            };
            let mut text = field.text.clone() + &choices(&source, &field);
            if name == MAILBOX {
                let sentences = text.split_inclusive(". ");
                text = sentences
                    .filter(|sentence| !sentence.starts_with("Default"))
                    .collect();
            }
            let (name, text) = (field.name, text.trim_end().to_owned());
            settings.push(Setting { name, text, value });
        }
        match tables.last_mut() {
            Some(last) if last.header == header => last.settings.extend(settings),
            _ => tables.push(Table {
                header,
                text: match name {
                    MAILBOX => texts_of_tables[table].clone(),
                    _ => summary,
                },
                is_example: !table.is_empty() && default_of(table).is_none(),
                settings,
            }),
        }
    }
    tables
}

fn example_of(key: &str) -> &'static str {
    let start = format!("{key} = ");
    let example = EXAMPLES.lines().find_map(|line| line.strip_prefix(&start));
    example.unwrap_or_else(|| panic!("{key} has no default: add it to EXAMPLES in {}", file!()))
}

/// Describes the values of a field, if its type is an enum of the same file or of [`POLICY`].
fn choices(source: &str, field: &Member) -> String {
    let sources = source.to_owned() + &fs::read_to_string(in_repository(POLICY)).unwrap();
    let item = doc_comments::find(&sources, &format!("enum {}", field.kind));
    let variants = item.into_iter().flat_map(|item| item.members);
    let describe = |Member { name, text, .. }| format!(" `{}`: {text}", kebab_case(&name));
    variants.map(describe).collect()
}

fn kebab_case(name: &str) -> String {
    let with_dash = |letter: char| match letter.is_uppercase() {
        true => format!("-{}", letter.to_lowercase()),
        false => letter.to_string(),
    };
    name.chars().map(with_dash).collect::<String>()[1..].to_owned()
}
