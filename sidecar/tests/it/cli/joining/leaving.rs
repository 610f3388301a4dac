//! `tidings leave`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::{Machines, is_refused, set_up, stop};
use crate::cli::certificates::has_links;
use crate::cli::process::{Node, complaint, printed, text, tidings, until};

fn leave(machines: &Machines, number: u16) -> Command {
    tidings(&["leave", "--dir", &machines.dir(number)])
}

/// Expects a refusal, and runs the `tidings leave` that it advises in a shell. Returns its output.
#[track_caller]
fn follow_advice(mut refused: Command, reason: &str) -> String {
    let output = refused.output().unwrap();
    let said = text(&output.stderr);
    assert!(!output.status.success() && said.contains(reason), "{said}");
    let advice = said
        .split('`')
        .find(|part| part.starts_with("tidings leave"));
    let mut shell = Command::new("/bin/sh");
    shell.env("PATH", Path::new(refused.get_program()).parent().unwrap());
    let output = shell.args(["-c", advice.unwrap()]).output().unwrap();
    assert!(output.status.success(), "{}", text(&output.stderr));
    text(&output.stdout)
}

fn entries(dir: impl AsRef<Path>) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).unwrap();
    entries.map(|entry| entry.unwrap().path()).collect()
}

fn submit(node: &Node) {
    printed(&[
        "job",
        "submit",
        "mail",
        "hi",
        "--copies",
        "1",
        "--server",
        &node.client,
    ]);
}

fn has_job(node: &Node) -> bool {
    printed(&["job", "list", "--server", &node.client]).contains("mail")
}

#[test]
fn node_hands_its_jobs_over_leaves_and_returns_under_its_name() {
    let machines = Machines::new();
    let first = machines.init(&[]);
    let second = Node::of(machines.join(2, &machines.token(&[])));
    has_links(&second, 1);
    second.running.has_said("node is up");
    submit(&second);
    let notes = machines.data(2, "notes.txt");
    fs::write(&notes, "the user's own").unwrap();
    let leave = || printed(&["leave", "--dir", &machines.dir(2)]);
    assert!(leave().contains("has left"));
    assert_eq!(second.running.end().0, Some(0));
    assert!(has_job(&first));
    assert_eq!(entries(machines.data(2, "")), [notes]);
    assert!(leave().contains("nothing has changed"));

    has_links(&Node::of(machines.join(2, &machines.token(&[]))), 1);
}

#[test]
fn machine_follows_the_advice_into_another_cluster_and_brings_no_job() {
    let machines = Machines::new();
    let first = machines.init(&[]);
    let trial = Node::of(machines.on(2, &["init", "--node", "n2"]));
    submit(&trial);
    let key = fs::read(machines.tls(2, "ca-key.pem")).unwrap();
    let token = machines.token(&[]);
    is_refused(machines.join(2, &token), "run `tidings leave --dir");
    let said = follow_advice(
        leave(&machines, 2),
        "no other node has taken 1 unfinished job",
    );
    assert!(
        said.contains("1 unfinished job") && said.contains("authority's key"),
        "{said}"
    );
    let [former] = entries(machines.dir(2)).try_into().unwrap();
    assert_eq!(fs::read(former.join("tls/ca-key.pem")).unwrap(), key);

    let second = Node::of(machines.join(2, &token));
    has_links(&first, 1);
    assert!(!has_job(&second));
    assert!(has_job(&Node::start(&[
        "--data-dir",
        former.join("data").to_str().unwrap()
    ])));
}

#[test]
fn first_node_and_crashed_node_leave_only_with_force() {
    let machines = Machines::new();
    let first = machines.init(&[]);
    let second = Node::of(machines.join(2, &machines.token(&[])));
    until("the peer is stored", || machines.data(1, "peers").exists());
    follow_advice(leave(&machines, 1), "first node");
    assert_eq!(first.running.end().0, Some(0));
    submit(&second);
    drop(second);
    follow_advice(leave(&machines, 2), "may not have handed over");
    assert!(set_up(machines.on(2, &["init"])).contains("is set up"));
}

#[test]
fn interrupted_leave_is_finished_by_the_next() {
    let machines = Machines::new();
    let moved = ["tls/node.pem", "tls/ca-key.pem", "data"];
    for (number, count) in (1..).zip(0..=moved.len()) {
        stop(Node::of(machines.on(number, &["init"])));
        let dir = PathBuf::from(machines.dir(number));
        let leaving = dir.join("tidings-leaving");
        fs::create_dir_all(leaving.join("tls")).unwrap();
        for name in &moved[..count] {
            fs::rename(dir.join(name), leaving.join(name)).unwrap();
        }
        follow_advice(
            machines.on(number, &["init", "--no-start"]),
            "not finished leaving",
        );
        let [former] = entries(&dir).try_into().unwrap();
        assert!(moved.iter().all(|name| former.join(name).exists()));
    }
}

#[test]
fn leave_refuses_if_the_settings_do_not_name_the_nodes_own_data() {
    let machines = Machines::new();
    let _other = machines.init(&[]);
    set_up(machines.on(2, &["init"]));
    let mut run = machines.run(2);
    run.args(["--data-dir", &machines.dir(9)]);
    let _elsewhere = Node::of(run);
    assert!(complaint(leave(&machines, 2)).contains("another data directory"));

    let settings = machines.dir(2) + "/tidings.toml";
    let text = fs::read_to_string(&settings).unwrap();
    fs::write(settings, text.replace("n2/data", "n1/data")).unwrap();
    assert!(complaint(leave(&machines, 2)).contains("of another cluster"));
}

#[test]
fn directory_of_another_program_stays_as_it_is() {
    let machines = Machines::new();
    fs::create_dir_all(machines.tls(1, "")).unwrap();
    fs::write(machines.tls(1, "ca.pem"), "of a web server").unwrap();
    assert!(
        printed(&["leave", "--force", "--dir", &machines.dir(1)]).contains("nothing has changed")
    );
    assert!(machines.tls(1, "ca.pem").exists());
}
