//! Changes to a running node: its settings, its certificate for clients, and signed documents.

use std::fs::{self, File};
use std::os::unix::fs::symlink;

use rustix::process::Signal;
use tidings_servers::auth::hash_token;

use super::alerts::metrics;
use crate::cli::certificates::{Ca, addr, has_links};
use crate::cli::process::{Node, complaint, output, path, printed, text, tidings, until};

fn doctor(node: &Node) -> String {
    text(&output(&["doctor", "--http", &node.http]).stdout)
}

#[test]
fn reload_names_the_settings_that_need_a_restart_and_fails_for_a_broken_file() {
    let root = tempfile::tempdir().unwrap();
    let config = path(&root, "tidings.toml");
    let data = format!("data_dir = {:?}\n", path(&root, "data"));
    let write = |settings: &str| fs::write(&config, data.clone() + settings).unwrap();
    let reload = ["reload", "--config", &config];
    let original = "tracing.headers = { key = 'old' }\n";
    write(original);
    assert!(complaint(tidings(&reload)).contains("no node answers"));
    let node = Node::start(&["--config", &config]);
    assert!(!printed(&reload).contains("restart"));

    // The flag overrides `client`, so a restart would not change it.
    write("tracing.headers = { key = 'new' }\nlimits.sessions_max = 7\nclient = 'none'\n");
    let changed = "limits.sessions_max, tracing.headers";
    node.running.signal(Signal::HUP);
    let logged = node.running.says("need a restart");
    assert!(logged.contains(&format!("\"{changed}\"")), "{logged}");
    assert!(printed(&reload).ends_with(&format!("need a restart: {changed}\n")));
    assert!(doctor(&node).contains(changed));

    write("limits.sessions_max = 'many'");
    assert!(complaint(tidings(&reload)).contains("limits.sessions_max"));
    assert!(doctor(&node).contains("cannot load its changed settings"));
    assert!(metrics(&node)["tidings_reload_failing"] > 0.0);
    write(original);
    printed(&reload);
    assert!(!doctor(&node).contains("changed"));

    let hash = hash_token("secret");
    write(&format!(
        "{original}[roles.all]\nwork = '>'\n[[identities]]\nname = 'a'\nrole = 'all'\ntoken = '{hash}'"
    ));
    assert!(!printed(&reload).contains("restart"));
    let publish = tidings(&["pub", "topic", "x", "--server", &node.client]);
    assert!(complaint(publish).contains("credentials"));
}

/// Kubernetes and certbot replace a symbolic link, and send no signal.
#[test]
fn expiring_certificate_for_clients_is_reported_and_its_renewal_needs_no_signal() {
    let ca = Ca::create();
    // Certificates begin an hour early, so this one is near its end.
    ca.certify("old", &["--valid-for", "10m"]);
    ca.certify("new", &["--valid-for", "100d"]);
    symlink("old", ca.at("current")).unwrap();
    let [cert, key] = ["node.pem", "node-key.pem"].map(|name| ca.at(&format!("current/{name}")));
    let node = Node::start_with(&[
        ("TIDINGS_GATEWAY__TLS__CERT", &cert),
        ("TIDINGS_GATEWAY__TLS__KEY", &key),
    ]);
    node.running
        .has_said("certificate for clients expires soon");
    assert!(doctor(&node).contains("advice   client TLS"));
    let expiry = || metrics(&node)["tidings_client_certificate_expiry_seconds"];
    let old = expiry();

    symlink("new", ca.at("next")).unwrap();
    fs::rename(ca.at("next"), ca.at("current")).unwrap();
    node.running.says("reloaded the certificate for clients");
    assert!(expiry() > old + 99.0 * 86_400.0);
    assert!(doctor(&node).contains("ok       client TLS"));

    let mut expired = rcgen::CertificateParams::default();
    expired.not_after = rcgen::date_time_ymd(2020, 1, 1);
    let pair = rcgen::KeyPair::generate().unwrap();
    fs::write(key, pair.serialize_pem()).unwrap();
    fs::write(cert, expired.self_signed(&pair).unwrap().pem()).unwrap();
    node.running.says("the certificate has expired");
    assert!(expiry() > old && doctor(&node).contains("cannot load its changed gateway.tls"));
}

#[test]
fn installed_policy_and_revocation_reach_the_peers_and_the_node_is_listed_as_revoked() {
    let ca = Ca::create();
    for name in ["n1", "n2", "n3"] {
        ca.certify(name, &[]);
    }
    let first = ca.start("n1", &[]);
    let [second, third] = ["n2", "n3"].map(|name| ca.start(name, &["--seed", &addr(&first)]));
    has_links(&second, 2);
    let install = |kind: &str, signer: &Ca, name: &str| {
        let mut command = tidings(&[kind, "install", "-", "--data-dir", &ca.at("n1-data")]);
        command.stdin(File::open(signer.file("ca", name)).unwrap());
        command
    };
    let revoke =
        |ca: &Ca, node| printed(&["tls", "revoke", "--node", node, "--ca-dir", &ca.at("ca")]);

    let stranger = Ca::create();
    revoke(&stranger, "n2");
    assert!(complaint(install("tls", &stranger, "revoked.list")).contains("does not trust"));
    revoke(&ca, "gone");
    fs::copy(ca.file("ca", "revoked.list"), ca.file("ca", "old.list")).unwrap();
    revoke(&ca, "n3");
    assert!(complaint(install("policy", &ca, "revoked.list")).contains("not a signed policy"));
    assert!(
        install("tls", &ca, "revoked.list")
            .output()
            .unwrap()
            .status
            .success()
    );
    assert!(complaint(install("tls", &ca, "old.list")).contains("has a newer"));
    until("only n3 is listed as revoked", || {
        let nodes = printed(&["nodes", "--http", &second.http]);
        let revoked = nodes.lines().filter(|line| line.ends_with(" revoked"));
        revoked.map(|line| &line[..2]).eq(["n3"])
    });

    // The peers may have closed their links to n3 before it got the list.
    fs::copy(ca.file("ca", "revoked.list"), ca.file("n3", "revoked.list")).unwrap();
    until("n3 is not ready", || {
        text(&output(&["ready", "--http", &third.http]).stderr).contains("revoked")
    });

    let source = ca.at("policy.toml");
    fs::write(&source, "[[rates]]\ntopic = 'chat'\npublish_rate = '5/min'").unwrap();
    printed(&["policy", "sign", &source, "--ca-dir", &ca.at("ca")]);
    assert!(
        install("policy", &ca, "policy.signed")
            .output()
            .unwrap()
            .status
            .success()
    );
    until("n2 has the policy, and n1 has stored it", || {
        metrics(&second)["tidings_policy_version"] > 0.0
            && ca.file("n1-data", "policy.signed").exists()
    });
}
