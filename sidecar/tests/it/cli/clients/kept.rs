//! `tidings pub --keep`, `tidings get`, and kept messages over HTTP.

use serde_json::Value;

use super::process::{Node, complaint, lines, printed, tidings};

#[tokio::test]
async fn late_subscriber_gets_what_was_kept_and_not_cleared() {
    let node = Node::start(&[]);
    node.publish(&["--keep", "w.a", "old"]);
    node.publish(&["w.a", "new", "--keep=1h"]);
    node.publish(&["w.b", "gone", "--keep"]);
    node.publish(&["w.b", "--clear"]);
    let url = format!("http://{}/v1/topics/w.c", node.http);
    let post = |keep| {
        crate::http_client()
            .post(&url)
            .header("Tidings-Keep", keep)
            .body("posted")
    };
    assert_eq!(post("for ever").send().await.unwrap().status(), 400);
    assert_eq!(post("TRUE").send().await.unwrap().status(), 200);

    let mut late = node.subscriber(&["w.*", "--count=3", "--json"]);
    node.publish(&["w.a", "live"]);
    let seen = lines(late.stdout()).into_iter().map(|line| {
        let message: Value = serde_json::from_str(&line).unwrap();
        let is_kept = !message["headers"]["Tidings-Age"].is_null();
        format!("{} {is_kept}", message["payload"].as_str().unwrap())
    });
    assert_eq!(
        Vec::from_iter(seen),
        ["new true", "posted true", "live false"]
    );

    let mut worker = node.subscriber(&["w.c", "--count=1", "--run", "echo ${TIDINGS_AGE:+kept}"]);
    assert_eq!(lines(worker.stdout()), ["kept"]);

    let mut events = crate::http_get(format!("{url}/messages")).await.unwrap();
    let mut text = String::new();
    while !text.contains("\"age_s\"") {
        let chunk = tokio::time::timeout(crate::DEADLINE, events.chunk())
            .await
            .unwrap();
        text += str::from_utf8(&chunk.unwrap().unwrap()).unwrap();
    }
}

#[test]
fn get_prints_the_kept_payload_even_if_it_looks_like_a_refusal() {
    let node = Node::start(&[]);
    let get = ["get", "w.a", "--server", &node.client];
    assert_eq!(complaint(tidings(&get)), "error: w.a has no kept message");
    let payload = r#"{"error": "rain"}"#;
    node.publish(&["w.a", payload, "--keep", "--header=Tidings-Refused:unknown"]);
    assert_eq!(printed(&get), payload);
    let json = printed(&[&get[..], &["--json"]].concat());
    assert!(json.contains(r#""topic":"w.a""#), "{json}");
}
