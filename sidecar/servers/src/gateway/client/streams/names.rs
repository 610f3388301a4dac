//! Requests to open, find and stop streams by their names. They wait here, so that the connection's other
//! work goes on.

use std::task::{Context, Poll};
use std::time::Duration;

use anyhow::Context as _;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use serde::Deserialize;
use serde_json::{Value, json};
use tidings::config::Time;
use tidings::streams::{FollowError, NamedStreamOptions, StreamError, StreamId, StreamWriter};
use tidings::{Session, Topic};

use super::polls::{error_answer, parse};
use super::writers::{Writers, reader_timeout};

/// The open requests of a client with their reply subjects, up to [`REQUESTS_MAX`]. One more is refused.
#[derive(Default)]
pub(crate) struct NameRequests(FuturesUnordered<BoxFuture<'static, (Topic, Outcome)>>);

#[derive(Debug, thiserror::Error)]
#[error("this client already writes or waits for {REQUESTS_MAX} named streams")]
pub(crate) struct TooManyNames;

/// A request that has advanced.
pub(crate) enum Outcome {
    Answer(Value),
    Opened {
        stream: StreamWriter,
        waits_for_reader: bool,
    },
    /// The stream to stop has been found.
    Stop(StreamId),
    /// The client has ended the stream that it had opened.
    Closed,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Open {
    wait: Option<Wait>,
    once: bool,
    wait_for_reader: Value,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Find {
    wait: Option<Wait>,
    after: Option<StreamId>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Stop {
    stream: Option<StreamId>,
}

/// A client cannot cancel a request, so the request must not wait for long.
type Wait = Time<0, 60_000>;

impl NameRequests {
    /// Begins a request whose verb is `open`, `find` or `stop`.
    pub(crate) fn start(
        &mut self,
        session: &Session,
        verb: &str,
        name: &str,
        payload: &[u8],
        reply: Option<&Topic>,
    ) -> anyhow::Result<()> {
        let name = Topic::parse(name).ok().with_context(|| {
            format!("the name of a stream must be a topic without wildcards, not {name:?}")
        })?;
        let reply = reply.context("the request needs a reply subject for the answer")?;
        anyhow::ensure!(self.0.len() < REQUESTS_MAX, TooManyNames);
        match verb {
            "open" => self.add(reply, open(session, &name, &parse(payload)?)?),
            "find" => self.add(reply, find(session, &name, &parse(payload)?)),
            _ => match parse::<Stop>(payload)?.stream {
                Some(id) => {
                    anyhow::ensure!(
                        id.name() == Some(&name),
                        "the stream {id} does not have the name {name}"
                    );
                    self.add(reply, stop(session, &id));
                }
                None => self.add(reply, find_to_stop(session, &name)),
            },
        }
        Ok(())
    }

    pub(super) fn take_ready(&mut self, cx: &mut Context<'_>) -> Vec<(Topic, Outcome)> {
        let ready = std::iter::from_fn(|| match self.0.poll_next_unpin(cx) {
            Poll::Ready(next) => next,
            Poll::Pending => None,
        });
        ready.take(BATCH_MAX).collect()
    }

    /// Begins the next step of a request, and returns its answer if there is one.
    pub(crate) fn proceed(
        &mut self,
        session: &Session,
        writers: &mut Writers,
        reply: &Topic,
        outcome: Outcome,
    ) -> Option<Value> {
        match outcome {
            Outcome::Answer(answer) => Some(answer),
            Outcome::Opened {
                stream,
                waits_for_reader,
            } => {
                let notice = |cause: Option<_>| cause.as_ref().map_or(Outcome::Closed, refusal);
                self.add(reply, stream.interrupted().map(notice));
                Some(writers.add(stream, waits_for_reader))
            }
            Outcome::Stop(id) => {
                self.add(reply, stop(session, &id));
                None
            }
            Outcome::Closed => None,
        }
    }

    fn add(&mut self, reply: &Topic, step: impl Future<Output = Outcome> + Send + 'static) {
        let reply = reply.clone();
        self.0.push(step.map(|outcome| (reply, outcome)).boxed());
    }
}

fn open(
    session: &Session,
    name: &Topic,
    request: &Open,
) -> anyhow::Result<impl Future<Output = Outcome> + use<>> {
    let mut options = NamedStreamOptions::default();
    options.wait = request.wait.map_or(Duration::ZERO, Wait::get);
    options.once = request.once;
    options.reader_timeout = reader_timeout(&request.wait_for_reader)?;
    let waits_for_reader = options.reader_timeout.is_some();
    Ok(session
        .stream_named(name, options)
        .map(move |opened| match opened {
            Ok(stream) => Outcome::Opened {
                stream,
                waits_for_reader,
            },
            Err(error) => refusal(&error),
        }))
}

fn find(session: &Session, name: &Topic, request: &Find) -> impl Future<Output = Outcome> + use<> {
    let wait = request.wait.map_or(Duration::ZERO, Wait::get);
    session
        .find_stream(name, request.after.as_ref(), wait)
        .map(|found| {
            Outcome::Answer(match found {
                Ok(found) => json!({ "stream": found.id, "ended": found.has_ended }),
                Err(error) => error_answer(&error),
            })
        })
}

fn find_to_stop(session: &Session, name: &Topic) -> impl Future<Output = Outcome> + use<> {
    session
        .find_stream(name, None, Duration::ZERO)
        .map(|found| match found {
            Ok(found) => Outcome::Stop(found.id),
            Err(FollowError::NoSuchName { .. }) => Outcome::Answer(json!({ "stopped": false })),
            Err(error) => Outcome::Answer(error_answer(&error)),
        })
}

fn stop(session: &Session, id: &StreamId) -> impl Future<Output = Outcome> + use<> {
    session.stop_stream(id).map(|stopped| {
        Outcome::Answer(match stopped {
            Ok(stopped) => json!({ "stopped": stopped }),
            Err(error) => error_answer(&error),
        })
    })
}

fn refusal(error: &StreamError) -> Outcome {
    Outcome::Answer(json!({ "error": error.to_string(), "code": error.code() }))
}

const REQUESTS_MAX: usize = 4_096;
/// Keeps the client's output small.
const BATCH_MAX: usize = 64;
