//! The sending end of the control stream of a link.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use quinn::{SendStream, WriteError};
use tracing::debug;

use crate::auth::document_outbox::DocumentOutbox;
use crate::control::Control;
use crate::link::Link;
use crate::link::links::Links;
use crate::link::send_stream::{abandon, finish, wait_until_filled};

/// Sends everything on the control stream of one link: documents, confirmations, gossip, reports and
/// questions.
pub(crate) async fn write_control(link: Arc<Link>, links: Arc<Links>, stream: SendStream) {
    if let Err(error) = send(&link, &links, stream).await {
        debug!(peer = %link.run.node, %error, "control stream ended");
        abandon(&link, &error);
    }
}

async fn send(link: &Link, links: &Links, mut stream: SendStream) -> Result<(), WriteError> {
    let (gossip, reports, questions) = (&link.gossip, &link.peer.reports, &link.questions);
    let (counters, draining) = (&links.counters, links.tasks.draining());
    let mut revocations = DocumentOutbox::new(&links.credentials.revocations);
    let mut policies = DocumentOutbox::new(&links.credentials.policies);
    loop {
        // Documents go first, so that a joining node has them when it hears of this one.
        if let Some(list) = revocations.next() {
            stream.write_chunk(Control::Revoked(list).encode()).await?;
        } else if let Some(policy) = policies.next() {
            stream.write_chunk(Control::Policy(policy).encode()).await?;
        } else if let Some(confirmation) = link.confirmations.pop() {
            stream.write_chunk(confirmation.encode()).await?;
        } else if let Some(message) = gossip.pop() {
            let bytes = message.len() as u64;
            stream
                .write_chunk(Control::Gossip(message).encode())
                .await?;
            counters.gossip_sent.fetch_add(1, Relaxed);
            counters.gossip_bytes_sent.fetch_add(bytes, Relaxed);
        } else if let Some(report) = reports.pop() {
            stream.write_chunk(report.encode()).await?;
        } else if let Some(message) = questions.pop() {
            // Questions and answers go last, because they may be long.
            stream.write_chunk(message.encode()).await?;
        } else if draining.is_cancelled() {
            return finish(&mut stream).await;
        } else {
            tokio::select! {
                () = wait_until_filled(&gossip.filled, draining) => {}
                () = link.confirmations.filled.notified() => {}
                () = reports.filled.notified() => {}
                () = questions.filled.notified() => {}
                () = revocations.changed() => {}
                () = policies.changed() => {}
            }
        }
    }
}
