use super::{Machines, doctor_says, set_up, unresolvable};
use crate::cli::certificates::has_links;
use crate::cli::process::Node;

#[test]
fn doctor_names_a_dead_hub_although_other_peers_remain() {
    let machines = Machines::new();
    let hub = machines.init(&[]);
    let join = |number| Node::of(machines.join(number, &machines.token(&[])));
    let [_second, third] = [2, 3].map(join);
    has_links(&third, 2);
    assert!(doctor_says(&third, &["n1 answers"]));
    drop(hub);
    let cause = format!(
        "{}: the machine answers, but no node listens",
        machines.addr(1)
    );
    let texts = [
        &*format!("PROBLEM  seed         {cause}"),
        &format!("n1 at {cause}"),
    ];
    assert!(!doctor_says(&third, &texts));
}

#[test]
fn doctor_gives_a_cause_for_each_seed() {
    let machines = Machines::new();
    let hub = machines.init(&[]);
    set_up(machines.join(2, &machines.token(&[])));
    machines.revoke("n2");
    hub.running
        .has_said("reloaded certificates and revocations");
    let _stranger = Node::of(machines.on(3, &["init"]));
    let causes = [
        (machines.addr(1), "our certificate is revoked"),
        (
            machines.addr(3),
            "its certificate is not from the cluster's authority",
        ),
        (unresolvable(), "failed to lookup"),
    ];
    let mut run = machines.run(2);
    run.args(causes.iter().flat_map(|(seed, _)| ["--seed", seed]));
    let [revoked, foreign, unresolved] =
        causes.map(|(seed, cause)| format!("seed         {seed}: {cause}"));
    let texts = [&revoked, &foreign, &unresolved, "It is revoked."];
    assert!(!doctor_says(&Node::of(run), &texts));
}
