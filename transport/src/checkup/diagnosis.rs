//! Finds out why an address gives no link. It makes its own connections, because the last dial may
//! be old, or may not have tried every path.

use std::fmt::Display;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::pin::pin;
use std::time::Duration;

use futures_util::future::join_all;
use rustls::AlertDescription as Alert;
use serde::{Deserialize, Serialize};
use tidings_identity::NodeId;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{sleep, timeout};

use crate::auth::tls;
use crate::link::links::Links;
use crate::link::refusal::Refusal;
use crate::{CloseCode, TcpPath, tunnel};

/// The result of trying to reach a seed or a peer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
#[cfg_attr(feature = "schemars", derive(schemars::JsonSchema))]
pub struct Diagnosis {
    /// The likely cause, such as `revoked`, `closed` or `silent`, or else `reachable`. Later versions may add causes.
    #[cfg_attr(feature = "schemars", schemars(with = "String"))]
    pub verdict: Verdict,
    /// What the attempt has shown, for people.
    pub detail: String,
    /// The node of this cluster that has answered.
    pub node: Option<NodeId>,
}

/// Whether a node is reachable, or why not. Of several verdicts, the least says the most.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Verdict {
    /// A node answers, and both sides accept the certificates.
    Reachable,
    /// The other node knows that this node's certificate is revoked.
    Revoked,
    /// The other node's certificate is revoked.
    PeerRevoked,
    /// The other side has another authority or cluster name, or is another program.
    Foreign,
    /// One side refuses the other for a different reason, such as an expired certificate.
    Refused,
    /// The proxy or the other machine answers, but no node does.
    Unresponsive,
    /// The proxy is silent, unreachable, or refuses.
    Proxy,
    /// The other machine refuses TCP, and UDP gets no answer.
    Closed,
    /// Nothing answers.
    Silent,
    /// The peer was reached through a relay that is lost too.
    RelayLost,
    /// The name does not resolve to a usable address.
    Unresolved,
    /// The cause is not known.
    #[serde(other)]
    Unknown,
}

impl Diagnosis {
    /// Returns the diagnosis of a failure.
    pub fn new(verdict: Verdict, detail: impl Display) -> Self {
        Self {
            verdict,
            detail: detail.to_string(),
            node: None,
        }
    }

    /// Returns the diagnosis of an address at which this node answers.
    pub fn reachable(node: NodeId) -> Self {
        Self {
            verdict: Verdict::Reachable,
            detail: format!("{node} answers"),
            node: Some(node),
        }
    }

    fn refused(refusal: Refusal) -> Self {
        let verdict = match refusal.alert() {
            Some((Alert::CertificateRevoked, true)) => Verdict::Revoked,
            Some((Alert::CertificateRevoked, false)) => Verdict::PeerRevoked,
            Some((Alert::CertificateExpired, _)) | None => Verdict::Refused,
            Some(_) => Verdict::Foreign,
        };
        Self::new(verdict, refusal)
    }
}

pub(crate) async fn diagnose(links: &Links, addr: SocketAddr) -> Diagnosis {
    if !links.config.udp {
        return over_tcp(links, addr).await;
    }
    let mut udp = pin!(async { timeout(PATIENCE, over_udp(links, addr)).await.ok()? });
    let mut tcp = pin!(async {
        // The proxy is not bothered if UDP answers.
        sleep(UDP_HEAD_START).await;
        over_tcp(links, addr).await
    });
    tokio::select! {
        found = &mut udp => match found {
            Some(found) => found,
            None => tcp.await,
        },
        found = &mut tcp => match found.verdict {
            Verdict::Reachable | Verdict::Revoked => found,
            _ => udp.await.unwrap_or(found),
        },
    }
}

async fn over_udp(links: &Links, addr: SocketAddr) -> Option<Diagnosis> {
    let name = links.credentials.cluster.any_node();
    let connecting = links
        .endpoint
        .connect_with(links.credentials.client(), addr, &name);
    let refused = |error| Refusal::from_error(&error).map(Diagnosis::refused);
    let connection = match connecting.ok()?.await {
        Ok(connection) => connection,
        Err(error) => return refused(error),
    };
    // In TLS 1.3 the client finishes before the server has checked the client's certificate.
    while connection.stats().frame_rx.handshake_done == 0 {
        if let Ok(error) = timeout(POLL_INTERVAL, connection.closed()).await {
            return refused(error);
        }
    }
    CloseCode::Abandoned.close(&connection);
    Some(Diagnosis::reachable(tls::peer(&connection)?.0))
}

async fn over_tcp(links: &Links, addr: SocketAddr) -> Diagnosis {
    if !links.config.tcp {
        return Diagnosis::new(
            Verdict::Silent,
            "UDP gets no answer, and `links.tcp` is off",
        );
    }
    let mut stream = match tunnel::try_paths(links, addr, PATIENCE).await {
        Ok(stream) => stream,
        Err(failures) => return explain(failures).await,
    };
    // The server now either ends the tunnel too, or has refused this node's certificate.
    stream.get_mut().1.send_close_notify();
    let _ = stream.flush().await;
    if let Ok(Err(error)) = timeout(PATIENCE, stream.read_u8()).await
        && let Some(refusal) = Refusal::from_tls(&error)
    {
        return Diagnosis::refused(refusal);
    }
    let foreign = || Diagnosis::new(Verdict::Foreign, CloseCode::Unauthenticated);
    tunnel::peer(&stream).map_or_else(foreign, Diagnosis::reachable)
}

async fn explain(mut failures: Vec<(TcpPath, io::Error)>) -> Diagnosis {
    if let Some(refusal) = failures
        .iter()
        .find_map(|(_, error)| Refusal::from_tls(error))
    {
        return Diagnosis::refused(refusal);
    }
    let verdicts = join_all(failures.iter_mut().map(judge)).await;
    let verdict = verdicts.into_iter().min().unwrap_or(Verdict::Unknown);
    let error = TcpPath::combine(failures);
    let summary = match verdict {
        Verdict::Foreign => "another program answers: ",
        Verdict::Closed => "the machine answers, but no node listens: ",
        Verdict::Silent => "no answer: ",
        _ => "",
    };
    Diagnosis::new(verdict, format_args!("{summary}{error}"))
}

/// Judges the failure of one path, and corrects an error that blames a working proxy.
async fn judge((path, error): &mut (TcpPath, io::Error)) -> Verdict {
    if let Some(proxy) = &path.proxy
        && error.kind() == ErrorKind::TimedOut
        && let Ok(Ok(())) = timeout(PROXY_PATIENCE, proxy.ping()).await
    {
        *error = path.error(
            ErrorKind::NotConnected,
            "it works, but gets no answer from the node",
        );
    }
    match error.kind() {
        ErrorKind::NotConnected => Verdict::Unresponsive,
        _ if path.proxy.is_some() => Verdict::Proxy,
        ErrorKind::InvalidData => Verdict::Foreign,
        ErrorKind::ConnectionRefused => Verdict::Closed,
        _ => Verdict::Silent,
    }
}

/// It does not follow `handshake_timeout`, because a person waits for the result.
const PATIENCE: Duration = Duration::from_secs(3);
const PROXY_PATIENCE: Duration = Duration::from_secs(1);
const UDP_HEAD_START: Duration = Duration::from_millis(300);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
