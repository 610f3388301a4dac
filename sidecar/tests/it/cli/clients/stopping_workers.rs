//! Signals to `sub --run` and `reply --run`, and programs that would stop them.

use std::fs;
use std::io::BufRead;
use std::process::{Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};

use super::process::{Node, Running, lines, output, path, printed, text, tidings, until};

/// Returns the answer as JSON, even if it reports a failure.
fn request(node: &Node, payload: &str) -> String {
    let request = ["request", "a", payload, "--json", "--timeout=60s"];
    text(&output(&[&request[..], &["--server", &node.client]].concat()).stdout)
}

#[test]
fn stopped_worker_leaves_its_group_and_finishes_the_jobs_that_it_has() {
    let (node, directory) = (Node::start(&[]), tempfile::tempdir().unwrap());
    let gate = path(&directory, "gate");
    let job = format!("timeout 60 sh -c 'until [ -e {gate} ]; do sleep 0.02; done'; cat; echo");
    let mut worker = node.subscriber(&["a", "--queue=q", "--run", &job]);
    node.publish(&["a", "early", "--count=3"]);
    worker.signal(Signal::TERM);
    until("the worker has left", || {
        printed(&["members", "a", "--json", "--http", &node.http]).trim() == "[]"
    });
    node.publish(&["a", "late"]);
    fs::write(gate, "").unwrap();
    assert_eq!(lines(worker.stdout()), ["early"; 3]);
    assert_eq!(worker.end().0, Some(0));
}

#[test]
fn stopped_answerer_still_answers() {
    let node = Node::start(&[]);
    let answerer = node.answerer(&["a", "--run", "kill -TERM $PPID; sleep 0.2; cat"]);
    assert!(request(&node, "last").contains(r#""payload":"last""#));
    assert_eq!(answerer.end().0, Some(0));
}

#[test]
fn second_signal_ends_the_program_with_its_children() {
    let node = Node::start(&[]);
    let worker = node.subscriber(&["a", "--run", "sleep 120 & echo began >&2; wait"]);
    node.publish(&["a", ""]);
    worker.says("began");
    worker.signal(Signal::TERM);
    worker.says("a second signal");
    worker.signal(Signal::TERM);
    // Standard error ends only when the child has ended, too.
    assert_eq!(worker.end().0, Some(143));
}

#[test]
fn no_job_stops_an_answerer() {
    let node = Node::start(&[]);
    let _answerer = node.answerer(&["a", "--run", "sh"]);
    let answer = request(&node, "sleep 120 & printf $!");
    let answer: serde_json::Value = serde_json::from_str(&answer).unwrap();
    let child = Pid::from_raw(answer["payload"].as_str().unwrap().parse().unwrap());
    kill_process(child.unwrap(), Signal::KILL).unwrap();
    assert!(request(&node, "yes | head -c 3000000").contains("(payload_bytes_max) is 1048576"));
    assert!(request(&node, "printf on").contains(r#""payload":"on""#));
}

#[cfg(target_os = "linux")]
#[test]
fn worker_as_process_one_reaps_orphans_and_obeys_a_signal() {
    let node = Node::start(&[]);
    let orphan = "pid=$(sh -c 'true & echo $!'); \
                  timeout 30 sh -c \"while kill -0 $pid; do sleep 0.02; done\" 2>/dev/null \
                  && echo reaped; kill -TERM 1";
    let mut container = Command::new("unshare");
    container.args(["--map-root-user", "--pid", "--kill-child"]);
    container
        .arg(tidings(&[]).get_program())
        .stdin(Stdio::null());
    container.args(["sub", "a", "--server", &node.client, "--run", orphan]);
    let mut worker = Running::start(container);
    worker.says("subscribed");
    node.publish(&["a", ""]);
    assert_eq!(worker.stdout().lines().next().unwrap().unwrap(), "reaped");
    assert_eq!(worker.end().0, Some(0));
}

#[test]
fn commands_exit_with_their_node_if_asked_to() {
    let node = Node::start(&[]);
    let flag = "--exit-with-node";
    let mut watcher = Running::start(tidings(&["watch", flag, "--json", "--http", &node.http]));
    let mut events = watcher.stdout().lines();
    events.next();
    let others = [
        node.subscriber(&["a", flag]),
        node.answerer(&["a", "", flag]),
    ];
    drop(node);
    for command in others.into_iter().chain([watcher]) {
        assert_eq!(command.end().0, Some(1));
    }
}
