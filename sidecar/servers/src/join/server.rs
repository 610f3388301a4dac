//! The service on the node's TCP port: one request and one answer on each connection.

use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rustls::ServerConfig;
use tidings::Node;
use tidings::gateway::Guest;
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tracing::info;

use super::issuer::{Issuer, read_authority};
use super::messages::{self, REQUEST_BYTES_MAX, Refusal, Request, Welcome};
use super::tls;
use crate::listeners::acceptor;

/// Serves this many guests at a time. Others wait in their queue.
pub(super) async fn serve<F>(
    node: Node,
    mut guests: mpsc::Receiver<Guest>,
    connections_max: usize,
    serve_one: impl Fn(Node, Guest) -> F,
) where
    F: Future<Output = anyhow::Result<()>> + Send + 'static,
{
    let slots = acceptor::slots(connections_max);
    while let Ok(slot) = Arc::clone(&slots).acquire_owned().await
        && let Some(guest) = guests.recv().await
    {
        let peer = guest.addr;
        let served = serve_one(node.clone(), guest);
        node.spawn(async move {
            if let Err(error) = served.await {
                info!(%peer, "an attempt to join has failed: {error:#}");
            }
            drop(slot);
        });
    }
}

/// Answers a guest of the issuer.
pub(super) async fn answer(node: Node, dir: PathBuf, guest: Guest) -> anyhow::Result<()> {
    let config = tls_config(&dir).await?;
    let receive = async {
        let mut stream = guest.handshake.into_stream(config).await?;
        let request: Request = messages::receive(&mut stream, REQUEST_BYTES_MAX).await?;
        anyhow::Ok((stream, request))
    };
    let (mut stream, request) = timeout(PEER_WAIT_MAX, receive).await??;
    let answer = admit(&node, &dir, request, guest.addr).await;
    Ok(timeout(PEER_WAIT_MAX, messages::send(&mut stream, &answer)).await??)
}

pub(super) async fn tls_config(dir: &Path) -> anyhow::Result<Arc<ServerConfig>> {
    let dir = dir.to_owned();
    spawn_blocking(move || tls::server(&read_authority(&dir)?.0)).await?
}

/// Decides on a request, and logs the decision.
pub(super) async fn admit(
    node: &Node,
    dir: &Path,
    request: Request,
    peer: impl Display,
) -> Result<Welcome, Refusal> {
    let answer = Issuer::run(node, dir, move |issuer| issuer.admit(&request)).await;
    match &answer {
        Ok((node, _)) => info!(%peer, %node, "certified a joining node"),
        Err(refusal) => info!(%peer, "refused a joining node: {refusal}"),
    }
    answer.map(|(_, welcome)| welcome)
}

/// How many connections the issuer serves at a time.
pub(super) const CONNECTIONS_MAX: usize = 16;
/// The time that a peer has for handshake and request, and again to take the answer.
pub(super) const PEER_WAIT_MAX: Duration = Duration::from_secs(5);
