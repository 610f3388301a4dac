//! Spans for distributed tracing: publish, link and deliver.
//!
//! The context of a trace travels in the W3C header `traceparent`. Each span takes its parent from
//! there, and puts itself in that place. This module never exports a span: its user does.

mod traceparent;

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tidings_identity::NodeId;
use tidings_membership::{MemberId, Scope, Topic};
use tokio::sync::mpsc;

use self::traceparent::TraceParent;
use crate::core::clock::Clock;
use crate::core::message::Message;
use crate::core::message::sender::Sender;
use crate::core::stats::Counters;

/// The header with the context of a trace, as W3C Trace Context defines it.
pub const TRACEPARENT_HEADER: &str = "traceparent";
/// The header with the data that tracing systems add to that context.
pub const TRACESTATE_HEADER: &str = "tracestate";

/// One step of a traced message on one node.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Span {
    /// The step.
    pub step: Step,
    /// The id of the trace.
    pub trace_id: u128,
    /// The header `tracestate` of the message. Empty if there is none, or one of over 512 bytes.
    pub trace_state: String,
    /// The id of this span.
    pub id: u64,
    /// The id of the span before it; none if the trace begins here.
    pub parent: Option<u64>,
    /// The beginning, since the Unix epoch.
    pub start: Duration,
    /// The end, since the Unix epoch.
    pub end: Duration,
    /// The scope of the message.
    pub scope: Scope,
    /// The topic of the message.
    pub topic: Topic,
    /// The bytes of its payload.
    pub payload_bytes: usize,
}

/// The work that a span covers.
#[derive(Debug, Clone)]
pub enum Step {
    /// The node hands a message of this sender to mailboxes and links.
    Publish(Arc<Sender>),
    /// The node hands a message from this peer to mailboxes.
    Link(NodeId),
    /// The message waits in a mailbox, until this member receives it.
    Deliver(MemberId),
}

/// The finished spans of a node. Up to 8,192 wait. Further ones are dropped, and counted in
/// [`Stats::spans_dropped`](crate::monitoring::Stats::spans_dropped).
#[derive(Debug)]
pub struct Spans(mpsc::Receiver<Span>, Arc<Counters>);

impl Spans {
    /// Waits for spans, and returns all that wait, up to `max`. Returns none once the node is gone.
    pub async fn next(&mut self, max: usize) -> Vec<Span> {
        let mut spans = Vec::new();
        self.0.recv_many(&mut spans, max).await;
        spans
    }

    /// Counts spans as dropped that the caller could not export.
    pub fn count_dropped(&self, spans: u64) {
        self.1.spans_dropped.fetch_add(spans, Relaxed);
    }
}

/// Makes the spans of a node.
#[derive(Debug)]
pub(crate) struct Tracer {
    /// The share of messages without a context for which a trace begins.
    sample: f64,
    clock: Clock,
    finished: mpsc::Sender<Span>,
    counters: Arc<Counters>,
}

/// A span that ends when it is dropped.
pub(crate) struct OpenSpan<'a>(&'a Tracer, Option<Box<Span>>);

impl Tracer {
    pub(crate) fn new(sample: f64, clock: Clock, counters: Arc<Counters>) -> (Self, Spans) {
        let (finished, spans) = mpsc::channel(WAITING_MAX);
        let spans = Spans(spans, Arc::clone(&counters));
        (
            Self {
                sample,
                clock,
                finished,
                counters,
            },
            spans,
        )
    }

    /// Whether this message may get a span when it is published.
    pub(crate) fn may_trace(&self, message: &Message) -> bool {
        TraceParent::of(message).map_or(self.sample > 0.0, |parent| parent.is_sampled())
    }

    /// Begins the span of a message that is published here, if it is sampled.
    #[cold]
    pub(crate) fn publish(
        &self,
        scope: &Scope,
        message: &mut Message,
        sender: impl FnOnce() -> Arc<Sender>,
    ) -> Option<OpenSpan<'_>> {
        let new = || (rand::random::<f64>() < self.sample).then(TraceParent::root);
        let parent = TraceParent::of(message).or_else(new)?;
        self.begin(parent, || Step::Publish(sender()), scope, message)
    }

    /// Begins the span of a peer's message, if it is sampled.
    pub(crate) fn link(
        &self,
        scope: &Scope,
        message: &mut Message,
        from: &NodeId,
    ) -> Option<OpenSpan<'_>> {
        self.begin(
            TraceParent::of(message)?,
            || Step::Link(from.clone()),
            scope,
            message,
        )
    }

    /// Records that a member receives a traced message now. The member gets a copy that names
    /// this span, so that its own spans follow it.
    #[cold]
    pub(crate) fn record_delivery(
        &self,
        scope: &Scope,
        message: &mut Arc<Message>,
        member: MemberId,
    ) {
        if let (Some(arrived), Some(parent)) = (message.traced_at(), TraceParent::of(message))
            && let Some(OpenSpan(_, Some(span))) = &mut self.begin(
                parent,
                || Step::Deliver(member),
                scope,
                Message::unshare(message),
            )
        {
            span.start = arrived;
        }
    }

    fn begin(
        &self,
        parent: TraceParent,
        step: impl FnOnce() -> Step,
        scope: &Scope,
        message: &mut Message,
    ) -> Option<OpenSpan<'_>> {
        if !parent.is_sampled() {
            return None;
        }
        let context = parent.child();
        let now = self.clock.unix();
        let name = message.headers.spelling(TRACEPARENT_HEADER).to_owned();
        message.headers.set(&name, &context.to_string());
        let state = message.headers.get(TRACESTATE_HEADER);
        let state = state.filter(|state| state.len() <= TRACE_STATE_BYTES_MAX);
        let trace_state = state.unwrap_or_default().to_owned();
        message.set_traced_at(now);
        let span = Span {
            step: step(),
            trace_id: context.trace_id,
            trace_state,
            id: context.span_id,
            parent: Some(parent.span_id).filter(|id| *id != 0),
            start: now,
            end: now,
            scope: scope.clone(),
            topic: message.topic.clone(),
            payload_bytes: message.payload.len(),
        };
        Some(OpenSpan(self, Some(Box::new(span))))
    }
}

impl Drop for OpenSpan<'_> {
    fn drop(&mut self) {
        let (tracer, Some(mut span)) = (self.0, self.1.take()) else {
            return;
        };
        span.end = tracer.clock.unix().max(span.start);
        if tracer.finished.try_send(*span).is_err() {
            tracer.counters.spans_dropped.fetch_add(1, Relaxed);
        }
    }
}

const WAITING_MAX: usize = 8_192;
/// The length that W3C Trace Context asks every system to pass on.
const TRACE_STATE_BYTES_MAX: usize = 512;
