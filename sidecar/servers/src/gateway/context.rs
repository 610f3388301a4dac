use std::sync::Arc;

use tidings::{Node, Session};
use tokio::sync::Semaphore;

use super::clients::Clients;
use super::config::GatewayConfig;
use super::transport::tls::Tls;
use crate::callers::long_answers::LongAnswerPool;
use crate::operations::context::Context;
use crate::token_revocations::Revoker;

/// Everything that the connections of a gateway share.
#[derive(Debug)]
pub(super) struct GatewayContext {
    pub(super) node: Node,
    pub(super) config: Arc<GatewayConfig>,
    /// Builds long answers for all clients.
    pub(super) builder: LongAnswerPool,
    pub(super) clients: Clients,
    pub(super) revoker: Revoker,
    /// `None` if the gateway does not serve TLS.
    pub(super) tls: Option<Arc<Tls>>,
    /// One permit for each connection, over all listeners.
    pub(super) slots: Arc<Semaphore>,
    pub(super) slots_max: usize,
}

impl GatewayContext {
    pub(super) fn for_operation(&self, session: &Session) -> Context {
        Context::of_client(&self.node, session, &self.builder)
    }
}
