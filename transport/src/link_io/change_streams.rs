//! The tasks at both ends of the [change streams](crate::changes) of a link.
//!
//! The follower opens a stream and sends the number that it has. The leader answers with messages, each
//! after its `u16` length. The follower sends one byte for each step of bytes that it has applied, so
//! that a large state never fills the windows which the link's other streams need.

use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use quinn::{ReadError, ReadExactError, RecvStream, SendStream, WriteError};
use tidings_bounds::TokenBucket;
use tokio::time::{Instant, sleep, sleep_until};
use tracing::debug;

use crate::link::Link;
use crate::link::links::Links;
use crate::link_io::LinkReader;
use crate::link_io::writer::finish;
use crate::wire::CHANGE_WINDOW_BYTES;
use crate::{ChangeSink, ChangeSource, Violation};

/// Why a change stream has ended.
#[derive(Debug, thiserror::Error)]
enum StreamError {
    #[error(transparent)]
    Write(#[from] WriteError),
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    ReadExact(#[from] ReadExactError),
    #[error(transparent)]
    Refused(#[from] Violation),
    #[error("there is no room for the changes")]
    Room,
}

impl LinkReader {
    /// Follows the peer's changes until the link ends.
    pub(crate) async fn follow_changes(self) {
        let link = &*self.link;
        if !self.links.tasks.net().has_change_streams() {
            link.changes_applied.send_replace(Some(u64::MAX));
            return;
        }
        while let Some(sink) = self.receiver.change_sink(&link.run).await {
            match self.follow(sink).await {
                Err(StreamError::Room) => link.changes_applied.send_replace(Some(u64::MAX)),
                Err(StreamError::Refused(violation)) => {
                    self.links.handle_violation(&self.link, &violation);
                    break;
                }
                // The task that supervises the link logs why the connection ended.
                _ => break,
            };
            tokio::select! {
                () = sleep(ROOM_RETRY) => {}
                _ = link.connection.closed() => break,
            }
        }
        link.changes_applied.send_replace(None);
    }

    async fn follow(&self, mut sink: Box<dyn ChangeSink>) -> Result<(), StreamError> {
        let link = &*self.link;
        let (mut send, mut receive) = link.connection.open_bi().await.map_err(WriteError::from)?;
        send.write_all(&sink.last_change().to_be_bytes()).await?;
        let mut chunks = [const { Bytes::new() }; CHUNKS_MAX];
        let mut unread = BytesMut::new();
        let mut unconfirmed = 0;
        loop {
            let applied = sink.last_change();
            link.changes_applied.send_if_modified(|known| {
                // After a lack of room, frames do not wait on this link again.
                let is_newer = *known < Some(applied);
                *known = Some(applied).max(*known);
                is_newer
            });
            let Some(count) = receive.read_chunks(&mut chunks).await? else {
                return Ok(());
            };
            for chunk in chunks[..count].iter_mut().map(std::mem::take) {
                unconfirmed += chunk.len();
                unread.extend_from_slice(&chunk);
            }
            let messages: Vec<_> = std::iter::from_fn(|| take_message(&mut unread)).collect();
            if unread.is_empty() {
                // An idle link keeps no buffer.
                unread = BytesMut::new();
            }
            if !sink.apply(&messages).await? {
                return Err(StreamError::Room);
            }
            while unconfirmed >= STEP_BYTES {
                unconfirmed -= STEP_BYTES;
                // A leaving peer may have closed the link, and its last changes are still to be read.
                let _ = send.write_all(&[0]).await;
            }
        }
    }

    /// Serves the streams that the peer opens. QUIC allows it only a few at a time.
    pub(crate) async fn accept_followers(self) {
        while let Ok(streams) = self.link.connection.accept_bi().await {
            let reader = self.clone();
            self.links.tasks.spawn_writer(async move {
                if let Err(error) = reader.lead(streams).await {
                    debug!(peer = %reader.link.run.node, %error, "change stream ended");
                }
            });
        }
    }

    async fn lead(&self, (send, mut receive): (SendStream, RecvStream)) -> Result<(), StreamError> {
        let mut after = [0; size_of::<u64>()];
        receive.read_exact(&mut after).await?;
        let Some(source) = self.receiver.change_source(u64::from_be_bytes(after)).await else {
            return Ok(());
        };
        let stopped = send.stopped();
        tokio::select! {
            sent = send_changes(&self.link, &self.links, source, send, receive) => sent,
            _ = stopped => Ok(()),
        }
    }
}

async fn send_changes(
    link: &Link,
    links: &Links,
    mut source: Box<dyn ChangeSource>,
    mut send: SendStream,
    mut confirmations: RecvStream,
) -> Result<(), StreamError> {
    let draining = links.tasks.draining();
    let mut unconfirmed = 0;
    let mut pace = Pace::new(Instant::now());
    loop {
        tokio::select! {
            biased;
            () = source.changed() => {}
            () = draining.cancelled() => return Ok(finish(&mut send).await?),
        }
        if let Some(until) = pace.pause(Instant::now()) {
            tokio::select! {
                () = sleep_until(until) => {}
                // A frame waits for these changes, and takes a packet in any case.
                () = link.needs_changes.notified() => {}
            }
        }
        while unconfirmed >= CHANGE_WINDOW_BYTES {
            confirmations.read_exact(&mut [0]).await?;
            unconfirmed -= STEP_BYTES;
        }
        let Some(message) = source.next_message() else {
            continue;
        };
        let length = u16::try_from(message.len()).expect("a source keeps to the limit");
        let mut framed = BytesMut::with_capacity(LENGTH_BYTES + message.len());
        framed.put_u16(length);
        framed.put_slice(&message);
        unconfirmed += framed.len();
        if framed.len() < FULL_PACKET_BYTES {
            pace.record_packet(links.counters.links(), Instant::now());
        }
        send.write_chunk(framed.freeze()).await?;
    }
}

/// Removes the first message from these bytes, if it is complete.
fn take_message(bytes: &mut BytesMut) -> Option<Bytes> {
    let length = usize::from(u16::from_be_bytes(*bytes.first_chunk()?));
    (bytes.len() >= LENGTH_BYTES + length).then(|| {
        bytes.advance(LENGTH_BYTES);
        bytes.split_to(length).freeze()
    })
}

/// The rule for batches: a change leaves at once, unless the node would send too many packets that are
/// not full. Each link gets an equal share of them, and at least one in each [`GATHER_MAX`].
#[derive(Debug)]
struct Pace(TokenBucket);

impl Pace {
    fn new(now: Instant) -> Self {
        Self(TokenBucket::new(PACKETS_BURST, PACKET_INTERVAL, now))
    }

    /// Returns until when changes have to gather, if at all.
    fn pause(&self, now: Instant) -> Option<Instant> {
        self.0.overdrawn_until(now)
    }

    /// Counts one packet as if every link had sent it.
    fn record_packet(&mut self, links: u64, now: Instant) {
        let packets_max = GATHER_MAX.div_duration_f64(PACKET_INTERVAL).round() as u64;
        // Packets that frames have hurried leave no debt beyond their own.
        self.0.forgive(now);
        self.0.overdraw(links.min(packets_max) as usize, now);
    }
}

/// A node sends 1,000 packets with changes a second to all its peers together. More would cost more CPU time
/// than the changes themselves.
const PACKET_INTERVAL: Duration = Duration::from_millis(1);
/// A new subscriber misses messages while its change waits, so a large cluster sends more packets instead.
const GATHER_MAX: Duration = Duration::from_millis(20);
/// This many packets may leave at once.
const PACKETS_BURST: u32 = 100;
/// A message of this length fills a packet, so waiting would save none.
const FULL_PACKET_BYTES: usize = 1_200;
const STEP_BYTES: usize = CHANGE_WINDOW_BYTES / 4;
const LENGTH_BYTES: usize = size_of::<u16>();
/// The number of chunks taken from QUIC at a time.
const CHUNKS_MAX: usize = 32;
/// How long a node without room for a peer's changes waits before it tries again.
const ROOM_RETRY: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the longest wait of a change, and the packets to one peer, in ten seconds of changes.
    fn run(links: u64, changes_per_second: u32) -> (Duration, u32) {
        let start = Instant::now();
        let mut pace = Pace::new(start);
        let (mut sent_at, mut longest, mut packets) = (start, Duration::ZERO, 0);
        for change in 1..=10 * changes_per_second {
            let now = start + Duration::from_secs(1) * change / changes_per_second;
            if now > sent_at {
                sent_at = pace.pause(now).unwrap_or(now);
                pace.record_packet(links, sent_at);
                packets += 1;
            }
            longest = longest.max(sent_at - now);
        }
        (longest, packets)
    }

    #[test]
    fn changes_wait_only_if_the_node_would_send_too_many_packets() {
        assert_eq!(run(2, 450), (Duration::ZERO, 4_500));
        let (longest, packets) = run(19, 5_000);
        assert!(longest <= 19 * PACKET_INTERVAL, "{longest:?}");
        assert!((9_500..10_500).contains(&(packets * 19)), "{packets}");
    }

    #[test]
    fn changes_wait_only_briefly_in_a_cluster_of_any_size() {
        assert_eq!(run(999, 40), (Duration::ZERO, 400));
        let (longest, _) = run(999, 5_000);
        assert!(longest <= GATHER_MAX, "{longest:?}");
    }
}
