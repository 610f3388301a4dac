//! Agents that catch up on topics with a history.

use std::fs;

use tidings::history::Retention;
use tidings::{LocalCluster, Message, SessionOptions};
use tidings_servers::{Config, Sidecar};

use super::*;

/// A node on which `team.>` and `agent.>` have a history, and the user who runs agents there.
struct Team {
    user: User,
    node: Node,
}

impl Team {
    fn new() -> Self {
        let team = Self {
            user: User::new(),
            node: Node::start(&[]),
        };
        team.history(&["keep", "team.>", "--last=20"]);
        team.history(&["keep", "agent.>"]);
        team
    }

    fn history(&self, arguments: &[&str]) {
        printed(&[&["history"], arguments, &["--server", &self.node.client]].concat());
    }

    fn say(&self, payloads: &[&str]) {
        for payload in payloads {
            self.node.publish(&["team.shop", payload]);
        }
    }

    async fn bob(&self) -> Host {
        let serve = ["mcp", "serve", "--name", "bob", "--http", &self.node.http];
        Host::start(self.user.tidings(&serve), newest()).await
    }

    async fn subscribed_bob(&self) -> Host {
        let bob = self.bob().await;
        bob.subscribe("team.shop").await;
        bob
    }
}

impl Host {
    async fn subscribe(&self, topic: &str) {
        self.call("subscribe", json!({ "topics": topic })).await;
    }

    /// Returns the payloads up to this one, and the hints of the results that report a loss.
    async fn receive_through(&self, last: &str) -> (Vec<String>, String) {
        let (mut payloads, mut losses) = (Vec::new(), String::new());
        while payloads.last().is_none_or(|payload| payload != last) {
            let result = self.receive().await;
            let messages = result["messages"].as_array().unwrap();
            if result["interrupted"] == true {
                losses += result["hint"].as_str().unwrap();
            } else {
                assert!(!messages.is_empty(), "{result} after {payloads:?}");
            }
            assert_eq!(result["missed"], 0);
            for message in messages {
                assert_eq!(message["time"], Value::Null);
                payloads.push(message["payload"].as_str().unwrap().to_owned());
            }
        }
        (payloads, losses)
    }

    /// Checks that exactly these messages come next, without a report of a loss.
    async fn gets(&self, expected: &[&str]) {
        let (payloads, losses) = self.receive_through(expected.last().unwrap()).await;
        assert_eq!(payloads, expected);
        assert_eq!(losses, "");
    }

    async fn crash(mut self) {
        // The server saves its places before it reads the next request.
        self.call("nodes", json!({})).await;
        self.server.kill().await.unwrap();
    }
}

#[tokio::test]
async fn agent_that_returns_under_its_name_gets_what_it_missed_once() {
    let team = Team::new();
    team.say(&["before bob"]);
    let bob = team.subscribed_bob().await;
    bob.subscribe("plain").await;
    bob.subscribe("team.old").await;
    bob.call("unsubscribe", json!({ "topics": "team.old" }))
        .await;
    bob.crash().await;

    team.say(&["1", "2"]);
    let bob = team.bob().await;
    let first = bob.call("receive", json!({ "messages_max": 1 })).await;
    assert_eq!(first["messages"][0]["payload"], "1");
    let own = json!({ "topic": "team.shop", "payload": "own" });
    bob.call("publish", own).await;
    bob.crash().await;

    team.say(&["3"]);
    // A new session does not know that it is subscribed.
    let bob = team.subscribed_bob().await;
    team.node.publish(&["plain", "unwanted"]);
    team.node.publish(&["team.old", "unwanted"]);
    team.say(&["4"]);
    bob.gets(&["2", "3", "4"]).await;
    bob.subscribe("team.shop").await;
    bob.crash().await;

    team.node.publish(&["agent.bob", "for bob"]);
    let bob = team.bob().await;
    bob.gets(&["for bob"]).await;
    team.say(&["5"]);
    bob.gets(&["5"]).await;
}

#[tokio::test]
async fn agent_gets_what_it_missed_on_subscriptions_that_are_older_than_their_history() {
    let team = Team::new();
    team.history(&["drop", "agent.>"]);
    let bob = team.bob().await;
    bob.subscribe("early").await;
    bob.subscribe("late").await;
    team.history(&["keep", "early"]);
    bob.crash().await;

    for topic in ["late", "agent.bob"] {
        team.history(&["keep", topic]);
    }
    for topic in ["early", "late", "agent.bob"] {
        team.node.publish(&[topic, topic]);
    }
    let bob = team.bob().await;
    let mut payloads = Vec::new();
    while payloads.len() < 3 {
        let result = bob.receive().await;
        let messages = result["messages"].as_array().unwrap();
        assert!(!messages.is_empty(), "{result} after {payloads:?}");
        payloads.extend(messages.iter().map(|one| one["payload"].to_string()));
    }
    payloads.sort();
    assert_eq!(payloads, [r#""agent.bob""#, r#""early""#, r#""late""#]);
}

#[tokio::test]
async fn agent_hears_of_a_restart_only_if_some_subscription_has_no_history() {
    let user = User::new();
    let bob = Host::start(user.tidings(&["mcp", "serve", "--name", "bob"]), newest()).await;
    let run = |words: &[&str]| printed(&[words, &["--server", &user.client]].concat());
    let losses_after_restart = async || {
        user.stop();
        user.start();
        run(&["pub", "agent.bob", "back"]);
        bob.receive_through("back").await.1
    };
    run(&["history", "keep", "agent.>"]);
    run(&["pub", "agent.bob", "hello"]);
    bob.gets(&["hello"]).await;
    assert_eq!(losses_after_restart().await, "");
    bob.subscribe("plain").await;
    assert!(losses_after_restart().await.contains("may have missed"));
}

#[tokio::test]
async fn agent_and_sub_agent_get_their_unread_messages_after_a_restart_of_their_node() {
    let user = User::new();
    let bob = Host::start(user.tidings(&["mcp", "serve", "--name", "bob"]), newest()).await;
    let run = |words: &[&str]| printed(&[words, &["--server", &user.client]].concat());
    run(&["history", "keep", "team"]);
    bob.subscribe("team").await;
    bob.call("subscribe", json!({ "topics": "team", "sub_agent": "ui" }))
        .await;
    run(&["pub", "team", "1"]);
    bob.gets(&["1"]).await;
    run(&["pub", "team", "2"]);
    user.stop();
    user.start();
    run(&["pub", "team", "3"]);
    assert_eq!(bob.receive_through("3").await.0, ["2", "3"]);
    let of_sub_agent = bob.call("receive", json!({ "sub_agent": "ui" })).await;
    assert_eq!(of_sub_agent["messages"][0]["payload"], "1");
}

#[tokio::test]
async fn agent_gets_its_unread_messages_after_a_move_to_another_node() {
    let cluster = LocalCluster::start(2).await.unwrap();
    cluster.joined(DEADLINE).await.unwrap();
    let config = Config {
        client: None,
        http: Some("127.0.0.1:0".parse().unwrap()),
        ..Config::default()
    };
    let open = |number: usize| Sidecar::open(cluster.nodes()[number].clone(), &config);
    let (first, second) = (open(0).await.unwrap(), open(1).await.unwrap());
    let (ann, _) = second.node().session(SessionOptions::default()).unwrap();
    let say = |text| {
        let message = Message::new("team".parse().unwrap(), text);
        let _ = ann.broadcast(message).unwrap();
    };
    let (history, team) = (ann.history(), "team".parse().unwrap());
    let keep = async || history.keep(&team, Retention::default()).await.unwrap();
    timeout(DEADLINE, async {
        while !keep().await.unconfirmed.is_empty() {}
    })
    .await
    .unwrap();
    let nodes = [&first, &second].map(|sidecar| sidecar.http_addr().unwrap().to_string());
    let user = User::new();
    let serve = user.tidings(&["mcp", "serve", "--name", "bob", "--http", &nodes.join(",")]);
    let bob = Host::start(serve, newest()).await;
    bob.subscribe("team").await;
    say("1");
    assert_eq!(bob.receive_through("1").await.0, ["1"]);
    say("2");
    bob.call("publish", json!({ "topic": "team", "payload": "own" }))
        .await;
    let claim = bob.call("claim", json!({ "topic": "task" })).await;
    first.shut_down().await;
    drop(first);
    let has_moved = || {
        let members = second.node().members(ann.scope(), &team);
        members
            .iter()
            .any(|member| member.node == *second.node().name())
    };
    let moving = async {
        while !has_moved() {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(DEADLINE, moving).await.unwrap();
    say("3");
    assert_eq!(bob.receive_through("3").await.0, ["2", "3"]);
    let again = bob.call("claim", json!({ "topic": "task" })).await;
    assert_eq!(again["fence"], claim["fence"]);
}

#[tokio::test]
async fn neither_sub_agents_nor_namesakes_move_the_place_of_an_agent() {
    let team = Team::new();
    let bob = team.subscribed_bob().await;
    bob.call(
        "subscribe",
        json!({ "topics": "team.shop", "sub_agent": "ui" }),
    )
    .await;
    let namesake = team.bob().await;
    let said = json!({ "topic": "team.shop", "payload": "1" });
    namesake.call("publish", said).await;
    team.say(&["2"]);
    namesake.gets(&["2"]).await;
    let received = bob
        .call("receive", json!({ "sub_agent": "ui", "wait_seconds": 30 }))
        .await;
    assert_eq!(received["messages"][0]["payload"], "1");
    bob.crash().await;

    let bob = team.bob().await;
    bob.gets(&["1", "2"]).await;
    bob.crash().await;
    // The namesake is now the only session, so its places count.
    team.say(&["3"]);
    namesake.gets(&["3"]).await;
    namesake.crash().await;
    team.say(&["4"]);
    team.bob().await.gets(&["4"]).await;
}

#[tokio::test]
async fn long_message_comes_again_unless_its_last_part_was_received() {
    let team = Team::new();
    let bob = team.subscribed_bob().await;
    team.say(&[&"x".repeat(50_000), "end"]);
    assert_eq!(bob.receive().await["messages"][0]["part"]["last"], false);
    bob.crash().await;
    let (parts, _) = team.bob().await.receive_through("end").await;
    assert_eq!(parts.concat().len(), 50_003);
}

#[tokio::test]
async fn returning_agent_is_told_once_of_what_it_cannot_get() {
    let team = Team::new();
    let is_told = async |expected: &str| {
        let bob = team.subscribed_bob().await;
        team.say(&["new"]);
        let (_, losses) = bob.receive_through("new").await;
        assert!(losses.contains(expected), "{losses:?}");
        bob.crash().await;
        let bob = team.subscribed_bob().await;
        team.say(&["newer"]);
        bob.gets(&["newer"]).await;
        bob.crash().await;
    };
    team.subscribed_bob().await.crash().await;
    team.say(&["lost"]);
    team.history(&["clear", "team.shop"]);
    is_told("the history no longer has them").await;
    team.history(&["drop", "team.>"]);
    is_told("cannot replay the history of team.shop").await;
    fs::write(team.user.state.path().join("tidings/agents/bob.json"), "{").unwrap();
    is_told("could not be restored").await;
}

#[tokio::test]
async fn subscriptions_with_a_history_still_get_kept_messages_requests_and_queues() {
    let team = Team::new();
    team.node.publish(&["--keep", "team.shop", "status"]);
    let bob = team.subscribed_bob().await;
    bob.gets(&["status"]).await;
    bob.call("subscribe", json!({ "topics": "team.work", "queue": "q" }))
        .await;
    team.node.publish(&["team.work", "task"]);
    bob.gets(&["task"]).await;
    let asking = bob.call(
        "request",
        json!({ "topic": "team.shop", "payload": "?", "sub_agent": "ui" }),
    );
    let answering = async {
        let reply_to = bob.receive().await["messages"][0]["reply_to"].take();
        bob.call("publish", json!({ "topic": reply_to, "payload": "!" }))
            .await
    };
    assert_eq!(tokio::join!(asking, answering).0["answer"]["payload"], "!");
}

#[tokio::test]
async fn receive_waits_although_the_history_has_sent_a_notice() {
    let team = Team::new();
    let bob = team.subscribed_bob().await;
    let saying = async {
        sleep(Duration::from_millis(500)).await;
        team.say(&["1"]);
    };
    tokio::join!(bob.gets(&["1"]), saying);
}
