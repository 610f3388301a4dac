//! The issuer's service on the node's TCP port: one request and one answer on each connection.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tidings::Node;
use tidings::gateway::Guest;
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tracing::info;

use super::issuer::{Issuer, read_authority};
use super::messages::{self, REQUEST_BYTES_MAX, Request};
use super::tls;
use crate::listeners::acceptor;

pub(super) async fn serve(node: Node, dir: PathBuf, mut guests: mpsc::Receiver<Guest>) {
    let slots = acceptor::slots(CONNECTIONS_MAX);
    while let Ok(slot) = Arc::clone(&slots).acquire_owned().await
        && let Some(guest) = guests.recv().await
    {
        let (issuer, dir, peer) = (node.clone(), dir.clone(), guest.addr);
        node.spawn(async move {
            if let Err(error) = answer(&issuer, &dir, guest).await {
                info!(%peer, "an attempt to join has failed: {error:#}");
            }
            drop(slot);
        });
    }
}

async fn answer(node: &Node, dir: &Path, guest: Guest) -> anyhow::Result<()> {
    let peer = guest.addr;
    let of_authority = dir.to_owned();
    let config = spawn_blocking(move || tls::server(&read_authority(&of_authority)?.0));
    let config = config.await??;
    let receive = async {
        let mut stream = guest.handshake.into_stream(config).await?;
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

/// How many connections are served at a time. Others wait in the queue of guests.
const CONNECTIONS_MAX: usize = 16;
/// The time that a peer has for handshake and request, and again to take the answer.
const PEER_WAIT_MAX: Duration = Duration::from_secs(5);
