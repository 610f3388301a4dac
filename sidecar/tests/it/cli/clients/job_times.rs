//! Delayed and recurring jobs, and bulk changes, on the command line.

use super::jobs::{job, json, run};
use super::process::{Node, complaint, text};

#[test]
fn times_are_in_the_local_zone_unless_one_is_named() {
    let node = Node::start(&[]);
    for (times, utc) in [
        (&["--at=tomorrow 11pm"][..], "T14:00:00Z"),
        (&["--at=tomorrow 11pm UTC"], "T23:00:00Z"),
        (&["--at=tomorrow 11pm", "--zone=Asia/Kolkata"], "T17:30:00Z"),
        (&["--name=n", "--cron=0 23 * * *"], "T14:00:00Z"),
    ] {
        let mut submit = job(&node, &[&["submit", "a", "x"], times].concat());
        let output = submit.env("TZ", "Asia/Tokyo").output().unwrap();
        assert!(text(&output.stderr).contains("is due on"), "{output:?}");
        let shown = run(&node, &["show", text(&output.stdout).trim()]);
        let due = shown.lines().find(|line| line.starts_with("due"));
        assert!(due.unwrap().ends_with(utc), "{times:?}: {shown}");
    }
}

#[test]
fn schedule_is_replaced_by_its_name_and_cannot_be_waited_for() {
    let node = Node::start(&[]);
    let hourly = ["submit", "a", "old", "--name=digest", "--every=1h"];
    let id = run(&node, &hourly);
    assert!(run(&node, &["list"]).contains("digest: every 1h, due "));
    let submit_and_wait = [&hourly[..], &["--wait"]].concat();
    for wait in [
        &submit_and_wait[..],
        &["wait", &id],
        &["wait", &id, "--follow"],
    ] {
        assert!(complaint(job(&node, wait)).contains("never ends"));
    }
    assert_eq!(
        run(
            &node,
            &["submit", "a", "new", "--name=digest", "--every=1s"]
        ),
        id
    );
    assert_eq!(run(&node, &["work", "a", "--count=2"]), "new\nnew");
    assert!(run(&node, &["delete", &id]).ends_with("is deleted"));
    assert!(complaint(job(&node, &["show", &id])).contains("no job"));
}

#[test]
fn dry_run_counts_jobs_and_never_changes_one() {
    let node = Node::start(&[]);
    let [id, ..] = ["a.x", "a.y", "b"].map(|topic| run(&node, &["submit", topic, "x"]));
    let single = job(&node, &["delete", &id, "--dry-run"]).output().unwrap();
    assert_eq!(single.status.code(), Some(2));
    assert_eq!(
        run(&node, &["cancel", "--all=a.*", "--dry-run"]),
        "would cancel 2 jobs"
    );
    assert_eq!(run(&node, &["cancel", "--all=a.*"]), "cancelled 2 jobs");
    assert_eq!(
        run(&node, &["retry", "--all=a.x", "--state=cancelled"]),
        "retried 1 job"
    );
    assert_eq!(json(&node, &["delete", "--all=>"])["count"], 1);
}

#[test]
fn same_declaration_keeps_the_next_run_and_a_pause() {
    let node = Node::start(&[]);
    let declare = |at| {
        json(
            &node,
            &["submit", "a", "x", "--name=n", "--every=1h", "--at", at],
        )
    };
    let first = declare("in 10 minutes");
    assert_eq!(first["runs"]["next_ms"].as_array().unwrap().len(), 3);
    assert_eq!(declare("in 10 minutes")["runs"], first["runs"]);
    assert_ne!(declare("in 20 minutes")["runs"], first["runs"]);
    let id = first["id"].as_str().unwrap();
    run(&node, &["cancel", id]);
    declare("in 20 minutes");
    assert_eq!(json(&node, &["show", id])["state"], "cancelled");
}

#[test]
fn only_a_job_with_a_ttl_expires() {
    let node = Node::start(&[]);
    let expires = |options: &[&str]| {
        let id = run(&node, &[&["submit", "a", "x"], options].concat());
        json(&node, &["show", &id])["expires_ms"].is_u64()
    };
    assert_eq!([expires(&[]), expires(&["--ttl=1d"])], [false, true]);
}

#[test]
fn clean_up_spares_schedules_unless_it_is_asked_for_them() {
    let node = Node::start(&[]);
    run(&node, &["submit", "a", "x"]);
    let id = run(&node, &["submit", "a", "x", "--name=digest", "--every=1h"]);
    assert_eq!(run(&node, &["cancel", "--all=>"]), "cancelled 1 job");
    run(&node, &["cancel", &id]);
    let delete = |options: &[&str]| run(&node, &[&["delete", "--all=>"], options].concat());
    assert_eq!(delete(&[]), "deleted 1 job");
    assert_eq!(delete(&["--keep-schedules"]), "deleted 0 jobs");
    let deleted = delete(&["--include-schedules"]);
    assert!(deleted.contains("1 job\nincluding the schedule digest on a"));
}

#[test]
fn schedule_runs_now_and_shows_the_outcome() {
    let node = Node::start(&[]);
    let schedule = run(&node, &["submit", "a", "x", "--name=n", "--every=1h"]);
    let id = run(&node, &["run", &schedule]);
    run(&node, &["work", "a", "--count=1"]);
    assert_eq!(json(&node, &["wait", &id])["run_of"], schedule);
    assert!(run(&node, &["show", &schedule]).contains("last run done"));
}

#[test]
fn time_zones_do_not_depend_on_the_machine() {
    // The machine has one zone, whose file wrongly says UTC.
    let zones = tempfile::tempdir().unwrap();
    let counts = [0_u32, 0, 0, 0, 1, 4].map(u32::to_be_bytes).concat();
    let utc = [&b"TZif"[..], &[0; 16], &counts, &[0; 6], b"UTC\0"].concat();
    std::fs::write(zones.path().join("Japan"), utc).unwrap();
    let node = Node::start_with(&[("TZDIR", zones.path().to_str().unwrap())]);
    for (zone, due) in [("Japan", "T00:00:00Z"), ("Asia/Calcutta", "T03:30:00Z")] {
        let id = run(
            &node,
            &[
                "submit",
                "a",
                "x",
                "--name=n",
                "--cron=0 9 * * *",
                "--zone",
                zone,
            ],
        );
        let shown = run(&node, &["show", &id]);
        assert!(shown.contains(due), "{shown}");
    }
}
