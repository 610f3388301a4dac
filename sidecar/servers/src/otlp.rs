//! Sends the node's spans to a collector, by OTLP over HTTP.
//!
//! The export never delays a message. Spans that the collector does not take are dropped and counted.

mod collector;
mod config;
mod encode;

use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use opentelemetry_proto::tonic::collector::trace::v1::ExportTracePartialSuccess;
use opentelemetry_proto::tonic::resource::v1::Resource;
use prost::Message as _;
use tidings::Node;
use tidings::monitoring::{Span, Spans};
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

pub(crate) use self::collector::Collector;
pub use self::config::{Attribute, Endpoint, ExportHeader, TracingConfig};

struct Exporter {
    node: Node,
    resource: Resource,
    collector: Collector,
    spans: Spans,
    is_failing: bool,
}

/// Exports the spans of this node until it leaves.
pub(crate) fn export(node: &Node, config: &TracingConfig, collector: Collector) {
    let sample = match config.sample_one_in.get() {
        0 => 0.0,
        messages => 1.0 / messages as f64,
    };
    if let Some(spans) = node.trace(sample) {
        let exporter = Exporter {
            node: node.clone(),
            resource: encode::resource(node, config),
            collector,
            spans,
            is_failing: false,
        };
        node.spawn_draining(exporter.run());
    }
}

impl Exporter {
    async fn run(mut self) {
        let leaving = self.node.leaving().clone();
        while let Some(spans) = leaving
            .run_until_cancelled(self.spans.next(BATCH_MAX))
            .await
        {
            self.export(&spans).await;
            if self.is_failing || spans.len() < BATCH_MAX {
                leaving.run_until_cancelled(sleep(PAUSE)).await;
            }
        }
        if let Some(last) = self.spans.next(usize::MAX).now_or_never() {
            self.export(&last).await;
        }
    }

    /// Sends spans, and counts those that the collector does not get.
    async fn export(&mut self, spans: &[Span]) {
        let request = encode::request(self.resource.clone(), spans);
        let sent = self.send(request.encode_to_vec().into()).await;
        let all = spans.len() as u64;
        let dropped = match sent {
            Ok(ExportTracePartialSuccess {
                rejected_spans,
                error_message,
            }) => {
                if std::mem::take(&mut self.is_failing) {
                    info!("the collector takes spans again");
                }
                if rejected_spans > 0 || !error_message.is_empty() {
                    let reason =
                        &error_message[..error_message.floor_char_boundary(REASON_BYTES_MAX)];
                    warn!(
                        rejected_spans,
                        ?reason,
                        "the collector has rejected spans, or warns of them"
                    );
                }
                all.min(rejected_spans.try_into().unwrap_or(0))
            }
            Err(error) => {
                if !std::mem::replace(&mut self.is_failing, true) {
                    warn!("cannot export spans, so they are dropped: {error:#}");
                }
                all
            }
        };
        self.spans.count_dropped(dropped);
    }

    /// Sends a request, and repeats it with growing pauses for up to [`RETRIES_MAX`]. A node that
    /// leaves does not repeat it.
    async fn send(&self, body: Bytes) -> anyhow::Result<ExportTracePartialSuccess> {
        let (began, mut backoff) = (Instant::now(), FIRST_BACKOFF);
        loop {
            let failure = match self.collector.send(body.clone()).await {
                Ok(rejected) => return Ok(rejected),
                Err(failure) if failure.is_retryable => failure,
                Err(failure) => return Err(failure.error),
            };
            let jittered = backoff.mul_f64(rand::random_range(0.5..=1.0));
            let pause = jittered.max(failure.retry_after.unwrap_or_default().min(RETRY_AFTER_MAX));
            let is_last = began.elapsed() + jittered > RETRIES_MAX;
            // The collector's `Retry-After` also applies to the next request.
            let pause = if is_last { pause - jittered } else { pause };
            let paused = self.node.leaving().run_until_cancelled(sleep(pause)).await;
            if is_last || paused.is_none() {
                return Err(failure.error);
            }
            backoff *= 2;
        }
    }
}

const BATCH_MAX: usize = 512;
/// The time in which spans gather for the next request.
const PAUSE: Duration = Duration::from_millis(200);
const FIRST_BACKOFF: Duration = Duration::from_millis(500);
/// How long a request is retried. Newer spans wait meanwhile, as far as their queue has room.
const RETRIES_MAX: Duration = Duration::from_secs(30);
/// The longest pause that a collector can ask for.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(600);
const REASON_BYTES_MAX: usize = 500;
