//! `tidings backup` and `tidings restore`.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::PermissionsExt;
use std::process::Stdio;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;

use rustix::process::Signal;
use serde_json::Value;
use tidings::config::{Net, SystemNet};
use tokio::runtime::Builder;

use super::{Machines, is_refused, set_up, stop};
use crate::cli::certificates::has_links;
use crate::cli::process::{Node, Running, complaint, output, path, printed, text, tidings, until};

fn on(node: &Node, arguments: &[&str]) -> String {
    let output = printed(&[arguments, &["--server", &node.client]].concat());
    output.trim_end().to_owned()
}

fn jobs(node: &Node, filter: &[&str]) -> BTreeSet<String> {
    let list = ["job", "list", "--json", "--limit", "100000"];
    let list: Value = serde_json::from_str(&on(node, &[&list, filter].concat())).unwrap();
    let jobs = list["jobs"].as_array().unwrap().iter();
    jobs.map(|job| job["id"].as_str().unwrap().into()).collect()
}

/// Submits jobs that do not compress, and reports each id, until `confirmed` returns false.
fn submit(http: &str, count: usize, bytes: usize, mut confirmed: impl FnMut(String) -> bool) {
    let runtime = Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let client = crate::http_client();
        let url = format!("http://{http}/v1/topics/work/jobs");
        for _ in 0..count {
            let mut payload = vec![0_u8; bytes];
            rand::fill(&mut payload[..]);
            let answer = client.post(&url).body(payload).send().await.unwrap();
            let receipt: Value = answer.error_for_status().unwrap().json().await.unwrap();
            if !confirmed(receipt["id"].as_str().unwrap().into()) {
                return;
            }
        }
    });
}

fn start_restored(file: &str, data: &str) -> Node {
    printed(&["restore", file, "--data-dir", data]);
    Node::start(&["--data-dir", data])
}

fn cursor_of_only_message(node: &Node) -> String {
    let message: Value = serde_json::from_str(&on(node, &["history", "room", "--json"])).unwrap();
    message["cursor"].as_str().unwrap().into()
}

fn has_gap(node: &Node, cursor: &str) -> bool {
    let read = output(&[
        "history",
        "room",
        "--since",
        cursor,
        "--server",
        &node.client,
    ]);
    assert!(read.status.success(), "{}", text(&read.stderr));
    text(&read.stderr).contains("may be missing")
}

fn mode(path: impl AsRef<std::path::Path>) -> u32 {
    fs::metadata(path).unwrap().permissions().mode() & 0o777
}

/// `scripts/test long jobs` takes twenty.
#[test]
fn each_backup_under_load_restores_every_job_that_was_confirmed_before() {
    let backups = std::env::var("BACKUPS_COUNT").map_or(3, |count| count.parse().unwrap());
    let root = tempfile::tempdir().unwrap();
    let data = path(&root, "data");
    let node = Node::start(&["--data-dir", &data]);
    let schedule = on(
        &node,
        &["job", "submit", "report", "x", "--name=daily", "--every=1d"],
    );
    let confirmed = Mutex::new(BTreeSet::from([schedule]));
    let work = tidings(&["job", "work", "work", "--server", &node.client]);
    let _worker = Running::printing_to(Stdio::null(), work);
    let is_done = AtomicBool::new(false);
    let mut expected = Vec::new();
    thread::scope(|scope| {
        let submitter = || {
            submit(&node.http, 20_000, 2_000, |id| {
                confirmed.lock().unwrap().insert(id) && !is_done.load(Relaxed)
            });
        };
        for _ in 0..4 {
            scope.spawn(submitter);
        }
        for number in 1..=backups {
            until("more jobs", || {
                confirmed.lock().unwrap().len() > 100 * number
            });
            let file = path(&root, &format!("backup-{number}"));
            let before = confirmed.lock().unwrap().clone();
            printed(&["backup", &file, "--data-dir", &data]);
            expected.push((file, before));
        }
        is_done.store(true, Relaxed);
    });
    for (file, before) in expected {
        let restored = jobs(&start_restored(&file, &format!("{file}-data")), &[]);
        let lost = before.difference(&restored).count();
        assert_eq!(lost, 0, "{file} should have {} jobs", before.len());
    }
}

/// A backup could mix old and new pages, or make the node wait for a slow pipe.
#[test]
fn stalled_backup_keeps_its_moment_and_does_not_hold_up_the_node() {
    let root = tempfile::tempdir().unwrap();
    // Longer than the path of a socket may be.
    let data = path(&root, &"data".repeat(30));
    let node = Node::start(&["--data-dir", &data]);
    let mut before = BTreeSet::new();
    submit(&node.http, 16, 400_000, |id| before.insert(id));
    let mut backup = Running::start(tidings(&["backup", "-", "--data-dir", &data]));
    let mut output = backup.stdout();
    let mut first = [0];
    output.read_exact(&mut first).unwrap();

    let file = path(&root, "backup");
    let second = complaint(tidings(&["backup", &file, "--data-dir", &data]));
    assert!(second.contains("another backup"), "{second}");
    on(
        &node,
        &["job", "delete", "--all", "work", "--state=waiting"],
    );
    submit(&node.http, 24, 400_000, |_| true);

    let mut output = first.chain(output);
    io::copy(&mut output, &mut File::create(&file).unwrap()).unwrap();
    assert_eq!(backup.end().0, Some(0));
    let restored = start_restored(&file, &path(&root, "restored"));
    assert_eq!(jobs(&restored, &[]), before);
}

#[test]
fn commands_give_up_on_a_frozen_node() {
    let root = tempfile::tempdir().unwrap();
    let [data, file] = ["data", "backup"].map(|name| path(&root, name));
    fs::write(&file, "the last backup").unwrap();
    let node = Node::start(&["--data-dir", &data]);
    node.running.signal(Signal::STOP);
    for command in [
        &["backup", &file][..],
        &["reload"],
        &["tls", "install", &file],
    ] {
        let mut command = tidings(command);
        command.args(["--data-dir", &data, "--timeout=200ms"]);
        assert!(complaint(command).contains("it may be frozen"));
    }
    assert_eq!(fs::read_to_string(file).unwrap(), "the last backup");
}

#[test]
fn restored_node_has_all_that_it_needs_and_repeats_no_number_or_token() {
    let machines = Machines::new();
    set_up(machines.on(1, &["init", "--node", "n1"]));
    let original = machines.dir(1);
    let settings = format!("{original}/tidings.toml");
    let more = "[[identities]]\nname = 'anybody'\nrole = 'all'\nanonymous = true\n\
                [roles.all]\nwork = '>'\nhistory = true\ndescribe = true\nview = 'everything'\n\
                [[token_keys]]\nname = 'app'\nroles = ['all']\nsecret_file = 'secret'\n";
    fs::write(&settings, fs::read_to_string(&settings).unwrap() + more).unwrap();
    fs::write(format!("{original}/secret"), "0123456789abcdef".repeat(2)).unwrap();
    // The clock has been a day ahead, so the numbers no longer follow it.
    let tomorrow = SystemNet.unix_time().as_secs() + 86_400;
    fs::create_dir(machines.data(1, "")).unwrap();
    fs::write(machines.data(1, "incarnation"), format!("{tomorrow}000")).unwrap();
    fs::write(machines.data(1, "fence"), format!("{tomorrow}000000")).unwrap();
    let numbers = |node: &Node| {
        let fence = on(node, &["claim", "lock", "--run", "echo $TIDINGS_FENCE"]);
        let incarnation = node.nodes()[0]["incarnation"].as_u64().unwrap();
        (incarnation, fence.parse::<u64>().unwrap())
    };

    let node = Node::of(machines.run(1));
    let token = machines.token(&[]);
    on(&node, &["history", "keep", "room", "--last", "9"]);
    on(&node, &["pub", "room", "said before"]);
    until("the history is stored", || {
        let stored = fs::read(machines.data(1, "history.0")).unwrap_or_default();
        String::from_utf8_lossy(&stored).contains("said before")
    });
    on(&node, &["pub", "state", "kept before", "--keep"]);
    let file = path(&machines.root, "backup");
    printed(&["backup", &file, "--dir", &original]);
    assert_eq!([mode(&file), mode(machines.data(1, "control"))], [0o600; 2]);
    stop(node);
    let node = Node::of(machines.run(1));
    let (last_incarnation, last_fence) = numbers(&node);
    stop(node);
    fs::remove_dir_all(original).unwrap();

    printed(&["restore", &file, "--dir", &machines.dir(2)]);
    assert_eq!(mode(machines.tls(2, "ca-key.pem")), 0o600);
    let node = Node::of(machines.run(2));
    assert!(on(&node, &["history", "room"]).contains("said before"));
    assert!(on(&node, &["get", "state"]).contains("kept before"));
    let (incarnation, fence) = numbers(&node);
    assert!(incarnation > last_incarnation && fence > last_fence);
    is_refused(machines.join(3, &token), "token");
    let new = printed(&["token", "--dir", &machines.dir(2)]);
    set_up(machines.join(3, new.split_whitespace().last().unwrap()));
}

/// The node may have run again after its backup, so a reader may have missed messages.
#[test]
fn history_that_is_restored_from_a_stopped_node_reports_a_gap() {
    let root = tempfile::tempdir().unwrap();
    let [data, file] = ["data", "backup"].map(|name| path(&root, name));
    let node = Node::start(&["--data-dir", &data]);
    on(&node, &["history", "keep", "room"]);
    on(&node, &["pub", "room", "first"]);
    let cursor = cursor_of_only_message(&node);
    stop(node);
    printed(&["backup", &file, "--data-dir", &data]);

    let reports_gap = |node: Node| has_gap(&node, &cursor);
    assert!(!reports_gap(Node::start(&["--data-dir", &data])));
    assert!(reports_gap(start_restored(&file, &path(&root, "restored"))));
}

#[test]
fn restored_member_learns_from_its_peers_which_jobs_have_finished() {
    let machines = Machines::new();
    let first = machines.init(&[]);
    let second = Node::of(machines.join(2, &machines.token(&[])));
    has_links(&first, 1);
    let id = on(&second, &["job", "submit", "work", "x"]);
    let file = path(&machines.root, "backup");
    printed(&["backup", &file, "--dir", &machines.dir(2)]);
    on(&first, &["job", "work", "work", "--count", "1"]);
    on(&first, &["job", "wait", &id]);
    stop(second);

    let report = printed(&["restore", &file, "--dir", &machines.dir(3), "--with-jobs"]);
    assert!(report.contains("at that time: 1."), "{report}");
    let restored = Node::of(machines.run(3));
    has_links(&restored, 1);
    on(&restored, &["job", "submit", "work", "the next job"]);
    let worked = on(&restored, &["job", "work", "work", "--count", "1"]);
    assert!(worked.contains("the next job"), "{worked}");

    printed(&["restore", &file, "--dir", &machines.dir(4), "--no-jobs"]);
    assert!(machines.data(4, "cluster.json").exists() && !machines.data(4, "jobs.redb").exists());
}

#[test]
fn restore_into_a_running_cluster_brings_back_no_deleted_job_or_schedule() {
    let machines = Machines::new();
    let first = machines.init(&[]);
    let second = Node::of(machines.join(2, &machines.token(&[])));
    has_links(&first, 1);
    on(&first, &["history", "keep", "room"]);
    on(&first, &["pub", "room", "before"]);
    let cursor = cursor_of_only_message(&first);
    let staying = on(&second, &["job", "submit", "work", "x"]);
    let deleted = [&[][..], &["--name=daily", "--every=1d"]].map(|options| {
        on(
            &second,
            &[&["job", "submit", "deleted", "x"], options].concat(),
        )
    });
    until("the peer is stored", || machines.data(2, "peers").exists());
    let file = path(&machines.root, "backup");
    let said = text(&output(&["backup", &file, "--dir", &machines.dir(2)]).stderr);
    for id in deleted {
        on(&second, &["job", "delete", &id]);
    }
    stop(second);

    printed(&["restore", &file, "--dir", &machines.dir(3)]);
    let restored = Node::of(machines.run(3));
    has_links(&restored, 1);
    let expected = BTreeSet::from([staying]);
    until("the cluster has only the job that stays", || {
        jobs(&restored, &[]) == expected
    });
    assert!(!has_gap(&restored, &cursor));
    assert!(said.contains("It lacks the jobs"), "{said}");
}

#[test]
fn backup_of_the_cluster_misses_a_node_that_went_down_before_a_restart() {
    let machines = Machines::new();
    let first = machines.init(&[]);
    let [second, third, fourth] =
        [2, 3, 4].map(|n| Node::of(machines.join(n, &machines.token(&[]))));
    let members = || fs::read_to_string(machines.data(1, "members")).unwrap_or_default();
    until("all peers are stored", || members().lines().count() == 3);
    stop(fourth);
    until("a peer has left", || members().lines().count() == 2);
    drop((first, second, third));

    let first = Node::of(machines.run(1));
    let _second = Node::of(machines.run(2));
    has_links(&first, 1);
    let file = path(&machines.root, "backup");
    let backup = ["backup", &file, "--cluster", "--dir", &machines.dir(1)];
    let refusal = complaint(tidings(&backup));
    assert!(
        refusal.contains("n3 is down") && !refusal.contains("n4"),
        "{refusal}"
    );
}

#[test]
fn one_backup_restores_the_jobs_of_a_cluster_that_has_lost_all_machines() {
    let machines = Machines::new();
    let first = machines.init(&[]);
    let [second, third] = [2, 3].map(|n| Node::of(machines.join(n, &machines.token(&[]))));
    let nodes = [first, second, third];
    nodes.iter().for_each(|node| has_links(node, 2));
    let [first, second, third] = &nodes;
    on(first, &["history", "keep", "room"]);
    on(first, &["pub", "room", "before"]);
    let cursor = &cursor_of_only_message(first);
    let mut ids = BTreeSet::new();
    for node in &nodes {
        submit(&node.http, 30, 20_000, |id| ids.insert(id));
    }
    let done = on(third, &["job", "submit", "other", "x"]);
    on(second, &["job", "work", "other", "--count=1"]);
    on(third, &["job", "wait", &done]);
    let schedule = on(
        third,
        &[
            "job",
            "submit",
            "report",
            "x",
            "--name=daily",
            "--every=1d",
            "--copies=1",
        ],
    );
    let file = path(&machines.root, "backup");
    let backup = ["backup", &file, "--cluster", "--dir", &machines.dir(1)];
    printed(&backup);
    on(first, &["pub", "room", "after"]);

    let [first, second, third] = nodes;
    drop(third);
    has_links(&first, 1);
    let refusal = complaint(tidings(&backup));
    assert!(
        refusal.contains("n3") && refusal.contains("--allow-missing"),
        "{refusal}"
    );
    drop((first, second));
    (1..=3).for_each(|n| fs::remove_dir_all(machines.dir(n)).unwrap());

    let restore = ["restore", &file, "--dir", &machines.dir(1)];
    printed(&restore);
    let first = Node::of(machines.run(1));
    let second = Node::of(machines.join(4, &machines.token(&[])));
    has_links(&second, 1);
    let mut waiting = ids.clone();
    waiting.insert(schedule);
    until("all jobs are back", || {
        jobs(&second, &["--state=waiting"]) == waiting
    });
    let work = tidings(&["job", "work", "work", "--server", &second.client]);
    let _worker = Running::printing_to(Stdio::null(), work);
    ids.insert(done);
    until("all jobs are done", || {
        jobs(&first, &["--state=done"]) == ids
    });
    assert!(has_gap(&first, cursor));
    until("the new node has the gap", || has_gap(&second, cursor));
}

#[test]
fn interrupted_and_broken_files_are_not_taken_for_whole() {
    let machines = Machines::new();
    stop(machines.init(&[]));
    let [file, draft] = ["backup", ".backup.partial-1"].map(|name| path(&machines.root, name));
    let backup = ["backup", &file, "--dir", &machines.dir(1)];
    fs::write(&draft, "of a backup that was killed").unwrap();
    printed(&backup);
    assert!(!fs::exists(draft).unwrap());

    fs::create_dir(machines.data(1, ".restoring")).unwrap();
    assert!(complaint(machines.run(1)).contains("repeat `tidings restore`"));

    let certificate = machines.tls(1, "node.pem");
    fs::write(&certificate, &fs::read(&certificate).unwrap()[..200]).unwrap();
    assert!(complaint(tidings(&backup)).contains("node.pem: the certificate or key is incomplete"));
}

#[test]
fn restore_overwrites_nothing_and_takes_no_damaged_backup() {
    let root = tempfile::tempdir().unwrap();
    let [data, file, target] = ["data", "backup", "target"].map(|name| path(&root, name));
    let restore = |file: &str, data: &str| tidings(&["restore", file, "--data-dir", data]);
    let node = Node::start(&["--data-dir", &data]);
    let mut ids = BTreeSet::new();
    submit(&node.http, 1, 100_000, |id| ids.insert(id));
    let redirected = File::create(&file).unwrap();
    let mut backup = tidings(&["backup", "-", "--data-dir", &data]);
    assert!(backup.stdout(redirected).output().unwrap().status.success());
    assert_eq!(mode(&file), 0o600);
    assert!(complaint(restore(&file, &data)).contains("a node is running"));
    // A crash leaves the node's socket behind.
    drop(node);
    assert!(complaint(restore(&file, &data)).contains("is not empty"));

    printed(&["backup", &file, "--data-dir", &data]);
    let whole = fs::read(&file).unwrap();
    let missing = complaint(tidings(&["backup", &file, "--data-dir", &target]));
    assert!(missing.contains("no node has run"), "{missing}");
    assert!(fs::read(&file).unwrap() == whole, "the last backup stays");
    let mut flipped = whole.clone();
    flipped[whole.len() / 2] ^= 1;
    let cut = |bytes| whole[..bytes].to_vec();
    for damaged in [flipped, cut(0), cut(whole.len() / 2), cut(whole.len() - 1)] {
        let file = path(&root, "damaged");
        fs::write(&file, damaged).unwrap();
        assert!(complaint(restore(&file, &target)).contains("damaged or cut off"));
    }
    let mut from_stdin = restore("-", &target);
    let output = from_stdin
        .stdin(File::open(file).unwrap())
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", text(&output.stderr));
    assert_eq!(jobs(&Node::start(&["--data-dir", &target]), &[]), ids);
}
