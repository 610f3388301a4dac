use std::future::ready;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::pin::pin;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tidings::config::{Net, Proxy, SystemNet, TcpOrigin};
use tidings::gateway::TcpPath;
use tidings::identity::Authorities;
use tokio::net::{TcpStream, UdpSocket, lookup_host};
use tokio::time::error::Elapsed;
use tokio::time::{Instant, sleep, timeout};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::messages::{self, ANSWER_BYTES_MAX, Refusal, Request, Welcome};
use super::tls;
use super::token::Token;
use crate::address::Address;

/// Why a joining node got no certificate.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RequestError {
    /// The issuer cannot be reached.
    #[error(
        "cannot connect; name a running node of the cluster, and let TCP and UDP \
         through to its port; if this network needs a proxy, name it with --proxy"
    )]
    Connect(#[source] io::Error),
    /// The TLS library refuses the settings.
    #[error(transparent)]
    Tls(#[from] rustls::Error),
    /// The server has another authority than the token.
    #[error(
        "the server does not have the authority of this token, so the token was not sent; check \
         the address, or get a new token if the cluster has replaced its authority"
    )]
    OtherAuthority,
    /// The handshake failed for another reason.
    #[error(
        "the server takes no tokens: it is another program, it cannot pass them on to the node \
         on which `tidings init` ran, or the authority's key is offline"
    )]
    Handshake(#[source] io::Error),
    /// The request cannot be sent.
    #[error(transparent)]
    Send(io::Error),
    /// The answer cannot be read.
    #[error("{NO_ANSWER}")]
    Receive(#[source] io::Error),
    /// The issuer did not answer in time.
    #[error("{NO_ANSWER}")]
    Timeout(#[from] Elapsed),
    /// The issuer refuses the node.
    #[error(transparent)]
    Refused(#[from] Refusal),
}

/// Asks the issuer for a certificate. Returns the answer, and the path that has worked, which may lead
/// through the `proxy`.
///
/// The request is sent only after the server has proved that it has the key of the token's authority.
///
/// # Errors
/// A [`Refusal`], or the reason why there is no answer of that authority.
pub async fn request(
    proxy: Option<&Proxy>,
    issuer: &Address,
    token: &Token,
    request: &Request,
) -> Result<(Welcome, TcpPath), RequestError> {
    let connector = tls::connector(token.authority)?;
    let (path, mut stream) = connect(proxy, issuer, &connector).await?;
    let exchange = async {
        messages::send(&mut stream, request)
            .await
            .map_err(RequestError::Send)?;
        let answer = messages::receive::<Result<Welcome, Refusal>>(stream, ANSWER_BYTES_MAX);
        Ok::<_, RequestError>(answer.await.map_err(RequestError::Receive)??)
    };
    let welcome = timeout(ANSWER_MAX, exchange).await??;
    Ok((welcome, path))
}

/// Returns whether the token's authority has replaced one in this PEM text, as the issuer says. It does not
/// send the token.
///
/// # Errors
/// The reason why there is no answer of the token's authority.
pub async fn has_replaced(
    proxy: Option<&Proxy>,
    issuer: &Address,
    token: &Token,
    ca_pem: &[u8],
) -> Result<bool, RequestError> {
    let (_, stream) = connect(proxy, issuer, &tls::connector(token.authority)?).await?;
    let shown = stream.get_ref().1.peer_certificates().unwrap_or_default();
    let known = Authorities::parse(ca_pem);
    Ok(known.certificates().any(|der| shown.contains(&der.into())))
}

/// Returns whether a node at any of these addresses answers over UDP in time.
///
/// It needs no certificate: a QUIC server answers a first packet of an unknown version with a list of its
/// own versions (RFC 9000, section 6).
pub async fn any_answers_over_udp(addrs: &[SocketAddr], wait_max: Duration) -> bool {
    let probes = FuturesUnordered::from_iter(addrs.iter().copied().map(probe));
    let any = probes.any(|probed| ready(probed.is_ok()));
    timeout(wait_max, any).await.unwrap_or(false)
}

/// Repeats such a packet until it is answered, or the port turns out to be closed.
async fn probe(addr: SocketAddr) -> io::Result<()> {
    let socket = match addr {
        SocketAddr::V4(_) => UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).await?,
        SocketAddr::V6(_) => UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)).await?,
    };
    socket.connect(addr).await?;
    // A long header, a reserved version, and two connection ids.
    let id: [u8; 8] = rand::random();
    let mut packet = [&[0xc0, 0x1a, 0x2a, 0x3a, 0x4a, 8], &id[..], &[8], &id].concat();
    packet.resize(PACKET_BYTES, 0);
    let mut answer = [0; PACKET_BYTES];
    loop {
        socket.send(&packet).await?;
        match timeout(RETRY_DELAY, socket.recv(&mut answer)).await {
            Ok(Ok(5..)) if answer[1..5] == [0; 4] => return Ok(()),
            Ok(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused => {
                return Err(error);
            }
            Ok(_) => sleep(RETRY_DELAY).await,
            Err(_) => {}
        }
    }
}

type Connected = Result<(TcpPath, TlsStream<TcpStream>), RequestError>;

/// Looks the issuer up and connects to it. The proxy resolves the name if the lookup fails or is slow.
async fn connect(proxy: Option<&Proxy>, issuer: &Address, connector: &TlsConnector) -> Connected {
    let name = issuer.host_and_port();
    let name = issuer.host.parse::<IpAddr>().is_err().then_some(&*name);
    let paths_to = |addr| TcpPath::all(addr, name, proxy);
    let by_name = paths_to((Ipv4Addr::UNSPECIFIED, issuer.port).into());
    let mut lookup = pin!(lookup_host((&*issuer.host, issuer.port)));
    let addrs = match timeout(HEAD_START, &mut lookup).await {
        Ok(Ok(addrs)) => addrs,
        Ok(Err(error)) if by_name.is_empty() => return Err(RequestError::Connect(error)),
        Ok(Err(_)) => return try_paths(by_name, connector).await,
        Err(_) if by_name.is_empty() => lookup.await.map_err(RequestError::Connect)?,
        Err(_) => tokio::select! {
            Ok(addrs) = lookup => addrs,
            connected = try_paths(by_name, connector) => return connected,
        },
    };
    try_paths(addrs.flat_map(paths_to).collect(), connector).await
}

/// Tries again for a while, because the issuer may just be starting, and a load balancer may choose a
/// node that cannot forward the request.
async fn try_paths(mut paths: Vec<TcpPath>, connector: &TlsConnector) -> Connected {
    let deadline = Instant::now() + CONNECT_MAX;
    let mut retries = 0..RETRIES;
    loop {
        let attempt = |path| try_path(path, connector);
        let failures = match TcpPath::race(paths.clone(), HEAD_START, attempt).await {
            Ok(connected) => return Ok(connected),
            Err(failures) => failures,
        };
        let mut unreached = Vec::new();
        let mut reached = Vec::new();
        for (path, error) in failures {
            match error {
                RequestError::Connect(error) => unreached.push((path, error)),
                RequestError::Handshake(_) if !retries.is_empty() => reached.push(path),
                error => return Err(error),
            }
        }
        if !reached.is_empty() {
            retries.next();
            paths = reached;
        } else if Instant::now() >= deadline {
            return Err(RequestError::Connect(TcpPath::combine(unreached)));
        }
        sleep(RETRY_DELAY).await;
    }
}

async fn try_path(
    path: TcpPath,
    connector: &TlsConnector,
) -> Result<TlsStream<TcpStream>, RequestError> {
    let origin = path.proxy.as_ref().map_or(TcpOrigin::Any, TcpOrigin::Proxy);
    let stream = timeout(CONNECT_MAX, SystemNet.connect_tcp(path.addr, origin)).await;
    let stream = stream.unwrap_or_else(|_| Err(path.timed_out()));
    let handshake = connector.connect(
        path.addr.ip().into(),
        stream.map_err(RequestError::Connect)?,
    );
    timeout(ANSWER_MAX, handshake)
        .await?
        .map_err(explain_handshake)
}

fn explain_handshake(error: io::Error) -> RequestError {
    match error.get_ref().and_then(|cause| cause.downcast_ref()) {
        Some(rustls::Error::InvalidCertificate(_)) => RequestError::OtherAuthority,
        _ => RequestError::Handshake(error),
    }
}

const NO_ANSWER: &str =
    "there is no answer; run the command again, which costs no use of the token";
const CONNECT_MAX: Duration = Duration::from_secs(10);
/// How long a path, or the name server, is tried alone.
const HEAD_START: Duration = Duration::from_secs(1);
const RETRY_DELAY: Duration = Duration::from_millis(200);
const RETRIES: usize = 7;
/// A QUIC server ignores a smaller first packet.
const PACKET_BYTES: usize = 1_200;
/// Long enough to wait behind other connections.
const ANSWER_MAX: Duration = Duration::from_secs(60);
