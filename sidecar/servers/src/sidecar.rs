use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use tidings::config::ConfigError;
use tidings::errors::StartError;
use tidings::gateway::Guest;
use tidings::{Identity, Node};
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tracing::info;

use crate::api::DrainJobs;
use crate::auth::{Identities, IdentitiesError, TokenKeyError};
use crate::gateway::{self, Clients, Gateway, GatewayConfig, TlsError, UnixSocketListener};
use crate::http::{HttpConfig, SidecarStatus};
use crate::listeners::PortTaken;
use crate::log::with_cause;
use crate::reloads::Source;
use crate::tls::reload::{self, ReloadError};
use crate::token_revocations::{Revoker, StoredRevocationsError};
use crate::{
    Config, client_certificate, departure, http, join, listeners, otlp, policy, schedule_guard,
};

/// A node with its listeners for clients: the client
/// gateway and HTTP. The `tidings` program runs one.
///
/// Start a plain [`Node`] to embed one without listeners.
#[derive(Debug, Clone)]
pub struct Sidecar {
    node: Node,
    web_socket_addr: Option<SocketAddr>,
    http_addr: Option<SocketAddr>,
    identities: Identities,
    tls_dir: Option<PathBuf>,
    status: SidecarStatus,
    clients: Clients,
    gateway: Option<Gateway>,
}

/// Listeners that are bound but not served yet.
struct BoundListeners {
    client: Option<TcpListener>,
    web_socket: Option<TcpListener>,
    unix: Option<UnixSocketListener>,
    http: Option<TcpListener>,
}

impl Sidecar {
    /// Starts a node with this identity on the machine's own network, and opens the
    /// listeners that the config names. All of it ends when the [node](Self::node) leaves.
    ///
    /// If the config names a TLS directory, the node reads
    /// it again within a few seconds after a change, as it does the files of `gateway.tls`. If `tidings init` or `tidings join` has
    /// made the directory, the node [lets others join and renews certificates](crate::join).
    ///
    /// The listeners for clients are bound before the node joins. So an address
    /// in use is found before other nodes know of this one. Clients wait
    /// until the first peer has sent the cluster's policy, for at most a second.
    ///
    /// # Errors
    /// See [`SidecarError`]. Nothing is left running then.
    pub async fn start(config: Config, identity: Option<Identity>) -> Result<Self, SidecarError> {
        config.check(identity.as_ref())?;
        let identities = identities_of(&config)?;
        let listeners = BoundListeners::bind(&config).await?;
        // Find a bad certificate before other nodes know of this one.
        gateway::check_tls(&config.gateway)?;
        let mut node_config = config.node.clone();
        if let (Some(dir), Some(identity)) = (&config.tls_dir, &identity) {
            node_config.has_had_peers |= join::Issuer::records_peers(dir, identity);
        }
        let watched = match &config.tls_dir {
            Some(dir) => Some((dir.clone(), reload::watch(dir, identity.as_ref()).await)),
            None => None,
        };
        let node = Node::start_guarded(node_config, identity).await?;
        let unfinished = node.token().clone().drop_guard();
        let joins = joins(&config, &node)?;
        let mut sidecar = listeners.open(node, &config, identities).await?;
        unfinished.disarm();
        if let Some((dir, files)) = watched {
            let node = &sidecar.node;
            let status = &sidecar.status.certificate;
            join::start(node, &dir, joins, status);
            status.read_authority(&dir).await;
            node.spawn(reload::reload_on_change(
                dir,
                files,
                node.clone(),
                status.clone(),
                sidecar.status.reloads.clone(),
            ));
        }
        sidecar.tls_dir = config.tls_dir;
        Ok(sidecar)
    }

    /// Opens the listeners that the config names for a node that
    /// already runs. Settings of the node itself are ignored.
    ///
    /// Start the node with [`Node::start_guarded`], so that its stored schedules wait for the identities.
    ///
    /// # Errors
    /// If a listener cannot be opened. The node keeps running.
    pub async fn open(node: Node, config: &Config) -> Result<Self, SidecarError> {
        let identities = identities_of(config)?;
        let listeners = BoundListeners::bind(config).await?;
        listeners.open(node, config, identities).await
    }

    /// The identities that may connect. Use [`Identities::replace`] to change them.
    pub fn identities(&self) -> &Identities {
        &self.identities
    }

    /// Reads the node's certificate, key, authorities and
    /// revocation list again, and uses them from now on.
    ///
    /// # Errors
    /// See [`ReloadError`]. The node keeps its present certificates then.
    pub async fn reload(&self) -> Result<(), ReloadError> {
        let dir = self.tls_dir.as_ref().ok_or(ReloadError::None)?;
        reload::reload(dir, &self.node).await
    }

    /// Reads all certificates again, including those for
    /// [clients](Gateway::reload), logs the result, and returns a text for each failure.
    pub async fn reload_certificates(&self) -> Vec<String> {
        let mut failures = Vec::new();
        let reloads = &self.status.reloads;
        if self.tls_dir.is_some() {
            let reloaded = self.reload().await;
            reload::report(&reloaded, reloads);
            failures.extend(
                reloaded
                    .err()
                    .map(|error| format!("tls_dir: {}", with_cause(&error))),
            );
        }
        match self.gateway.as_ref().filter(|gateway| gateway.has_tls()) {
            Some(gateway) => {
                let reloaded = client_certificate::reload(gateway, reloads).await;
                failures.extend(reloaded.err().map(|error| with_cause(&error)));
            }
            None if self.tls_dir.is_none() => info!("{}", ReloadError::None),
            None => {}
        }
        failures
    }

    /// Records a reload of the settings for the node's checkup: the changed settings that need a restart, or
    /// none if the settings are invalid.
    pub fn note_reloaded_settings(&self, needing_restart: Option<Vec<String>>) {
        let reloads = &self.status.reloads;
        reloads.note(Source::Settings, needing_restart.is_some());
        reloads.set_needing_restart(needing_restart.unwrap_or_default());
    }

    /// The clients of the gateway. [`Clients::drain`]
    /// sends them to other nodes before this one leaves.
    pub fn clients(&self) -> &Clients {
        &self.clients
    }

    /// Moves clients, kept messages and jobs to other nodes. Workers get no new jobs, and have
    /// `gateway.lame_duck_grace` plus `gateway.lame_duck_duration` to finish those that they have.
    /// Writers and readers of streams have the same time. Call [`shut_down`](Self::shut_down) afterwards.
    pub async fn drain(&self) {
        departure::drain(&self.node, &self.clients).await;
    }

    /// Hands the node's jobs over for up to 20 s, and then [leaves](Node::leave). The result says
    /// whether jobs [remain](DrainJobs::problem).
    pub async fn shut_down(&self) -> DrainJobs {
        departure::shut_down(&self.node, &self.clients).await
    }

    /// The node.
    pub fn node(&self) -> &Node {
        &self.node
    }

    /// The address of the client listener, or `None` if it is closed.
    pub fn client_addr(&self) -> Option<SocketAddr> {
        self.clients.listens()
    }

    /// The address of the listener for WebSocket clients only, or `None` if
    /// there is none. WebSocket clients can also connect to the HTTP listener.
    pub fn web_socket_addr(&self) -> Option<SocketAddr> {
        self.web_socket_addr
    }

    /// The address of the HTTP listener, or `None` if it is closed.
    pub fn http_addr(&self) -> Option<SocketAddr> {
        self.http_addr
    }
}

impl BoundListeners {
    async fn bind(config: &Config) -> Result<Self, SidecarError> {
        Ok(Self {
            client: bind("client", config.client)?,
            web_socket: bind("gateway.websocket", config.gateway.websocket)?,
            unix: bind_unix(&config.gateway).await?,
            http: bind("http", config.http)?,
        })
    }

    async fn open(
        self,
        node: Node,
        config: &Config,
        identities: Identities,
    ) -> Result<Sidecar, SidecarError> {
        let collector = otlp::Collector::new(&config.tracing)
            .map_err(|error| SidecarError::Tracing(error.into()))?;
        let addr = |listener: &Option<TcpListener>| {
            let addr = listener.as_ref().map(TcpListener::local_addr);
            addr.transpose().map_err(SidecarError::Address)
        };
        let (client_addr, http_addr) = (addr(&self.client)?, addr(&self.http)?);
        let web_socket_addr = addr(&self.web_socket)?;
        let is_open = self.client.is_some() || self.web_socket.is_some() || self.unix.is_some();
        let gateway_config = GatewayConfig {
            identities: identities.clone(),
            ..config.gateway.clone()
        };
        let revoker = Revoker::new(&node, identities.logins());
        let client_files = client_certificate::files(&config.gateway.tls).await;
        let gateway = is_open.then(|| {
            Gateway::with_revoker(&node, gateway_config.clone(), client_addr, revoker.clone())
        });
        let gateway = gateway.transpose()?;
        identities.admit_also(&config.admit);
        identities.set_home(&config.gateway.scope);
        policy::follow(&node, &identities, config.policy).await;
        revoker.start().await?;
        schedule_guard::start(&node, &identities, &config.gateway.scope);
        if let Some(collector) = collector {
            otlp::export(&node, &config.tracing, collector);
        }
        let status = SidecarStatus::default();
        if let Some(gateway) = &gateway {
            if gateway.has_tls() {
                client_certificate::watch(&node, gateway, client_files, status.reloads.clone());
            }
            if let Some(addr) = http_addr {
                gateway.clients().announce_http(addr);
            }
            if let Some(listener) = self.client {
                gateway.serve(listener);
            }
            if let Some(listener) = self.web_socket {
                gateway.serve_web_socket(listener);
            }
            if let Some(unix) = self.unix {
                gateway.serve_unix(unix);
            }
        }
        let clients = match &gateway {
            Some(gateway) => gateway.clients().clone(),
            None => Clients::new(&node, gateway_config, None),
        };

        if let Some(listener) = self.http {
            let http = HttpConfig {
                identities: identities.clone(),
                scope: config.gateway.scope.clone(),
                ..config.http_server.clone()
            };
            http::serve_all(
                &node,
                listener,
                http,
                &clients,
                gateway.clone(),
                status.clone(),
                revoker,
            );
        }
        Ok(Sidecar {
            node,
            web_socket_addr,
            http_addr,
            identities,
            tls_dir: None,
            status,
            clients,
            gateway,
        })
    }
}

fn identities_of(config: &Config) -> Result<Identities, SidecarError> {
    let identities = Identities::default();
    identities.replace(&config.access, config.keys.parse(&config.access)?)?;
    Ok(identities)
}

fn bind(key: &'static str, addr: Option<SocketAddr>) -> Result<Option<TcpListener>, SidecarError> {
    let Some(addr) = addr else { return Ok(None) };
    let bound = listeners::bind_tcp(addr).map(Some);
    bound.map_err(|source| SidecarError::Bind { key, addr, source })
}

/// Returns the connections of joining nodes, if this node lets others join.
fn joins(config: &Config, node: &Node) -> Result<Option<mpsc::Receiver<Guest>>, SidecarError> {
    let is_issuer = config.tls_dir.as_deref().is_some_and(join::Issuer::is_in);
    if !is_issuer || node.addr().is_none() {
        return Ok(None);
    }
    let (key, addr) = ("listen", config.node.listen);
    node.guests()
        .map(Some)
        .map_err(|source| match source.kind() {
            io::ErrorKind::AddrInUse => PortTaken::tcp(addr).into(),
            _ => SidecarError::Bind { key, addr, source },
        })
}

async fn bind_unix(config: &GatewayConfig) -> Result<Option<UnixSocketListener>, SidecarError> {
    let Some(path) = &config.unix else {
        return Ok(None);
    };
    let bound = UnixSocketListener::bind(path, config.unix_mode).await;
    let path = path.clone();
    let listener = bound.map_err(|source| SidecarError::BindUnix { path, source })?;
    Ok(Some(listener))
}

/// Why a sidecar did not start. Nothing of it is left running.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SidecarError {
    /// The address of a listener cannot be bound.
    #[error("cannot listen on {addr} (setting `{key}`)")]
    Bind {
        /// The listener's key in the config: `client`, `http`, `listen` or `gateway.websocket`.
        key: &'static str,
        /// The address.
        addr: SocketAddr,
        /// The cause.
        #[source]
        source: io::Error,
    },
    /// Another program has the TCP port for nodes that join.
    #[error(transparent)]
    PortTaken(#[from] PortTaken),
    /// The path of the Unix socket cannot be bound.
    #[error("cannot listen on {} (setting `gateway.unix`)", path.display())]
    BindUnix {
        /// The path.
        path: PathBuf,
        /// The cause.
        #[source]
        source: io::Error,
    },
    /// The TLS settings for clients are invalid, or their files are.
    #[error("cannot serve TLS to clients")]
    Tls(#[from] TlsError),
    /// The system does not return the address that was bound.
    #[error("cannot read the address of a listener")]
    Address(#[source] io::Error),
    /// The configuration is invalid.
    #[error("invalid configuration")]
    Config(#[from] ConfigError),
    /// The identities or roles are invalid.
    #[error("invalid configuration")]
    Identities(#[from] IdentitiesError),
    /// A key for signed tokens is invalid.
    #[error("invalid configuration")]
    TokenKey(#[from] TokenKeyError),
    /// Spans cannot be exported.
    #[error("cannot export spans to `tracing.endpoint`")]
    Tracing(#[source] Box<dyn std::error::Error + Send + Sync>),
    /// The stored revocations of users' tokens are unreadable or damaged.
    #[error(transparent)]
    Revocations(#[from] StoredRevocationsError),
    /// The node did not start.
    #[error("the node did not start")]
    Node(#[from] StartError),
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[tokio::test]
    async fn an_address_in_use_is_found_before_the_node_starts() {
        let taken = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = taken.local_addr().unwrap();
        let config = Config {
            client: None,
            http: Some(addr),
            ..Config::default()
        };
        let error = Sidecar::start(config, None).await.unwrap_err();
        assert_matches!(error, SidecarError::Bind { key: "http", addr: a, .. } if a == addr);
    }

    #[tokio::test]
    async fn listener_can_be_disabled() {
        let any = "127.0.0.1:0".parse().unwrap();
        let config = Config {
            client: Some(any),
            http: None,
            ..Config::default()
        };
        let sidecar = Sidecar::start(config, None).await.unwrap();
        assert!(sidecar.client_addr().is_some_and(|addr| addr.port() > 0));
        assert_eq!(sidecar.http_addr(), None);
        sidecar.node().leave().await;
    }
}
