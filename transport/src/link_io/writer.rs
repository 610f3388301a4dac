//! The sending ends of a link: a task for the control stream, and one for each lane.
//!
//! A writer ends with its link. In a graceful shutdown it ends once its queue is empty and the peer
//! has acknowledged everything.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use quinn::{SendStream, VarInt, WriteError};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;
use tracing::debug;

use crate::CloseCode;
use crate::control::document_outbox::DocumentOutbox;
use crate::lane::queue::{Limit, Taken};
use crate::link::Link;
use crate::link::links::Links;
use crate::wire::control::Control;

/// Sends everything on the control stream of one link: documents, confirmations, gossip, reports
/// and questions.
pub(crate) async fn write_control(link: Arc<Link>, links: Arc<Links>, stream: SendStream) {
    if let Err(error) = send_control(&link, &links, stream).await {
        debug!(peer = %link.run.node, %error, "control stream ended");
        abandon(&link, &error);
    }
}

async fn send_control(
    link: &Link,
    links: &Links,
    mut stream: SendStream,
) -> Result<(), WriteError> {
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
            if links.tasks.has_ended() {
                // A stopping node drops its open questions, which would tell the peer that nobody
                // answers them. The peer must learn that the link has ended instead.
                return Ok(());
            }
            links.busy.add(&link.peer);
            // The question may be whether the peer has this node's changes.
            link.needs_changes.notify_one();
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

/// Opens one lane on a link. Returns the task that sends its frames, unless the link has ended.
///
/// A writer hands QUIC no more than the window of its lane, and all writers of a link together
/// about `send_window_bytes`. So the control stream always finds room in QUIC's own windows, and
/// waiting frames stay in the lane, where publishers take turns.
pub(crate) async fn open_lane(
    link: Arc<Link>,
    links: Arc<Links>,
    lane: u8,
) -> Option<impl Future<Output = ()>> {
    let end = move |link: &Link, error: &WriteError| {
        debug!(peer = %link.run.node, lane, %error, "lane ended");
        abandon(link, error);
    };
    let stream = begin_lane(&link, &links, lane).await;
    let stream = stream.inspect_err(|error| end(&link, error)).ok()?;
    Some(async move {
        if let Err(error) = send_lane(&link, &links, lane, stream).await {
            end(&link, &error);
        }
    })
}

async fn begin_lane(link: &Link, links: &Links, number: u8) -> Result<Unfinished, WriteError> {
    let lane = &link.peer.send_lanes[usize::from(number)];
    let mut stream = Unfinished(link.connection.open_uni().await?);
    let bytes_max = links.config.unconfirmed_bytes_max();
    let (header, repeated) = {
        let mut queue = lane.queue.lock();
        let header = queue.attach(link.number, number, bytes_max);
        queue.reported_change = 0;
        (header, queue.taken - header.first)
    };
    links.counters.frames_resent.fetch_add(repeated, Relaxed);
    stream.0.write_chunk(header.encode()).await?;
    Ok(stream)
}

async fn send_lane(
    link: &Link,
    links: &Links,
    number: u8,
    mut stream: Unfinished,
) -> Result<(), WriteError> {
    let (counters, draining) = (&links.counters, links.tasks.draining());
    let lane = &link.peer.send_lanes[usize::from(number)];
    let bytes_max = links.config.unconfirmed_bytes_max();
    let mut batch: Vec<Bytes> = Vec::new();
    loop {
        // If the peer is leaving too, it may have ended its control stream.
        let limit = if draining.is_cancelled() {
            Limit::None
        } else if link.unconfirmed_bytes.load(Relaxed) >= bytes_max {
            Limit::LinkFull
        } else {
            Limit::Window
        };
        let taken = {
            let mut queue = lane.queue.lock();
            if queue.awaited_change > queue.reported_change {
                link.needs_changes.notify_one();
            }
            queue.take(link.number, limit, &mut batch)
        };
        match taken {
            Taken::Frames { frames, bytes } => {
                links.busy.add(&link.peer);
                counters.frames_sent.fetch_add(frames, Relaxed);
                counters.frame_bytes_sent.fetch_add(bytes as u64, Relaxed);
                let written = batch.iter().map(Bytes::len).sum();
                link.unconfirmed_bytes.fetch_add(written, Relaxed);
                stream.0.write_all_chunks(&mut batch).await?;
                batch.clear();
                batch.shrink_to(BATCH_KEPT_MAX);
            }
            // Report an absence before the end of the lane. Otherwise the peer would take the
            // lane for complete.
            Taken::Empty if draining.is_cancelled() && number == 0 && link.peer.end_absence() => {}
            Taken::Empty if draining.is_cancelled() => return finish(&mut stream.0).await,
            Taken::Empty | Taken::Blocked => wait_until_filled(&lane.filled, draining).await,
            Taken::Detached => {
                // This wake-up was meant for the writer of the newer link.
                lane.filled.notify_one();
                return Ok(());
            }
        }
    }
}

/// Waits until a queue may have something, or until it will get nothing more.
async fn wait_until_filled(filled: &Notify, draining: &CancellationToken) {
    tokio::select! {
        () = filled.notified() => {}
        () = draining.cancelled() => {}
    }
}

/// Finishes a stream, and waits until the peer has received all of it.
pub(super) async fn finish(stream: &mut SendStream) -> Result<(), WriteError> {
    stream.finish()?;
    // There is nothing left to do, whether the peer acknowledged the stream or the
    // connection broke.
    let _ = stream.stopped().await;
    Ok(())
}

/// Closes a link after a write has failed. Either the peer has stopped reading the stream, and the
/// link is of no use, or the connection is already lost, and this has no effect.
fn abandon(link: &Link, error: &WriteError) {
    CloseCode::Violation.close_because(&link.connection, error);
}

/// A stream that the peer may not have received in full. Dropping it resets the stream. quinn would
/// finish it, and the peer would conclude that nothing is missing.
struct Unfinished(SendStream);

impl Drop for Unfinished {
    fn drop(&mut self) {
        // This fails if the stream is finished and acknowledged, and has no effect then.
        let _ = self.0.reset(VarInt::from_u32(0));
    }
}

/// The capacity that the list of a batch keeps. After a larger batch it frees the rest.
const BATCH_KEPT_MAX: usize = 16;
