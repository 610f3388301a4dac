//! Streams that a client writes. The requests for a stream that waits for its reader wait here, so
//! that the connection's other work goes on.

use std::collections::{BTreeMap, VecDeque};
use std::task::{Context, Poll};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use serde::Deserialize;
use serde_json::{Value, json};
use tidings::gateway::BudgetShare;
use tidings::streams::{StreamError, StreamId, StreamWriter};
use tidings::{Session, Topic};

use crate::gateway::protocol::op::SERVICE_PREFIX;
use crate::message_options::stream_options::{self, WAIT_FOR_READER};

/// The streams that a client writes, up to [`WRITTEN_MAX`]. One more is refused. They are aborted
/// when the client disconnects.
pub(crate) struct Writers {
    open: BTreeMap<StreamId, Writer>,
    /// A wait for room for each writer that has requests.
    waits: FuturesUnordered<BoxFuture<'static, (StreamId, Result<(), StreamError>)>>,
    /// The share of the node's memory budget that the requests use.
    held: BudgetShare,
    /// The answers to requests that have waited. The caller takes them after each call.
    pub(crate) answers: Vec<LateAnswer>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Open {
    wait_for_reader: Value,
}

struct Writer {
    stream: StreamWriter,
    /// Up to [`WAITING_BYTES_MAX`] and one request, within the node's budget. Beyond that the stream
    /// fails, because it would have a hole otherwise.
    requests: VecDeque<Request>,
    waiting_bytes: usize,
}

struct Request {
    /// The bytes that are not stored yet; none for the request to finish.
    rest: Option<Bytes>,
    reply: Option<Topic>,
    cost: usize,
}

pub(crate) struct LateAnswer {
    pub(crate) subject: String,
    pub(crate) reply: Option<Topic>,
    pub(crate) outcome: Result<Value, StreamError>,
}

impl Writers {
    pub(super) fn new(held: BudgetShare) -> Self {
        Self {
            open: BTreeMap::new(),
            waits: FuturesUnordered::new(),
            held,
            answers: Vec::new(),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    pub(crate) fn check_room(&self) -> anyhow::Result<()> {
        // The wait of a failed stream stays until it is polled.
        ensure!(
            self.open.len() < WRITTEN_MAX && self.waits.len() < 2 * WRITTEN_MAX,
            "this client already has {WRITTEN_MAX} open streams: finish one first"
        );
        Ok(())
    }

    /// Opens a stream without a name.
    pub(crate) fn open(&mut self, session: &Session, payload: &[u8]) -> anyhow::Result<Value> {
        self.check_room()?;
        let Open { wait_for_reader } = match payload {
            [] => Open::default(),
            json => serde_json::from_slice(json).context("the payload is not a valid request")?,
        };
        let timeout = reader_timeout(&wait_for_reader)?;
        Ok(self.add(stream_options::open(session, timeout)?, timeout.is_some()))
    }

    /// Returns the answer to the request that has opened the stream.
    pub(super) fn add(&mut self, stream: StreamWriter, waits_for_reader: bool) -> Value {
        let id = stream.id().clone();
        let mut answer = json!({
            "stream": id.to_string(),
            "push": subject("push", &id),
            "finish": subject("finish", &id),
            "fail": subject("fail", &id),
        });
        if waits_for_reader {
            answer[WAIT_FOR_READER] = json!(true);
        }
        let writer = Writer {
            stream,
            requests: VecDeque::new(),
            waiting_bytes: 0,
        };
        self.open.insert(id, writer);
        answer
    }

    /// Adds a payload to a stream, or finishes the stream if there is none. Returns the answer, unless
    /// the request has to wait.
    pub(crate) fn write(
        &mut self,
        id: &StreamId,
        payload: Option<&[u8]>,
        reply: Option<&Topic>,
    ) -> anyhow::Result<Option<Value>> {
        let mut request = Request {
            rest: payload.map(Bytes::copy_from_slice),
            reply: reply.cloned(),
            cost: REQUEST_COST
                + payload.map_or(0, <[u8]>::len)
                + reply.map_or(0, |reply| reply.as_str().len()),
        };
        let writer = self.open.get(id).with_context(|| unknown(id))?;
        if writer.requests.is_empty()
            && let Some(outcome) = self.attempt(id, &mut request)
        {
            // Only a late answer tells a plain client the error's code.
            if matches!(outcome, Err(StreamError::Stopped | StreamError::Name(_))) {
                self.answer(id, Request { cost: 0, ..request }, outcome);
                return Ok(None);
            }
            return Ok(Some(outcome?));
        }
        let writer = self.open.get_mut(id).with_context(|| unknown(id))?;
        let is_full = payload.is_some() && writer.waiting_bytes > WAITING_BYTES_MAX;
        if is_full || !self.held.admits(request.cost) {
            self.give_up(id, &StreamError::Full);
            return Err(StreamError::Full.into());
        }
        ensure!(
            writer
                .requests
                .back()
                .is_none_or(|last| last.rest.is_some()),
            unknown(id)
        );
        self.held.set(self.held.bytes() + request.cost);
        writer.waiting_bytes += request.cost;
        writer.requests.push_back(request);
        Ok(None)
    }

    pub(crate) fn fail(&mut self, id: &StreamId, reason: &[u8]) -> anyhow::Result<Value> {
        let stream = self
            .remove(id, &StreamError::Ended)
            .with_context(|| unknown(id))?;
        let chunks = stream.fail(&String::from_utf8_lossy(reason));
        Ok(json!({ "chunks": chunks, "state": "failed" }))
    }

    /// Continues the writers that have room again, and fails those that have waited in vain.
    pub(super) fn resume(&mut self, cx: &mut Context<'_>) {
        while self.answers.is_empty()
            && let Poll::Ready(Some((id, room))) = self.waits.poll_next_unpin(cx)
        {
            if let Err(error) = room.and_then(|()| self.serve_waiting(&id)) {
                self.give_up(&id, &error);
            }
        }
    }

    /// Serves the waiting requests of a stream for as long as it has room.
    fn serve_waiting(&mut self, id: &StreamId) -> Result<(), StreamError> {
        while let Some(writer) = self.open.get_mut(id)
            && let Some(mut request) = writer.requests.pop_front()
        {
            let Some(outcome) = self.attempt(id, &mut request) else {
                if let Some(writer) = self.open.get_mut(id) {
                    writer.requests.push_front(request);
                }
                break;
            };
            self.answer(id, request, outcome.clone());
            outcome?;
        }
        Ok(())
    }

    /// Returns the outcome of a stream's first request, or else begins to wait for room.
    fn attempt(
        &mut self,
        id: &StreamId,
        request: &mut Request,
    ) -> Option<Result<Value, StreamError>> {
        let Some(rest) = &mut request.rest else {
            let stream = self.open.remove(id)?.stream;
            let interrupted = stream.interrupted();
            let answer = json!({ "chunks": stream.finish(), "state": "complete" });
            return Some(interrupted.now_or_never().flatten().map_or(Ok(answer), Err));
        };
        let stream = &mut self.open.get_mut(id)?.stream;
        let pushed = stream.push_some(rest);
        if pushed.is_ok() && !rest.is_empty() {
            let id = id.clone();
            self.waits
                .push(stream.room().map(|room| (id, room)).boxed());
            return None;
        }
        Some(pushed.map(|chunks| json!({ "chunks": chunks })))
    }

    fn give_up(&mut self, id: &StreamId, error: &StreamError) {
        if let Some(stream) = self.remove(id, error) {
            stream.fail(&error.to_string());
        }
    }

    /// Removes a writer, and answers its waiting requests with this error.
    fn remove(&mut self, id: &StreamId, error: &StreamError) -> Option<StreamWriter> {
        let writer = self.open.remove(id)?;
        for request in writer.requests {
            self.answer(id, request, Err(error.clone()));
        }
        Some(writer.stream)
    }

    fn answer(&mut self, id: &StreamId, request: Request, outcome: Result<Value, StreamError>) {
        self.held.set(self.held.bytes() - request.cost);
        if let Some(writer) = self.open.get_mut(id) {
            writer.waiting_bytes -= request.cost;
        }
        self.answers.push(LateAnswer {
            subject: subject(request.rest.map_or("finish", |_| "push"), id),
            reply: request.reply,
            outcome,
        });
    }
}

pub(super) fn reader_timeout(option: &Value) -> anyhow::Result<Option<Duration>> {
    match option {
        Value::Null => Ok(None),
        Value::String(text) => stream_options::reader_timeout(text),
        other => stream_options::reader_timeout(&other.to_string()),
    }
}

fn subject(verb: &str, id: &StreamId) -> String {
    format!("{SERVICE_PREFIX}stream.{verb}.{id}")
}

fn unknown(id: &StreamId) -> String {
    format!("this client has no open stream {id}")
}

const WRITTEN_MAX: usize = 2_048;
const WAITING_BYTES_MAX: usize = 4 << 20;
/// The bytes that a waiting request and its answer count for, besides payload and reply subject.
const REQUEST_COST: usize = 512;
