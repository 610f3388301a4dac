//! `tidings start`, `status`, `stop` and `logs`.

use std::fs;
use std::io::{BufRead, Write};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use rustix::process::{Pid, Signal, getsid, kill_process};
use serde_json::Value;
use tempfile::TempDir;

use super::process::{Node, Running, complaint, own_ip, printed, text, tidings, until};

/// A user whose usual addresses are those of no other test. Dropping it ends the user's node.
pub(super) struct User {
    pub(super) state: TempDir,
    pub(super) client: String,
    pub(super) http: String,
}

impl User {
    pub(super) fn new() -> Self {
        let ip = own_ip();
        Self {
            state: tempfile::tempdir().unwrap(),
            client: format!("{ip}:24223"),
            http: format!("{ip}:28223"),
        }
    }

    pub(super) fn tidings(&self, arguments: &[&str]) -> Command {
        let mut command = tidings(arguments);
        command.env("HOME", self.state.path());
        command.env("XDG_STATE_HOME", self.state.path());
        command.env("TIDINGS_CLIENT", &self.client);
        command.env("TIDINGS_HTTP", &self.http);
        command
    }

    pub(super) fn start(&self) -> Value {
        let output = self.tidings(&["start", "--json"]).output().unwrap();
        assert!(output.status.success(), "{}", text(&output.stderr));
        serde_json::from_slice(&output.stdout).unwrap()
    }

    /// Runs the program through another one, such as a shell.
    pub(super) fn through(&self, program: &str, arguments: &[&str]) -> Command {
        let tidings = self.tidings(&[]);
        let mut command = Command::new(program);
        let variables = tidings
            .get_envs()
            .filter_map(|(name, value)| Some((name, value?)));
        command.env_clear().envs(variables);
        command.args(arguments).arg(tidings.get_program());
        command
    }

    fn status(&self) -> Value {
        let output = self.tidings(&["status", "--json"]).output().unwrap();
        let status: Value = serde_json::from_slice(&output.stdout).unwrap();
        assert_eq!(output.status.success(), status["state"] == "running");
        status
    }

    fn crash(&self) {
        kill_process(self.pid().unwrap(), Signal::KILL).unwrap();
        until("the node has ended", || self.status()["state"] == "crashed");
    }

    fn dir(&self) -> PathBuf {
        self.state.path().join("tidings")
    }

    pub(super) fn pid(&self) -> Option<Pid> {
        pid_in(&self.dir())
    }

    pub(super) fn stop(&self) {
        said(&mut self.tidings(&["stop"]));
    }
}

impl Drop for User {
    fn drop(&mut self) {
        let further = fs::read_dir(self.dir().join("nodes")).into_iter().flatten();
        let in_home = self.state.path().join(".local/state/tidings");
        for dir in further
            .map(|entry| entry.unwrap().path())
            .chain([self.dir(), in_home])
        {
            if let Some(pid) = pid_in(&dir) {
                let _ = kill_process(pid, Signal::KILL);
            }
        }
    }
}

fn pid_in(dir: &Path) -> Option<Pid> {
    let pid = fs::read_to_string(dir.join("pid")).ok()?;
    Pid::from_raw(pid.trim().parse().ok()?)
}

/// Runs a command, which must succeed, and returns both of its outputs.
fn said(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {output:?}");
    text(&output.stdout) + &text(&output.stderr)
}

#[test]
fn racing_callers_get_one_node_that_holds_nothing_of_theirs() {
    let user = User::new();
    let callers = [(); 6].map(|()| {
        // Reading to the end of the output would hang if the node had kept either descriptor.
        let mut shell = user.through("sh", &["-c", r#""$0" start --json 7>&1"#]);
        shell.envs([("API_KEY", "secret"), ("TIDINGS_JOB_KEY", "secret")]);
        shell.stdout(Stdio::piped()).spawn().unwrap()
    });
    let outputs = callers.map(|caller| caller.wait_with_output().unwrap().stdout);
    let outcomes = outputs.map(|output| serde_json::from_slice::<Value>(&output).unwrap());

    let pid = user.pid().unwrap();
    let starters = outcomes.iter().filter(|outcome| outcome["started"] == true);
    assert_eq!(starters.count(), 1, "{outcomes:?}");
    for outcome in &outcomes {
        assert_eq!(outcome["pid"], pid.as_raw_nonzero().get());
        assert_eq!(outcome["http"], user.http);
    }
    let environment = fs::read_to_string(format!("/proc/{}/environ", pid.as_raw_nonzero()));
    assert!(!environment.unwrap().contains("secret"));
    assert_eq!(getsid(Some(pid)).unwrap(), pid);
    TcpStream::connect(&user.client).unwrap();
}

#[test]
fn node_that_ran_alone_becomes_the_first_of_a_cluster_and_keeps_its_jobs() {
    let user = User::new();
    user.start();
    printed(&["job", "submit", "--server", &user.client, "mail.a", "hello"]);
    let (ip, _) = user.client.split_once(':').unwrap();
    let init = || {
        let mut init = user.tidings(&["init", "--no-start", "--node", "n1", "--listen"]);
        init.arg(format!("{ip}:27946")).arg("--dir").arg(user.dir());
        init
    };
    assert!(init().output().unwrap().status.success());
    assert_eq!(user.pid(), None);
    assert_eq!(user.start()["started"], true);
    assert!(printed(&["nodes", "--http", &user.http]).contains("n1"));
    assert!(printed(&["job", "list", "--server", &user.client]).contains("mail.a"));
}

#[test]
fn start_names_the_cause_if_another_program_has_a_port() {
    let user = User::new();
    let _http = TcpListener::bind(&user.http).unwrap();
    let said = complaint(user.tidings(&["start"]));
    assert!(
        said.contains("did not start") && said.contains(&user.http),
        "{said}"
    );

    let other = TcpListener::bind(&user.client).unwrap();
    std::thread::spawn(move || other.accept().unwrap().0.write_all(b"220 mail\r\n"));
    let said = complaint(user.tidings(&["start"]));
    assert!(said.contains("not a Tidings node"), "{said}");
}

#[test]
fn crashed_node_is_started_again_and_a_stopped_one_is_not() {
    let user = User::new();
    assert_eq!(user.status()["state"], "stopped");
    assert_eq!(user.start()["pid"], user.status()["pid"]);
    user.crash();
    assert!(said(&mut user.tidings(&["logs"])).contains("listening"));
    let restart = || user.tidings(&["start", "--if-crashed"]);
    said(&mut restart());
    user.crash();
    user.stop();
    assert!(complaint(restart()).contains("no node has crashed"));

    user.start();
    let mut logs = Running::start(user.tidings(&["logs", "-f", "-n1"]));
    let mut lines = logs.stdout().lines().map(Result::unwrap);
    lines.next();
    fs::write(user.dir().join("tidings.toml"), "broken").unwrap();
    user.stop();
    assert_eq!(user.status()["state"], "stopped");
    assert!(lines.any(|line| line.ends_with("left")));
}

#[test]
fn status_says_that_the_node_is_older() {
    let user = User::new();
    let old = TcpListener::bind(&user.client).unwrap();
    std::thread::spawn(move || {
        old.accept()
            .unwrap()
            .0
            .write_all(b"INFO {\"tidings\":\"0.3.10\"}\r\n")
    });
    assert!(said(&mut user.tidings(&["status"])).contains("(0.3.10) is older"));
}

#[test]
fn private_node_admits_only_its_token() {
    let first = User::new();
    first.start();

    let second = User::new();
    let as_second = |server: &str, arguments: &[&str]| {
        let mut command = second.tidings(arguments);
        command.env("TIDINGS_SERVER", server);
        command
    };
    let private = |client| as_second("", &["start", "--private", "--json", "--client", client]);
    assert!(complaint(private(&first.client)).contains("not your private one"));

    let client = format!("{}:24224", own_ip());
    let started: Value = serde_json::from_str(&said(&mut private(&client))).unwrap();
    for arguments in [&["stop"][..], &["start"], &["agents"], &["job", "list"]] {
        said(&mut as_second(
            started["server"].as_str().unwrap(),
            arguments,
        ));
    }
    let status = said(&mut as_second(
        started["server"].as_str().unwrap(),
        &["status"],
    ));
    assert!(status.contains("Access:      private"), "{status}");
    assert_eq!(first.status()["private"], false);
    for arguments in [&["agents"][..], &["job", "list"]] {
        let mut command = first.tidings(arguments);
        command.env("TIDINGS_SERVER", &client);
        assert!(complaint(command).contains("needs credentials"));
    }
}

#[test]
fn private_node_of_an_earlier_release_keeps_the_rights_of_its_owner() {
    let user = User::new();
    let hash = tidings_servers::auth::hash_token("secret");
    let settings = format!(
        "[[identities]]\nname = \"owner\"\nrole = \"owner\"\ntoken = \"{hash}\"\n\n[roles.owner]\n"
    );
    fs::create_dir(user.dir()).unwrap();
    fs::write(user.dir().join("tidings.toml"), settings).unwrap();
    fs::write(user.dir().join("token"), "secret").unwrap();
    user.start();
    let server = format!("nats://secret@{}", user.client);
    printed(&["job", "submit", "--server", &server, "mail.a", "hello"]);
}

#[test]
fn callers_with_and_without_the_state_variable_find_the_same_mail() {
    for first_has_it in [true, false] {
        let user = User::new();
        let run = |verb, has_variable: bool| {
            let mut command = user.tidings(&[verb]);
            if !has_variable {
                command.env_remove("XDG_STATE_HOME");
            }
            said(&mut command)
        };
        run("start", first_has_it);
        printed(&["job", "submit", "--server", &user.client, "mail.a", "hello"]);
        run("stop", !first_has_it);
        run("start", !first_has_it);
        assert!(printed(&["job", "list", "--server", &user.client]).contains("mail.a"));
    }
}

#[test]
fn one_variable_selects_the_node_for_commands_that_use_http() {
    let node = Node::start(&["--name", "chosen"]);
    let user = User::new();
    for server in [
        node.client.clone(),
        format!("{},{}", user.client, node.client),
    ] {
        assert!(said(user.tidings(&["nodes"]).env("TIDINGS_SERVER", server)).contains("chosen"));
    }
    said(
        user.tidings(&["drain", "--wait"])
            .env("TIDINGS_SERVER", &node.client),
    );
    assert_eq!(node.running.end().0, Some(0));
}

#[test]
fn node_that_waits_for_a_tls_handshake_is_recognised() {
    let user = User::new();
    let tls = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let settings = "gateway.tls = { cert = 'DIR/cert', key = 'DIR/key', handshake_first = true }";
    fs::create_dir(user.dir()).unwrap();
    for (name, content) in [
        ("cert", tls.cert.pem()),
        ("key", tls.signing_key.serialize_pem()),
        (
            "tidings.toml",
            settings.replace("DIR", user.dir().to_str().unwrap()),
        ),
    ] {
        fs::write(user.dir().join(name), content).unwrap();
    }
    assert_eq!(user.start()["started"], true);
    assert_eq!(user.status()["outdated"], false);
    said(user.tidings(&["nodes"]).env("TIDINGS_SERVER", &user.client));
}

#[test]
fn stop_says_what_work_it_cuts() {
    let user = User::new();
    user.start();
    let holder = Running::start(user.tidings(&[
        "claim",
        "planner",
        "--ttl=10m",
        "--exit-with-node",
        "--server",
        &user.client,
    ]));
    holder.says("holding");
    let output = said(&mut user.tidings(&["stop"]));
    assert!(
        output.contains("warning: the node has cut work (running jobs: 0, held claims: 1)"),
        "{output}"
    );
}
