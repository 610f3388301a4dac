//! A schedule stops when its identity loses the right.

use rustix::process::Signal;
use serde_json::Value;

use super::*;
use crate::cli::process::until;

/// Returns rules with these identities. Clients without a token may do everything, too.
fn rules(names: &[&str]) -> String {
    let named: String = names.iter().map(|name| identity(name, "all")).collect();
    named
        + "[[identities]]\nname = 'guest'\nrole = 'all'\nanonymous = true\n[roles.all]\nwork = '>'\nview = 'everything'\n"
}

fn start(ca: &Ca, name: &str, settings: &str, seed: Option<&Node>) -> Node {
    let file = ca.at(&format!("{name}.toml"));
    fs::write(&file, settings).unwrap();
    let seed = seed.map(addr);
    let mut arguments = vec!["--config", &file];
    arguments.extend(seed.iter().flat_map(|seed| ["--seed", seed]));
    let node = ca.start(name, &arguments);
    until("it has joined", || {
        seed.is_none()
            || node
                .nodes()
                .iter()
                .filter(|node| node["live"] == true)
                .count()
                == 2
    });
    node
}

fn stop(node: Node) {
    node.running.signal(Signal::TERM);
    assert_eq!(node.running.end().0, Some(0));
}

/// Submits a schedule on the topic that has the name of the identity.
fn schedule(node: &Node, identity: &str) -> String {
    let mut command = tidings(&["job", "submit", identity, "x", "--name=n", "--every=1s"]);
    command
        .args(["--server", &node.client])
        .env("TIDINGS_TOKEN", identity);
    text(&command.output().unwrap().stdout).trim().to_owned()
}

fn job(node: &Node, verb: &str, id: &str) -> Value {
    serde_json::from_str(&printed(&[
        "job",
        verb,
        id,
        "--json",
        "--server",
        &node.client,
    ]))
    .unwrap()
}

/// Waits until the schedule has been due, and returns its state after that.
fn next_state(node: &Node, id: &str) -> Value {
    let before = job(node, "show", id)["due_ms"].take();
    until("it has been due", || {
        before.is_null() || job(node, "show", id)["due_ms"] != before
    });
    job(node, "show", id)["state"].take()
}

#[test]
fn submitters_node_decides_about_a_schedule_that_another_node_has_taken_over() {
    let ca = two_nodes();
    let heir = start(&ca, "n1", &rules(&[]), None);
    let origin = start(&ca, "n2", &rules(&["ann", "bob"]), Some(&heir));
    let [ann, bob] = ["ann", "bob"].map(|name| schedule(&origin, name));
    stop(origin);
    assert_eq!(next_state(&heir, &ann), "waiting");

    let origin = start(&ca, "n2", &rules(&["bob"]), Some(&heir));
    until("it fails", || next_state(&heir, &ann) == "failed");
    assert_eq!(next_state(&heir, &bob), "waiting");
    assert_eq!(job(&heir, "show", &ann)["owner"], "n1");

    stop(origin);
    sign(&ca, &rules(&["ann"]));
    until("it fails", || next_state(&heir, &bob) == "failed");
    job(&heir, "retry", &ann);
    assert_eq!(next_state(&heir, &ann), "waiting");

    printed(&["tls", "revoke", "--node=n2", "--ca-dir", &ca.at("ca")]);
    fs::copy(ca.file("ca", "revoked.list"), ca.file("n1", "revoked.list")).unwrap();
    until("it fails", || next_state(&heir, &ann) == "failed");
}

#[test]
fn overdue_schedule_neither_runs_nor_fails_before_its_node_has_the_policy() {
    let ca = two_nodes();
    let node = start(&ca, "n1", &rules(&["ann", "bob"]), None);
    let [ann, bob] = ["ann", "bob"].map(|name| schedule(&node, name));
    stop(node);
    let stopped = std::time::UNIX_EPOCH.elapsed().unwrap();
    std::thread::sleep(std::time::Duration::from_secs(1));

    let node = start(&ca, "n1", "policy = 'required'", None);
    sign(&ca, &rules(&["bob"]));
    node.running
        .says("clients are served by the cluster's policy");
    assert_eq!(next_state(&node, &ann), "failed");
    assert_eq!(next_state(&node, &bob), "waiting");
    let listed = job(&node, "list", "ann");
    for run in listed["jobs"].as_array().unwrap() {
        let changed_ms = u128::from(run["changed_ms"].as_u64().unwrap());
        assert!(
            run["id"] == ann || changed_ms <= stopped.as_millis(),
            "{run}"
        );
    }
}

#[test]
fn paused_schedule_of_a_removed_identity_cannot_be_run() {
    let ca = two_nodes();
    let node = start(&ca, "n1", &rules(&["ann", "bob"]), None);
    let [ann, bob] = ["ann", "bob"].map(|name| schedule(&node, name));
    job(&node, "cancel", &ann);
    stop(node);
    let node = start(&ca, "n1", &rules(&["bob"]), None);
    assert_eq!(job(&node, "run", &bob)["run_of"], bob);
    let refused = tidings(&["job", "run", &ann, "--server", &node.client])
        .output()
        .unwrap();
    assert!(
        text(&refused.stderr).contains("may no longer publish"),
        "{refused:?}"
    );
}
