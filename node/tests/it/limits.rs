//! Nodes with different limits form one cluster.

use tidings::assured::AssuredOptions;
use tidings::errors::BroadcastError;
use tidings::history::Retention;
use tidings::identity::Authority;
use tidings::{Audience, BroadcastOptions, Config, Message, Node, SubscribeOptions};

use crate::DEADLINE;
use crate::support::{authority, next, open_session, start_node, until};

/// The lower limit.
const SMALL: usize = 100;

async fn start(authority: &Authority, name: &str, seed: Option<&Node>, limit: usize) -> Node {
    let mut config = Config::default();
    config.limits.payload_bytes_max = limit.try_into().unwrap();
    let node = start_node(authority, name, seed, config).await;
    until("it is ready", || node.is_ready()).await;
    node
}

fn message(topic: &str, bytes: usize) -> Message {
    Message::new(topic.parse().unwrap(), vec![0; bytes])
}

#[track_caller]
fn assert_refused<T>(published: Result<T, BroadcastError>) {
    let error = published.err().expect("the message is refused");
    let text = error.to_string();
    assert_eq!(error.code(), "too_large");
    assert!(
        text.contains("node small") && text.contains("payload_bytes_max"),
        "{text}"
    );
}

#[tokio::test]
async fn only_the_message_that_exceeds_the_limit_of_its_receivers_node_fails() {
    let authority = authority();
    let large = start(&authority, "large", None, 1 << 20).await;
    let small = start(&authority, "small", Some(&large), SMALL).await;
    let (receiver, mut inbox) = open_session(&small);
    let member = receiver.subscribe(&"plain".parse().unwrap()).unwrap();
    let queue = SubscribeOptions {
        queue: "q".parse().ok(),
        ..Default::default()
    };
    receiver
        .subscribe_with(&"queued".parse().unwrap(), queue)
        .unwrap();
    let (sender, mut questions) = open_session(&large);
    sender.subscribe(&"asked".parse().unwrap()).unwrap();
    let recorded = "recorded".parse().unwrap();
    sender
        .history()
        .keep(&recorded, Retention::default())
        .await
        .unwrap();
    receiver.everywhere(DEADLINE).await.unwrap();
    sender.everywhere(DEADLINE).await.unwrap();

    for bytes in [SMALL + 1, 40_000] {
        for topic in ["plain", "queued", "recorded"] {
            assert_refused(sender.broadcast(message(topic, bytes)));
            assert_refused(
                sender.broadcast_assured(message(topic, bytes), AssuredOptions::default()),
            );
        }
        assert_refused(sender.broadcast(message("kept", bytes).kept()));
        for to in [
            Audience::Node(small.name().clone()),
            Audience::Member(member),
        ] {
            let options = BroadcastOptions {
                to,
                skip_own: false,
            };
            assert_refused(sender.broadcast_with(message("plain", bytes), options));
        }
        assert_eq!(sender.broadcast(message("asked", bytes)).unwrap().local, 1);
        next(&mut questions).await;
    }

    let answering = async {
        let question = questions.recv().await.unwrap();
        let asker = question.asker().unwrap();
        assert_refused(sender.answer_to(&asker, Default::default(), vec![0; SMALL + 1]));
        sender.answer(&question, "short").unwrap();
    };
    let (answer, ()) = tokio::join!(receiver.request(message("asked", 1), DEADLINE), answering);
    assert_eq!(answer.unwrap().payload, "short");

    let more: [&[u8]; 2] = [&[0; 1], &[0; SMALL + 1]];
    let batch = sender.broadcast_batch(message("plain", SMALL), more, BroadcastOptions::default());
    assert_eq!(batch.unwrap().1, 1);
    assert_eq!(next(&mut inbox).await.payload.len(), SMALL);
    assert_eq!(small.stats().transport.unwrap().violations, 0);
}

#[tokio::test]
async fn node_that_joins_with_a_lower_limit_gets_the_whole_history() {
    let authority = authority();
    let large = start(&authority, "large", None, 9 << 20).await;
    let (session, _inbox) = open_session(&large);
    let recorded = "recorded".parse().unwrap();
    session
        .history()
        .keep(&recorded, Retention::default())
        .await
        .unwrap();
    session.broadcast(message("recorded", 9 << 20)).unwrap();

    let mut config = Config::default();
    config.limits.payload_bytes_max = SMALL.try_into().unwrap();
    let small = start_node(&authority, "small", Some(&large), config).await;
    let violations = || small.stats().transport.unwrap().violations;
    until("the history has arrived", || {
        small.history_stats().messages == 1 || violations() > 0
    })
    .await;
    assert_eq!(violations(), 0);
}
