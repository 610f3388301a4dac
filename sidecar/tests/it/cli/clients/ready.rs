//! `tidings ready`, and what a node without its cluster says of itself.

use std::net::UdpSocket;
use std::os::unix::net::UnixDatagram;

use rustix::process::Signal;
use tempfile::TempDir;
use tokio::time::Instant;

use super::process::{Node, complaint, output, path, printed, text, tidings};

use crate::DEADLINE;

/// Issues a certificate for node `n1`. Returns the directory with it.
fn certificate(directory: &TempDir) -> String {
    let (ca, dir) = (path(directory, "ca"), path(directory, "n1"));
    printed(&["tls", "ca", "create", "--dir", &ca]);
    printed(&[
        "tls", "cert", "create", "--node", "n1", "--ca-dir", &ca, "--dir", &dir,
    ]);
    dir
}

#[tokio::test]
async fn node_without_its_seeds_becomes_ready_and_says_that_it_is_alone() {
    let directory = tempfile::tempdir().unwrap();
    let silent = UdpSocket::bind("127.0.0.1:0").unwrap();
    let seed = silent.local_addr().unwrap().to_string();
    let tls = certificate(&directory);
    let arguments = [
        "--listen",
        "127.0.0.1:0",
        "--tls-dir",
        &tls,
        "--seed",
        &seed,
    ];
    let node = Node::start(&arguments);

    let deadline = Instant::now() + DEADLINE;
    let ready = loop {
        let asked = output(&["ready", "--http", &node.http]);
        let problem = text(&asked.stderr);
        if asked.status.success() {
            break text(&asked.stdout);
        }
        assert_eq!(
            (asked.status.code(), text(&asked.stdout)),
            (Some(1), String::new())
        );
        assert!(problem.contains("looking for its cluster"), "{problem}");
        assert!(Instant::now() < deadline, "never ready");
    };
    assert_eq!(ready, "ready, alone\n");
    let get = async |path| {
        let answer = crate::http_get(format!("http://{}{path}", node.http)).await;
        answer.unwrap().text().await.unwrap()
    };
    assert_eq!(get("/readyz").await, r#"{"status":"ready","alone":true}"#);
    let metrics = get("/metrics").await;
    assert!(metrics.contains("\ntidings_alone 1\n"), "{metrics}");

    let reason = format!(
        "{seed}: no answer; check that the node runs, and that no firewall blocks its port"
    );
    assert!(node.running.says("this node is alone").contains(&reason));
    let nodes = printed(&["nodes", "--http", &node.http]);
    assert!(nodes.contains("alone, this node"), "{nodes}");
    assert!(
        nodes.ends_with(&format!("n1 is alone: {reason}\n")),
        "{nodes}"
    );
}

#[test]
fn systemd_learns_that_a_node_is_ready_even_without_its_seeds_and_policy() {
    let directory = tempfile::tempdir().unwrap();
    let silent = UdpSocket::bind("127.0.0.1:0").unwrap();
    let seed = silent.local_addr().unwrap().to_string();
    let (tls, socket) = (certificate(&directory), path(&directory, "notify"));
    let systemd = UnixDatagram::bind(&socket).unwrap();
    systemd.set_read_timeout(Some(DEADLINE)).unwrap();
    let node = Node::start_as(
        |mut command| {
            command.env("NOTIFY_SOCKET", &socket);
            command.env("TIDINGS_POLICY", "required");
            command.env("TIDINGS_LISTEN", "127.0.0.1:0");
            command
        },
        &["--tls-dir", &tls, "--seed", &seed],
    );

    let mut message = [0; 64];
    let length = systemd.recv(&mut message).unwrap();
    assert_eq!(text(&message[..length]), "READY=1\n");
    // Until its search is over, the node gives that as the reason.
    let problem = complaint(tidings(&["ready", "--http", &node.http]));
    assert!(problem.contains("policy"), "{problem}");
}

#[test]
fn ready_succeeds_only_while_a_node_serves() {
    let node = Node::start(&[]);
    let ready = || tidings(&["ready", "--http", &node.http]);
    let asked = ready().output().unwrap();
    assert_eq!(
        (asked.status.code(), text(&asked.stdout)),
        (Some(0), "ready\n".to_owned())
    );
    let mut by_variable = tidings(&["ready"]);
    by_variable.env("TIDINGS_HTTP_SERVER", &node.http);
    assert!(by_variable.output().unwrap().status.success());
    let http = node.http.clone();
    node.running.signal(Signal::TERM);
    node.running.end();
    let problem = complaint(tidings(&["ready", "--http", &http]));
    assert!(problem.contains("cannot ask the node"), "{problem}");
}

#[test]
fn certificates_need_no_address_to_advertise() {
    let directory = tempfile::tempdir().unwrap();
    let tls = certificate(&directory);
    printed(&["config", "check", "--tls-dir", &tls]);
    let wrong = [
        "config",
        "check",
        "--tls-dir",
        &tls,
        "--advertise",
        "0.0.0.0:7946",
    ];
    let problem = complaint(tidings(&wrong));
    assert!(problem.contains("--advertise"), "{problem}");
}

#[cfg(target_os = "linux")]
#[test]
fn systemd_learns_of_readiness_at_an_abstract_socket() {
    use std::os::linux::net::SocketAddrExt;
    use std::os::unix::net::SocketAddr;

    let name = format!("tidings-test-{}", std::process::id());
    let systemd = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(&name).unwrap()).unwrap();
    systemd.set_read_timeout(Some(DEADLINE)).unwrap();
    let _node = Node::start_with(&[("NOTIFY_SOCKET", &format!("@{name}"))]);
    let mut message = [0; 64];
    let length = systemd.recv(&mut message).unwrap();
    assert_eq!(text(&message[..length]), "READY=1\n");
}
