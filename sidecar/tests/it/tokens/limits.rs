//! One user cannot use up what all users share.

use std::assert_matches;

use tidings::Message;
use tidings::access::{Access, Permissions, User};
use tidings::assured::{AssuredOptions, WaitFor};
use tidings::config::{Count, Time};
use tidings::errors::BroadcastError;
use tokio::time::timeout;

use super::*;

#[tokio::test]
async fn users_store_only_the_jobs_that_their_key_allows_and_keep_them_apart() {
    let server = Server::start().await;
    let post = async |user: &str, path: &str| {
        let request = server
            .http(&format!("POST /v1/{path}"))
            .bearer_auth(token_of(user));
        request.send().await.unwrap()
    };
    assert_eq!(post("alice", "topics/ask.alice/jobs").await.status(), 403);
    server.configure(|settings| {
        settings["token_keys"][0]["submit_jobs"] = true.into();
        settings["roles"]["chat"]["publish"] = "lobby".into();
    });
    for query in ["after=1h", "every=1h&name=a"] {
        let response = post("alice", &format!("topics/lobby/jobs/schedule?{query}")).await;
        assert_eq!(response.status(), 403, "{query}");
    }
    let kept = server
        .http("POST /v1/topics/lobby")
        .header("tidings-keep", "true");
    assert_eq!(
        kept.bearer_auth(token_of("alice"))
            .send()
            .await
            .unwrap()
            .status(),
        403
    );

    let (backend, _inbox) = server.session();
    let mut worker = backend.work(&"lobby".parse().unwrap(), 2).unwrap();
    let mut running = Vec::new();
    for user in ["alice", "bob"] {
        let receipt: Value = post(user, "topics/lobby/jobs/serial?serial=same")
            .await
            .json()
            .await
            .unwrap();
        running.push(timeout(crate::DEADLINE, worker.next()).await.unwrap());
        let cancel = format!("jobs/{}/cancel", receipt["id"].as_str().unwrap());
        assert_eq!(post("eve", &cancel).await.status(), 404);
    }
}

#[tokio::test]
async fn user_gets_a_small_share_of_readers_and_memberships_and_slows_no_publisher() {
    let server = Server::start().await;
    let user = User::new("eve").unwrap();
    let open = || {
        let access = Access::of_user(&user, Permissions::default());
        let mut options = SessionOptions {
            access,
            ..SessionOptions::default()
        };
        options.mailbox.messages_max = Count::of::<8>();
        options.mailbox.overflow = tidings::config::Overflow::Disconnect;
        server.0.node().session(options).unwrap()
    };
    let (first, _unread) = open();
    let (second, _inbox) = open();
    let (backend, _replies) = server.session();
    let stream = backend.stream(Default::default()).unwrap();
    let follows: Vec<_> = (0..256)
        .map(|_| first.follow(stream.id(), 0).unwrap())
        .collect();
    assert_eq!(second.follow(stream.id(), 0).unwrap_err().code(), "busy");
    drop(follows);
    second.follow(stream.id(), 0).unwrap();

    let topic = |number: u32| format!("{number:0200}").parse().unwrap();
    assert!((0..400).any(|number| second.subscribe(&topic(number)).is_err()));

    first.subscribe(&"lobby".parse().unwrap()).unwrap();
    for _ in 0..8 {
        let receipt = backend.broadcast(Message::new("lobby".parse().unwrap(), "x"));
        assert!(!receipt.unwrap().must_wait());
    }
}

#[tokio::test]
async fn user_gets_a_small_share_of_long_http_requests() {
    let server = Server::start().await;
    let watch = |user| {
        server
            .http("GET /v1/watch?topic=lobby")
            .bearer_auth(token_of(user))
            .send()
    };
    let _open = futures::future::join_all((0..32).map(|_| watch("eve"))).await;
    assert_eq!(watch("eve").await.unwrap().status(), 503);
    assert_eq!(watch("alice").await.unwrap().status(), 200);
}

#[tokio::test]
async fn users_do_not_take_the_shared_http_sessions() {
    let server = Server::start().await;
    let (silent, mut inbox) = server.session();
    silent.subscribe(&"ask.*".parse().unwrap()).unwrap();
    let asking = (0..20).map(|user| {
        let route = format!("POST /v1/topics/ask.{user}?assured=60s");
        server
            .http(&route)
            .header("tidings-wait-for", "acknowledged")
            .bearer_auth(token_of(&user.to_string()))
            .send()
    });
    let publishing = async {
        for _ in 0..20 {
            inbox.recv().await.unwrap();
        }
        server
            .http("POST /v1/topics/lobby")
            .bearer_auth("backend")
            .send()
            .await
            .unwrap()
    };
    tokio::select! {
        (answer, ..) = futures::future::select_all(asking) => panic!("{answer:?}"),
        answer = publishing => assert_eq!(answer.status(), 200),
    }
}

#[tokio::test]
async fn user_gets_a_small_share_of_assured_messages() {
    let server = Server::start().await;
    let (silent, _unread) = server.session();
    silent.subscribe(&"lobby".parse().unwrap()).unwrap();
    let [(eve, _), (alice, _)] = &["eve", "alice"].map(|name| {
        let access = Access::of_user(&User::new(name).unwrap(), Permissions::default());
        let options = SessionOptions {
            access,
            ..SessionOptions::default()
        };
        server.0.node().session(options).unwrap()
    });
    let send = |session: &Session| {
        let options = AssuredOptions {
            wait_for: WaitFor::Acknowledged,
            timeout: Time::of_ms::<600_000>(),
        };
        session.broadcast_assured(Message::new("lobby".parse().unwrap(), "x"), options)
    };
    let open: Vec<_> = (0..256).map(|_| send(eve).unwrap()).collect();
    assert_matches!(send(eve), Err(BroadcastError::TooManyAssured { max: 256 }));
    assert!(send(alice).is_ok());
    drop(open);
    assert!(send(eve).is_ok());
}

#[tokio::test]
async fn changes_of_presence_beyond_the_burst_are_delayed_and_not_refused() {
    let server = Server::start().await;
    let mut eve = server.connect(&token_of("eve")).await;
    let start = tokio::time::Instant::now();
    let changes = "PUB $TIDINGS.presence.lobby 2\r\n{}\r\n".repeat(555);
    assert_eq!(
        eve.ask(&format!("SUB lobby 1\r\n{changes}")).await.concat(),
        ""
    );
    // A slow machine cannot fail a lower bound.
    assert!(start.elapsed().as_secs() >= 1);
}
