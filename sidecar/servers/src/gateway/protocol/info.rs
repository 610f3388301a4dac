use std::net::SocketAddr;

use serde::Serialize;
use tidings::Node;
use tidings::gateway::ClientAddr;

use crate::gateway::config::{Advertise, TlsConfig};

/// The nodes that clients can connect to, as this node announces them: up to 128 addresses. More
/// are left out.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Announcement {
    /// The client addresses of the live nodes. This node's own are left out while it drains.
    pub(crate) connect_urls: Vec<ClientAddr>,
    pub(crate) is_draining: bool,
}

/// The content of INFO. Options that are missing here are not supported.
#[serde_with::skip_serializing_none]
#[derive(Debug, Serialize)]
pub(crate) struct Info<'a> {
    server_id: String,
    server_name: &'a str,
    /// The version of the NATS server whose core protocol
    /// this is. Clients decide by it what they may send.
    version: &'a str,
    /// The version of Tidings.
    tidings: &'a str,
    /// The node names senders. An older one would pass on forged headers.
    tidings_senders: bool,
    /// The node serves jobs. An older one would take a worker for an ordinary subscription.
    tidings_jobs: bool,
    /// The node knows due times. An older one would hand a postponed job out again at once.
    tidings_job_times: bool,
    /// The node reports refusals and receipts in messages, on which the SDKs rely.
    tidings_refusals: bool,
    /// The node pushes streams, and lets their writers wait for readers.
    tidings_stream_push: bool,
    /// The node takes metadata for the next SUB. An older one would apply it to earlier subscriptions.
    tidings_sub_metadata: bool,
    /// The node serves claims. An older one would take a claim for an ordinary subscription.
    tidings_claims: bool,
    /// The node says why a claim waits. An older one would refuse a claim that asks for that.
    tidings_claim_waits: bool,
    /// The node lets clients resume their jobs and claims. An older one would ignore the key.
    tidings_resume: bool,
    /// The node has the history of topics. An older one would take `$TIDINGS.from.…` for an ordinary subject.
    tidings_history: bool,
    /// The address of the HTTP listener, so that one address selects a node for all commands.
    pub(crate) tidings_http: Option<SocketAddr>,
    /// The node has no identities, so it admits only its owner and the clients that its settings name.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) tidings_admit: bool,
    proto: u8,
    /// The Go version of the NATS server. Some clients require this field.
    go: &'a str,
    host: String,
    port: u16,
    headers: bool,
    /// Whether the client has to authenticate.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) auth_required: bool,
    /// The text that the client may sign for that.
    pub(crate) nonce: Option<&'a str>,
    /// The largest message that the client may publish, with its headers.
    pub(crate) max_payload: usize,
    client_id: u64,
    /// `None` for a Unix socket.
    client_ip: Option<String>,
    #[serde(flatten)]
    pub(crate) tls: TlsOffer,
    /// The addresses that clients of this node can go to, its own included.
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    connect_urls: &'a [ClientAddr],
    /// Whether this is the INFO after the client's first PONG.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) connect_info: bool,
    /// Whether the client should go to another node now.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) ldm: bool,
}

/// The TLS options in INFO. None is set if the client is not offered TLS.
#[derive(Debug, Clone, Copy, Default, Serialize)]
pub(crate) struct TlsOffer {
    /// Whether the client has to use TLS.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) tls_required: bool,
    /// Whether the client has to present a certificate.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) tls_verify: bool,
    /// Whether the client may use TLS.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) tls_available: bool,
}

impl TlsOffer {
    /// Returns the options for clients that connect over TCP.
    pub(crate) fn new(config: &TlsConfig) -> Self {
        let has_tls = config.cert.is_some();
        Self {
            tls_required: has_tls && !config.allow_non_tls,
            tls_verify: has_tls && config.ca.is_some() && config.verify,
            tls_available: has_tls && config.allow_non_tls,
        }
    }
}

impl<'a> Info<'a> {
    /// Creates the INFO for a client that has connected from `peer` to the address `local`.
    pub(crate) fn new(
        node: &'a Node,
        local: Option<SocketAddr>,
        peer: Option<SocketAddr>,
        client_id: u64,
    ) -> Self {
        // A Unix socket has no address. A TCP socket without
        // one is closed, so this INFO never arrives.
        let local = local.unwrap_or_else(|| SocketAddr::from(([0; 4], 0)));
        Self {
            server_id: format!("{}-{}", node.name(), node.incarnation()),
            server_name: node.name().as_str(),
            version: NATS_VERSION,
            tidings: env!("CARGO_PKG_VERSION"),
            tidings_senders: true,
            tidings_jobs: true,
            tidings_job_times: true,
            tidings_refusals: true,
            tidings_stream_push: true,
            tidings_sub_metadata: true,
            tidings_claims: true,
            tidings_claim_waits: true,
            tidings_resume: true,
            tidings_history: true,
            tidings_http: None,
            tidings_admit: false,
            proto: 1,
            go: "none",
            host: local.ip().to_string(),
            port: local.port(),
            headers: true,
            auth_required: false,
            nonce: None,
            max_payload: node.config().limits.payload_bytes_max.get(),
            client_id,
            client_ip: peer.map(|addr| addr.ip().to_canonical().to_string()),
            tls: TlsOffer::default(),
            connect_urls: &[],
            connect_info: false,
            ldm: false,
        }
    }

    /// Adds the addresses of the nodes. An advertised address replaces the local one.
    pub(crate) fn announce(&mut self, announcement: &'a Announcement, advertise: &Advertise) {
        self.connect_urls = &announcement.connect_urls;
        if let Advertise::Addrs(addrs) = advertise
            && let Some(addr) = addrs.first()
        {
            (self.host, self.port) = (addr.host().to_owned(), addr.port());
        }
    }
}

/// The version of the NATS server that clients and its tools see.
pub(crate) const NATS_VERSION: &str = "2.15.1";
