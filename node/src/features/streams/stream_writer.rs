use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::MutexGuard;
use tidings_bounds::accounts::{Capacity, Charge, ExplainedResource, Resource};
use tidings_membership::Topic;
use tokio::time::{Instant, timeout_at};

use super::StreamSession;
use super::chunk_log::{CHUNK_BYTES_MAX, StreamEnd};
use super::store::{Interruption, Store};
use super::stream_error::StreamError;
use super::stream_id::StreamId;
use crate::core::message::Message;
use crate::core::message::headers::Headers;

/// The header of a broadcast chunk with the number of chunks before it.
pub const STREAM_OFFSET_HEADER: &str = "Tidings-Stream-Offset";
/// The header that says how a stream has ended. Its last broadcast, which has no chunk, carries it.
pub const STREAM_END_HEADER: &str = "Tidings-Stream-End";

/// Writes a stream. Dropping it without [`finish`](Self::finish) or [`fail`](Self::fail)
/// ends the stream as [aborted](StreamEnd::Aborted), and readers learn that at once.
#[derive(Debug)]
pub struct StreamWriter {
    session: Arc<dyn StreamSession>,
    id: StreamId,
    topic: Topic,
    is_live: bool,
    is_job_output: bool,
    reader_timeout: Option<Duration>,
    has_ended: bool,
    interruption: Interruption,
}

impl StreamWriter {
    /// With a timeout, the writer waits for its reader.
    pub(crate) fn open(
        session: Arc<dyn StreamSession>,
        name: Option<Topic>,
        is_live: bool,
        reader_timeout: Option<Duration>,
    ) -> Result<Self, StreamError> {
        if session.has_ended() {
            return Err(StreamError::Ended);
        }
        let streams = session.streams();
        let mut store = streams.store.lock();
        let id = streams.id(store.next_number(), name);
        // Checked first, because a new stream may push out one that has ended.
        if let Some(grant) = session.grant() {
            grant.publish(&id.topic())?;
        }
        let reader_timeout = reader_timeout.map(|timeout| timeout.min(READER_TIMEOUT_MAX));
        let scope = id.storage_scope(&session.routes().scope);
        let charge = charge(&*session)?;
        let number = store.open(
            scope,
            charge.account().owner(),
            reader_timeout,
            Instant::now(),
        );
        drop(store);
        let mut writer = Self::of(session, number, id.name, charge)?;
        writer.is_live = is_live;
        writer.reader_timeout = reader_timeout;
        Ok(writer)
    }

    /// Opens the output of a job, which the right to work on the job covers. Its id is secret and it is
    /// not live, so only those who see the job can read it.
    pub(crate) fn open_for_job(session: Arc<dyn StreamSession>) -> Result<Self, StreamError> {
        let charge = charge(&*session)?;
        let scope = session.routes().scope.clone();
        let number = session.streams().store.lock().open_secretly(
            scope,
            charge.account().owner(),
            Instant::now(),
        );
        let mut writer = Self::of(session, number, None, charge)?;
        writer.is_job_output = true;
        Ok(writer)
    }

    /// Creates the writer of the stream that the store has opened, if it had room for one.
    fn of(
        session: Arc<dyn StreamSession>,
        number: Option<u64>,
        name: Option<Topic>,
        charge: Charge,
    ) -> Result<Self, StreamError> {
        let streams = session.streams();
        let max = streams.streams_max;
        let id = streams.id(number.ok_or(StreamError::TooMany { max })?, name);
        let mut store = streams.store.lock();
        store.set_charge(id.number, charge);
        let interruption = store.interruption(id.number).ok_or(StreamError::Stopped)?;
        drop(store);
        Ok(Self {
            session,
            topic: id.topic(),
            id,
            is_live: false,
            is_job_output: false,
            reader_timeout: None,
            has_ended: false,
            interruption,
        })
    }

    /// Returns the id of the stream, with which others can follow it.
    pub fn id(&self) -> &StreamId {
        &self.id
    }

    /// Adds a chunk and returns the number of chunks so far. It never waits for readers.
    ///
    /// More than 32 KiB become several chunks, split between characters if the bytes
    /// are text. Empty input adds no chunk.
    ///
    /// # Errors
    /// When the session has ended, or may no longer publish on the
    /// [topic](StreamId::topic) of the stream. Also when the stream
    /// [waits for its reader](crate::Session::stream_for_reader) and has no room.
    pub fn push(&mut self, bytes: impl Into<Bytes>) -> Result<u64, StreamError> {
        self.check()?;
        let mut rest: Bytes = bytes.into();
        if !rest.is_empty() && !self.has_room() {
            return Err(StreamError::Full);
        }
        while !rest.is_empty() {
            self.push_chunk(&mut rest);
        }
        Ok(self.store().written(self.id.number))
    }

    /// Like [`push`](Self::push), but waits for room if the stream
    /// [waits for its reader](crate::Session::stream_for_reader). A cancelled call with more than
    /// 32 KiB may have written the first chunks.
    ///
    /// # Errors
    /// When the session has ended or may no longer publish. Also when no reader has advanced in
    /// time, which ends the stream as failed.
    pub async fn write(&mut self, bytes: impl Into<Bytes>) -> Result<u64, StreamError> {
        let mut rest = bytes.into();
        loop {
            let written = self.push_some(&mut rest)?;
            if rest.is_empty() {
                return Ok(written);
            }
            if let Err(error) = self.room().await {
                let end = StreamEnd::failed(&error.to_string());
                self.store()
                    .interrupt(self.id.number, error, Instant::now());
                self.end(end);
            }
        }
    }

    /// Takes as many chunks from the front of `bytes` as there is [room](Self::room) for, and returns
    /// the number of chunks so far. With it, one task can write many streams.
    ///
    /// # Errors
    /// When the session has ended or may no longer publish.
    pub fn push_some(&mut self, bytes: &mut Bytes) -> Result<u64, StreamError> {
        self.check()?;
        while !bytes.is_empty() && self.has_room() {
            self.push_chunk(bytes);
        }
        Ok(self.store().written(self.id.number))
    }

    /// Waits until there is room for a chunk, or the session has ended.
    ///
    /// # Errors
    /// When no reader has advanced in time. The stream stays open.
    pub fn room(&self) -> impl Future<Output = Result<(), StreamError>> + Send + use<> {
        let session = Arc::clone(&self.session);
        let number = self.id.number;
        let timeout = self.reader_timeout.unwrap_or_default();
        async move {
            let store = &session.streams().store;
            let mut deadline = Instant::now() + timeout;
            loop {
                let changed = store.lock().changed(number);
                let must_wait = !store.lock().has_room(number) && !session.has_ended();
                let Some(changed) = changed.filter(|_| must_wait) else {
                    return Ok(());
                };
                let wake_at = deadline.min(Instant::now() + SESSION_CHECK_INTERVAL);
                match timeout_at(wake_at, changed).await {
                    Ok(()) => deadline = Instant::now() + timeout,
                    Err(_) if wake_at == deadline => return Err(StreamError::NoReader { timeout }),
                    Err(_) => {}
                }
            }
        }
    }

    /// Resolves when the stream has ended, with the cause unless this writer has ended it. For example, a
    /// reader may [stop](crate::Session::stop_stream) a named stream. Later writes fail with the same error.
    pub fn interrupted(&self) -> impl Future<Output = Option<StreamError>> + Send + use<> {
        let interruption = Arc::clone(&self.interruption);
        async move { interruption.wait().await.clone() }
    }

    /// Ends the stream as complete. Returns the number of its chunks.
    pub fn finish(mut self) -> u64 {
        self.end(StreamEnd::Complete)
    }

    /// Ends the stream as failed, with the first 1,024 bytes of this reason. Returns
    /// the number of its chunks.
    pub fn fail(mut self, reason: &str) -> u64 {
        self.end(StreamEnd::failed(reason))
    }

    /// Checks that the stream may still be written.
    fn check(&mut self) -> Result<(), StreamError> {
        if self.session.has_ended() {
            self.end(StreamEnd::Aborted);
            return Err(StreamError::Ended);
        }
        if let Some(grant) = self.session.grant()
            && !self.is_job_output
        {
            grant.publish(&self.topic)?;
        }
        self.interruption
            .get()
            .cloned()
            .flatten()
            .map_or(Ok(()), Err)
    }

    fn has_room(&self) -> bool {
        self.reader_timeout.is_none() || self.store().has_room(self.id.number)
    }

    fn push_chunk(&self, bytes: &mut Bytes) {
        let chunk = bytes.split_to(first_chunk(bytes));
        let written = self.store().push(self.id.number, &chunk);
        self.broadcast_live(written.saturating_sub(1), &chunk, None);
    }

    fn end(&mut self, end: StreamEnd) -> u64 {
        let now = Instant::now();
        let written = self.store().end(self.id.number, end.clone(), now);
        if !std::mem::replace(&mut self.has_ended, true) {
            self.broadcast_live(written, end.reason().as_bytes(), Some(&end));
        }
        written
    }

    fn store(&self) -> MutexGuard<'_, Store> {
        self.session.streams().store.lock()
    }

    /// Broadcasts a chunk or the end to the subscribers of the stream's topic.
    fn broadcast_live(&self, offset: u64, payload: &[u8], end: Option<&StreamEnd>) {
        if !self.is_live || !self.session.routes().read().matching(&self.topic).has_any() {
            return;
        }
        let headers = Headers::default().with(STREAM_OFFSET_HEADER, &offset.to_string());
        let headers = headers.and_then(|headers| match end {
            Some(end) => headers.with(STREAM_END_HEADER, end.name()),
            None => Ok(headers),
        });
        let message = Message::new(self.topic.clone(), Bytes::copy_from_slice(payload));
        let message = message.with_headers(headers.unwrap_or_default());
        // These broadcasts may be lost. A reader that needs every chunk follows the stream.
        self.session.broadcast_chunk(message);
    }
}

impl Drop for StreamWriter {
    fn drop(&mut self) {
        if !self.has_ended {
            self.end(StreamEnd::Aborted);
        }
    }
}

fn charge(session: &dyn StreamSession) -> Result<Charge, StreamError> {
    let max = session.streams().streams_max;
    let charge = session.account().charge(STREAMS, 1, Capacity::of(max));
    charge.map_err(|_| StreamError::TooMany { max })
}

/// The length of the first chunk: everything, or as much as one chunk may have, up to
/// the end of a character.
fn first_chunk(bytes: &[u8]) -> usize {
    if bytes.len() <= CHUNK_BYTES_MAX {
        return bytes.len();
    }
    let is_inside = |at: &usize| bytes[*at] & 0b1100_0000 == 0b1000_0000;
    let mut ends = (CHUNK_BYTES_MAX - 3..=CHUNK_BYTES_MAX).rev();
    ends.find(|at| !is_inside(at)).unwrap_or(CHUNK_BYTES_MAX)
}

/// How often a waiting writer checks whether its session has ended.
const SESSION_CHECK_INTERVAL: Duration = Duration::from_secs(1);
const READER_TIMEOUT_MAX: Duration = Duration::from_secs(86_400);

const STREAMS: ExplainedResource = Resource::Streams.explained(
    "further streams",
    "raise limits.streams_max, or end streams",
);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_text_is_split_between_characters() {
        assert_eq!(first_chunk(b"abc"), 3);
        let text = format!("x{}", "€".repeat(CHUNK_BYTES_MAX / 3 + 1));
        let end = first_chunk(text.as_bytes());
        assert!(end <= CHUNK_BYTES_MAX && end > CHUNK_BYTES_MAX - 3);
        assert!(text.is_char_boundary(end));
        assert_eq!(first_chunk(&[0x80; CHUNK_BYTES_MAX + 1]), CHUNK_BYTES_MAX);
    }
}
