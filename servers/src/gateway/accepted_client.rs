use std::sync::Arc;

use bytes::BytesMut;
use tokio::net::{TcpStream, UnixStream};
use tokio_util::either::Either;

use super::context::GatewayContext;
use super::protocol::client_error::ClientError;
use super::protocol::info::TlsOffer;
use super::registration::ClientRegistration;
use super::transport::peer::Peer;
use super::transport::stream::Stream;
use super::transport::tls;
use super::transport::web_socket::WebSocket;

/// A client that has passed the handshake of its
/// transport. From here on, all clients are served alike.
///
/// A client counts as a connection from before its handshake. The handshake of TLS is cut off after
/// `gateway.tls.timeout`, that of WebSocket after `gateway.connect_timeout`.
#[derive(Debug)]
pub(super) struct AcceptedClient {
    pub(super) stream: Stream,
    pub(super) registration: Box<ClientRegistration>,
    /// The part of the greeting that is not sent yet.
    pub(super) greeting: BytesMut,
}

impl AcceptedClient {
    /// Accepts a client over TCP, with TLS if the gateway serves it. Returns `None` if the client
    /// fails the TLS handshake or the node leaves.
    pub(super) async fn tcp(
        context: Arc<GatewayContext>,
        stream: TcpStream,
        peer: Peer,
    ) -> Option<Self> {
        // Answers are short, and clients wait for them. A socket
        // that refuses this option is served all the same.
        let _ = stream.set_nodelay(true);
        let local = stream.local_addr().ok();
        let offer = TlsOffer::new(&context.config.tls);
        let mut registration = ClientRegistration::enter(&context.clients, peer, local, offer);
        let mut greeting = registration.greeting();
        let connection = match &context.tls {
            None => Either::Left(stream),
            Some(tls) => {
                // The reason if the handshake fails.
                registration.close_reason = ClientError::TlsRequired.into();
                let securing = tls.secure(stream, &mut greeting, &registration.peer);
                context
                    .node
                    .leaving()
                    .run_until_cancelled(securing)
                    .await??
            }
        };
        registration.peer.certificate = tls::client_names(&connection);
        Some(Self {
            stream: Stream::tcp(connection),
            registration,
            greeting,
        })
    }

    /// Accepts a client over WebSocket, after its handshake.
    pub(super) fn web_socket(context: &GatewayContext, socket: WebSocket, mut peer: Peer) -> Self {
        peer.certificate = tls::client_names(&socket.connection);
        let _ = socket.tcp().set_nodelay(true);
        let local = socket.tcp().local_addr().ok();
        // A WebSocket connection cannot switch to TLS later.
        let offer = match &socket.connection {
            Either::Left(_) => TlsOffer::default(),
            Either::Right(_) => TlsOffer {
                tls_required: true,
                tls_available: false,
                ..TlsOffer::new(&context.config.tls)
            },
        };
        let mut registration = ClientRegistration::enter(&context.clients, peer, local, offer);
        registration.can_move = false;
        Self {
            stream: Stream::web_socket(socket.connection, socket.early),
            greeting: registration.greeting(),
            registration,
        }
    }

    /// Accepts a client over a Unix socket.
    pub(super) fn unix(context: &GatewayContext, stream: UnixStream, peer: Peer) -> Self {
        let offer = TlsOffer::default();
        let registration = ClientRegistration::enter(&context.clients, peer, None, offer);
        Self {
            stream: Stream::unix(stream),
            greeting: registration.greeting(),
            registration,
        }
    }
}
