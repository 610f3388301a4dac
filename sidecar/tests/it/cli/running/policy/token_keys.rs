//! Keys for signed tokens in a policy and in a node's own file.

use std::os::unix::fs::PermissionsExt;

use serde_json::json;

use super::*;
use crate::tokens::{SECRET, token_with};

/// Returns a key that grants one role, with a secret in a file as Windows saves it.
fn key(ca: &Ca, role: &str) -> String {
    fs::write(ca.at("web.secret"), format!("\u{feff}{SECRET}\r\n")).unwrap();
    format!(
        "[[token_keys]]\nname = '{role}'\nsecret_file = 'web.secret'\nroles = ['{role}']\n\
         [roles.{role}]\npublish = ['ask.{{user}}']\nsubscribe = []\n"
    )
}

#[test]
fn keys_of_a_node_stay_within_the_policy_and_no_secret_is_shown() {
    let ca = two_nodes();
    let roles = "node_roles = ['guest']\n[roles.guest]\npublish = '>'\n[roles.leads]\nview = 'everything'\n";
    sign(
        &ca,
        &[roles, &identity("boss", "leads"), &key(&ca, "chat")].concat(),
    );
    let settings = ca.at("n1.toml");
    fs::write(&settings, key(&ca, "guest") + &key(&ca, "intruder")).unwrap();
    let node = ca.start("n1", &["--config", &settings]);
    let publish_as = |role| publish(&node, &token_with(json!({ "role": role })), "ask.alice");
    assert_eq!(publish_as("chat"), "");
    assert_eq!(publish_as("guest"), "");
    assert!(publish_as("intruder").contains("may not grant this role"));

    let mut show = tidings(&["policy", "show", "--http", &node.http]);
    for shown in [
        text(&show.env("TIDINGS_TOKEN", "boss").output().unwrap().stdout),
        printed(&["policy", "show", &ca.at("ca/policy.signed")]),
        printed(&["config", "check", "--config", &settings]),
    ] {
        assert!(
            shown.contains("secret = \"hidden\"") && !shown.contains(SECRET),
            "{shown}"
        );
    }
    let signed = fs::metadata(ca.at("ca/policy.signed")).unwrap();
    assert_eq!(signed.permissions().mode() & 0o077, 0);
}

#[test]
fn policy_with_token_keys_but_no_identity_is_refused() {
    let ca = Ca::create();
    fs::write(ca.at("policy.toml"), key(&ca, "chat")).unwrap();
    let checked = tidings(&["policy", "check", &ca.at("policy.toml")])
        .output()
        .unwrap();
    assert!(!checked.status.success() && text(&checked.stderr).contains("needs an identity"));
}

#[test]
fn key_of_a_policy_may_have_a_default_role() {
    let ca = two_nodes();
    let of_provider = key(&ca, "guest").replace("roles = ", "default_role = 'guest'\nroles = ");
    let boss = identity("boss", "leads") + "[roles.leads]\n";
    sign(&ca, &[boss, of_provider, key(&ca, "chat")].concat());
    let node = ca.start("n1", &[]);
    let token = token_with(json!({ "role": "other" }));
    assert_eq!(publish(&node, &token, "ask.alice"), "");
    let file = ca.at("ca/policy.signed");
    assert!(printed(&["policy", "show", &file]).contains("default_role"));
}
