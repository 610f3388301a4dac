//! `init` and `join` on a machine that has had a node before.

use std::fs;

use super::{Machines, doctor_says, is_refused, set_up, stop};
use crate::cli::certificates::has_links;
use crate::cli::process::{Node, printed, text};
use crate::cli::start::User;

#[test]
fn settings_of_an_earlier_cluster_get_a_seed_and_doctor_misses_it() {
    let machines = Machines::new();
    let _first = machines.init(&[]);
    set_up(machines.on(2, &["init"]));
    fs::remove_dir_all(machines.tls(2, "")).unwrap();
    let settings = machines.dir(2) + "/tidings.toml";
    let earlier = fs::read_to_string(&settings).unwrap() + "[gossip] # mine\n";
    fs::write(&settings, &earlier).unwrap();
    let token = machines.token(&[]);
    assert!(set_up(machines.join(2, &token)).contains("to `seeds`"));
    assert!(fs::read_to_string(&settings).unwrap().ends_with(&earlier));

    // Release 0.4 left machines in this state.
    fs::write(&settings, &earlier).unwrap();
    let stranded = Node::of(machines.run(2));
    assert_eq!(
        printed(&["ready", "--http", &stranded.http]),
        "ready, alone\n"
    );
    assert!(!doctor_says(&stranded, &["its settings have no seeds"]));
    is_refused(machines.join(2, &token), "still runs with its old seeds");
    stop(stranded);
    has_links(&Node::of(machines.run(2)), 1);
}

#[test]
fn seeds_of_an_earlier_cluster_are_replaced() {
    let machines = Machines::new();
    let _earlier = machines.init(&[]);
    set_up(machines.join(2, &machines.token(&[])));
    fs::remove_dir_all(machines.tls(2, "")).unwrap();
    let _later = Node::of(machines.on(3, &["init", "--node", "n3"]));
    let line = printed(&["token", "--node", "n2", "--dir", &machines.dir(3)]);
    let words: Vec<_> = line.split_whitespace().skip(1).collect();
    has_links(&Node::of(machines.on(2, &words)), 1);
    let settings = fs::read_to_string(machines.dir(2) + "/tidings.toml").unwrap();
    assert!(!settings.contains(&machines.addr(1)), "{settings}");
}

#[test]
fn join_of_a_revoked_node_fails_until_it_has_a_token_for_its_name() {
    let machines = Machines::new();
    let first = machines.init(&[]);
    set_up(machines.join(2, &machines.token(&[])));
    machines.revoke("n2");
    first
        .running
        .has_said("reloaded certificates and revocations");
    is_refused(
        machines.join(2, &machines.token(&[])),
        "`tidings token --node n2`",
    );
    has_links(
        &Node::of(machines.join(2, &machines.token(&["--node", "n2"]))),
        1,
    );
}

#[test]
fn damaged_certificate_and_another_authority_are_named_with_the_next_step() {
    let machines = Machines::new();
    let first = machines.init(&[]);
    assert!(doctor_says(
        &first,
        &["This first node knows no other node"]
    ));
    set_up(machines.join(2, &machines.token(&[])));
    fs::write(machines.tls(2, "node.pem"), "").unwrap();
    let token = machines.token(&["--node", "n2"]);
    is_refused(machines.join(2, &token), "delete node.pem and ca.pem");
    for name in ["node.pem", "ca.pem"] {
        fs::remove_file(machines.tls(2, name)).unwrap();
    }
    set_up(machines.join(2, &token));

    stop(first);
    assert!(set_up(machines.join(2, &token)).contains("does not reach"));
    fs::remove_dir_all(machines.dir(1)).unwrap();
    let _other = machines.init(&[]);
    is_refused(machines.join(2, &token), "join with a new token");
}

#[test]
fn background_node_becomes_a_member_with_its_jobs() {
    let machines = Machines::new();
    let run = |user: &User, line: &str| {
        let words: Vec<_> = line.split_whitespace().collect();
        let output = user.tidings(&words).output().unwrap();
        assert!(output.status.success(), "{line}: {}", text(&output.stderr));
        text(&output.stdout)
    };
    let [alice, bob] = ["alice", "bob"].map(|name| {
        let user = User::new();
        user.start();
        run(
            &user,
            &format!("job submit mail.{name} hi --server {}", user.client),
        );
        user
    });
    let line = run(
        &alice,
        &format!("init --node n1 --listen {}", machines.addr(1)),
    );
    let join = line.strip_prefix("tidings ").unwrap();
    let join = |name| format!("{join} --node {name} --listen {}", machines.addr(2));
    let before = bob.pid();
    is_refused(
        bob.tidings(&join("n1").split_whitespace().collect::<Vec<_>>()),
        "has the name",
    );
    assert_eq!(bob.pid(), before, "a refusal disturbs no agent");
    run(&bob, &join("n2"));
    let jobs = || run(&bob, &format!("job list --server {}", bob.client));
    assert!(jobs().contains("mail.alice") && jobs().contains("mail.bob"));

    run(&bob, "leave");
    assert_eq!(bob.start()["started"], true);
    assert!(!jobs().contains("mail"));
}
