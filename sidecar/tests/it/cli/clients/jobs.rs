//! The commands of `tidings job`.

use std::io::BufRead;
use std::process::Command;

use rustix::process::Signal;
use serde_json::Value;

use super::process::{
    Node, Running, complaint, lines, own_ip, path, printed, text, tidings, until,
};

pub(super) fn job(node: &Node, arguments: &[&str]) -> Command {
    tidings(&[&["job"], arguments, &["--server", &node.client]].concat())
}

/// Runs a command that must succeed, and returns its output without the last line end.
pub(super) fn run(node: &Node, arguments: &[&str]) -> String {
    let output = printed(&[&["job"], arguments, &["--server", &node.client]].concat());
    output.trim_end().to_owned()
}

pub(super) fn json(node: &Node, arguments: &[&str]) -> Value {
    serde_json::from_str(&run(node, &[arguments, &["--json"]].concat())).unwrap()
}

#[test]
fn program_gives_the_result_or_the_error_of_its_job() {
    let node = Node::start(&[]);
    let program = r#"read -r text; [ "$text$TIDINGS_JOB_ATTEMPT" != bad1 ] || { printf 'no\npaper' >&2; exit 3; }
        [ "$text" != huge ] || head -c 2000000 /dev/zero
        printf '%s %s %s %s' "$text" "$TIDINGS_TOPIC" "$TIDINGS_SENDER_AGENT" "$TIDINGS_JOB_ID""#;
    let _worker = Running::start(job(
        &node,
        &["work", "print.*", "--share-stderr", "--run", program],
    ));
    let result = run(
        &node,
        &["submit", "print.a4", "good", "--wait", "--agent=ann"],
    );
    assert!(result.starts_with("good print.a4 ann "), "{result}");

    let id = run(&node, &["submit", "print.a4", "bad", "--attempts=1"]);
    let failure = job(&node, &["wait", &id]).output().unwrap();
    assert_eq!(
        (failure.status.code(), &*text(&failure.stdout)),
        (Some(1), "")
    );
    assert!(
        text(&failure.stderr).contains("exit status: 3: no"),
        "{failure:?}"
    );
    let failed = run(&node, &["list", "--state=failed"]);
    assert!(
        failed.lines().count() == 2 && failed.ends_with("3: no paper"),
        "{failed}"
    );
    assert!(run(&node, &["show", &id]).ends_with("paper\npayload     bad"));
    run(&node, &["retry", &id]);
    assert_eq!(run(&node, &["wait", &id]), format!("bad print.a4  {id}"));
    assert!(complaint(job(&node, &["cancel", &id])).ends_with("is done"));

    let huge = job(&node, &["submit", "print.a4", "huge", "--wait"])
        .output()
        .unwrap();
    assert!(
        text(&huge.stderr).contains("in attempt 1: the output has"),
        "{huge:?}"
    );
    assert!(text(&huge.stderr).contains("payload_bytes_max"));
    assert!(complaint(job(&node, &["wait", &"0".repeat(32)])).contains("no job"));
}

#[test]
fn mail_waits_and_is_listed_until_its_agent_reads_it() {
    let node = Node::start(&[]);
    let first = job(&node, &["submit", "mail.ann", "one", "--key=k"])
        .output()
        .unwrap();
    let warnings = text(&first.stderr);
    assert!(
        warnings.contains("in memory only") && warnings.contains("only one node"),
        "{warnings}"
    );
    assert_eq!(
        run(&node, &["submit", "mail.ann", "one", "--key=k"]) + "\n",
        text(&first.stdout)
    );
    run(&node, &["submit", "mail.ann", "two"]);
    let last = run(&node, &["submit", "mail.ann", "three"]);

    let page = json(&node, &["list", "mail.*", "--limit=2"]);
    let rest = json(&node, &["list", "--after", page["next"].as_str().unwrap()]);
    assert_eq!(rest["jobs"][0]["id"], last);
    assert_eq!(run(&node, &["work", "mail.ann", "--count=2"]), "one\ntwo");
    until("two are done", || {
        let summary = run(&node, &["list", "--summary"]);
        let row = summary.lines().nth(1).unwrap().split_whitespace();
        row.eq(["mail.ann", "0", "1", "0", "2", "0", "0", "0"])
    });
    assert_eq!(json(&node, &["show", &last])["attempt"], 0);
}

#[test]
fn cancellation_kills_the_program_and_a_signal_lets_it_finish() {
    let (node, directory) = (Node::start(&[]), tempfile::tempdir().unwrap());
    let gate = path(&directory, "gate");
    let worker = Running::start(job(&node, &["work", "a", "--share-stderr", "--run", "sh"]));
    let endless = run(&node, &["submit", "a", "echo half >&2; sleep 120"]);
    until("its progress shows", || {
        json(&node, &["show", &endless])["progress"] == "half"
    });
    let gated = format!(
        "echo began >&2; timeout 60 sh -c 'until [ -e {gate} ]; do sleep 0.02; done'; echo ok"
    );
    let gated = run(&node, &["submit", "a", &gated]);
    let late = run(&node, &["submit", "a", "true"]);
    run(&node, &["cancel", &endless]);
    worker.says("began");
    worker.signal(Signal::TERM);
    until("the worker has left", || {
        json(&node, &["list", "--summary"])["topics"][0]["workers"] == 0
    });
    std::fs::write(gate, "").unwrap();
    assert_eq!(worker.end().0, Some(0));
    assert_eq!(run(&node, &["wait", &gated]), "ok");
    assert_eq!(json(&node, &["show", &late])["attempt"], 0);
}

#[test]
fn serial_job_keeps_its_key_while_its_program_stops_but_not_for_ever() {
    let (node, directory) = (Node::start(&[]), tempfile::tempdir().unwrap());
    let log = path(&directory, "log");
    let work = |timeout| {
        Running::start(job(
            &node,
            &["work", "a", "--run=sh", "--parallel=2", timeout],
        ))
    };
    let submit = |script: &str| run(&node, &["submit", "a", script, "--serial=chat"]);
    let worker = work("--stop-timeout=10m");
    let slow = submit(&format!(
        r#"timeout 120 sh -c 'trap "sleep 0.5; echo stopped >>{log}; exit" TERM; echo began >&2; sleep 120 & wait'; true"#
    ));
    let next = submit(&format!("echo followed >>{log}"));
    worker.says("began");
    run(&node, &["cancel", &slow]);
    run(&node, &["wait", &next]);
    assert_eq!(
        std::fs::read_to_string(&log).unwrap(),
        "stopped\nfollowed\n"
    );

    drop(worker);
    let frozen = work("--stop-timeout=100ms");
    let endless = submit("echo began >&2; sleep 120");
    frozen.says("began");
    frozen.signal(Signal::STOP);
    run(&node, &["cancel", &endless]);
    let next = submit("true");
    until("the key is free", || {
        json(&node, &["show", &next])["waits_for"].is_null()
    });
}

#[test]
fn stopping_node_lets_a_serial_job_that_cannot_resume_stop_first() {
    let node = Node::start(&[]);
    let program = "trap 'sleep 0.5; echo stopped >&2; exit' TERM; echo began >&2; sleep 120 & wait";
    let worker = Running::start(job(
        &node,
        &["work", "a", "--exit-with-node", "--run", program],
    ));
    run(&node, &["submit", "a", "x", "--serial=chat"]);
    worker.says("began");
    node.running.signal(Signal::TERM);
    node.running.says("running jobs: 1");
    worker.says("stopped");
}

#[test]
fn program_and_its_children_die_with_their_killed_worker() {
    let node = Node::start(&[]);
    let program = "cat; trap '' TERM HUP; timeout 120 sleep 120 & echo began $$ $! >&2; wait";
    let worker = Running::start(job(&node, &["work", "a", "--run", program]));
    run(&node, &["submit", "a", "x"]);
    let began = worker.says("began");
    let runs = |pid| {
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"));
        stat.is_ok_and(|stat| !stat.contains(") Z "))
    };
    assert!(began.split(' ').skip(1).all(runs));
    worker.signal(Signal::KILL);
    until("both have ended", || !began.split(' ').skip(1).any(runs));
}

#[test]
fn program_puts_its_job_off_only_if_its_worker_allows_that() {
    let node = Node::start(&[]);
    let submit = |program| run(&node, &["submit", "a", program, "--attempts=1"]);
    let failing = submit("exit 75");
    run(&node, &["work", "a", "--run=sh", "--count=1"]);
    until("it fails", || {
        json(&node, &["show", &failing])["state"] == "failed"
    });

    let later = submit("exit 75");
    let soon = submit("echo $TIDINGS_JOB_ATTEMPT; [ $TIDINGS_JOB_ATTEMPT = 2 ] || exit 75");
    let _worker = Running::start(job(&node, &["work", "a", "--run=sh", "--retry-after=1h"]));
    until("it is done", || {
        json(&node, &["show", &soon])["result"] == "2\n"
    });
    let later = json(&node, &["show", &later]);
    assert!(
        later["state"] == "waiting" && later["attempt"] == 1,
        "{later}"
    );
}

#[test]
fn submitter_and_worker_outlast_a_crash_of_their_node() {
    let directory = tempfile::tempdir().unwrap();
    let (client, data) = (format!("{}:24222", own_ip()), path(&directory, "data"));
    let arguments = [
        "run",
        "--client",
        &client,
        "--http=127.0.0.1:0",
        "--data-dir",
        &data,
    ];
    let node = Node::of(tidings(&arguments));
    let gate = path(&directory, "gate");
    let program =
        format!("echo began >&2; timeout 60 sh -c 'until [ -e {gate} ]; do sleep 0.05; done'; cat");
    let worker = Running::start(job(&node, &["work", "a", "--run", &program]));
    let mut submitter = Running::start(job(&node, &["submit", "a", "survived", "--wait"]));
    submitter.says("waiting for job");
    worker.says("began");
    drop(node);
    let _node = Node::of(tidings(&arguments));
    std::fs::write(&gate, "").unwrap();
    let result = submitter.stdout();
    assert_eq!(submitter.end().0, Some(0));
    assert_eq!(lines(result), ["survived"]);
}

#[test]
fn submitter_sees_the_output_of_each_attempt_while_the_program_runs() {
    let node = Node::start(&[]);
    let directory = tempfile::tempdir().unwrap();
    let gate = path(&directory, "gate");
    let program = r#"read -r gate; [ "$TIDINGS_JOB_ATTEMPT" = 1 ] || exec seq 150000
        echo first; timeout 60 sh -c "until [ -e $gate ]; do sleep 0.05; done"; exit 1"#;
    let submit = ["submit", "count", &gate, "--follow", "--backoff=0s"];
    let mut submitter = Running::start(job(&node, &submit));
    let _worker = Running::start(job(&node, &["work", "count", "--stream", "--run", program]));
    let mut printed = submitter.stdout().lines().map(Result::unwrap);
    assert_eq!(printed.next().unwrap(), "first");
    std::fs::write(&gate, "").unwrap();
    assert!(printed.eq((1..=150_000).map(|number| number.to_string())));
    submitter.says("attempt 2 replaces");
    assert_eq!(submitter.end().0, Some(0));
}

#[test]
fn following_a_job_without_a_stream_prints_its_result() {
    let node = Node::start(&[]);
    let _worker = Running::start(job(&node, &["work", "echo", "--run", "cat"]));
    let id = run(&node, &["submit", "echo", "hello"]);
    assert_eq!(run(&node, &["wait", &id, "--follow"]), "hello");
}

#[test]
fn serial_jobs_say_what_they_wait_for_and_run_in_order() {
    let node = Node::start(&[]);
    let key = "chat: 4.* > \"ü\" $(x)";
    let header = format!("Tidings-Serial:{key}");
    let first = run(&node, &["submit", "t", "1", "--serial", key, "--after=1h"]);
    let second = run(&node, &["submit", "t", "2", "--header", &header]);
    let other = run(&node, &["submit", "t", "other", "--serial", "-42"]);
    for (id, expected) in [
        (&first, format!("its due time\nserial key  {key}\n")),
        (&second, format!("job {first}\nserial key  {key}\n")),
        (
            &other,
            "a worker, or a node that has just gone down\nserial key  -42\n".into(),
        ),
    ] {
        let expected = format!("waits for   {expected}");
        until(&expected, || run(&node, &["show", id]).contains(&expected));
    }
    assert_eq!(run(&node, &["work", "t", "--count=1"]), "other");
    run(&node, &["run", &first]);
    assert_eq!(run(&node, &["work", "t", "--count=2"]), "1\n2");
    run(&node, &["wait", &second]);
    assert!(!run(&node, &["show", &second]).contains("waits for"));

    for key in ["", " a", "a\r\nTidings-Copies: 1"] {
        let refused = job(&node, &["submit", "t", "", "--serial", key]).output();
        assert!(text(&refused.unwrap().stderr).contains("a serial key must not"));
    }
}

#[test]
fn postponed_job_says_what_it_waits_for_and_a_finished_one_what_it_was_about() {
    let node = Node::start(&[]);
    let program = r#"[ "$TIDINGS_JOB_ATTEMPT" = 2 ] || { echo "asks Ann, $TIDINGS_JOB_REDELIVERED" >&2; exit 75; }
        printf %s "$TIDINGS_JOB_REDELIVERED""#;
    let worker = Running::start(job(
        &node,
        &[
            "work",
            "a",
            "--retry-after=1h",
            "--share-stderr",
            "--run",
            program,
        ],
    ));
    let parent = run(&node, &["submit", "b", "other"]);
    let id = run(
        &node,
        &[
            "submit",
            "a",
            "pay the bill",
            "--serial=chat",
            "--parent",
            &parent,
        ],
    );
    until("it is postponed", || {
        json(&node, &["show", &id])["due_ms"].is_u64()
    });
    assert!(run(&node, &["list", "--serial=chat"]).ends_with("asks Ann, false"));
    run(&node, &["run", &id]);
    assert_eq!(run(&node, &["wait", &id]), "true");
    worker.says(&format!("job {id} is done"));
    assert!(run(&node, &["show", &id]).ends_with("payload     pay the bill\nresult      true"));
    let children = run(&node, &["list", "--payloads", "--parent", &parent]);
    assert!(
        children.lines().count() == 2 && children.ends_with("payload pay the bill"),
        "{children}"
    );
}
