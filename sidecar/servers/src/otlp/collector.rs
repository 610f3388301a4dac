//! One request to a collector, and the meaning of its answer by the OTLP specification.

use std::time::{Duration, UNIX_EPOCH};

use anyhow::anyhow;
use bytes::Bytes;
use opentelemetry_proto::tonic::collector::trace::v1::{
    ExportTracePartialSuccess, ExportTraceServiceResponse,
};
use prost::Message as _;
use reqwest::header::{CONTENT_TYPE, HeaderMap, RETRY_AFTER};
use reqwest::redirect::Policy;
use tidings::config::{Net, SystemNet};

use super::config::{Endpoint, TracingConfig};
use crate::tls;

/// The HTTP client for a collector.
pub(crate) struct Collector {
    client: reqwest::Client,
    endpoint: Endpoint,
    append_path: bool,
}

/// Why a collector has not taken a request.
pub(super) struct Failure {
    pub(super) error: anyhow::Error,
    /// Whether the same request may succeed later.
    pub(super) is_retryable: bool,
    /// The time that the collector asks for before a retry.
    pub(super) retry_after: Option<Duration>,
}

impl Collector {
    /// Returns the collector that the config names, if any.
    pub(crate) fn new(config: &TracingConfig) -> anyhow::Result<Option<Self>> {
        let Some(endpoint) = config.endpoint.clone() else {
            return Ok(None);
        };
        let headers = config.headers.iter().cloned();
        let mut client = tls::client::http_builder()
            .no_proxy()
            // A redirect may turn the POST into a GET of a login page, which succeeds.
            .redirect(Policy::none())
            .default_headers(headers.map(|header| (header.0, header.1)).collect())
            .timeout(config.timeout.get());
        if endpoint.is_tls() {
            client = client.tls_backend_preconfigured(tls::client::config()?);
        }
        Ok(Some(Self {
            client: client.build()?,
            endpoint,
            append_path: config.append_path,
        }))
    }

    /// Sends an encoded request once. Returns what the collector has rejected of it.
    pub(super) async fn send(&self, body: Bytes) -> Result<ExportTracePartialSuccess, Failure> {
        let request = self.endpoint.post(&self.client, self.append_path);
        let request = request.header(CONTENT_TYPE, "application/x-protobuf");
        let mut answer = request.body(body).send().await.map_err(|error| Failure {
            // The query may have a key.
            error: error.without_url().into(),
            is_retryable: true,
            retry_after: None,
        })?;
        let status = answer.status();
        if !status.is_success() {
            return Err(Failure {
                error: anyhow!("the collector answers {status}"),
                is_retryable: matches!(status.as_u16(), 429 | 502 | 503 | 504),
                retry_after: retry_after(answer.headers()),
            });
        }
        let mut body = Vec::new();
        while body.len() < ANSWER_BYTES_MAX
            && let Ok(Some(chunk)) = answer.chunk().await
        {
            body.extend(chunk);
        }
        let answer = ExportTraceServiceResponse::decode(&body[..]).unwrap_or_default();
        Ok(answer.partial_success.unwrap_or_default())
    }
}

/// Reads `Retry-After`, which has seconds or a date.
fn retry_after(headers: &HeaderMap) -> Option<Duration> {
    let text = headers.get(RETRY_AFTER)?.to_str().ok()?.trim();
    text.parse().ok().map(Duration::from_secs).or_else(|| {
        let date = httpdate::parse_http_date(text).ok()?;
        let unix = date.duration_since(UNIX_EPOCH).ok()?;
        Some(unix.saturating_sub(SystemNet.unix_time()))
    })
}

/// Bounds what a broken collector can make the node hold.
const ANSWER_BYTES_MAX: usize = 64 << 10;
