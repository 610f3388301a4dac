//! The settings of a sidecar: of its node, its listeners and its identities.
//!
//! The types contain the bounds of most values, and [`Config::check`] checks the other
//! rules. Nothing here reads files or the environment: the program does.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use tidings::Identity;
use tidings::config::ConfigError;
use tidings::identity::IdentityError;

use crate::auth::{Admit, IdentitiesConfig, TokenKeysConfig};
use crate::gateway::GatewayConfig;
use crate::http::HttpConfig;
use crate::otlp::TracingConfig;
use crate::policy::PolicyNeed;

/// The configuration of a sidecar: of its node and its listeners. Every field has a
/// default. `Config::default()` is a node without peers, with listeners on loopback.
///
/// In the settings of the program, an address may be a port alone. It then listens
/// on loopback, or on all interfaces for [`listen`](tidings::Config::listen).
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Config {
    /// The address for clients that use the NATS client protocol. Default
    /// `127.0.0.1:4222`. With `none` the listener stays closed.
    #[serde(serialize_with = "write_listener", deserialize_with = "read_listener")]
    pub client: Option<SocketAddr>,
    /// The address for HTTP. Default `127.0.0.1:8222`. With `none` the listener stays closed.
    #[serde(serialize_with = "write_listener", deserialize_with = "read_listener")]
    pub http: Option<SocketAddr>,
    /// The clients that a node without identities admits, besides those on its own machine that run as its own user or
    /// as root. They may do everything. Entries are `user:NAME`, `group:NAME`, IP addresses, networks such as
    /// `10.0.0.0/8`, and `everybody`. Default none. Name addresses only if you trust all their users.
    pub admit: Vec<Admit>,
    /// Settings of the HTTP server. In a file they stand next to `http`.
    #[serde(flatten)]
    pub http_server: HttpConfig,
    /// The directory with `ca.pem`, `node.pem`, `node-key.pem` and optionally `revoked.list` and
    /// `policy.signed`. The node reads it again after a change. Default none: the node runs alone.
    pub tls_dir: Option<PathBuf>,
    /// Whether the node serves clients while it knows no policy of its cluster. Default `optional`.
    pub policy: PolicyNeed,
    /// Settings of tracing.
    pub tracing: TracingConfig,
    /// Settings of the client gateway.
    pub gateway: GatewayConfig,
    /// The identities that may connect, and their roles.
    /// In a file they stand next to the settings above.
    #[serde(flatten)]
    pub access: IdentitiesConfig,
    /// The node's own keys for signed tokens. They contain secrets, and so are not serialised.
    #[serde(skip)]
    pub keys: TokenKeysConfig,
    /// Settings of the node. In a file they stand next to the settings above.
    #[serde(flatten)]
    pub node: tidings::Config,
}

impl Config {
    /// Loads the node's identity, if the config names a directory.
    ///
    /// # Errors
    /// If the directory has no complete identity.
    pub fn identity(&self) -> Result<Option<Identity>, IdentityError> {
        self.tls_dir.as_deref().map(Identity::load).transpose()
    }

    /// Checks the rules that the types cannot express, for a node with this identity.
    ///
    /// # Errors
    /// The first invalid value.
    pub fn check(&self, identity: Option<&Identity>) -> Result<(), ConfigError> {
        self.node.check(identity)
    }
}

impl Default for Config {
    fn default() -> Self {
        Self {
            client: Some((Ipv4Addr::LOCALHOST, 4222).into()),
            http: Some((Ipv4Addr::LOCALHOST, 8222).into()),
            admit: Vec::new(),
            http_server: HttpConfig::default(),
            tls_dir: None,
            policy: PolicyNeed::Optional,
            tracing: TracingConfig::default(),
            gateway: GatewayConfig::default(),
            access: IdentitiesConfig::default(),
            keys: TokenKeysConfig::default(),
            node: tidings::Config::default(),
        }
    }
}

/// Writes `none` for a closed listener. Without a value, a file would open it again by default.
fn write_listener<S: Serializer>(
    addr: &Option<SocketAddr>,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    match addr {
        Some(addr) => addr.serialize(serializer),
        None => serializer.serialize_str("none"),
    }
}

fn read_listener<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<SocketAddr>, D::Error> {
    match String::deserialize(deserializer)?.as_str() {
        "none" => Ok(None),
        addr => addr.parse().map(Some).map_err(serde::de::Error::custom),
    }
}
