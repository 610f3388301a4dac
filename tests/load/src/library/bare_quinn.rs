//! The floor between nodes: one QUIC stream in each direction, without framing, routes or queues.

use std::net::{Ipv4Addr, UdpSocket};
use std::sync::Arc;

use anyhow::{Context, Result};
use quinn::rustls::RootCertStore;
use quinn::rustls::pki_types::pem::PemObject;
use quinn::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use quinn::udp::UdpSocketState;
use quinn::{
    ClientConfig, Connection, Endpoint, EndpointConfig, MtuDiscoveryConfig, RecvStream, SendStream,
    ServerConfig, TokioRuntime, TransportConfig,
};
use tokio::sync::OnceCell;

use crate::library::driver::{Header, Library, Publisher, Subscriber, drive};
use crate::library::job::{self, Job, Load, Mode, Role};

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
const SERVER_NAME: &str = "n1.node.load";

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
        let quinn = BareQuinn {
            job: job.clone(),
            endpoint: endpoint(&job)?,
            connection: OnceCell::new(),
        };
        drive(quinn, &job).await
    })
}

fn endpoint(job: &Job) -> Result<Endpoint> {
    let mut discovery = MtuDiscoveryConfig::default();
    discovery.upper_bound(MTU_MAX);
    let mut transport = TransportConfig::default();
    transport.mtu_discovery_config(Some(discovery));
    transport.stream_receive_window(BUFFER_BYTES.into());
    let transport = Arc::new(transport);

    let certificate = |name| CertificateDer::from_pem_file(job.tls_dir.join(name));
    let key = PrivateKeyDer::from_pem_file(job.tls_dir.join("node-key.pem"))?;
    let mut server = ServerConfig::with_single_cert(vec![certificate("node.pem")?], key)?;
    server.transport_config(Arc::clone(&transport));
    let mut roots = RootCertStore::empty();
    roots.add(certificate("ca.pem")?)?;
    let mut client = ClientConfig::with_root_certificates(Arc::new(roots))?;
    client.transport_config(transport);

    let socket = match job.role {
        Role::Receiver => UdpSocket::bind(job.address)?,
        _ => UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?,
    };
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
