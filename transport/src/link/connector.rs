use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use quinn::{Connection, Endpoint, TransportConfig};
use tidings_identity::NodeId;
use tokio::time::timeout;

use crate::auth::tls;
use crate::link::links::Links;
use crate::{CloseCode, quic};

/// Returns an endpoint for one dial, on a port of its own. The connection outlives it.
pub(crate) fn endpoint_on_another_port(links: &Links) -> io::Result<Endpoint> {
    let net = links.tasks.net();
    let socket = net.open((links.local.listen.ip(), 0).into())?;
    quic::endpoint(net, None, socket)
}

/// Returns a connection that has passed TLS, if this peer answers at the address.
///
/// Another node may well answer at a private address. So TLS accepts any node of the cluster, and
/// neither side logs a refusal.
pub(crate) async fn connect_to_peer(
    links: &Links,
    endpoint: &Endpoint,
    peer: &NodeId,
    addr: SocketAddr,
    limits: Arc<TransportConfig>,
) -> Option<Connection> {
    let mut client = links.credentials.client();
    client.transport_config(limits);
    let connecting = endpoint.connect_with(client, addr, &links.credentials.cluster.any_node());
    let connected = timeout(links.config.handshake_timeout.get(), connecting.ok()?).await;
    let connection = connected.ok()?.ok()?;
    if tls::peer(&connection).is_some_and(|(node, _)| node == *peer) {
        return Some(connection);
    }
    CloseCode::Abandoned.close(&connection);
    None
}
