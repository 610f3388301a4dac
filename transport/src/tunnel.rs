//! TCP connections that carry the packets of a link where UDP is blocked.
//!
//! Both ends prove their membership with TLS. After that each packet follows its length, a `u16` in
//! big-endian order. The link inside is an ordinary QUIC connection. A tunnel ends soon after its link,
//! and the link ends with its tunnel.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use quinn::udp::RecvMeta;
use rustls::pki_types::ServerName;
use tidings_identity::NodeId;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::task::consume_budget;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_rustls::{TlsConnector, TlsStream};
use tracing::debug;

use crate::auth::tls;
use crate::link::links::Links;
use crate::socket::Socket;
use crate::socket::route::Route;
use crate::socket::tunnels::Tunnel;
use crate::{ByteStream, CloseCode, TcpOrigin, TcpPath};

type Secured = TlsStream<Box<dyn ByteStream>>;

/// Opens a connection that has passed TLS, on the first path that works. TLS is part of the race,
/// because some firewalls accept every connection and then drop it.
pub(crate) async fn connect(links: &Links, addr: SocketAddr) -> io::Result<Secured> {
    let connected = try_paths(links, addr, links.config.handshake_timeout.get()).await;
    connected.map_err(TcpPath::combine)
}

/// Like [`connect`], but returns the failure of each path. TCP and TLS may each take `step_max`.
pub(crate) async fn try_paths(
    links: &Links,
    addr: SocketAddr,
    step_max: Duration,
) -> Result<Secured, Vec<(TcpPath, io::Error)>> {
    let advertised = |peer: &NodeId| links.decide(|mesh| mesh.kept_at(peer));
    let paths = links
        .seed_names
        .paths(addr, links.config.proxy.as_ref(), advertised);
    let deadline = Instant::now() + step_max;
    let attempt = |path: TcpPath| async move {
        let connecting = links.tasks.net().connect_stream(addr, origin(links, &path));
        let stream = timeout_at(deadline, connecting)
            .await
            .map_err(|_| path.timed_out())??;
        let secured = timeout(step_max, secure(links, stream)).await;
        secured.map_err(|_| path.error(io::ErrorKind::NotConnected, STALLED))?
    };
    let (_, stream) = TcpPath::race(paths, step_max / HEAD_STARTS_PER_STEP, attempt).await?;
    if let Some(node) = peer(&stream) {
        links.seed_names.record_answer(addr, &node);
    }
    Ok(stream)
}

/// A direct connection comes from the same address as the node's UDP packets if it can, so that the
/// same routes and firewall rules apply.
fn origin<'a>(links: &Links, TcpPath { addr, proxy }: &'a TcpPath) -> TcpOrigin<'a> {
    let ip = links.local.listen.ip();
    let can_reach = ip.is_ipv4() == addr.is_ipv4() && ip.is_loopback() == addr.ip().is_loopback();
    match proxy {
        Some(proxy) => TcpOrigin::Proxy(proxy),
        None if can_reach && !ip.is_unspecified() => TcpOrigin::Address(ip),
        None => TcpOrigin::Any,
    }
}

/// Performs the TLS handshake as the dialler. Any node of the cluster may answer.
async fn secure(links: &Links, stream: Box<dyn ByteStream>) -> io::Result<Secured> {
    let name = ServerName::try_from(links.credentials.cluster.any_node());
    let connector = TlsConnector::from(links.credentials.tunnel().client);
    let connecting = connector.connect(name.map_err(io::Error::other)?, stream);
    Ok(connecting.await?.into())
}

/// Returns the node at the other end.
pub(crate) fn peer(stream: &Secured) -> Option<NodeId> {
    tls::subject(stream.get_ref().1.peer_certificates()?).map(|(node, _)| node)
}

/// Starts to carry packets. Returns the address under which QUIC reaches the other end.
pub(crate) fn start(
    links: &Arc<Links>,
    stream: Secured,
    remote: SocketAddr,
) -> io::Result<SocketAddr> {
    let tunnel = peer(&stream).and_then(|peer| links.socket.tunnels.open(peer, remote));
    let tunnel = tunnel.ok_or_else(|| io::Error::other("the peer has too many tunnels"))?;
    let addr = links.socket.address(Route::Tunnel(tunnel.id));
    links
        .tasks
        .spawn(carry(Arc::clone(links), stream, tunnel, addr));
    Ok(addr)
}

async fn carry(links: Arc<Links>, stream: Secured, tunnel: Arc<Tunnel>, addr: SocketAddr) {
    let link = || {
        let mut all = links.links_up().into_iter();
        all.find(|link| link.connection.remote_address() == addr)
    };
    let unused = async {
        loop {
            // Long enough for both steps of a link's handshake.
            sleep(2 * links.config.handshake_timeout.get()).await;
            if link().is_none() {
                return Ok(());
            }
        }
    };
    let (reader, writer) = tokio::io::split(stream);
    let end = tokio::select! {
        end = read(reader, &links.socket, addr) => end,
        end = write(writer, &tunnel) => end,
        end = unused => end,
    };
    debug!(remote = %links.socket.describe(addr).1, ?end, "a tunnel has ended");
    links.socket.tunnels.close(tunnel.id);
    if let Some(link) = link() {
        // QUIC may not have read the last packets yet, and they may say why the link ends.
        sleep(LAST_PACKETS_WAIT).await;
        CloseCode::Gone.close(&link.connection);
    }
}

async fn read(
    mut stream: impl AsyncRead + Unpin,
    socket: &Socket,
    addr: SocketAddr,
) -> io::Result<()> {
    let mut packet = Vec::new();
    loop {
        let len = usize::from(stream.read_u16().await?);
        packet.resize(len, 0);
        stream.read_exact(&mut packet).await?;
        let meta = RecvMeta {
            addr,
            len,
            stride: len,
            ..RecvMeta::default()
        };
        socket.receive(&meta, &mut packet);
        consume_budget().await;
    }
}

async fn write(mut stream: impl AsyncWrite + Unpin, tunnel: &Tunnel) -> io::Result<()> {
    loop {
        stream.write_all(&tunnel.next().await).await?;
        stream.flush().await?;
    }
}

const STALLED: &str = "the connection opens, but nothing answers on it";
/// The last of three paths still has two thirds of the time.
const HEAD_STARTS_PER_STEP: u32 = 6;
const LAST_PACKETS_WAIT: Duration = Duration::from_millis(100);
