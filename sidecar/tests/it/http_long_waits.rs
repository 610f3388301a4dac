//! Publishers that wait for longer than an HTTP connection usually lasts. The clock is paused.

use std::time::Duration;

use tidings::config::{Count, Time};
use tidings::{Config, Inbox, Message, Session, SessionOptions};
use tidings_servers::HttpConfig;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep};

use crate::http::HttpServer;

fn subscribe(server: &HttpServer) -> (Session, Inbox) {
    let (session, inbox) = server.node.session(SessionOptions::default()).unwrap();
    session.subscribe(&"jobs".parse().unwrap()).unwrap();
    (session, inbox)
}

/// Publishes on `jobs` a body that takes 2 s for each byte, and returns the response.
async fn publish(server: &HttpServer, query: &str, bytes: usize) -> String {
    let mut stream = TcpStream::connect(server.addr).await.unwrap();
    stream.set_nodelay(true).unwrap();
    let head = format!(
        "POST /v1/topics/jobs{query} HTTP/1.1\r\nconnection: close\r\n\
         tidings-wait-for: acknowledged\r\ncontent-length: {bytes}\r\n\r\n"
    );
    stream.write_all(head.as_bytes()).await.unwrap();
    for _ in 0..bytes {
        sleep(Duration::from_secs(2)).await;
        stream.write_all(b"x").await.unwrap();
    }
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    response
}

#[tokio::test(start_paused = true)]
async fn assured_message_gets_its_outcome_however_old_the_connection_is() {
    // The second body ends after the connection has reached its maximum age.
    for bytes in [1, 35] {
        let server = HttpServer::start().await;
        let _subscriber = subscribe(&server);
        let begun = Instant::now();
        let response = publish(&server, "?assured=100s", bytes).await;
        assert!(response.contains(r#""complete":false"#), "{response:?}");
        assert!(begun.elapsed() >= Duration::from_secs(100));
    }
}

#[tokio::test(start_paused = true)]
async fn publisher_gets_its_receipt_after_a_long_wait_for_room() {
    let mut config = Config::default();
    config.limits.publish_wait_max = Time::of_ms::<100_000>();
    let server = HttpServer::start_with(config, HttpConfig::default()).await;
    let (session, mut inbox) = subscribe(&server);
    let begun = Instant::now();
    for _ in 0..40_000 {
        let message = Message::new("jobs".parse().unwrap(), "");
        session.broadcast(message).unwrap();
    }
    // The mailbox is now half full. Publishers wait for it while its subscriber keeps reading.
    server.node.spawn(async move {
        while inbox.recv().await.is_ok() {
            sleep(Duration::from_millis(10)).await;
        }
    });
    let response = publish(&server, "", 1).await;
    assert!(response.starts_with("HTTP/1.1 200"), "{response:?}");
    assert!(begun.elapsed() >= Duration::from_secs(100));
}

#[tokio::test(start_paused = true)]
async fn only_a_long_timeout_needs_a_place_for_long_lived_requests() {
    let without_places = HttpConfig {
        http_connections_max: Count::of::<1>(),
        ..HttpConfig::default()
    };
    for (query, status) in [
        ("?assured=30s&min_members=0", "200"),
        ("?assured=31s", "503"),
    ] {
        let server = HttpServer::start_with(Config::default(), without_places.clone()).await;
        let response = publish(&server, query, 0).await;
        assert_eq!(response.split(' ').nth(1), Some(status), "{response:?}");
    }
}
