//! The rights of users with signed tokens, and their isolation from each other.

use tidings::streams::NamedStreamOptions;
use tidings::{Delivery, LocalCluster};

use super::*;

#[tokio::test]
async fn token_narrows_its_role_and_never_widens_it() {
    let server = Server::start().await;
    let token =
        token_with(json!({ "publish": [">"], "subscribe": ["chat.*.one", "news"], "work": [">"] }));
    let mut alice = server.connect(&token).await;
    for operation in ["PUB ask.alice", "SUB chat.alice.one", "SUB $TIDINGS.gaps"] {
        assert!(may(&mut alice, operation).await, "{operation}");
    }
    for operation in [
        "PUB ask.bob",
        "SUB chat.bob.one",
        "SUB chat.alice.two",
        "SUB news",
        "SUB lobby",
        "SUB chat.alice.one workers",
        "SUB $TIDINGS.job.work.1.chat.alice.one",
    ] {
        assert!(!may(&mut alice, operation).await, "{operation}");
    }
}

#[tokio::test]
async fn users_name_stays_text_as_sender_submitter_and_member() {
    let server = Server::start().await;
    server.configure(|settings| settings["token_keys"][0]["submit_jobs"] = true.into());
    let (backend, mut inbox) = server.session();
    backend.show_senders();
    backend.subscribe(&"ask.*".parse().unwrap()).unwrap();
    for (name, encoded) in [
        ("backend", "backend"),
        ("*", "%2A"),
        ("alice.x", "alice%2Ex"),
        ("a\r\nb: c", "a%0D%0Ab%3A%20c"),
    ] {
        let identity = format!("user:{encoded}");
        let mut user = server.connect(&token_of(name)).await;
        assert!(!may(&mut user, "SUB chat.alice.x.y").await);
        assert!(may(&mut user, &format!("PUB ask.{encoded}")).await);
        let Delivery::Message { message, .. } = inbox.recv().await.unwrap() else {
            panic!("a message was missed");
        };
        assert_eq!(message.sender().unwrap().identity.as_ref(), Some(&identity));

        let receipt = request(&mut user, &format!("job.submit.ask.{encoded}"), "x").await;
        let get = format!("job.get.{}", receipt["id"].as_str().unwrap());
        assert_eq!(
            request(&mut user, &get, "").await["sender"]["identity"],
            identity
        );

        user.tell(format!("SUB chat.{encoded}.a 1\r\n")).await;
        let list = request(&mut user, &format!("members.chat.{encoded}.a"), "").await;
        assert_eq!(list["members"][0]["agent"], identity);
    }
}

#[tokio::test]
async fn user_sees_who_is_online_and_its_own_streams_but_nothing_of_others() {
    let server = Server::start().await;
    // Not even this shows a user the cluster.
    server.configure(|settings| settings["roles"]["chat"]["view"] = "everything".into());
    let (backend, _inbox) = server.session();
    let name = "chat.bob.1".parse().unwrap();
    let stream = backend
        .stream_named(&name, NamedStreamOptions::default())
        .await
        .unwrap();
    let mut bob = server.connect(&token_of("bob")).await;
    bob.tell("SUB lobby 1\r\nSUB chat.bob.1 2\r\n").await;
    assert_eq!(
        request(&mut bob, "presence.lobby", "{}").await["members"],
        1
    );
    assert_eq!(request(&mut bob, "barrier", "").await["everywhere"], true);
    assert_eq!(
        request(&mut bob, "stream.find.chat.bob.1", "").await["ended"],
        false
    );

    let token = token_of("alice");
    let mut alice = server.connect(&token).await;
    alice.tell("SUB $TIDINGS.refusals 1\r\n").await;
    let follow = format!("stream.{}", stream.id());
    for name in [
        "topics",
        "agents",
        "claims",
        "nodes",
        "members.chat.bob.1",
        "watch.>",
        "stream.find.chat.bob.1",
        "stream.stop.chat.bob.1",
        "stream.open.chat.alice.1",
        "stream.open",
        &follow,
    ] {
        assert_eq!(
            request(&mut alice, name, "").await["code"],
            "denied",
            "{name}"
        );
    }
    let snapshot = request(&mut alice, "watch.lobby", "").await;
    assert_eq!(snapshot["members"][0]["agent"], "user:bob");
    assert_eq!(snapshot["nodes"], json!([]));
    for (route, status) in [
        ("GET /v1/topics/lobby/members", 200),
        ("GET /v1/watch?topic=lobby", 200),
        ("GET /v1/watch?topic=lobby&scope=other", 403),
        ("GET /v1/watch?topic=chat.*.1", 403),
        ("GET /v1/watch?nodes=true", 403),
        ("GET /v1/watch", 403),
        ("GET /v1/topics/chat.bob.1/members", 403),
        ("GET /v1/overview", 403),
        ("GET /connz", 403),
        ("POST /v1/drain", 403),
    ] {
        let response = server.http(route).bearer_auth(&token).send().await.unwrap();
        assert_eq!(response.status(), status, "{route}");
    }
    assert_eq!(
        request(&mut bob, "stream.stop.chat.bob.1", "").await["stopped"],
        true
    );
}

#[tokio::test]
async fn users_can_neither_read_nor_forge_replies_on_any_node() {
    const OF_ALICE: &str = "_INBOX.user:alice.r";
    let cluster = LocalCluster::start(2).await.unwrap();
    cluster.joined(crate::DEADLINE).await.unwrap();
    let near = Server::on(cluster.nodes()[0].clone()).await;
    let far = Server::on(cluster.nodes()[1].clone()).await;
    let mut alice = near.connect(&token_of("alice")).await;
    let mut backend = far.connect("backend").await;
    backend.tell("SUB ask.* 1\r\n").await;
    request(&mut backend, "barrier", "60s").await;
    let token = token_of("eve");
    for server in [&near, &far] {
        // Even a role without restrictions gives no access to replies.
        server.configure(|settings| {
            settings["roles"]["chat"] = json!({ "publish": {}, "subscribe": {} })
        });
        let mut eve = server.connect(&token).await;
        for operation in [
            "SUB _INBOX.>",
            "PUB _INBOX.r",
            &format!("PUB {OF_ALICE}"),
            "PUB ask.eve chat.alice.1",
        ] {
            assert!(!may(&mut eve, operation).await, "{operation}");
        }
        for route in [
            "GET /v1/watch?topic=*.named.>".into(),
            format!("POST /v1/topics/{OF_ALICE}"),
            format!("GET /v1/topics/{OF_ALICE}/messages"),
        ] {
            let response = server
                .http(&route)
                .bearer_auth(&token)
                .send()
                .await
                .unwrap();
            assert_eq!(response.status(), 403, "{route}");
        }
        eve.tell(format!(
            "SUB {OF_ALICE} 1\r\nSUB *.*.r 2\r\nSUB *.r 3\r\nSUB end 4\r\n"
        ))
        .await;
        eve.tell(format!("PUB ask.eve {OF_ALICE} 1\r\n?\r\n")).await;
        backend
            .expect(&["MSG ask.eve 1 _INBOX.user:eve.user:alice.r 1", "?"])
            .await;

        alice.tell("PUB ask.alice _INBOX.r 1\r\n?\r\n").await;
        backend
            .expect(&[&format!("MSG ask.alice 1 {OF_ALICE} 1"), "?"])
            .await;
        backend
            .send(format!(
                "PUB {OF_ALICE} 1\r\na\r\nPUB _INBOX.r 1\r\nb\r\nPUB end 0\r\n\r\n"
            ))
            .await;
        alice.expect(&["MSG _INBOX.r r 1", "a"]).await;
        backend.expect(&["MSG _INBOX.r r 1", "b"]).await;
        eve.expect(&["MSG end 4 0"]).await;
    }
}

#[tokio::test]
async fn limit_of_sessions_counts_all_tokens_of_one_user() {
    let server = Server::start().await;
    server.configure(|settings| settings["roles"]["chat"]["sessions_max"] = 1.into());
    let _first = server.connect(&token_of("alice")).await;
    let (_, said) = server
        .try_connect(&token_with(json!({ "publish": [] })))
        .await;
    assert_eq!(said, "-ERR 'maximum connections exceeded'");
    server.connect(&token_of("bob")).await;
}

#[tokio::test]
async fn job_gives_a_user_no_other_output_than_its_own() {
    let server = Server::start().await;
    server.configure(|settings| settings["token_keys"][0]["submit_jobs"] = true.into());
    let (backend, _inbox) = server.session();
    let mut worker = backend.work(&"ask.*".parse().unwrap(), 2).unwrap();
    let mut run = async |user: &str| {
        let submit = server.http(&format!("POST /v1/topics/ask.{user}/jobs"));
        let response = submit.bearer_auth(token_of(user)).send().await.unwrap();
        let receipt: Value = response.json().await.unwrap();
        let job = worker.next().await.unwrap();
        job.write("secret").unwrap();
        job.done("").unwrap();
        let subject = format!("job.stream.{}", receipt["id"].as_str().unwrap());
        (server.connect(&token_of(user)).await, subject)
    };
    let (mut alice, of_alice) = run("alice").await;
    let (mut eve, of_eve) = run("eve").await;
    let found = request(&mut alice, &of_alice, "").await;
    let push = json!({ "push": true, "stream": found["stream"] }).to_string();
    assert_eq!(request(&mut eve, &of_alice, &push).await["code"], "unknown");
    for (client, subject, sizes) in [
        (&mut alice, of_alice, json!([6])),
        (&mut eve, of_eve, json!([])),
    ] {
        request(client, &subject, &push).await;
        assert_eq!(client.line().await, "", "the first page has no chunks");
        client.until("MSG _INBOX.r r ").await;
        let head: Value = serde_json::from_str(&client.line().await).unwrap();
        assert_eq!(head["sizes"], sizes);
    }
}
