//! Lets a machine join through any member, as it does behind a load balancer.
//!
//! TLS runs between the machine and the issuer. The member only carries the records over its link, so
//! it cannot read the token, and nobody can make it connect to another host. The issuer speaks only in
//! response, so each read from the machine is one call.

use std::collections::HashMap;
use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use bytes::{Buf, Bytes};
use rustls::ServerConnection;
use tidings::gateway::{Call, CallBody, Caller, Guest};
use tidings::view::NodeRun;
use tidings::{Node, NodeId};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout, timeout_at};
use tracing::info;

use super::messages::{self, ANSWER_BYTES_MAX, REQUEST_BYTES_MAX};
use super::server::{self, PEER_WAIT_MAX};
use super::tls::ALPN;
use crate::listeners::acceptor;
use crate::tls::status::CertificateStatus;

/// The next bytes of a TLS connection, in either direction.
struct Records {
    connection: u64,
    bytes: Bytes,
}

impl Call for Records {
    const NAME: &str = "join";
    const BYTES_MAX: usize = 2 * ANSWER_BYTES_MAX as usize;
    type Answer = Self;
}

impl CallBody for Records {
    fn to_body(&self) -> Bytes {
        [&self.connection.to_be_bytes()[..], &self.bytes]
            .concat()
            .into()
    }

    fn from_body(mut bytes: Bytes) -> Option<Self> {
        let connection = bytes.try_get_u64().ok()?;
        Some(Self { connection, bytes })
    }
}

/// Carries the connection of a member's guest to the issuer, until either end closes it.
pub(super) async fn forward(
    node: Node,
    status: CertificateStatus,
    guest: Guest,
) -> anyhow::Result<()> {
    let is_join = (guest.handshake.client_hello().alpn())
        .is_some_and(|mut protocols| protocols.any(|protocol| protocol == ALPN));
    if !is_join {
        return Ok(());
    }
    if live_issuer(&node, &status).is_none() {
        status.check_renewal().await;
    }
    let issuer = live_issuer(&node, &status).context("no live node has the authority's key")?;
    info!(peer = %guest.addr, issuer = %issuer.node, "forwarding an attempt to join");
    let mut stream = guest.handshake.io;
    let mut call = Records {
        connection: rand::random(),
        bytes: guest.hello.into(),
    };
    let carry = async {
        while !call.bytes.is_empty() {
            let answer = node
                .call(&issuer.node, issuer.incarnation, &call, Duration::ZERO)
                .await?;
            timeout(PEER_WAIT_MAX, stream.write_all(&answer.bytes)).await??;
            let mut read = Vec::with_capacity(READ_BYTES_MAX);
            timeout(PEER_WAIT_MAX, stream.read_buf(&mut read)).await??;
            call.bytes = read.into();
        }
        Ok(())
    };
    timeout(FORWARD_MAX, carry).await?
}

/// Any member could claim to be the issuer, so this returns the one that renews the node's certificate.
fn live_issuer(node: &Node, status: &CertificateStatus) -> Option<NodeRun> {
    let issuer = status.renewal()?.issuer?;
    let live = node.nodes().into_iter().filter(|peer| peer.live);
    live.map(|peer| peer.run).find(|run| run.node == issuer)
}

type Arrived = (Records, Caller<Records>);

/// Serves the connections that members forward to the issuer. A call beyond the bounds is dropped, and the
/// member then closes its connection.
pub(super) async fn answer(node: Node, dir: PathBuf) {
    let mut calls = node.calls::<Records>();
    let mut open = HashMap::<(NodeId, u64), mpsc::Sender<Arrived>>::new();
    let slots = acceptor::slots(server::CONNECTIONS_MAX);
    while let Some((records, caller)) = calls.next().await {
        open.retain(|_, connection| !connection.is_closed());
        let via = caller.node.clone();
        let key = (via.clone(), records.connection);
        let is_full = open.keys().filter(|(member, _)| *member == via).count() >= OPEN_MAX;
        if records.bytes.len() > READ_BYTES_MAX || is_full && !open.contains_key(&key) {
            continue;
        }
        let connection = open.entry(key).or_insert_with(|| {
            let (sender, arrived) = mpsc::channel(1);
            let (issuer, dir, slots) = (node.clone(), dir.clone(), Arc::clone(&slots));
            node.spawn(async move {
                let Ok(_slot) = timeout(PEER_WAIT_MAX, slots.acquire()).await else {
                    return;
                };
                if let Err(error) = answer_one(&issuer, &dir, arrived).await {
                    info!(%via, "an attempt to join has failed: {error:#}");
                }
            });
            sender
        });
        let _ = connection.try_send((records, caller));
    }
}

async fn answer_one(
    node: &Node,
    dir: &Path,
    mut arrived: mpsc::Receiver<Arrived>,
) -> anyhow::Result<()> {
    let mut tls = ServerConnection::new(server::tls_config(dir).await?)?;
    // The whole answer goes into one call.
    tls.set_buffer_limit(None);
    let deadline = Instant::now() + PEER_WAIT_MAX;
    let mut line = Vec::new();
    while !line.contains(&b'\n')
        && let Some((Records { connection, bytes }, caller)) =
            timeout_at(deadline, arrived.recv()).await?
    {
        let mut unread = &bytes[..];
        while !unread.is_empty() && tls.read_tls(&mut unread)? > 0 {
            let plaintext = tls.process_new_packets()?.plaintext_bytes_to_read() as u64;
            ensure!(
                line.len() as u64 + plaintext <= REQUEST_BYTES_MAX,
                "the request is too long"
            );
            tls.reader().take(plaintext).read_to_end(&mut line)?;
        }
        if line.contains(&b'\n') {
            let request = messages::receive(&line[..], REQUEST_BYTES_MAX).await?;
            let answer = server::admit(node, dir, request, format!("via {}", caller.node)).await;
            let mut answer_line = Vec::new();
            messages::send(&mut answer_line, &answer).await?;
            tls.writer().write_all(&answer_line)?;
        }
        let mut written = Vec::new();
        while tls.wants_write() {
            tls.write_tls(&mut written)?;
        }
        caller.answer(&Records {
            connection,
            bytes: written.into(),
        });
    }
    Ok(())
}

/// How many connections a member forwards at a time. A link has 32 open calls, and others need them too.
pub(super) const CONNECTIONS_MAX: usize = 8;
/// How many connections of one member the issuer keeps, including those that their machines have abandoned.
const OPEN_MAX: usize = 2 * CONNECTIONS_MAX;
const READ_BYTES_MAX: usize = 8 << 10;
/// The time for a whole connection, including its wait at the issuer.
const FORWARD_MAX: Duration = Duration::from_secs(20);
