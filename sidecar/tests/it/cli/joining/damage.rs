//! Files that a crash or a full disk has damaged.

use std::fs;

use tidings_servers::auth::hash_token;

use super::{Machines, set_up, stop};
use crate::cli::certificates::has_links;
use crate::cli::process::{Node, complaint, printed, tidings, until};

#[test]
fn node_with_an_empty_policy_serves_nobody_until_a_peer_has_replaced_it() {
    let machines = Machines::new();
    let first = machines.init(&[]);
    let second = Node::of(machines.join(2, &machines.token(&[])));
    let (source, hash) = (machines.dir(9), hash_token("secret"));
    let policy =
        format!("[roles.all]\nwork = '>'\n[[identities]]\nname='a'\nrole='all'\ntoken='{hash}'");
    fs::write(&source, policy).unwrap();
    let tls = machines.dir(1) + "/tls";
    printed(&["policy", "sign", &source, "--ca-dir", &tls]);
    let stored = machines.data(2, "policy.signed");
    until("the policy is stored", || stored.exists());
    [first, second].into_iter().for_each(stop);

    fs::write(&stored, "").unwrap();
    fs::write(machines.data(2, "incarnation"), "").unwrap();
    let second = Node::of(machines.run(2));
    let publishes = |token| {
        let mut command = tidings(&["pub", "a", "", "--server", &second.client]);
        let output = command.env("TIDINGS_TOKEN", token).output();
        output.unwrap().status.success()
    };
    assert!(!publishes("secret") && !publishes(""));
    let _first = Node::of(machines.run(1));
    until("it has the policy", || publishes("secret"));
    assert!(!publishes(""));
    until("it is stored again", || fs::read(&stored).unwrap() != b"");
}

#[cfg(target_os = "linux")]
#[test]
fn node_starts_on_a_full_disk() {
    let machines = Machines::new();
    let first = machines.init(&[]);
    set_up(machines.join(2, &machines.token(&[])));
    let fill = r#"mkdir -p "$0" && mount -t tmpfs -o size=4k none "$0" &&
                  head -c 4096 /dev/zero >"$0/ballast" && exec "$@""#;
    let (run, mut on_full_disk) = (machines.run(2), std::process::Command::new("unshare"));
    on_full_disk.args(["--map-root-user", "--mount", "sh", "-c", fill]);
    on_full_disk
        .arg(machines.data(2, ""))
        .arg(run.get_program());
    on_full_disk.args(run.get_args());
    let second = Node::of(on_full_disk);
    second.running.has_said("No space left");
    has_links(&first, 1);
}

#[test]
fn init_resumes_after_any_of_its_files() {
    let written = ["ca-key.pem", "ca.pem", "node-key.pem", "node.pem"];
    let machines = Machines::new();
    for count in 1..written.len() {
        let number = u16::try_from(count).unwrap();
        set_up(machines.on(number, &["init"]));
        let key = fs::read(machines.tls(number, written[0])).unwrap();
        for file in fs::read_dir(machines.tls(number, "")).unwrap() {
            let file = file.unwrap();
            if !written[..count].contains(&file.file_name().to_str().unwrap()) {
                fs::remove_file(file.path()).unwrap();
            }
        }
        fs::remove_file(machines.tls(number, "../tidings.toml")).unwrap();
        stop(Node::of(machines.on(number, &["init"])));
        assert_eq!(fs::read(machines.tls(number, written[0])).unwrap(), key);
    }
}

#[test]
fn check_before_a_reload_fails_for_a_damaged_file() {
    let unit = include_str!("../../../../packaging/tidings.service");
    let reload = unit.lines().find(|line| line.starts_with("ExecReload="));
    assert!(reload.unwrap().contains("tidings config check"));

    let machines = Machines::new();
    set_up(machines.on(1, &["init"]));
    let settings = format!("{}/tidings.toml", machines.dir(1));
    let check = ["config", "check", "--config", &settings];
    printed(&check);
    fs::write(machines.tls(1, "policy.signed"), "cut").unwrap();
    assert!(complaint(tidings(&check)).contains("policy.signed"));
}
