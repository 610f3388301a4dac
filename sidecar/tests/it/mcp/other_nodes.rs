//! Agents whose requests arrive at another node than the one with their inbox, as behind a balancer.

use super::*;

/// Two joined nodes that serve MCP.
pub(super) struct Cluster {
    pub(super) local: LocalCluster,
    servers: Vec<TestServer>,
}

impl Cluster {
    pub(super) async fn start(change: impl Fn(&mut Config)) -> Self {
        let local = LocalCluster::start(2).await.unwrap();
        local.joined(DEADLINE).await.unwrap();
        let mut servers = Vec::new();
        for node in local.nodes() {
            servers.push(TestServer::open(node.clone(), &change).await);
        }
        Self { local, servers }
    }

    pub(super) fn agents(&self, token: Option<&'static str>) -> [Agent; 2] {
        [0, 1].map(|number| self.servers[number].agent_with(token))
    }
}

#[tokio::test]
async fn agent_receives_at_every_node_what_waits_in_its_inbox() {
    let _clock = SteadyClock::start();
    let cluster = Cluster::start(|_| ()).await;
    let [home, other] = cluster.agents(None);
    let inbox = home.subscribe("news").await;
    assert!(payloads(&other.receive(&inbox, 0).await.unwrap()).is_empty());

    // More than one answer between nodes can carry, also after escaping.
    let long = "\"ä\n".repeat(100_000);
    home.publish("news", "first").await;
    other.publish("news", &long).await;
    let mut received = [
        other.whole_payload(&inbox).await,
        other.whole_payload(&inbox).await,
    ];
    received.sort_unstable();
    assert!(received == [long, "first".to_owned()]);

    let waiting = other.receive(&inbox, 30);
    let later = async {
        sleep(QUIET).await;
        home.publish("news", "later").await;
    };
    let (received, ()) = tokio::join!(waiting, later);
    assert_eq!(payloads(&received.unwrap()), ["later"]);
    assert!(payloads(&home.receive(&inbox, 0).await.unwrap()).is_empty());
    cluster.local.leave().await;
}

#[tokio::test]
async fn agent_publishes_from_its_inbox_and_ends_it_at_every_node() {
    let cluster = Cluster::start(|config| config.access = identities()).await;
    let [home, other] = cluster.agents(Some("worker"));
    let [_, boss] = cluster.agents(Some("boss"));
    let inbox = home.subscribe("work.a").await;

    // The permission to answer belongs to the inbox that has received the request.
    let question = json!({ "topic": "work.a", "payload": "?" });
    let answering = async {
        let received = other.receive(&inbox, 30).await.unwrap();
        let long = "\"x\" ".repeat(4_000);
        let answer = json!({ "topic": received["messages"][0]["reply_to"], "payload": long });
        let denied = other.tool("publish", answer.clone()).await.unwrap_err();
        assert!(denied.starts_with("Denied: "), "{denied}");
        let mut answer = answer;
        answer["inbox"] = inbox.clone().into();
        other.tool("publish", answer).await.unwrap();
        long
    };
    let (answer, long) = tokio::join!(boss.tool("request", question), answering);
    assert!(answer.unwrap()["answer"]["payload"] == long);

    // An agent does not receive what it publishes from its own inbox.
    let own = json!({ "topic": "work.a", "payload": "own", "inbox": inbox });
    other.tool("publish", own.clone()).await.unwrap();
    assert!(payloads(&other.receive(&inbox, 0).await.unwrap()).is_empty());

    // For another identity the inbox does not exist.
    let unknown = boss.receive("nonsense", 0).await.unwrap_err();
    assert_eq!(boss.receive(&inbox, 0).await.unwrap_err(), unknown);
    assert_eq!(boss.tool("publish", own).await.unwrap_err(), unknown);
    let ended = json!({ "inbox": inbox });
    assert_eq!(
        boss.tool("unsubscribe", ended.clone()).await.unwrap_err(),
        unknown
    );
    other.tool("unsubscribe", ended).await.unwrap();
    assert_eq!(home.receive(&inbox, 0).await.unwrap_err(), unknown);
    assert_eq!(other.receive(&inbox, 0).await.unwrap_err(), unknown);
    cluster.local.leave().await;
}

#[tokio::test]
async fn message_that_no_agent_has_taken_returns_to_its_inbox() {
    let _clock = SteadyClock::start();
    let cluster = Cluster::start(|_| ()).await;
    let [home, other] = cluster.agents(None);
    let inbox = home.subscribe("news").await;
    // The other node still asks for messages when its client has gone.
    let given_up = timeout(QUIET, other.receive(&inbox, 30)).await;
    assert!(given_up.is_err(), "{given_up:?}");
    for payload in ["first", "second"] {
        home.publish("news", payload).await;
    }
    let mut received = Vec::new();
    while received.len() < 2 {
        let some = home.receive(&inbox, 30).await.unwrap();
        received.extend(payloads(&some).into_iter().map(str::to_owned));
    }
    assert_eq!(received, ["first", "second"]);
    cluster.local.leave().await;
}

#[tokio::test]
async fn inbox_of_a_node_that_is_gone_is_reported_at_once() {
    let cluster = Cluster::start(|_| ()).await;
    let [home, other] = cluster.agents(None);
    let inbox = home.subscribe("news").await;
    cluster.servers[0].node().leave().await;
    let left = async {
        let gone = other.receive(&inbox, 30).await.unwrap_err();
        assert!(gone.contains("Call subscribe for a new one"), "{gone}");
    };
    timeout(DEADLINE, left).await.unwrap();
    cluster.local.leave().await;
}

#[tokio::test]
async fn long_messages_from_one_inbox_at_once_arrive_whole() {
    let _clock = SteadyClock::start();
    let cluster = Cluster::start(|_| ()).await;
    let [home, other] = cluster.agents(None);
    let (own, receiver) = (home.subscribe("own").await, home.subscribe("news").await);
    let sent = ["a", "b"].map(|letter| letter.repeat(200_000));
    let publish = |payload| {
        let message = json!({ "topic": "news", "payload": payload, "inbox": own });
        other.tool("publish", message)
    };
    for published in join_all(sent.iter().map(publish)).await {
        published.unwrap();
    }
    let mut received = [
        home.whole_payload(&receiver).await,
        home.whole_payload(&receiver).await,
    ];
    received.sort_unstable();
    assert!(received == sent);
}

#[tokio::test]
async fn cursor_reads_a_lost_result_again_at_every_node() {
    let cluster = Cluster::start(|_| ()).await;
    let [home, other] = cluster.agents(None);
    let subscribed = home.tool("subscribe", json!({ "topics": ["a"] })).await;
    let Value::Object(subscribed) = subscribed.unwrap() else {
        panic!("a result is an object");
    };
    let mut cursor = subscribed["cursor"].clone();
    for (payload, first, second) in [("1", &home, &other), ("2", &other, &home)] {
        home.publish("a", payload).await;
        let arguments = json!({ "inbox": subscribed["inbox"], "cursor": cursor });
        let lost = first.tool("receive", arguments.clone()).await.unwrap();
        assert_eq!(payloads(&lost), [payload]);
        assert_eq!(second.tool("receive", arguments).await.unwrap(), lost);
        cursor = lost["cursor"].clone();
    }
}

#[tokio::test]
async fn agent_learns_of_messages_that_were_lost_between_nodes() {
    let cluster = Cluster::start(|_| ()).await;
    let [home, other] = cluster.agents(None);
    let inbox = home.subscribe("news").await;
    let idle = home.subscribe("news").await;
    let at_publisher = other.subscribe("quiet").await;
    let open = |node: usize| {
        cluster.servers[node]
            .node()
            .session(SessionOptions::default())
    };
    let (subscriber, _bulk) = open(0).unwrap();
    subscriber.subscribe(&"bulk".parse().unwrap()).unwrap();
    subscriber.everywhere(DEADLINE).await.unwrap();

    let (publisher, _unused) = open(1).unwrap();
    let is_lost = |topic: &str| {
        let message = Message::new(topic.parse().unwrap(), vec![0; 500_000]);
        publisher.broadcast(message).unwrap().dropped > 0
    };
    let losing = async {
        sleep(QUIET).await;
        // The nodes share this thread, so the lane overflows before it can send anything.
        assert!((0..1_000).any(|_| is_lost("bulk")) && is_lost("news"));
    };
    let (told, ()) = tokio::join!(home.receive(&inbox, 240), losing);
    let told = told.unwrap();
    assert_eq!(told["interrupted"], true, "{told}");
    assert_eq!(told["missed"], 0, "the inbox was not full");
    let again = json!({ "inbox": inbox, "cursor": "0" });
    assert_eq!(other.tool("receive", again).await.unwrap(), told);
    assert_eq!(other.receive(&idle, 240).await.unwrap(), told);

    for unaffected in [&inbox, &at_publisher, &home.subscribe("news").await] {
        let received = home.receive(unaffected, 0).await.unwrap();
        assert_eq!(received["interrupted"], Value::Null);
    }
}

#[tokio::test]
async fn inbox_does_not_get_the_requests_of_its_agent_at_any_node() {
    let cluster = Cluster::start(|_| ()).await;
    let [home, other] = cluster.agents(None);
    let own = home.subscribe("team").await;
    let question = json!({ "topic": "team", "payload": "?", "inbox": own });
    for asker in [&home, &other] {
        let alone = asker.tool("request", question.clone()).await.unwrap_err();
        assert!(alone.contains("nobody"), "{alone}");
    }
    let colleague = home.subscribe("team").await;
    for asker in [&home, &other] {
        let answering = async {
            let received = home.receive(&colleague, 30).await.unwrap();
            let reply_to = received["messages"][0]["reply_to"].as_str().unwrap();
            home.publish(reply_to, "!").await;
        };
        let (answer, ()) = tokio::join!(asker.tool("request", question.clone()), answering);
        assert_eq!(answer.unwrap()["answer"]["payload"], "!");
    }
    assert!(payloads(&home.receive(&own, 0).await.unwrap()).is_empty());
}

#[tokio::test]
async fn cancellation_that_crosses_the_result_of_receive_loses_no_message_at_any_node() {
    let cluster = Cluster::start(|_| ()).await;
    let agents = cluster.agents(None);
    let inbox = agents[0].subscribe("news").await;
    for (agent, text) in agents.iter().zip(["here", "there"]) {
        agent.publish("news", text).await;
        assert_eq!(payloads(&agent.receive(&inbox, 30).await.unwrap()), [text]);
        let params = json!({ "requestId": 1 });
        let cancellation =
            json!({ "jsonrpc": "2.0", "method": "notifications/cancelled", "params": params });
        let request = agent.http.post(&agent.url).json(&cancellation);
        let request = request.header("accept", "application/json, text/event-stream");
        assert_eq!(request.send().await.unwrap().status(), 202);
        assert_eq!(payloads(&agent.receive(&inbox, 0).await.unwrap()), [text]);
        assert!(payloads(&agent.receive(&inbox, 0).await.unwrap()).is_empty());
    }
    cluster.local.leave().await;
}
