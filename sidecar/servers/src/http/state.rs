use std::net::SocketAddr;
use std::sync::Arc;

use tidings::{Node, Scope};

use super::attempts::Attempts;
use super::claimants::Claimants;
use super::config::MetricsConfig;
use super::feeds::Feeds;
use super::overview::Overviews;
use super::process_usage::ProcessUsage;
use super::sharing::HostSessions;
use crate::auth::Identities;
use crate::callers::long_answers::LongAnswerPool;
use crate::callers::long_requests::LongRequestSlots;
use crate::callers::publishers::PublisherSessions;
use crate::gateway::{Clients, Gateway};
use crate::mcp::Mcp;
use crate::reloads::Reloads;
use crate::tls::status::CertificateStatus;
use crate::token_revocations::Revoker;

/// The state that all requests share.
#[derive(Debug, Clone)]
pub(super) struct HttpState {
    pub(super) node: Node,
    pub(super) certificate: CertificateStatus,
    pub(super) reloads: Reloads,
    pub(super) builder: LongAnswerPool,
    /// For explanations, which wait for other nodes.
    pub(super) explainer: LongAnswerPool,
    pub(super) publishers: Arc<PublisherSessions>,
    pub(super) watchers: LongRequestSlots,
    pub(super) feeds: Arc<Feeds>,
    pub(super) attempts: Arc<Attempts>,
    pub(super) claimants: Arc<Claimants>,
    pub(super) overviews: Arc<Overviews>,
    /// The node as an MCP server.
    pub(super) mcp: Mcp,
    /// The hosts that use shared MCP servers.
    pub(super) hosts: Arc<HostSessions>,
    pub(super) clients: Clients,
    /// The gateway whose clients connect here, if they can.
    pub(super) gateway: Option<Gateway>,
    /// The address of the HTTP listener.
    pub(super) listens: Option<SocketAddr>,
    pub(super) usage: Arc<ProcessUsage>,
    /// The identities of callers.
    pub(super) identities: Identities,
    pub(super) revoker: Revoker,
    /// The scope of callers whose role names none.
    pub(super) scope: Scope,
    pub(super) metrics: MetricsConfig,
}

impl HttpState {
    /// Returns the node's name and incarnation. They take the place of the NATS server's ID.
    pub(super) fn id(&self) -> String {
        format!("{}-{}", self.node.name(), self.node.incarnation())
    }
}
