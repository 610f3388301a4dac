//! Bodies of HTTP requests as people and programs send them.

use std::sync::Arc;

use serde_json::Value;
use tidings::{Delivery, Message, SessionOptions};
use tokio::time::timeout;

use crate::DEADLINE;
use crate::http::HttpServer;

/// Describes the topic `kb` with this body, and returns the status and the answer.
async fn describe(server: &HttpServer, body: impl Into<reqwest::Body>) -> (u16, Value) {
    let request = crate::http_client().put(format!("http://{}/v1/topics/kb", server.addr));
    let request = request.header("content-type", "application/json");
    let response = request.body(body).send().await.unwrap();
    (response.status().as_u16(), response.json().await.unwrap())
}

#[tokio::test]
async fn posted_body_keeps_its_encoding() {
    let server = HttpServer::start().await;
    let (session, mut inbox) = server.node.session(SessionOptions::default()).unwrap();
    session.subscribe(&"kb".parse().unwrap()).unwrap();
    let request = crate::http_client().post(format!("http://{}/v1/topics/kb", server.addr));
    let request = request.header("content-encoding", "gzip");
    let response = request.body(vec![0x1f, 0x8b]).send().await.unwrap();
    assert_eq!(response.status().as_u16(), 200);
    let received = timeout(DEADLINE, inbox.recv()).await.unwrap().unwrap();
    let Delivery::Message { message, .. } = received else {
        panic!("{received:?}");
    };
    let message: Arc<Message> = message;
    assert_eq!(message.headers.get("content-encoding"), Some("gzip"));
}

#[tokio::test]
async fn description_that_an_editor_has_saved_is_read_or_refused_with_the_cause() {
    let server = HttpServer::start().await;
    let clean = "{\n  \"owner\": \"docs\",\n  \"json_schema\": \"{}\"\n}\n";
    let schema_digest = |answer: &Value| answer["info"]["json_schema_digest"].clone();
    let (status, expected) = describe(&server, clean).await;
    assert_eq!(status, 200, "{expected}");
    for saved in [
        format!("\u{feff}{clean}"),
        clean.replace('\n', "\r\n"),
        clean.replace("{}", "\u{feff}{}"),
    ] {
        let (status, answer) = describe(&server, saved.clone()).await;
        assert_eq!(status, 200, "{saved:?}: {answer}");
        assert_eq!(
            schema_digest(&answer),
            schema_digest(&expected),
            "{saved:?}"
        );
    }
    let utf_16: Vec<u8> = clean.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let (status, answer) = describe(&server, utf_16).await;
    let problem = answer["error"].as_str().unwrap();
    assert!(status == 400 && problem.contains("UTF-16"), "{problem}");
}

#[tokio::test]
async fn json_error_names_the_field_and_no_type_of_the_program() {
    let server = HttpServer::start().await;
    for (body, expected) in [
        (r#"{"owner": 7}"#, "owner"),
        (r#"{"ower": "docs"}"#, "ower"),
        (r#""text""#, "an object"),
        ("[1]", "an object"),
        ("{", "line 1"),
    ] {
        let (status, answer) = describe(&server, body).await;
        let problem = answer["error"].as_str().unwrap();
        assert!((400..500).contains(&status), "{status}");
        assert!(problem.contains(expected), "{body}: {problem}");
        assert!(!problem.contains("DescribeRequest"), "{body}: {problem}");
        assert!(!problem.contains("struct"), "{body}: {problem}");
    }
}
