//! The client gateway. It speaks the NATS client
//! protocol, so existing clients of every language work.
//!
//! A connection is a session. The server greets with INFO. The client answers with CONNECT, then
//! publishes (PUB, HPUB), subscribes (SUB, UNSUB) and receives (MSG, HMSG). A control line ends in
//! CR LF and gives the length of its payload. `docs/reference/nats.md` lists what is served.
//!
//! The gateway parses, translates and maps errors. It never
//! decides what a client may do: the [`Session`] does.
//!
//! [`Session`]: tidings::Session

mod admission;
mod client;
mod clients;
mod config;
mod connection;
mod context;
mod protocol;
mod registration;
mod transport;
mod work_budget;

use std::future::ready;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Buf;
use hyper::upgrade::{OnUpgrade, Upgraded};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::OwnedSemaphorePermit;
use tokio::task::spawn_blocking;
use tracing::info;

use crate::auth::ClientOrigin;
use crate::callers::long_answers::LongAnswerPool;
use crate::listeners::acceptor::{self, Acceptor, Listener};
use crate::listeners::descriptors;
use crate::token_revocations::Revoker;
use admission::AcceptedClient;
pub use clients::Clients;
pub(crate) use clients::connection_record::{
    ConnectionRecord, ConnectionSnapshot, Subscription, subscriptions,
};
pub use config::{Advertise, FileMode, GatewayConfig, TlsConfig};
use context::GatewayContext;
use protocol::client_error::ClientError;
#[cfg(any(test, fuzzing))]
pub use protocol::fuzzing;
use protocol::info::Info;
pub(crate) use protocol::info::{NATS_VERSION, TlsOffer};
pub(crate) use protocol::op::SERVICE_PREFIX;
use protocol::output::Output;
use protocol::reply;
use tidings::Node;
use tidings::identity::Validity;
use transport::peer::Peer;
use transport::tls::Tls;
pub use transport::tls::TlsError;
pub use transport::unix_socket::UnixSocketListener;
use transport::web_socket;
pub(crate) use transport::web_socket::{Upgrade, WebSocket};

/// Checks that the certificates of this config can be read and used.
///
/// # Errors
/// Returns an error if they cannot.
pub fn check_tls(config: &GatewayConfig) -> Result<(), TlsError> {
    Tls::load(&config.tls).map(drop)
}

/// The client gateway of a node. Clients reach it
/// through one or more listeners until the node stops.
///
/// It serves up to an eighth more connections than `sessions_max` over all listeners,
/// and uses at most three quarters of the files that the process may open.
/// It closes any further connection. A TCP client gets an error first.
///
/// A node with a gateway keeps running after its last handle is dropped. It ends with
/// [`Node::leave`] or when its token is cancelled.
#[derive(Debug, Clone)]
pub struct Gateway(Arc<GatewayContext>);

impl Gateway {
    /// Creates a gateway that clients cannot reach yet, and reads the
    /// certificates that the config names. `listens` is the address
    /// of the TCP listener to [serve](Self::serve), if there is one.
    ///
    /// # Errors
    /// Returns an error if the certificates cannot be read or used.
    pub fn new(
        node: &Node,
        config: GatewayConfig,
        listens: Option<SocketAddr>,
    ) -> Result<Self, TlsError> {
        let revoker = Revoker::spawn(node, config.identities.logins());
        Self::with_revoker(node, config, listens, revoker)
    }

    pub(crate) fn with_revoker(
        node: &Node,
        config: GatewayConfig,
        listens: Option<SocketAddr>,
        revoker: Revoker,
    ) -> Result<Self, TlsError> {
        let tls = Tls::load(&config.tls)?;
        let sessions_max = node.config().limits.sessions_max.get();
        // Allow an eighth more, because reserved sessions may exceed `sessions_max`.
        let slots = descriptors::client_slots(sessions_max + sessions_max / 8);
        config.identities.logins().start(node);
        let clients = Clients::new(node, config, listens);
        node.spawn(clients.clone().follow());
        Ok(Self(Arc::new(GatewayContext {
            node: node.clone(),
            config: Arc::clone(&clients.inner.config),
            builder: LongAnswerPool::new(),
            clients,
            revoker,
            tls: tls.map(Arc::new),
            slots: acceptor::slots(slots),
            slots_max: slots,
        })))
    }

    /// Returns the clients of this gateway.
    pub fn clients(&self) -> &Clients {
        &self.0.clients
    }

    /// Serves clients over TCP, with TLS if the config says so. The
    /// node announces the gateway's address to the other nodes.
    pub fn serve(&self, listener: TcpListener) {
        self.0
            .node
            .announce_listeners(self.0.clients.inner.listeners.clone());
        let gateway = self.clone();
        self.accept(listener, move |stream, addr, slot| {
            let peer = Peer::tcp(&stream, addr);
            let Some(slot) = slot else {
                return gateway.reject_full(&stream, &peer);
            };
            let context = Arc::clone(&gateway.0);
            gateway.spawn(slot, AcceptedClient::tcp(context, stream, peer));
        });
    }

    /// Serves clients over WebSocket under any path, with TLS if the config says so.
    pub fn serve_web_socket(&self, listener: TcpListener) {
        let gateway = self.clone();
        self.accept(listener, move |stream, addr, slot| {
            let mut peer = Peer::tcp(&stream, addr);
            let Some(slot) = slot else {
                return info!(%peer, "refused a client: too many connections");
            };
            let context = Arc::clone(&gateway.0);
            gateway.spawn(slot, async move {
                let accepting =
                    web_socket::accept(&context.config, context.tls.as_deref(), stream, &mut peer);
                let leaving = context.node.leaving();
                let socket = leaving.run_until_cancelled(accepting).await??;
                Some(AcceptedClient::web_socket(&context, socket, peer))
            });
        });
    }

    /// Serves clients over a Unix socket. The socket's file
    /// is removed when the gateway stops accepting clients.
    pub fn serve_unix(&self, unix: UnixSocketListener) {
        let gateway = self.clone();
        self.accept(unix, move |stream, _, slot| {
            let peer = match stream.peer_cred() {
                Ok(credentials) => Peer::process(credentials),
                Err(error) => return info!(%error, "cannot identify a client"),
            };
            let Some(slot) = slot else {
                return info!(%peer, "refused a client: too many connections");
            };
            let client = AcceptedClient::unix(&gateway.0, stream, peer);
            gateway.spawn(slot, ready(Some(client)));
        });
    }

    /// Reads the certificates for clients again. New
    /// connections use them; open connections stay as they are.
    ///
    /// # Errors
    /// If the certificates cannot be read, the gateway keeps the previous ones.
    pub async fn reload(&self) -> Result<(), TlsError> {
        let Some(tls) = self.0.tls.clone() else {
            return Ok(());
        };
        // The files may be on a slow disk.
        let reload = spawn_blocking(move || tls.reload());
        reload.await.map_err(|_| TlsError::Ending)?
    }

    /// The validity of the certificate for clients, if the gateway serves TLS.
    pub(crate) fn certificate(&self) -> Option<Validity> {
        self.0.tls.as_ref()?.validity()
    }

    /// Whether the gateway serves TLS, and so has certificates to reload.
    pub(crate) fn has_tls(&self) -> bool {
        self.0.tls.is_some()
    }

    pub(crate) fn config(&self) -> &GatewayConfig {
        &self.0.config
    }

    /// Serves a client that another HTTP server upgrades to WebSocket. `socket` takes the upgraded
    /// connection apart. Returns false if the gateway is full or accepts no more clients.
    pub(crate) fn serve_upgraded(
        &self,
        upgrading: OnUpgrade,
        origin: ClientOrigin,
        socket: fn(Upgraded) -> Option<WebSocket>,
    ) -> bool {
        let slot = match Arc::clone(&self.0.slots).try_acquire_owned() {
            Ok(slot) if !self.0.clients.inner.closing.is_cancelled() => slot,
            _ => return false,
        };
        let context = Arc::clone(&self.0);
        self.spawn(slot, async move {
            // This fails if the client disconnects before the upgrade is complete.
            let socket = socket(upgrading.await.ok()?)?;
            let peer = Peer::network(socket.tcp().peer_addr().ok()?, origin);
            Some(AcceptedClient::web_socket(&context, socket, peer))
        });
        true
    }

    /// Hands each new connection to `serve`, until the gateway stops accepting clients. The slot is
    /// `None` if the gateway is full.
    fn accept<L>(
        &self,
        listener: L,
        serve: impl Fn(L::Stream, L::Addr, Option<OwnedSemaphorePermit>) + Send + 'static,
    ) where
        L: Listener<Stream: Send, Addr: Send> + Send + Sync + 'static,
    {
        let node = &self.0.node;
        let mut acceptor = Acceptor::new(listener, Arc::clone(&self.0.slots));
        let accounts = Arc::clone(node.accounts());
        let accepting = async move {
            loop {
                let (stream, peer, slot) = acceptor.next().await;
                if slot.is_none() {
                    accounts.report_shortage(admission::CONNECTIONS);
                }
                serve(stream, peer, slot);
            }
        };
        let closing = self.0.clients.inner.closing.clone();
        let accepting = closing.run_until_cancelled_owned(accepting);
        node.spawn(async {
            accepting.await;
        });
    }

    /// Runs the task that serves a client, once it is accepted. A node that leaves waits for it.
    fn spawn(
        &self,
        slot: OwnedSemaphorePermit,
        accepting: impl Future<Output = Option<AcceptedClient>> + Send + 'static,
    ) {
        // Boxed, so that the memory for the handshake is freed before the client is served.
        let accepting = Box::pin(accepting);
        // Boxed, because a large future that is moved takes up its size several times in the task.
        let serving = Box::pin(connection::run(Arc::clone(&self.0), accepting));
        self.0.node.spawn_draining(async move {
            serving.await;
            drop(slot);
        });
    }

    /// Tells a client that the gateway is full and which
    /// other nodes it can try. Does not wait for the client.
    fn reject_full(&self, stream: &TcpStream, peer: &Peer) {
        info!(%peer, "refused a client: too many connections");
        let clients = &self.0.clients;
        let mut out = Output::default();
        let local = stream.local_addr().ok();
        let announcement = clients.announcement();
        let mut info = Info::new(&self.0.node, local, peer.addr(), clients.next_id());
        info.announce(&announcement, &self.0.config.advertise);
        reply::info(&mut out, &info);
        reply::error(&mut out, &ClientError::TooManyConnections);
        // A fresh socket buffers this much at once. A client that is already gone needs no answer.
        let _ = stream.try_write(out.chunk());
    }
}
