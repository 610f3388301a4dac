//! A Byzantine member: it has a valid certificate and sends whatever a test wants.
//!
//! It implements docs/reference/protocol.md independently and shares no code with the nodes, except for TLS
//! and QUIC. So the tests also check that the nodes follow the documentation.

pub mod codec;
mod gossip_loop;
mod link;
mod scenario;
mod signed_state;

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use anyhow::Result;
use quinn::crypto::rustls::QuicClientConfig;
use quinn::{ClientConfig, Endpoint, IdleTimeout, TransportConfig, VarInt};
use rustls::RootCertStore;
use rustls::client::Resumption;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::SigningKey;

pub use codec::{GossipMessage, Run, Value, bucket_key};
pub use gossip_loop::{GossipLoop, ReceivedRecords};
pub use link::{ByzantineLink, Closed};
pub use scenario::{ByzantineScenario, wait_for_node};
pub use signed_state::SignedState;

use crate::{Cluster, create_certificate, in_time};

/// A Byzantine member.
#[derive(Debug)]
pub struct ByzantineMember {
    /// The member's current incarnation.
    pub run: Run,
    /// The topics that its change streams claim a member of, in the default scope.
    pub topics: Vec<String>,
    cluster: String,
    endpoint: Endpoint,
    key: Arc<dyn SigningKey>,
    chain: Vec<CertificateDer<'static>>,
    links: AtomicU64,
}

impl ByzantineMember {
    /// Creates a member with this name and a certificate of the cluster's authority.
    ///
    /// It runs on the host. It dials nodes, but they cannot dial it.
    pub fn new(cluster: &Cluster, name: &str) -> Result<Self> {
        let directory = tempfile::tempdir()?;
        let ca = cluster.directory().join("ca");
        create_certificate(&ca, directory.path(), name, &[])?;
        let file = |name: &str| directory.path().join(name);
        let chain =
            CertificateDer::pem_file_iter(file("node.pem"))?.collect::<Result<Vec<_>, _>>()?;
        let key = PrivateKeyDer::from_pem_file(file("node-key.pem"))?;
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_file(file("ca.pem"))?)?;
        let provider = Arc::new(default_provider());
        let mut tls = rustls::ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .with_root_certificates(roots)
            .with_client_auth_cert(chain.clone(), key.clone_key())?;
        tls.alpn_protocols = vec![b"tidings/1".to_vec()];
        tls.resumption = Resumption::disabled();
        let mut limits = TransportConfig::default();
        limits.max_concurrent_bidi_streams(VarInt::from_u32(1));
        limits.max_concurrent_uni_streams(VarInt::from_u32(16));
        limits.max_idle_timeout(Some(IdleTimeout::try_from(Duration::from_secs(5))?));
        limits.keep_alive_interval(Some(Duration::from_secs(1)));
        let mut config = ClientConfig::new(Arc::new(QuicClientConfig::try_from(tls)?));
        config.transport_config(Arc::new(limits));
        let mut endpoint = Endpoint::client((Ipv4Addr::UNSPECIFIED, 0).into())?;
        endpoint.set_default_client_config(config);
        // The host's own address in the network of the nodes.
        let node: SocketAddr = cluster.node(1)?.cluster.parse()?;
        let SocketAddr::V4(mut addr) = node else {
            anyhow::bail!("{node} is not an IPv4 address");
        };
        let [a, b, c, _] = addr.ip().octets();
        addr.set_ip(Ipv4Addr::new(a, b, c, 254));
        addr.set_port(endpoint.local_addr()?.port());
        let run = Run {
            node: name.to_owned(),
            incarnation: 1,
            addr: addr.into(),
        };
        Ok(Self {
            run,
            topics: Vec::new(),
            cluster: cluster.name().to_owned(),
            endpoint,
            key: rustls::crypto::aws_lc_rs::sign::any_supported_type(&key)?,
            chain,
            links: AtomicU64::new(0),
        })
    }

    /// Dials a node and exchanges Hello messages.
    ///
    /// # Errors
    /// With [`Closed`] as a cause when the node closes the connection before it is a link.
    pub async fn link(&self, addr: SocketAddr) -> Result<ByzantineLink> {
        let number = self.links.fetch_add(1, Relaxed) + 1;
        let attempt = self
            .endpoint
            .connect(addr, &format!("node.{}", self.cluster))?;
        let connection = in_time("a connection", attempt).await??;
        let changes = codec::snapshot("default", &self.topics);
        let opened = ByzantineLink::open(connection.clone(), &self.run, number, changes).await;
        opened.map_err(|error| match connection.close_reason() {
            Some(reason) => match Closed::of(&reason) {
                Ok(closed) => closed.into(),
                Err(other) => other,
            },
            None => error,
        })
    }

    /// Returns the initial gossip state of the current incarnation.
    pub fn signed_state(&self, buckets: u32) -> Result<SignedState> {
        let (run, key) = (self.run.clone(), Arc::clone(&self.key));
        SignedState::begin(&self.cluster, run, key, &self.chain, buckets)
    }
}
