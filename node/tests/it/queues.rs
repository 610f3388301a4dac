//! Queue groups on a few nodes in this process, over real links.

#![expect(clippy::disallowed_methods, reason = "agents of a test end with it")]

mod requests;

use std::assert_matches;
use std::collections::HashMap;
use std::time::Duration;

use tidings::assured::Outcome;
use tidings::config::{MailboxConfig, Overflow, Time};
use tidings::errors::RecvError;
use tidings::gateway::ClientListeners;
use tidings::requests::RequestError;
use tidings::{
    Audience, Delivery, Headers, Inbox, LocalCluster, MemberId, Message, Node, Session,
    SessionOptions, SubscribeOptions,
};
use tokio::time::{sleep, timeout};

use crate::DEADLINE;
use crate::clock::SteadyClock;
use crate::support::{cluster, open_session};
use crate::{for_audience, for_others};

fn join(session: &Session, pattern: &str, queue: &str) -> MemberId {
    let options = SubscribeOptions {
        queue: (!queue.is_empty()).then(|| queue.parse().unwrap()),
        ..SubscribeOptions::default()
    };
    let pattern = pattern.parse().unwrap();
    session.subscribe_with(&pattern, options).unwrap()
}

fn message(topic: &str, text: impl ToString) -> Message {
    Message::new(topic.parse().unwrap(), text.to_string())
}

/// Waits until all nodes show this many members of a topic.
async fn shown(cluster: &LocalCluster, topic: &str, members: usize) {
    let shows = |node: &Node| {
        let shown = node.members(&Default::default(), &topic.parse().unwrap());
        shown.len() == members
    };
    let all = async {
        while !cluster.nodes().iter().all(shows) {
            sleep(Duration::from_millis(2)).await;
        }
    };
    timeout(DEADLINE, all).await.expect("all nodes show them");
}

/// Returns everything that arrives before a message on the topic `end`. That one is published last.
async fn texts(inbox: &mut Inbox) -> Vec<String> {
    let mut texts = Vec::new();
    loop {
        let delivery = timeout(DEADLINE, inbox.recv())
            .await
            .expect("the end comes");
        let Delivery::Message { message, .. } = delivery.unwrap() else {
            panic!("nothing is missed");
        };
        let text = String::from_utf8(message.payload.to_vec()).unwrap();
        if message.topic.as_str() == "end" {
            return texts;
        }
        texts.push(text);
    }
}

const MANY: usize = 300;

#[tokio::test]
async fn one_member_of_a_queue_group_gets_each_message_and_everybody_else_gets_all() {
    let cluster = cluster(3).await;
    let nodes = cluster.nodes();
    let mut workers = Vec::new();
    for node in [1, 1, 2] {
        let (session, inbox) = open_session(&nodes[node]);
        join(&session, "job.*", "workers");
        join(&session, "end", "");
        workers.push((session, inbox));
    }
    let (plain, mut all) = open_session(&nodes[2]);
    join(&plain, "job.1", "");
    join(&plain, "end", "");
    let (other, mut alone) = open_session(&nodes[0]);
    join(&other, "job.>", "others");
    join(&other, "end", "");
    shown(&cluster, "job.1", 5).await;
    shown(&cluster, "end", 5).await;
    let queues: Vec<_> = nodes[0]
        .members(&Default::default(), &"job.1".parse().unwrap())
        .into_iter()
        .filter_map(|member| Some(member.queue?.to_string()))
        .collect();
    assert_eq!(queues.iter().filter(|queue| *queue == "workers").count(), 3);

    let (publisher, _inbox) = open_session(&nodes[0]);
    for number in 0..MANY {
        publisher.broadcast(message("job.1", number)).unwrap();
    }
    publisher.broadcast(message("end", "")).unwrap();
    let expected: Vec<_> = (0..MANY).map(|number| number.to_string()).collect();
    assert_eq!(texts(&mut all).await, expected);
    assert_eq!(texts(&mut alone).await, expected);
    let mut together = Vec::new();
    for (_, inbox) in &mut workers {
        let texts = texts(inbox).await;
        let even = MANY / 6..MANY / 2;
        assert!(even.contains(&texts.len()), "{}", texts.len());
        assert!(texts.is_sorted_by_key(|text| text.parse::<usize>().unwrap()));
        together.extend(texts);
    }
    together.sort_by_key(|text| text.parse::<usize>().unwrap());
    assert_eq!(together, expected);
    cluster.leave().await;
}

/// The publisher's node has one of the members, or none.
#[tokio::test]
async fn members_on_all_nodes_get_an_even_share() {
    let cluster = cluster(4).await;
    let nodes = cluster.nodes();
    let mut workers = Vec::new();
    for node in [1, 2, 3, 3] {
        let (session, inbox) = open_session(&nodes[node]);
        join(&session, "job", "q");
        join(&session, "end", "");
        workers.push((session, inbox));
    }
    shown(&cluster, "job", 4).await;
    shown(&cluster, "end", 4).await;
    for assured in [false, true] {
        for from in [0, 1] {
            let (publisher, _inbox) = open_session(&nodes[from]);
            for number in 0..12 {
                let job = message("job", number);
                if assured {
                    let sent = publisher.broadcast_assured(job, Default::default());
                    assert!(sent.unwrap().await.is_complete());
                } else {
                    publisher.broadcast(job).unwrap();
                }
            }
            publisher.broadcast(message("end", "")).unwrap();
            for (_, inbox) in &mut workers {
                let share = texts(inbox).await.len();
                let even = 2..=4;
                assert!(even.contains(&share), "{share} of 12, assured: {assured}");
            }
        }
    }
    cluster.leave().await;
}

#[tokio::test]
async fn members_on_other_nodes_get_what_a_full_mailbox_has_no_room_for() {
    let cluster = cluster(2).await;
    let nodes = cluster.nodes();
    let (near, mut near_inbox) = session_with(&nodes[0], 10, Overflow::Disconnect);
    let (far, mut far_inbox) = open_session(&nodes[1]);
    for session in [&near, &far] {
        join(session, "job", "q");
    }
    join(&far, "end", "");
    shown(&cluster, "job", 2).await;
    shown(&cluster, "end", 1).await;
    let (publisher, _inbox) = open_session(&nodes[0]);
    for number in 0..40 {
        let receipt = publisher.broadcast(message("job", number)).unwrap();
        let went = (receipt.local + receipt.nodes, receipt.dropped);
        assert_eq!(went, (1, 0), "{number}");
    }
    publisher.broadcast(message("end", "")).unwrap();
    assert_eq!(texts(&mut far_inbox).await.len(), 30);
    for _ in 0..10 {
        let delivery = near_inbox.recv().await;
        assert_matches!(delivery, Ok(Delivery::Message { .. }));
    }
    cluster.leave().await;
}

#[tokio::test]
async fn a_member_with_much_waiting_is_spared_and_slows_nobody() {
    let node = Node::start(Default::default(), None).await.unwrap();
    let (stuck, mut unread) = session_with(&node, 40, Overflow::Disconnect);
    let (works, mut inbox) = open_session(&node);
    for session in [&stuck, &works] {
        join(session, "job", "q");
    }
    join(&works, "end", "");
    let (publisher, _inbox) = open_session(&node);
    for number in 0..200 {
        let receipt = publisher.broadcast(message("job", number)).unwrap();
        assert!(!receipt.must_wait(), "{number}");
    }
    publisher.broadcast(message("end", "")).unwrap();
    let waiting = 200 - texts(&mut inbox).await.len();
    assert!((5..=11).contains(&waiting), "{waiting}");
    for _ in 0..waiting {
        let delivery = unread.recv().await;
        assert_matches!(delivery, Ok(Delivery::Message { .. }));
    }
}

#[tokio::test]
async fn a_member_that_skips_its_own_messages_leaves_them_to_its_group() {
    let node = Node::start(Default::default(), None).await.unwrap();
    let (publisher, mut own_inbox) = open_session(&node);
    let (other, mut other_inbox) = open_session(&node);
    for session in [&publisher, &other] {
        join(session, "job", "q");
        join(session, "end", "");
    }
    for number in 0..20 {
        let receipt = publisher
            .broadcast_with(message("job", number), for_others(Audience::Everyone))
            .unwrap();
        assert_eq!(receipt.local, 1);
    }
    publisher.broadcast(message("end", "")).unwrap();
    assert_eq!(texts(&mut other_inbox).await.len(), 20);
    assert!(texts(&mut own_inbox).await.is_empty());
}

/// A message may be on its way to a node whose members have just left. That node passes
/// it on to a node that has some.
#[tokio::test]
async fn a_node_whose_group_members_left_passes_the_message_on() {
    pass_on_to(2).await;
}

#[tokio::test]
async fn a_node_whose_group_members_left_passes_the_message_back_to_the_publishers_node() {
    pass_on_to(0).await;
}

/// Publishes on the first node while members leave the second, and one stays on this node.
async fn pass_on_to(node: usize) {
    let cluster = cluster(3).await;
    let nodes = cluster.nodes();
    let (stays, mut inbox) = open_session(&nodes[node]);
    join(&stays, "job", "q");
    join(&stays, "end", "");
    let (publisher, _inbox) = open_session(&nodes[0]);
    let mut published = 0;
    for round in 0..20 {
        let (leaves, _inbox) = open_session(&nodes[1]);
        let member = join(&leaves, "job", "q");
        shown(&cluster, "job", 2).await;
        // The member's node knows this at once, the publisher's node later.
        leaves.unsubscribe(member).unwrap();
        for _ in 0..10 {
            publisher.broadcast(message("job", published)).unwrap();
            published += 1;
        }
        shown(&cluster, "job", 1).await;
        if nodes[1].stats().passed_on > 0 && round > 2 {
            break;
        }
    }
    assert!(nodes[1].stats().passed_on > 0, "{:?}", nodes[1].stats());
    // Passed messages arrive too, though later.
    let mut got = 0;
    while got < published {
        let delivery = timeout(DEADLINE, inbox.recv()).await;
        let delivery = delivery.unwrap_or_else(|_| panic!("{got} of {published}"));
        assert_matches!(delivery, Ok(Delivery::Message { .. }));
        got += 1;
    }
    cluster.leave().await;
}

/// The other member is on the same node first, and then on another.
#[tokio::test]
async fn messages_waiting_for_a_member_that_dies_go_to_others_of_its_group() {
    let cluster = cluster(2).await;
    let nodes = cluster.nodes();
    for there in [0, 1] {
        let (dies, unread) = open_session(&nodes[0]);
        join(&dies, "job", "q");
        join(&dies, "all", "");
        let (publisher, _inbox) = open_session(&nodes[0]);
        for number in 0..MANY {
            publisher.broadcast(message("job", number)).unwrap();
            publisher.broadcast(message("all", number)).unwrap();
        }
        let (other, mut inbox) = open_session(&nodes[there]);
        join(&other, "job", "q");
        join(&other, "end", "");
        shown(&cluster, "job", 2).await;
        shown(&cluster, "end", 1).await;
        let before = nodes[0].stats();
        drop(dies);
        drop(unread);
        // A task of the node ends sessions with many messages.
        let gone = async {
            while nodes[0].stats().sessions > 2 - there {
                sleep(Duration::from_millis(2)).await;
            }
        };
        timeout(DEADLINE, gone).await.expect("it is gone");
        let after = nodes[0].stats();
        assert_eq!(after.handed_over - before.handed_over, MANY as u64);
        let lost = after.dropped_session_ended - before.dropped_session_ended;
        assert_eq!(lost, MANY as u64, "what was for it alone");
        let mut got = Vec::new();
        while got.len() < MANY {
            let delivery = timeout(DEADLINE, inbox.recv()).await.expect("all come");
            let Ok(Delivery::Message { message, .. }) = delivery else {
                panic!("nothing is missed");
            };
            got.push(String::from_utf8(message.payload.to_vec()).unwrap());
        }
        let expected: Vec<_> = (0..MANY).map(|number| number.to_string()).collect();
        assert_eq!(got, expected);
        drop((other, inbox, publisher));
        shown(&cluster, "job", 0).await;
    }
    cluster.leave().await;
}

/// The test covers each way of not taking a message, with the other member on the same
/// node and on another.
#[tokio::test]
async fn messages_that_a_member_does_not_take_go_to_others_of_its_group() {
    const MANY: usize = 1_000;
    let cluster = cluster(2).await;
    let nodes = cluster.nodes();
    let ways = ["inbox", "session", "slow", "declines"];
    for (way, there) in ways.into_iter().flat_map(|way| [(way, 0), (way, 1)]) {
        let (member, mut unread) = session_with(&nodes[0], MANY, Overflow::Disconnect);
        join(&member, "job", "q");
        let (publisher, _inbox) = open_session(&nodes[0]);
        for number in 0..MANY {
            publisher.broadcast(message("job", number)).unwrap();
        }
        let (other, mut inbox) = open_session(&nodes[there]);
        join(&other, "job", "q");
        shown(&cluster, "job", 2).await;
        let before = nodes[0].stats();
        let mut left = Some(member);
        let mut taken = 0;
        match way {
            // One message is received, and the inbox has taken some others out of the mailbox.
            "inbox" | "session" => {
                unread.recv().await.unwrap();
                taken = 1;
                left = left.filter(|_| way == "inbox");
                drop(unread);
            }
            "slow" => {
                join(left.as_ref().unwrap(), "all", "");
                publisher.broadcast(message("all", "one too many")).unwrap();
                let missed = MANY as u64 + 1;
                let end = unread.recv().await.unwrap_err();
                assert_eq!(end, RecvError::Overflow { missed });
            }
            _ => {
                let session = left.as_ref().unwrap();
                let mut all = Vec::new();
                while all.len() < MANY {
                    all.push(unread.recv().await.unwrap());
                }
                session.unsubscribe(own_member(&all[0])).unwrap();
                assert!(all.iter().all(|delivery| session.decline(delivery)));
            }
        }
        let mut got = Vec::new();
        while got.len() < MANY - taken {
            let delivery = timeout(DEADLINE, inbox.recv()).await;
            let delivery = delivery.unwrap_or_else(|_| panic!("{way}: only {}", got.len()));
            let Ok(Delivery::Message { message, .. }) = delivery else {
                panic!("nothing is missed");
            };
            let number = String::from_utf8(message.payload.to_vec()).unwrap();
            got.push(number.parse::<usize>().unwrap());
        }
        got.sort_unstable();
        assert_eq!(got, (taken..MANY).collect::<Vec<_>>(), "{way}");
        let after = nodes[0].stats();
        let counted = after.handed_over - before.handed_over;
        assert_eq!(counted, got.len() as u64, "{way}");
        let lost = after.dropped_session_ended - before.dropped_session_ended;
        assert_eq!(lost, 0, "{way}");
        drop((left, other, inbox, publisher));
        shown(&cluster, "job", 0).await;
    }
    cluster.leave().await;
}

fn own_member(delivery: &Delivery) -> MemberId {
    match delivery {
        Delivery::Message { member, .. } => *member,
        Delivery::Missed(_) => panic!("nothing is missed"),
    }
}

fn session_with(node: &Node, messages_max: usize, overflow: Overflow) -> (Session, Inbox) {
    let options = SessionOptions {
        mailbox: MailboxConfig {
            messages_max: messages_max.try_into().unwrap(),
            overflow,
            ..MailboxConfig::default()
        },
        ..SessionOptions::default()
    };
    node.session(options).unwrap()
}

#[tokio::test]
async fn a_message_to_one_node_reaches_one_member_of_each_group_there() {
    let cluster = cluster(2).await;
    let nodes = cluster.nodes();
    let (there, mut inbox) = open_session(&nodes[1]);
    for queue in ["one", "one", "two", ""] {
        join(&there, "job", queue);
    }
    join(&there, "end", "");
    shown(&cluster, "end", 1).await;
    let (publisher, _inbox) = open_session(&nodes[0]);
    for topic in ["job", "end"] {
        publisher
            .broadcast_with(
                message(topic, ""),
                for_audience(Audience::Node(nodes[1].name().clone())),
            )
            .unwrap();
    }
    assert_eq!(texts(&mut inbox).await.len(), 3);
    cluster.leave().await;
}

#[tokio::test]
async fn an_assured_message_reports_one_member_of_each_group() {
    let cluster = cluster(2).await;
    let nodes = cluster.nodes();
    let (near, mut near_inbox) = open_session(&nodes[0]);
    let (far, mut far_inbox) = open_session(&nodes[1]);
    let mut members = HashMap::new();
    for (session, queue) in [(&near, "one"), (&far, "one"), (&far, "two"), (&far, "two")] {
        members.insert(join(session, "job", queue), queue);
    }
    members.insert(join(&far, "job", ""), "");
    join(&near, "end", "");
    join(&far, "end", "");
    shown(&cluster, "job", 5).await;
    shown(&cluster, "end", 2).await;
    let (publisher, _inbox) = open_session(&nodes[0]);
    for _ in 0..10 {
        let assured = publisher.broadcast_assured(message("job", ""), Default::default());
        let outcomes = assured.unwrap().await;
        assert!(outcomes.is_complete(), "{outcomes:?}");
        let mut told: Vec<_> = outcomes
            .members
            .iter()
            .map(|asked| members[&asked.member])
            .collect();
        told.sort_unstable();
        assert_eq!(told, ["", "one", "two"]);
    }
    publisher.broadcast(message("end", "")).unwrap();
    // The members of group "one" share its messages.
    let near = texts(&mut near_inbox).await.len();
    assert!((4..=6).contains(&near), "{near}");
    assert_eq!(texts(&mut far_inbox).await.len(), 30 - near);
    cluster.leave().await;
}
