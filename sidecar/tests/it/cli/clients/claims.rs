//! `tidings claim` and `tidings claims`.

use std::fs::{self, File};
use std::io::BufRead;
use std::process::Command;

use rustix::process::Signal;
use serde_json::Value;
use tempfile::TempDir;
use tidings_test_client::Client;

use super::process::{Node, Running, complaint, path, printed, text, tidings, until};

/// No claim with this TTL expires during a test.
const LONG_TTL: &str = "--ttl=10m";
const SHORT_TTL: &str = "--ttl=2s";

fn claim(server: &str, arguments: &[&str]) -> Command {
    tidings(&[&["claim", "planner", "--server", server], arguments].concat())
}

fn started(command: Command, line: &str) -> Running {
    let running = Running::start(command);
    running.says(line);
    running
}

/// A program whose child has a process group of its own, ignores SIGTERM, and locks a file for as long as it lives.
struct Stubborn(TempDir);

impl Stubborn {
    fn start(node: &Node, ttl: &str) -> (Self, Running) {
        let directory = tempfile::tempdir().unwrap();
        let lock = path(&directory, "lock");
        let program = format!(
            r#"timeout 120 sh -c 'trap "" TERM; flock 9; echo began $TIDINGS_FENCE >&2; exec sleep 120' 9>{lock} & wait"#
        );
        let holder = Running::start(claim(&node.client, &[ttl, "--run", &program]));
        (Self(directory), holder)
    }

    fn has_ended(&self) -> bool {
        File::open(path(&self.0, "lock"))
            .unwrap()
            .try_lock()
            .is_ok()
    }
}

#[test]
fn program_gets_topic_and_fence_and_its_end_releases_the_claim() {
    let node = Node::start(&[]);
    let run = || {
        let program = "echo $TIDINGS_TOPIC $TIDINGS_FENCE; exit 7";
        let output = claim(&node.client, &[LONG_TTL, "--run", program])
            .output()
            .unwrap();
        assert_eq!(output.status.code(), Some(7), "{output:?}");
        let line = text(&output.stdout);
        line.trim()
            .strip_prefix("planner ")
            .unwrap()
            .parse::<u64>()
            .unwrap()
    };
    assert!(run() < run());
}

#[test]
fn reason_is_shown_as_text_in_the_refusal_and_in_the_list() {
    let node = Node::start(&["--name=n1"]);
    let at =
        |arguments: &[&str]| tidings(&[&["claim", "--server", &node.client], arguments].concat());
    let reason = "--reason=v1.2, a=\"b\"\n100% \u{202e}> *";
    let _ann = started(at(&["file.src/", "--agent=ann", reason]), "holding");
    assert_eq!(
        complaint(at(&["file.src/cart.py", "--no-wait"])),
        r#"error: the claim is held by ann on n1 as file.src/, with the reason "v1.2, a=\"b\" 100% \u{202e}> *""#
    );
    until("the list has the reason", || {
        printed(&["claims", "--http", &node.http]).contains(r#"v1.2, a="b" 100% \u202e> *"#)
    });
}

#[test]
fn holder_is_named_and_prints_messages_until_its_standby_follows() {
    let node = Node::start(&["--name=n1"]);
    let mut ann = started(claim(&node.client, &[LONG_TTL, "--agent=ann"]), "holding");
    let mut bob = started(claim(&node.client, &[LONG_TTL, "--agent=bob"]), "waiting");
    let refusal = complaint(claim(&node.client, &[LONG_TTL, "--no-wait"]));
    assert_eq!(refusal, "error: the claim is held by ann on n1");
    until("both are listed", || {
        let table = printed(&["claims", "--http", &node.http]);
        table.contains("planner  ann on n1") && table.ends_with("bob on n1\n")
    });
    node.publish(&["planner", "first"]);
    assert_eq!(ann.stdout().lines().next().unwrap().unwrap(), "first");
    ann.signal(Signal::INT);
    assert_eq!(ann.end().0, Some(130));
    bob.says("holding");
    node.publish(&["planner", "second"]);
    assert_eq!(bob.stdout().lines().next().unwrap().unwrap(), "second");
}

#[test]
fn stopped_holder_keeps_the_claim_until_its_whole_group_has_ended() {
    let node = Node::start(&[]);
    let directory = tempfile::tempdir().unwrap();
    let log = path(&directory, "log");
    let program = format!(
        "(trap 'sleep 0.3; echo ended >>{log}; exit' TERM; echo began >&2; \
         while sleep 0.05; do :; done) & wait"
    );
    let holder = started(claim(&node.client, &[LONG_TTL, "--run", &program]), "began");
    let program = format!("echo followed >>{log}");
    let standby = started(
        claim(&node.client, &[LONG_TTL, "--run", &program]),
        "waiting",
    );
    holder.signal(Signal::TERM);
    assert_eq!(standby.end().0, Some(0));
    assert_eq!(fs::read_to_string(log).unwrap(), "ended\nfollowed\n");
    assert_eq!(holder.end().0, Some(143));
}

#[test]
fn program_may_take_longer_than_the_ttl_to_stop_but_not_longer_than_its_stop_timeout() {
    let node = Node::start(&[]);
    let program = "trap 'sleep 6; exit 3' TERM; echo began >&2; while sleep 0.05; do :; done";
    for (timeout, code) in [("--stop-timeout=1m", 3), ("--stop-timeout=10ms", 137)] {
        let holder = started(
            claim(&node.client, &[timeout, "--", "sh", "-c", program]),
            "began",
        );
        holder.signal(Signal::TERM);
        assert_eq!(holder.end().0, Some(code));
    }
}

#[test]
fn taken_claim_has_its_own_exit_code_and_arguments_stay_as_they_are() {
    let node = Node::start(&[]);
    let claim = |arguments: &[&str]| {
        tidings(
            &[
                &[
                    "claim",
                    ".github/ci.yml",
                    "--server",
                    &node.client,
                    LONG_TTL,
                ],
                arguments,
            ]
            .concat(),
        )
    };
    let free = claim(&["--timeout=0", "--", "printf", "%s|", "a b", "$HOME"])
        .output()
        .unwrap();
    assert_eq!(text(&free.stdout), "a b|$HOME|");
    let _holder = started(claim(&[]), "holding %2Egithub/ci.yml");
    for option in ["--no-wait", "--timeout=0", "--timeout=2s"] {
        let taken = claim(&[option, "-E", "75", "--", "true"]).output().unwrap();
        assert_eq!(taken.status.code(), Some(75), "{taken:?}");
    }
}

#[test]
fn claimant_list_and_doctor_say_why_a_claim_waits() {
    const REASON: &str = "fewer than min_nodes nodes answer";
    let node = Node::start(&[]);
    let _standby = started(claim(&node.client, &["--ttl=1m", "--min-nodes=2"]), REASON);
    until("the list has the reason", || {
        printed(&["claims", "--http", &node.http]).ends_with(&format!("planner waits: {REASON}\n"))
    });
    assert!(printed(&["doctor", "--http", &node.http]).contains(REASON));
}

#[test]
fn holder_whose_claim_an_operator_releases_joins_the_line_again() {
    let node = Node::start(&[]);
    let holder = started(claim(&node.client, &[LONG_TTL]), "holding");
    let standby = started(claim(&node.client, &[LONG_TTL]), "waiting");
    until("the claim is released", || {
        printed(&["claims", "--release", "planner", "--http", &node.http]) == "Released planner.\n"
    });
    holder.says("lost planner: an operator");
    holder.says("waiting");
    standby.says("holding");
}

#[test]
fn program_dies_with_a_killed_holder_and_at_a_second_signal() {
    let node = Node::start(&[]);
    for signals in [&[Signal::KILL][..], &[Signal::TERM, Signal::INT]] {
        let (program, holder) = Stubborn::start(&node, LONG_TTL);
        holder.says("began");
        signals.iter().for_each(|signal| holder.signal(*signal));
        until("the program has ended", || program.has_ended());
    }
}

#[test]
fn program_of_a_frozen_holder_is_killed_and_starts_again_after_the_thaw() {
    let node = Node::start(&[]);
    let (program, holder) = Stubborn::start(&node, SHORT_TTL);
    let first = holder.says("began");
    holder.signal(Signal::STOP);
    until("the program has ended", || program.has_ended());
    holder.signal(Signal::CONT);
    holder.says("lost planner");
    assert!(first < holder.says("began"));
}

#[test]
fn program_of_a_frozen_holder_without_a_ttl_pauses_until_its_node_answers() {
    let node = Node::start(&[]);
    let directory = tempfile::tempdir().unwrap();
    let start = |topic: &str| {
        let program = "echo began $$ >&2; until [ -e go ]; do sleep 0.05; done";
        let mut command = tidings(&["claim", topic, "--no-wait", "--run", program]);
        command
            .args(["--server", &node.client])
            .current_dir(&directory);
        let holder = Running::start(command);
        let line = holder.says("began");
        holder.signal(Signal::STOP);
        let pid = line.split_whitespace().next_back().unwrap();
        (holder, format!("/proc/{pid}/stat"))
    };
    let (kept, kept_stat) = start("kept");
    let (forced, forced_stat) = start("forced");
    // This claim begins last, so its end shows that the others have been silent for a whole TTL.
    let clock = started(claim(&node.client, &["--ttl=5s"]), "holding");
    clock.signal(Signal::STOP);
    assert!(
        claim(&node.client, &["--", "true"])
            .status()
            .unwrap()
            .success()
    );
    for stat in [kept_stat, forced_stat] {
        until("the program has paused", || {
            fs::read_to_string(&stat).unwrap().contains(") T ")
        });
    }
    printed(&["claims", "--release", "forced", "--http", &node.http]);
    fs::write(path(&directory, "go"), "").unwrap();
    for (holder, code) in [(kept, 0), (forced, 1)] {
        holder.signal(Signal::CONT);
        assert_eq!(holder.end().0, Some(code));
    }
}

#[test]
fn holder_kills_its_program_when_its_node_freezes() {
    let node = Node::start(&[]);
    let (program, holder) = Stubborn::start(&node, SHORT_TTL);
    holder.says("began");
    node.running.signal(Signal::STOP);
    holder.says("lost planner");
    until("the program has ended", || program.has_ended());
    node.running.signal(Signal::CONT);
    holder.says("began");
}

#[test]
fn holder_begins_anew_on_a_node_that_does_not_know_its_claim() {
    let nodes = [(); 3].map(|()| Node::start(&[]));
    let servers = nodes.each_ref().map(|node| &*node.client).join(",");
    let program = "echo began >&2; exec sleep 120";
    let holder = started(claim(&servers, &[LONG_TTL, "--run", program]), "began");
    for (index, signal) in [Signal::USR2, Signal::KILL].into_iter().enumerate() {
        nodes[index].running.signal(signal);
        holder.says("lost planner");
        holder.says(&format!(
            "waiting for planner at {}",
            nodes[index + 1].client
        ));
        holder.says("began");
    }
}

#[test]
fn holder_that_does_not_wait_fails_after_a_loss_or_without_enough_nodes() {
    let node = Node::start(&[]);
    let refusal = complaint(claim(
        &node.client,
        &["--no-wait", "--ttl=1m", "--min-nodes=2"],
    ));
    assert!(refusal.contains("needs 2 nodes"), "{refusal}");
    let program = "trap 'echo terminated >&2; exit 0' TERM; echo began >&2; \
                   while sleep 0.05; do :; done";
    let holder = started(
        claim(&node.client, &[LONG_TTL, "--no-wait", "--run", program]),
        "began",
    );
    printed(&["claims", "--release", "planner", "--http", &node.http]);
    holder.says("terminated");
    assert_eq!(holder.end().0, Some(1));
}

#[test]
fn holder_with_blocked_output_keeps_listening_to_its_node() {
    let node = Node::start(&[]);
    let holder = started(claim(&node.client, &[LONG_TTL]), "holding");
    node.publish(&["planner", &"x".repeat(100_000), "--count=20"]);
    printed(&["claims", "--release", "planner", "--http", &node.http]);
    holder.says("lost planner: an operator");
    holder.signal(Signal::TERM);
    assert_eq!(holder.end().0, Some(143));
}

#[test]
fn renewals_let_a_program_outlast_the_ttl() {
    let node = Node::start(&[]);
    // If a busy machine costs the command its claim, the program starts again.
    let arguments = [SHORT_TTL, "--run", "sleep 2.5; touch done"];
    let directory = tempfile::tempdir().unwrap();
    let mut command = claim(&node.client, &arguments);
    command.current_dir(&directory);
    let holder = Running::start(command);
    until("the program is done", || {
        directory.path().join("done").exists()
    });
    assert_eq!(holder.end().0, Some(0));
}

#[tokio::test]
async fn list_has_the_matching_claims_of_all_pages() {
    const COUNT: usize = 1_001;
    let node = Node::start(&[]);
    let mut client = Client::connect(&node.client).await;
    let mut requests =
        "CONNECT {\"verbose\":false}\r\nSUB $TIDINGS.claim.ttl=10m.other x\r\n".to_owned();
    requests.extend((0..COUNT).map(|n| format!("SUB $TIDINGS.claim.ttl=10m.c.{n} {n}\r\n")));
    client.send(&requests).await;
    until("all are listed", || {
        let list = printed(&["claims", "c.*", "--json", "--http", &node.http]);
        let list: Value = serde_json::from_str(&list).unwrap();
        list["claims"].as_array().unwrap().len() == COUNT
    });
}
