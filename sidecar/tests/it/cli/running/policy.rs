//! `tidings policy`, and nodes whose own settings lack its rules.

mod schedules;
mod token_keys;

use std::fs;

use tidings::identity::Document;
use tidings_servers::auth::hash_token;
use tokio::time::Instant;

use super::certificates::{Ca, addr};
use super::process::{Node, complaint, output, printed, text, tidings};
use crate::DEADLINE;

fn identity(name: &str, role: &str) -> String {
    let hash = hash_token(name);
    format!("[[identities]]\nname = '{name}'\nrole = '{role}'\ntoken = '{hash}'\n")
}

/// Signs a policy, and gives it to n1.
fn sign(ca: &Ca, policy: &str) {
    let source = ca.at("policy.toml");
    fs::write(&source, policy).unwrap();
    let dir = ca.at("ca");
    printed(&["policy", "sign", &source, "--ca-dir", &dir, "--allow-empty"]);
    fs::copy(
        ca.file("ca", "policy.signed"),
        ca.file("n1", "policy.signed"),
    )
    .unwrap();
}

/// Publishes as the identity whose token is its name. Returns the complaint, which may be empty.
fn publish(node: &Node, identity: &str, topic: &str) -> String {
    let mut command = tidings(&["pub", topic, "{}", "--server", &node.client]);
    let output = command.env("TIDINGS_TOKEN", identity).output().unwrap();
    match output.status.success() {
        true => String::new(),
        false => text(&output.stderr),
    }
}

fn two_nodes() -> Ca {
    let ca = Ca::create();
    ca.certify("n1", &[]);
    ca.certify("n2", &[]);
    ca
}

#[test]
fn policy_of_an_earlier_release_keeps_its_meaning_and_doctor_asks_to_sign_it_again() {
    let ca = two_nodes();
    let source = identity("old", "monitor") + "[roles.monitor]\nview = 'everything'\n";
    let text = serde_json::to_string(&toml::from_str::<toml::Table>(&source).unwrap()).unwrap();
    let authority = tidings_servers::tls::files::read_keys(ca.at("ca").as_ref()).unwrap();
    let signed = authority.sign_policy(None, &text, std::time::Duration::from_secs(1));
    fs::write(ca.file("n1", "policy.signed"), signed.unwrap().as_bytes()).unwrap();
    let node = ca.start("n1", &[]);
    let asks_to_sign = || {
        let mut doctor = tidings(&["doctor", "--http", &node.http]);
        let report = doctor.env("TIDINGS_TOKEN", "old").output().unwrap().stdout;
        self::text(&report).contains("tidings policy sign")
    };
    assert_eq!(publish(&node, "old", "a"), "");
    assert!(asks_to_sign());

    sign(&ca, &source);
    let is_refused = || publish(&node, "old", "a").contains("`publish`");
    super::process::until("the new policy applies", is_refused);
    assert!(!asks_to_sign());
}

#[test]
fn settings_add_to_the_policy_and_never_weaken_it() {
    let ca = two_nodes();
    fs::write(
        ca.at("weather.json"),
        "\u{feff}{\r\n \"required\": [\"temp\"]\r\n}",
    )
    .unwrap();
    let policy = "node_roles = ['workers']\n\
        [roles.leads]\npublish = { deny = ['secret'] }\nsubscribe = '>'\nview = 'everything'\n\
        [roles.workers]\npublish = ['jobs.>']\n\
        [[schemas]]\ntopic = 'weather.*'\nscope = 'default'\nfile = 'weather.json'\n";
    sign(&ca, &(policy.to_owned() + &identity("boss", "leads")));
    let first = ca.start("n1", &[]);
    let own = [
        "policy = 'required'\ngateway.scope = 'other'\n[roles.all]\nwork = '>'\n[roles.workers]\n"
            .to_owned(),
        "[roles.leads]\npublish = { deny = ['local'] }\nsubscribe = '>'\nview = 'everything'\n"
            .to_owned(),
        identity("helper", "workers"),
        identity("intruder", "all"),
        identity("boss", "workers"),
    ];
    fs::write(ca.at("n2.toml"), own.concat()).unwrap();
    let mut nodes = tidings(&["nodes", "--json", "--http", &first.http]);
    let nodes = nodes.env("TIDINGS_TOKEN", "boss").output().unwrap().stdout;
    let nodes: serde_json::Value = serde_json::from_slice(&nodes).unwrap();
    let seed = nodes[0]["addr"].as_str().unwrap();
    let second = ca.start("n2", &["--config", &ca.at("n2.toml"), "--seed", seed]);
    second
        .running
        .has_said("clients are served by the cluster's policy");
    second.running.has_said("intruder");

    for (identity, topic, complaint) in [
        ("boss", "open", ""),
        ("boss", "secret", "Permissions Violation"),
        ("boss", "local", "Permissions Violation"),
        ("helper", "jobs.1", ""),
        ("helper", "open", "Permissions Violation"),
        ("intruder", "open", "Authorization Violation"),
    ] {
        let said = publish(&second, identity, topic);
        assert!(
            said.contains(complaint) && said.is_empty() == complaint.is_empty(),
            "{identity} {topic}: {said}"
        );
    }
    assert_eq!(
        publish(&second, "boss", "weather.sf"),
        "error: the node refuses the message to \"weather.sf\": payload does not fit the schema of \
         weather.sf: /temp is missing\n"
    );
    let mut show = tidings(&["policy", "show", "--http", &second.http]);
    let shown = text(&show.env("TIDINGS_TOKEN", "boss").output().unwrap().stdout);
    assert!(
        shown.contains("token = \"hidden\"") && !shown.contains("sha256"),
        "{shown}"
    );
    assert_eq!(
        shown,
        printed(&["policy", "show", &ca.at("ca/policy.signed")])
    );
}

#[test]
fn node_that_requires_a_policy_refuses_clients_until_one_arrives() {
    let ca = two_nodes();
    let first = ca.start("n1", &[]);
    fs::write(ca.at("n2.toml"), "policy = 'required'").unwrap();
    let second = ca.start(
        "n2",
        &["--config", &ca.at("n2.toml"), "--seed", &addr(&first)],
    );
    second.running.has_said("refuses clients until");
    assert!(publish(&second, "", "a").contains("Policy Required"));
    let ready = || output(&["ready", "--http", &second.http]);
    let deadline = Instant::now() + DEADLINE;
    while !text(&ready().stderr).contains("policy") {
        assert!(Instant::now() < deadline, "the node never names the policy");
    }

    sign(&ca, "");
    second
        .running
        .says("clients are served by the cluster's policy");
    assert_eq!(publish(&second, "", "a"), "");
    assert!(ready().status.success());
}

#[test]
fn policy_that_nodes_could_not_apply_is_refused_with_its_cause() {
    let ca = Ca::create();
    let source = ca.at("policy.toml");
    let long = format!("[roles.a]\npublish = [{}]", "'some.topic',".repeat(6_000));
    for (policy, cause) in [
        ("[role.a]", "role: unknown key"),
        ("node_roles = ['a']", "there is no [roles.a]"),
        (&identity("x", "a"), "there is no [roles.a]"),
        (
            "[roles.a]\npublish_rate = '30'",
            "roles.a.publish_rate: \"30\" is not a rate",
        ),
        (
            "[[rates]]\ntopics = 'a'\npublish_rate = '1/s'",
            "unknown field `topics`",
        ),
        (
            "[schemas]\ntopic = 'a'\nschema = { type = 7 }",
            "the schema of a cannot be used",
        ),
        ("[[schemas]]\ntopic = 'a'\nfile = 'none.json'", "none.json"),
        (&long, "the limit is 65000"),
    ] {
        fs::write(&source, policy).unwrap();
        let said = complaint(tidings(&["policy", "check", &source]));
        assert!(said.contains(cause), "{said}");
    }
    let said = complaint(tidings(&["policy", "show", &source]));
    assert!(said.contains("not a signed policy"), "{said}");
}
