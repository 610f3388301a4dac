//! Opens a QUIC connection on the paths of an attempt, up to the end of TLS.

use std::fmt::Display;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{Either, select, select_ok};
use quinn::Connection;
use tidings_identity::NodeId;
use tokio::time::{sleep, timeout};

use crate::dialling::want::{Attempt, Need, Outcome, Over};
use crate::handshake::Handshake;
use crate::link::connector::{connect_to_peer, endpoint_on_another_port};
use crate::link::links::Links;
use crate::link::refusal::Refusal;
use crate::{quic, tunnel};

/// Why an attempt brought up no link.
#[derive(Debug)]
pub(super) struct Failure {
    pub(super) outcome: Outcome,
    /// `None` if nobody has answered.
    pub(super) cause: Option<String>,
}

impl Failure {
    const SILENCE: Self = Self {
        outcome: Outcome::Failed,
        cause: None,
    };

    pub(super) fn new(outcome: Outcome, cause: &dyn Display) -> Self {
        let cause = Some(cause.to_string());
        Self { outcome, cause }
    }

    pub(super) fn refused(refusal: Refusal) -> Self {
        match refusal.is_for_own_revocation() {
            true => Self::new(Outcome::Revoked, &refusal),
            false => refusal.into(),
        }
    }
}

impl<T: Display> From<T> for Failure {
    fn from(cause: T) -> Self {
        Self::new(Outcome::Failed, &cause)
    }
}

/// Returns the peer that must answer at the address. For mere gossip, any node will do.
pub(super) fn expected_peer<'a>(links: &Links, attempt: &'a Attempt) -> Option<&'a NodeId> {
    let is_kept = |peer: &&NodeId| links.decide(|mesh| mesh.kept_at(peer)).is_some();
    attempt
        .target
        .peer()
        .filter(|peer| attempt.want.need != Need::Missing || is_kept(peer))
}

/// Dials the wanted address.
pub(super) async fn address(
    handshake: &Handshake,
    attempt: &Attempt,
    over: Over,
) -> Result<Connection, Failure> {
    let links = &handshake.links;
    let addr = attempt.want.addr;
    let cluster = &links.credentials.cluster;
    let peer = expected_peer(links, attempt);
    let name = peer.map_or_else(|| cluster.any_node(), |peer| cluster.node(peer));
    let endpoint = match over {
        Over::UdpFromAnotherPort => endpoint_on_another_port(links)?,
        _ => links.endpoint.clone(),
    };
    let dial = async |to| {
        let mut client = links.credentials.client();
        client.transport_config(handshake.limits_for(to));
        let connecting = endpoint.connect_with(client, to, &name)?;
        let connected = timeout(links.config.handshake_timeout.get(), connecting).await;
        let connected = connected.inspect_err(|_| handshake.record_unfinished(to));
        connected.map_err(|_| Failure::SILENCE)?.map_err(|reason| {
            handshake.handle_lost(addr, &reason);
            match Refusal::from_error(&reason) {
                Some(refusal) if Refusal::is_wrong_name(&reason) => {
                    Failure::new(Outcome::FoundOther, &refusal)
                }
                Some(refusal) => Failure::refused(refusal),
                None => reason.into(),
            }
        })
    };
    let head_start = match over {
        Over::Udp | Over::UdpFromAnotherPort => return dial(addr).await,
        Over::Tcp => return dial(open_tunnel(links, addr, peer).await?).await,
        Over::UdpThenTcp(head_start) => head_start,
    };
    let tcp = async {
        sleep(head_start).await;
        let tunnel =
            open_tunnel(links, addr, peer)
                .await
                .map_err(|cause| match cause.get_ref() {
                    Some(_) => format!("no answer over UDP, and over TCP: {cause}").into(),
                    // A refused or unanswered TCP connection says no more than the silence over UDP.
                    None => Failure::SILENCE,
                })?;
        // The peer may have come up only now, while the first dial waits to repeat its packet.
        if !head_start.is_zero()
            && let Ok(connected) = timeout(head_start, dial(addr)).await
        {
            return connected;
        }
        dial(tunnel).await
    };
    if attempt.want.need.has_link_in_use() {
        return tcp.await;
    }
    match select(pin!(dial(addr)), pin!(tcp)).await {
        Either::Left((Err(Failure { cause: None, .. }), tcp)) => tcp.await,
        Either::Right((Err(tcp), udp)) => udp
            .await
            .map_err(|udp| if udp.cause.is_some() { udp } else { tcp }),
        Either::Left((connected, _)) | Either::Right((connected, _)) => connected,
    }
}

/// Returns the address under which QUIC reaches the other end of a new tunnel.
async fn open_tunnel(
    links: &Arc<Links>,
    addr: SocketAddr,
    expected: Option<&NodeId>,
) -> io::Result<SocketAddr> {
    let stream = tunnel::connect(links, addr).await?;
    if expected.is_some() && tunnel::peer(&stream).as_ref() != expected {
        return Err(io::Error::other("another node answers"));
    }
    tunnel::start(links, stream, addr)
}

/// Dials each path after its delay. The other end does the same, so the first packets open both NATs.
pub(super) async fn race(
    handshake: &Handshake,
    attempt: &Attempt,
    paths: &[(SocketAddr, Duration)],
) -> Result<Connection, Failure> {
    let links = &handshake.links;
    let peer = attempt.target.peer().filter(|_| !paths.is_empty());
    let peer = peer.ok_or(Failure::SILENCE)?;
    let dial = async |(addr, delay)| {
        sleep(delay).await;
        let limits = match attempt.want.need {
            Need::Detour => Arc::new(quic::limits_for_unlikely(&links.config, addr)),
            _ => handshake.limits_for(addr),
        };
        let connection = connect_to_peer(links, &links.endpoint, peer, addr, limits);
        let connection = connection.await.ok_or(Failure::SILENCE);
        connection.inspect_err(|_| handshake.record_unfinished(addr))
    };
    let dials = select_ok(paths.iter().map(|path| Box::pin(dial(*path))));
    Ok(dials.await?.0)
}
