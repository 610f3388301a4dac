//! The issuer's TCP listener: one request and one answer on each connection.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tidings::Node;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tracing::info;

use super::issuer::{Issuer, read_authority};
use super::messages::{self, REQUEST_BYTES_MAX, Request};
use super::tls;
use crate::listeners::acceptor::{self, Acceptor};

pub(super) async fn serve(node: Node, dir: PathBuf, listener: TcpListener) {
    let mut acceptor = Acceptor::new(listener, acceptor::slots(CONNECTIONS_MAX));
    loop {
        let (stream, peer, mut slot) = acceptor.next().await;
        if slot.is_none() {
            slot = acceptor.slot().await;
        }
        let (issuer, dir) = (node.clone(), dir.clone());
        node.spawn(async move {
            if let Err(error) = answer(&issuer, &dir, stream, peer).await {
                info!(%peer, "an attempt to join has failed: {error:#}");
            }
            drop(slot);
        });
    }
}

async fn answer(
    node: &Node,
    dir: &Path,
    stream: TcpStream,
    peer: SocketAddr,
) -> anyhow::Result<()> {
    let of_authority = dir.to_owned();
    let acceptor = spawn_blocking(move || tls::acceptor(&read_authority(&of_authority)?.0));
    let acceptor = acceptor.await??;
    let receive = async {
        let mut stream = acceptor.accept(stream).await?;
        let request: Request = messages::receive(&mut stream, REQUEST_BYTES_MAX).await?;
        anyhow::Ok((stream, request))
    };
    let (mut stream, request) = timeout(PEER_WAIT_MAX, receive).await??;
    let answer = Issuer::run(node, dir, move |issuer| issuer.admit(&request)).await;
    match &answer {
        Ok((node, _)) => info!(%peer, %node, "certified a joining node"),
        Err(refusal) => info!(%peer, "refused a joining node: {refusal}"),
    }
    let answer = answer.map(|(_, welcome)| welcome);
    Ok(timeout(PEER_WAIT_MAX, messages::send(&mut stream, &answer)).await??)
}

/// How many connections are served at a time. Others wait in the system's queue.
const CONNECTIONS_MAX: usize = 16;
/// The time that a peer has for handshake and request, and again to take the answer.
const PEER_WAIT_MAX: Duration = Duration::from_secs(5);
