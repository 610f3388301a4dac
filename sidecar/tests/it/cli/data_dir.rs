//! A data directory belongs to one node of one cluster, and its jobs stay in sight.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use rustix::process::{Signal, geteuid};
use tempfile::TempDir;

use super::certificates::Ca;
use super::process::{Node, Running, output, own_ip, path, printed, text, tidings, until};
use super::start::User;

fn run(data: &str, more: &[&str]) -> Command {
    let mut command = tidings(&["run", "--data-dir", data]);
    for flag in ["--listen", "--client", "--http"] {
        command.args([flag, "127.0.0.1:0"]);
    }
    command.args(more);
    command
}

#[track_caller]
fn is_refused(command: Command, parts: &[&str]) {
    let (code, said) = Running::start(command).end();
    assert_eq!(code, Some(1), "{said}");
    has(&said, parts);
}

#[track_caller]
fn has(said: &str, parts: &[&str]) {
    assert!(parts.iter().all(|part| said.contains(part)), "{said}");
}

/// Returns both outputs of a command, which may fail.
fn said(command: &mut Command) -> String {
    let output = command.output().unwrap();
    text(&output.stdout) + &text(&output.stderr)
}

fn submit(client: &str) {
    printed(&["job", "submit", "invoice", "1", "--server", client]);
}

fn has_the_job(client: &str) {
    let list = || printed(&["job", "list", "--server", client]);
    until("the job is listed", || list().contains("invoice"));
}

/// Runs a node as a user with this home directory, without naming a data directory.
fn run_in(home: &TempDir, arguments: &[&str]) -> Command {
    let mut command = tidings(&["run", "--http=127.0.0.1:0", "--listen=127.0.0.1:0"]);
    command.args(arguments).env("XDG_STATE_HOME", home.path());
    command
}

fn job_count(node: &Node) -> usize {
    printed(&["job", "list", "--server", &node.client])
        .matches("invoice")
        .count()
}

#[test]
fn each_node_of_a_user_finds_its_own_jobs_after_a_restart() {
    let home = tempfile::tempdir().unwrap();
    let ip = own_ip();
    let [first_port, second_port, third_port] = [1, 2, 3].map(|n| format!("--client={ip}:2430{n}"));
    let authorities = [Ca::create(), Ca::create()];
    let [first_tls, second_tls] = authorities.each_ref().map(|ca| {
        ca.certify("n1", &[]);
        format!("--tls-dir={}", ca.at("n1"))
    });
    let any_port = "--client=127.0.0.1:0";
    let settings: [&[&str]; 8] = [
        &[&first_port],
        &[&second_port],
        &[&third_port, "--name=ann"],
        &[any_port, "--name=ann"],
        &[any_port, "--name=bob"],
        &[any_port],
        &[any_port, &first_tls],
        &[any_port, &second_tls],
    ];
    let start = |number: usize| Node::of(run_in(&home, settings[number]));
    let nodes = [0, 1, 2, 3, 4, 5, 6, 7].map(start);
    let twin = start(5);
    for (number, node) in nodes.iter().chain([&twin]).enumerate() {
        printed(&[
            "job",
            "submit",
            &format!("job{number}"),
            "x",
            "--server",
            &node.client,
        ]);
    }
    let has_only = |node: &Node, number: usize| {
        let list = printed(&["job", "list", "--server", &node.client]);
        let found: Vec<_> = (0..9)
            .filter(|n| list.contains(&format!("job{n}")))
            .collect();
        assert_eq!(found, [number]);
    };
    drop(twin);
    has_only(&start(5), 8);
    drop(nodes);
    for number in (0..8).rev() {
        has_only(&start(number), number);
    }
}

#[test]
fn node_does_not_run_alone_at_the_address_of_a_member() {
    let home = tempfile::tempdir().unwrap();
    let state = home.path().join("tidings");
    std::fs::create_dir_all(state.join("data")).unwrap();
    std::fs::write(state.join("data").join(tidings::config::CLUSTER_RECORD), "").unwrap();
    std::fs::write(state.join("tidings.toml"), "").unwrap();
    let refusal = said(&mut run_in(&home, &["--client=127.0.0.1:4222"]));
    assert!(
        refusal.contains("belongs to a member of a cluster"),
        "{refusal}"
    );
}

#[test]
fn commands_find_the_default_directory_and_none_means_none() {
    let home = tempfile::tempdir().unwrap();
    let client = format!("{}:24301", own_ip());
    let config = path(&home, "node.toml");
    fs::write(&config, format!("client = '{client}'")).unwrap();
    let succeeds = |arguments: &[&str]| {
        let mut command = tidings(arguments);
        command
            .env("XDG_STATE_HOME", home.path())
            .env("HOME", home.path());
        let output = command.output().unwrap();
        assert!(output.status.success(), "{}", text(&output.stderr));
    };
    let node = Node::of(run_in(&home, &["--config", &config, "--data-dir=none"]));
    submit(&node.client);
    drop(node);
    assert_eq!(fs::read_dir(&home).unwrap().count(), 1);

    let node = Node::of(run_in(&home, &["--config", &config]));
    submit(&node.client);
    succeeds(&["reload", "--config", &config]);
    succeeds(&["backup", &path(&home, "backup"), "--config", &config]);
    assert_eq!(job_count(&node), 1);
    drop(node);
    succeeds(&["start", "--client", &client]);
    let list = said(&mut tidings(&["job", "list", "--server", &client]));
    succeeds(&["stop", "--client", &client]);
    has(&list, &["invoice"]);
}

#[test]
fn node_that_cannot_store_its_jobs_asks_for_a_directory_or_for_none() {
    let home = tempfile::tempdir().unwrap();
    // Not even root can create a directory in a file.
    fs::write(path(&home, "tidings"), "").unwrap();
    is_refused(run_in(&home, &["--client=none"]), &["--data-dir none"]);
}

fn doctor(node: &Node) -> String {
    said(&mut tidings(&["doctor", "--http", &node.http]))
}

#[test]
fn second_node_is_refused_but_a_restart_waits_for_a_node_that_leaves() {
    let root = tempfile::tempdir().unwrap();
    let data = path(&root, "data");
    let first = Node::of(run(&data, &[]));
    is_refused(run(&data, &[]), &[&data, "in use by another node (process"]);

    // The client keeps the node from ending its drain.
    let _client = first.subscriber(&["a"]);
    first.running.signal(Signal::USR2);
    let lock = root.path().join("data/lock");
    until("it leaves", || fs::read(&lock).unwrap().is_empty());
    first.running.signal(Signal::STOP);
    let second = Running::start(run(&data, &[]));
    second.says("waiting for another node");
    drop(first);
    second.says("listening");
}

#[test]
fn directory_joins_one_cluster_and_refuses_others_also_of_the_same_name() {
    let user = User::new();
    let init = |name: &str, cluster: &str| {
        let dir = path(&user.state, name);
        let mut init = tidings(&["init", "--no-start", "--node", "n1", "--dir", &dir]);
        init.args(["--cluster", cluster, "--listen", &user.client]);
        init.args(["--client", &user.client, "--http", &user.http]);
        has(&said(&mut init), &["is set up"]);
        dir + "/tls"
    };
    let prod = init("prod", "prod");
    let namesake = init("namesake", "prod");
    let test = init("tidings", "test");
    let data = path(&user.state, "tidings/data");
    let member = |tls| run(&data, &["--tls-dir", tls]);
    submit(&Node::of(run(&data, &[])).client);
    has_the_job(&Node::of(member(&prod)).client);
    let alone = doctor(&Node::of(run(&data, &[])));
    has(&alone, &["`prod`, but this node has no certificates"]);

    let record = format!("{data}/cluster.json");
    is_refused(member(&test), &["`prod`", "`test`", &record]);
    is_refused(member(&namesake), &["another authority"]);
    is_refused(run(&data, &["--cluster", "test"]), &["another cluster"]);
    let mut doctor = user.tidings(&["doctor"]);
    doctor.env("TIDINGS_SERVER", &user.client);
    has(&said(&mut doctor), &["cannot start", "another cluster"]);

    fs::remove_file(&record).unwrap();
    has_the_job(&Node::of(member(&test)).client);
    fs::write(&record, "{").unwrap();
    drop(Node::of(member(&test)));
    is_refused(member(&prod), &["another cluster"]);
}

#[test]
fn new_name_or_manual_authority_keeps_the_jobs_and_warns_once() {
    let (old, new) = (Ca::create(), Ca::create());
    let start = |ca: &Ca, node| {
        ca.certify(node, &[]);
        Node::of(run(&old.at("data"), &["--tls-dir", &ca.at(node)]))
    };
    submit(&start(&old, "n1").client);
    for (name, warning) in [("n1", "another authority"), ("n2", "another name")] {
        let node = start(&new, name);
        has(&doctor(&node), &["the data of node `n1`", warning]);
        has_the_job(&node.client);
    }
    assert!(!doctor(&start(&new, "n2")).contains("the data of"));
}

/// Makes the modes of files apply to a command, also if root runs the test.
fn unprivileged(command: Command) -> Command {
    if !geteuid().is_root() {
        return command;
    }
    let mut setpriv = Command::new("setpriv");
    setpriv.args(["--bounding-set=-all", "--inh-caps=-all"]);
    setpriv.arg(command.get_program()).args(command.get_args());
    setpriv
}

#[test]
fn store_without_permission_is_named_by_doctor_and_prevents_a_start() {
    let root = tempfile::tempdir().unwrap();
    let (data, store) = (path(&root, "data"), path(&root, "data/jobs.redb"));
    let node = Node::of(unprivileged(run(&data, &[])));
    fs::write(&store, "").unwrap();
    fs::set_permissions(&store, Permissions::from_mode(0o000)).unwrap();
    output(&["job", "submit", "a", "1", "--server", &node.client]);
    let cause = ["permission denied", &store, "chown -R"];
    let report = doctor(&node);
    has(&report, &cause);
    assert!(!report.contains("full"), "{report}");
    drop(node);
    is_refused(unprivileged(run(&data, &[])), &cause);
}

#[test]
fn start_status_and_doctor_say_where_the_jobs_are() {
    let user = User::new();
    let with = |state_home: &str, command| {
        let mut command = user.tidings(&[command]);
        command.env("TIDINGS_SERVER", &user.client);
        said(command.env("XDG_STATE_HOME", state_home))
    };
    let usual = path(&user.state, ".local/state");
    let other = user.state.path().to_str().unwrap();
    assert!(!with("", "start").contains("environment"));
    submit(&user.client);
    user.stop();

    let surprise = format!("and not {other}/tidings, which the environment names");
    has(&with(other, "start"), &[&surprise]);
    user.stop();

    fs::create_dir_all(format!("{other}/tidings/data")).unwrap();
    let jobs = format!("{usual}/tidings has 1 unfinished job");
    has(&with(other, "start"), &[&jobs]);
    user.stop();
    let remedy = format!("XDG_STATE_HOME={usual}");
    for command in ["status", "start", "status", "doctor"] {
        has(&with("", command), &[&jobs, &remedy, "environment names"]);
    }
    user.stop();
    assert!(!with(&usual, "start").contains("unfinished"));
    has_the_job(&user.client);
}

#[test]
fn drain_of_a_lone_node_says_that_its_mail_is_kept_and_names_stop() {
    let user = User::new();
    user.start();
    submit(&user.client);
    let drain = tidings(&["drain", "--wait", "--http", &user.http]);
    is_refused(drain, &["the disk keeps", "mail", "`tidings stop`"]);
    user.start();
    has_the_job(&user.client);
}
