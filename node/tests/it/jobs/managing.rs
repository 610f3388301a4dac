//! Delays, schedules, and changes of many jobs.

use std::time::Duration;

use futures::future::try_join_all;
use tidings::access::{Access, Permissions};
use tidings::jobs::{
    BulkChange, Due, JobAction, JobError, JobOptions, JobState, Schedule, StopReason,
};
use tidings::{Config, Message, Node};

use super::rules::{open, rules};
use super::storing::join;
use super::{get, in_time, session, submit, take, work};
use crate::DEADLINE;
use crate::support::{authority, until};

const HOUR: Duration = Duration::from_hours(1);

fn message(payload: &'static str) -> Message {
    Message::new("work".parse().unwrap(), payload)
}

#[tokio::test]
async fn bulk_changes_reach_every_page_of_a_pattern_and_a_dry_run_changes_nothing() {
    let node = Node::start(Config::default(), None).await.unwrap();
    let admin = session(&node);
    let receipts = (0..1_100).map(|_| admin.submit(message(""), &JobOptions::default()));
    in_time(try_join_all(receipts)).await.unwrap();
    let spared = submit(&admin, "other", "").await;
    let mut worker = work(&admin, "work", 1);
    let running = take(&mut worker).await;
    drop(worker);
    let jobs = admin.jobs();
    for (action, state, count) in [
        (JobAction::Delete, None, 0),
        (JobAction::Cancel, None, 1_100),
        (JobAction::Retry, None, 0),
        (JobAction::Retry, Some(JobState::Cancelled), 1_100),
        (JobAction::Delete, Some(JobState::Waiting), 1_100),
    ] {
        let bulk = BulkChange::new(action, "work".parse().unwrap(), state);
        let mut dry_run = bulk.clone();
        dry_run.is_dry_run = true;
        let counted = jobs.change_many(dry_run).await.unwrap();
        let changed = jobs.change_many(bulk).await.unwrap();
        assert_eq!(
            (counted.count, changed.count, changed.skipped),
            (count, count, 0),
            "{action:?}"
        );
    }
    assert_eq!(in_time(running.stopped()).await, StopReason::Cancelled);
    assert_eq!(
        jobs.get(running.id()).await,
        Err(JobError::Unknown(running.id()))
    );
    assert_eq!(get(&admin, spared).await.state, JobState::Waiting);
}

#[tokio::test]
async fn reader_deletes_nothing_and_counts_only_the_jobs_that_it_sees() {
    let node = Node::start(Config::default(), None).await.unwrap();
    let permissions = Permissions {
        publish: rules(&[], &[]),
        subscribe: rules(&["work"], &[]),
        ..Permissions::default()
    };
    let reader = open(&node, Access::new("reader", permissions));
    let id = submit(&session(&node), "work", "").await;
    submit(&session(&node), "secret", "").await;
    let jobs = reader.jobs();
    assert_eq!(jobs.delete(id).await.unwrap_err().code(), "denied");
    let changes = jobs
        .change_many(BulkChange::new(
            JobAction::Delete,
            ">".parse().unwrap(),
            Some(JobState::Waiting),
        ))
        .await
        .unwrap();
    assert_eq!((changes.count, changes.skipped), (0, 1));
}

#[tokio::test]
async fn due_time_survives_a_restart() {
    let authority = authority();
    let dir = tempfile::tempdir().unwrap();
    let node = join(&authority, dir.path(), "n1", None, "1m").await;
    let before = session(&node);
    let mut options = JobOptions {
        due: Some(Due::After(HOUR)),
        ..JobOptions::default()
    };
    let late = before.submit(message(""), &options).await.unwrap().id;
    let due = get(&before, late).await.due.unwrap();
    options.due = Some(Due::After(Duration::from_secs(1)));
    let soon = before.submit(message(""), &options).await.unwrap().id;
    options.due = Some(Due::At(Duration::MAX));
    assert_eq!(
        before
            .submit(message(""), &options)
            .await
            .unwrap_err()
            .code(),
        "invalid"
    );
    node.leave().await;

    let node = join(&authority, dir.path(), "n1", None, "1m").await;
    let after = session(&node);
    assert_eq!(take(&mut work(&after, "work", 2)).await.id(), soon);
    assert_eq!(get(&after, late).await.due, Some(due));
}

#[tokio::test]
async fn schedule_replaced_from_another_node_keeps_its_verified_sender_after_that_node_has_left() {
    let authority = authority();
    let dir = tempfile::tempdir().unwrap();
    let join = async |name, seed| join(&authority, dir.path(), name, seed, "10m").await;
    let server = join("server", None).await;
    let laptop = join("laptop", Some(&server)).await;
    let schedule = async |node, payload, interval| {
        let options = JobOptions {
            schedule: Some(Schedule::every("report", interval).unwrap()),
            ..JobOptions::default()
        };
        let planner = open(node, Access::everything("planner"));
        in_time(planner.submit(message(payload), &options))
            .await
            .unwrap()
    };
    let id = schedule(&server, "old", HOUR).await.id;
    until("there is a copy", || laptop.job_stats().copies == 1).await;
    assert!(
        schedule(&laptop, "new", Duration::from_secs(1))
            .await
            .is_duplicate
    );
    assert_eq!(laptop.hand_over_jobs(DEADLINE).await.remaining, 0);
    laptop.leave().await;

    let third = join("third", Some(&server)).await;
    let worker = session(&third);
    let run = take(&mut work(&worker, "work", 1)).await;
    assert_eq!(run.message().payload, "new");
    assert_eq!(run.message().sender().unwrap().node.as_str(), "laptop");
    assert_eq!(get(&worker, run.id()).await.run_of, Some(id));
}
