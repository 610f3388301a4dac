//! Text, named streams and the output of jobs over HTTP.

use serde_json::json;
use tidings::jobs::JobOptions;
use tidings::streams::{NamedStreamOptions, StreamOptions};
use tidings::{Message, SessionOptions};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::http::{HttpServer, read_until};
use crate::http_jobs::Script;

/// Sends the head of a request.
async fn begin(server: &HttpServer, request: &str, header: &str) -> TcpStream {
    let mut caller = TcpStream::connect(server.addr).await.unwrap();
    let head = format!("{request} HTTP/1.1\r\nhost: localhost\r\n{header}\r\n\r\n");
    caller.write_all(head.as_bytes()).await.unwrap();
    caller
}

async fn event_source(server: &HttpServer, path: &str) -> TcpStream {
    begin(server, &format!("GET {path}"), "accept: text/event-stream").await
}

fn last_value<'a>(text: &'a str, prefix: &str) -> &'a str {
    let value = text
        .lines()
        .rev()
        .find_map(|line| line.strip_prefix(prefix));
    value.unwrap_or_else(|| panic!("no {prefix:?} in {text:?}"))
}

#[tokio::test]
async fn events_carry_split_characters_and_carriage_returns() {
    let server = HttpServer::start().await;
    let (session, _inbox) = server.node.session(SessionOptions::default()).unwrap();
    let mut writer = session.stream(StreamOptions::default()).unwrap();
    let path = format!("/v1/streams/{}", writer.id());
    writer.push(&b"a\r b\xe2"[..]).unwrap();
    writer.push(&b"\x82\xac"[..]).unwrap();
    writer.finish();
    for (query, expected) in [
        (
            "",
            "data: a\nid: 1000000000000001\n\nevent: binary\ndata: DQ==\nid: 1000000000000002\n\ndata:  b\nid: 1000000000000004\n\ndata: €\nid: 2",
        ),
        ("from=1000000000000004", "data: €\nid: 2"),
        (
            "format=json",
            "data: \"a\\r b\"\nid: 1000000000000004\n\ndata: \"€\"\nid: 2",
        ),
        ("format=chunks&from=1", "event: binary\ndata: gqw=\nid: 2"),
    ] {
        let (_, events) = server.get(&format!("{path}?{query}")).await;
        let events = events.trim_start_matches(":\n\n");
        assert_eq!(events.split_once("\n\nevent: end").unwrap().0, expected);
    }
}

#[tokio::test]
async fn named_stream_is_awaited_has_one_writer_and_is_stopped() {
    let server = HttpServer::start().await;
    let script = Script::new(server.addr, None);
    let path = "/v1/topics/chat.%C3%BC%2F%3F/stream";
    assert_eq!(script.get(path).await.0, 404);
    let mut reader = event_source(&server, path).await;
    read_until(&mut reader, "200 OK").await;

    let mut writer = begin(
        &server,
        &format!("POST {path}"),
        "transfer-encoding: chunked",
    )
    .await;
    let head = read_until(&mut writer, "\r\n\r\n").await;
    writer.write_all(b"3\r\nsun\r\n").await.unwrap();
    read_until(&mut reader, "data: sun").await;
    let (status, refusal) = script.post(path, "").await;
    assert_eq!((status, &refusal["code"]), (409, &json!("taken")));

    for stopped in [true, false] {
        let answer = script.post(&format!("{path}/stop"), "").await;
        assert_eq!(answer, (200, json!({ "stopped": stopped })));
    }
    read_until(&mut writer, r#""code":"stopped""#).await;
    read_until(&mut reader, r#""error":"stopped""#).await;
    let (_, by_id) = server.get(last_value(&head, "location: ")).await;
    assert!(by_id.contains("data: sun"), "{by_id}");
    let (_, refusal) = script.post(&format!("{path}?once=true"), "").await;
    assert_eq!(refusal["code"], "written");
    let id = last_value(&head, "tidings-stream: ");
    assert_eq!(script.get(&format!("{path}?after={id}")).await.0, 404);
}

#[tokio::test]
async fn reader_that_resumes_never_mixes_two_streams_of_one_name() {
    let server = HttpServer::start().await;
    let (session, _inbox) = server.node.session(SessionOptions::default()).unwrap();
    let open = || session.stream_named(&"chat".parse().unwrap(), NamedStreamOptions::default());
    let path = "/v1/topics/chat/stream";
    let mut first = open().await.unwrap();
    first.push("sun").unwrap();
    let read = read_until(&mut event_source(&server, path).await, "/1\n\n").await;
    let last = last_value(&read, "id: ");
    first.push("ny").unwrap();
    first.finish();
    let mut second = open().await.unwrap();
    second.push("rain").unwrap();

    let mut resumed = begin(
        &server,
        &format!("GET {path}"),
        &format!("last-event-id: {last}"),
    )
    .await;
    let rest = read_until(&mut resumed, "id: end").await;
    assert!(
        rest.contains("data: ny") && !rest.contains("data: sun"),
        "{rest}"
    );
    read_until(&mut event_source(&server, path).await, "data: rain").await;
    assert_eq!(server.get(&format!("{path}?from=1")).await.0, 400);
    let of_other_name = format!("/v1/topics/other/stream?from={last}");
    assert_eq!(server.get(&of_other_name).await.0, 404);
}

#[tokio::test]
async fn output_of_a_job_resumes_only_within_its_attempt() {
    let server = HttpServer::start().await;
    let (session, _inbox) = server.node.session(SessionOptions::default()).unwrap();
    let message = Message::new("llm".parse().unwrap(), "");
    let receipt = session
        .submit(message, &JobOptions::default())
        .await
        .unwrap();
    let path = format!("/v1/jobs/{}/output", receipt.id);
    let mut reader = event_source(&server, &path).await;
    let mut worker = session.work(&"llm".parse().unwrap(), 1).unwrap();
    let job = worker.next().await.unwrap();
    job.write("rain").unwrap();
    let of_first = read_until(&mut reader, "/1\n\n").await;
    job.release().unwrap();
    let job = worker.next().await.unwrap();
    job.write("sun").unwrap();
    let of_second = read_until(&mut reader, "/1\n\n").await;
    job.write("ny").unwrap();
    session.jobs().cancel(receipt.id).await.unwrap();
    read_until(&mut reader, r#""state":"cancelled""#).await;

    for (read, restarts) in [(of_first, true), (of_second, false)] {
        let (_, rest) = server
            .get(&format!("{path}?from={}", last_value(&read, "id: ")))
            .await;
        let found = ["event: attempt", "data: sun", "data: ny"].map(|part| rest.contains(part));
        assert_eq!(found, [restarts, restarts, true], "{rest}");
    }
}

#[tokio::test]
async fn event_source_gets_no_error_from_a_node_that_leaves() {
    let server = HttpServer::start().await;
    let path = "/v1/topics/chat/stream";
    let mut early = event_source(&server, path).await;
    let mut head = read_until(&mut early, "\r\n\r\n").await;
    server.node.leaving().cancel();
    early.read_to_string(&mut head).await.unwrap();
    let late = read_until(&mut event_source(&server, path).await, "event: ").await;
    for answer in [head, late] {
        assert!(
            answer.contains("200 OK") && answer.contains("event: busy"),
            "{answer}"
        );
    }
}
