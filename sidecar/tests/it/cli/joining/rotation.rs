//! `tidings tls ca rotate`.

use std::fs;
use std::process::Command;
use std::time::Duration;

use futures::StreamExt;
use serde_json::Value;
use tidings::Identity;
use tidings_servers::auth::hash_token;
use tokio::time::{sleep, timeout};

use super::{Machines, doctor_says, is_refused, set_up, stop};
use crate::DEADLINE;
use crate::cli::certificates::has_links;
use crate::cli::process::{Node, Running, complaint, printed, text, tidings, until};

const COPY: u16 = 9;

fn ca(machines: &Machines, arguments: &[&str]) -> Command {
    tidings(&[&["tls", "ca"], arguments, &["--dir", &machines.dir(1)]].concat())
}

#[track_caller]
fn prints(mut command: Command, expected: &str) {
    let output = command.output().unwrap();
    assert!(
        output.status.success() && text(&output.stdout).contains(expected),
        "{output:?}"
    );
}

fn until_finished(machines: &Machines) {
    until("the rotation is finished", || {
        text(&ca(machines, &["status"]).output().unwrap().stdout).contains("is finished")
    });
}

fn identity(machines: &Machines, number: u16) -> Identity {
    Identity::load(&machines.tls(number, "")).unwrap()
}

fn cluster<const N: usize>(machines: &Machines) -> [Node; N] {
    let nodes = std::array::from_fn(|index| match index {
        0 => machines.init(&[]),
        _ => Node::of(machines.join(index as u16 + 1, &machines.token(&[]))),
    });
    nodes.iter().for_each(|node| has_links(node, N - 1));
    nodes
}

#[tokio::test(flavor = "multi_thread")]
async fn rotation_loses_no_message_and_shuts_out_a_stolen_copy() {
    let machines = Machines::new();
    let [first, second, third] = cluster(&machines);
    machines.copy(1, COPY);
    let publisher = async_nats::connect(&second.client).await.unwrap();
    let subscriber = async_nats::connect(&third.client).await.unwrap();
    let mut messages = subscriber.subscribe("numbers").await.unwrap();
    until("n2 knows the subscriber", || {
        printed(&["members", "numbers", "--http", &second.http]).contains("n3")
    });
    let rotate = ca(&machines, &["rotate"]);
    let rotating = std::thread::spawn(|| prints(rotate, "is finished"));
    let mut sent = 0;
    while !rotating.is_finished() {
        publisher
            .publish("numbers", sent.to_string().into())
            .await
            .unwrap();
        sent += 1;
        sleep(Duration::from_millis(1)).await;
    }
    rotating.join().unwrap();
    for number in 0..sent {
        let message = timeout(DEADLINE, messages.next()).await.unwrap().unwrap();
        assert_eq!(message.payload, number.to_string());
    }
    doctor_says(&third, &["n1 renews the certificate."]);

    assert_ne!(
        identity(&machines, 1).key(),
        identity(&machines, COPY).key()
    );
    let stolen = machines.dir(COPY) + "/tls";
    let forged = machines.dir(8);
    printed(&[
        "tls",
        "cert",
        "create",
        "--node=n8",
        "--ca-dir",
        &stolen,
        "--dir",
        &forged,
    ]);
    fs::copy(machines.tls(1, "ca.pem"), format!("{forged}/ca.pem")).unwrap();
    let _thief = Node::start(&[
        "--tls-dir",
        &forged,
        "--listen",
        &machines.addr(8),
        "--seed",
        &machines.addr(3),
    ]);
    third.running.has_said("not from the cluster's authority");
    has_links(&first, 2);
}

#[test]
fn nodes_that_are_off_follow_a_rotation_when_they_return() {
    let machines = Machines::new();
    let [first, second, third] = cluster(&machines);
    let old_token = machines.token(&[]);
    stop(third);
    prints(ca(&machines, &["rotate"]), "n3 is off");
    doctor_says(&second, &["The old authority is still trusted"]);
    is_refused(machines.join(4, &old_token), "has replaced its authority");

    // A node that has moved accepts one that has not, also without the issuer.
    stop(first);
    let third = Node::of(machines.run(3));
    has_links(&third, 1);
    stop(second);
    let _first = Node::of(machines.run(1));
    until_finished(&machines);
    assert!(complaint(ca(&machines, &["rotate", "--finish"])).contains("no rotation is under way"));

    let second = Node::of(machines.run(2));
    until("n2 retires the old authority", || {
        identity(&machines, 2).authorities().len() == 1
    });
    has_links(&second, 2);
    // A start script still has its old line.
    assert!(set_up(machines.join(2, &old_token)).contains("was set up before"));
}

#[test]
fn node_that_a_rotation_has_left_behind_joins_again_under_its_name() {
    let machines = Machines::new();
    let [first, second] = cluster(&machines);
    stop(second);
    prints(ca(&machines, &["rotate"]), "n2 is off");
    prints(ca(&machines, &["rotate", "--finish"]), "left behind");
    let second = Node::of(machines.run(2));
    assert!(!doctor_says(&second, &["has missed a rotation"]));
    stop(second);
    let _second = Node::of(machines.join(2, &machines.token(&[])));
    has_links(&first, 1);
}

#[test]
fn policy_revocations_and_the_senders_of_jobs_outlive_a_rotation() {
    let machines = Machines::new();
    let [first, second] = cluster(&machines);
    set_up(machines.join(4, &machines.token(&[])));
    machines.revoke("n4");
    let source = machines.dir(COPY);
    let hash = hash_token("secret");
    let policy = format!(
        "[roles.all]\nwork = '>'\nview='everything'\n[[identities]]\nname='ann'\nrole='all'\ntoken='{hash}'"
    );
    fs::write(&source, policy).unwrap();
    printed(&[
        "policy",
        "sign",
        &source,
        "--ca-dir",
        &(machines.dir(1) + "/tls"),
    ]);
    second
        .running
        .has_said("clients are served by the cluster's policy");
    let as_ann = |arguments: &[&str]| {
        text(
            &tidings(arguments)
                .env("TIDINGS_TOKEN", "secret")
                .output()
                .unwrap()
                .stdout,
        )
    };
    let id = as_ann(&["job", "submit", "mail", "x", "--server", &second.client]);
    prints(ca(&machines, &["rotate"]), "is finished");

    // The new node gets the job from n1, and has to check the signature of n2.
    stop(second);
    let third = Node::of(machines.join(3, &machines.token(&[])));
    is_refused(
        machines.join_as(5, "n4", &machines.token(&[])),
        "`n4` is revoked",
    );
    let shown = || {
        let json = as_ann(&[
            "job",
            "show",
            id.trim(),
            "--json",
            "--server",
            &third.client,
        ]);
        serde_json::from_str::<Value>(&json).unwrap_or_default()
    };
    until("n3 sees the job", || shown()["owner"] == "n1");
    until("n1 sees n3", || {
        as_ann(&["nodes", "--http", &first.http]).contains("n3")
    });
    stop(first);
    until("n3 has the job", || shown()["owner"] == "n3");
    assert!(shown().to_string().contains("\"ann\""), "{}", shown());

    drop(third);
    let alone = Node::of(machines.run(2));
    let publish = || tidings(&["pub", "a", "", "--server", &alone.client]);
    complaint(publish());
    assert!(
        publish()
            .env("TIDINGS_TOKEN", "secret")
            .status()
            .unwrap()
            .success()
    );
}

#[test]
fn issuer_that_dies_between_two_files_completes_its_rotation() {
    let machines = Machines::new();
    let [mut first, second] = cluster(&machines);
    for file in ["ca-key.pem", "node.pem"] {
        // A directory in the place of the temporary file makes the write fail.
        let obstacle = machines.tls(1, &format!(".{file}.new"));
        fs::create_dir(&obstacle).unwrap();
        let (code, said) = Running::start(ca(&machines, &["rotate"])).end();
        assert!(code == Some(1) && said.contains(file), "{said}");
        assert!(
            complaint(tidings(&["token", "--dir", &machines.dir(1)])).contains("half replaced")
        );
        drop(first);
        fs::remove_dir(obstacle).unwrap();
        first = Node::of(machines.run(1));
        first.running.has_said("retired the old authority");
        until_finished(&machines);
        assert_eq!(
            identity(&machines, 1).authorities(),
            identity(&machines, 2).authorities()
        );
    }
    doctor_says(&second, &["n1 renews the certificate."]);
}

#[test]
fn backup_of_the_issuer_admits_renews_and_rotates_on_another_machine() {
    let machines = Machines::new();
    let first = machines.init(&[]);
    let backup = machines.dir(COPY);
    let tar = |arguments: &[&str]| {
        assert!(
            Command::new("tar")
                .args(arguments)
                .status()
                .unwrap()
                .success()
        )
    };
    tar(&["-czf", &backup, "-C", &machines.dir(1), "tls"]);
    let second = Node::of(machines.join(2, &machines.token(&[])));
    has_links(&first, 1);
    stop(first);

    let other = Machines::new();
    fs::create_dir(other.dir(1)).unwrap();
    tar(&["-xzf", &backup, "-C", &other.dir(1)]);
    set_up(other.on(1, &["init"]));
    let mut moved = other.run(1);
    moved.args(["--seed", &machines.addr(2)]);
    let moved = Node::of(moved);
    let _third = Node::of(other.join(3, &other.token(&[])));
    has_links(&moved, 2);
    doctor_says(&second, &["n1 renews the certificate."]);
    // A thief of the key could have made the certificate of n2 just as well.
    assert!(complaint(ca(&other, &["rotate"])).contains("no token is on record for n2,"));
    prints(
        ca(&other, &["rotate", "--confirm"]),
        "moved with the first one: n2, n3.",
    );
    doctor_says(&second, &["n1 renews the certificate."]);
}

#[test]
fn doctor_names_a_key_that_does_not_fit_the_authority() {
    let machines = Machines::new();
    let first = machines.init(&[]);
    printed(&[
        "tls",
        "ca",
        "create",
        "--dir",
        &(machines.dir(COPY) + "/tls"),
    ]);
    fs::copy(
        machines.tls(COPY, "ca-key.pem"),
        machines.tls(1, "ca-key.pem"),
    )
    .unwrap();
    let cause = "the private key does not belong to the authority's certificate";
    doctor_says(&first, &[cause]);
    assert!(complaint(ca(&machines, &["rotate"])).contains(cause));
}
