//! Expiry, renewal, and changes of the rules while users are connected.

use std::time::Duration;

use super::*;
use crate::clock::SteadyClock;

#[tokio::test]
async fn connection_ends_with_its_token_unless_it_is_renewed() {
    let server = Server::start().await;
    let mut expiring = server.connect(&token_of("alice")).await;
    let mut renewing = server.connect(&token_of("alice")).await;
    let later = now() + 6_000;
    let of_bob = token_with(json!({ "sub": "bob", "exp": later }));
    assert_eq!(
        request(&mut expiring, "token", &of_bob).await["code"],
        "denied"
    );
    let narrower = token_with(json!({ "exp": later, "publish": [] }));
    let answer = request(&mut renewing, "token", &narrower).await;
    assert!(answer["expires_in_ms"].as_u64().unwrap() > 600_000);
    assert!(!may(&mut renewing, "PUB ask.alice").await);
    assert!(may(&mut expiring, "PUB ask.alice").await);

    skip_eleven_minutes().await;
    assert!(
        expiring
            .rest()
            .await
            .ends_with("-ERR 'User Authentication Expired'\r\n")
    );
    assert_eq!(
        request(&mut renewing, "token", "").await["identity"],
        "user:alice"
    );
}

#[tokio::test]
async fn changes_of_roles_and_keys_reach_connected_users() {
    let server = Server::start().await;
    let mut stale = server.connect(&token_of("alice")).await;
    let mut rotating = server.connect(&token_of("alice")).await;
    stale.tell("SUB lobby 1\r\n").await;
    let secret = SECRET.to_uppercase();
    let new_key = json!({ "name": "new", "roles": ["chat"], "secret": secret });
    server.configure(|settings| {
        settings["roles"]["chat"]["subscribe"] = json!([]);
        settings["token_keys"] = json!([settings["token_keys"][0], new_key]);
    });
    assert!(stale.line().await.contains("Subscription to \"lobby\""));

    let key = EncodingKey::from_secret(secret.as_bytes()).unwrap();
    let token = jsonwebtoken::encode(&Header::default(), &claims(json!({})), &key).unwrap();
    request(&mut rotating, "token", &token).await;
    server.configure(|settings| settings["token_keys"] = json!([new_key]));
    assert!(
        stale
            .rest()
            .await
            .contains("key of the token has been removed")
    );
    assert_eq!(request(&mut rotating, "token", "").await["role"], "chat");

    server.configure(|settings| {
        settings["token_keys"] = json!([new_key]);
        settings["roles"]["chat"]["scope"] = "other".into();
    });
    assert!(rotating.rest().await.contains("another scope"));
}

/// Lets this much time pass on the node's clock, with every timer on the way.
async fn let_pass(seconds: u64) {
    for _ in 0..seconds * 10 {
        tokio::time::advance(Duration::from_millis(99)).await;
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

async fn server_with_default_pings() -> (Server, SteadyClock) {
    let node = Node::start(tidings::Config::default(), None).await.unwrap();
    let server = Server::pinging(node, Config::default().gateway.ping_interval).await;
    (server, SteadyClock::start())
}

#[tokio::test]
async fn user_whom_the_node_slows_down_does_not_count_as_silent() {
    let (server, _clock) = server_with_default_pings().await;
    let mut tabs = Vec::new();
    for _ in 0..30 {
        tabs.push(server.connect(&token_of("alice")).await);
    }
    // The node reads each of these at once, and needs more than a minute for all of them.
    let changes = "SUB lobby 1\r\nUNSUB 1\r\n".repeat(150) + "PING\r\n";
    for tab in &mut tabs {
        tab.send(&changes).await;
    }
    let_pass(100).await;
    for tab in &mut tabs {
        let said = tab.until("PONG").await;
        assert!(said.iter().all(|line| line == "PING"), "{said:?}");
    }
}

#[tokio::test]
async fn silent_user_is_offline_within_a_minute_while_others_stay() {
    let (server, _clock) = server_with_default_pings().await;
    let online = || {
        let lobby = "lobby".parse().unwrap();
        server.0.node().members(&Default::default(), &lobby).len()
    };
    let mut silent = server.connect(&token_of("alice")).await;
    let mut answering = server.connect(&token_of("bob")).await;
    let mut backend = server.connect("backend").await;
    for client in [&mut silent, &mut answering, &mut backend] {
        client.tell("SUB lobby 1\r\n").await;
    }
    for _ in 0..2 {
        let_pass(26).await;
        let said = answering.ask("PONG\r\n").await;
        assert!(said.contains(&"PING".to_owned()), "{said:?}");
    }
    let_pass(5).await;
    assert_eq!(online(), 2);
    assert!(silent.rest().await.ends_with("-ERR 'Stale Connection'\r\n"));
}
