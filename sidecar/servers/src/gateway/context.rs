use std::sync::Arc;

use tidings::Node;
use tokio::sync::Semaphore;

use super::clients::Clients;
use super::config::GatewayConfig;
use super::transport::tls::Tls;
use crate::common::long_answers::LongAnswerPool;

/// Everything that the connections of a gateway share.
#[derive(Debug)]
pub(super) struct GatewayContext {
    pub(super) node: Node,
    pub(super) config: Arc<GatewayConfig>,
    /// Builds long answers for all clients.
    pub(super) builder: LongAnswerPool,
    pub(super) clients: Clients,
    /// `None` if the gateway does not serve TLS.
    pub(super) tls: Option<Arc<Tls>>,
    /// One permit for each connection, over all listeners.
    pub(super) slots: Arc<Semaphore>,
}
