use std::io::Write;

use rustix::process::Signal;
use tidings_test_client::Client;

use super::process::{Node, Running, complaint, output, path, printed, text, tidings};

/// Connects a client that accepts further INFO but does not leave by itself.
async fn client(node: &Node) -> Client {
    let mut client = Client::connect(&node.client).await;
    let connect = "CONNECT {\"verbose\":false,\"protocol\":1}\r\n";
    client.tell(connect).await;
    client.info().await;
    client
}

/// Returns everything that the client receives from now on.
async fn heard(mut client: Client) -> Vec<String> {
    client.rest().await.lines().map(String::from).collect()
}

fn settings(grace: &str, duration: &str) -> tempfile::NamedTempFile {
    let mut file = tempfile::NamedTempFile::new().unwrap();
    let settings =
        format!("gateway.lame_duck_grace = '{grace}'\ngateway.lame_duck_duration = '{duration}'\n");
    file.write_all(settings.as_bytes()).unwrap();
    file
}

#[tokio::test]
async fn on_sigusr2_a_node_sends_its_clients_away_and_ends() {
    let file = settings("100ms", "100ms");
    let node = Node::start(&["--config", file.path().to_str().unwrap()]);
    let client = client(&node).await;
    node.running.signal(Signal::USR2);
    node.running.says("draining");
    let [info] = &heard(client).await[..] else {
        panic!("one line, and the end");
    };
    assert!(
        info.starts_with("INFO {") && info.contains("\"ldm\":true"),
        "{info}"
    );
    let (code, rest) = node.running.end();
    assert_eq!(code, Some(0), "{rest}");
    assert!(
        rest.contains("\"drained\"") && rest.contains("\"left\""),
        "{rest}"
    );
}

#[tokio::test]
async fn tidings_drain_asks_the_node_and_waits_for_its_end() {
    let file = settings("200ms", "0ms");
    let node = Node::start(&["--config", file.path().to_str().unwrap()]);
    let client = client(&node).await;
    let told = printed(&["drain", "--wait", "--http", &node.http]);
    assert_eq!(told, "node is draining; clients: 1\n");
    assert_eq!(heard(client).await.len(), 1);
    assert_eq!(node.running.end().0, Some(0));
    let again = complaint(tidings(&["drain", "--http", &node.http]));
    assert!(again.contains("cannot ask the node"), "{again}");
}

#[tokio::test]
async fn a_node_that_drains_leaves_at_once_when_it_is_told_to() {
    let file = settings("1h", "1h");
    let node = Node::start(&["--config", file.path().to_str().unwrap()]);
    let client = client(&node).await;
    let asked = output(&["drain", "--json", "--http", &node.http]);
    assert!(text(&asked.stdout).contains("\"draining\":true"));
    node.running.says("draining");
    node.running.signal(Signal::TERM);
    assert_eq!(node.running.end().0, Some(0));
    assert_eq!(heard(client).await.len(), 1, "it is told once");
}

fn job(node: &Node, arguments: &[&str]) -> String {
    let output = printed(&[&["job"], arguments, &["--server", &node.client]].concat());
    output.trim_end().to_owned()
}

#[test]
fn drain_fails_if_jobs_remain_and_sigterm_only_says_so() {
    let directory = tempfile::tempdir().unwrap();
    let on_disk = ["--data-dir", &path(&directory, "data")];
    for (arguments, advice) in [
        (&on_disk[..], "start this node again"),
        (&[], "submit the lost"),
    ] {
        let node = Node::start(arguments);
        job(&node, &["submit", "a", "1"]);
        job(&node, &["submit", "a", "2"]);
        let drain = Running::start(tidings(&["drain", "--wait", "--http", &node.http]));
        for (process, expected) in [(drain, 1), (node.running, 3)] {
            let (code, said) = process.end();
            assert_eq!(code, Some(expected), "{said}");
            assert!(
                said.contains("2 unfinished jobs") && said.contains(advice),
                "{said}"
            );
        }
    }
    let node = Node::start(&on_disk);
    node.running.signal(Signal::TERM);
    assert!(node.running.says("unfinished").contains("WARN"));
    assert_eq!(node.running.end().0, Some(0));
}

#[test]
fn drain_warns_of_lost_results_and_succeeds() {
    let node = Node::start(&[]);
    let id = job(&node, &["submit", "a", "1"]);
    job(&node, &["cancel", id.trim()]);
    let drain = Running::start(tidings(&["drain", "--wait", "--http", &node.http]));
    for process in [drain, node.running] {
        let (code, said) = process.end();
        assert_eq!(code, Some(0), "{said}");
        assert!(
            said.contains(" finished job") && said.contains("lost"),
            "{said}"
        );
    }
}

#[tokio::test]
async fn drain_fails_if_the_node_is_killed_meanwhile() {
    let file = settings("1h", "1h");
    let node = Node::start(&["--config", file.path().to_str().unwrap()]);
    let _client = client(&node).await;
    let drain = Running::start(tidings(&["drain", "--wait", "--http", &node.http]));
    drain.says("clients: 1");
    drop(node);
    drain.says("has not said whether");
    assert_eq!(drain.end().0, Some(1));
}

#[test]
fn drain_waits_for_a_busy_worker_and_gives_it_no_new_job() {
    let directory = tempfile::tempdir().unwrap();
    let file = settings("0s", "1h");
    let gate = path(&directory, "gate");
    let arguments = [
        "--config",
        file.path().to_str().unwrap(),
        "--data-dir",
        &path(&directory, "data"),
    ];
    let node = Node::start(&arguments);
    let program = format!("echo began >&2; until [ -e {gate} ]; do sleep 0.02; done; cat");
    let ids = ["first", "second"].map(|payload| job(&node, &["submit", "a", payload]));
    let worker = Running::start(tidings(&[
        "job",
        "work",
        "a",
        "--run",
        &program,
        "--server",
        &node.client,
    ]));
    worker.says("began");
    let drain = Running::start(tidings(&["drain", "--wait", "--http", &node.http]));
    drain.says("clients: 1, jobs running: 1");
    node.running.says("handing over jobs");
    std::fs::write(gate, "").unwrap();
    drain.says("1 unfinished job;");
    node.running.end();

    drop(worker);
    let node = Node::start(&arguments);
    let [first, second] = ids.map(|id| job(&node, &["show", &id, "--json"]));
    assert!(first.contains(r#""result":"first""#), "{first}");
    assert!(second.contains(r#""attempt":0"#), "{second}");
}
