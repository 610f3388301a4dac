//! The settings of the client gateway. The types hold the bounds of each value, and nothing here
//! reads a file or opens a socket.

mod advertise;
mod file_mode;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Deserializer, Serialize};
use tidings::Scope;
use tidings::config::{Count, MailboxConfig, Overflow, Time};

use crate::auth::Identities;
use crate::callers::web_origin;
use crate::message_options::mailbox_bounds;
pub use advertise::Advertise;
pub use file_mode::FileMode;

/// The configuration of the client gateway.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct GatewayConfig {
    /// The scope in which clients publish and subscribe. Default `default`.
    pub scope: Scope,
    /// The interval between PINGs to a client. Default 2 min, from 10 ms to a day. For users with signed
    /// tokens, an interval above 12 s is shortened to a tenth, but not to less than 12 s.
    pub ping_interval: Time<10, 86_400_000>,
    /// The number of unanswered PINGs after which the gateway closes the connection, unless the
    /// client works on a job or has a claim without a TTL. Default 2, from 1 to 100.
    pub pings_out_max: Count<1, 100>,
    /// The maximum time from a client's connecting to
    /// its CONNECT. Default 5 s, from 10 ms to 10 min.
    pub connect_timeout: Time<10, 600_000>,
    /// The maximum pause within an operation of which the node already
    /// holds a part, such as a payload. Default 30 s, from 10 ms to 1 h.
    pub operation_timeout: Time<10, 3_600_000>,
    /// The identities that may connect. Not a setting: the
    /// [sidecar](crate::Sidecar) creates it from [`access`](crate::Config::access).
    #[serde(skip)]
    pub identities: Identities,
    /// The maximum length of a protocol line, in bytes. Default 4,096, from 512 to 1 MiB.
    /// An answer to a reply inbox may be longer by the length of a topic, and `CONNECT` by that of a signed token.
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
    /// Busy workers have until its end, so make it longer than your jobs take.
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

impl GatewayConfig {
    /// Returns the interval between PINGs to a user with a signed token. By default, a user who has lost
    /// the network is then gone within 48 s, and a proxy sees traffic at least every 24 s.
    pub(crate) fn user_ping_interval(&self) -> Duration {
        const SHORTENED_MIN: Duration = Duration::from_secs(12);
        let interval = self.ping_interval.get();
        interval.min((interval / 10).max(SHORTENED_MIN))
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

fn client_mailbox<'de, D: Deserializer<'de>>(deserializer: D) -> Result<MailboxConfig, D::Error> {
    mailbox_bounds::deserialize_with_defaults(deserializer, GatewayConfig::default().mailbox)
}

/// TLS for clients. It is on when `cert` and `key` are set, for the listeners
/// `client` and `gateway.websocket`. The gateway reads the files when it
/// opens, and again when it [reloads](crate::gateway::Gateway::reload).
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct TlsConfig {
    /// The file with the certificate that clients see, in PEM,
    /// followed by its intermediates. Default none: no TLS.
    pub cert: Option<PathBuf>,
    /// The file with the certificate's private key, in PEM.
    pub key: Option<PathBuf>,
    /// The file with the authorities that sign client certificates, in PEM.
    /// Default none: the gateway does not ask clients for a certificate.
    pub ca: Option<PathBuf>,
    /// Whether clients must have a certificate, if `ca` is set.
    /// Default true. An invalid certificate is always refused.
    pub verify: bool,
    /// Whether clients may connect without TLS. Default false.
    pub allow_non_tls: bool,
    /// Whether the TLS handshake comes before `INFO`. Clients need a
    /// setting of their own for it. Default false: the node sends `INFO`
    /// in plain text first, and every client then starts TLS by itself.
    pub handshake_first: bool,
    /// The maximum time from a client's connecting to the end
    /// of the handshake. Default 2 s, from 10 ms to 10 min.
    pub timeout: Time<10, 600_000>,
}

impl Default for TlsConfig {
    fn default() -> Self {
        Self {
            cert: None,
            key: None,
            ca: None,
            verify: true,
            allow_non_tls: false,
            handshake_first: false,
            timeout: Time::of_ms::<2_000>(),
        }
    }
}
