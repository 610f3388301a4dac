//! Clients that are quicker than their node, which has just started.

use tidings::config::{Net, Seed, SystemNet};
use tidings::identity::{Authority, Validity};
use tidings::{Delivery, Identity, Node};

use super::*;

/// Starts a node that may know another one.
async fn start_node(authority: &Authority, name: &str, seed: Option<&Node>) -> Node {
    let validity = Validity::starting(SystemNet.unix_time(), Duration::from_secs(3600)).unwrap();
    let issued = authority.issue(&name.parse().unwrap(), validity).unwrap();
    let ca = authority.certificate_pem();
    let identity = Identity::from_pem(ca, &issued.certificate_pem, &issued.key_pem).unwrap();
    let seed = seed.and_then(Node::addr).map(Seed::from);
    let config = tidings::Config {
        listen: ([127, 0, 0, 1], 0).into(),
        seeds: seed.into_iter().collect(),
        ..tidings::Config::default()
    };
    Node::start(config, Some(identity)).await.unwrap()
}

#[tokio::test]
async fn first_request_on_a_new_node_is_not_told_that_nobody_listens() {
    let _clock = SteadyClock::start();
    let validity = Validity::starting(SystemNet.unix_time(), Duration::from_secs(3600)).unwrap();
    let authority = Authority::create(&"test".parse().unwrap(), validity).unwrap();
    let old = start_node(&authority, "n1", None).await;
    let (service, mut questions) = old.session(SessionOptions::default()).unwrap();
    service.subscribe(&"time".parse().unwrap()).unwrap();
    // Otherwise the new node may get a state from before the subscription.
    service.everywhere(DEADLINE).await.unwrap();
    let new = start_node(&authority, "n2", Some(&old)).await;
    let gateway = TestGateway::of(&new, GatewayConfig::default()).await;
    let asks = r#"{"verbose":false,"headers":true,"no_responders":true}"#;
    let mut client = gateway.client(asks).await;
    // Also what the client sends after its request waits, so that the order stays.
    client
        .send("SUB _INBOX.r.* 7\r\nPUB time _INBOX.r.1 5\r\nfirst\r\nPUB time 6\r\nsecond\r\n")
        .await;
    for expected in ["first", "second"] {
        let question = timeout(DEADLINE, questions.recv()).await.unwrap().unwrap();
        let Delivery::Message { message, .. } = &question else {
            panic!("nothing is missed");
        };
        assert_eq!(message.payload, expected);
        if message.reply_to.is_some() {
            service.answer(&question, "noon").unwrap();
        }
    }
    client.expect(&["MSG _INBOX.r.1 7 4", "noon"]).await;
    // Now the node knows all subscribers.
    client.send("PUB nothing _INBOX.r.2 0\r\n\r\n").await;
    assert!(client.line().await.starts_with("HMSG _INBOX.r.2 7 "));
    client.expect(&["NATS/1.0 503"]).await;
}
