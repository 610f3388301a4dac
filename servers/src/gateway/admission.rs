//! The way from a connection to a session: the greeting, the credentials, and what they allow.

use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;

use bytes::BytesMut;
use tidings::errors::OpenError;
use tidings::{AgentName, Inbox, Session, SessionOptions};
use tracing::debug;

use super::client::Client;
use super::context::GatewayContext;
use super::protocol::client_error::ClientError;
use super::protocol::connect_options::{ConnectOptions, ShownCredentials};
use super::protocol::op::Op;
use super::protocol::parser::{Parsed, Parser};
use super::registration::ClientRegistration;
use super::transport::close_reason::CloseReason;
use super::transport::stream::Stream;
use crate::auth::NotAuthenticated;

/// How many bytes one read asks for, at least and at most. It doubles
/// while the client fills it, so an idle client costs little.
pub(super) const READ_BYTES: (usize, usize) = (4 << 10, 64 << 10);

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
    greeting: &mut BytesMut,
    registration: &ClientRegistration,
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
    let (session, inbox) = open_session(context, &options, credentials, registration).await?;
    let (name, lang, version) = (&options.name, &options.lang, &options.version);
    debug!(?name, ?lang, ?version, "a client identified itself");
    registration.record.set_session(&session, &options);
    let client = Client::new(session, options, context, std::mem::take(greeting));
    Ok((client, inbox))
}

/// Authenticates a client and opens its session.
async fn open_session(
    context: &GatewayContext,
    options: &ConnectOptions,
    credentials: ShownCredentials,
    registration: &ClientRegistration,
) -> Result<(Session, Inbox), CloseReason> {
    let identities = &context.config.identities;
    let claim = identities.choose(credentials.claims(registration.nonce.as_deref()));
    // A Unix socket counts as loopback.
    let from = registration.peer.addr().map(|addr| addr.ip());
    let from = from.unwrap_or(Ipv4Addr::LOCALHOST.into());
    let admitted = identities.authenticate(claim, from).await;
    let admitted = admitted.map_err(|error| match error {
        NotAuthenticated::Credentials => ClientError::NotAuthorized,
        NotAuthenticated::NoPolicy => ClientError::NoPolicy,
    })?;
    // With identities, the role decides the scope. Without them, a client may name one.
    let scope = match admitted.is_open_access {
        true => credentials.scope()?,
        false => admitted.scope,
    };
    let opened = context.node.session(SessionOptions {
        scope: scope.unwrap_or_else(|| context.config.scope.clone()),
        agent: options.name.as_deref().and_then(AgentName::nearest),
        mailbox: context.config.mailbox.clone(),
        access: admitted.access,
        ..SessionOptions::default()
    });
    opened.map_err(|error| match error {
        OpenError::Withdrawn => ClientError::NotAuthorized.into(),
        OpenError::TooMany { .. } | OpenError::TooManyOfIdentity { .. } => {
            ClientError::TooManyConnections.into()
        }
        _ => CloseReason::NodeStopped,
    })
}
