//! `tidings mcp share`, `use` and `list`. tests/sharing has the tests with official servers and clients.

use std::fs;
use std::io::{BufRead, PipeWriter, Write};
use std::process::Command;
use std::sync::mpsc::{Receiver, channel};

use rustix::process::{Signal, kill_process};
use serde_json::{Value, json};
use tidings_servers::auth::hash_token;

use super::process::{Node, Running, complaint, path, printed, tidings, until};
use super::start::User;
use crate::DEADLINE;

const PUPPET: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/sharing/puppet.py");

struct Host {
    caller: Running,
    input: PipeWriter,
    messages: Receiver<Value>,
}

impl Host {
    fn start(node: &Node) -> Self {
        Self::of(mcp(node, "use"))
    }

    fn of(command: Command) -> Self {
        let host = Self::greeting(command);
        let response = host.response();
        assert!(response["result"].is_object(), "{response}");
        host.send(&json!({ "jsonrpc": "2.0", "method": "notifications/initialized" }));
        host
    }

    fn greeting(mut command: Command) -> Self {
        let (stdin, input) = std::io::pipe().unwrap();
        command.stdin(stdin);
        let mut caller = Running::start(command);
        let mut lines = caller.stdout().lines().map_while(Result::ok);
        let (sender, messages) = channel();
        std::thread::spawn(move || {
            lines.try_for_each(|line| sender.send(serde_json::from_str(&line).unwrap()))
        });
        let host = Self {
            caller,
            input,
            messages,
        };
        host.ask("initialize", &json!({ "protocolVersion": "2025-11-25" }));
        host
    }

    fn send(&self, message: &Value) {
        (&self.input)
            .write_all(format!("{message}\n").as_bytes())
            .unwrap();
    }

    fn ask(&self, method: &str, params: &Value) -> &Self {
        self.send(&json!({ "jsonrpc": "2.0", "id": 1, "method": method, "params": params }));
        self
    }

    fn call(&self, tool: &str, text: &str) -> &Self {
        self.ask(
            "tools/call",
            &json!({ "name": tool, "arguments": { "text": text } }),
        )
    }

    fn next(&self) -> Value {
        self.messages.recv_timeout(4 * DEADLINE).unwrap()
    }

    fn response(&self) -> Value {
        std::iter::repeat_with(|| self.next())
            .find(|message| message["id"] == 1)
            .unwrap()
    }

    /// Returns the server's process id and its answer.
    fn result(&self) -> [String; 2] {
        let response = self.response();
        assert!(response["result"].is_object(), "{response}");
        [0, 1].map(|index| {
            response["result"]["content"][index]["text"]
                .as_str()
                .unwrap()
                .to_owned()
        })
    }

    #[track_caller]
    fn fails_with(&self, cause: &str) {
        let error = self.response()["error"].to_string();
        assert!(error.contains(cause), "{error}");
    }
}

fn mcp(node: &Node, verb: &str) -> Command {
    tidings(&["mcp", verb, "files", "--server", &node.client])
}

fn with_puppet(mut share: Command, flags: &[&str]) -> Command {
    share.args(flags).args(["--", "python3", "-S", PUPPET]);
    share
}

fn share(command: Command, flags: &[&str]) -> Running {
    let sharer = Running::start(with_puppet(command, flags));
    sharer.says("sharing");
    sharer
}

fn until_gone(pids: &[String]) {
    let is_running = |pid| {
        fs::read_to_string(format!("/proc/{pid}/stat")).is_ok_and(|stat| !stat.contains(") Z"))
    };
    until("the processes have ended", || !pids.iter().any(is_running));
}

#[test]
fn each_session_has_a_process_group_that_ends_with_its_caller_or_sharer() {
    let node = Node::start(&[]);
    let sharer = share(mcp(&node, "share"), &["--sessions-max=2"]);
    let hosts = [Host::start(&node), Host::start(&node)];
    let groups = hosts.each_ref().map(|host| host.call("child", "").result());
    assert_ne!(groups[0][0], groups[1][0]);
    Host::greeting(mcp(&node, "use")).fails_with("--sessions-max 2");
    let list = printed(&["mcp", "list", "--http", &node.http]);
    assert!(list.contains("\nfiles ") && list.contains("2/2"), "{list}");

    hosts[0].call("hang", "");
    sharer.says("calls \"hang\"");
    hosts[0].caller.signal(Signal::KILL);
    sharer.says("the caller's connection has ended");
    until_gone(&groups[0]);
    sharer.signal(Signal::KILL);
    until_gone(&groups[1]);
}

#[test]
fn server_can_still_write_while_it_shuts_down() {
    let node = Node::start(&[]);
    let script = r#"trap '' TERM; "$@"; echo bye && echo saved >&2"#;
    let sharer = share(mcp(&node, "share"), &["--", "sh", "-c", script]);
    drop(Host::start(&node));
    sharer.says("saved");
}

#[test]
fn early_host_gets_its_tools_and_outlives_its_sharer_without_a_repeated_call() {
    let node = Node::start(&[]);
    let host = Host::start(&node);
    let tools = || host.ask("tools/list", &json!({})).response()["result"]["tools"].take();
    assert_eq!(tools()[0]["name"], "server_unavailable");
    let first = share(mcp(&node, "share"), &[]);
    assert_eq!(host.next()["method"], "notifications/tools/list_changed");
    assert_eq!(tools()[0]["name"], "echo");

    let second = share(mcp(&node, "share"), &["--shared"]);
    let other = Host::start(&node);
    let of_other = other.call("echo", "").result();
    second.says("calls");
    host.call("hang", "");
    first.says("calls");
    first.signal(Signal::KILL);
    host.fails_with("the sharer has ended");
    assert_eq!(host.call("echo", "").result(), of_other);
    assert!(second.says("calls").ends_with("\"echo\""));
}

#[test]
fn session_survives_the_crash_of_the_background_node() {
    let user = User::new();
    let _sharer = share(user.tidings(&["mcp", "share", "files"]), &[]);
    let host = Host::of(user.tidings(&["mcp", "use", "files"]));
    let before = host.call("echo", "").result();
    let node = user.pid().unwrap();
    kill_process(node, Signal::STOP).unwrap();
    host.call("echo", "");
    kill_process(node, Signal::KILL).unwrap();
    assert_eq!(host.result(), before);
}

#[test]
fn failures_of_a_shared_server_name_their_cause() {
    let node = Node::start(&[]);
    let mut missing = mcp(&node, "share");
    missing.args(["--", "no-such-server"]);
    assert!(complaint(missing).contains("no-such-server"));
    let broken = share(mcp(&node, "share"), &["--", "false"]);
    Host::greeting(mcp(&node, "use")).fails_with("exit status: 1");
    let is_failing = || printed(&["mcp", "list", "--http", &node.http]).contains("failing");
    until("the list shows the failure", is_failing);
    drop(broken);
    let _sharer = share(mcp(&node, "share"), &[]);
    let host = Host::start(&node);
    let group = host.call("child", "").result();
    host.call("exit", "").fails_with("exit status: 3");
    until_gone(&group);
    host.call("large", &(65 << 20).to_string())
        .fails_with("64 MiB");
    let large = "ä".repeat(1 << 20);
    assert!(host.call("echo", &large).result()[1] == large);
    until("the list shows the recovery", || !is_failing());
}

/// Starts a node with the roles of the guide. Each identity has its name as its token.
fn node_with_roles() -> Node {
    let guide = include_str!("../../../../docs/guides/mcp-sharing.md");
    let mut config = guide
        .split("```")
        .find_map(|block| block.strip_prefix("toml"))
        .unwrap()
        .to_owned();
    for (name, role) in [("gpu", "sharers"), ("ada", "callers"), ("eve", "callers")] {
        let token = hash_token(name);
        config += &format!("[[identities]]\nname = '{name}'\nrole = '{role}'\ntoken = '{token}'\n");
    }
    let directory = tempfile::tempdir().unwrap();
    let file = path(&directory, "tidings.toml");
    fs::write(&file, config).unwrap();
    Node::start(&["--config", &file])
}

fn by(name: &str, mut command: Command) -> Command {
    command.env("TIDINGS_TOKEN", name);
    command
}

#[test]
fn server_is_not_shared_with_anonymous_callers_by_default() {
    let directory = tempfile::tempdir().unwrap();
    let file = path(&directory, "tidings.toml");
    let guest = "identities = [{ name = 'a', role = 'a', anonymous = true }]\nroles.a.work = '>'";
    fs::write(&file, guest).unwrap();
    let node = Node::start(&["--config", &file]);
    let refused = Running::start(with_puppet(mcp(&node, "share"), &[]));
    refused.says("pass --allow-unverified");
    share(mcp(&node, "share"), &["--allow-unverified"]);
}

#[test]
fn identity_with_all_sessions_gives_up_an_idle_one_for_another_identity() {
    let node = node_with_roles();
    let sharer = share(by("gpu", mcp(&node, "share")), &["--sessions-max=3"]);
    let of_eve = [(); 3].map(|()| Host::of(by("eve", mcp(&node, "use"))));
    of_eve[0].call("hang", "");
    sharer.says("calls");
    let with_state = of_eve[1].call("echo", "").result();
    Host::greeting(by("eve", mcp(&node, "use"))).fails_with("--sessions-max 3");

    let ada = Host::of(by("ada", mcp(&node, "use")));
    let of_ada = ada.call("echo", "").result();
    assert_eq!(of_eve[1].call("echo", "").result(), with_state);
    Host::greeting(by("eve", mcp(&node, "use"))).fails_with("--sessions-max 3");
    assert_eq!(ada.call("echo", "").result(), of_ada);
}

#[test]
fn roles_decide_who_shares_and_uses_and_no_caller_reads_the_results_of_another() {
    let node = node_with_roles();
    assert!(complaint(with_puppet(by("ada", mcp(&node, "share")), &[])).contains("cannot share"));
    let (_, refusal) = Host::greeting(by("gpu", mcp(&node, "use"))).caller.end();
    assert!(
        refusal.contains("cannot use `files`: the name is mistyped, or your role"),
        "{refusal}"
    );

    let mut eve = Running::start(by(
        "eve",
        tidings(&["sub", "mcp-share.files.caller.*", "--server", &node.client]),
    ));
    eve.says("subscribed");
    let sharer = share(by("gpu", mcp(&node, "share")), &[]);
    let host = Host::of(by("ada", mcp(&node, "use")));
    assert_eq!(host.call("variable", "TIDINGS_TOKEN").result()[1], "");
    let logged = sharer.says("calls");
    assert!(
        logged.contains(" of ada on ") && logged.ends_with("\"variable\""),
        "{logged}"
    );
    drop(host);
    let overheard = eve.stdout().lines().map(Result::unwrap);
    assert!(
        !overheard
            .take_while(|line| !line.contains("\"end\""))
            .any(|line| line.contains("jsonrpc"))
    );
}
