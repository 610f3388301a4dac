use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use tidings_identity::NodeRun;
use tokio::sync::mpsc;

/// The longest gossip message, in bytes.
pub const GOSSIP_BYTES_MAX: usize = 65_507;

/// Carries gossip messages to and from peers. Advertised addresses identify peers, unless the node's
/// [`Links`](crate::Links::gossip) address them by name.
///
/// Messages may be lost, repeated, reordered or corrupt. Gossip accepts
/// only signed records of each node.
pub struct Pipe {
    /// Sends a message of at most [`GOSSIP_BYTES_MAX`] bytes to the peer at this address. Returns
    /// the outcome. It must not block.
    pub outbound: Arc<Outbound>,
    /// Receives messages with their senders. The sender's name must be authenticated. Answers go to
    /// the address of its incarnation.
    pub inbound: Box<dyn Inbound>,
    /// Reports each message that was rejected as a whole, with its sender and the reason.
    /// Honest peers never send such a message, nor forward content that makes another peer
    /// send one. It must not block.
    pub blame: Box<Blame>,
}

/// The type of [`Pipe::outbound`]: takes an address and a message.
pub type Outbound = dyn Fn(SocketAddr, Bytes) -> Handover + Send + Sync;

/// The type of [`Pipe::blame`]: takes the sender and the reason.
pub type Blame = dyn Fn(&NodeRun, String) + Send + Sync;

/// A source of gossip messages.
pub trait Inbound: Send + Sync {
    /// Returns the next message, or `None` if there will be no more. Dropping
    /// the future loses no message.
    fn recv(&mut self) -> Receiving<'_>;
}

/// The future that [`Inbound::recv`] returns.
pub type Receiving<'a> = Pin<Box<dyn Future<Output = Option<(NodeRun, Bytes)>> + Send + 'a>>;

impl Inbound for mpsc::Receiver<(NodeRun, Bytes)> {
    fn recv(&mut self) -> Receiving<'_> {
        Box::pin(self.recv())
    }
}

/// The outcome of handing a message to a [`Pipe`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Handover {
    /// The message is queued on a link that is up.
    Sent,
    /// The message is queued until the peer is dialled. It is dropped if the dial fails.
    Waiting,
    /// The message was dropped.
    Dropped,
}
