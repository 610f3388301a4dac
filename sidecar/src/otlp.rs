//! Sends the node's spans to a collector, by OTLP over HTTP.
//!
//! The export never delays a message. Spans that the collector does not take are dropped and counted.

mod config;
mod encode;

use std::time::Duration;

use anyhow::ensure;
use futures::FutureExt;
use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceResponse;
use prost::Message as _;
use reqwest::header::CONTENT_TYPE;
use tidings::{Node, Span, Spans};
use tokio::time::sleep;
use tracing::{info, warn};

pub use self::config::{Endpoint, TracingConfig};
use crate::tls_client;

struct Exporter {
    node: Node,
    endpoint: Endpoint,
    client: reqwest::Client,
    spans: Spans,
    is_failing: bool,
}

/// Returns an HTTP client for the collector, if the config names one.
pub(crate) fn client(config: &TracingConfig) -> anyhow::Result<Option<reqwest::Client>> {
    let Some(endpoint) = &config.endpoint else {
        return Ok(None);
    };
    let mut client = reqwest::Client::builder().no_proxy().timeout(ANSWER_MAX);
    if endpoint.is_tls() {
        client = client.use_preconfigured_tls(tls_client::config()?);
    }
    Ok(Some(client.build()?))
}

/// Exports the spans of this node until it leaves.
pub(crate) fn export(node: &Node, config: &TracingConfig, client: reqwest::Client) {
    let sample = match config.sample_one_in.get() {
        0 => 0.0,
        messages => 1.0 / messages as f64,
    };
    if let Some(endpoint) = config.endpoint.clone()
        && let Some(spans) = node.trace(sample)
    {
        let exporter = Exporter {
            node: node.clone(),
            endpoint,
            client,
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

    /// Sends spans once. Newer ones wait meanwhile, and are worth as much.
    async fn export(&mut self, spans: &[Span]) {
        let sent = self.send(spans).await;
        let all = spans.len() as u64;
        self.spans
            .count_dropped(sent.as_ref().map_or(all, |rejected| all.min(*rejected)));
        match (
            &sent,
            std::mem::replace(&mut self.is_failing, sent.is_err()),
        ) {
            (Err(error), false) => warn!("cannot export spans, so they are dropped: {error:#}"),
            (Ok(_), true) => info!("the collector takes spans again"),
            _ => {}
        }
    }

    /// Returns the number of spans that the collector has rejected.
    async fn send(&self, spans: &[Span]) -> anyhow::Result<u64> {
        let body = encode::request(&self.node, spans).encode_to_vec();
        let request = self.endpoint.post(&self.client);
        let request = request.header(CONTENT_TYPE, "application/x-protobuf");
        let mut answer = request.body(body).send().await?;
        let status = answer.status();
        ensure!(status.is_success(), "the collector answers {status}");
        // The answer is a few bytes. One chunk bounds what a broken collector can make us hold.
        let body = answer.chunk().await?.unwrap_or_default();
        let partial = ExportTraceServiceResponse::decode(body)
            .unwrap_or_default()
            .partial_success;
        Ok(partial.map_or(0, |own| own.rejected_spans.try_into().unwrap_or(0)))
    }
}

const BATCH_MAX: usize = 512;
/// The time in which spans gather for the next request.
const PAUSE: Duration = Duration::from_millis(200);
const ANSWER_MAX: Duration = Duration::from_secs(10);
