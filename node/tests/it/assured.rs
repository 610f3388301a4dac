//! Assured broadcasts, and messages to one member, between a few nodes in this process
//! over real links.
//!
//! Everything runs on one thread, so nothing else happens between two steps of a test
//! without an `await`.

use std::assert_matches;
use std::time::Duration;

use tidings::assured::{Assured, AssuredOptions, Outcome, Outcomes, WaitFor};
use tidings::config::{Count, MailboxConfig, Net, Overflow, Seed, SystemNet, Time};
use tidings::errors::BroadcastError;
use tidings::identity::{Authority, Validity};
use tidings::{
    AgentName, Audience, Config, Delivery, Identity, Inbox, MemberId, Message, Node, Pattern,
    Session, SessionOptions, SubscribeOptions,
};
use tokio::time::{Instant, sleep, timeout};

use crate::DEADLINE;
use crate::clock::SteadyClock;
use crate::for_audience;
use crate::support::{cluster, until};

/// Longer than any step takes, unless the test fails.
const LONG: AssuredOptions = AssuredOptions {
    timeout: Time::of_ms::<60_000>(),
    wait_for: WaitFor::Taken,
};

const ACKNOWLEDGED: AssuredOptions = AssuredOptions {
    wait_for: WaitFor::Acknowledged,
    ..LONG
};

const SHORT: AssuredOptions = AssuredOptions {
    timeout: Time::of_ms::<300>(),
    wait_for: WaitFor::Taken,
};

struct Agent {
    session: Session,
    inbox: Inbox,
    member: MemberId,
}

fn agent_with(node: &Node, options: SessionOptions) -> Agent {
    let (session, inbox) = node.session(options).unwrap();
    let member = session.subscribe(&"t".parse().unwrap()).unwrap();
    Agent {
        session,
        inbox,
        member,
    }
}

fn agent(node: &Node) -> Agent {
    agent_with(node, SessionOptions::default())
}

fn message(text: impl ToString) -> Message {
    Message::new("t".parse().unwrap(), text.to_string())
}

/// Waits until a node shows this many members.
async fn shows(node: &Node, members: usize) {
    until("the members are shown", || {
        node.members(&Default::default(), &"t".parse().unwrap())
            .len()
            == members
    })
    .await;
}

async fn outcomes(assured: Assured) -> Outcomes {
    timeout(DEADLINE, assured).await.unwrap()
}

/// The outcome of the only member.
async fn outcome(assured: Assured) -> Outcome {
    let outcomes = outcomes(assured).await;
    assert_eq!(outcomes.members.len(), 1);
    outcomes.members[0].outcome
}

async fn next(inbox: &mut Inbox) -> Delivery {
    timeout(DEADLINE, inbox.recv()).await.unwrap().unwrap()
}

fn text(delivery: &Delivery) -> String {
    match delivery {
        Delivery::Message { message, .. } => String::from_utf8_lossy(&message.payload).into_owned(),
        Delivery::Missed(count) => format!("missed {count}"),
    }
}

fn all_texts(inbox: &mut Inbox) -> Vec<String> {
    let mut texts = Vec::new();
    while let Some(delivery) = inbox.try_recv().unwrap() {
        texts.push(text(&delivery));
    }
    texts
}

#[tokio::test]
async fn the_publisher_learns_that_every_member_has_taken_the_message_once() {
    let cluster = cluster(3).await;
    let mut agents: Vec<_> = cluster
        .nodes()
        .iter()
        .zip(["a", "b", "c"])
        .map(|(node, name)| {
            let options = SessionOptions {
                agent: Some(AgentName::parse(name).unwrap()),
                ..SessionOptions::default()
            };
            agent_with(node, options)
        })
        .collect();
    let here = &cluster.nodes()[0];
    shows(here, 3).await;
    let assured = agents[0].session.broadcast_assured(message(1), LONG);
    let outcomes = outcomes(assured.unwrap()).await;
    assert!(outcomes.is_complete());
    let told: Vec<_> = outcomes
        .members
        .iter()
        .map(|told| (told.node.as_str(), told.agent.as_ref().unwrap().as_str()))
        .collect();
    assert_eq!(told, [("n1", "a"), ("n2", "b"), ("n3", "c")]);
    for (told, agent) in outcomes.members.iter().zip(&mut agents) {
        assert_eq!((told.member, told.outcome), (agent.member, Outcome::Taken));
        assert_eq!(all_texts(&mut agent.inbox), ["1"]);
    }
    cluster.leave().await;
}

#[tokio::test]
async fn a_message_without_members_is_refused_unless_it_requires_none() {
    let node = Node::start(Config::default(), None).await.unwrap();
    let (session, _inbox) = node.session(SessionOptions::default()).unwrap();
    let refused = session.broadcast_assured(message(1), ACKNOWLEDGED);
    assert_matches!(refused, Err(BroadcastError::TooFewMembers { min: 1, .. }));
    let assured = session
        .broadcast_assured(message(1).requiring_members(0), ACKNOWLEDGED)
        .unwrap();
    let outcomes = outcomes(assured).await;
    assert!(outcomes.is_complete() && outcomes.members.is_empty());
}

#[tokio::test]
async fn local_and_remote_agents_acknowledge_a_message() {
    let cluster = cluster(2).await;
    let mut agents: Vec<_> = cluster.nodes().iter().map(agent).collect();
    shows(&cluster.nodes()[0], 2).await;
    let assured = agents[0]
        .session
        .broadcast_assured(message(1), ACKNOWLEDGED);
    let acknowledging = async {
        for agent in &mut agents {
            let delivery = next(&mut agent.inbox).await;
            let acknowledger = delivery.acknowledger().unwrap();
            acknowledger.acknowledge();
            acknowledger.acknowledge();
        }
    };
    let (outcomes, ()) = tokio::join!(outcomes(assured.unwrap()), acknowledging);
    assert!(outcomes.is_complete());
    assert_eq!(outcomes.count(Outcome::Acknowledged), 2);

    // A message whose publisher does not wait has nothing to acknowledge.
    agents[0].session.broadcast(message(2)).unwrap();
    for agent in &mut agents {
        assert!(next(&mut agent.inbox).await.acknowledger().is_none());
    }
    cluster.leave().await;
}

#[tokio::test]
async fn a_publisher_waits_for_silent_members_until_its_timeout() {
    let _clock = SteadyClock::start();
    let cluster = cluster(2).await;
    let (mut silent, mut there) = (agent(&cluster.nodes()[0]), agent(&cluster.nodes()[1]));
    shows(&cluster.nodes()[0], 2).await;
    let options = AssuredOptions {
        timeout: Time::of_ms::<1_500>(),
        ..ACKNOWLEDGED
    };
    let start = Instant::now();
    let assured = silent.session.broadcast_assured(message(1), options);
    next(&mut silent.inbox).await;
    let acknowledger = next(&mut there.inbox).await.acknowledger().unwrap();
    acknowledger.acknowledge();
    let outcomes = outcomes(assured.unwrap()).await;
    assert!(start.elapsed() >= options.timeout.get() && !outcomes.is_complete());
    let told: Vec<_> = outcomes.members.iter().map(|told| told.outcome).collect();
    assert_eq!(told, [Outcome::Taken, Outcome::Acknowledged]);
    cluster.leave().await;
}

#[tokio::test]
async fn a_member_that_left_or_died_before_the_message_came_is_reported_as_such() {
    let cluster = cluster(2).await;
    let [here, there] = cluster.nodes() else {
        panic!("two")
    };
    let (publisher, _inbox) = here.session(SessionOptions::default()).unwrap();
    for dies in [false, true] {
        let mut agent = agent(there);
        shows(here, 1).await;
        let expected = match dies {
            false => {
                agent.session.unsubscribe(agent.member).unwrap();
                Outcome::Left
            }
            true => {
                drop(agent.session);
                Outcome::Died
            }
        };
        // The test has not awaited anything since, so this node still shows the member.
        let assured = publisher.broadcast_assured(message(1), LONG).unwrap();
        assert_eq!(outcome(assured).await, expected);
        if !dies {
            assert!(all_texts(&mut agent.inbox).is_empty());
        }
        shows(here, 0).await;
    }
    cluster.leave().await;
}

#[tokio::test]
async fn an_agent_that_dies_before_it_acknowledges_is_reported_as_died() {
    let cluster = cluster(2).await;
    for node in cluster.nodes() {
        let mut agent = agent(node);
        let here = &cluster.nodes()[0];
        shows(here, 1).await;
        let (publisher, _inbox) = here.session(SessionOptions::default()).unwrap();
        let assured = publisher
            .broadcast_assured(message(1), ACKNOWLEDGED)
            .unwrap();
        let delivery = next(&mut agent.inbox).await;
        drop(agent);
        let acknowledger = delivery.acknowledger().unwrap();
        assert_eq!(outcome(assured).await, Outcome::Died);
        acknowledger.acknowledge();
        shows(here, 0).await;
    }
    cluster.leave().await;
}

#[tokio::test]
async fn the_publisher_learns_that_a_full_mailbox_refused_its_message() {
    let cluster = cluster(2).await;
    let here = &cluster.nodes()[0];
    let (publisher, _inbox) = here.session(SessionOptions::default()).unwrap();
    for node in cluster.nodes() {
        for overflow in [Overflow::DropNewest, Overflow::Disconnect] {
            let mailbox = MailboxConfig {
                messages_max: Count::of::<1>(),
                overflow,
                ..MailboxConfig::default()
            };
            let options = SessionOptions {
                mailbox,
                ..SessionOptions::default()
            };
            let mut agent = agent_with(node, options);
            shows(here, 1).await;
            for (text, expected) in [(1, Outcome::Taken), (2, Outcome::Refused)] {
                let assured = publisher.broadcast_assured(message(text), LONG).unwrap();
                assert_eq!(outcome(assured).await, expected);
            }
            if overflow == Overflow::DropNewest {
                assert_eq!(all_texts(&mut agent.inbox), ["1", "missed 1"]);
            }
            drop(agent);
            shows(here, 0).await;
        }
    }
    cluster.leave().await;
}

#[tokio::test]
async fn members_of_a_dead_node_are_lost_or_time_out_before_that_is_known() {
    let _clock = SteadyClock::start();
    let cluster = cluster(3).await;
    let [here, dies, leaves] = cluster.nodes() else {
        panic!("three")
    };
    let (publisher, _inbox) = here.session(SessionOptions::default()).unwrap();
    let _members = (agent(dies), agent(leaves));
    shows(here, 2).await;
    dies.token().cancel();
    leaves.token().cancel();
    let (short, long) = (
        publisher.broadcast_assured(message(1), SHORT).unwrap(),
        publisher.broadcast_assured(message(2), LONG).unwrap(),
    );
    let (short, long) = (outcomes(short).await, outcomes(long).await);
    assert_eq!(short.count(Outcome::TimedOut), 2);
    assert_eq!(long.count(Outcome::NodeLost), 2);
    here.leave().await;
}

#[tokio::test]
async fn a_member_on_a_node_that_left_is_lost() {
    let cluster = cluster(2).await;
    let [here, there] = cluster.nodes() else {
        panic!("two")
    };
    let (publisher, _inbox) = here.session(SessionOptions::default()).unwrap();
    let mut agent = agent(there);
    shows(here, 1).await;
    let assured = publisher
        .broadcast_assured(message(1), ACKNOWLEDGED)
        .unwrap();
    next(&mut agent.inbox).await;
    there.leave().await;
    assert_eq!(outcome(assured).await, Outcome::NodeLost);
    here.leave().await;
}

#[tokio::test]
async fn messages_over_breaking_links_are_taken_once_and_in_order() {
    // In real time: the nodes have to find each other before this certificate expires.
    let life = Duration::from_secs(8);
    let validity = |life| Validity::starting(SystemNet.unix_time(), life).unwrap();
    let hour = validity(Duration::from_secs(3600));
    let authority = Authority::create(&"test".parse().unwrap(), hour).unwrap();
    let identity = |name: &str, validity| {
        let issued = authority.issue(&name.parse().unwrap(), validity).unwrap();
        let ca = authority.certificate_pem();
        Identity::from_pem(ca, &issued.certificate_pem, &issued.key_pem).unwrap()
    };
    let config = |seeds| Config {
        listen: ([127, 0, 0, 1], 0).into(),
        seeds,
        ..Config::default()
    };
    let here = Node::start(config(Vec::new()), Some(identity("a", hour)))
        .await
        .unwrap();
    let seed = Seed::from(here.addr().unwrap());
    let brief = identity("b", validity(life));
    let there = Node::start(config(vec![seed]), Some(brief)).await.unwrap();
    let mut agent = agent(&there);
    shows(&here, 1).await;
    let (publisher, _inbox) = here.session(SessionOptions::default()).unwrap();
    // When the old certificate expires, the peer closes the link and a new one replaces it.
    there.renew(&identity("b", hour)).unwrap();
    let links = || here.stats().transport.unwrap().links_opened;
    let (first, mut sent, mut open) = (links(), 0, Vec::new());
    let published = async {
        while links() == first || sent % 20 != 0 {
            let payload = format!("{sent} {}", ".".repeat(200_000));
            open.push(publisher.broadcast_assured(message(payload), LONG).unwrap());
            publisher.broadcast(message("between")).unwrap();
            sent += 1;
            sleep(Duration::from_millis(10)).await;
            // Keep some messages under way all the time, but no more than there is room for.
            while open.len() > 20 {
                assert_eq!(outcome(open.remove(0)).await, Outcome::Taken);
            }
        }
        for assured in open.drain(..) {
            assert_eq!(outcome(assured).await, Outcome::Taken);
        }
        let end = publisher.broadcast_assured(message("end"), LONG).unwrap();
        assert_eq!(outcome(end).await, Outcome::Taken);
    };
    let received = async {
        let mut numbers: Vec<usize> = Vec::new();
        loop {
            let text = text(&next(&mut agent.inbox).await);
            match text.split(' ').next().unwrap() {
                "end" => return numbers,
                "between" => {}
                number => numbers.push(number.parse().unwrap()),
            }
        }
    };
    let ((), received) = tokio::join!(published, received);
    assert_eq!(received, (0..sent).collect::<Vec<_>>());
    there.leave().await;
    here.leave().await;
}

#[tokio::test]
async fn the_open_assured_messages_of_a_session_are_limited() {
    let node = Node::start(Config::default(), None).await.unwrap();
    let agent = agent(&node);
    let publish = || agent.session.broadcast_assured(message(1), ACKNOWLEDGED);
    let mut open: Vec<_> = (0..256).map(|_| publish().unwrap()).collect();
    let refused = publish().unwrap_err();
    assert_eq!(refused, BroadcastError::TooManyAssured { max: 256 });
    // Other sessions have room of their own, and a dropped future frees its place.
    let (other, _inbox) = node.session(SessionOptions::default()).unwrap();
    drop(other.broadcast_assured(message(2), ACKNOWLEDGED).unwrap());
    drop(open.pop());
    let _last = publish().unwrap();
}

#[tokio::test]
async fn an_assured_message_for_too_many_queue_groups_of_one_node_is_refused() {
    let cluster = cluster(2).await;
    let [here, there] = cluster.nodes() else {
        panic!("two")
    };
    let pattern = Pattern::parse("t").unwrap();
    let join = |session: &Session, number: usize| {
        let options = SubscribeOptions {
            queue: Some(format!("q{number}").parse().unwrap()),
            ..SubscribeOptions::default()
        };
        session.subscribe_with(&pattern, options).unwrap();
    };
    let (publisher, _inbox) = here.session(SessionOptions::default()).unwrap();
    let (members, _unread) = there.session(SessionOptions::default()).unwrap();
    // Members on the publisher's node take no place in a frame.
    (300..600).for_each(|number| join(&publisher, number));
    (0..256).for_each(|number| join(&members, number));
    shows(here, 556).await;
    let told = outcomes(publisher.broadcast_assured(message(1), LONG).unwrap()).await;
    assert_eq!(told.count(Outcome::Taken), 556);
    join(&members, 256);
    shows(here, 557).await;
    let refused = publisher.broadcast_assured(message(2), LONG).unwrap_err();
    let (groups, max) = (257, 256);
    assert_eq!(refused, BroadcastError::TooManyGroups { groups, max });
    cluster.leave().await;
}

#[tokio::test]
async fn a_message_to_a_member_reaches_only_it_and_in_order_on_any_node() {
    let cluster = cluster(2).await;
    let here = &cluster.nodes()[0];
    let (publisher, _inbox) = here.session(SessionOptions::default()).unwrap();
    for node in cluster.nodes() {
        let (mut one, mut other) = (agent(node), agent(node));
        // A second membership of the same agent is a member of its own.
        let second = one.session.subscribe(&"*".parse().unwrap()).unwrap();
        shows(here, 3).await;
        publisher.broadcast(message("all")).unwrap();
        let receipt = publisher
            .broadcast_with(message("one"), for_audience(Audience::Member(one.member)))
            .unwrap();
        assert_eq!(receipt.local + receipt.nodes, 1);
        publisher
            .broadcast_with(message("second"), for_audience(Audience::Member(second)))
            .unwrap();
        publisher.broadcast(message("all")).unwrap();
        let mut texts = Vec::new();
        while texts.iter().filter(|text| *text == "all").count() < 4 {
            let delivery = next(&mut one.inbox).await;
            if text(&delivery) == "second" {
                assert_matches!(delivery, Delivery::Message { member, .. } if member == second);
            }
            texts.push(text(&delivery));
        }
        assert_eq!(texts, ["all", "all", "one", "second", "all", "all"]);
        for expected in ["all", "all"] {
            assert_eq!(text(&next(&mut other.inbox).await), expected);
        }
        assert!(all_texts(&mut other.inbox).is_empty());
        drop((one, other));
        shows(here, 0).await;
    }
    cluster.leave().await;
}

#[tokio::test]
async fn sending_to_an_unknown_or_departed_member_is_an_error() {
    let cluster = cluster(2).await;
    let [here, there] = cluster.nodes() else {
        panic!("two")
    };
    let (publisher, _inbox) = here.session(SessionOptions::default()).unwrap();
    let agent = agent(there);
    shows(here, 1).await;
    let elsewhere = Message::new("other".parse().unwrap(), "x");
    for (member, message) in [
        (MemberId::from_bytes([1; 16]), message(1)),
        (agent.member, elsewhere),
    ] {
        let refused = publisher
            .broadcast_with(message, for_audience(Audience::Member(member)))
            .unwrap_err();
        assert_matches!(refused, BroadcastError::UnknownMember { .. });
    }
    let member = agent.member;
    agent.session.unsubscribe(member).unwrap();
    shows(here, 0).await;
    let gone = publisher
        .broadcast_with(message(1), for_audience(Audience::Member(member)))
        .unwrap_err();
    let told = gone.to_string();
    assert!(
        told.contains(&member.to_string()) && told.contains("has left"),
        "{told}"
    );
    cluster.leave().await;
}
