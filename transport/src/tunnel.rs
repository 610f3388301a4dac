//! TCP connections that carry the packets of a link where UDP is blocked.
//!
//! Both ends prove their membership with TLS. After that each packet follows its length, a `u16` in
//! big-endian order. The link inside is an ordinary QUIC connection. A tunnel ends soon after its link,
//! and the link ends with its tunnel.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use quinn::udp::RecvMeta;
use rustls::pki_types::ServerName;
use tidings_identity::NodeId;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::task::consume_budget;
use tokio::time::sleep;
use tokio_rustls::{TlsConnector, TlsStream};
use tracing::debug;

use crate::auth::tls;
use crate::link::links::Links;
use crate::socket::Socket;
use crate::socket::route::Route;
use crate::socket::tunnels::Tunnel;
use crate::{ByteStream, CloseCode, TcpOrigin};

type Secured = TlsStream<Box<dyn ByteStream>>;

/// Opens a TCP connection, through the proxy if the settings name one. Otherwise it comes from the same
/// address as the node's UDP packets if it can, so that the same routes and firewall rules apply.
pub(crate) async fn connect(links: &Links, addr: SocketAddr) -> io::Result<Box<dyn ByteStream>> {
    let ip = links.local.listen.ip();
    let can_reach = ip.is_ipv4() == addr.is_ipv4() && ip.is_loopback() == addr.ip().is_loopback();
    let origin = match &links.config.proxy {
        Some(proxy) => TcpOrigin::Proxy(proxy),
        None if can_reach && !ip.is_unspecified() => TcpOrigin::Address(ip),
        None => TcpOrigin::Any,
    };
    links.tasks.net().connect_stream(addr, origin).await
}

/// Performs the TLS handshake as the dialler. Any node of the cluster may answer.
pub(crate) async fn secure(links: &Links, stream: Box<dyn ByteStream>) -> io::Result<Secured> {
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

const LAST_PACKETS_WAIT: std::time::Duration = std::time::Duration::from_millis(100);
