//! Permissions, checked through every listener and through the library.

mod feeds;
mod manual;
mod operations;
mod overview;
mod probe;
mod senders;
mod table;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use tidings_servers::auth::TokenKeys;

use async_nats::ConnectOptions;
use data_encoding::BASE64URL_NOPAD;
use futures::StreamExt;
use serde_json::{Value, json};
use tidings::access::{Access, Permissions};
use tidings::assured::AssuredOptions;
use tidings::config::Count;
use tidings::errors::{BroadcastError, SubscribeError};
use tidings::{Inbox, MemberId, Message, Scope, Session, SessionOptions};
use tidings_servers::auth::{IdentitiesConfig, RoleConfig, hash_token};
use tidings_servers::{Config, Sidecar};
use tokio::net::TcpSocket;
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::DEADLINE;
use crate::client::Client;

const ROLES: &str = r#"
    [roles.boss]
    work = [">"]
    view = "everything"
    operate = true
    history = true
    describe = true
    [roles.worker]
    publish = { allow = ["work.>", "$TIDINGS.presence.work.>", "$TIDINGS.barrier"], deny = ["work.secret"] }
    subscribe = { allow = ["work.>", "_INBOX.>"], deny = ["work.secret"] }
    work = { allow = ["work.>"], deny = ["work.secret"] }
    view = "scope"
    describe = true
    [roles.mute]
    publish = { allow = [] }
    subscribe = { deny = [">"] }
    view = "nothing"
    describe = false
"#;

/// A node with all identities of the table, or with none.
struct TestServer {
    sidecar: Sidecar,
    key: nkeys::KeyPair,
    /// Receives all published messages.
    observer: (Session, Inbox),
    member: MemberId,
}

impl TestServer {
    async fn start(with_identities: bool) -> Self {
        let key = nkeys::KeyPair::new_user();
        let any: SocketAddr = "127.0.0.1:0".parse().unwrap();
        let config = Config {
            client: Some(any),
            http: Some(any),
            access: if with_identities {
                identities(&key)
            } else {
                IdentitiesConfig::default()
            },
            ..Config::default()
        };
        let sidecar = Sidecar::start(config, None).await.unwrap();
        let observer = sidecar.node().session(SessionOptions::default()).unwrap();
        let member = observer.0.subscribe(&"work.a".parse().unwrap()).unwrap();
        for topic in ["work.secret", "other"] {
            observer.0.subscribe(&topic.parse().unwrap()).unwrap();
        }
        Self {
            sidecar,
            key,
            observer,
            member,
        }
    }

    /// Whether a message was received since the last call.
    fn was_published(&mut self) -> bool {
        std::iter::from_fn(|| self.observer.1.try_recv().unwrap()).count() > 0
    }

    async fn client(&self, who: &str) -> Client {
        let (mut client, info) = connect(self.sidecar.client_addr().unwrap()).await;
        let mut options = json!({ "verbose": false, "headers": true });
        match who {
            "open" | "nobody" => {}
            "token" => options["auth_token"] = "t0ken".into(),
            "nkey" => {
                let nonce = info["nonce"].as_str().unwrap();
                let signature = self.key.sign(nonce.as_bytes()).unwrap();
                options["nkey"] = self.key.public_key().into();
                options["sig"] = BASE64URL_NOPAD.encode(&signature).into();
            }
            "wrong" => {
                options["user"] = "nobody".into();
                options["pass"] = "boss".into();
            }
            name => {
                options["user"] = name.into();
                options["pass"] = name.into();
            }
        }
        client.send(&format!("CONNECT {options}\r\n")).await;
        client
    }

    async fn http(&self, who: &str, method: &str, path: &str, body: &'static str) -> u16 {
        let request = self.request(who, method, path).body(body);
        let request = request.header("content-type", "application/json");
        let response = timeout(DEADLINE, request.send()).await.unwrap().unwrap();
        if response.status() == 401 {
            let schemes = response.headers()["www-authenticate"].to_str().unwrap();
            assert!(schemes.starts_with("Basic ") && schemes.contains("Bearer "));
        }
        response.status().as_u16()
    }

    fn request(&self, who: &str, method: &str, path: &str) -> reqwest::RequestBuilder {
        let url = format!("http://{}{path}", self.sidecar.http_addr().unwrap());
        let client = tidings_servers::tls::client::http_builder().no_proxy();
        let client = client.local_address(IpAddr::from(somewhere()));
        let client = client.build().unwrap();
        let request = client.request(method.parse().unwrap(), url);
        match who {
            "open" | "nobody" => request,
            "token" => request.bearer_auth("t0ken"),
            "wrong" => request.basic_auth("nobody", Some("boss")),
            name => request.basic_auth(name, Some(name)),
        }
    }
}

fn identities(key: &nkeys::KeyPair) -> IdentitiesConfig {
    let password = |name: &str| {
        let hash = bcrypt::hash(name, 4).unwrap();
        format!("[[identities]]\nname = '{name}'\nrole = '{name}'\npassword = '{hash}'\n")
    };
    let named: String = ["boss", "worker", "mute"].map(password).concat();
    toml::from_str(&format!(
        "{named}
        [[identities]]
        name = 'tok'
        role = 'boss'
        token = '{}'
        [[identities]]
        name = 'signer'
        role = 'boss'
        nkey = '{}'
        {ROLES}",
        hash_token("t0ken"),
        key.public_key()
    ))
    .unwrap()
}

/// Returns a loopback address that no other client here uses,
/// because failed logins slow down all clients of an address.
fn somewhere() -> Ipv4Addr {
    static LAST: AtomicU32 = AtomicU32::new(0x7f01_0000);
    Ipv4Addr::from_bits(LAST.fetch_add(1, Relaxed))
}

/// Connects from a new source address, and returns the client with the server's INFO.
async fn connect(addr: SocketAddr) -> (Client, Value) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind((somewhere(), 0).into()).unwrap();
    let mut client = Client::new(socket.connect(addr).await.unwrap());
    let info = client.info().await;
    (client, info)
}

fn verdict(lines: &[String]) -> char {
    let said = |text: &str| lines.iter().any(|line| line.contains(text));
    match lines {
        _ if said("-ERR 'Authorization Violation'") => 'x',
        _ if said("-ERR 'Permissions Violation for ") => '-',
        _ => {
            assert!(!said("-ERR"), "{lines:?}");
            '+'
        }
    }
}

#[tokio::test]
async fn refused_client_gets_the_error_of_the_nats_server() {
    let server = TestServer::start(true).await;
    let addr = server.sidecar.client_addr().unwrap();
    let (mut client, info) = connect(addr).await;
    assert_eq!(info["auth_required"], true);
    assert!(info["nonce"].as_str().unwrap().len() >= 11);
    for first in ["PING\r\n", "SUB a 1\r\n", "PUB a 1000000\r\n"] {
        client.send(first).await;
        assert_eq!(
            client.line().await,
            "-ERR 'Authorization Violation'",
            "{first}"
        );
        client.expect_closed_or_reset().await;
        (client, _) = connect(addr).await;
    }
    let mut worker = server.client("worker").await;
    for (operation, expected) in [
        (
            "PUB other 1\r\nx\r\n",
            r#"-ERR 'Permissions Violation for Publish to "other"'"#,
        ),
        (
            "SUB other 7\r\n",
            r#"-ERR 'Permissions Violation for Subscription to "other"'"#,
        ),
        (
            "SUB > 7\r\n",
            r#"-ERR 'Permissions Violation for Subscription to ">"'"#,
        ),
        ("PUB work.a 1\r\nx\r\n", ""),
        ("SUB work.> 7\r\n", ""),
    ] {
        assert_eq!(
            worker.ask(operation).await.concat(),
            expected,
            "{operation}"
        );
    }
    let open = TestServer::start(false).await;
    let (_client, info) = connect(open.sidecar.client_addr().unwrap()).await;
    assert!(info.get("auth_required").is_none() && info.get("nonce").is_none());
}

#[tokio::test]
async fn forbidden_subscription_is_refused_even_if_its_id_is_in_use() {
    let server = TestServer::start(true).await;
    let mut worker = server.client("worker").await;
    assert!(
        worker
            .ask("SUB work.a 7\r\nSUB work.b 7\r\n")
            .await
            .is_empty()
    );
    for (subscribe, refused) in [
        ("SUB other 7\r\n", r#""other"'"#),
        ("SUB other q 7\r\n", r#""other" using queue "q"'"#),
        ("SUB $TIDINGS.gaps 7\r\n", r#""$TIDINGS.gaps"'"#),
    ] {
        let expected = format!("-ERR 'Permissions Violation for Subscription to {refused}");
        assert_eq!(worker.ask(subscribe).await, [expected]);
    }
    assert_eq!(
        worker
            .ask("PUB work.b 1\r\nx\r\nPUB work.a 1\r\nx\r\n")
            .await,
        ["MSG work.a 7 1", "x"]
    );
}

#[tokio::test]
async fn message_over_the_limit_of_a_role_ends_the_connection_however_it_is_published() {
    let server = TestServer::start(true).await;
    let mut config = identities(&server.key);
    let role = config.roles.get_mut("worker").unwrap();
    role.payload_bytes_max = Some(Count::of::<100>());
    server
        .sidecar
        .identities()
        .replace(&config, TokenKeys::default())
        .unwrap();
    let headers = "NATS/1.0\r\nTidings-Assured: 1s\r\n\r\n";
    let (payload, head) = ("x".repeat(101), headers.len());
    for publish in [
        format!("PUB work.a 101\r\n{payload}\r\n"),
        format!(
            "HPUB work.a _INBOX.x {head} {}\r\n{headers}{payload}\r\n",
            head + 101
        ),
    ] {
        let mut worker = server.client("worker").await;
        assert_eq!(
            worker.ask(&publish).await,
            ["-ERR 'Maximum Payload Violation'"]
        );
    }
    // Client libraries refuse such a message themselves, because INFO tells them the limit.
    let mut worker = server.client("worker").await;
    worker.send("CONNECT {\"protocol\":1}\r\nPING\r\n").await;
    worker.until("PONG").await;
    let info = worker.line().await;
    assert!(info.contains("\"max_payload\":100,"), "{info}");
}

#[tokio::test]
async fn reload_disconnects_removed_identities_and_reports_lost_permissions() {
    let server = TestServer::start(true).await;
    let (mut boss, mut worker) = (server.client("boss").await, server.client("worker").await);
    assert!(boss.ask("SUB a 1\r\n").await.is_empty());
    assert!(
        worker
            .ask("SUB work.a 1\r\nSUB work.b.> 2\r\n")
            .await
            .is_empty()
    );
    let mut config = identities(&server.key);
    // The passwords are the same as before, but their hashes have new salts.
    let before: IdentitiesConfig = config.clone();
    config.identities.retain(|own| own.name != "boss");
    config
        .roles
        .get_mut("worker")
        .unwrap()
        .subscribe
        .as_mut()
        .unwrap()
        .deny = vec!["work.b.c".parse().unwrap(), "work.a".parse().unwrap()];
    let worker_password = |config: &IdentitiesConfig| {
        config
            .identities
            .iter()
            .find(|own| own.name == "worker")
            .unwrap()
            .password
            .clone()
    };
    assert_eq!(worker_password(&before), worker_password(&config));
    // The node compares the hashes, so new salts count as new passwords.
    server
        .sidecar
        .identities()
        .replace(&before, TokenKeys::default())
        .unwrap();
    assert_eq!(
        boss.line().await,
        "-ERR 'Authorization Violation'",
        "its hash has changed"
    );
    let mut worker = {
        drop(worker);
        server.client("worker").await
    };
    assert!(
        worker
            .ask("SUB work.a 1\r\nSUB work.b.> 2\r\n")
            .await
            .is_empty()
    );
    server
        .sidecar
        .identities()
        .replace(&config, TokenKeys::default())
        .unwrap();
    let lost = r#"-ERR 'Permissions Violation for Subscription to "work.a" (sid "1")'"#;
    assert_eq!(worker.line().await, lost);
    assert!(worker.ask("").await.is_empty(), "it is still there");
    let (publisher, _inbox) = server
        .sidecar
        .node()
        .session(SessionOptions::default())
        .unwrap();
    for topic in ["work.a", "work.b.c", "work.b.d"] {
        publisher
            .broadcast(Message::new(topic.parse().unwrap(), "x"))
            .unwrap();
    }
    assert_eq!(worker.line().await, "MSG work.b.d 2 1");
    let mut boss = server.client("boss").await;
    assert_eq!(verdict(&boss.ask("").await), 'x');
}

#[tokio::test]
async fn client_is_told_when_a_reload_ends_its_gap_subscription() {
    let server = TestServer::start(true).await;
    let mut config = identities(&server.key);
    let worker = |config: &mut IdentitiesConfig, subscribe: &[&str]| {
        let role = config.roles.get_mut("worker").unwrap();
        let allow = subscribe.iter().map(|rule| rule.parse().unwrap());
        role.subscribe.as_mut().unwrap().allow = Some(allow.collect());
    };
    worker(&mut config, &["work.>", "$TIDINGS.gaps"]);
    server
        .sidecar
        .identities()
        .replace(&config, TokenKeys::default())
        .unwrap();
    let mut client = server.client("worker").await;
    assert!(client.ask("SUB $TIDINGS.gaps 7\r\n").await.is_empty());
    // A change that does not concern the subscription does not end it.
    config.roles.get_mut("worker").unwrap().sessions_max = Some(Count::of::<5>());
    server
        .sidecar
        .identities()
        .replace(&config, TokenKeys::default())
        .unwrap();
    assert!(client.ask("").await.is_empty());
    worker(&mut config, &["work.>"]);
    server
        .sidecar
        .identities()
        .replace(&config, TokenKeys::default())
        .unwrap();
    let lost = r#"-ERR 'Permissions Violation for Subscription to "$TIDINGS.gaps" (sid "7")'"#;
    assert_eq!(client.line().await, lost);
    assert!(client.ask("UNSUB 7\r\n").await.is_empty());
}

#[tokio::test]
async fn first_identity_lets_a_client_with_its_token_reconnect_without_an_error() {
    let server = TestServer::start(false).await;
    let options = ConnectOptions::with_token("t0ken".into());
    let (_client, mut events) = connected(options, &server).await;
    let mut next = async || timeout(DEADLINE, events.recv()).await.unwrap().unwrap();
    assert_eq!(next().await, "connected");
    let config = identities(&server.key);
    server
        .sidecar
        .identities()
        .replace(&config, TokenKeys::default())
        .unwrap();
    assert_eq!(next().await, "disconnected");
    assert_eq!(next().await, "connected");
}

/// Connects a client of async-nats, and returns it with the events that it reports.
async fn connected(
    options: ConnectOptions,
    server: &TestServer,
) -> (async_nats::Client, mpsc::UnboundedReceiver<String>) {
    #[expect(clippy::disallowed_methods, reason = "a test causes only a few events")]
    let (sender, events) = mpsc::unbounded_channel();
    let options = options.event_callback(move |event| {
        let sender = sender.clone();
        async move {
            let _ = sender.send(event.to_string());
        }
    });
    let url = format!("nats://{}", server.sidecar.client_addr().unwrap());
    (options.connect(url).await.unwrap(), events)
}

#[tokio::test]
async fn client_library_authenticates_and_sees_permission_errors() {
    let server = TestServer::start(true).await;
    let seed = server.key.seed().unwrap();
    for options in [
        ConnectOptions::with_user_and_password("boss".into(), "boss".into()),
        ConnectOptions::with_token("t0ken".into()),
        ConnectOptions::with_nkey(seed),
    ] {
        let (client, _events) = connected(options, &server).await;
        let mut subscription = client.subscribe("anything").await.unwrap();
        client.publish("anything", "x".into()).await.unwrap();
        let received = timeout(DEADLINE, subscription.next())
            .await
            .unwrap()
            .unwrap();
        assert_eq!(received.payload, "x");
    }
    let url = format!("nats://{}", server.sidecar.client_addr().unwrap());
    for options in [
        ConnectOptions::with_user_and_password("boss".into(), "wrong".into()),
        ConnectOptions::with_token("wrong".into()),
        ConnectOptions::with_nkey(nkeys::KeyPair::new_user().seed().unwrap()),
        ConnectOptions::new(),
    ] {
        let refused = timeout(DEADLINE, options.connect(url.as_str()))
            .await
            .unwrap()
            .unwrap_err();
        assert_eq!(
            refused.kind(),
            async_nats::ConnectErrorKind::AuthorizationViolation
        );
    }
    let options = ConnectOptions::with_user_and_password("worker".into(), "worker".into());
    let (client, mut events) = connected(options, &server).await;
    let mut subscription = client.subscribe("work.a").await.unwrap();
    let _denied = client.subscribe("other").await.unwrap();
    client.publish("other", "x".into()).await.unwrap();
    client.publish("work.a", "y".into()).await.unwrap();
    let received = timeout(DEADLINE, subscription.next())
        .await
        .unwrap()
        .unwrap();
    assert_eq!(received.payload, "y", "it is still connected");
    let mut told = String::new();
    while !(told.contains("Subscription to \"other\"") && told.contains("Publish to \"other\"")) {
        let event = timeout(DEADLINE, events.recv()).await.expect(&told);
        told += &event
            .unwrap()
            .to_lowercase()
            .replace("subscription to", "Subscription to")
            .replace("publish to", "Publish to");
    }
}

#[tokio::test]
async fn http_watch_ends_when_its_permission_is_withdrawn() {
    let server = TestServer::start(true).await;
    let url = format!("http://{}/v1/watch", server.sidecar.http_addr().unwrap());
    let client = tidings_servers::tls::client::http_builder()
        .no_proxy()
        .build()
        .unwrap();
    let request = client.get(url).basic_auth("worker", Some("worker"));
    let mut watch = request.send().await.unwrap();
    assert_eq!(watch.status(), 200);
    assert!(watch.chunk().await.unwrap().is_some());
    server
        .sidecar
        .identities()
        .replace(&identities(&server.key), TokenKeys::default())
        .unwrap();
    let ended = async {
        // The watch checks the permission at the next change or sign of life.
        while watch.chunk().await.unwrap().is_some() {}
    };
    timeout(DEADLINE, ended).await.expect("it ends");
}
