//! Jobs and claims that outlast their connections. The simulator and the tests of the SDKs have the clusters.

use std::fs;
use std::io::BufRead;

use rustix::process::Signal;
use serde_json::Value;
use tempfile::TempDir;
use tidings_test_client::Client;

use super::jobs::{job, json, run};
use super::process::{Node, Running, complaint, lines, own_ip, path, tidings};

const KEY: &str = "5f0c8e1d9b7a43e2a6d4c1b08f7e9a35";

/// The address and the data directory of a node without peers.
struct Machine {
    address: String,
    directory: TempDir,
}

impl Machine {
    fn new() -> Self {
        Self {
            address: format!("{}:24222", own_ip()),
            directory: tempfile::tempdir().unwrap(),
        }
    }

    fn start(&self) -> Node {
        let data = path(&self.directory, "data");
        let mut command = tidings(&[
            "run",
            "--client",
            &self.address,
            "--http",
            "127.0.0.1:0",
            "--data-dir",
            &data,
        ]);
        command
            .env("TIDINGS_GATEWAY_LAME_DUCK_GRACE", "0s")
            .env("TIDINGS_GATEWAY_LAME_DUCK_DURATION", "1s");
        Node::of(command)
    }

    /// Returns a program that writes a line, and another one once the gate is open.
    fn program(&self) -> String {
        let gate = path(&self.directory, "gate");
        format!(
            "echo one; echo began >&2; timeout 120 sh -c 'until [ -e {gate} ]; do sleep 0.02; done'; echo two"
        )
    }

    fn open_gate(&self) {
        fs::write(path(&self.directory, "gate"), "").unwrap();
    }
}

/// Ends a node, and returns the rest of its log.
fn stop(node: Node, signal: Signal) -> String {
    node.running.signal(signal);
    node.running.end().1
}

#[test]
fn program_of_a_serial_job_runs_once_through_a_stop_a_drain_and_a_crash() {
    let machine = Machine::new();
    let mut node = machine.start();
    let id = run(&node, &["submit", "turn", "", "--serial=a"]);
    let worker = Running::start(job(
        &node,
        &["work", "turn", "--stream", "--run", &machine.program()],
    ));
    worker.says("began");
    for signal in [Signal::TERM, Signal::USR2, Signal::KILL] {
        assert!(!stop(node, signal).contains("cut work"));
        node = machine.start();
        // The node has no output of the attempt until the worker has resumed it.
        let mut reader = Running::start(job(&node, &["wait", &id, "--follow"]));
        assert_eq!(reader.stdout().lines().next().unwrap().unwrap(), "one");
    }
    machine.open_gate();
    assert_eq!(run(&node, &["wait", &id, "--follow"]), "one\ntwo");
    assert_eq!(json(&node, &["show", &id])["attempt"], 1);
}

#[test]
fn result_that_is_ready_while_no_node_runs_arrives_later() {
    let machine = Machine::new();
    let node = machine.start();
    let id = run(&node, &["submit", "mail", ""]);
    let program = machine.program() + "; echo ended >&2";
    let worker = Running::start(job(
        &node,
        &["work", "mail", "--count=1", "--run", &program],
    ));
    worker.says("began");
    stop(node, Signal::TERM);
    machine.open_gate();
    worker.says("ended");
    let node = machine.start();
    assert_eq!(worker.end().0, Some(0));
    assert_eq!(run(&node, &["wait", &id]), "one\ntwo");
}

#[test]
fn program_is_ended_if_its_job_was_cancelled_while_the_worker_was_away() {
    let machine = Machine::new();
    let node = machine.start();
    let id = run(&node, &["submit", "mail", ""]);
    let worker = Running::start(job(
        &node,
        &["work", "mail", "--count=1", "--run", &machine.program()],
    ));
    worker.says("began");
    worker.signal(Signal::STOP);
    stop(node, Signal::TERM);
    let node = machine.start();
    run(&node, &["cancel", &id]);
    worker.signal(Signal::CONT);
    worker.says("the job was cancelled");
    assert_eq!(worker.end().0, Some(0));
}

#[test]
fn node_without_peers_keeps_a_claim_for_its_holder_through_a_restart() {
    let machine = Machine::new();
    let node = machine.start();
    let claim = |more: &[&str]| {
        tidings(
            &[
                &[
                    "claim",
                    "planner",
                    "--ttl=10m",
                    "--server",
                    &machine.address,
                ],
                more,
            ]
            .concat(),
        )
    };
    let mut holder = Running::start(claim(&["--run", &machine.program()]));
    holder.says("began");
    holder.signal(Signal::STOP);
    stop(node, Signal::TERM);
    let _node = machine.start();
    assert!(complaint(claim(&["--no-wait"])).contains("is held"));
    holder.signal(Signal::CONT);
    holder.says("resumed planner");
    let standby = Running::start(claim(&["--", "true"]));
    machine.open_gate();
    assert_eq!(lines(holder.stdout()), ["one", "two"]);
    assert_eq!((holder.end().0, standby.end().0), (Some(0), Some(0)));
}

async fn connect(node: &Node, key: &str) -> Client {
    let mut client = Client::connect(&node.client).await;
    let connect = format!("CONNECT {{\"verbose\":false,\"tidings_resume_key\":\"{key}\"}}\r\n");
    client.send(connect).await;
    client
}

/// Subscribes, and returns the words of the first message's line and its payload.
async fn first_message(client: &mut Client, subject: &str) -> (Vec<String>, Value) {
    client
        .send(format!("SUB {subject} {}\r\n", rand::random::<u32>()))
        .await;
    loop {
        let line = client.line().await;
        if line.starts_with("MSG") {
            let payload = serde_json::from_str(&client.line().await).unwrap();
            return (line.split(' ').map(Into::into).collect(), payload);
        }
    }
}

#[tokio::test]
async fn only_the_same_key_resumes_work_and_closing_then_frees_it() {
    let node = Node::start(&[]);
    let id = run(&node, &["submit", "mail", "{}"]);
    let mut first = connect(&node, KEY).await;
    first_message(&mut first, "$TIDINGS.job.work.1.mail").await;
    let fence = first_message(&mut first, "$TIDINGS.claim.ttl=10m.planner")
        .await
        .1["fence"]
        .take();
    first.tell("SUB $TIDINGS.moving m\r\n").await;
    drop(first);

    let attempt = format!("$TIDINGS.job.resume.{id}.1.mail");
    let claim = format!("$TIDINGS.claim.ttl=10m,resume={fence}.planner");
    let mut stranger = connect(&node, &KEY.replace('5', "6")).await;
    assert_eq!(
        first_message(&mut stranger, &attempt).await.1["code"],
        "stopped"
    );
    assert_eq!(
        first_message(&mut stranger, &claim).await.1["code"],
        "expired"
    );
    let mut second = connect(&node, KEY).await;
    let (words, _) = first_message(&mut second, &attempt).await;
    assert!(words[3].starts_with("$TIDINGS.job.attempt."), "{words:?}");
    assert_eq!(first_message(&mut second, &claim).await.1["fence"], fence);

    drop(second);
    let successor = first_message(&mut stranger, "$TIDINGS.claim.ttl=10m.planner")
        .await
        .1;
    assert!(successor["fence"].as_u64() > fence.as_u64());
    first_message(&mut stranger, "$TIDINGS.job.work.1.mail").await;
    assert_eq!(
        json(&node, &["show", &id])["last_error"],
        "the worker ended without an answer"
    );
}

#[tokio::test]
async fn running_job_takes_a_claim_during_a_drain() {
    let node = Node::start(&[]);
    run(&node, &["submit", "mail", "{}"]);
    let mut worker = Client::connect(&node.client).await;
    first_message(&mut worker, "$TIDINGS.job.work.1.mail").await;
    node.running.signal(Signal::USR2);
    node.running.says("asking clients to move");
    assert_eq!(
        first_message(&mut worker, "$TIDINGS.claim.outbox").await.1["event"],
        "held"
    );
}
