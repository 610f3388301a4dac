//! Several Unix users on one machine. These tests need root, because they switch to other users.

use std::fs;
use std::process::{Command, Stdio};

use serde_json::Value;
use tempfile::TempDir;
use tidings_servers::auth::hash_token;

use super::process::{Node, Running, complaint, text, until};

const ROOT: &str = "root";
const ADA: &str = "ada";
const BOB: &str = "bob";
/// A member of the groups `staff` and `tidings`.
const EVE: &str = "eve";
const SERVICE: &str = "tidings";
/// The ids of these users lead to the same personal port as those of their twins.
const TWIN_OF_ADA: &str = "adele";
const TWIN_OF_BOB: &str = "bobby";

/// A machine with its own users, ports and processes, which end when it is dropped.
struct Machine {
    init: Running,
    dir: TempDir,
}

impl Machine {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let users = [
            (ROOT, 0),
            (ADA, 60_001),
            (BOB, 60_002),
            (EVE, 60_003),
            (SERVICE, 999),
            (TWIN_OF_ADA, 62_001),
            (TWIN_OF_BOB, 62_002),
        ];
        let users = users.map(|(name, id)| format!("{name}:x:{id}:{id}::/:/bin/sh\n"));
        fs::write(dir.path().join("passwd"), users.concat()).unwrap();
        let groups = "staff:x:50:eve\ntidings:x:999:eve\n";
        fs::write(dir.path().join("group"), groups).unwrap();
        let boot = "mount --bind passwd /etc/passwd && mount --bind group /etc/group && \
                    ip link set lo up && echo booted >&2 && exec sleep 600";
        let mut init = Command::new("unshare");
        init.args([
            "--net",
            "--mount",
            "--pid",
            "--kill-child",
            "sh",
            "-c",
            boot,
        ]);
        init.current_dir(&dir);
        let init = Running::start(init);
        init.says("booted");
        Self { init, dir }
    }

    /// Returns a shell command of this user, in which `$T` is the program.
    fn shell(&self, user: &str, line: &str) -> Command {
        let ns = |kind, file| format!("--{kind}=/proc/{}/ns/{file}", self.init.pid());
        let mut command = Command::new("nsenter");
        command.args([
            ns("net", "net"),
            ns("mount", "mnt"),
            ns("pid", "pid_for_children"),
        ]);
        command.arg(format!("--wd={}", self.dir.path().display()));
        // The capability lets every user reach the program, wherever it was built.
        command.args(["setpriv", "--reuid", user, "--clear-groups"]);
        command.args(["--inh-caps=+dac_override", "--ambient-caps=+dac_override"]);
        command.args(["sh", "-c", line]).stdin(Stdio::null());
        command
            .env_clear()
            .env("PATH", std::env::var_os("PATH").unwrap());
        command.env("HOME", self.dir.path().join(user));
        command.env("T", env!("CARGO_BIN_EXE_tidings"));
        command
    }

    #[track_caller]
    fn run(&self, user: &str, line: &str) -> String {
        let output = self.shell(user, line).output().unwrap();
        assert!(
            output.status.success(),
            "{user}: {line}: {}",
            text(&output.stderr)
        );
        text(&output.stdout)
    }

    fn node(&self, user: &str, settings: &str) -> Node {
        self.configure(settings);
        let line = "exec $T run --config tidings.toml --data-dir data \"$0\" \"$@\"";
        Node::of(self.shell(user, line))
    }

    fn configure(&self, settings: &str) {
        fs::write(self.dir.path().join("tidings.toml"), settings).unwrap();
    }

    fn admits(&self, user: &str) -> bool {
        let lines = ["$T pub --server 4222 a b", "$T nodes --http 8222"];
        let [nats, http] =
            lines.map(|line| self.shell(user, line).output().unwrap().status.success());
        assert_eq!(nats, http, "{user}");
        nats
    }

    fn start(&self, user: &str) -> Value {
        serde_json::from_str(&self.run(user, "$T start --json")).unwrap()
    }
}

#[test]
fn node_admits_only_its_user_and_root_until_others_are_named() {
    let machine = Machine::new();
    let _node = machine.node(ADA, "");
    let admitted = || [ADA, ROOT, BOB, EVE].map(|user| machine.admits(user));
    assert_eq!(admitted(), [true, true, false, false]);
    for line in ["$T job list --server 4222", "$T drain --http 8222"] {
        let refusal = complaint(machine.shell(BOB, line));
        assert!(refusal.contains(r#"`admit = ["user:bob"]`"#), "{refusal}");
    }
    machine.run(BOB, "$T ready --http 8222");

    let reload = |settings| {
        machine.configure(settings);
        assert!(
            !machine
                .run(ADA, "$T reload --data-dir data")
                .contains("restart")
        );
    };
    reload("admit = ['user:bob']");
    assert_eq!(admitted(), [true, true, true, false]);
    let subscriber = Running::start(machine.shell(BOB, "exec $T sub a --server 4222"));
    subscriber.says("subscribed");
    reload("admit = ['group:staff']");
    assert_eq!(admitted(), [true, true, false, true]);
    let (code, said) = subscriber.end();
    assert!(code == Some(1) && said.contains("the user bob"), "{said}");
}

#[test]
fn node_that_loses_its_identities_falls_back_to_its_owner() {
    let machine = Machine::new();
    let hash = hash_token("secret");
    let settings = format!(
        "identities = [{{ name = 'a', role = 'a', token = '{hash}' }}]\nroles.a.publish = 'a'"
    );
    let _node = machine.node(ADA, &settings);
    assert!(!machine.admits(ADA) && !machine.admits(ROOT));
    machine.run(BOB, "TIDINGS_TOKEN=secret $T pub --server 4222 a b");
    machine.configure("");
    machine.run(ADA, "$T reload --data-dir data");
    assert!(machine.admits(ADA) && !machine.admits(BOB));
}

#[test]
fn service_of_the_package_admits_its_group() {
    let machine = Machine::new();
    let _node = machine.node(SERVICE, "");
    machine.run(EVE, "$T pub a b && $T nodes");
    let refusal = complaint(machine.shell(BOB, "$T pub a b"));
    assert!(refusal.contains("usermod -aG tidings bob"), "{refusal}");
}

#[test]
fn each_user_gets_a_node_of_its_own_and_finds_its_jobs_again() {
    for first in [ADA, ROOT] {
        let machine = Machine::new();
        assert_eq!(machine.start(first)["client"], "127.0.0.1:4222");
        assert_eq!(machine.start(BOB)["client"], "127.0.0.1:24224");
        for user in [first, BOB] {
            machine.run(user, &format!("$T job submit of.{user} 1"));
        }
        let has_only_own_job = |user: &str| {
            let topics = machine.run(user, "$T job list");
            topics.matches("of.").count() == 1 && topics.contains(&format!("of.{user}"))
        };
        assert!(has_only_own_job(first) && has_only_own_job(BOB));
        machine.run(BOB, "$T nodes && $T status && $T stop");
        machine.run(first, "$T stop");

        assert_eq!(machine.start(BOB)["client"], "127.0.0.1:4222");
        assert!(has_only_own_job(BOB));
    }
}

#[test]
fn users_get_their_nodes_although_they_start_at_once_and_their_ports_collide() {
    let machine = Machine::new();
    let _web_server = Running::start(machine.shell(ROOT, "exec $T run --client none"));
    until("the port for HTTP is taken", || {
        machine.shell(ROOT, "$T ready").status().unwrap().success()
    });
    let users = [ADA, BOB, TWIN_OF_BOB, TWIN_OF_ADA];
    let starts = users.map(|user| Running::start(machine.shell(user, "$T start && $T nodes")));
    for start in starts {
        let (code, said) = start.end();
        assert_eq!(code, Some(0), "{said}");
    }
    let mut ports = users.map(|user| machine.start(user)["client"].to_string());
    ports.sort();
    assert!(ports.windows(2).all(|pair| pair[0] != pair[1]), "{ports:?}");
}

#[test]
fn start_fails_at_a_named_node_that_refuses_the_user_until_a_new_settings_file_admits_it() {
    let machine = Machine::new();
    machine.start(ADA);
    let start = "TIDINGS_SERVER=4222 $T start";
    assert!(complaint(machine.shell(BOB, start)).contains("does not admit you"));
    let admit = r#"echo 'admit = ["user:bob"]' > ~/.local/state/tidings/tidings.toml && $T reload"#;
    machine.run(ADA, admit);
    machine.run(BOB, start);
}

#[test]
fn crashed_node_returns_although_a_node_of_root_has_taken_its_port() {
    let machine = Machine::new();
    let pid = &machine.start(ADA)["pid"];
    let subscriber = Running::start(machine.shell(ADA, "exec $T sub a"));
    subscriber.says("subscribed");
    machine.run(ADA, &format!("$T job submit of.ada 1 && kill -9 {pid}"));
    let state = || text(&machine.shell(ADA, "$T status").output().unwrap().stdout);
    until("the node has ended", || state().contains("crashed"));
    let _node = machine.node(ROOT, "admit = ['everybody']");
    // The subscriber tries root's node several times meanwhile.
    std::thread::sleep(std::time::Duration::from_secs(3));
    let jobs = machine.run(ADA, "$T start --if-crashed && $T job list");
    assert!(jobs.contains("of.ada"), "{jobs}");
    until("the subscriber finds its own node", || {
        machine.run(ADA, "$T members a --json").contains("node")
    });
}

#[test]
fn commands_hand_nothing_to_the_node_of_another_user_unless_told_to() {
    let machine = Machine::new();
    machine.start(ADA);
    let worker = Running::start(machine.shell(ADA, "exec $T sub a"));
    worker.says("subscribed");
    machine.run(ADA, "$T stop");

    let _lure = machine.node(BOB, "admit = ['everybody']");
    for line in ["$T job submit a secret", "$T nodes", "$T drain"] {
        let refusal = complaint(machine.shell(ADA, line));
        assert!(refusal.contains("belongs to the user bob"), "{refusal}");
    }
    machine.run(ADA, "TIDINGS_SERVER=4222 $T job submit told 1");

    machine.start(ADA);
    let has_subscriber = |user| machine.run(user, "$T members a --json").contains("node");
    until("the subscriber finds its own node", || has_subscriber(ADA));
    assert!(!has_subscriber(BOB));
}

#[test]
fn owner_shares_an_mcp_server_without_a_flag() {
    let machine = Machine::new();
    machine.start(BOB);
    let sharer = Running::start(machine.shell(ADA, "exec $T mcp share files -- cat"));
    sharer.says("sharing");
    until("the server is listed", || {
        machine.run(ADA, "$T mcp list").contains("files")
    });
    assert!(!machine.run(BOB, "$T mcp list").contains("files"));
}
