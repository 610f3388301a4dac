//! Turns a new connection into a session: the handshake, the greeting and the authentication.

use std::io;
use std::sync::Arc;

use bytes::BytesMut;
use tidings::errors::OpenError;
use tidings::gateway::Capacity;
use tidings::monitoring::{ExplainedResource, Resource};
use tidings::{AgentName, Inbox, Session, SessionOptions};
use tokio::net::{TcpStream, UnixStream};
use tokio_util::either::Either;
use tracing::debug;

use super::client::Client;
use super::context::GatewayContext;
use super::protocol::client_error::ClientError;
use super::protocol::connect_options::{ConnectOptions, ShownCredentials};
use super::protocol::info::TlsOffer;
use super::protocol::op::Op;
use super::protocol::output::Output;
use super::protocol::parser::{Parsed, Parser};
use super::registration::ClientRegistration;
use super::transport::close_reason::CloseReason;
use super::transport::peer::Peer;
use super::transport::stream::Stream;
use super::transport::tls;
use super::transport::web_socket::WebSocket;
use crate::auth::{Login, LoginKind, NotAuthenticated};

/// How many bytes one read asks for, at least and at most. It doubles
/// while the client fills it, so an idle client costs little.
pub(super) const READ_BYTES: (usize, usize) = (4 << 10, 64 << 10);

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
    pub(super) greeting: Output,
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

/// The stream of a client, and the bytes that were read from it but not parsed yet. A longer
/// control line than `gateway.line_bytes_max` or a larger payload than `limits.payload_bytes_max`
/// ends the connection.
#[derive(Debug)]
pub(super) struct FramedStream {
    pub(super) stream: Stream,
    pub(super) input: BytesMut,
    pub(super) parser: Parser,
}

impl FramedStream {
    pub(super) fn new(stream: Stream, context: &GatewayContext) -> Self {
        Self {
            stream,
            input: BytesMut::new(),
            parser: Parser {
                line_bytes_max: context.config.line_bytes_max.get(),
                payload_bytes_max: context.node.config().limits.payload_bytes_max.get(),
            },
        }
    }
}

/// Greets the client, and opens its session as soon as it sends an operation, CONNECT or not.
pub(super) async fn admit(
    context: &Arc<GatewayContext>,
    framed: &mut FramedStream,
    greeting: &mut Output,
    registration: &mut ClientRegistration,
) -> Result<(Client, Inbox), CloseReason> {
    framed.stream.write_all(greeting).await?;
    let identities = &context.config.identities;
    let (options, credentials) = loop {
        // Until a client is authenticated, it may use memory for a CONNECT only.
        let is_connect = framed
            .input
            .first()
            .is_none_or(|byte| matches!(byte, b'C' | b'c'));
        if !is_connect && identities.requires_credentials() {
            return Err(ClientError::NotAuthorized.into());
        }
        match framed.parser.parse(&framed.input)? {
            // The operation itself is applied once the session is open.
            Parsed::Op(Op::Connect(json), _) => {
                break ConnectOptions::read(json, &ConnectOptions::default())?;
            }
            Parsed::Op(..) => break (ConnectOptions::default(), ShownCredentials::default()),
            Parsed::Incomplete(missing) => {
                framed.input.reserve(missing.max(READ_BYTES.0));
                if framed.stream.read_buf(&mut framed.input).await? == 0 {
                    return Err(CloseReason::Disconnected(io::ErrorKind::UnexpectedEof));
                }
            }
        }
    };
    let (session, inbox, login) =
        open_session(context, &options, credentials, registration).await?;
    // Connections have a limit of their own, because a low limit on open files allows fewer
    // connections than sessions.
    let reserve = context.slots_max / 9;
    let capacity = Capacity::with_reserve(context.slots_max - reserve, reserve);
    let charge = session.account().charge(CONNECTIONS, 1, capacity);
    registration.charge = Some(charge.map_err(|_| ClientError::TooManyConnections)?);
    let (name, lang, version) = (&options.name, &options.lang, &options.version);
    debug!(?name, ?lang, ?version, "a client identified itself");
    registration.record.set_session(&session, &options);
    let peer = registration.peer.addr();
    let mut out = std::mem::take(greeting);
    if framed.stream.gathers_writes() {
        out.share_payloads();
    }
    let mut client = Client::new(session, options, peer, context, out);
    client.login = login;
    Ok((client, inbox))
}

/// Authenticates a client and opens its session.
async fn open_session(
    context: &GatewayContext,
    options: &ConnectOptions,
    credentials: ShownCredentials,
    registration: &mut ClientRegistration,
) -> Result<(Session, Inbox, Option<Arc<Login>>), CloseReason> {
    let identities = &context.config.identities;
    let claim = identities.choose(credentials.claims(registration.nonce.as_deref()));
    let now = context.node.unix_time();
    let admitted = identities
        .admit(claim, registration.peer.origin, LoginKind::Connection, now)
        .await;
    let admitted = admitted.map_err(|error| match error {
        NotAuthenticated::Credentials => ClientError::NotAuthorized,
        NotAuthenticated::NotAdmitted(refusal) => ClientError::NotAdmitted(refusal),
        NotAuthenticated::NoPolicy => ClientError::NoPolicy,
        NotAuthenticated::NoKeySet => ClientError::NoKeySet,
        NotAuthenticated::Token(cause) => ClientError::TokenRefused(cause),
    })?;
    registration.is_open_access = admitted.is_open_access;
    // With identities, the role decides the scope. Without them, a client may name one.
    let scope = match admitted.is_open_access {
        true => credentials.scope()?,
        false => admitted.scope,
    };
    let resume_key = credentials.resume_key()?;
    let opened = context.node.session(SessionOptions {
        scope: scope.unwrap_or_else(|| context.config.scope.clone()),
        agent: options.name.as_deref().and_then(AgentName::nearest),
        mailbox: context.config.mailbox.clone(),
        access: admitted.access,
        ..SessionOptions::default()
    });
    let (session, inbox) = opened.map_err(|error| match error {
        OpenError::Withdrawn => ClientError::NotAuthorized.into(),
        OpenError::TooMany { .. } | OpenError::TooManyOfIdentity { .. } => {
            ClientError::TooManyConnections.into()
        }
        _ => CloseReason::NodeStopped,
    })?;
    if let Some(key) = resume_key {
        session.set_resume_key(key);
    }
    Ok((session, inbox, admitted.token.map(|token| token.login)))
}

pub(super) const CONNECTIONS: ExplainedResource = Resource::Connections.explained(
    "further connections",
    "raise limits.sessions_max or the limit of open files",
);
