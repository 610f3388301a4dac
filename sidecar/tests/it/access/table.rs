use tidings::{Audience, BroadcastOptions};

use super::*;

/// The permissions of each caller, by the way in which it uses the node.
///
/// `+`: allowed. `-`: refused, and the connection
/// stays. `x`: not authenticated. `.`: does not exist.
///
/// `open` is a node without identities. The other columns are callers of a node with identities.
/// `nobody` sends no credentials, and `wrong` sends a wrong password. `boss`, `token` and `nkey`
/// may do everything, and authenticate with a password, a token and a key. `worker` may publish on
/// and subscribe to `work.>` but not `work.secret`, and sees its own scope. `mute` may do nothing.
const TABLE: &str = "
via      operation             open nobody wrong boss token nkey worker mute
nats     connect               +    x      x     +    +     +    +      +
nats     publish work.a        +    x      x     +    +     +    +      -
nats     publish work.secret   +    x      x     +    +     +    -      -
nats     publish other         +    x      x     +    +     +    -      -
nats     publish with reply    +    x      x     +    +     +    +      -
nats     publish to here       +    x      x     +    +     +    +      -
nats     publish to node       +    x      x     +    +     +    +      -
nats     publish to member     +    x      x     +    +     +    +      -
nats     publish assured       +    x      x     +    +     +    +      -
nats     other assured         +    x      x     +    +     +    -      -
nats     other to here         +    x      x     +    +     +    -      -
nats     subscribe work.a      +    x      x     +    +     +    +      -
nats     subscribe work.>      +    x      x     +    +     +    +      -
nats     subscribe work.secret +    x      x     +    +     +    -      -
nats     subscribe other       +    x      x     +    +     +    -      -
nats     subscribe >           +    x      x     +    +     +    -      -
nats     presence              +    x      x     +    +     +    +      -
nats     barrier               +    x      x     +    +     +    +      -
nats     unknown request       +    x      x     +    +     +    -      -
http     publish work.a        +    x      x     +    +     .    +      -
http     publish work.secret   +    x      x     +    +     .    -      -
http     publish other         +    x      x     +    +     .    -      -
http     publish to here       +    x      x     +    +     .    +      -
http     publish to node       +    x      x     +    +     .    +      -
http     publish to member     +    x      x     +    +     .    +      -
http     publish assured       +    x      x     +    +     .    +      -
http     other assured         +    x      x     +    +     .    -      -
http     other scope           +    x      x     -    -     .    -      -
http     topics                +    x      x     +    +     .    +      -
http     topics elsewhere      +    x      x     +    +     .    -      -
http     topic                 +    x      x     +    +     .    +      -
http     members               +    x      x     +    +     .    +      -
http     members elsewhere     +    x      x     +    +     .    -      -
http     agents                +    x      x     +    +     .    +      -
http     agents elsewhere      +    x      x     +    +     .    -      -
http     explain               +    x      x     +    +     .    +      -
http     nodes                 +    x      x     +    +     .    +      -
http     watch                 +    x      x     +    +     .    +      -
http     watch all             +    x      x     +    +     .    +      -
http     watch nodes           +    x      x     +    +     .    +      -
http     watch elsewhere       +    x      x     +    +     .    -      -
http     overview              +    x      x     +    +     .    +      -
http     overview elsewhere    +    x      x     +    +     .    -      -
http     page                  +    +      +     +    +     .    +      +
http     describe work.a       +    x      x     +    +     .    +      -
http     describe other        +    x      x     +    +     .    -      -
http     metrics               +    x      x     +    +     .    -      -
http     livez                 +    +      +     +    +     .    +      +
http     readyz                +    +      +     +    +     .    +      +
mcp      publish work.a        +    x      x     +    +     .    +      -
mcp      publish work.secret   +    x      x     +    +     .    -      -
mcp      publish other         +    x      x     +    +     .    -      -
mcp      request other         +    x      x     +    +     .    -      -
mcp      subscribe work.a      +    x      x     +    +     .    +      -
mcp      subscribe work.>      +    x      x     +    +     .    +      -
mcp      subscribe work.secret +    x      x     +    +     .    -      -
mcp      subscribe other       +    x      x     +    +     .    -      -
mcp      topics                +    x      x     +    +     .    +      -
mcp      topics elsewhere      +    x      x     +    +     .    -      -
mcp      members               +    x      x     +    +     .    +      -
mcp      agents                +    x      x     +    +     .    +      -
mcp      agents elsewhere      +    x      x     +    +     .    -      -
mcp      nodes                 +    x      x     +    +     .    +      -
mcp      read nodes            +    x      x     +    +     .    +      -
mcp      read topics/work.a    +    x      x     +    +     .    +      -
mcp      read topics/other     +    x      x     +    +     .    -      -
library  publish work.a        +    .      .     +    .     .    +      -
library  publish work.secret   +    .      .     +    .     .    -      -
library  publish other         +    .      .     +    .     .    -      -
library  publish to here       +    .      .     +    .     .    +      -
library  publish to node       +    .      .     +    .     .    +      -
library  publish to member     +    .      .     +    .     .    +      -
library  publish assured       +    .      .     +    .     .    +      -
library  other assured         +    .      .     +    .     .    -      -
library  other to here         +    .      .     +    .     .    -      -
library  subscribe work.a      +    .      .     +    .     .    +      -
library  subscribe work.>      +    .      .     +    .     .    +      -
library  subscribe work.secret +    .      .     +    .     .    -      -
library  subscribe other       +    .      .     +    .     .    -      -
library  subscribe >           +    .      .     +    .     .    -      -
library  presence              +    .      .     +    .     .    +      -
library  barrier               +    .      .     +    .     .    +      -
library  see its scope         +    .      .     +    .     .    +      -
library  see all scopes        +    .      .     +    .     .    -      -
";

async fn by_nats(server: &mut TestServer, who: &str, operation: &str) -> char {
    let node = server.sidecar.node().clone();
    let mut client = server.client(who).await;
    let publish = |topic: &str, header: &str| {
        let block = format!("NATS/1.0\r\n{header}\r\n\r\n");
        let (headers, all) = (block.len(), block.len() + 1);
        format!("HPUB {topic} {headers} {all}\r\n{block}x\r\n")
    };
    let subscribed = |topic: &str| {
        let own = node.local_members(&Scope::default(), &topic.parse().unwrap());
        own.iter().any(|member| member.member != server.member)
    };
    if operation == "connect" {
        return verdict(&client.ask("").await);
    }
    if let Some(topic) = operation.strip_prefix("subscribe ") {
        // The subscription of an earlier client may still be ending, so only new members count.
        let members = || node.local_members(&Scope::default(), &topic.parse().unwrap());
        let before = members();
        let outcome = verdict(&client.ask(&format!("SUB {topic} 1\r\n")).await);
        assert_eq!(
            members().iter().filter(|one| !before.contains(one)).count(),
            usize::from(outcome == '+'),
            "{who}: {operation}"
        );
        return outcome;
    }
    let request = match operation {
        "presence" => Some(("presence.work.a", "{}", "SUB work.a 1\r\n")),
        "barrier" => Some(("barrier", "1s", "")),
        "unknown request" => Some(("unknown", "", "")),
        _ => None,
    };
    if let Some((name, payload, before)) = request {
        // The server may have refused the client and closed the connection.
        let _ = client.try_send("SUB _INBOX.x 9\r\n").await;
        let bytes = payload.len();
        let text = format!("{before}PUB $TIDINGS.{name} _INBOX.x {bytes}\r\n{payload}\r\n");
        let outcome = verdict(&client.ask(&text).await);
        if operation == "presence" && outcome == '+' {
            assert!(subscribed("work.a"));
        }
        return outcome;
    }
    let text = match operation {
        "publish with reply" => "PUB work.a other 1\r\nx\r\n".to_owned(),
        "publish to here" => publish("work.a", "Tidings-Reach: local"),
        "publish to node" => publish("work.a", &format!("Tidings-Node: {}", node.name())),
        "publish to member" => publish("work.a", &format!("Tidings-Member: {}", server.member)),
        "other to here" => publish("other", "Tidings-Reach: local"),
        "publish assured" | "other assured" => {
            let topic = if operation.starts_with("other") {
                "other"
            } else {
                "work.a"
            };
            publish(topic, "Tidings-Assured: 1s").replacen(topic, &format!("{topic} _INBOX.x"), 1)
        }
        _ => format!(
            "PUB {} 1\r\nx\r\n",
            operation.strip_prefix("publish ").unwrap()
        ),
    };
    let outcome = verdict(&client.ask(&text).await);
    assert_eq!(server.was_published(), outcome == '+', "{who}: {operation}");
    outcome
}

async fn by_http(server: &mut TestServer, who: &str, operation: &str) -> char {
    let node = server.sidecar.node().name().clone();
    let member = server.member;
    let (method, path) = match operation {
        "publish to here" => ("POST", "/v1/topics/work.a?reach=local".to_owned()),
        "publish to node" => ("POST", format!("/v1/topics/work.a?node={node}")),
        "publish to member" => ("POST", format!("/v1/topics/work.a?member={member}")),
        "publish assured" => ("POST", "/v1/topics/work.a?assured=1s".to_owned()),
        "other assured" => ("POST", "/v1/topics/other?assured=1s".to_owned()),
        "other scope" => ("POST", "/v1/topics/work.a?scope=elsewhere".to_owned()),
        "topics" => ("GET", "/v1/topics".to_owned()),
        "topics elsewhere" => ("GET", "/v1/topics?scope=elsewhere".to_owned()),
        "topic" => ("GET", "/v1/topics/work.a".to_owned()),
        "members" => ("GET", "/v1/topics/work.a/members".to_owned()),
        "members elsewhere" => (
            "GET",
            "/v1/topics/work.a/members?scope=elsewhere".to_owned(),
        ),
        "agents" => ("GET", "/v1/agents".to_owned()),
        "agents elsewhere" => ("GET", "/v1/agents?scope=elsewhere".to_owned()),
        "explain" => ("GET", "/v1/topics/work.a/explain?timeout=10ms".to_owned()),
        "nodes" => ("GET", "/v1/nodes".to_owned()),
        "watch" => ("GET", "/v1/watch?topic=work.a".to_owned()),
        "watch all" => ("GET", "/v1/watch".to_owned()),
        "watch nodes" => ("GET", "/v1/watch?nodes=true".to_owned()),
        "watch elsewhere" => ("GET", "/v1/watch?scope=elsewhere".to_owned()),
        "overview" => ("GET", "/v1/overview".to_owned()),
        "overview elsewhere" => ("GET", "/v1/overview?scope=elsewhere".to_owned()),
        "page" => ("GET", "/".to_owned()),
        "metrics" | "livez" | "readyz" => ("GET", format!("/{operation}")),
        _ => match operation.split_once(' ').unwrap() {
            ("publish", topic) => ("POST", format!("/v1/topics/{topic}")),
            ("describe", topic) => ("PUT", format!("/v1/topics/{topic}")),
            other => panic!("{other:?}"),
        },
    };
    let body = if method == "PUT" {
        r#"{"description":"d"}"#
    } else {
        "x"
    };
    let outcome = match server.http(who, method, &path, body).await {
        200 => '+',
        403 => '-',
        401 => 'x',
        other => panic!("{who}: {operation}: {other}"),
    };
    if method == "POST" && operation != "other scope" {
        assert_eq!(server.was_published(), outcome == '+', "{who}: {operation}");
    }
    outcome
}

async fn by_mcp(server: &mut TestServer, who: &str, operation: &str) -> char {
    let (verb, topic) = operation.split_once(' ').unwrap_or((operation, "work.a"));
    let (method, name, arguments) = match verb {
        "read" => ("resources/read", format!("tidings://{topic}"), Value::Null),
        "subscribe" => ("tools/call", verb.into(), json!({ "topics": [topic] })),
        "topics" | "agents" if topic == "elsewhere" => {
            ("tools/call", verb.into(), json!({ "scope": topic }))
        }
        "topics" | "agents" | "nodes" => ("tools/call", verb.into(), json!({})),
        "members" => ("tools/call", verb.into(), json!({ "topic": topic })),
        "request" => {
            let question = json!({ "topic": topic, "payload": "x", "timeout_seconds": 1 });
            ("tools/call", verb.into(), question)
        }
        _ => {
            let message = json!({ "topic": topic, "payload": "x" });
            ("tools/call", verb.into(), message)
        }
    };
    let params = json!({ "name": name, "uri": name, "arguments": arguments });
    let body = json!({ "jsonrpc": "2.0", "id": 1, "method": method, "params": params });
    let request = server.request(who, "POST", "/mcp").json(&body);
    let request = request.header("accept", "application/json, text/event-stream");
    let request = request.header("mcp-protocol-version", "2025-11-25");
    let response = timeout(DEADLINE, request.send()).await.unwrap().unwrap();
    if response.status() == 401 {
        return 'x';
    }
    let answer = response.text().await.unwrap();
    let is_denied = answer.to_lowercase().contains("denied: ");
    if verb == "publish" || verb == "request" {
        assert_eq!(server.was_published(), !is_denied, "{who}: {operation}");
    }
    if is_denied { '-' } else { '+' }
}

async fn by_library(server: &mut TestServer, who: &str, operation: &str) -> char {
    let node = server.sidecar.node().clone();
    let access = match who {
        "open" => Access::default(),
        role => Access::new(role, permissions(role)),
    };
    let options = SessionOptions {
        access,
        ..SessionOptions::default()
    };
    let (session, _inbox) = node.session(options).unwrap();
    let message = |topic: &str| Message::new(topic.parse().unwrap(), "x");
    let published = |outcome: Result<(), BroadcastError>| match outcome {
        Ok(()) => '+',
        Err(BroadcastError::Denied(_)) => '-',
        Err(other) => panic!("{who}: {operation}: {other}"),
    };
    let subscribed = |topic: &str| match session.subscribe(&topic.parse().unwrap()) {
        Ok(_) => '+',
        Err(SubscribeError::Denied(_)) => '-',
        Err(other) => panic!("{who}: {operation}: {other}"),
    };
    let assured =
        |topic: &str| session.broadcast_assured(message(topic), AssuredOptions::default());
    let outcome = match operation {
        "publish to here" => published(
            session
                .broadcast_with(message("work.a"), for_audience(Audience::ThisNode))
                .map(drop),
        ),
        "publish to node" => published(
            session
                .broadcast_with(
                    message("work.a"),
                    for_audience(Audience::Node(node.name().clone())),
                )
                .map(drop),
        ),
        "publish to member" => published(
            session
                .broadcast_with(
                    message("work.a"),
                    for_audience(Audience::Member(server.member)),
                )
                .map(drop),
        ),
        "publish assured" => published(assured("work.a").map(drop)),
        "other assured" => published(assured("other").map(drop)),
        "other to here" => published(
            session
                .broadcast_with(message("other"), for_audience(Audience::ThisNode))
                .map(drop),
        ),
        "presence" | "barrier" => {
            let outcome = subscribed("work.a");
            let updated = session.update_all(&"work.a".parse().unwrap(), Default::default());
            assert_eq!(updated.is_ok(), outcome == '+');
            assert!(session.everywhere(DEADLINE).await.is_ok());
            return outcome;
        }
        "see its scope" => {
            return if session.sees(Some(session.scope())).is_ok() {
                '+'
            } else {
                '-'
            };
        }
        "see all scopes" => return if session.sees(None).is_ok() { '+' } else { '-' },
        _ => match operation.split_once(' ').unwrap() {
            ("publish", topic) => published(session.broadcast(message(topic)).map(drop)),
            ("subscribe", topic) => return subscribed(topic),
            other => panic!("{other:?}"),
        },
    };
    assert_eq!(server.was_published(), outcome == '+', "{who}: {operation}");
    outcome
}

fn permissions(role: &str) -> Permissions {
    let roles: IdentitiesConfig = toml::from_str(ROLES).unwrap();
    let role: &RoleConfig = &roles.roles[role];
    Permissions {
        audit: None,
        ..role.permissions()
    }
}

#[tokio::test]
async fn permissions_are_the_same_on_every_listener() {
    let (mut open, mut closed) = (
        TestServer::start(false).await,
        TestServer::start(true).await,
    );
    let mut rows = TABLE.trim().lines();
    let who: Vec<&str> = rows
        .next()
        .unwrap()
        .split_ascii_whitespace()
        .skip(2)
        .collect();
    let (mut wrong, mut cells) = (Vec::new(), 0);
    for row in rows {
        let (interface, rest) = row.split_at(9);
        let (operation, expected) = rest.split_at(22);
        let (interface, operation) = (interface.trim(), operation.trim());
        let expected: Vec<char> = expected.chars().filter(|c| !c.is_whitespace()).collect();
        assert_eq!(expected.len(), who.len(), "{row}");
        for (who, expected) in who.iter().zip(expected) {
            if expected == '.' {
                continue;
            }
            let server = if *who == "open" {
                &mut open
            } else {
                &mut closed
            };
            let outcome = match interface {
                "nats" => by_nats(server, who, operation).await,
                "http" => by_http(server, who, operation).await,
                "mcp" => by_mcp(server, who, operation).await,
                _ => by_library(server, who, operation).await,
            };
            cells += 1;
            if outcome != expected {
                wrong.push(format!(
                    "{who} by {interface}: {operation}: {outcome} and not {expected}"
                ));
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
    assert!(cells > 350, "{cells}");
    let stats = closed.sidecar.node().stats();
    assert!(stats.denied_publish > 20 && stats.denied_subscribe > 10 && stats.denied_view > 5);
    assert!(closed.sidecar.identities().failures() > 30);
}

fn for_audience(to: Audience) -> BroadcastOptions {
    BroadcastOptions {
        to,
        ..BroadcastOptions::default()
    }
}
