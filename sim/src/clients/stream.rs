//! Clients that write, find, stop and follow streams. Their scope is not in the ground truth, because
//! nodes make memberships of their own for the names of streams.

use std::time::Duration;

use tidings::streams::{
    FollowError, Followed, NamedStreamOptions, STOPPED_REASON, StreamEnd, StreamError, StreamId,
    StreamOptions, StreamWriter,
};
use tidings::{Node, Session};
use tokio::time::sleep;

use crate::clients::session::open_unrecorded;
use crate::journal::name_event::NameEvent;
use crate::journal::{Journal, StreamItem, TraceEvent};
use crate::plan;
use crate::plan::stream_event::{FinderPlan, Finish, WriterPlan};

/// A client on a host that writes a stream, in a session of its own.
#[derive(Debug)]
pub struct Writer {
    /// The node.
    pub node: Node,
    /// The stream to write.
    pub plan: WriterPlan,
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
        let Some((session, _inbox)) = open_unrecorded(&self.node) else {
            return;
        };
        if let Some(name) = &self.plan.name {
            return self.write_named(&session, name).await;
        }
        let opened = match self.plan.file {
            true => session.stream_for_reader(StreamOptions::default(), Duration::MAX),
            false => session.stream(StreamOptions::default()),
        };
        if let Ok(writer) = opened {
            let _ = self.write_to(writer).await;
        }
    }

    async fn write_named(&self, session: &Session, name: &str) {
        let Some(record) = name_recorder(self.plan.host, &self.journal) else {
            return;
        };
        record(NameEvent::Opening {
            host: self.plan.host,
            name: name.into(),
        });
        let mut options = NamedStreamOptions::default();
        options.wait = Duration::from_millis(self.plan.wait_ms);
        options.reader_timeout = self.plan.file.then_some(Duration::MAX);
        let writing = async {
            let writer = session.stream_named(&plan::topic(name), options).await?;
            record(NameEvent::Opened(writer.id().to_string()));
            self.write_to(writer).await
        };
        record(match writing.await {
            Ok(()) => NameEvent::Released,
            Err(error) => NameEvent::Lost(error.code().into()),
        });
    }

    async fn write_to(&self, mut writer: StreamWriter) -> Result<(), StreamError> {
        let stream = self.journal.truth(|truth| truth.streams.len());
        self.journal.record(TraceEvent::StreamBegun {
            stream: self.plan.stream,
            host: self.plan.host,
            id: writer.id().to_string(),
            is_file: self.plan.file,
        });
        let interrupted = writer.interrupted();
        let result = tokio::select! {
            biased;
            Some(error) = interrupted => Err(error),
            result = self.write_chunks(&mut writer, stream) => result,
        };
        let end = match (&result, self.plan.finish) {
            (Ok(()), Finish::Finish) => {
                writer.finish();
                StreamItem::Complete
            }
            (Ok(()), Finish::Fail) => {
                writer.fail(REASON);
                StreamItem::Failed
            }
            (Err(StreamError::Stopped), _) => StreamItem::Stopped,
            (Err(StreamError::Name(_)), _) => StreamItem::Interrupted,
            _ => StreamItem::Aborted,
        };
        self.journal
            .record(TraceEvent::StreamFinished { stream, end });
        result
    }

    async fn write_chunks(
        &self,
        writer: &mut StreamWriter,
        stream: usize,
    ) -> Result<(), StreamError> {
        for chunk in 0..self.plan.chunks {
            let is_long = self.plan.file || chunk == LONG_CHUNK;
            writer.write(text(stream, chunk, is_long)).await?;
            self.journal.record(TraceEvent::StreamPushed { stream });
            if self.plan.pause_ms > 0 {
                sleep(Duration::from_millis(self.plan.pause_ms)).await;
            }
        }
        Ok(())
    }
}

impl Follower {
    /// Follows the stream to its end.
    pub async fn follow(self) {
        let Some((session, _inbox)) = open_unrecorded(&self.node) else {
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
                        StreamEnd::Failed(reason) if *reason == *STOPPED_REASON => {
                            StreamItem::Stopped
                        }
                        StreamEnd::Failed(_) => StreamItem::Interrupted,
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
    }
}

/// Looks for the stream with a name, and stops it if the plan says so.
pub async fn find(node: Node, plan: FinderPlan, journal: Journal) {
    let Some((session, _inbox)) = open_unrecorded(&node) else {
        return;
    };
    let Some(record) = name_recorder(plan.host, &journal) else {
        return;
    };
    record(NameEvent::Finding(plan.clone()));
    let wait = Duration::from_millis(plan.wait_ms);
    let found = session.find_stream(&plan::topic(&plan.name), None, wait);
    let id = found.await.ok().map(|found| found.id);
    record(NameEvent::Found(id.as_ref().map(StreamId::to_string)));
    if let Some(id) = id.filter(|_| plan.stops) {
        let is_confirmed = session.stop_stream(&id).await.unwrap_or(false);
        record(NameEvent::Stopped { is_confirmed });
    }
}

/// Returns a function that records the events of a new client, or none if its node has begun to leave.
fn name_recorder(host: usize, journal: &Journal) -> Option<impl Fn(NameEvent)> {
    let client = journal.truth(|truth| truth.run(host).map(|_| truth.step))?;
    Some(move |event| journal.record(TraceEvent::Name { client, event }))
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
