//! `tidings history`, `tidings sub --last`, and the history over HTTP.

use serde_json::Value;

use super::process::{Node, complaint, lines, output, printed, tidings};

fn history(node: &Node, arguments: &[&str]) -> String {
    printed(&[&["history"], arguments, &["--server", &node.client]].concat())
}

/// Returns the names, ids and data of the events until `live`.
async fn events_until_live(request: reqwest::RequestBuilder) -> Vec<(String, String, Value)> {
    let mut response = request.send().await.unwrap().error_for_status().unwrap();
    let mut text = String::new();
    while !(text.contains("event: live") && text.ends_with("\n\n")) {
        let chunk = tokio::time::timeout(crate::DEADLINE, response.chunk());
        text += str::from_utf8(&chunk.await.unwrap().unwrap().unwrap()).unwrap();
    }
    let events = text.split_terminator("\n\n").map(|event| {
        let field = |name| {
            event
                .lines()
                .find_map(|line| line.strip_prefix(name))
                .unwrap()
        };
        (
            field("event: ").into(),
            field("id: ").into(),
            serde_json::from_str(field("data: ")).unwrap(),
        )
    });
    events.collect()
}

#[test]
fn commands_declare_read_follow_and_clear_a_history() {
    let node = Node::start(&[]);
    let without = complaint(tidings(&["history", "team.shop", "--server", &node.client]));
    assert!(without.contains("team.shop has no history"), "{without}");
    history(&node, &["keep", "team.>", "--last", "3", "--for", "7d"]);
    assert!(history(&node, &[]).ends_with("team.>  3     7days\n"));
    for payload in ["1", "2", "3", "4"] {
        node.publish(&["team.shop", payload]);
    }
    assert_eq!(history(&node, &["team.shop"]), "2\n3\n4\n");
    for (topic, expected) in [("team.other", "kept for later"), ("other", "warning")] {
        let said = output(&["pub", topic, "", "--server", &node.client]).stderr;
        assert!(said.starts_with(expected.as_bytes()), "{said:?}");
    }
    history(&node, &["clear", "team.other"]);
    let json = history(&node, &["team.shop", "--last=2", "--json"]);
    let third: Value = serde_json::from_str(json.lines().next().unwrap()).unwrap();
    assert!(third["time"].is_string() && third["sender"]["node"].is_string());
    let cursor = third["cursor"].as_str().unwrap();

    let mut readers = [["--last", "1"], ["--since", cursor]]
        .map(|[flag, value]| node.subscriber(&["team.shop", "--count=2", flag, value]));
    node.publish(&["team.shop", "5"]);
    for reader in &mut readers {
        assert_eq!(lines(reader.stdout()), ["4", "5"]);
    }
    history(&node, &["clear", "team.shop"]);
    assert_eq!(history(&node, &["team.*"]), "");
}

#[test]
fn message_of_the_greatest_size_can_be_read() {
    let node = Node::start(&[]);
    history(&node, &["keep", "big"]);
    let payload = "\"".repeat(1 << 20);
    let url = format!("http://{}/v1/topics/big", node.http);
    let runtime = tokio::runtime::Runtime::new().unwrap();
    for _ in 0..2 {
        let posted = runtime.block_on(async {
            crate::http_client()
                .post(&url)
                .body(payload.clone())
                .send()
                .await
        });
        assert_eq!(posted.unwrap().status(), 200);
    }
    assert!(history(&node, &["big"]) == format!("{payload}\n{payload}\n"));
}

#[tokio::test]
async fn new_event_source_catches_up_from_its_last_id_or_is_told_of_a_gap() {
    let node = Node::start(&[]);
    let client = crate::http_client();
    let declared = client.put(format!("http://{}/v1/history/room.*?last=2", node.http));
    assert_eq!(declared.send().await.unwrap().status(), 200);
    let url = format!(
        "http://{}/v1/topics/room.1/messages?linger=false",
        node.http
    );
    let mut id = events_until_live(client.get(&url)).await.pop().unwrap().1;

    for (published, expected) in [
        (&["a", "b"][..], &["a", "b"][..]),
        (&["c", "d", "e"], &["missed", "d", "e"]),
    ] {
        for payload in published {
            node.publish(&["room.1", payload]);
        }
        for request in [
            client.get(format!("{url}&since={id}")),
            client.get(&url).header("Last-Event-ID", &id),
        ] {
            let events = events_until_live(request).await;
            let seen = events
                .iter()
                .map(|(name, _, data)| data["payload"].as_str().unwrap_or(name));
            assert_eq!(
                Vec::from_iter(seen),
                [&["subscribed"], expected, &["live"]].concat()
            );
            id.clone_from(&events.last().unwrap().1);
        }
    }
}
