//! Errors that name the next step.

use std::fs;

use tidings_servers::auth::hash_token;

use super::process::{Node, complaint, lines, output, own_ip, path, printed, tidings};

#[test]
fn command_without_a_node_says_how_to_start_one() {
    let nobody = format!("{}:24222", own_ip());
    for arguments in [
        &["pub", "a", "", "--server", &nobody][..],
        &["nodes", "--http", &nobody],
    ] {
        let said = complaint(tidings(arguments));
        assert!(said.contains("`tidings start`"), "{said}");
    }
}

#[test]
fn command_without_credentials_says_where_they_go() {
    let directory = tempfile::tempdir().unwrap();
    let (file, hash) = (path(&directory, "tidings.toml"), hash_token("secret"));
    let settings =
        format!("[roles.all]\nwork = '>'\n[[identities]]\nname='a'\nrole='all'\ntoken='{hash}'");
    fs::write(&file, settings).unwrap();
    let node = Node::start(&["--config", &file]);
    for arguments in [
        &["pub", "a", "", "--server", &node.client][..],
        &["nodes", "--http", &node.http],
    ] {
        let said = complaint(tidings(arguments));
        assert!(said.contains("TIDINGS_TOKEN"), "{said}");
    }
}

#[test]
fn assured_message_fails_without_its_members_and_reaches_nobody() {
    let node = Node::start(&[]);
    let publish = |payload, min| {
        let mut command = tidings(&["pub", "a", payload, "--assured", "--min-members", min]);
        command.args(["--timeout=60s", "--server", &node.client]);
        command
    };
    assert!(complaint(publish("", "1")).contains("the topic has 0"));
    let mut subscriber = node.subscriber(&["a", "--count=1"]);
    assert!(complaint(publish("refused", "2")).contains("requires 2"));
    assert!(publish("taken", "1").output().unwrap().status.success());
    assert_eq!(lines(subscriber.stdout()), ["taken"]);
}

#[test]
fn request_goes_to_one_node_or_member() {
    let node = Node::start(&["--name", "n1"]);
    let _first = node.answerer(&["a", "first"]);
    let members = printed(&["members", "a", "--json", "--http", &node.http]);
    let members: serde_json::Value = serde_json::from_str(&members).unwrap();
    let request = [
        "request",
        "a",
        "",
        "--timeout=60s",
        "--server",
        &node.client,
    ];
    let to = |target: [&'static str; 2]| [&request[..], &target].concat();
    assert_eq!(printed(&to(["--node", "n1"])), "first\n");
    assert!(!output(&to(["--node", "n2"])).status.success());
    let _second = node.answerer(&["a", "second"]);
    let member = ["--member", members[0]["member"].as_str().unwrap()];
    for _ in 0..5 {
        assert_eq!(printed(&[&request[..], &member].concat()), "first\n");
    }
}

#[test]
fn file_mode_without_quotes_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    let file = path(&directory, "tidings.toml");
    let check = ["config", "check", "--config", &file];
    fs::write(&file, "[gateway]\nunix_mode = '0660'").unwrap();
    assert!(printed(&check).contains("unix_mode = \"0660\""));
    fs::write(&file, "[gateway]\nunix_mode = 0o660").unwrap();
    assert!(complaint(tidings(&check)).contains("needs quotes"));
}

#[test]
fn name_of_a_cluster_may_be_a_number() {
    Node::start(&["--cluster", "2024"]).publish(&["a", ""]);
}

#[cfg(target_os = "linux")]
#[test]
fn policy_is_signed_by_the_authority_of_init() {
    let home = tempfile::tempdir().unwrap();
    let run = |arguments: &[&str]| {
        // Root would use the directory of an installed service.
        let mut command = std::process::Command::new("unshare");
        command.arg("--map-user=1").arg(tidings(&[]).get_program());
        command.env("XDG_STATE_HOME", home.path());
        let output = command.args(arguments).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    };
    let listen = format!("{}:27946", own_ip());
    let any = ["--client=127.0.0.1:0", "--http=127.0.0.1:0"];
    run(&[&["init", "--no-start", "--listen", &listen], &any[..]].concat());
    let source = path(&home, "policy.toml");
    fs::write(&source, "[[rates]]\npublish_rate = '1/s'").unwrap();
    run(&["policy", "sign", &source]);
    assert!(home.path().join("tidings/tls/policy.signed").exists());
}
