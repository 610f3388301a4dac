//! Indirect ways in which a client could exceed its role.

use std::fs;

use serde_json::{Value, json};
use tidings_servers::auth::hash_token;

use super::process::{Node, Running, complaint, path, tidings};
use crate::client::Client;
use crate::gateway::agent::{Agent, publish};

/// Each role has one identity, whose name and token are the role's name.
const ROLES: [(&str, &str); 5] = [
    ("admin", "work = '>'"),
    ("auditor", "subscribe = '>'\naudit = true"),
    ("reader", "subscribe = '>'\nview = 'everything'"),
    ("slow", "work = '>'\npublish_rate = '2/h'"),
    (
        "tenant",
        "publish = ['m.>']\nsubscribe = ['_INBOX.>']\nview = 'nothing'",
    ),
];

fn with_roles<T>(use_file: impl FnOnce(&str) -> T) -> T {
    let directory = tempfile::tempdir().unwrap();
    let file = path(&directory, "roles.toml");
    let roles = ROLES.map(|(name, keys)| {
        let hash = hash_token(name);
        format!("[[identities]]\nname = '{name}'\nrole = '{name}'\ntoken = '{hash}'\n[roles.{name}]\n{keys}\n")
    });
    fs::write(&file, roles.concat()).unwrap();
    use_file(&file)
}

fn start() -> Node {
    with_roles(|file| Node::start(&["--config", file]))
}

async fn agent(node: &Node, role: &str) -> Agent {
    let mut client = Client::open(node.client.parse().unwrap()).await;
    client.info().await;
    let options = json!({ "verbose": false, "headers": true, "auth_token": role });
    client.tell(format!("CONNECT {options}\r\n")).await;
    Agent::new(client, role).await
}

#[tokio::test]
async fn answer_of_the_node_is_published_only_within_the_callers_permission_and_rate() {
    let node = start();
    let mut admin = agent(&node, "admin").await;
    admin.client.tell("SUB orders 1\r\n").await;
    for (role, allowed) in [("reader", 0), ("slow", 2)] {
        let mut caller = agent(&node, role).await;
        caller.client.tell("SUB orders 1\r\n").await;
        for _ in 0..5 {
            caller
                .client
                .send("PUB $TIDINGS.job.list orders 0\r\n\r\n")
                .await;
            assert!(caller.next().await.payload.contains("jobs"));
        }
        let lines = admin.client.ask("").await;
        assert_eq!(
            lines.iter().filter(|line| line.starts_with("MSG")).count(),
            allowed,
            "{role}"
        );
    }
}

#[tokio::test]
async fn subscriber_of_all_inboxes_does_not_read_the_nodes_answers_to_others() {
    let node = start();
    let mut admin = agent(&node, "admin").await;
    let mut tenant = agent(&node, "tenant").await;
    tenant
        .client
        .tell("SUB _INBOX.> 1\r\nSUB _INBOX.admin 2\r\n")
        .await;
    let receipt = admin
        .request("$TIDINGS.job.submit.pay", &[], "secret")
        .await;
    let get = format!("$TIDINGS.job.get.{}", receipt["id"].as_str().unwrap());
    assert!(
        admin
            .request(&get, &[], "")
            .await
            .to_string()
            .contains("secret")
    );

    // The caller may still name the inbox of another connection.
    let mut reader = agent(&node, "reader").await;
    admin
        .client
        .tell(format!("PUB {get} _INBOX.reader 0\r\n\r\n"))
        .await;
    assert!(reader.next().await.payload.contains("secret"));
    assert_eq!(tenant.client.ask("").await, [""; 0]);
}

#[tokio::test]
async fn member_can_pose_neither_as_another_member_nor_as_the_node() {
    let node = start();
    let mut asker = agent(&node, "admin").await;
    let mut forger = agent(&node, "slow").await;
    forger.client.tell("SUB team 1\r\n").await;
    let headers = ["Tidings-Assured: 5min", "Tidings-Wait-For: answered"];
    asker
        .client
        .send(publish("team _INBOX.admin", &headers, "agreed?"))
        .await;
    forger.next().await;
    for claims in [&["Tidings-From: another member"][..], &[]] {
        forger
            .client
            .send(publish("_INBOX.admin", claims, "yes"))
            .await;
        let mut headers = asker.next().await.headers;
        headers.retain(|header| header.starts_with("Tidings-From"));
        assert_eq!(headers, ["Tidings-From: unverified"]);
    }
}

#[tokio::test]
async fn member_cannot_hide_its_name_behind_a_malformed_header() {
    let node = start();
    let mut asker = agent(&node, "admin").await;
    let mut member = agent(&node, "slow").await;
    member.client.tell("SUB team 1\r\n").await;
    let headers = ["Tidings-Assured: 5min", "Tidings-Wait-For: answered"];
    asker
        .client
        .send(publish("team _INBOX.admin", &headers, "agreed?"))
        .await;
    let reply_to = member.next().await.reply_to;
    member
        .client
        .send(format!("HPUB {reply_to} 13 13\r\nNATS/1.0\n\r\n\r\n\r\n"))
        .await;
    asker.client.until("HMSG").await;
    asker
        .client
        .expect_bytes(b"NATS/1.0\r\nTidings-From: ")
        .await;
}

#[tokio::test]
async fn reply_of_a_subscriber_is_never_a_request_to_the_node() {
    let node = start();
    let mut admin = agent(&node, "admin").await;
    let mut tenant = agent(&node, "tenant").await;
    admin.client.tell("SUB m.a 1\r\n").await;
    tenant
        .client
        .tell("PUB m.a $TIDINGS.presence.m.a 0\r\n\r\n")
        .await;
    assert_eq!(admin.next().await.reply_to, "");
}

#[tokio::test]
async fn pages_of_jobs_are_the_same_with_and_without_hidden_jobs() {
    async fn pages(agent: &mut Agent) -> Vec<(usize, Value)> {
        let mut pages = Vec::new();
        let mut after = Value::Null;
        while pages.is_empty() || !after.is_null() {
            let asked = json!({ "limit": 2, "after": after }).to_string();
            let mut page = agent.request("$TIDINGS.job.list", &[], &asked).await;
            after = page["next"].take();
            pages.push((page["jobs"].as_array().unwrap().len(), after.clone()));
        }
        pages
    }

    let node = start();
    let mut admin = agent(&node, "admin").await;
    let mut tenant = agent(&node, "tenant").await;
    for topic in ["m.a", "m.c", "m.e"] {
        tenant
            .request(&format!("$TIDINGS.job.submit.{topic}"), &[], "")
            .await;
    }
    let alone = pages(&mut tenant).await;
    assert_eq!((alone[0].0, alone[1].0), (2, 1));
    for topic in ["layoffs", "m.b", "m.c", "takeover"].repeat(5) {
        admin
            .request(&format!("$TIDINGS.job.submit.{topic}"), &[], "")
            .await;
    }
    assert_eq!(pages(&mut tenant).await, alone);
}

#[test]
fn omitted_key_grants_nothing_and_the_refusal_names_it() {
    let node = start();
    for (role, arguments, key) in [
        ("reader", &["pub", "a", "b"][..], "`publish`"),
        ("reader", &["job", "work", "a"], "`work`"),
        ("reader", &["claim", "a"], "`work`"),
        ("reader", &["drain"], "`operate`"),
        ("tenant", &["sub", "m.a"], "`subscribe`"),
        ("auditor", &["nodes"], "`view`"),
        (
            "admin",
            &["topics", "describe", "a", "--description=b"],
            "`describe`",
        ),
        ("admin", &["history", "keep", "a"], "`history`"),
    ] {
        let mut command = tidings(arguments);
        command.env("TIDINGS_SERVER", format!("nats://{role}@{}", node.client));
        let refusal = complaint(command);
        assert!(refusal.contains(key), "{arguments:?}: {refusal}");
    }
}

#[tokio::test]
async fn answer_reaches_only_its_asker_and_auditors() {
    let node = start();
    let mut asker = agent(&node, "tenant").await;
    let mut responder = agent(&node, "admin").await;
    let mut other_team = agent(&node, "reader").await;
    let mut auditor = agent(&node, "auditor").await;
    responder.client.tell("SUB m.a 1\r\n").await;
    auditor.client.tell("SUB _INBOX.> 1\r\n").await;
    // The other team even knows the name of the inbox.
    let subscriptions =
        "SUB _INBOX.> 1\r\nSUB *.*.*.* 2\r\nSUB _INBOX.x.* 3\r\nSUB _INBOX.x.1 4\r\n";
    other_team.client.tell(subscriptions).await;

    asker
        .client
        .tell("SUB _INBOX.x.* 1\r\nPUB m.a _INBOX.x.1 0\r\n\r\n")
        .await;
    let request = responder.client.ask("").await;
    let reply = request[0].split(' ').nth(3).unwrap();
    let refusal = other_team.client.ask(&format!("SUB {reply} 5\r\n")).await;
    assert!(refusal[0].contains("Permissions Violation"), "{refusal:?}");

    responder
        .client
        .tell(format!("PUB {reply} 2\r\n42\r\n"))
        .await;
    asker.client.expect(&["MSG _INBOX.x.1 1 2", "42"]).await;
    assert_eq!(auditor.next().await.payload, "42");
    responder.client.tell("PUB a.b.c.d 4\r\nlast\r\n").await;
    assert_eq!(other_team.next().await.payload, "last");

    // An inbox that a client has named in a payload is an ordinary topic.
    responder.client.tell("PUB _INBOX.x.2 2\r\n43\r\n").await;
    asker.client.expect(&["MSG _INBOX.x.2 1 2", "43"]).await;
}

#[tokio::test]
async fn reply_command_publishes_only_on_inboxes() {
    let node = start();
    let server = format!("nats://admin@{}", node.client);
    let replier = Running::start(tidings(&["reply", "--server", &server, "m.a", "order"]));
    replier.says("answering");
    let mut tenant = agent(&node, "tenant").await;
    tenant.client.tell("PUB m.a orders 0\r\n\r\n").await;
    replier.says("not answering on orders");
}
