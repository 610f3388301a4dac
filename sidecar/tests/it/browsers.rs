//! Event streams as browsers and proxies need them.

use reqwest::{Method, RequestBuilder};
use tidings::config::Count;
use tidings_servers::{GatewayConfig, HttpConfig};

use crate::http::HttpServer;
use crate::test_gateway::TestGateway;

fn event_source(addr: std::net::SocketAddr) -> RequestBuilder {
    let request = crate::http_client().get(format!("http://{addr}/v1/topics/a/messages"));
    request.header("accept", "text/event-stream")
}

#[tokio::test]
async fn fifty_event_sources_are_served_without_buffering() {
    let server = HttpServer::start().await;
    let mut open = Vec::new();
    for _ in 0..50 {
        let answer = event_source(server.addr).send().await.unwrap();
        assert_eq!(answer.headers()["x-accel-buffering"], "no");
        open.push(answer);
    }
}

#[tokio::test]
async fn event_source_beyond_the_limit_is_told_to_retry() {
    let http = HttpConfig {
        http_connections_max: Count::of::<2>(),
        ..HttpConfig::default()
    };
    let server = HttpServer::start_with(Default::default(), http).await;
    let _first = event_source(server.addr).send().await.unwrap();
    let second = event_source(server.addr).send().await.unwrap();
    assert_eq!(second.status(), 200);
    assert!(second.text().await.unwrap().starts_with("retry: "));
}

#[tokio::test]
async fn pages_of_named_origins_may_read_and_nothing_else() {
    let config = GatewayConfig {
        origins: vec!["https://app.example".into()],
        ..GatewayConfig::default()
    };
    let gateway = TestGateway::open(config).await;
    let addr = gateway.http().await;
    for (origin, method, path, status) in [
        ("https://app.example", Method::GET, "a/messages", 200),
        ("https://app.example", Method::OPTIONS, "a/messages", 204),
        ("https://app.example", Method::POST, "a", 403),
        ("https://other.example", Method::GET, "a/messages", 403),
    ] {
        let url = format!("http://{addr}/v1/topics/{path}");
        let request = crate::http_client().request(method, url);
        let request = request.header("origin", origin);
        let answer = request.header("sec-fetch-site", "cross-site").send().await;
        let answer = answer.unwrap();
        assert_eq!(answer.status(), status);
        let allowed = answer.headers().get("access-control-allow-origin");
        let is_named = origin == "https://app.example";
        assert_eq!(allowed.is_some_and(|allowed| allowed == origin), is_named);
    }
}

#[tokio::test]
async fn event_source_is_told_to_retry_while_all_connections_are_in_use() {
    let http = HttpConfig {
        http_connections_max: Count::of::<1>(),
        ..HttpConfig::default()
    };
    let server = HttpServer::start_with(Default::default(), http).await;
    let (silent, mut inbox) = server.node.session(Default::default()).unwrap();
    silent.subscribe(&"a".parse().unwrap()).unwrap();
    let url = format!("http://{}/v1/topics/a?assured=30s", server.addr);
    let refused = async {
        inbox.recv().await.unwrap();
        // The node closes the connection of a caller that is slow to send its request.
        let mut answers = Vec::new();
        while answers.len() < 2 {
            let request = match answers.len() {
                0 => event_source(server.addr),
                _ => crate::http_client().get(&url),
            };
            answers.extend(request.send().await);
        }
        assert_eq!(answers[1].status(), 503);
        assert!(
            answers
                .remove(0)
                .text()
                .await
                .unwrap()
                .starts_with("retry: ")
        );
    };
    tokio::select! {
        answer = crate::http_client().post(&url).header("tidings-wait-for", "acknowledged").send() => panic!("{answer:?}"),
        () = refused => {}
    }
}
