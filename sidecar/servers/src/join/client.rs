use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use tidings::config::{Net, Proxy, SystemNet, TcpOrigin};
use tokio::net::{TcpStream, UdpSocket, lookup_host};
use tokio::time::error::Elapsed;
use tokio::time::{Instant, sleep, timeout};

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
         the address"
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

/// Asks the issuer for a certificate. Returns the answer, and the address that gave it.
///
/// The request is sent only after the server has proved that it has the key of the token's authority.
///
/// # Errors
/// A [`Refusal`], or the reason why there is no answer of that authority.
pub async fn request(
    issuer: &Address,
    token: &Token,
    request: &Request,
) -> Result<(Welcome, SocketAddr), RequestError> {
    request_through(None, issuer, token, request).await
}

/// Works like [`request`], through a proxy if there is one.
///
/// # Errors
/// As [`request`].
pub async fn request_through(
    proxy: Option<&Proxy>,
    issuer: &Address,
    token: &Token,
    request: &Request,
) -> Result<(Welcome, SocketAddr), RequestError> {
    // A load balancer may choose a node that cannot forward the request, such as one that is starting.
    for attempt in 0..RETRIES {
        match request_once(proxy, issuer, token, request, attempt).await {
            Err(RequestError::Handshake(_)) => sleep(RETRY_DELAY).await,
            result => return result,
        }
    }
    request_once(proxy, issuer, token, request, RETRIES).await
}

async fn request_once(
    proxy: Option<&Proxy>,
    issuer: &Address,
    token: &Token,
    request: &Request,
    attempt: usize,
) -> Result<(Welcome, SocketAddr), RequestError> {
    let (stream, addr) = connect(proxy, issuer, attempt)
        .await
        .map_err(RequestError::Connect)?;
    let exchange = async {
        let handshake = tls::connector(token.authority)?.connect(addr.ip().into(), stream);
        let mut stream = handshake.await.map_err(explain_handshake)?;
        messages::send(&mut stream, request)
            .await
            .map_err(RequestError::Send)?;
        let answer = messages::receive::<Result<Welcome, Refusal>>(stream, ANSWER_BYTES_MAX);
        Ok::<_, RequestError>(answer.await.map_err(RequestError::Receive)??)
    };
    let welcome = timeout(ANSWER_MAX, exchange).await??;
    Ok((welcome, addr))
}

/// Returns whether the node at this address answers over UDP, within two seconds.
///
/// It needs no certificate: a QUIC server answers a first packet of an unknown version with a list of its
/// own versions (RFC 9000, section 6).
pub async fn answers_over_udp(addr: SocketAddr) -> bool {
    let mut packet = [0; 1_200];
    // A long header, a reserved version, and connection ids of 8 and 0 bytes.
    packet[..6].copy_from_slice(&[0xc0, 0x0a, 0x0a, 0x0a, 0x0a, 8]);
    let any: IpAddr = match addr {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let Ok(socket) = UdpSocket::bind((any, 0)).await else {
        return false;
    };
    for _ in 0..UDP_ATTEMPTS {
        let _ = socket.send_to(&packet, addr).await;
        if let Ok(Ok(_)) = timeout(RETRY_DELAY, socket.recv_from(&mut [0; 100])).await {
            return true;
        }
    }
    false
}

/// Tries each address of the host, beginning with another one in each attempt. Tries again for a while,
/// because the issuer may just be starting.
async fn connect(
    proxy: Option<&Proxy>,
    issuer: &Address,
    attempt: usize,
) -> io::Result<(TcpStream, SocketAddr)> {
    let origin = proxy.map_or(TcpOrigin::Any, TcpOrigin::Proxy);
    let addrs: Vec<_> = lookup_host((&*issuer.host, issuer.port)).await?.collect();
    let deadline = Instant::now() + CONNECT_MAX;
    loop {
        let mut error = ErrorKind::TimedOut.into();
        for &addr in addrs.iter().cycle().skip(attempt).take(addrs.len()) {
            match timeout(CONNECT_MAX, SystemNet.connect_tcp(addr, origin)).await {
                Ok(Ok(stream)) => return Ok((stream, addr)),
                Ok(Err(failed)) => error = failed,
                Err(_) => {}
            }
        }
        if Instant::now() >= deadline {
            return Err(error);
        }
        sleep(RETRY_DELAY).await;
    }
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
const RETRY_DELAY: Duration = Duration::from_millis(200);
const RETRIES: usize = 7;
const UDP_ATTEMPTS: usize = 10;
/// Long enough to wait behind other connections.
const ANSWER_MAX: Duration = Duration::from_secs(60);
