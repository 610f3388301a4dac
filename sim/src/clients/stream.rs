//! Clients that write and follow streams.

use std::time::Duration;

use tidings::Node;
use tidings::streams::{FollowError, Followed, StreamEnd, StreamId, StreamOptions};
use tokio::time::sleep;

use crate::clients::{server, session};
use crate::journal::{Journal, StreamItem, TraceEvent};
use crate::plan::event::Finish;

/// A client on a host that writes a stream, in a session of its own.
#[derive(Debug)]
pub struct Writer {
    /// The node.
    pub node: Node,
    /// The node's host.
    pub host: usize,
    /// The number that the plan gives the stream.
    pub stream: usize,
    /// The number of chunks.
    pub chunks: u64,
    /// The pause after each chunk.
    pub pause: Duration,
    /// The way the stream ends.
    pub finish: Finish,
    /// Whether all chunks are long, and the writer waits for its reader.
    pub is_file: bool,
    /// The journal that records it.
    pub journal: Journal,
}

/// A client on a host that follows a stream, in a session of its own.
#[derive(Debug)]
pub struct Follower {
    /// The node.
    pub node: Node,
    /// The node's host.
    pub host: usize,
    /// The number of the stream among all that were started.
    pub stream: usize,
    /// The stream's id.
    pub id: StreamId,
    /// The number of chunks to skip.
    pub from: u64,
    /// The pause after each chunk.
    pub pause: Duration,
    /// The journal that records it.
    pub journal: Journal,
}

impl Writer {
    /// Writes the stream from its beginning to its end.
    pub async fn write(self) {
        let place = (self.host, STREAMING);
        // The node is leaving.
        let Ok((number, session, _inbox)) = server::open(&self.node, place, &self.journal) else {
            return;
        };
        let opened = match self.is_file {
            true => session.stream_for_reader(StreamOptions::default(), Duration::MAX),
            false => session.stream(StreamOptions::default()),
        };
        let Ok(mut writer) = opened else {
            return;
        };
        let begun = self.journal.truth(|truth| truth.streams.len());
        self.journal.record(TraceEvent::StreamBegun {
            stream: self.stream,
            host: self.host,
            id: writer.id().to_string(),
        });
        for chunk in 0..self.chunks {
            // Record it first, because a follower may receive the chunk at once.
            self.journal
                .record(TraceEvent::StreamPushed { stream: begun });
            let is_long = self.is_file || chunk == LONG_CHUNK;
            if writer.write(text(begun, chunk, is_long)).await.is_err() {
                return;
            }
            if !self.pause.is_zero() {
                sleep(self.pause).await;
            }
        }
        self.journal.record(TraceEvent::StreamFinished {
            stream: begun,
            finish: self.finish,
        });
        match self.finish {
            Finish::Finish => drop(writer.finish()),
            Finish::Fail => drop(writer.fail(REASON)),
            Finish::Drop => drop(writer),
        }
        session::end(number, session, "it has written", &self.journal);
    }
}

impl Follower {
    /// Follows the stream to its end.
    pub async fn follow(self) {
        let place = (self.host, STREAMING);
        // The node is leaving.
        let Ok((number, session, _inbox)) = server::open(&self.node, place, &self.journal) else {
            return;
        };
        let Ok(mut following) = session.follow(&self.id, self.from) else {
            return;
        };
        let follower = self.journal.truth(|truth| truth.followers);
        self.journal.record(TraceEvent::StreamFollowed {
            stream: self.stream,
            host: self.host,
            from: self.from,
        });
        let tell = |told| {
            self.journal
                .record(TraceEvent::StreamTold { follower, told })
        };
        loop {
            match following.next().await {
                Ok(Followed::Chunk { offset, bytes }) => tell(StreamItem::Chunk {
                    offset,
                    is_as_written: bytes == text(self.stream, offset, bytes.len() > LONG_BYTES / 2),
                }),
                Ok(Followed::Missed { .. }) => tell(StreamItem::Missed),
                Ok(Followed::End(end)) => {
                    tell(match end {
                        StreamEnd::Complete => StreamItem::Complete,
                        StreamEnd::Failed(reason) if *reason == *REASON => StreamItem::Failed,
                        StreamEnd::Failed(_) => StreamItem::Missed,
                        StreamEnd::Aborted => StreamItem::Aborted,
                    });
                    break;
                }
                Err(FollowError::Unreachable { .. }) => tell(StreamItem::Unreachable),
                Err(FollowError::NoSuchStream { .. }) => {
                    tell(StreamItem::Unknown);
                    break;
                }
                // The node is leaving.
                Err(FollowError::Ended) => return,
                Err(error) => return self.journal.record_violation(format!("streams: {error}")),
            }
            if !self.pause.is_zero() {
                sleep(self.pause).await;
            }
        }
        drop(following);
        session::end(number, session, "it has followed", &self.journal);
    }
}

/// Returns the content of a chunk.
fn text(stream: usize, offset: u64, is_long: bool) -> String {
    let text = format!("{stream}/{offset}");
    text.repeat(if is_long { LONG_BYTES / text.len() } else { 1 })
}

/// A long chunk takes several frames.
const LONG_BYTES: usize = 25_000;
/// The offset of the one long chunk in a stream that is not a file.
const LONG_CHUNK: u64 = 50;
/// The reason that failing writers give.
const REASON: &str = "it was to fail";
/// The agent number that all writers and followers share.
const STREAMING: usize = 20_000;
