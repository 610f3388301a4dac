//! The settings of a sidecar: of its node, its listeners and its identities.
//!
//! The types contain the bounds of most values, and [`Config::check`] checks the other
//! rules. Nothing here reads files or the environment: the program does, in `settings.rs`.

mod file_mode;
pub(crate) mod mailbox;
mod tls;

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use tidings::{ConfigError, Count, Identity, IdentityError, MailboxConfig, Overflow, Scope, Time};

use crate::auth::{Identities, IdentitiesConfig};
use crate::gateway::Advertise;
use crate::mcp::McpConfig;
use crate::otlp::TracingConfig;
use crate::web_origin;
pub use file_mode::FileMode;
pub use tls::TlsConfig;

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
    /// Settings of the node. In a file they stand next to the settings above.
    #[serde(flatten)]
    pub node: tidings::Config,
}

/// Whether a node needs the cluster's policy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum PolicyNeed {
    /// Without a policy, the node's own settings decide alone.
    Optional,
    /// Without a policy, the node refuses clients and is not ready.
    Required,
}

/// The metrics whose labels are names. They cost time for each message, so the default is none.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct MetricsConfig {
    /// How many of the busiest topics have metrics. Default 0, at most 1,000.
    pub topics_max: Count<0, 1_000>,
    /// How many of the busiest identities have metrics. Default 0, at most 1,000.
    pub identities_max: Count<0, 1_000>,
}

/// The configuration of the HTTP server. Unknown keys are
/// ignored, because other settings stand next to these.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct HttpConfig {
    /// The maximum number of HTTP connections. Default 1,024, from 1 to 65,536, and never more than
    /// an eighth of the process's limit of open files. When all are in use, a new connection
    /// replaces the oldest idle one. Up to half of them may be long-lived: clients that
    /// watch the cluster, and agents that wait over MCP. Those never count as idle.
    pub http_connections_max: Count<1, 65_536>,
    /// Host names that requests may use while `http` is on loopback, besides `localhost` and IP
    /// addresses. Default none. Add only names that nobody else can make resolve to this
    /// machine. Otherwise a foreign web page in a browser on this machine can read the answers.
    /// `*` allows every name, but counts only while all callers have to show credentials.
    #[serde(deserialize_with = "web_origin::deserialize_hosts")]
    pub http_hosts: Vec<String>,
    /// The node's MCP server, at `/mcp`.
    pub mcp: McpConfig,
    /// Metrics by topic and identity, at `/metrics`.
    pub metrics: MetricsConfig,
    /// The scope of identities whose role names none. Not a setting: it is the gateway's scope.
    #[serde(skip)]
    pub scope: Scope,
    /// The identities that may connect. Not a setting: the
    /// [sidecar](crate::Sidecar) creates it from [`Config::access`].
    #[serde(skip)]
    pub identities: Identities,
}

/// The configuration of the client gateway.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct GatewayConfig {
    /// The scope in which clients publish and subscribe. Default `default`.
    pub scope: Scope,
    /// The interval between PINGs to a client. Default 2 min, from 10 ms to a day.
    pub ping_interval: Time<10, 86_400_000>,
    /// The number of unanswered PINGs after which the gateway
    /// closes the connection. Default 2, from 1 to 100.
    pub pings_out_max: Count<1, 100>,
    /// The maximum time from a client's connecting to
    /// its CONNECT. Default 5 s, from 10 ms to 10 min.
    pub connect_timeout: Time<10, 600_000>,
    /// The maximum pause within an operation of which the node already
    /// holds a part, such as a payload. Default 30 s, from 10 ms to 1 h.
    pub operation_timeout: Time<10, 3_600_000>,
    /// The identities that may connect. Not a setting: the
    /// [sidecar](crate::Sidecar) creates it from [`Config::access`].
    #[serde(skip)]
    pub identities: Identities,
    /// The maximum length of a protocol line, in bytes. Default 4,096, from 512 to 1 MiB.
    pub line_bytes_max: Count<512, { 1 << 20 }>,
    /// The client addresses that the node announces to other nodes, so that
    /// their clients can move here. Up to 8 of `host:port`, or `none`. Default
    /// `auto`: the address of the gateway, if other machines can reach it.
    pub advertise: Advertise,
    /// When the node drains, the time that clients have to
    /// reconnect elsewhere by themselves. Default 3 s, at most 1 h.
    pub lame_duck_grace: Time<0, 3_600_000>,
    /// The time over which the gateway then closes the remaining clients, one after the other.
    /// Default 30 s, at most 1 h. A shorter time sends more clients to the other nodes at once.
    pub lame_duck_duration: Time<0, 3_600_000>,
    /// TLS for clients that connect over the network. Default none.
    pub tls: TlsConfig,
    /// The path of the Unix socket for clients on this machine. Default none.
    pub unix: Option<PathBuf>,
    /// The file mode of that socket. Default `0600`: only processes of the same user can connect.
    pub unix_mode: FileMode,
    /// The address for WebSocket clients, under any path.
    /// Default none: they connect to `http`, under `/nats`.
    pub websocket: Option<SocketAddr>,
    /// The web pages that may connect by WebSocket and read over HTTP, as browsers name them in
    /// `Origin`, such as `https://app.example`. Default none. `:*` at the end allows every port,
    /// and `*` alone every page, but that counts only while all clients have to show credentials.
    /// Clients that are not browsers may always connect.
    #[serde(deserialize_with = "web_origin::deserialize_origins")]
    pub origins: Vec<String>,
    /// The bounds of each client's mailbox, where messages wait for a client that reads
    /// slowly. By default the gateway disconnects a client whose mailbox is full.
    #[serde(deserialize_with = "client_mailbox")]
    pub mailbox: MailboxConfig,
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
            http_server: HttpConfig::default(),
            tls_dir: None,
            policy: PolicyNeed::Optional,
            tracing: TracingConfig::default(),
            gateway: GatewayConfig::default(),
            access: IdentitiesConfig::default(),
            node: tidings::Config::default(),
        }
    }
}

fn client_mailbox<'de, D: Deserializer<'de>>(deserializer: D) -> Result<MailboxConfig, D::Error> {
    mailbox::deserialize_with_defaults(deserializer, GatewayConfig::default().mailbox)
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

impl MetricsConfig {
    /// Whether the node has to count its usage.
    pub(crate) fn has_names(&self) -> bool {
        *self != Self::default()
    }
}

impl Default for MetricsConfig {
    fn default() -> Self {
        Self {
            topics_max: Count::of::<0>(),
            identities_max: Count::of::<0>(),
        }
    }
}

impl Default for HttpConfig {
    fn default() -> Self {
        Self {
            http_connections_max: Count::of::<1_024>(),
            http_hosts: Vec::new(),
            mcp: McpConfig::default(),
            metrics: MetricsConfig::default(),
            scope: Scope::default(),
            identities: Identities::default(),
        }
    }
}

impl Default for GatewayConfig {
    fn default() -> Self {
        Self {
            scope: Scope::default(),
            ping_interval: Time::of_ms::<120_000>(),
            pings_out_max: Count::of::<2>(),
            connect_timeout: Time::of_ms::<5_000>(),
            operation_timeout: Time::of_ms::<30_000>(),
            identities: Identities::default(),
            line_bytes_max: Count::of::<4096>(),
            advertise: Advertise::Auto,
            lame_duck_grace: Time::of_ms::<3_000>(),
            lame_duck_duration: Time::of_ms::<30_000>(),
            tls: TlsConfig::default(),
            unix: None,
            unix_mode: FileMode::OWNER,
            websocket: None,
            origins: Vec::new(),
            mailbox: MailboxConfig {
                overflow: Overflow::Disconnect,
                ..MailboxConfig::default()
            },
        }
    }
}
