//! A reader that was away catches up. The simulator tests the same under faults.

use std::assert_matches;
use std::path::Path;
use std::time::Duration;

use tidings::access::{Access, Denied, Permissions, Rules};
use tidings::assured::{AssuredOptions, WaitFor};
use tidings::history::{HistoryError, Notice, Retention, Start};
use tidings::{
    BroadcastOptions, Config, Headers, Inbox, Message, Node, Pattern, Session, SessionOptions,
    SubscribeOptions,
};

use crate::support::{authority, cluster, next, open_session, start_node, until};

fn pattern(text: &str) -> Pattern {
    text.parse().unwrap()
}

fn message(topic: &str, payload: impl ToString) -> Message {
    Message::new(topic.parse().unwrap(), payload.to_string())
}

/// Returns a session that has declared a history for `team.>`.
async fn keep(node: &Node, last: usize) -> Session {
    let (session, _) = open_session(node);
    let mut retention = Retention::default();
    retention.last = last.try_into().unwrap();
    let change = session.history().keep(&pattern("team.>"), retention).await;
    assert_eq!(change.unwrap().unconfirmed, []);
    session
}

fn follow(node: &Node, topics: &str, start: Start) -> (Session, Inbox) {
    let (session, inbox) = open_session(node);
    session
        .subscribe_from(&pattern(topics), start, SubscribeOptions::default())
        .unwrap();
    (session, inbox)
}

/// Receives these payloads and notices, and returns the start after them.
async fn expect(inbox: &mut Inbox, expected: &[&str]) -> Start {
    let mut start = Start::Now;
    for expected in expected {
        let message = next(inbox).await;
        let text = String::from_utf8_lossy(&message.payload).into_owned();
        assert_eq!(
            message
                .notice()
                .map_or(text, |notice| format!("{notice:?}")),
            *expected
        );
        start = message
            .cursor()
            .map_or(start, |cursor| cursor.parse().unwrap());
    }
    start
}

async fn stored(node: &Node, topics: &str) -> Vec<String> {
    let history = open_session(node).0.history();
    let page = history
        .read(&pattern(topics), &Start::Last(1_000), 1_000)
        .await
        .unwrap();
    page.messages
        .iter()
        .map(|message| String::from_utf8_lossy(&message.payload).into())
        .collect()
}

/// Publishes on a node without peers, where an assured message waits until it is written.
async fn publish_to_disk(publisher: &Session, number: u32) {
    let message = message("team.shop", number);
    let assured = publisher.broadcast_assured(message, AssuredOptions::default());
    assured.unwrap().await;
}

fn in_directory(dir: &Path) -> Config {
    Config {
        data_dir: Some(dir.to_owned()),
        ..Config::default()
    }
}

async fn alone() -> Node {
    Node::start(Config::default(), None).await.unwrap()
}

#[tokio::test]
async fn cursor_of_a_quiet_topic_works_on_another_node() {
    let cluster = cluster(2).await;
    let [first, second] = cluster.nodes() else {
        unreachable!()
    };
    let publisher = keep(first, 10).await;
    let start = expect(&mut follow(first, "team.shop", Start::Now).1, &["Live"]).await;
    for (topic, payload) in [("team.shop", 1), ("team.other", 2), ("team.shop", 3)] {
        publisher.broadcast(message(topic, payload)).unwrap();
    }
    until("they have arrived", || second.history_stats().messages == 3).await;
    let (_session, mut inbox) = follow(second, "team.shop", start);
    publisher.broadcast(message("team.shop", 4)).unwrap();
    expect(&mut inbox, &["1", "3"]).await;
    let rest = [next(&mut inbox).await, next(&mut inbox).await];
    assert!(
        rest.iter().any(|one| one.payload == "4")
            && rest.iter().any(|one| one.notice() == Some(Notice::Live))
    );
}

#[tokio::test]
async fn reader_is_told_of_messages_beyond_the_limit() {
    let node = alone().await;
    let publisher = keep(&node, 2).await;
    let start = expect(&mut follow(&node, "team.*", Start::Now).1, &["Live"]).await;
    for number in 1..=5 {
        publisher.broadcast(message("team.shop", number)).unwrap();
    }
    let start = expect(
        &mut follow(&node, "team.*", start).1,
        &["Gap", "4", "5", "Live"],
    )
    .await;
    expect(&mut follow(&node, "team.*", start).1, &["Live"]).await;
    expect(
        &mut follow(&node, "team.*", Start::Last(1)).1,
        &["5", "Live"],
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[expect(clippy::disallowed_methods, reason = "the task ends with the test")]
async fn live_reader_misses_nothing_of_a_flood_that_far_exceeds_the_history() {
    const COUNT: usize = 100_000;
    let cluster = cluster(2).await;
    let [first, second] = cluster.nodes() else {
        unreachable!()
    };
    let publisher = keep(first, 3).await;
    let (session, mut inbox) = follow(second, "team.shop", Start::Now);
    expect(&mut inbox, &["Live"]).await;
    session.everywhere(Duration::from_secs(30)).await.unwrap();
    // The publisher may never yield, and the history waits only a minute for a reader.
    let reading = tokio::spawn(async move {
        for number in 0..COUNT {
            let message = next(&mut inbox).await;
            assert_eq!(message.payload, number.to_string(), "{message:?}");
        }
    });
    for number in 0..COUNT {
        let receipt = publisher.broadcast(message("team.shop", number)).unwrap();
        if receipt.must_wait() {
            publisher.room().await;
        }
    }
    reading.await.unwrap();
}

#[tokio::test]
async fn subscription_from_before_the_rule_gets_cursors_and_each_message_once() {
    let node = alone().await;
    let (session, mut inbox) = follow(&node, "team.shop", Start::Now);
    session.broadcast(message("team.shop", 1)).unwrap();
    keep(&node, 10)
        .await
        .broadcast(message("team.shop", 2))
        .unwrap();
    expect(&mut inbox, &["1", "2", "Live"]).await;
    session.broadcast(message("team.shop", 3)).unwrap();
    assert_ne!(expect(&mut inbox, &["3"]).await, Start::Now);
    assert!(inbox.try_recv().unwrap().is_none());
}

#[tokio::test]
async fn live_reader_can_answer_and_acknowledge_what_a_later_one_only_reads() {
    let cluster = cluster(2).await;
    let [first, second] = cluster.nodes() else {
        unreachable!()
    };
    let publisher = keep(first, 10).await;
    let (session, mut inbox) = follow(second, "team.shop", Start::Now);
    expect(&mut inbox, &["Live"]).await;
    session.everywhere(Duration::from_secs(30)).await.unwrap();
    let mut request = message("team.shop", "ready?");
    request.reply_to = Some("answers".parse().unwrap());
    let options = AssuredOptions {
        wait_for: WaitFor::Acknowledged,
        ..AssuredOptions::default()
    };
    let assured = publisher.broadcast_assured(request, options).unwrap();
    let delivery = inbox.recv().await.unwrap();
    delivery.acknowledger().unwrap().acknowledge();
    assert!(assured.await.is_complete());
    assert_eq!(second.history_stats().messages, 1);
    let tidings::Delivery::Message { message: live, .. } = delivery else {
        unreachable!()
    };
    assert!(live.reply_to.is_some() && live.cursor().is_some());
    let replayed = next(&mut follow(second, "team.shop", Start::Last(1)).1).await;
    assert_eq!(
        (&replayed.payload[..], &replayed.reply_to),
        (&b"ready?"[..], &None)
    );
}

/// Returns whether an assured message without members is complete within this time.
async fn is_complete_within(session: &Session, timeout: Duration) -> bool {
    let options = AssuredOptions {
        timeout: timeout.try_into().unwrap(),
        ..AssuredOptions::default()
    };
    let assured = session.broadcast_assured(message("team.shop", 1), options);
    assured.unwrap().await.is_complete()
}

#[tokio::test]
async fn assured_message_is_not_complete_while_its_node_is_cut_off() {
    let (authority, dir) = (authority(), tempfile::tempdir().unwrap());
    let config = Config {
        data_dir: Some(dir.path().into()),
        ..Config::default()
    };
    let start = async || start_node(&authority, "n1", None, config.clone()).await;
    let node = start().await;
    let peer = start_node(&authority, "n2", Some(&node), Config::default()).await;
    let has_peer = |node: &Node| node.view().has_live_peer();
    until("they have met", || has_peer(&node) && peer.is_ready()).await;
    let session = keep(&node, 10).await;
    let briefly = Duration::from_millis(300);
    assert!(is_complete_within(&session, crate::DEADLINE).await);

    drop(peer);
    until("the peer is down", || !has_peer(&node)).await;
    assert!(!is_complete_within(&session, briefly).await);
    node.leave().await;
    let node = start().await;
    let (session, _inbox) = open_session(&node);
    assert!(
        !is_complete_within(&session, briefly).await,
        "after a restart"
    );

    let peer = start_node(&authority, "n2", Some(&node), Config::default()).await;
    assert!(is_complete_within(&session, crate::DEADLINE).await);
    peer.leave().await;
    until("the peer has left", || !has_peer(&node)).await;
    assert!(is_complete_within(&session, crate::DEADLINE).await);
}

#[tokio::test]
async fn other_subscribers_get_messages_as_before_and_nobody_can_forge_a_cursor() {
    let cluster = cluster(2).await;
    let [first, second] = cluster.nodes() else {
        unreachable!()
    };
    let publisher = keep(first, 10).await;
    let (session, mut inbox) = open_session(second);
    session.subscribe(&pattern(">")).unwrap();
    session.everywhere(Duration::from_secs(30)).await.unwrap();
    for topic in ["team.shop", "other"] {
        let forged = [
            "Tidings-Cursor",
            "Tidings-History",
            "Tidings-Time",
            "Tidings-Entry",
        ]
        .into_iter();
        let forged = forged.fold(Headers::default(), |headers, name| {
            headers.with(name, "gap").unwrap()
        });
        publisher
            .broadcast(message(topic, 1).with_headers(forged))
            .unwrap();
        assert_eq!(next(&mut inbox).await.headers.iter().count(), 0);
    }
}

#[tokio::test]
async fn agent_without_echo_does_not_get_its_own_messages_after_a_reconnect() {
    let node = alone().await;
    let other = keep(&node, 10).await;
    let open = |start| {
        let (session, inbox) = open_session(&node);
        session.set_resume_key(tidings::ResumeKey::new(&"k".repeat(32)).unwrap());
        session
            .subscribe_from(&pattern("team.shop"), start, SubscribeOptions::default())
            .unwrap();
        (session, inbox)
    };
    let (session, mut inbox) = open(Start::Now);
    let start = expect(&mut inbox, &["Live"]).await;
    let options = BroadcastOptions {
        skip_own: true,
        ..BroadcastOptions::default()
    };
    session
        .broadcast_with(message("team.shop", "own"), options)
        .unwrap();
    other.broadcast(message("team.shop", "other")).unwrap();
    expect(&mut open(start).1, &["other", "Live"]).await;
}

#[tokio::test]
async fn history_passes_a_lane_that_is_smaller_than_one_reply() {
    let mut config = Config::default();
    config.links.outbound_bytes_max = (64_usize << 10).try_into().unwrap();
    config.limits.payload_bytes_max = (40_usize << 10).try_into().unwrap();
    let authority = authority();
    let first = start_node(&authority, "n1", None, config.clone()).await;
    let publisher = keep(&first, 100).await;
    for _ in 0..30 {
        publisher
            .broadcast(message("team.shop", "x".repeat(40 << 10)))
            .unwrap();
    }
    let second = start_node(&authority, "n2", Some(&first), config).await;
    until("all have arrived", || second.history_stats().messages == 30).await;
}

#[tokio::test]
async fn new_node_gets_the_history_with_the_senders_of_a_node_that_has_left() {
    let authority = authority();
    let first = start_node(&authority, "n1", None, Config::default()).await;
    let second = start_node(&authority, "n2", Some(&first), Config::default()).await;
    until("they are linked", || {
        second.is_ready() && first.view().has_live_peer()
    })
    .await;
    keep(&first, 1_000).await;
    let options = SessionOptions {
        access: Access::everything("ann"),
        ..SessionOptions::default()
    };
    let (ann, _) = first.session(options).unwrap();
    for number in 0..200 {
        ann.broadcast(message("team.shop", number)).unwrap();
    }
    first.leave().await;

    let third = start_node(&authority, "n3", Some(&second), Config::default()).await;
    let (_newcomer, mut new) = follow(&third, "team.shop", Start::Now);
    let (_session, mut inbox) = follow(&third, "team.shop", Start::Last(1));
    let last = next(&mut inbox).await;
    let sender = last.sender().unwrap();
    assert_eq!(
        (&last.payload[..], sender.identity.as_deref()),
        (&b"199"[..], Some("ann"))
    );
    assert!(sender.node == *first.name() && last.time().is_some());
    expect(&mut new, &["Live"]).await;
    assert!(
        new.try_recv().unwrap().is_none(),
        "old messages are not new"
    );
}

#[tokio::test]
async fn history_and_cursors_survive_a_restart_and_a_file_that_was_cut_off() {
    let (authority, dir) = (authority(), tempfile::tempdir().unwrap());
    let node = start_node(&authority, "n1", None, in_directory(dir.path())).await;
    let publisher = keep(&node, 3).await;
    // This is enough to make the node rewrite its file.
    for _ in 0..200 {
        publisher
            .broadcast(message("team.big", "x".repeat(1 << 20)))
            .unwrap();
        tokio::task::yield_now().await;
    }
    publisher
        .history()
        .clear(&pattern("team.big"))
        .await
        .unwrap();
    publisher.broadcast(message("team.shop", 1)).unwrap();
    let start = expect(
        &mut follow(&node, "team.shop", Start::Last(9)).1,
        &["1", "Live"],
    )
    .await;
    publisher.broadcast(message("team.shop", 2)).unwrap();
    node.leave().await;

    let node = start_node(&authority, "n1", None, in_directory(dir.path())).await;
    assert_eq!(stored(&node, "team.>").await, ["1", "2"]);
    // A new run first rewrites the file, with its logs in any order. Each message waits for the disk,
    // so the second one is appended after that, as the last record.
    let publisher = open_session(&node).0;
    publish_to_disk(&publisher, 3).await;
    let start = expect(
        &mut follow(&node, "team.shop", start).1,
        &["2", "3", "Live"],
    )
    .await;
    publish_to_disk(&publisher, 4).await;
    node.leave().await;

    for name in ["history.0", "history.1"] {
        if let Ok(file) = std::fs::File::options()
            .write(true)
            .open(dir.path().join(name))
        {
            // The mark at the end has 13 bytes.
            file.set_len(file.metadata().unwrap().len().saturating_sub(14))
                .unwrap();
        }
    }
    let node = start_node(&authority, "n1", None, in_directory(dir.path())).await;
    assert_eq!(stored(&node, "team.>").await, ["1", "2", "3"]);
    expect(&mut follow(&node, "team.shop", start).1, &["Gap", "Live"]).await;
}

#[tokio::test]
async fn reader_of_a_node_without_peers_is_told_after_a_return_to_an_older_copy_of_its_files() {
    let (authority, dir) = (authority(), tempfile::tempdir().unwrap());
    let node = start_node(&authority, "n1", None, in_directory(dir.path())).await;
    let publisher = keep(&node, 9).await;
    publish_to_disk(&publisher, 1).await;
    let mut reader = follow(&node, "team.shop", Start::First);
    let start = expect(&mut reader.1, &["1", "Live"]).await;
    drop(reader);
    let file = dir.path().join("history.0");
    let copy = std::fs::read(&file).unwrap();
    publish_to_disk(&publisher, 2).await;
    node.leave().await;

    std::fs::write(file, copy).unwrap();
    let node = start_node(&authority, "n1", None, in_directory(dir.path())).await;
    expect(&mut follow(&node, "team.shop", start).1, &["Gap", "Live"]).await;
}

#[tokio::test]
async fn reader_is_told_if_the_whole_history_was_lost() {
    let node = alone().await;
    keep(&node, 10).await;
    let start = expect(&mut follow(&node, "team.shop", Start::Now).1, &["Live"]).await;
    let node = alone().await;
    expect(&mut follow(&node, "team.shop", start.clone()).1, &["Gap"]).await;
    keep(&node, 10).await;
    expect(&mut follow(&node, "team.shop", start).1, &["Gap", "Live"]).await;
}

#[tokio::test]
async fn cleared_messages_do_not_return_with_a_node_that_was_away() {
    let (authority, dir) = (authority(), tempfile::tempdir().unwrap());
    let first = start_node(&authority, "n1", None, Config::default()).await;
    let away = start_node(&authority, "n2", Some(&first), in_directory(dir.path())).await;
    until("they are linked", || {
        away.is_ready() && first.view().has_live_peer()
    })
    .await;
    let session = keep(&first, 10).await;
    for (topic, payload) in [("team.shop", "secret"), ("team.other", "stays")] {
        open_session(&away)
            .0
            .broadcast(message(topic, payload))
            .unwrap();
    }
    away.leave().await;
    session
        .history()
        .clear(&pattern("team.shop"))
        .await
        .unwrap();
    session.broadcast(message("team.shop", "later")).unwrap();

    let back = start_node(&authority, "n2", Some(&first), in_directory(dir.path())).await;
    for node in [&back, &first] {
        assert_eq!(stored(node, "team.>").await, ["stays", "later"]);
    }
    let has_secret = |name| {
        std::fs::read(dir.path().join(name))
            .is_ok_and(|bytes| bytes.windows(6).any(|part| part == b"secret"))
    };
    until("the disk has dropped it", || {
        !has_secret("history.0") && !has_secret("history.1")
    })
    .await;
}

#[tokio::test]
async fn narrower_rule_applies_and_dropping_a_rule_removes_what_no_other_covers() {
    let node = alone().await;
    let session = keep(&node, 3).await;
    let mut retention = Retention::default();
    retention.last = 1_usize.try_into().unwrap();
    session
        .history()
        .keep(&pattern("team.noisy"), retention)
        .await
        .unwrap();
    for (topic, payload) in [
        ("team.noisy", 1),
        ("team.noisy", 2),
        ("team.shop", 3),
        ("team.shop", 4),
    ] {
        session.broadcast(message(topic, payload)).unwrap();
    }
    assert_eq!(stored(&node, ">").await, ["2", "3", "4"]);
    assert!(
        session
            .history()
            .drop_rule(&pattern("team.>"))
            .await
            .unwrap()
            .had_rule
    );
    assert_eq!(stored(&node, ">").await, ["2"]);
}

#[tokio::test]
async fn reading_needs_the_right_to_subscribe_and_changing_a_right_of_its_own() {
    let node = alone().await;
    let admin = keep(&node, 10).await;
    for topic in ["team.shop", "team.secret"] {
        admin.broadcast(message(topic, topic)).unwrap();
    }
    let rights = Permissions {
        history: Some(false),
        subscribe: Rules {
            allow: None,
            deny: vec!["team.secret".parse().unwrap()],
        },
        ..Permissions::default()
    };
    let options = SessionOptions {
        access: Access::new("agent", rights),
        ..SessionOptions::default()
    };
    let history = node.session(options).unwrap().0.history();
    let page = history
        .read(&pattern("team.*"), &Start::Last(1), 9)
        .await
        .unwrap();
    assert_eq!(page.messages[0].payload, "team.shop");
    let secret = history
        .read(&pattern("team.secret"), &Start::Last(1), 9)
        .await;
    assert_matches!(secret, Err(HistoryError::Denied(Denied::Subscribe)));
    let cleared = history.clear(&pattern("team.shop")).await;
    assert_matches!(cleared, Err(HistoryError::Denied(Denied::History)));
    let foreign = history
        .read(&pattern("team.shop"), &Start::After(page.cursor), 9)
        .await;
    assert_matches!(foreign, Err(HistoryError::ForeignCursor));
}
