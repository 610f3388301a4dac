use std::io;
use std::time::Duration;

use tokio::time::timeout;
use tracing::{debug, info, warn};
use tungstenite::protocol::frame::coding::CloseCode;

use super::peer::Peer;
use super::stream::Stream;
use crate::gateway::protocol::client_error::ClientError;
use crate::gateway::protocol::output::Output;
use crate::gateway::protocol::reply;
use tidings::errors::RecvError;

/// How long a client has to read the remaining output and to close its side.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Why a connection ends.
#[derive(Debug, Clone, PartialEq, Eq, derive_more::From)]
pub(crate) enum CloseReason {
    /// The client closed the connection, or its process or machine is gone.
    Disconnected(io::ErrorKind),
    /// The gateway closes the connection and sends the client this error.
    #[from]
    Refused(ClientError),
    /// The node has got its first identity. The client gets no error, because many clients would give
    /// up instead of reconnecting with their credentials.
    OpenAccessEnded,
    /// The node stops. The client's remaining messages are in its output already.
    NodeStopped,
}

impl CloseReason {
    /// Logs the end of the connection, at a level that fits its importance.
    pub(crate) fn log(&self, peer: &Peer, identity: Option<&str>) {
        match self {
            Self::Disconnected(kind) => debug!(%peer, reason = %kind, "a client disconnected"),
            Self::Refused(ClientError::SlowConsumer) => {
                warn!(%peer, identity, "disconnected a slow client");
            }
            Self::Refused(error) => info!(%peer, identity, %error, "closed a client's connection"),
            Self::OpenAccessEnded => {
                info!(%peer, "closed a client's connection so that it authenticates")
            }
            Self::NodeStopped => {
                debug!(%peer, "closed a client's connection because the node is stopping")
            }
        }
    }

    /// Returns the NATS server's name for this reason, for its tools.
    pub(crate) fn name(&self) -> &'static str {
        match self {
            Self::Disconnected(_) => "Client Closed",
            Self::Refused(error) => error.close_reason(),
            Self::OpenAccessEnded => ClientError::NotAuthorized.close_reason(),
            Self::NodeStopped => "Server Shutdown",
        }
    }

    /// Whether the client was cut off because it read too slowly.
    pub(crate) fn is_slow(&self) -> bool {
        *self == Self::Refused(ClientError::SlowConsumer)
    }

    /// Writes the remaining output and closes the stream, in `CLOSE_TIMEOUT` at most.
    pub(crate) async fn close(&self, stream: &mut Stream, mut out: Output) {
        if let Self::Refused(error) = self {
            reply::error(&mut out, error);
        }
        // The close code for a client on WebSocket.
        let code = match self {
            Self::Disconnected(_) => CloseCode::Normal,
            Self::Refused(_) => CloseCode::Policy,
            Self::OpenAccessEnded | Self::NodeStopped => CloseCode::Away,
        };
        let closing = async {
            stream.write_all(&mut out).await?;
            stream.close(code).await
        };
        // An error means that the client is gone and needs no output.
        let _ = timeout(CLOSE_TIMEOUT, closing).await;
    }
}

impl From<io::Error> for CloseReason {
    fn from(error: io::Error) -> Self {
        Self::Disconnected(error.kind())
    }
}

impl From<RecvError> for CloseReason {
    fn from(closed: RecvError) -> Self {
        match closed {
            RecvError::Overflow { .. } => Self::Refused(ClientError::SlowConsumer),
            RecvError::Withdrawn => Self::Refused(ClientError::NotAuthorized),
            // The node stops, or the agent seems to have moved. In both cases a client that is still there reconnects.
            _ => Self::NodeStopped,
        }
    }
}
