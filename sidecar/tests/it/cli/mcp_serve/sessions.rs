//! Sessions that share a name or a machine, and that outlast their node and their program.

use std::assert_matches;
use std::fs;

use rmcp::model::{ServerNotification, SubscriptionFilter};

use super::*;

impl Host {
    fn instructions(&self) -> String {
        self.client
            .peer_info()
            .unwrap()
            .instructions
            .clone()
            .unwrap()
    }

    /// Sends mail, and returns the hint.
    async fn mail(&self, topic: &str) -> String {
        let mail = json!({ "topic": topic, "payload": "hi" });
        self.call("submit_job", mail).await["hint"].to_string()
    }
}

#[tokio::test]
async fn sessions_with_one_name_have_their_own_mail_and_their_own_hook() {
    let user = User::new();
    let start = async |notices: &str| {
        // The shell plays Claude Code, and starts its hook before its server.
        let script = r#"CLAUDE_PID=$$ "$0" mcp notices --hook 2>"$HOME/$1" >&2 &
            "$0" mcp serve --wake-for unverified; wait"#;
        let mut host = user.through("sh", &["-c", script]);
        host.arg(notices).env("TIDINGS_AGENT", "twin");
        Host::start(host, ClientLifecycleMode::Initialize).await
    };
    let first = start("first").await;
    let second = start("second").await;
    for (sender, recipient, notices) in [(&first, &second, "second"), (&second, &first, "first")] {
        let instructions = recipient.instructions();
        let address = instructions
            .split(' ')
            .find(|word| word.starts_with("mail.twin."))
            .unwrap();
        assert!(
            sender
                .call("agents", json!({}))
                .await
                .to_string()
                .contains(address)
        );
        assert_eq!(sender.mail(address).await, "null");
        let taken = sender.call("take_job", json!({ "wait_seconds": 0 })).await;
        assert_eq!(taken["job"], Value::Null);
        until("the hook has the notice", || {
            fs::read_to_string(user.state.path().join(notices))
                .unwrap()
                .contains(address)
        });
        let id = recipient.take_mail().await["id"].take();
        assert_eq!(recipient.take_mail().await["id"], id);
        recipient
            .call("report_job", json!({ "id": id, "report": "done" }))
            .await;
    }
    assert!(first.mail("mail.twin").await.contains("including you"));
    assert_eq!(second.take_mail().await["topic"], "mail.twin");
}

#[tokio::test]
async fn mail_that_nobody_is_known_to_read_comes_with_a_hint() {
    let node = Node::start(&[]);
    let serve = |name| tidings(&["mcp", "serve", "--name", name, "--http", &node.http]);
    let alice = Host::start(serve("alice"), newest()).await;
    for topic in ["mail.bob", "mail:bob", "mail.alice.ended"] {
        assert!(alice.mail(topic).await.contains("no agent is known"));
    }
    let bob = Host::start(serve("bob"), newest()).await;
    assert_eq!(alice.mail("mail.bob").await, "null");
    let id = bob.take_mail().await["id"].take();
    bob.call("report_job", json!({ "id": id, "report": "done" }))
        .await;
    drop(bob);
    until("bob has gone", || !is_member(&node.http, "agent.bob"));
    for topic in ["mail.bob", "build.x"] {
        assert_eq!(alice.mail(topic).await, "null");
    }
}

#[tokio::test]
async fn node_is_restarted_after_an_upgrade_has_replaced_the_program() {
    let user = User::new();
    let installed = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let program = installed.path().join("tidings");
    let install = || fs::hard_link(tidings(&[]).get_program(), &program).unwrap();
    install();
    let mut serve = user.through("sh", &["-c", r#"exec "$1" mcp serve --name bob"#]);
    serve.arg(&program);
    let _bob = Host::start(serve, newest()).await;
    fs::remove_file(&program).unwrap();
    install();
    let crashed = user.pid().unwrap();
    kill_process(crashed, Signal::KILL).unwrap();
    until("bob is back", || {
        user.pid().is_some_and(|pid| pid != crashed) && is_member(&user.http, "agent.bob")
    });
}

#[tokio::test]
async fn listener_outlasts_a_crash_and_a_restart_of_its_node() {
    let user = User::new();
    let bob = Host::start(user.tidings(&["mcp", "serve"]), newest()).await;
    let filter = SubscriptionFilter::builder().resource_subscriptions(["tidings://topics/news"]);
    let mut listener = bob.client.listen(filter.build()).await.unwrap();
    let mut updated = async || {
        let next = timeout(DEADLINE, listener.next()).await.unwrap().unwrap();
        assert_matches!(
            next,
            Some(ServerNotification::ResourceUpdatedNotification(_))
        );
    };
    kill_process(user.pid().unwrap(), Signal::KILL).unwrap();
    updated().await;
    user.stop();
    user.start();
    updated().await;
    printed(&["pub", "--server", &user.client, "news", "hi"]);
    updated().await;
}

#[tokio::test]
async fn program_gets_a_long_message_and_a_long_answer_whole() {
    let node = Node::start(&[]);
    let serve = |name| tidings(&["mcp", "serve", "--name", name, "--http", &node.http]);
    let alice = Host::start(serve("alice"), newest()).await;
    let bob = Host::start(serve("bob"), newest()).await;
    let long = "x".repeat(100_000);
    let asking = alice.call(
        "request",
        json!({ "topic": "agent.bob", "payload": long, "whole": true }),
    );
    let echoing = async {
        let received = bob
            .call("receive", json!({ "wait_seconds": 30, "whole": true }))
            .await;
        let message = &received["messages"][0];
        bob.call(
            "publish",
            json!({ "topic": message["reply_to"], "payload": message["payload"] }),
        )
        .await
    };
    assert!(tokio::join!(asking, echoing).0["answer"]["payload"] == long);
}
