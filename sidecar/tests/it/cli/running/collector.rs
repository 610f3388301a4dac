//! The export of spans to a collector that is busy or misbehaves. `scripts/demo agents` has a real one.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;

use opentelemetry_proto::tonic::collector::trace::v1::{
    ExportTracePartialSuccess, ExportTraceServiceRequest, ExportTraceServiceResponse,
};
use prost::Message as _;

use super::certificates::metric;
use super::process::{Node, lines, until};

struct Collector(TcpListener);

impl Collector {
    /// Starts a collector, and a node that exports to it.
    fn with_node(more: &[(&str, &str)]) -> (Self, Node) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let endpoint = [("OTEL_EXPORTER_OTLP_ENDPOINT", &*url)];
        (
            Self(listener),
            Node::start_with(&[&endpoint, more].concat()),
        )
    }

    /// Answers the next request with this status, which may have headers after it. Returns the head
    /// and the body of the request.
    fn answer(&self, status: &str, body: &[u8]) -> (String, ExportTraceServiceRequest) {
        let mut accepted = None;
        until("the node exports", || {
            accepted = self.0.accept().ok();
            accepted.is_some()
        });
        let stream = accepted.unwrap().0;
        stream.set_nonblocking(false).unwrap();
        let (mut stream, mut head) = (BufReader::new(stream), String::new());
        while stream.read_line(&mut head).unwrap() > "\r\n".len() {}
        let length = head
            .lines()
            .find_map(|line| line.strip_prefix("content-length: "));
        let mut request = vec![0; length.unwrap().parse().unwrap()];
        stream.read_exact(&mut request).unwrap();
        let length = body.len();
        let answer =
            format!("HTTP/1.1 {status}\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n");
        let answer = [answer.as_bytes(), body].concat();
        stream.get_mut().write_all(&answer).unwrap();
        (
            head,
            ExportTraceServiceRequest::decode(&request[..]).unwrap(),
        )
    }
}

fn dropped(node: &Node) -> f64 {
    metric(node, "tidings_spans_dropped_total")
}

#[test]
fn spans_are_sent_again_while_the_collector_is_busy() {
    let (collector, node) = Collector::with_node(&[("TIDINGS_TRACING__HEADERS", "x-key=7")]);
    node.publish(&["a", ""]);
    let (head, first) = collector.answer("429 Too Many Requests\r\nRetry-After: 1", b"");
    assert!(head.starts_with("POST /v1/traces ") && head.contains("x-key: 7"));
    for status in ["503 Service Unavailable", "200 OK"] {
        assert_eq!(collector.answer(status, b"").1, first);
    }
    assert_eq!(dropped(&node), 0.0);
}

#[test]
fn spans_that_are_redirected_or_rejected_are_counted_and_logged() {
    let (collector, node) = Collector::with_node(&[]);
    node.publish(&["a", ""]);
    collector.answer("302 Found\r\nLocation: /login", b"");
    assert!(node.running.says("cannot export spans").contains("302"));

    let partial_success = Some(ExportTracePartialSuccess {
        rejected_spans: 1,
        error_message: "over quota".into(),
    });
    let answer = ExportTraceServiceResponse { partial_success };
    node.publish(&["a", ""]);
    collector.answer("200 OK", &answer.encode_to_vec());
    node.running.says("over quota");
    until("both are counted", || dropped(&node) == 2.0);
}

#[test]
fn span_has_the_trace_state_and_the_header_keeps_its_spelling() {
    let (collector, node) = Collector::with_node(&[]);
    let mut subscriber = node.subscriber(&["a", "--count=1", "--json"]);
    let parent = "Traceparent:00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
    node.publish(&["a", "", "--header", parent, "--header", "tracestate:k=v"]);
    assert!(lines(subscriber.stdout())[0].contains(r#""Traceparent""#));

    let (_, request) = collector.answer("200 OK", b"");
    let span = &request.resource_spans[0].scope_spans[0].spans[0];
    assert_eq!(span.trace_state, "k=v");
    let mut keys = span.attributes.iter().map(|attribute| &attribute.key);
    assert!(keys.any(|key| key == "messaging.operation.type"));
}
