//! The facts about a job that help people to find out what has happened to it.

use std::time::Duration;

use tidings::access::{Access, Permissions, User};
use tidings::jobs::{JobFilter, JobId, JobOptions};
use tidings::{Config, Message, Node, Session};

use super::rules::open;
use super::storing::join;
use super::{ended, get, in_time, session, submit, take, try_submit, work};
use crate::support::{authority, until};

async fn submit_with(session: &Session, serial: Option<&str>, parent: Option<JobId>) -> JobId {
    let options = JobOptions {
        serial: serial.map(Into::into),
        parent,
        ..JobOptions::default()
    };
    let message = Message::new("part".parse().unwrap(), "piece");
    in_time(session.submit(message, &options)).await.unwrap().id
}

/// Reads a list in pages of one job.
async fn search(session: &Session, serial: Option<&str>, parent: Option<JobId>) -> Vec<JobId> {
    let mut filter = JobFilter {
        serial: serial.map(Into::into),
        parent,
        limit: 1,
        ..JobFilter::default()
    };
    let mut ids = Vec::new();
    loop {
        let page = in_time(session.jobs().list(filter.clone())).await.unwrap();
        ids.extend(page.jobs.iter().map(|job| job.id));
        filter.after = page.next;
        if filter.after.is_none() {
            return ids;
        }
    }
}

#[tokio::test]
async fn notes_reach_the_other_holder_and_survive_its_restart() {
    let (authority, dir) = (authority(), tempfile::tempdir().unwrap());
    let holder = join(&authority, dir.path(), "holder", None, "10m").await;
    let owner = join(&authority, dir.path(), "owner", Some(&holder), "10m").await;
    let agent = session(&owner);
    let mut worker = work(&agent, "work", 1);
    let done = submit(&agent, "work", &"x".repeat(10_000)).await;
    take(&mut worker).await.done("result").unwrap();
    let failed = submit(&agent, "work", "").await;
    take(&mut worker)
        .await
        .with_traceback("line 7")
        .reject("broken")
        .unwrap();
    let postponed = submit(&agent, "work", "").await;
    let job = take(&mut worker).await;
    job.progress("waits for Ann").unwrap();
    job.retry_after(Duration::from_hours(1)).unwrap();
    let child = submit_with(&agent, None, Some(postponed)).await;
    until("there are copies", || holder.job_stats().copies == 4).await;
    owner.leave().await;
    holder.leave().await;

    let holder = join(&authority, dir.path(), "holder", None, "10m").await;
    let agent = session(&holder);
    let start = get(&agent, done).await.payload_start.unwrap();
    assert_eq!(
        (start.bytes, start.total_bytes),
        ("x".repeat(4_096).into(), 10_000)
    );
    assert_eq!(get(&agent, failed).await.traceback.unwrap(), "line 7");
    assert_eq!(
        get(&agent, postponed).await.progress.unwrap(),
        "waits for Ann"
    );
    assert_eq!(search(&agent, None, Some(postponed)).await, [child]);
}

#[tokio::test]
async fn list_selects_by_serial_key_and_parent_in_any_state() {
    let node = Node::start(Config::default(), None).await.unwrap();
    let agent = session(&node);
    let parent = submit(&agent, "whole", "").await;
    let first = submit_with(&agent, Some("chat"), Some(parent)).await;
    let second = submit_with(&agent, Some("chat"), None).await;
    let other = submit_with(&agent, Some("other"), Some(parent)).await;
    assert_eq!(search(&agent, Some("chat"), None).await, [first, second]);
    agent.jobs().cancel(first).await.unwrap();
    assert_eq!(search(&agent, None, Some(parent)).await, [other, first]);
    assert_eq!(search(&agent, Some("chat"), Some(parent)).await, [first]);
    agent.jobs().delete(first).await.unwrap();
    assert_eq!(search(&agent, Some("chat"), None).await, [second]);
}

#[tokio::test]
async fn user_sees_its_error_and_its_serial_key_but_no_traceback() {
    let node = Node::start(Config::default(), None).await.unwrap();
    let rights = Permissions {
        submit: Some(true),
        ..Permissions::default()
    };
    let user = open(&node, Access::of_user(&User::new("ann").unwrap(), rights));
    let backend = session(&node);
    let id = try_submit(&user, "work", "", &JobOptions::default())
        .await
        .unwrap()
        .id;
    let job = take(&mut work(&backend, "work", 1)).await;
    job.with_traceback("secret.py").reject("broken").unwrap();
    let seen = ended(&user, id).await;
    assert_eq!(
        (seen.error.as_deref(), seen.traceback),
        (Some("broken"), None)
    );
    assert_eq!(get(&backend, id).await.traceback.unwrap(), "secret.py");

    let turn = submit_with(&user, Some("chat"), None).await;
    for key in ["chat", "user:ann/chat"] {
        assert_eq!(search(&user, Some(key), None).await, [turn]);
    }
}
