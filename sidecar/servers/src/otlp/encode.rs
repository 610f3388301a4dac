//! Translates spans into OTLP, with the names that OpenTelemetry has for messaging.

use std::collections::BTreeMap;
use std::time::Duration;

use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::common::v1::{AnyValue, InstrumentationScope, KeyValue};
use opentelemetry_proto::tonic::resource::v1::Resource;
use opentelemetry_proto::tonic::trace::v1::span::SpanKind;
use opentelemetry_proto::tonic::trace::v1::{self as otlp, ResourceSpans, ScopeSpans};
use tidings::Node;
use tidings::monitoring::{Span, Step};

use super::config::{Attribute, TracingConfig};

/// Describes the node. Attributes of the settings replace those that the node would choose.
pub(super) fn resource(node: &Node, config: &TracingConfig) -> Resource {
    let mut attributes = BTreeMap::from([
        ("service.name", "tidings"),
        ("service.namespace", node.cluster().as_str()),
        ("service.instance.id", node.name().as_str()),
    ]);
    for Attribute { name, value } in &config.attributes {
        attributes.insert(name, value);
    }
    if let Some(name) = &config.service_name {
        attributes.insert("service.name", name);
    }
    Resource {
        attributes: attributes
            .into_iter()
            .map(|(key, value)| text(key, value))
            .collect(),
        ..Default::default()
    }
}

pub(super) fn request(resource: Resource, spans: &[Span]) -> ExportTraceServiceRequest {
    let scope = InstrumentationScope {
        name: "tidings".into(),
        version: env!("CARGO_PKG_VERSION").into(),
        ..Default::default()
    };
    let spans = ScopeSpans {
        scope: Some(scope),
        spans: spans.iter().map(span).collect(),
        ..Default::default()
    };
    ExportTraceServiceRequest {
        resource_spans: vec![ResourceSpans {
            resource: Some(resource),
            scope_spans: vec![spans],
            ..Default::default()
        }],
    }
}

fn span(span: &Span) -> otlp::Span {
    let (name, kind, operation) = match span.step {
        Step::Publish(_) => ("publish", SpanKind::Producer, "send"),
        Step::Link(_) => ("link", SpanKind::Internal, "receive"),
        Step::Deliver(_) => ("deliver", SpanKind::Consumer, "process"),
    };
    let mut attributes = match &span.step {
        Step::Publish(sender) => {
            let agent = sender
                .agent
                .as_ref()
                .map(|name| text("tidings.agent", name));
            let identity = sender.identity.as_ref();
            let identity = identity.map(|name| text("tidings.identity", name));
            agent.into_iter().chain(identity).collect()
        }
        Step::Link(peer) => vec![text("tidings.peer", peer)],
        Step::Deliver(member) => vec![text("tidings.member", member)],
    };
    let bytes = Value::IntValue(span.payload_bytes.try_into().unwrap_or(i64::MAX));
    attributes.extend([
        text("messaging.system", "tidings"),
        text("messaging.operation.name", name),
        text("messaging.operation.type", operation),
        text("messaging.destination.name", &span.topic),
        attribute("messaging.message.body.size", bytes),
        text("tidings.scope", &span.scope),
    ]);
    let nanos = |time: Duration| time.as_nanos().try_into().unwrap_or(u64::MAX);
    otlp::Span {
        trace_id: span.trace_id.to_be_bytes().into(),
        span_id: span.id.to_be_bytes().into(),
        trace_state: span.trace_state.clone(),
        parent_span_id: span.parent.map_or(Vec::new(), |id| id.to_be_bytes().into()),
        // Collectors group spans by name, and each reply inbox is another topic.
        name: match span.topic.as_str().starts_with("_INBOX.") {
            true => name.to_owned(),
            false => format!("{name} {}", span.topic),
        },
        kind: kind.into(),
        start_time_unix_nano: nanos(span.start),
        end_time_unix_nano: nanos(span.end),
        attributes,
        ..Default::default()
    }
}

fn text(key: &str, value: impl ToString) -> KeyValue {
    attribute(key, Value::StringValue(value.to_string()))
}

fn attribute(key: &str, value: Value) -> KeyValue {
    KeyValue {
        key: key.into(),
        value: Some(AnyValue { value: Some(value) }),
        ..Default::default()
    }
}
