use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::thread::sleep;
use std::time::{Duration, SystemTime};

use rustix::process::Signal;
use tempfile::TempDir;
use tidings::Identity;
use tidings_servers::{Config, Sidecar};
use tokio::time::Instant;

use super::process::{Node, complaint, path, printed, tidings};

use crate::DEADLINE;

/// A certificate authority, and a directory for each node that it certifies.
pub(super) struct Ca(TempDir);

impl Ca {
    pub(super) fn create() -> Self {
        let ca = Self(tempfile::tempdir().unwrap());
        printed(&[
            "tls",
            "ca",
            "create",
            "--cluster",
            "test",
            "--dir",
            &ca.at("ca"),
        ]);
        ca
    }

    pub(super) fn at(&self, name: &str) -> String {
        path(&self.0, name)
    }

    pub(super) fn file(&self, directory: &str, name: &str) -> PathBuf {
        self.0.path().join(directory).join(name)
    }

    /// Issues a certificate for a node, in the directory with its name.
    pub(super) fn certify(&self, node: &str, more: &[&str]) {
        let (ca, dir) = (self.at("ca"), self.at(node));
        let create = [
            "tls", "cert", "create", "--node", node, "--ca-dir", &ca, "--dir", &dir, "--force",
        ];
        printed(&[&create, more].concat());
    }

    fn revoke(&self, node: &str) -> String {
        printed(&["tls", "revoke", "--node", node, "--ca-dir", &self.at("ca")])
    }

    pub(super) fn start(&self, node: &str, more: &[&str]) -> Node {
        let (tls, data) = (self.at(node), self.at(&format!("{node}-data")));
        let arguments = [
            "--listen",
            "127.0.0.1:0",
            "--tls-dir",
            &tls,
            "--data-dir",
            &data,
        ];
        Node::start(&[&arguments[..], more].concat())
    }
}

pub(super) fn addr(node: &Node) -> String {
    let nodes = node.nodes();
    let own = nodes.iter().find(|node| node["self"] == true).unwrap();
    own["addr"].as_str().unwrap().to_owned()
}

/// Waits until a node has this number of links.
pub(super) fn has_links(node: &Node, count: usize) {
    let deadline = Instant::now() + DEADLINE;
    let up = || {
        let nodes = node.nodes();
        nodes
            .iter()
            .filter(|node| node["link"]["up"] == true)
            .count()
    };
    while up() != count {
        assert!(Instant::now() < deadline, "never {count} links");
        sleep(Duration::from_millis(10));
    }
}

/// Returns when the certificate of a node expires, according to its metrics.
pub(super) fn expiry(node: &Node) -> f64 {
    metric(node, "tidings_certificate_expiry_seconds")
}

/// Returns a metric of a node by its name and labels.
pub(super) fn metric(node: &Node, series: &str) -> f64 {
    let mut stream = TcpStream::connect(&node.http).unwrap();
    let request = format!(
        "GET /metrics HTTP/1.1\r\nHost: {}\r\nConnection: close\r\n\r\n",
        node.http
    );
    stream.write_all(request.as_bytes()).unwrap();
    let mut text = String::new();
    stream.read_to_string(&mut text).unwrap();
    let value = |line: &str| line.strip_prefix(series)?.strip_prefix(' ')?.parse().ok();
    text.lines().find_map(value).unwrap()
}

#[expect(
    clippy::disallowed_methods,
    reason = "certificates go by the wall clock"
)]
fn in_seconds(seconds: u64) -> f64 {
    let now = SystemTime::now()
        .duration_since(SystemTime::UNIX_EPOCH)
        .unwrap();
    (now + Duration::from_secs(seconds)).as_secs_f64()
}

#[test]
fn revoked_node_stays_excluded_after_restarts() {
    let ca = Ca::create();
    for node in ["n1", "n2", "n3"] {
        ca.certify(node, &[]);
    }
    let first = ca.start("n1", &[]);
    let seed = addr(&first);
    let others = ["n2", "n3"].map(|node| ca.start(node, &["--seed", &seed]));
    let [second, third] = &others;
    for node in [&first, second, third] {
        has_links(node, 2);
    }

    let told = ca.revoke("n3");
    assert!(
        told.contains("number 1 and lists all revoked nodes: 1"),
        "{told}"
    );
    fs::copy(ca.file("ca", "revoked.list"), ca.file("n1", "revoked.list")).unwrap();
    first.running.signal(Signal::HUP);
    for (node, links) in [(&first, 1), (second, 1), (third, 0)] {
        has_links(node, links);
    }
    // The log gives this reason for a closed link and for a refused one.
    first.running.says("certificate is revoked");
    second.running.says("certificate is revoked");
    third.running.has_said("our certificate is revoked");

    // After a restart, the nodes know the revocation from their data directories.
    let outcast = addr(third);
    fs::remove_file(ca.file("n1", "revoked.list")).unwrap();
    for node in [&first, second] {
        node.running.signal(Signal::TERM);
        node.running.says("left");
    }
    for name in ["n1", "n2"] {
        let again = ca.start(name, &["--seed", &outcast]);
        again.running.has_said("its certificate is revoked");
        // The revoked node knows the list, too, and would
        // send it over a link. So there must be none.
        let opened = "tidings_link_changes_total{change=\"opened\"}";
        assert_eq!(metric(&again, opened), 0.0);
    }
}

#[test]
fn a_new_certificate_lets_a_revoked_name_in_again() {
    let ca = Ca::create();
    for node in ["n1", "n2"] {
        ca.certify(node, &[]);
    }
    ca.revoke("n3");
    let told = ca.revoke("n2");
    assert!(
        told.contains("number 2 and lists all revoked nodes: 2"),
        "{told}"
    );
    fs::copy(ca.file("ca", "revoked.list"), ca.file("n1", "revoked.list")).unwrap();
    let first = ca.start("n1", &[]);
    let second = ca.start("n2", &["--seed", &addr(&first)]);
    second.running.has_said("our certificate is revoked");
    ca.certify("n2", &[]);
    assert!(
        ca.file("n2", "revoked.list").exists(),
        "it comes with what is revoked"
    );
    second.running.signal(Signal::HUP);
    second.running.says("reloaded certificates");
    has_links(&second, 1);
    has_links(&first, 1);
}

#[test]
fn a_hangup_renews_the_certificate_and_never_ends_the_node() {
    let ca = Ca::create();
    ca.certify("n1", &["--valid-for", "10m"]);
    let node = ca.start("n1", &[]);
    assert!((in_seconds(500)..in_seconds(601)).contains(&expiry(&node)));
    ca.certify("n1", &["--valid-for", "20m"]);
    node.running.signal(Signal::HUP);
    node.running.says("reloaded certificates");
    let renewed = expiry(&node);
    assert!((in_seconds(1_100)..in_seconds(1_201)).contains(&renewed));

    let certificate = ca.file("n1", "node.pem");
    fs::write(&certificate, "nonsense").unwrap();
    node.running.signal(Signal::HUP);
    let told = node.running.says("cannot reload the certificates");
    assert!(told.contains("node.pem"), "{told}");
    ca.certify("n2", &[]);
    for file in ["node.pem", "node-key.pem"] {
        fs::copy(ca.file("n2", file), ca.file("n1", file)).unwrap();
    }
    node.running.signal(Signal::HUP);
    let told = node.running.says("cannot reload the certificates");
    assert!(
        told.contains("the certificate is for node n2, but this node is n1"),
        "{told}"
    );
    assert_eq!(expiry(&node), renewed);

    let alone = Node::start(&[]);
    alone.running.signal(Signal::HUP);
    alone.running.says("no certificates to reload");
    alone.running.signal(Signal::TERM);
    assert_eq!(alone.running.end().0, Some(0));
}

#[test]
fn a_hangup_renews_the_certificate_for_clients_and_an_error_is_told_before_anything_starts() {
    let ca = Ca::create();
    ca.certify("n1", &[]);
    let (certificate, key) = (ca.file("n1", "node.pem"), ca.file("n1", "node-key.pem"));
    let config = ca.at("tidings.toml");
    let tls = format!("gateway.tls = {{ cert = {certificate:?}, key = {key:?} }}");
    fs::write(&config, &tls).unwrap();
    let node = Node::start(&["--config", &config]);
    ca.certify("n1", &[]);
    node.running.signal(Signal::HUP);
    node.running.says("reloaded the certificate for clients");
    fs::write(&certificate, "nonsense").unwrap();
    node.running.signal(Signal::HUP);
    let told = node
        .running
        .says("cannot reload the certificate for clients");
    assert!(told.contains("gateway.tls.cert: "), "{told}");
    node.running.signal(Signal::TERM);
    assert_eq!(node.running.end().0, Some(0));
    for command in [&["config", "check"][..], &["run"]] {
        let arguments = [command, &["--config", &config]].concat();
        let told = complaint(tidings(&arguments));
        let expected = format!("error: in {config}: gateway.tls.cert: ");
        assert!(told.starts_with(&expected), "{told}");
    }
}

#[test]
fn changed_certificates_are_reloaded_automatically() {
    let ca = Ca::create();
    ca.certify("n1", &["--valid-for", "10m"]);
    let node = ca.start("n1", &[]);
    ca.certify("n1", &["--valid-for", "20m"]);
    node.running.has_said("reloaded certificates");
    assert!(expiry(&node) > in_seconds(1_000));
}

#[tokio::test]
async fn certificate_that_is_renewed_while_the_node_starts_is_served() {
    let ca = Ca::create();
    ca.certify("n1", &["--valid-for", "10m"]);
    let mut config = Config {
        client: None,
        http: None,
        tls_dir: Some(ca.at("n1").into()),
        ..Config::default()
    };
    config.node.listen = "127.0.0.1:0".parse().unwrap();
    let old = Identity::load(ca.at("n1").as_ref()).unwrap();
    let validity = Some(old.validity());
    ca.certify("n1", &["--valid-for", "20m"]);
    let sidecar = Sidecar::start(config, Some(old)).await.unwrap();
    let deadline = Instant::now() + DEADLINE;
    while sidecar.node().certificate() == validity {
        assert!(Instant::now() < deadline, "never read again");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[test]
fn expiring_certificate_causes_a_warning() {
    let ca = Ca::create();
    ca.certify("n1", &["--valid-for", "8s"]);
    let node = ca.start("n1", &[]);
    let warned = node.running.has_said("runs out soon");
    assert!(
        warned.contains("WARN") && warned.contains("\"days_left\":0"),
        "{warned}"
    );
    assert!(expiry(&node) < in_seconds(9));
    assert!(node.running.says("has run out").contains("ERROR"));
}

#[test]
fn revocation_list_of_another_authority_is_refused() {
    let (ours, theirs) = (Ca::create(), Ca::create());
    theirs.revoke("n1");
    fs::copy(
        theirs.file("ca", "revoked.list"),
        ours.file("ca", "revoked.list"),
    )
    .unwrap();
    let dir = ours.at("ca");
    let told = complaint(tidings(&[
        "tls", "revoke", "--node", "n1", "--ca-dir", &dir,
    ]));
    assert!(
        told.contains("revoked.list belongs to another authority"),
        "{told}"
    );
    fs::write(ours.file("ca", "revoked.list"), "x").unwrap();
    let told = complaint(tidings(&[
        "tls", "revoke", "--node", "n1", "--ca-dir", &dir,
    ]));
    assert!(
        told.contains("revoked.list is not a valid revocation list"),
        "{told}"
    );
    printed(&["tls", "ca", "create", "--dir", &dir, "--force"]);
    let told = ours.revoke("n1");
    assert!(told.contains("number 1 "), "{told}");
}
