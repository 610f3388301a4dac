use std::any::Any;
use std::fmt::Debug;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, SystemTime};

use quinn::udp::UdpSocketState;
use quinn::{AsyncUdpSocket, EndpointConfig, Runtime, TimeSource, TokioRuntime};
use rustls::pki_types::UnixTime;
use rustls::time_provider::TimeProvider;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpSocket, TcpStream};

use crate::Proxy;

/// Everything that differs between a real network and a simulated one: sockets, timers, tasks, the
/// wall clock and the random source of the endpoint.
///
/// It is the only seam: the rest of the transport runs unchanged with another `Net`.
pub trait Net: Debug + Send + Sync + 'static {
    /// Opens a UDP socket for a node. Port 0 selects any free port.
    ///
    /// # Errors
    /// Returns the system's error if the address cannot be bound. Nothing is left open.
    fn open(&self, listen: SocketAddr) -> io::Result<Arc<dyn AsyncUdpSocket>>;

    /// Listens on a TCP port, for peers whose UDP is blocked.
    ///
    /// # Errors
    /// Returns the system's error if the address cannot be bound. By default TCP is
    /// [unsupported](io::ErrorKind::Unsupported).
    fn listen_tcp(&self, listen: SocketAddr) -> io::Result<TcpListener> {
        let _ = listen;
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Opens a TCP connection. By default TCP is [unsupported](io::ErrorKind::Unsupported).
    fn connect_tcp<'a>(&'a self, target: SocketAddr, origin: TcpOrigin<'a>) -> Connecting<'a> {
        let _ = (target, origin);
        Box::pin(async { Err(io::ErrorKind::Unsupported.into()) })
    }

    /// Listens for the connections that carry tunnels, by default with [`listen_tcp`](Self::listen_tcp).
    /// A network without the system's sockets implements this method instead.
    ///
    /// # Errors
    /// Returns an error if the address cannot be bound.
    fn listen_streams(&self, listen: SocketAddr) -> io::Result<Box<dyn StreamListener>> {
        Ok(Box::new(self.listen_tcp(listen)?))
    }

    /// Opens a connection for a tunnel, by default with [`connect_tcp`](Self::connect_tcp). A network
    /// without the system's sockets implements this method instead.
    fn connect_stream<'a>(
        &'a self,
        target: SocketAddr,
        origin: TcpOrigin<'a>,
    ) -> Connecting<'a, Box<dyn ByteStream>> {
        Box::pin(async move { self.connect_tcp(target, origin).await.map(byte_stream) })
    }

    /// Returns the size of the receive buffer that an [opened](Self::open) socket gets, if it is known.
    fn socket_buffer_bytes(&self) -> Option<usize> {
        None
    }

    /// Returns the address of this machine from which packets to `target` would come. Sends
    /// nothing.
    ///
    /// # Errors
    /// Returns the system's error if there is no route to `target`. By default there is none.
    fn source_addr(&self, target: SocketAddr) -> io::Result<IpAddr> {
        let _ = target;
        Err(io::ErrorKind::NetworkUnreachable.into())
    }

    /// Returns whether this machine has the address now, whatever the port. For `::` and `0.0.0.0`
    /// it returns whether the machine has that family. By default an address never goes away.
    fn has_addr(&self, addr: SocketAddr) -> bool {
        let _ = addr;
        true
    }

    /// Returns whether links on this network have change streams, as by default. Without them, gossip alone
    /// carries the members, and a message may overtake its publisher's subscriptions. Only tests need that.
    #[doc(hidden)]
    fn has_change_streams(&self) -> bool {
        true
    }

    /// Returns the timers, tasks and monotonic clock for quinn.
    fn runtime(&self) -> Arc<dyn Runtime>;

    /// Runs a task of the node. A simulated network does not run it while its host stands still.
    fn spawn(&self, task: Task) {
        self.runtime().spawn(task);
    }

    /// Returns the wall-clock time since the Unix epoch. The transport checks the validity of
    /// certificates against it, in handshakes and while links are up, and the age of the address
    /// tokens from Retry packets.
    fn unix_time(&self) -> Duration;

    /// Returns the endpoint's random seed, connection ids and reset key. By default they are drawn
    /// from the system.
    fn endpoint_config(&self) -> EndpointConfig {
        EndpointConfig::default()
    }
}

/// Where a TCP connection comes from.
#[derive(Debug, Clone, Copy)]
pub enum TcpOrigin<'a> {
    /// The address of this machine that its routes select.
    Any,
    /// This address of the machine.
    Address(IpAddr),
    /// This proxy.
    Proxy(&'a Proxy),
}

/// A task that a [`Net`] runs.
pub type Task = Pin<Box<dyn Future<Output = ()> + Send>>;

/// The future that [`Net::connect_tcp`] and [`Net::connect_stream`] return.
pub type Connecting<'a, S = TcpStream> = Pin<Box<dyn Future<Output = io::Result<S>> + Send + 'a>>;

/// A TCP connection, real or simulated.
pub trait ByteStream: AsyncRead + AsyncWrite + Any + Debug + Send + Sync + Unpin {}

impl<S: AsyncRead + AsyncWrite + Any + Debug + Send + Sync + Unpin> ByteStream for S {}

/// An open TCP port, real or simulated.
pub trait StreamListener: Debug + Send {
    /// Polls for the next connection and the address from which it comes.
    fn poll_accept(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<(Box<dyn ByteStream>, SocketAddr)>>;
}

impl StreamListener for TcpListener {
    fn poll_accept(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<(Box<dyn ByteStream>, SocketAddr)>> {
        Self::poll_accept(self, cx).map_ok(|(stream, addr)| (byte_stream(stream), addr))
    }
}

/// Prepares a connection for packets, which must not wait for further bytes.
pub(crate) fn byte_stream(stream: TcpStream) -> Box<dyn ByteStream> {
    // This fails only on a broken connection, which the first read reports.
    let _ = stream.set_nodelay(true);
    Box::new(stream)
}

/// The real network: the sockets of the operating system, tokio's timers and the system clock.
#[derive(Debug, Clone, Copy, Default)]
pub struct SystemNet;

impl Net for SystemNet {
    fn open(&self, listen: SocketAddr) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        self.runtime().wrap_udp_socket(bind_udp(listen)?.0)
    }

    fn listen_tcp(&self, listen: SocketAddr) -> io::Result<TcpListener> {
        // On Unix this also lets the node restart while its old connections are in TIME_WAIT.
        let listener = std::net::TcpListener::bind(listen)?;
        listener.set_nonblocking(true)?;
        TcpListener::from_std(listener)
    }

    fn connect_tcp<'a>(&'a self, target: SocketAddr, origin: TcpOrigin<'a>) -> Connecting<'a> {
        match origin {
            TcpOrigin::Proxy(proxy) => Box::pin(proxy.connect(target)),
            TcpOrigin::Address(ip) => Box::pin(connect_from(ip, target)),
            TcpOrigin::Any => Box::pin(TcpStream::connect(target)),
        }
    }

    fn socket_buffer_bytes(&self) -> Option<usize> {
        let (socket, state) = bind_udp((Ipv4Addr::LOCALHOST, 0).into()).ok()?;
        let bytes = state.recv_buffer_size((&socket).into()).ok()?;
        // Linux reports twice what it has granted, to cover its own bookkeeping.
        Some(if cfg!(target_os = "linux") {
            bytes / 2
        } else {
            bytes
        })
    }

    fn source_addr(&self, target: SocketAddr) -> io::Result<IpAddr> {
        let any: IpAddr = match target {
            SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
            SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
        };
        let socket = UdpSocket::bind((any, 0))?;
        // For UDP this only selects the route.
        socket.connect(target)?;
        Ok(socket.local_addr()?.ip())
    }

    fn has_addr(&self, mut addr: SocketAddr) -> bool {
        addr.set_port(0);
        UdpSocket::bind(addr).is_ok()
    }

    fn runtime(&self) -> Arc<dyn Runtime> {
        Arc::new(TokioRuntime)
    }

    #[expect(
        clippy::disallowed_methods,
        reason = "this is where the wall clock is read"
    )]
    fn unix_time(&self) -> Duration {
        // With a clock before 1970 no certificate would be valid anyway.
        SystemTime::now()
            .duration_since(SystemTime::UNIX_EPOCH)
            .unwrap_or_default()
    }
}

/// An IPv6 socket reports IPv4 addresses in their IPv6 form.
pub(crate) fn canonical(addr: SocketAddr) -> SocketAddr {
    match addr.ip().to_canonical() {
        ip if ip.is_ipv4() => SocketAddr::new(ip, addr.port()),
        _ => addr,
    }
}

async fn connect_from(ip: IpAddr, target: SocketAddr) -> io::Result<TcpStream> {
    let socket = match ip {
        IpAddr::V4(_) => TcpSocket::new_v4()?,
        IpAddr::V6(_) => TcpSocket::new_v6()?,
    };
    socket.bind((ip, 0).into())?;
    socket.connect(target).await
}

fn bind_udp(listen: SocketAddr) -> io::Result<(UdpSocket, UdpSocketState)> {
    let socket = UdpSocket::bind(listen)?;
    let state = UdpSocketState::new((&socket).into())?;
    // One socket carries the traffic of all links, and the system's default buffer of some 200
    // kB overflows in a burst. The system may grant less than this. That costs retransmissions,
    // not correctness, so a refusal is not an error.
    let _ = state.set_recv_buffer_size((&socket).into(), SOCKET_BUFFER_BYTES);
    let _ = state.set_send_buffer_size((&socket).into(), SOCKET_BUFFER_BYTES);
    Ok((socket, state))
}

/// The wall clock of a network, in the form that rustls and quinn need.
#[derive(Debug)]
pub(crate) struct WallClock(pub(crate) Arc<dyn Net>);

impl TimeProvider for WallClock {
    fn current_time(&self) -> Option<UnixTime> {
        Some(UnixTime::since_unix_epoch(self.0.unix_time()))
    }
}

impl TimeSource for WallClock {
    fn now(&self) -> SystemTime {
        SystemTime::UNIX_EPOCH + self.0.unix_time()
    }
}

/// The size of the buffers that [`SystemNet`] asks for.
pub const SOCKET_BUFFER_BYTES: usize = 4 << 20;
