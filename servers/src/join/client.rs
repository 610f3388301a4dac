use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, anyhow};
use tokio::net::{TcpStream, lookup_host};
use tokio::time::{Instant, sleep, timeout};

use super::messages::{self, ANSWER_BYTES_MAX, Refusal, Request, Welcome};
use super::tls;
use super::token::Token;
use crate::address::Address;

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
) -> anyhow::Result<(Welcome, SocketAddr)> {
    let (stream, addr) = connect(issuer).await.context(
        "cannot connect; name the node on which `tidings init` ran, start it, and let TCP and UDP \
         through to its port",
    )?;
    let exchange = async {
        let handshake = tls::connector(token.authority)?.connect(addr.ip().into(), stream);
        let mut stream = handshake.await.map_err(explain_handshake)?;
        messages::send(&mut stream, request).await?;
        let answer = messages::receive::<Result<Welcome, Refusal>>(stream, ANSWER_BYTES_MAX);
        anyhow::Ok(answer.await.context(NO_ANSWER)??)
    };
    let welcome = timeout(ANSWER_MAX, exchange).await.context(NO_ANSWER)??;
    Ok((welcome, addr))
}

/// Tries each address of the host. Tries again for a while, because the issuer may just be starting.
async fn connect(issuer: &Address) -> io::Result<(TcpStream, SocketAddr)> {
    let addrs: Vec<_> = lookup_host((&*issuer.host, issuer.port)).await?.collect();
    let deadline = Instant::now() + CONNECT_MAX;
    loop {
        let mut error = ErrorKind::TimedOut.into();
        for &addr in &addrs {
            match timeout(CONNECT_MAX, TcpStream::connect(addr)).await {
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

fn explain_handshake(error: io::Error) -> anyhow::Error {
    match error.get_ref().and_then(|cause| cause.downcast_ref()) {
        Some(rustls::Error::InvalidCertificate(_)) => anyhow!(
            "the server does not have the authority of this token, so the token was not sent; \
             check the address"
        ),
        _ => anyhow!(error).context(
            "the server takes no tokens: it is another program, or a node whose authority's key is \
             offline",
        ),
    }
}

const NO_ANSWER: &str =
    "there is no answer; run the command again, which costs no use of the token";
const CONNECT_MAX: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// Long enough to wait behind other connections.
const ANSWER_MAX: Duration = Duration::from_secs(60);
