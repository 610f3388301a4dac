use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use futures_core::stream::BoxStream;
use tidings_identity::NodeRun;
use tokio::sync::watch;

use crate::credentials::Credentials;
use crate::event::EventSink;
use crate::links::Links;

/// Connects a membership with its peers. The default is for a node on its own.
pub struct Network {
    /// Signs the node's records. Without credentials, peers accept nothing from the node, and it accepts
    /// nothing from them.
    pub credentials: Option<Credentials>,
    /// Carries messages to peers.
    pub links: Arc<dyn Links>,
    /// The messages of peers, each with its sender, whose name must be authenticated.
    pub inbound: BoxStream<'static, (NodeRun, Bytes)>,
    /// The addresses at which the node looks for peers. They may change, and need not be up yet.
    pub seeds: watch::Receiver<Vec<SocketAddr>>,
    /// Learns of peers and their members.
    pub events: EventSink,
}

struct NoLinks;

impl Links for NoLinks {}

impl Default for Network {
    fn default() -> Self {
        Self {
            credentials: None,
            links: Arc::new(NoLinks),
            inbound: Box::pin(futures_util::stream::pending()),
            seeds: watch::channel(Vec::new()).1,
            events: Box::new(drop),
        }
    }
}
