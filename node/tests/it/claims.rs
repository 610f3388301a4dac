//! Claims through the library. The simulator has the faults.

use std::time::Duration;

use tidings::access::{Access, Denied, Permissions, Rules};
use tidings::claims::{ClaimError, ClaimOptions, ClaimWait, WaitCode};
use tidings::requests::RequestError;
use tidings::{Config, Delivery, Message, Node, Scope, SessionOptions, SubscribeOptions, Topic};
use tokio::time::{sleep, timeout};

use crate::DEADLINE;
use crate::support::{authority, cluster, identity, next, open_session, start_node, until};

fn planner() -> Topic {
    "planner".parse().unwrap()
}

/// Options whose TTL outlasts any test, so that only a release lets a successor start.
fn lasting(waits: bool) -> ClaimOptions {
    let mut options = ClaimOptions::default();
    options.ttl = "1h".parse().unwrap();
    options.waits = waits;
    options
}

#[tokio::test]
async fn request_that_is_returned_unread_fails_unless_another_subscriber_may_answer() {
    let cluster = cluster(2).await;
    let (holder, mut inbox) = open_session(&cluster.nodes()[0]);
    let (asker, _inbox) = open_session(&cluster.nodes()[1]);
    let claim = holder.claim_with(&planner(), lasting(true)).await.unwrap();
    let mut ask = async || {
        let _ = holder.everywhere(DEADLINE).await;
        let returning = async {
            let request = inbox.recv().await.unwrap();
            let Delivery::Message { message, .. } = &request else {
                unreachable!()
            };
            holder.return_unread(
                &planner(),
                message.reply_to.clone().unwrap(),
                claim.member(),
            );
            holder.answer(&request, "late").unwrap();
        };
        tokio::join!(
            asker.request(Message::new(planner(), ""), DEADLINE),
            returning
        )
        .0
    };
    assert_eq!(
        ask().await.unwrap_err(),
        RequestError::NoResponders { topic: planner() }
    );
    let (other, _inbox) = open_session(&cluster.nodes()[0]);
    other.subscribe(&">".parse().unwrap()).unwrap();
    assert_eq!(ask().await.unwrap().payload, "late");
}

#[tokio::test]
async fn standby_follows_a_drained_holder_and_gets_its_messages() {
    let cluster = cluster(2).await;
    let [one, other] = cluster.nodes() else {
        unreachable!()
    };
    let (holder, _inbox) = open_session(one);
    let (standby, mut inbox) = open_session(other);
    let first = holder.claim_with(&planner(), lasting(true)).await.unwrap();
    let refusal = standby
        .claim_with(&planner(), lasting(false))
        .await
        .unwrap_err();
    assert_eq!(refusal.holder().unwrap().node, *one.name());
    let mut second = standby.stand_by(&planner(), lasting(true)).unwrap();
    standby
        .broadcast(Message::new(planner(), "for the first"))
        .unwrap();

    let drained = one.drain_claims();
    assert_eq!(first.lost().await, ClaimError::Draining);
    until("the holder is unsubscribed", || {
        other
            .members(&Scope::default(), &planner().into())
            .is_empty()
    })
    .await;
    assert_eq!(second.check(), Ok(None), "the holder has yet to stop");
    let fence = first.fence();
    drop(first);
    drained.await;
    one.leave().await;
    assert!(second.held().await.unwrap() > fence);
    standby
        .broadcast(Message::new(planner(), "for the second"))
        .unwrap();
    assert_eq!(next(&mut inbox).await.payload, "for the second");
}

#[tokio::test]
async fn released_claim_is_free_on_every_node_at_once() {
    let cluster = cluster(3).await;
    let sessions: Vec<_> = cluster.nodes().iter().map(open_session).collect();
    for (session, _) in sessions.iter().cycle().take(100) {
        drop(
            session
                .claim_with(&planner(), lasting(false))
                .await
                .unwrap(),
        );
    }
}

#[tokio::test]
async fn successor_reads_the_kept_message_that_the_holder_has_written() {
    let cluster = cluster(2).await;
    let (holder, _inbox) = open_session(&cluster.nodes()[0]);
    let (successor, _inbox) = open_session(&cluster.nodes()[1]);
    let [bulk, state]: [Topic; 2] = ["bulk", "state"].map(|topic| topic.parse().unwrap());
    let claim = holder.claim_with(&planner(), lasting(true)).await.unwrap();
    let mut standby = successor.stand_by(&planner(), lasting(true)).unwrap();
    // The state waits behind these messages, and the release does not.
    for _ in 0..10 {
        holder
            .broadcast(Message::new(bulk.clone(), vec![0; 40_000]).kept())
            .unwrap();
    }
    holder
        .broadcast(Message::new(state.clone(), "7").kept())
        .unwrap();
    drop(claim);
    standby.held().await.unwrap();
    assert_eq!(successor.kept(&state).unwrap().unwrap().payload, "7");
}

#[tokio::test]
async fn subscription_neither_forges_a_claim_nor_is_silenced_by_one() {
    let cluster = cluster(2).await;
    let (listener, mut inbox) = open_session(&cluster.nodes()[0]);
    let metadata = r#"{"number":1,"fence":1,"ttl_ms":5000,"min_nodes":1}"#
        .parse()
        .unwrap();
    let forged = SubscribeOptions {
        metadata,
        ..SubscribeOptions::default()
    };
    listener
        .subscribe_with(&"$TIDINGS.line.planner".parse().unwrap(), forged)
        .unwrap();
    listener.subscribe(&planner().into()).unwrap();
    until("both subscriptions have spread", || {
        cluster.nodes()[1].topics().len() == 2
    })
    .await;
    let (holder, _inbox) = open_session(&cluster.nodes()[1]);
    let _claim = holder.claim_with(&planner(), lasting(false)).await.unwrap();
    holder.broadcast(Message::new(planner(), "heard")).unwrap();
    assert_eq!(next(&mut inbox).await.payload, "heard");
}

#[tokio::test]
async fn claim_ends_with_the_right_to_work() {
    let node = Node::start(Config::default(), None).await.unwrap();
    let mut rights = Permissions::default();
    let access = Access::new("auditor", rights.clone());
    let (session, _inbox) = node
        .session(SessionOptions {
            access: access.clone(),
            ..SessionOptions::default()
        })
        .unwrap();
    let claim = session.claim_with(&planner(), lasting(true)).await.unwrap();
    rights.work = Some(Rules::only([]));
    access.change(rights);
    assert!(!claim.is_held());
    assert_eq!(
        session.claim(&planner()).await.unwrap_err(),
        Denied::Work.into()
    );
}

#[tokio::test]
async fn claims_are_listed_in_pages() {
    let node = Node::start(Config::default(), None).await.unwrap();
    let (session, _inbox) = open_session(&node);
    let _claims = ["a", "b.1", "b.2", "b.2.x", "b.3", "c"].map(|topic| {
        session
            .stand_by(&topic.parse().unwrap(), lasting(true))
            .unwrap()
    });
    let list = |pattern: &str, after: Option<Topic>| {
        let page = node.claims(
            &Scope::default(),
            Some(&pattern.parse().unwrap()),
            after.as_ref(),
            2,
        );
        (
            page.claims
                .iter()
                .map(|claim| claim.topic.as_str())
                .collect::<Vec<_>>()
                .join(" "),
            page.next,
        )
    };
    let (first, after) = list("b.*", None);
    assert_eq!(first, "b.1 b.2");
    assert_eq!(list("b.*", after), ("b.3".into(), None));
    assert_eq!(list("b.2", None), ("b.2".into(), None));
}

#[tokio::test]
async fn standby_says_that_it_waits_for_a_dead_holder_until_an_operator_releases_the_claim() {
    let authority = authority();
    let first = start_node(&authority, "n1", None, Config::default()).await;
    let second = start_node(&authority, "n2", Some(&first), Config::default()).await;
    let third = start_node(&authority, "n3", Some(&first), Config::default()).await;
    until("all nodes have met", || {
        [&first, &second, &third]
            .iter()
            .all(|node| node.nodes().len() == 3)
    })
    .await;
    let (holder, inbox) = open_session(&third);
    let held = holder.claim_with(&planner(), lasting(true)).await.unwrap();
    let (standby, _inbox) = open_session(&second);
    let mut claim = standby.stand_by(&planner(), lasting(true)).unwrap();
    held.abandon();
    drop((holder, inbox, third));

    let is_explained = |wait: Option<ClaimWait>| {
        wait.is_some_and(|wait| wait.code == WaitCode::HolderDown && wait.until_ms.is_some())
    };
    until("the standby knows why it waits", || {
        is_explained(claim.wait())
    })
    .await;
    until("another node shows the reason", || {
        let page = first.claims(&Scope::default(), None, None, 1);
        is_explained(page.claims[0].wait) && first.waiting_claims(8).len() == 1
    })
    .await;
    let release = first.force_release(Scope::default(), planner()).await;
    assert!(release.released && release.unanswered.is_empty());
    timeout(DEADLINE, claim.held()).await.unwrap().unwrap();
    assert_eq!(claim.wait(), None);
}

#[tokio::test(start_paused = true)]
async fn first_claim_of_a_node_gets_no_reason_to_wait() {
    let node = Node::start(Config::default(), None).await.unwrap();
    sleep(Duration::from_secs(10)).await;
    let (session, _inbox) = open_session(&node);
    let mut claim = session.stand_by(&planner(), lasting(true)).unwrap();
    claim.changed().await;
    assert!(claim.check().unwrap().is_some(), "{:?}", claim.wait());
}

#[tokio::test(start_paused = true)]
async fn forced_release_does_not_wait_for_the_ttl_of_a_hung_holder() {
    let node = Node::start(Config::default(), None).await.unwrap();
    let (session, _inbox) = open_session(&node);
    assert!(
        !node
            .force_release(Scope::default(), planner())
            .await
            .released
    );
    let hung = session.claim_with(&planner(), lasting(true)).await.unwrap();
    let mut standby = session.stand_by(&planner(), lasting(true)).unwrap();
    sleep(Duration::from_secs(1)).await;
    assert!(
        node.force_release(Scope::default(), planner())
            .await
            .released
    );
    assert_eq!(hung.lost().await, ClaimError::Forced);
    assert_eq!(standby.check(), Ok(None), "the holder may still stop");
    timeout(DEADLINE, standby.held()).await.unwrap().unwrap();
}

#[tokio::test]
async fn restarted_first_node_without_a_data_directory_respects_a_held_claim() {
    let authority = authority();
    let first = start_node(&authority, "n1", None, Config::default()).await;
    let second = start_node(&authority, "n2", Some(&first), Config::default()).await;
    until("the nodes have met", || second.nodes().len() == 2).await;
    let (holder, _inbox) = open_session(&second);
    let _held = holder.claim_with(&planner(), lasting(true)).await.unwrap();
    let config = Config {
        listen: first.addr().unwrap(),
        ..Config::default()
    };
    first.leave().await;
    drop(first);

    // The socket closes a moment after its node.
    let first = loop {
        match Node::start(config.clone(), Some(identity(&authority, "n1"))).await {
            Ok(node) => break node,
            Err(_) => sleep(Duration::from_millis(10)).await,
        }
    };
    let (session, _inbox) = open_session(&first);
    let refusal = session
        .claim_with(&planner(), lasting(false))
        .await
        .unwrap_err();
    assert_eq!(refusal.code(), "taken");
}

#[tokio::test]
async fn data_directory_remembers_fences_that_are_ahead_of_the_clock() {
    let directory = tempfile::tempdir().unwrap();
    let mut last = 1 << 52;
    std::fs::write(directory.path().join("fence"), last.to_string()).unwrap();
    for _ in 0..3 {
        let config = Config {
            data_dir: Some(directory.path().into()),
            ..Config::default()
        };
        let node = Node::start(config, None).await.unwrap();
        let fence = open_session(&node)
            .0
            .claim(&planner())
            .await
            .unwrap()
            .fence();
        assert!(
            (last + 1..last + 2_000_000).contains(&fence),
            "{fence} after {last}"
        );
        last = fence;
        node.leave().await;
    }
}
