//! Topics, members and streams as resources that agents read and listen to.

use std::assert_matches;
use tidings_servers::auth::TokenKeys;

use super::*;

async fn next(listening: &mut Subscription) -> Option<String> {
    let told = timeout(DEADLINE, listening.next());
    match told.await.expect("it is told in time").unwrap()? {
        ServerNotification::ResourceUpdatedNotification(updated) => Some(updated.params.uri),
        other => panic!("{other:?}"),
    }
}

fn listening(uris: &[&str]) -> SubscriptionFilter {
    let filter = SubscriptionFilter::builder().tools_list_changed();
    let uris = uris.iter().map(|uri| (*uri).to_owned());
    filter.resource_subscriptions(uris).build()
}

#[tokio::test]
async fn mcp_listener_hears_of_changes_and_of_the_end_of_the_node() {
    let cluster = LocalCluster::start(2).await.unwrap();
    cluster.joined(DEADLINE).await.unwrap();
    let server = TestServer::open(cluster.nodes()[0].clone(), |_| ()).await;
    let (other, _other) = cluster.nodes()[1]
        .session(SessionOptions::default())
        .unwrap();
    let (agent, client) = (server.agent(), server.client(newest()).await);
    let (nodes, topics) = ("tidings://nodes", "tidings://topics");
    let (news, members) = (
        "tidings://topics/news%3Aui",
        "tidings://topics/work.%2A/members",
    );
    let mut lists = client
        .listen(listening(&[nodes, members, "tidings://nope"]))
        .await
        .unwrap();
    let accepted = lists.acknowledged();
    assert_eq!(
        accepted.tools_list_changed, None,
        "what never comes is not promised"
    );
    let mut uris = accepted.resource_subscriptions.clone().unwrap();
    uris.sort_unstable();
    assert_eq!(uris, [nodes, members]);

    // Only members of exactly this pattern cause a notification.
    other.subscribe(&"work.a".parse().unwrap()).unwrap();
    other.everywhere(DEADLINE).await.unwrap();
    let member = other.subscribe(&"work.*".parse().unwrap()).unwrap();
    assert_eq!(next(&mut lists).await.as_deref(), Some(members));
    assert_eq!(agent.read(members).await["total"], 1);
    other.unsubscribe(member).unwrap();
    assert_eq!(next(&mut lists).await.as_deref(), Some(members));
    assert_eq!(agent.read(members).await["total"], 0);

    let mut last = client.listen(listening(&[news])).await.unwrap();
    let mut all = client.listen(listening(&[topics])).await.unwrap();
    assert_eq!(
        agent.read(news).await,
        json!({ "topic": "news:ui", "seen": 0, "last": null })
    );
    until(|| {
        cluster.nodes()[1]
            .members(&"default".parse().unwrap(), &"news:ui".parse().unwrap())
            .len()
            == 1
    })
    .await;
    for text in ["old", "new"] {
        other
            .broadcast(Message::new("news:ui".parse().unwrap(), text))
            .unwrap();
    }
    assert_eq!(next(&mut last).await.as_deref(), Some(news));
    let begun = Instant::now();
    let seen = loop {
        let seen = agent.read(news).await;
        if seen["seen"] == 2 {
            break seen;
        }
        assert!(begun.elapsed() < DEADLINE, "{seen}");
    };
    assert_eq!(seen["last"]["payload"], "new");
    other.subscribe(&"more".parse().unwrap()).unwrap();
    assert_eq!(next(&mut all).await.as_deref(), Some(topics));
    let shown = agent.read(topics).await;
    assert!(
        shown["topics"]
            .as_array()
            .unwrap()
            .iter()
            .any(|own| own["topic"] == "more"),
        "{shown}"
    );

    cluster.nodes()[1].leave().await;
    while next(&mut lists).await.unwrap() != nodes {}
    let shown = agent.read(nodes).await;
    let live = shown["nodes"]
        .as_array()
        .unwrap()
        .iter()
        .filter(|own| own["live"] == true);
    assert_eq!(live.count(), 1);

    cluster.nodes()[0].leave().await;
    for subscription in [&mut lists, &mut last, &mut all] {
        while next(subscription).await.is_some() {}
        assert_matches!(subscription.end(), Some(SubscriptionEnd::Graceful(_)));
    }
}

#[tokio::test]
async fn the_last_message_is_kept_while_somebody_listens_and_then_expires() {
    let _clock = SteadyClock::start();
    let server = TestServer::start_with(|config| {
        config.http_server.mcp = McpConfig {
            inbox_expiry: "200ms".parse().unwrap(),
            ..McpConfig::default()
        };
    })
    .await;
    let client = server.client(newest()).await;
    let last = client
        .listen(listening(&["tidings://topics/news"]))
        .await
        .unwrap();
    let message = json!({ "topic": "news", "payload": "x" });
    server.agent().tool("publish", message).await.unwrap();
    sleep(Duration::from_millis(600)).await;
    let seen = server.agent().read("tidings://topics/news").await;
    assert_eq!(seen["last"]["payload"], "x", "somebody listens");
    drop(last);
    client.cancel().await.unwrap();
    until(|| server.node().topics().is_empty()).await;
}

fn stream(of: &StreamWriter) -> String {
    format!("tidings://streams/{}", of.id())
}

#[tokio::test]
async fn stream_is_read_in_pages_from_any_node_and_offset() {
    let limits = Limits {
        stream_bytes_max: Count::of::<{ 128 << 10 }>(),
        ..Limits::default()
    };
    let config = NodeConfig {
        limits,
        ..NodeConfig::default()
    };
    let cluster = LocalCluster::start_with(vec![config; 2]).await.unwrap();
    cluster.joined(DEADLINE).await.unwrap();
    let server = TestServer::open(cluster.nodes()[0].clone(), |_| ()).await;
    let agent = server.agent();
    for node in cluster.nodes() {
        let (session, _inbox) = node.session(SessionOptions::default()).unwrap();
        let begin = || session.stream(StreamOptions::default()).unwrap();
        let mut text = begin();
        let uri = stream(&text);
        let about = |from, next, state| json!({ "from": from, "next": next, "state": state });
        assert_eq!(agent.page(&uri).await, (String::new(), about(0, 0, "open")));
        text.push("it is ").unwrap();
        // A character that is split over two chunks is shown once it is complete.
        text.push(&b"s\xc3"[..]).unwrap();
        assert_eq!(
            agent.page(&uri).await,
            ("it is ".to_owned(), about(0, 1, "open"))
        );
        text.push(&b"\xbcnny"[..]).unwrap();
        assert_eq!(
            agent.page(&uri).await,
            ("it is sünny".to_owned(), about(0, 3, "open"))
        );
        text.fail("no model");
        let (rest, how) = agent.page(&format!("{uri}?from=1")).await;
        let failed = json!({ "from": 1, "next": 3, "state": "failed", "reason": "no model" });
        assert_eq!((&*rest, how), ("sünny", failed));

        let mut binary = begin();
        let uri = stream(&binary);
        binary.push(&b"\xff\0"[..]).unwrap();
        let shown = ("base64 /wA=".to_owned(), about(0, 1, "open"));
        assert_eq!(agent.page(&uri).await, shown);
        let mut cut = begin();
        let cut_uri = stream(&cut);
        cut.push(&b"\xc3"[..]).unwrap();
        drop((cut, binary));
        let shown = ("base64 /wA=".to_owned(), about(0, 1, "aborted"));
        assert_eq!(agent.page(&uri).await, shown);
        let shown = ("base64 ww==".to_owned(), about(0, 1, "aborted"));
        assert_eq!(agent.page(&cut_uri).await, shown, "its rest never came");

        let mut long = begin();
        let uri = stream(&long);
        for number in 0..200 {
            long.push(format!("{number:01000}")).unwrap();
        }
        long.finish();
        // The limit has room for this many chunks, because each takes 6 bytes besides its content.
        let first = 200 - (128 << 10) / 1_006;
        let (page, how) = agent.page(&uri).await;
        assert_eq!(how, about(first, first + 66, "more"));
        assert_eq!(page.len(), 66_000, "64 KiB, and what they end in");
        let (rest, how) = agent.page(&format!("{uri}?from={}", first + 66)).await;
        assert_eq!(how, about(first + 66, 200, "complete"));
        let all: String = (first..200).map(|n| format!("{n:01000}")).collect();
        assert!(page + &rest == all);

        let unknown = [
            format!("{uri}99"),
            format!("{uri}?from=x"),
            "tidings://streams/nowhere".to_owned(),
        ];
        for unknown in unknown {
            let answer = agent.answer(&unknown).await;
            assert_eq!(answer["error"]["code"], -32602, "{answer}");
            assert_eq!(answer["error"]["data"]["uri"], unknown, "{answer}");
        }
    }
    cluster.leave().await;
}

#[tokio::test]
async fn mcp_listener_hears_when_a_stream_grows_and_ends() {
    let _clock = SteadyClock::start();
    let cluster = LocalCluster::start(2).await.unwrap();
    cluster.joined(DEADLINE).await.unwrap();
    let server = TestServer::open(cluster.nodes()[0].clone(), |_| ()).await;
    let (agent, client) = (server.agent(), server.client(newest()).await);
    let session = |n: usize| {
        let opened = cluster.nodes()[n].session(SessionOptions::default());
        opened.unwrap().0
    };
    let sessions = [session(0), session(1)];
    let begin = |n: usize| sessions[n].stream(StreamOptions::default()).unwrap();
    let mut writers = [begin(0), begin(1)];
    let uris = [0, 1].map(|n| stream(&writers[n]));
    let gone = format!("{}99", uris[1]);
    let open = server.node().stats().sessions;

    let all = [&*uris[0], &*uris[1], &*gone];
    let mut told = client.listen(listening(&all)).await.unwrap();
    let accepted = told.acknowledged().resource_subscriptions.clone();
    assert_eq!(accepted.unwrap().len(), 3);
    assert_eq!(next(&mut told).await, Some(gone), "it cannot be read");
    for round in 1..=3 {
        for (writer, uri) in writers.iter_mut().zip(&uris) {
            writer.push("more ").unwrap();
            assert_eq!(next(&mut told).await.as_ref(), Some(uri));
            assert_eq!(agent.page(uri).await.1["next"], round);
        }
    }
    // Many changes in a short time cause only a few notifications.
    // The last one comes when everything can be read.
    let begun = Instant::now();
    let write = async {
        for _ in 0..300 {
            for writer in &mut writers {
                writer.push("more ").unwrap();
            }
            sleep(Duration::from_millis(1)).await;
        }
    };
    let count = async {
        let mut times = 0;
        while timeout(QUIET, next(&mut told)).await.is_ok() {
            times += 1;
        }
        times
    };
    let ((), times) = tokio::join!(write, count);
    let most = 4 + 2 * begun.elapsed().as_millis() / 20;
    assert!((2..=most).contains(&times), "{times} times of {most}");
    for uri in &uris {
        assert_eq!(agent.page(uri).await.1["next"], 303);
    }
    let [first, second] = writers;
    first.finish();
    second.fail("no model");
    let mut ended = [next(&mut told).await, next(&mut told).await];
    ended.sort();
    assert_eq!(ended, uris.clone().map(Some));
    assert_eq!(agent.page(&uris[0]).await.1["state"], "complete");
    assert_eq!(agent.page(&uris[1]).await.1["reason"], "no model");
    let more = timeout(QUIET, next(&mut told)).await;
    assert!(more.is_err(), "after the end there is nothing to tell");

    // A late listener gets one notification for everything that is there.
    let late = format!("{}?from=300", uris[1]);
    let mut comes_late = client.listen(listening(&[&late])).await.unwrap();
    assert_eq!(next(&mut comes_late).await, Some(late));
    assert!(timeout(QUIET, next(&mut comes_late)).await.is_err());

    // The node follows a stream only while somebody listens.
    assert_eq!(server.node().stats().sessions, open + 2);
    drop((told, comes_late));
    client.cancel().await.unwrap();
    until(|| server.node().stats().sessions == open).await;
    cluster.leave().await;
}

#[tokio::test]
async fn reading_a_stream_requires_permission_to_subscribe_to_its_topic() {
    let server = TestServer::start_with(|config| {
        config.access = identities();
        config.http_server.mcp.resources_per_listener_max = Count::of::<1>();
    })
    .await;
    let write = |scope: &str| {
        let options = SessionOptions {
            scope: scope.parse().unwrap(),
            ..SessionOptions::default()
        };
        let (session, _) = server.node().session(options).unwrap();
        let mut writer = session.stream(StreamOptions::default()).unwrap();
        writer.push("secret").unwrap();
        (session, writer)
    };
    let ((_shop, in_shop), (_other, elsewhere)) = (write("shop"), write("default"));
    let [boss, worker] = ["boss", "worker"].map(|own| server.agent_with(Some(own)));
    let (uri, other) = (stream(&in_shop), stream(&elsewhere));
    assert_eq!(boss.page(&uri).await.0, "secret");
    assert_eq!(boss.answer(&other).await["error"]["code"], -32602);
    let denied = worker.answer(&uri).await;
    assert_eq!(denied["error"]["code"], -32600, "{denied}");

    let filter = |uris: &[&str]| json!({ "notifications": { "resourceSubscriptions": uris } });
    for (agent, uris, accepted) in [
        (&worker, &[&*uri][..], json!(null)),
        (&boss, &[&uri, "tidings://topics"], json!([uri])),
    ] {
        let request = agent.request("subscriptions/listen", "", filter(uris));
        let mut answer = request.send().await.unwrap();
        let mut text = String::new();
        while !text.contains("acknowledged") {
            let part = timeout(DEADLINE, answer.chunk()).await.unwrap().unwrap();
            text += str::from_utf8(&part.expect("it is acknowledged")).unwrap();
        }
        let line = text.lines().find(|line| line.contains("acknowledged"));
        let told: Value = serde_json::from_str(&line.unwrap()["data: ".len()..]).unwrap();
        let own = &told["params"]["notifications"]["resourceSubscriptions"];
        assert_eq!(*own, accepted, "{told}");
    }
}

#[tokio::test]
async fn last_message_is_refused_once_the_role_may_no_longer_subscribe() {
    let server = TestServer::start_with(|config| config.access = identities()).await;
    let agent = server.agent_with(Some("worker"));
    agent.read("tidings://topics/work.a").await;
    let mut config = identities();
    config.roles.get_mut("worker").unwrap().subscribe = None;
    server
        .sidecar
        .identities()
        .replace(&config, TokenKeys::default())
        .unwrap();
    let answer = agent.answer("tidings://topics/work.a").await.to_string();
    assert!(answer.contains("may not subscribe"), "{answer}");
}

#[tokio::test]
async fn named_stream_is_read_by_its_name_or_its_escaped_id() {
    let server = TestServer::start_with(|_| ()).await;
    let (session, _inbox) = server.node().session(SessionOptions::default()).unwrap();
    let opening = session.stream_named(&"chat.ü".parse().unwrap(), Default::default());
    let mut writer = opening.await.unwrap();
    // The first page reaches its size within a character.
    let text = "€".repeat(23_000);
    for chunk in text.as_bytes().chunks(1_024) {
        writer.push(chunk.to_vec()).unwrap();
    }
    let agent = server.agent();
    let answer = agent.answer("tidings://named-streams/chat.%C3%BC").await;
    let contents = &answer["result"]["contents"];
    let (rest, _) = agent.page(contents[1]["uri"].as_str().unwrap()).await;
    assert!(contents[0]["text"].as_str().unwrap().to_owned() + &rest == text);
}
