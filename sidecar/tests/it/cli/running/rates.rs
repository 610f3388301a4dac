//! Publish rates in the settings of a node.

use std::fs;

use rustix::process::Signal;

use super::certificates::metric;
use super::process::{Node, path};
use crate::client::Client;

async fn agent(node: &Node, name: &str, hears: &str) -> Client {
    let mut client = Client::open(node.client.parse().unwrap()).await;
    client.info().await;
    let connect = format!(r#"CONNECT {{"verbose":false,"name":"{name}"}}"#);
    client.tell(format!("{connect}\r\nSUB {hears} 1\r\n")).await;
    client
}

#[tokio::test]
async fn loop_stops_at_its_rate_and_the_log_names_it_once() {
    let directory = tempfile::tempdir().unwrap();
    let config = path(&directory, "tidings.toml");
    fs::write(
        &config,
        "[[rates]]\ntopic = 'to.*'\npublish_rate = '1/h, burst 2'",
    )
    .unwrap();
    let node = Node::start(&["--config", &config]);
    let mut agents = [
        agent(&node, "ann", "to.ann").await,
        agent(&node, "bob", "to.bob").await,
    ];
    let thanks = ["PUB to.bob 0\r\n\r\n", "PUB to.ann 0\r\n\r\n"];
    for turn in [0, 1, 0, 1] {
        agents[turn].send(thanks[turn]).await;
        assert!(agents[1 - turn].line().await.starts_with("MSG to."));
        agents[1 - turn].expect(&[""]).await;
    }
    for turn in [0, 1, 0] {
        agents[turn].send(thanks[turn]).await;
        let error = agents[turn].line().await;
        assert!(
            error.contains("1/h, burst 2 is reached; the next message may go in"),
            "{error}"
        );
    }
    let url = format!("http://{}/v1/topics/to.bob", node.http);
    let post = async || crate::http_client().post(&url).send().await.unwrap();
    let answers = [post().await, post().await, post().await];
    assert_eq!(
        answers.each_ref().map(|own| own.status().as_u16()),
        [200, 200, 429]
    );
    assert!(answers[2].headers().contains_key("retry-after"));
    assert_eq!(metric(&node, "tidings_rate_limited_total"), 4.0);
    let line: serde_json::Value = serde_json::from_str(&node.running.says("in a loop")).unwrap();
    let names = ["agent", "topic", "other_agent", "other_topic"].map(|key| &line[key]);
    assert_eq!(names, ["ann", "to.bob", "bob", "to.ann"]);

    node.running.signal(Signal::TERM);
    assert!(!node.running.end().1.contains("in a loop"));
}
