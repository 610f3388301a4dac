//! Streams with names, between real nodes in one process.

use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::join_all;
use tidings::access::{Access, Permissions, Rules};
use tidings::config::Count;
use tidings::streams::{
    FollowError, FoundStream, NamedStreamOptions, STOPPED_REASON, StreamEnd, StreamError,
    StreamWriter,
};
use tidings::{Config, Node, Session, SessionOptions, SubscribeOptions};
use tokio::time::timeout;

use crate::DEADLINE;
use crate::streams::{rest, session};
use crate::support::{cluster, open_session, until};

async fn open(session: &Session, name: &str) -> Result<StreamWriter, StreamError> {
    let opening = session.stream_named(&name.parse().unwrap(), NamedStreamOptions::default());
    timeout(DEADLINE, opening).await.unwrap()
}

async fn find(session: &Session, name: &str) -> Result<FoundStream, FollowError> {
    session
        .find_stream(&name.parse().unwrap(), None, Duration::ZERO)
        .await
}

/// Returns a session that may subscribe to these topics, and not work on them.
fn user(node: &Node, topics: &str, may_publish: bool) -> Session {
    let rights = Permissions {
        subscribe: Rules::only([topics, "stream.>"].map(|rule| rule.parse().unwrap())),
        publish: Rules::only(may_publish.then(|| topics.parse().unwrap())),
        work: Some(Rules::only([])),
        ..Permissions::default()
    };
    let options = SessionOptions {
        access: Access::new("user", rights),
        ..SessionOptions::default()
    };
    node.session(options).unwrap().0
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_of_racing_writers_gets_a_name_and_a_waiting_reader_finds_it() {
    let cluster = cluster(3).await;
    let sessions: Vec<_> = cluster.nodes().iter().map(session).collect();
    let name = "chat.42".parse().unwrap();
    let mut last = None;
    for turn in 0..20 {
        let reader = &sessions[turn % 3];
        let (found, opened) = tokio::join!(
            reader.find_stream(&name, last.as_ref(), DEADLINE),
            join_all(sessions.iter().map(|session| open(session, "chat.42")))
        );
        let refusals = opened.iter().filter_map(|opened| opened.as_ref().err());
        assert_eq!(
            Vec::from_iter(refusals.map(StreamError::code)),
            ["taken"; 2]
        );
        let mut writer = opened.into_iter().flatten().next().unwrap();
        writer.push(turn.to_string()).unwrap();
        writer.finish();
        assert!(find(reader, "chat.42").await.unwrap().has_ended);
        let id = last.insert(found.unwrap().id);
        assert_eq!(
            rest(&mut reader.follow(id, 0).unwrap()).await,
            (vec![turn.to_string()], StreamEnd::Complete)
        );
    }
    let mut options = NamedStreamOptions::default();
    options.once = true;
    assert_eq!(
        sessions[1].stream_named(&name, options).await.unwrap_err(),
        StreamError::Written
    );
    until("only the newest label is left", || {
        cluster.nodes()[0].view().topics_count() == 1
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stop_ends_the_stream_tells_the_writer_and_frees_the_name() {
    let cluster = cluster(2).await;
    let sessions: Vec<_> = cluster.nodes().iter().map(session).collect();
    for reader in &sessions {
        let mut writer = open(&sessions[0], "chat").await.unwrap();
        writer.push("so far").unwrap();
        let id = writer.id().clone();
        let mut options = NamedStreamOptions::default();
        options.wait = DEADLINE;
        let (successor, was_open) = tokio::join!(
            sessions[0].stream_named(&id.topic(), options),
            reader.stop_stream(&id)
        );
        assert_eq!(was_open, Ok(true));
        assert_eq!(writer.interrupted().await, Some(StreamError::Stopped));
        assert_eq!(writer.push("more"), Err(StreamError::Stopped));
        assert_eq!(
            rest(&mut reader.follow(&id, 0).unwrap()).await,
            (
                vec!["so far".into()],
                StreamEnd::Failed(STOPPED_REASON.into())
            )
        );
        assert_eq!(reader.stop_stream(&id).await, Ok(false));
        successor.unwrap().push("not stopped").unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn knowing_the_id_gives_no_access_without_rights_on_the_name() {
    let cluster = cluster(2).await;
    let backend = session(&cluster.nodes()[0]);
    let mut writer = open(&backend, "alice.1").await.unwrap();
    writer.push("private").unwrap();
    let id = writer.id();
    for node in cluster.nodes() {
        let bob = user(node, "bob.>", true);
        assert_eq!(find(&bob, "alice.1").await.unwrap_err().code(), "denied");
        assert_eq!(bob.follow(id, 0).unwrap_err().code(), "denied");
        assert_eq!(open(&bob, "bob.1").await.unwrap_err().code(), "denied");
        let renamed = id.to_string().replace("alice", "bob");
        for altered in [&renamed, renamed.split('.').nth(1).unwrap()] {
            let altered = altered.parse().unwrap();
            assert_eq!(
                bob.follow(&altered, 0)
                    .unwrap()
                    .next()
                    .await
                    .unwrap_err()
                    .code(),
                "unknown"
            );
            assert_ne!(bob.stop_stream(&altered).await, Ok(true));
        }
        let guest = user(node, "alice.>", false);
        guest.follow(id, 0).unwrap().next().await.unwrap();
        assert_eq!(guest.stop_stream(id).await.unwrap_err().code(), "denied");
    }
}

#[tokio::test]
async fn a_name_goes_with_its_stream_and_no_subscription_imitates_it() {
    let mut config = Config::default();
    config.limits.streams_max = Count::of::<1>();
    let node = Node::start(config, None).await.unwrap();
    let (session, _inbox) = open_session(&node);
    let _same_topic = session.claim(&"first".parse().unwrap()).await.unwrap();
    open(&session, "first").await.unwrap().finish();
    find(&session, "first").await.unwrap();
    let _second = open(&session, "second").await.unwrap();
    assert_eq!(open(&session, "third").await.unwrap_err().code(), "full");
    let label = SubscribeOptions {
        metadata: r#"{"incarnation":1,"number":1,"fence":1}"#.parse().unwrap(),
        ..SubscribeOptions::default()
    };
    session
        .subscribe_with(&"$TIDINGS.named.first".parse().unwrap(), label)
        .unwrap();
    assert_eq!(find(&session, "first").await.unwrap_err().code(), "unknown");
    let long = "x".repeat(4_090);
    assert_eq!(open(&session, &long).await.unwrap_err().code(), "invalid");
    assert_eq!(find(&session, &long).await, Err(FollowError::InvalidName));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_drain_keeps_names_and_waits_for_writers_and_readers() {
    let cluster = cluster(2).await;
    let node = &cluster.nodes()[0];
    let [writes, reads] = [0, 1].map(|n| session(&cluster.nodes()[n]));
    let mut writer = open(&writes, "file").await.unwrap();
    timeout(DEADLINE, node.drain_claims()).await.unwrap();
    open(&writes, "late").await.unwrap().finish();
    writer.push("x".repeat(1 << 20)).unwrap();
    assert_eq!(node.stream_stats().writing, 1);
    let mut following = reads.follow(writer.id(), 0).unwrap();
    writer.finish();
    following.next().await.unwrap();
    assert_eq!(node.stream_stats().readers, 1);
    assert!(node.drain_streams().now_or_never().is_none());
    assert_eq!(rest(&mut following).await.1, StreamEnd::Complete);
    timeout(DEADLINE, node.drain_streams()).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_name_is_found_and_stays_taken_while_its_node_is_held() {
    let cluster = cluster(2).await;
    let [writes, reads] = [1, 0].map(|n| session(&cluster.nodes()[n]));
    let writer = open(&writes, "chat").await.unwrap();
    let id = writer.id();
    reads
        .find_stream(&id.topic(), None, DEADLINE)
        .await
        .unwrap();
    cluster.nodes()[1].token().cancel();
    until("the node is down", || {
        !cluster.nodes()[0].view().has_live_peer()
    })
    .await;
    assert_eq!(
        reads
            .find_stream(&id.topic(), None, DEADLINE)
            .await
            .unwrap()
            .id,
        *id
    );
    assert_eq!(open(&reads, "chat").await.unwrap_err().code(), "taken");
}
