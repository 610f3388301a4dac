//! `tidings top` in a pipe and on a terminal.

use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::time::Duration;

use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
use serde_json::Value;
use tidings::{LocalCluster, Message, SessionOptions};
use tidings_servers::{Config, Sidecar};
use tokio::time::{Instant, sleep};

use super::process::{Node, Running, complaint, own_ip, printed, tidings, until};
use crate::DEADLINE;

/// Starts three nodes. Only n2 publishes, and only n3 subscribes. Returns the HTTP address of n1.
async fn busy_cluster() -> (LocalCluster, String) {
    let cluster = LocalCluster::start(3).await.unwrap();
    let config = Config {
        client: None,
        http: Some("127.0.0.1:0".parse().unwrap()),
        ..Config::default()
    };
    let mut addrs = Vec::new();
    for node in cluster.nodes() {
        let sidecar = Sidecar::open(node.clone(), &config).await.unwrap();
        addrs.push(sidecar.http_addr().unwrap().to_string());
    }
    cluster.joined(DEADLINE).await.unwrap();
    let open = |at: usize| cluster.nodes()[at].session(SessionOptions::default());
    let ((publisher, _), (subscriber, mut inbox)) = (open(1).unwrap(), open(2).unwrap());
    subscriber.subscribe(&"busy".parse().unwrap()).unwrap();
    cluster.nodes()[1].spawn(async move {
        let _subscriber = subscriber;
        loop {
            for topic in ["busy", "busy", "busy", "a.quiet.one"] {
                let _ = publisher.broadcast(Message::new(topic.parse().unwrap(), "x"));
            }
            while let Ok(Some(_)) = inbox.try_recv() {}
            sleep(Duration::from_millis(20)).await;
        }
    });
    (cluster, addrs.swap_remove(0))
}

#[tokio::test(flavor = "multi_thread")]
async fn top_prints_the_busiest_topics_and_links_of_other_nodes_once_into_a_pipe() {
    let (cluster, http) = busy_cluster().await;
    let deadline = Instant::now() + DEADLINE;
    // On a busy machine, a report may be late for the first overview.
    loop {
        let text = printed(&["top", "--http", &http, "--limit", "1"]);
        let lines = text.lines().map(|line| line.split_whitespace().collect());
        let lines: Vec<Vec<_>> = lines.collect();
        if let [_, _, _, topic, _, _, link] = &lines[..]
            && topic[2..] == ["default", "busy"]
            && link[1..3] == ["n2", "n3"]
        {
            assert!(text.contains("3 of 3 nodes up") && !text.contains('\u{1b}'));
            break;
        }
        assert!(Instant::now() < deadline, "{text}");
    }
    let json = printed(&["top", "--http", &http, "--json"]);
    let overview: Value = serde_json::from_str(&json).unwrap();
    assert_eq!(overview["has_rates"], true);
    cluster.leave().await;
}

#[test]
fn top_follows_until_its_reader_has_gone_and_fails_without_a_node() {
    let node = Node::start(&[]);
    let mut top = Running::start(tidings(&[
        "top", "--http", &node.http, "--json", "--follow",
    ]));
    let parse = |line: std::io::Result<String>| line.unwrap().parse::<Value>().unwrap();
    let overviews: Vec<_> = top.stdout().lines().take(2).map(parse).collect();
    assert_ne!(overviews[0]["unix_ms"], overviews[1]["unix_ms"]);
    assert_eq!(top.end().1, "");

    let nobody = format!("{}:28222", own_ip());
    let told = complaint(tidings(&["top", "--http", &nobody]));
    assert!(told.contains("cannot ask the node"), "{told}");
}

#[test]
fn top_redraws_a_terminal_until_q_is_pressed() {
    let node = Node::start(&[]);
    let terminal = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY).unwrap();
    grantpt(&terminal).unwrap();
    unlockpt(&terminal).unwrap();
    let name = ptsname(&terminal, Vec::new()).unwrap();
    let screen = || {
        File::options()
            .read(true)
            .write(true)
            .open(name.to_str().unwrap())
    };
    let mut top = tidings(&["top", "--http", &node.http])
        .env("TERM", "xterm")
        .stdin(screen().unwrap())
        .stdout(screen().unwrap())
        .spawn()
        .unwrap();
    let terminal = File::from(terminal);
    let lines = BufReader::new(&terminal).lines();
    let summaries = lines
        .map_while(Result::ok)
        .filter(|line| line.contains("nodes up"));
    let summaries: Vec<_> = summaries.take(2).collect();
    (&terminal).write_all(b"q").unwrap();
    until("it has ended", || top.try_wait().unwrap().is_some());
    assert!(top.wait().unwrap().success());
    assert!(summaries[1].contains("\u{1b}[H"), "{summaries:?}");
}
