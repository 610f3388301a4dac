//! A client that takes all that it can get leaves room for the others.

use std::assert_matches;
use std::iter::from_fn;

use tidings::access::{Access, Permissions, User};
use tidings::claims::ClaimOptions;
use tidings::config::{Count, Time};
use tidings::errors::{OpenError, SubscribeError};
use tidings::jobs::JobOptions;
use tidings::monitoring::Resource;
use tidings::{Config, Inbox, Message, Node, Session, SessionOptions, Topic};

use crate::support::{next, until};

async fn node_with(change: impl FnOnce(&mut Config)) -> Node {
    let mut config = Config::default();
    change(&mut config);
    Node::start(config, None).await.unwrap()
}

fn open(node: &Node, access: &Access) -> Result<(Session, Inbox), OpenError> {
    node.session(SessionOptions {
        access: access.clone(),
        ..SessionOptions::default()
    })
}

fn user(name: &str) -> Access {
    Access::of_user(&User::new(name).unwrap(), Permissions::default())
}

fn topic(number: usize) -> Topic {
    format!("topic.{number}").parse().unwrap()
}

fn largest_holder(node: &Node, resource: Resource) -> String {
    let shortages = node.accounts().shortages();
    let shortage = shortages
        .iter()
        .find(|shortage| shortage.resource == resource);
    shortage.unwrap().identity().unwrap().to_owned()
}

#[tokio::test]
async fn unread_messages_on_many_connections_leave_memory_for_the_bursts_of_others() {
    for (greedy, innocent) in [
        (user("eve"), user("bob")),
        (user("eve"), Access::everything("backend")),
        (Access::everything("batch"), user("bob")),
    ] {
        let node =
            node_with(|config| config.limits.waiting_bytes_max = Count::of::<{ 16 << 20 }>()).await;
        let (publisher, _inbox) = open(&node, &Access::everything("publisher")).unwrap();
        let publish = |topic: &Topic, bytes| {
            publisher
                .broadcast(Message::new(topic.clone(), vec![0; bytes]))
                .unwrap()
        };
        let unread: Vec<_> = (0..60).map(|_| open(&node, &greedy).unwrap()).collect();
        for (number, (session, _)) in unread.iter().enumerate() {
            session.subscribe(&topic(number).into()).unwrap();
            (0..200).for_each(|_| _ = publish(&topic(number), 50_000));
        }
        assert_eq!(largest_holder(&node, Resource::WaitingBytes), greedy.name());

        let (reader, mut inbox) = open(&node, &innocent).unwrap();
        reader.subscribe(&topic(100).into()).unwrap();
        (0..50).for_each(|_| _ = publish(&topic(100), 1_000));
        for _ in 0..50 {
            next(&mut inbox).await;
        }
    }
}

#[tokio::test]
async fn large_message_for_many_users_counts_once() {
    let node =
        node_with(|config| config.limits.waiting_bytes_max = Count::of::<{ 16 << 20 }>()).await;
    let mut users: Vec<_> = (0..100)
        .map(|name| open(&node, &user(&name.to_string())).unwrap())
        .collect();
    for (session, _) in &users {
        session.subscribe(&topic(0).into()).unwrap();
    }
    users[0]
        .0
        .broadcast(Message::new(topic(0), vec![0; 1 << 20]))
        .unwrap();
    for (_, inbox) in &mut users {
        next(inbox).await;
    }
}

#[tokio::test(start_paused = true)]
async fn abandoned_claims_count_until_their_ttl_has_passed_also_after_a_reconnect() {
    let node = node_with(|_| {}).await;
    let permissions = Permissions {
        subscriptions_max: Some(Count::of::<10>()),
        sessions_max: Some(Count::of::<1>()),
        ..Permissions::default()
    };
    let small = Access::new("small", permissions);
    let mut options = ClaimOptions::default();
    options.ttl = Time::of_ms::<30_000>();
    options.needs_renewal = true;
    let mut topics = (0..100).map(topic);
    let mut abandoned = Vec::new();
    for _ in 0..3 {
        let (session, _inbox) = open(&node, &small).unwrap();
        let mut count = 0;
        while let Ok(claim) = session
            .claim_with(&topics.next().unwrap(), options.clone())
            .await
        {
            claim.abandon();
            count += 1;
        }
        abandoned.push(count);
    }
    assert_eq!(abandoned, [10, 10, 0]);
    until("the account is closed", || node.accounts().count() == 0).await;
    assert_eq!(node.accounts().held(Resource::Memberships), 0);
}

#[tokio::test]
async fn users_under_many_names_leave_sessions_for_configured_identities() {
    let node = node_with(|config| config.limits.sessions_max = Count::of::<160>()).await;
    let users = (0..200).map(|name| user(&name.to_string()));
    let taken: Vec<Vec<_>> = users
        .map(|user| from_fn(|| open(&node, &user).ok()).collect())
        .collect();
    assert_eq!(
        (taken[0].len(), node.accounts().held(Resource::Sessions)),
        (64, 140)
    );
    assert_eq!(largest_holder(&node, Resource::Sessions), "user:0");
    for name in ["backend", "operator"] {
        open(&node, &Access::everything(name)).unwrap();
    }
}

#[tokio::test]
async fn only_application_of_a_node_gets_all_sessions_and_shuts_no_operator_out() {
    let node = node_with(|config| config.limits.sessions_max = Count::of::<160>()).await;
    for access in [Access::default(), Access::everything("app")] {
        let sessions: Vec<_> = from_fn(|| open(&node, &access).ok()).collect();
        assert_eq!(sessions.len(), 160);
        let is_one_client = !access.name().is_empty();
        assert_eq!(
            open(&node, &Access::everything("operator")).is_ok(),
            is_one_client
        );
    }
}

#[tokio::test]
async fn user_joins_a_lobby_at_most_128_times_over_all_its_sessions() {
    let node = node_with(|_| {}).await;
    let eve = user("eve");
    let lobby = "lobby".parse().unwrap();
    let (first, _inbox) = open(&node, &eve).unwrap();
    let (second, _inbox) = open(&node, &eve).unwrap();
    let members: Vec<_> = from_fn(|| first.subscribe(&lobby).ok()).collect();
    assert_eq!(members.len(), 128);
    assert_matches!(
        second.subscribe(&lobby),
        Err(SubscribeError::TooManyInTopic { max: 128 })
    );
    first.unsubscribe(members[0]).unwrap();
    second.subscribe(&lobby).unwrap();
    drop(first);
    assert_eq!(from_fn(|| second.subscribe(&lobby).ok()).count(), 127);
}

#[tokio::test]
async fn subscriptions_on_many_connections_leave_room_for_another_identity() {
    let node =
        node_with(|config| config.gossip.memberships_bytes_max = Count::of::<400_000>()).await;
    let (innocent, _inbox) = open(&node, &Access::everything("innocent")).unwrap();
    let mut topics = (0..).map(topic);
    let greedy: Vec<_> = (0..30)
        .map(|_| open(&node, &Access::everything("greedy")).unwrap())
        .collect();
    for (session, _) in &greedy {
        while session.subscribe(&topics.next().unwrap().into()).is_ok() {}
    }
    assert_eq!(largest_holder(&node, Resource::Memberships), "greedy");
    for topic in topics.take(300) {
        innocent.subscribe(&topic.into()).unwrap();
    }
}

#[tokio::test]
async fn unfinished_jobs_stay_charged_after_their_submitter_has_gone() {
    let node = node_with(|config| config.jobs.count_max = Count::of::<80>()).await;
    let (innocent, _inbox) = open(&node, &Access::everything("innocent")).unwrap();
    let submit =
        |session: &Session| session.submit(Message::new(topic(0), "x"), &JobOptions::default());
    let mut accepted = Vec::new();
    for _ in 0..100 {
        let (greedy, _inbox) = open(&node, &Access::everything("greedy")).unwrap();
        accepted.extend(submit(&greedy).await);
    }
    assert_eq!(accepted.len(), 70);
    assert_eq!(largest_holder(&node, Resource::Jobs), "greedy");
    submit(&innocent).await.unwrap();
    for receipt in accepted {
        innocent.jobs().cancel(receipt.id).await.unwrap();
    }
    assert_eq!(node.accounts().held(Resource::Jobs), 1);
}

#[tokio::test]
async fn jobs_on_many_topics_leave_topics_for_another_identity() {
    let node = node_with(|config| config.jobs.topics_max = Count::of::<80>()).await;
    let sessions =
        ["greedy", "innocent"].map(|name| open(&node, &Access::everything(name)).unwrap());
    let submit = |index: usize, number| {
        sessions[index]
            .0
            .submit(Message::new(topic(number), "x"), &JobOptions::default())
    };
    for number in 0..71 {
        assert_eq!(submit(0, number).await.is_ok(), number < 70);
    }
    submit(0, 0).await.unwrap();
    submit(1, 70).await.unwrap();
}

#[tokio::test]
async fn kept_messages_leave_room_for_another_identity_and_can_still_be_replaced() {
    let node = node_with(|_| {}).await;
    let sessions =
        ["greedy", "innocent"].map(|name| open(&node, &Access::everything(name)).unwrap());
    let keep = |index: usize, number| {
        sessions[index]
            .0
            .broadcast(Message::new(topic(number), "x").kept())
    };
    assert_eq!(
        (0..10_000)
            .filter(|number| keep(0, *number).is_ok())
            .count(),
        8_750
    );
    assert_eq!(largest_holder(&node, Resource::KeptMessages), "greedy");
    keep(0, 0).unwrap();
    keep(1, 10_000).unwrap();
    assert_eq!(node.accounts().held(Resource::KeptMessages), 8_751);
}

#[tokio::test]
async fn restart_gives_a_greedy_submitter_no_new_share() {
    let directory = tempfile::tempdir().unwrap();
    for expected in [70, 0] {
        let node = node_with(|config| {
            config.data_dir = Some(directory.path().into());
            config.jobs.count_max = Count::of::<80>();
        })
        .await;
        let [(greedy, _), _innocent] =
            ["greedy", "innocent"].map(|name| open(&node, &Access::everything(name)).unwrap());
        let receipts =
            (0..80).map(|_| greedy.submit(Message::new(topic(0), "x"), &JobOptions::default()));
        let mut accepted = 0;
        for receipt in receipts.collect::<Vec<_>>() {
            accepted += usize::from(receipt.await.is_ok());
        }
        assert_eq!(accepted, expected);
        assert_eq!(largest_holder(&node, Resource::Jobs), "greedy");
        node.leave().await;
    }
}
