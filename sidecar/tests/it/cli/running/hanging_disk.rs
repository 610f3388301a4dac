//! A node whose disk does not answer says so, and holds nobody up.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::process::Signal;

use super::clusters::Pair;
use super::process::{Node, Running, complaint, lines, output, printed, text, tidings, until};

/// Gives a node the data directory `dir/data`, whose disk hangs while `dir/hang` or `dir/hang-reads` exists.
fn on_disk(mut command: Command, dir: &Path) -> Command {
    let (source, library) = (dir.join("preload.c"), dir.join("preload.so"));
    fs::write(&source, include_str!("hanging_disk/preload.c")).unwrap();
    let mut compiler = Command::new("cc");
    compiler.args(["-shared", "-fPIC", "-Wall", "-Werror", "-o"]);
    assert!(
        compiler
            .args([&library, &source])
            .status()
            .unwrap()
            .success()
    );
    command.arg("--data-dir").arg(dir.join("data"));
    command.env("LD_PRELOAD", library);
    command.env("HANG", dir.join("hang"));
    command.env("HANG_READS", dir.join("hang-reads"));
    command
}

fn in_tls_dir(command: Command) -> Command {
    let mut arguments = command.get_args().skip_while(|word| *word != "--tls-dir");
    let dir = PathBuf::from(arguments.nth(1).unwrap());
    on_disk(command, &dir)
}

fn submit(node: &Node) -> Command {
    tidings(&["job", "submit", "backlog", "1", "--server", &node.client])
}

fn get(node: &Node, path: &str) -> String {
    let getting = async {
        let client = tidings_servers::tls::client::http_builder()
            .no_proxy()
            .build()?;
        let url = format!("http://{}{path}", node.http);
        client.get(url).send().await?.text().await
    };
    tokio::runtime::Runtime::new()
        .unwrap()
        .block_on(getting)
        .unwrap()
}

#[test]
fn node_reports_a_disk_that_hangs_and_its_peer_takes_over() {
    let Pair {
        _directory: directory,
        first,
        second,
    } = Pair::start_as(in_tls_dir, "[links]\nhold = '5s'");
    until("both nodes have a job", || {
        let receipt = submit(&first).arg("--json").output().unwrap().stdout;
        text(&receipt).contains(r#""copies":2"#)
    });
    let hang = directory.path().join("n1/hang");
    fs::write(&hang, "").unwrap();
    let _waiting = Running::start(submit(&first));
    first.running.says("the disk does not answer");
    assert!(complaint(submit(&first)).contains("the disk does not answer"));
    let doctor = output(&["doctor", "--http", &first.http]);
    assert!(text(&doctor.stdout).contains("the disk does not answer"));
    assert!(get(&first, "/readyz").contains("has stalled"));
    assert!(get(&first, "/metrics").contains("tidings_job_store_failing 1"));

    let mut subscriber = second.subscriber(&["chat", "--count=1"]);
    let keep = tidings(&["pub", "--keep", "chat", "hello", "--server", &first.client]);
    assert!(complaint(keep).contains("the disk does not answer"));
    assert_eq!(lines(subscriber.stdout()), ["hello"]);
    until("the peer has taken over", || {
        !get(&second, "/metrics").contains("tidings_jobs_taken_over_total 0")
    });

    fs::remove_file(&hang).unwrap();
    first.running.says("the store of jobs works again");
    assert!(submit(&first).status().unwrap().success());
}

#[test]
fn node_stops_although_its_disk_hangs() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start_as(|command| on_disk(command, dir.path()), &[]);
    fs::write(dir.path().join("hang"), "").unwrap();
    node.running.signal(Signal::TERM);
    assert_eq!(node.running.end().0, Some(0));
}

#[test]
fn node_is_not_ready_while_it_opens_its_store_and_then_warns() {
    let dir = tempfile::tempdir().unwrap();
    let start = || Node::start_as(|command| on_disk(command, dir.path()), &[]);
    assert!(submit(&start()).status().unwrap().success());
    let hang = dir.path().join("hang-reads");
    fs::write(&hang, "").unwrap();
    let node = start();
    let first = get(&node, "/readyz");
    assert!(first.contains("store of jobs"), "{first}");
    node.running.has_said("it is still being opened");
    assert!(get(&node, "/readyz").starts_with(r#"{"status":"ready""#));
    fs::remove_file(&hang).unwrap();
    node.running.says("the store of jobs works again");
    assert!(printed(&["job", "list", "--server", &node.client]).contains("backlog"));
}
