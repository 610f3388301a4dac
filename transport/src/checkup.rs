pub(crate) mod diagnosis;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use tidings_identity::NodeId;
use tokio::time::Instant;

use crate::link::Link;
use crate::link::links::Links;
use crate::wire::inquiry::{Inquiry, OpenPorts, Reflection};

/// The results of testing a node's ports, paths and clock against its peers.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Checkup {
    /// Whether the node listens on its TCP port.
    pub listens_on_tcp: bool,
    /// Whether the settings forbid links over UDP.
    pub is_udp_off: bool,
    /// The size of a UDP socket's receive buffer that the system grants, if it is known.
    pub socket_buffer_bytes: Option<usize>,
    /// One entry for each link.
    pub peers: Vec<PeerCheckup>,
}

/// The results for one peer. Those that need its answer are missing if it is too old or too busy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
#[cfg_attr(feature = "schemars", derive(schemars::JsonSchema), schemars(inline))]
pub struct PeerCheckup {
    /// The peer's name.
    #[serde(rename = "node")]
    pub peer: NodeId,
    /// The largest UDP payload that is known to reach the peer.
    pub packet_bytes_max: u16,
    /// The address from which the peer gets this node's packets, if the link is direct.
    pub seen_as: Option<SocketAddr>,
    /// How many milliseconds the peer's clock is at least ahead. It is negative if the clock is behind.
    pub clock_ahead_ms: Option<i64>,
    /// Whether the peer reaches this node's advertised address. Only three peers are asked to try.
    pub open_ports: Option<OpenPorts>,
}

pub(crate) async fn check(links: &Links, listens_on_tcp: bool) -> Checkup {
    let mut all = links.links_up();
    all.retain(|link| !link.is_dormant());
    all.sort_by(|a, b| a.run.node.cmp(&b.run.node));
    // Prefers peers that are not behind NAT.
    let mut diallers: Vec<_> = all.iter().filter(|link| link.is_working_hop()).collect();
    diallers.sort_by_key(|link| link.seen_at() != Some(link.run.addr));
    diallers.truncate(DIALLERS_MAX);
    let check = async |link: &Arc<Link>| {
        let dials_back = diallers.iter().any(|other| Arc::ptr_eq(other, link));
        check_peer(links, link, dials_back).await
    };
    Checkup {
        listens_on_tcp,
        is_udp_off: !links.config.udp,
        socket_buffer_bytes: links.tasks.net().socket_buffer_bytes(),
        peers: join_all(all.iter().map(check)).await,
    }
}

async fn check_peer(links: &Links, link: &Link, dials_back: bool) -> PeerCheckup {
    let began = Instant::now();
    let reflection = link
        .inquire::<Reflection>(&Inquiry::Reflect, PATIENCE)
        .await;
    let took = began.elapsed().as_millis() as i64;
    let answered_at = links.tasks.net().unix_time().as_millis() as i64;
    // The peer read its clock at some time between the question and the answer.
    let ahead = |reflection: Reflection| {
        let theirs = i64::try_from(reflection.unix_ms).unwrap_or(i64::MAX);
        theirs - theirs.clamp(answered_at - took, answered_at)
    };
    let patience = PATIENCE + links.config.handshake_timeout.get();
    let open_ports = match dials_back {
        true => link.inquire(&Inquiry::DialBack, patience).await,
        false => None,
    };
    PeerCheckup {
        peer: link.run.node.clone(),
        packet_bytes_max: link.connection.stats().path.current_mtu,
        seen_as: reflection.and_then(|reflection| reflection.addr),
        clock_ahead_ms: reflection.map(ahead),
        open_ports,
    }
}

const DIALLERS_MAX: usize = 3;
const PATIENCE: Duration = Duration::from_secs(2);
