//! The floor between nodes: one QUIC stream in each direction, without framing, routes or queues.
//!
//! For throughput, it carries writes of 64 KiB, with MTU discovery up to 6,500 bytes. For `join`, it
//! carries one message that is signed and verified with Ed25519.

use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result};
use aws_lc_rs::signature::{ED25519, Ed25519KeyPair, KeyPair, UnparsedPublicKey};
use quinn::crypto::rustls::QuicClientConfig;
use quinn::rustls::crypto::aws_lc_rs::cipher_suite;
use quinn::rustls::pki_types::pem::PemObject;
use quinn::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use quinn::rustls::{self, RootCertStore};
use quinn::udp::UdpSocketState;
use quinn::{
    ClientConfig, Connection, Endpoint, EndpointConfig, MtuDiscoveryConfig, RecvStream, SendStream,
    ServerConfig, TokioRuntime, TransportConfig,
};
use tokio::sync::OnceCell;
use tokio::time::sleep;

use crate::library::driver::{Header, Library, Publisher, Subscriber, drive};
use crate::library::embedded::{JOIN_PAUSE, JOINS};
use crate::library::job::{self, Job, Load, Mode, Report, Role, now};

/// The load that shows the stream's capacity. A perfect node would batch small messages like this.
pub(crate) const BULK: Load = Load {
    mode: Mode::Flood,
    subscribers: 1,
    payload_bytes: 64 << 10,
};
const MTU_MAX: u16 = 6_500;
/// The size of the socket buffers and of the stream's window, as in a node.
const BUFFER_BYTES: u32 = 4 << 20;
/// A name in the receiver's certificate.
pub(crate) const SERVER_NAME: &str = "n1.node.load";

struct BareQuinn {
    job: Job,
    endpoint: Endpoint,
    connection: OnceCell<Connection>,
}

#[expect(
    clippy::disallowed_types,
    reason = "one task writes, so the lock never waits"
)]
struct Writer(tokio::sync::Mutex<SendStream>);

struct Reader {
    connection: Connection,
    /// A stream appears only with its first bytes.
    stream: Option<RecvStream>,
    payload_bytes: usize,
}

/// Runs the peer process.
pub(crate) fn serve(job: &str) -> Result<()> {
    job::serve(job, |job| async move {
        let address = match job.role {
            Role::Receiver => job.address,
            _ => (Ipv4Addr::LOCALHOST, 0).into(),
        };
        let quinn = BareQuinn {
            job: job.clone(),
            endpoint: endpoint(&job.tls_dir, address)?,
            connection: OnceCell::new(),
        };
        match job.load.mode {
            Mode::Join => quinn.announce().await,
            _ => drive(quinn, &job).await,
        }
    })
}

/// Returns an endpoint with the packet size, buffers and cipher of a node.
pub(crate) fn endpoint(tls_dir: &Path, address: SocketAddr) -> Result<Endpoint> {
    let mut discovery = MtuDiscoveryConfig::default();
    discovery.upper_bound(MTU_MAX);
    let mut transport = TransportConfig::default();
    transport.mtu_discovery_config(Some(discovery));
    transport.stream_receive_window(BUFFER_BYTES.into());
    let transport = Arc::new(transport);

    let certificate = |name| CertificateDer::from_pem_file(tls_dir.join(name));
    let key = PrivateKeyDer::from_pem_file(tls_dir.join("node-key.pem"))?;
    let mut server = ServerConfig::with_single_cert(vec![certificate("node.pem")?], key)?;
    server.transport_config(Arc::clone(&transport));
    let mut roots = RootCertStore::empty();
    roots.add(certificate("ca.pem")?)?;
    let mut provider = quinn::rustls::crypto::aws_lc_rs::default_provider();
    provider.cipher_suites = vec![cipher_suite::TLS13_AES_128_GCM_SHA256];
    let tls = rustls::ClientConfig::builder_with_provider(provider.into())
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .with_root_certificates(roots)
        .with_no_client_auth();
    let mut client = ClientConfig::new(Arc::new(QuicClientConfig::try_from(tls)?));
    client.transport_config(transport);

    let socket = UdpSocket::bind(address)?;
    let state = UdpSocketState::new((&socket).into())?;
    state.set_recv_buffer_size((&socket).into(), BUFFER_BYTES as usize)?;
    state.set_send_buffer_size((&socket).into(), BUFFER_BYTES as usize)?;
    let mut config = EndpointConfig::default();
    config.max_udp_payload_size(MTU_MAX)?;
    let mut endpoint = Endpoint::new(config, Some(server), socket, Arc::new(TokioRuntime))?;
    endpoint.set_default_client_config(client);
    Ok(endpoint)
}

impl BareQuinn {
    async fn connection(&self) -> Result<&Connection> {
        let Self { endpoint, job, .. } = self;
        let connect = || async {
            Ok(match job.role {
                Role::Receiver => endpoint.accept().await.context("no peer")?.await?,
                _ => endpoint.connect(job.address, SERVER_NAME)?.await?,
            })
        };
        self.connection.get_or_try_init(connect).await
    }

    /// Does the least that a join needs: one peer signs a record, and the other verifies it.
    async fn announce(&self) -> Result<()> {
        const RECORD: &[u8] = b"a topic and its member";
        let key = Ed25519KeyPair::from_seed_unchecked(&[1; 32])?;
        let public = UnparsedPublicKey::new(&ED25519, key.public_key());
        job::listening();
        let (connection, mut report) = (self.connection().await?, Report::default());
        if self.job.role == Role::Sender {
            let mut stream = connection.open_uni().await?;
            job::ready().await?;
            for _ in 0..JOINS {
                sleep(JOIN_PAUSE).await;
                report.started.push(now());
                stream.write_all(key.sign(RECORD).as_ref()).await?;
                report.published += 1;
            }
        } else {
            let verifying = async {
                let (mut stream, mut signature) = (connection.accept_uni().await?, [0; 64]);
                for _ in 0..JOINS {
                    stream.read_exact(&mut signature).await?;
                    public.verify(RECORD, &signature)?;
                    report.ended.push(now());
                    report.delivered += 1;
                }
                Ok(())
            };
            tokio::try_join!(verifying, job::ready())?;
        }
        job::finish(&report).await
    }
}

impl Library for BareQuinn {
    type Publisher = Writer;
    type Subscriber = Reader;

    async fn publisher(&self, _: &'static str) -> Result<Writer> {
        Ok(Writer(self.connection().await?.open_uni().await?.into()))
    }

    async fn subscriber(&self, _: &'static str) -> Result<Reader> {
        Ok(Reader {
            connection: self.connection().await?.clone(),
            stream: None,
            payload_bytes: self.job.load.payload_bytes,
        })
    }
}

impl Publisher for Writer {
    async fn publish(&self, payload: Vec<u8>) -> Result<()> {
        Ok(self.0.lock().await.write_chunk(payload.into()).await?)
    }
}

impl Subscriber for Reader {
    async fn receive(&mut self) -> Result<Header> {
        let stream = match &mut self.stream {
            Some(stream) => stream,
            none => none.insert(self.connection.accept_uni().await?),
        };
        let mut header = Header::default();
        stream.read_exact(&mut header).await?;
        let mut missing = self.payload_bytes - header.len();
        while missing > 0 {
            let chunk = stream.read_chunk(missing, true).await?;
            missing -= chunk.context("the stream has ended")?.bytes.len();
        }
        Ok(header)
    }
}
