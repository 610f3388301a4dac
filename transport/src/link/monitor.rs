//! The two tasks that inspect all peers several times a second: their paths and their certificates.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tidings_identity::NodeId;
use tokio::task::consume_budget;
use tokio::time::{Instant, sleep};
use tracing::warn;

use crate::link::Link;
use crate::link::links::Links;
use crate::peer::path::PacketCounts;
use crate::{CloseCode, Path, Peer};

/// Keeps each peer's [`Path`] up to date, closes silent links, and warns of missing ones. Runs
/// until the transport ends.
pub(crate) async fn monitor_paths(links: Arc<Links>) {
    let mut warned_at = BTreeMap::new();
    loop {
        sleep(Path::INSPECTION_PERIOD).await;
        for (peer, link) in links.peers() {
            match link {
                Some(link) => inspect_link(&link, links.config.idle_timeout.get()),
                None => {
                    peer.path().inspect(None, Instant::now());
                    warn_if_missing(&peer, &mut warned_at);
                }
            }
            // Many links must not hold up other tasks on this thread.
            consume_budget().await;
        }
    }
}

fn inspect_link(link: &Link, idle_timeout: Duration) {
    let stats = link.connection.stats();
    let (received, sent) = (stats.frame_rx, stats.frame_tx);
    // Frames are counted after decryption, so nobody else can forge a sign of life.
    let counts = PacketCounts {
        link: link.number,
        received: received.acks + received.stream + received.ping,
        acknowledgements: received.acks,
        sent: sent.stream + sent.ping,
        lost_bytes: stats.path.lost_bytes,
    };
    let path = link.peer.path();
    path.record_round_trip(stats.path.rtt);
    // QUIC's own timeout is at least three times its estimate of the round trip, and a pause of
    // either node inflates that estimate.
    if path.inspect(Some(counts), Instant::now()) >= idle_timeout {
        CloseCode::Silent.close(&link.connection);
    }
    link.confirmations.flush();
}

fn warn_if_missing(peer: &Peer, warned_at: &mut BTreeMap<NodeId, Instant>) {
    let last = warned_at.get(peer.name());
    if last.is_none_or(|last| last.elapsed() >= WARNING_INTERVAL)
        && let Some(missing) = peer.path().missing_link()
    {
        warn!(
            peer = %peer.name(), seconds = missing.duration.as_secs(), cause = %missing.cause,
            "no link to a live peer, so messages for it wait"
        );
        warned_at.insert(peer.name().clone(), Instant::now());
    }
}

/// Ends links to peers that the node would no longer accept: their certificate has expired, is
/// revoked, or comes from an authority that is no longer trusted. Inspects the links until the
/// transport ends.
pub(crate) async fn monitor_certificates(links: Arc<Links>) {
    let credentials = &links.credentials;
    let mut revocations = credentials.revocations.watch();
    loop {
        let is_renewed = tokio::select! {
            // The wall clock may jump, so a timer for a certificate's expiry would not be reliable.
            () = sleep(CERTIFICATE_CHECK_INTERVAL) => false,
            () = revocations.changed() => false,
            () = credentials.renewed.notified() => true,
        };
        for link in links.links_up() {
            let rejection = if is_renewed {
                credentials.full_rejection(&link.connection)
            } else {
                credentials.rejection(link.peer.name(), link.validity)
            };
            // The list may still contain a link that is already closed.
            if let Some(code) = rejection
                && link.connection.close_reason().is_none()
            {
                warn!(
                    peer = %link.run.node, addr = %link.run.addr, reason = %code,
                    "closing the link: the peer's certificate is no longer valid"
                );
                code.close(&link.connection);
            }
            // Many links must not hold up other tasks on this thread.
            consume_budget().await;
        }
    }
}

/// Short enough to end a link within a second of its certificate's expiry.
const CERTIFICATE_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The least time between two warnings about one peer.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
