use std::collections::HashMap;
use std::net::{SocketAddr, UdpSocket as StdUdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::{Context, Result};
use quinn::crypto::rustls::QuicClientConfig;
use quinn::{ClientConfig, Endpoint};
use rustls::RootCertStore;
use rustls::crypto::aws_lc_rs::default_provider;
use tokio::net::UdpSocket;
use tokio::time::Instant;

/// First packets of QUIC connections, as anyone can send them without a certificate.
///
/// They are well-formed, and each belongs to another connection. Half of them ask for a handshake,
/// and half close the connection at once.
#[derive(Debug)]
pub struct FirstPackets(Vec<Vec<u8>>);

/// A flood of first packets from many ports. It sends nothing after them and reads no answers.
/// Dropping it ends it.
#[derive(Debug)]
pub struct Flood {
    sent: Arc<AtomicU64>,
    begun: Instant,
    over: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl FirstPackets {
    /// Collects `count` packets from a QUIC client.
    pub async fn make(count: usize) -> Result<Self> {
        let config = client_config()?;
        let client = Endpoint::client("127.0.0.1:0".parse()?)?;
        let server = UdpSocket::bind("127.0.0.1:0").await?;
        let mut packets = HashMap::new();
        while packets.len() < count {
            let name = "node.cluster.example";
            let attempt = client.connect_with(config.clone(), server.local_addr()?, name)?;
            let (id, hello) = loop {
                let (id, packet) = next(&server).await?;
                // Otherwise it is the closing packet of an earlier attempt.
                if !packets.contains_key(&id) {
                    break (id, packet);
                }
            };
            drop(attempt);
            if packets.len().is_multiple_of(2) {
                packets.insert(id, hello);
                continue;
            }
            let goodbye = loop {
                let (other, packet) = next(&server).await?;
                if other == id {
                    break packet;
                }
            };
            packets.insert(id, goodbye);
        }
        Ok(Self(packets.into_values().collect()))
    }

    /// Sends the packets again and again, at this rate to each address.
    pub fn flood(self, to: Vec<SocketAddr>, per_second: u64) -> Result<Flood> {
        let sockets = (0..SOCKETS).map(|_| StdUdpSocket::bind("0.0.0.0:0"));
        let sockets = sockets.collect::<Result<Vec<_>, _>>()?;
        let (sent, over) = (Arc::<AtomicU64>::default(), Arc::<AtomicBool>::default());
        let (count, end, begun) = (sent.clone(), over.clone(), Instant::now());
        let thread = thread::spawn(move || {
            let mut pairs = self.0.iter().cycle().zip(sockets.iter().cycle());
            while !end.load(Relaxed) {
                let due = begun.elapsed().as_micros() as u64 * per_second / 1_000_000;
                let overdue = due.saturating_sub(count.load(Relaxed));
                for (packet, socket) in pairs.by_ref().take(overdue as usize) {
                    for address in &to {
                        // A packet that does not fit the send buffer is lost, like
                        // others on the network.
                        let _ = socket.send_to(packet, address);
                    }
                    count.fetch_add(1, Relaxed);
                }
                thread::sleep(PAUSE);
            }
        });
        Ok(Flood {
            sent,
            begun,
            over,
            thread: Some(thread),
        })
    }
}

impl Flood {
    /// Returns the number of packets sent to each address.
    pub fn sent(&self) -> u64 {
        self.sent.load(Relaxed)
    }

    /// Returns the average rate of packets to each address.
    pub fn per_second(&self) -> f64 {
        self.sent() as f64 / self.begun.elapsed().as_secs_f64()
    }
}

impl Drop for Flood {
    fn drop(&mut self) {
        self.over.store(true, Relaxed);
        if let Some(thread) = self.thread.take() {
            // The thread cannot panic, and nothing could handle the error.
            let _ = thread.join();
        }
    }
}

fn client_config() -> Result<ClientConfig> {
    let mut provider = default_provider();
    // The whole ClientHello then fits into the first packet, which thus costs the node a signature.
    provider.kx_groups = vec![rustls::crypto::aws_lc_rs::kx_group::X25519];
    let mut tls = rustls::ClientConfig::builder_with_provider(provider.into())
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .with_root_certificates(RootCertStore::empty())
        .with_no_client_auth();
    // Without this protocol name, a node would end the handshake before it does much work.
    tls.alpn_protocols = vec![b"tidings/1".to_vec()];
    Ok(ClientConfig::new(Arc::new(QuicClientConfig::try_from(
        tls,
    )?)))
}

/// Returns the next packet of a client, and the id of its connection.
async fn next(server: &UdpSocket) -> Result<(Vec<u8>, Vec<u8>)> {
    let mut packet = vec![0; 2048];
    let length = server.recv(&mut packet).await?;
    packet.truncate(length);
    // A long header has one byte of flags, four of the version, and one with the length of the id.
    let (_, rest) = packet
        .split_at_checked(5)
        .context("the packet has no long header")?;
    let (&length, rest) = rest
        .split_first()
        .context("the packet has no connection ID")?;
    let id = rest
        .get(..length.into())
        .context("the connection ID is cut off")?
        .to_vec();
    Ok((id, packet))
}

/// A prime number, so that each packet comes from another port each time.
const SOCKETS: usize = 61;
const PAUSE: Duration = Duration::from_millis(1);
