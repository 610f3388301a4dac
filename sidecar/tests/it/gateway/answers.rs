//! Answers find their askers, whatever their inboxes and headers are.

use async_nats::{ConnectOptions, HeaderMap};

use super::*;

async fn gateways(nodes: usize) -> (LocalCluster, Vec<TestGateway>) {
    let cluster = LocalCluster::start(nodes).await.unwrap();
    cluster.joined(DEADLINE).await.unwrap();
    let mut gateways = Vec::new();
    for node in cluster.nodes() {
        gateways.push(TestGateway::of(node, GatewayConfig::default()).await);
    }
    (cluster, gateways)
}

async fn connect(gateway: &TestGateway) -> async_nats::Client {
    let options = ConnectOptions::new().request_timeout(Some(DEADLINE));
    options.connect(gateway.addr.to_string()).await.unwrap()
}

/// Subscribes, and waits until all nodes know that.
async fn subscribe(client: &async_nats::Client, subject: &str) -> async_nats::Subscriber {
    let subscriber = client.subscribe(subject.to_owned()).await.unwrap();
    client.request("$TIDINGS.barrier", "".into()).await.unwrap();
    subscriber
}

/// Publishes each message on `from` again with all its headers: on `to`, or else as its answer.
async fn relay(gateway: &TestGateway, from: &str, to: Option<&'static str>) {
    let client = connect(gateway).await;
    let senders = client.subscribe("$TIDINGS.senders").await.unwrap();
    let mut messages = subscribe(&client, from).await;
    gateway.node.spawn(async move {
        let _senders = senders;
        while let Some(message) = messages.next().await {
            let to = to.map(Into::into).or(message.reply).unwrap();
            let headers = message.headers.unwrap_or_default();
            let published = client.publish_with_headers(to, headers, message.payload);
            published.await.unwrap();
        }
    });
}

#[tokio::test]
async fn first_request_with_a_custom_inbox_is_answered_across_nodes() {
    let _clock = SteadyClock::start();
    let (cluster, gateways) = gateways(2).await;
    let node = &cluster.nodes()[0];
    let (service, mut requests) = node.session(SessionOptions::default()).unwrap();
    service.subscribe(&"echo".parse().unwrap()).unwrap();
    service.everywhere(DEADLINE).await.unwrap();
    node.spawn(async move {
        while let Ok(request) = requests.recv().await {
            service.answer(&request, "").unwrap();
        }
    });
    for number in 0..30 {
        let mut client = gateways[1].client(r#"{"verbose":false}"#).await;
        let inbox = format!("replies.{number}");
        client
            .send(format!("SUB {inbox}.* 1\r\nPUB echo {inbox}.1 0\r\n\r\n"))
            .await;
        client.expect(&[&format!("MSG {inbox}.1 1 0"), ""]).await;
    }
}

#[tokio::test]
async fn replicas_that_share_an_inbox_prefix_get_all_their_answers() {
    let _clock = SteadyClock::start();
    let (_cluster, gateways) = gateways(7).await;
    let service = connect(&gateways[0]).await;
    let requests = subscribe(&service, "work").await;
    let mut replicas = Vec::new();
    for (number, gateway) in gateways[1..].iter().enumerate() {
        let mut client = gateway.client(QUIET).await;
        let inbox = format!("_INBOX.me.{number}");
        let request = format!("SUB {inbox} 1\r\nPUB work {inbox} 0\r\n\r\n");
        client.tell(request).await;
        replicas.push((client, inbox));
    }
    let requests = requests.take(replicas.len()).collect::<Vec<_>>();
    for request in timeout(DEADLINE, requests).await.unwrap() {
        let answered = service.publish(request.reply.unwrap(), "".into());
        answered.await.unwrap();
    }
    for (mut client, inbox) in replicas {
        client.expect(&[&format!("MSG {inbox} 1 0")]).await;
    }
}

#[tokio::test]
async fn headers_that_were_delivered_do_not_steer_the_next_message() {
    let (cluster, gateways) = gateways(3).await;
    relay(&gateways[1], "echo", None).await;
    relay(&gateways[1], "in", Some("out")).await;
    let asker = connect(&gateways[0]).await;
    let members = cluster.nodes()[1].local_members(&Scope::default(), &"echo".parse().unwrap());
    let member = members[0].member.to_string();
    for (name, value) in [("Tidings-Node", "n2"), ("Tidings-Member", &member)] {
        let mut headers = HeaderMap::new();
        headers.insert(name, value);
        let answer = asker.request_with_headers("echo", headers, "hi".into());
        assert_eq!(answer.await.unwrap().payload, "hi");
    }

    // Here `Tidings-Node` names the sender.
    let receiver = connect(&gateways[2]).await;
    let mut relayed = subscribe(&receiver, "out").await;
    asker.publish("in", "on".into()).await.unwrap();
    let relayed = timeout(DEADLINE, relayed.next()).await.unwrap();
    assert_eq!(relayed.unwrap().payload, "on");
}

#[tokio::test]
async fn dry_run_is_not_delivered() {
    let gateway = start().await;
    let mut client = gateway.client(QUIET).await;
    let block = "NATS/1.0\r\nNats-Trace-Only: true\r\n\r\n";
    let dry_run = format!("HPUB a {0} {0}\r\n{block}\r\n", block.len());
    let operations = format!("SUB a 1\r\n{dry_run}PUB a 4\r\nreal\r\n");
    client.send(operations).await;
    client.expect(&["MSG a 1 4", "real"]).await;
}

#[tokio::test]
async fn jetstream_request_learns_that_there_is_none() {
    let gateway = start().await;
    let client = connect(&gateway).await;
    for subject in ["$JS.API.INFO", "$JS.hub.API.STREAM.CREATE.orders"] {
        let answer = client.request(subject, "".into()).await.unwrap();
        let answer: Value = serde_json::from_slice(&answer.payload).unwrap();
        assert_eq!(answer["error"]["err_code"], 10076);
        assert!(answer.to_string().contains("Tidings has no JetStream"));
    }
}
