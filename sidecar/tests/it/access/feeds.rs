//! Messages as server-sent events.

use serde_json::Value;
use tidings::Message;
use tidings_servers::auth::TokenKeys;
use tokio::time::timeout;

use super::{TestServer, identities};
use crate::DEADLINE;

pub(super) struct Events {
    response: reqwest::Response,
    text: String,
    last_id: String,
}

impl Events {
    async fn open(server: &TestServer, who: &str, last_id: &str) -> Self {
        Self::at(server, who, "/v1/topics/work.*/messages", last_id).await
    }

    pub(super) async fn at(server: &TestServer, who: &str, path: &str, last_id: &str) -> Self {
        let request = server.request(who, "GET", path);
        let response = request
            .header("last-event-id", last_id)
            .send()
            .await
            .unwrap();
        assert_eq!(response.status(), 200);
        Self {
            response,
            text: String::new(),
            last_id: String::new(),
        }
    }

    /// Returns the name and the data of the next event; none at the end.
    pub(super) async fn next(&mut self) -> Option<(String, Value)> {
        loop {
            let Some(end) = self.text.find("\n\n") else {
                self.text += str::from_utf8(&self.response.chunk().await.unwrap()?).unwrap();
                continue;
            };
            let event: String = self.text.drain(..end + 2).collect();
            let field = |name| event.lines().find_map(|line| line.strip_prefix(name));
            if let Some(name) = field("event: ") {
                self.last_id = field("id: ").unwrap_or_default().into();
                return Some((name.into(), field("data: ").unwrap().parse().unwrap()));
            }
        }
    }

    pub(super) async fn expect(&mut self, expected: &str) -> Value {
        let (name, data) = timeout(DEADLINE, self.next()).await.unwrap().unwrap();
        assert_eq!(name, expected, "{data}");
        data
    }

    async fn expect_end(&mut self) {
        assert_eq!(timeout(DEADLINE, self.next()).await.unwrap(), None);
    }
}

fn publish(server: &TestServer, payload: &str) {
    let message = Message::new("work.b".parse().unwrap(), payload.to_owned());
    server.observer.0.broadcast(message).unwrap();
}

#[tokio::test]
async fn events_continue_after_the_last_event_id_without_a_gap() {
    let server = TestServer::start(false).await;
    let mut first = Events::open(&server, "open", "").await;
    first.expect("subscribed").await;
    let start = first.last_id.clone();
    let payloads = ["swallowed\r\n\r\nevent: forged", "meanwhile"];
    publish(&server, payloads[0]);
    first.expect("message").await;

    let second = Events::open(&server, "open", &start).await;
    first.expect_end().await;
    drop(second);
    publish(&server, payloads[1]);

    let mut third = Events::open(&server, "open", &start).await;
    third.expect("subscribed").await;
    for payload in payloads {
        assert_eq!(third.expect("message").await["payload"], payload);
    }
    tokio::join!(server.sidecar.node().leave(), third.expect_end());
}

#[tokio::test]
async fn subscription_that_may_not_linger_cannot_be_continued() {
    let server = TestServer::start(false).await;
    let path = "/v1/topics/work.*/messages?linger=false";
    let mut first = Events::at(&server, "open", path, "").await;
    first.expect("subscribed").await;
    publish(&server, "x");
    first.expect("message").await;
    let mut second = Events::at(&server, "open", path, &first.last_id).await;
    second.expect("missed").await;
}

#[tokio::test]
async fn events_that_the_node_no_longer_has_are_reported_as_missed() {
    let server = TestServer::start(false).await;
    let mut events = Events::open(&server, "open", "abc-7").await;
    events.expect("missed").await;
    events.expect("subscribed").await;
    let start = events.last_id.clone();
    let payloads = ["a", "b"].map(|letter| letter.repeat(600_000));
    for payload in &payloads {
        publish(&server, payload);
        events.expect("message").await;
    }
    let mut again = Events::open(&server, "open", &start).await;
    again.expect("missed").await;
    again.expect("subscribed").await;
    assert!(again.expect("message").await["payload"] == payloads[1]);
}

#[tokio::test]
async fn events_show_only_what_the_identity_may_receive() {
    let server = TestServer::start(true).await;
    assert_eq!(
        server
            .http("mute", "GET", "/v1/topics/a/messages", "")
            .await,
        403
    );
    let mut boss = Events::open(&server, "token", "").await;
    boss.expect("subscribed").await;
    let mut worker = Events::open(&server, "worker", &boss.last_id).await;
    worker.expect("missed").await;
    worker.expect("subscribed").await;
    for path in ["/v1/topics/work.secret", "/v1/topics/work.a"] {
        server.http("boss", "POST", path, "").await;
        assert_eq!(boss.expect("message").await["sender"]["identity"], "boss");
    }
    assert_eq!(worker.expect("message").await["topic"], "work.a");

    let mut changed = identities(&server.key);
    changed.identities[3].role = "mute".into();
    server
        .sidecar
        .identities()
        .replace(&changed, TokenKeys::default())
        .unwrap();
    boss.expect_end().await;
}
