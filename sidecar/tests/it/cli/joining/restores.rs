//! Machines that are restored from a backup, moved or cloned.

use std::fs;

use rustix::process::Signal;
use tidings::identity::RevocationList;

use super::{Machines, set_up, stop};
use crate::cli::certificates::has_links;
use crate::cli::process::{Node, Running, output, text, tidings, until};

const BACKUP: u16 = 9;

fn restore_first(machines: &Machines, first: Node) {
    stop(first);
    fs::remove_dir_all(machines.dir(1)).unwrap();
    machines.copy(BACKUP, 1);
}

#[test]
fn restored_authority_revokes_and_keeps_the_later_revocations() {
    let machines = Machines::new();
    set_up(machines.on(1, &["init", "--node", "n1"]));
    machines.copy(1, BACKUP);
    let first = Node::of(machines.run(1));
    let [second, third] = [2, 3].map(|n| Node::of(machines.join(n, &machines.token(&[]))));
    has_links(&first, 2);
    let revokes = |name: &str| {
        let stored = fs::read(machines.data(2, "revoked.list")).unwrap_or_default();
        let lists = RevocationList::parse_all(&stored).unwrap_or_default();
        lists
            .iter()
            .any(|list| list.revoked_at(&name.parse().unwrap()).is_some())
    };
    ["old1", "old2"]
        .into_iter()
        .for_each(|n| machines.revoke(n));
    until("the cluster knows both", || revokes("old2"));

    restore_first(&machines, first);
    machines.revoke("n3");
    let _first = Node::of(machines.run(1));
    third.running.has_said("our certificate is revoked");
    until("it is stored", || revokes("n3"));
    assert!(revokes("old1") && revokes("old2"));
    has_links(&second, 1);
}

#[test]
fn member_renews_although_the_backup_is_older_and_a_policy_is_damaged() {
    let machines = Machines::new();
    set_up(machines.on(1, &["init", "--node", "n1", "--valid-for", "30s"]));
    machines.copy(1, BACKUP);
    let first = Node::of(machines.run(1));
    set_up(machines.join(2, &machines.token(&[])));
    restore_first(&machines, first);
    let _first = Node::of(machines.run(1));
    let second = Node::of(machines.run(2));
    fs::write(machines.tls(2, "policy.signed"), "cut").unwrap();
    second.running.has_said("renewed the node's certificate");
}

#[test]
fn first_node_finds_its_cluster_from_a_new_address() {
    let machines = Machines::new();
    let first = machines.init(&[]);
    let second = Node::of(machines.join(2, &machines.token(&[])));
    until("the peer is stored", || machines.data(1, "peers").exists());
    stop(first);
    let (mut moved, addr) = (machines.run(1), machines.addr(5));
    moved.args(["--listen", &addr, "--advertise", &addr]);
    let moved = Node::of(moved);
    has_links(&moved, 1);
    has_links(&second, 1);
}

#[test]
fn clone_does_not_displace_its_original_and_both_say_so() {
    let machines = Machines::new();
    let first = machines.init(&[]);
    set_up(machines.join(2, &machines.token(&[])));
    machines.copy(2, 3);
    let original = Node::of(machines.run(2));
    has_links(&first, 1);
    let settings = format!("{}/tidings.toml", machines.dir(3));
    let text = fs::read_to_string(&settings).unwrap();
    fs::write(settings, text.replace(&machines.addr(2), &machines.addr(3))).unwrap();
    let mut clone = machines.run(3);
    clone.arg("--data-dir").arg(machines.data(3, ""));
    let clone = Node::of(clone);
    clone.running.has_said("already runs at");
    original.running.has_said("perhaps from a cloned disk");
    let nodes = first.nodes();
    let mut live = nodes.iter().filter(|node| node["live"] == true);
    let second = live.find(|node| node["node"] == "n2").unwrap();
    assert_eq!(second["addr"], machines.addr(2));
}

#[test]
fn first_node_that_has_lost_its_vote_founds_no_second_cluster() {
    let machines = Machines::new();
    let first = machines.init(&[]);
    let second = Node::of(machines.join(2, &machines.token(&[])));
    until("both nodes vote", || {
        text(&output(&["voters", "--http", &second.http]).stdout).contains("n1")
            && text(&output(&["voters", "--http", &first.http]).stdout).contains("n2")
    });
    stop(first);
    second.running.signal(Signal::STOP);
    fs::remove_dir_all(machines.data(1, "")).unwrap();

    let first = Node::of(machines.run(1));
    let mut claim = tidings(&["claim", "planner", "--server", &first.client]);
    claim.args(["--", "true"]);
    let claim = Running::start(claim);
    claim.has_said("--give-up-missing");
    second.running.signal(Signal::CONT);
    assert_eq!(claim.end().0, Some(0));
}
