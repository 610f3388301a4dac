//! Answers a peer's questions about paths.

use std::sync::Arc;

use tidings_identity::NodeId;
use tokio::time::timeout;

use crate::link::Link;
use crate::link::connector::{connect_to_peer, endpoint_on_another_port};
use crate::link::links::Links;
use crate::wire::inquiry::{Inquiry, OpenPorts, Reflection, Sighting, encode};
use crate::{Answering, CloseCode, quic, tunnel};

pub(super) fn answer(links: &Arc<Links>, link: &Arc<Link>, inquiry: Inquiry, answering: Answering) {
    match inquiry {
        Inquiry::Whereabouts(nodes) => {
            let sightings = nodes.into_iter().filter_map(|node| sighting(links, node));
            answering.answer(encode(&sightings.collect::<Vec<_>>()));
        }
        Inquiry::Reflect => answering.answer(encode(&Reflection {
            addr: link.seen_at(),
            unix_ms: links.tasks.net().unix_time().as_millis() as u64,
        })),
        Inquiry::DialBack => {
            let Ok(permit) = Arc::clone(&links.dial_backs).try_acquire_owned() else {
                return;
            };
            let (shared, link) = (Arc::clone(links), Arc::clone(link));
            links.tasks.spawn_dial(async move {
                answering.answer(encode(&dial_back(&shared, &link).await));
                drop(permit);
            });
        }
    }
}

fn sighting(links: &Links, node: NodeId) -> Option<Sighting> {
    let link = links.link(&node).filter(|link| link.is_working_hop())?;
    let is_relay = links.config.relay_bytes_per_second_max.get() > 0;
    let number = links.socket.hops.lock().number(&node).filter(|_| is_relay);
    let addr = link.seen_at();
    Some(Sighting { node, addr, number })
}

/// Dials the peer's advertised address from new ports, for which no firewall has an open flow.
async fn dial_back(links: &Links, link: &Link) -> OpenPorts {
    let (peer, addr) = (&link.run.node, link.run.addr);
    let udp = async {
        let endpoint = endpoint_on_another_port(links).ok()?;
        let limits = Arc::new(quic::limits_for(&links.config, addr));
        let connection = connect_to_peer(links, &endpoint, peer, addr, limits).await?;
        CloseCode::Abandoned.close(&connection);
        Some(())
    };
    let tcp = async { tunnel::peer(&tunnel::connect(links, addr).await.ok()?) };
    let (udp, tcp) = tokio::join!(udp, timeout(links.config.handshake_timeout.get(), tcp));
    OpenPorts {
        udp: udp.is_some(),
        tcp: tcp.is_ok_and(|answered| answered.as_ref() == Some(peer)),
    }
}
