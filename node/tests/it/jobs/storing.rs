//! Data directories, copies and limits.

use std::path::Path;

use tidings::access::Access;
use tidings::config::{Count, Time};
use tidings::identity::Authority;
use tidings::jobs::{JobError, JobOptions, JobState, JobsConfig};
use tidings::{Config, LocalCluster, Node, SessionOptions};

use super::{ended, get, session, submit, take, try_submit, work};
use crate::DEADLINE;
use crate::support::{authority, start_node, until};

fn stored_in(dir: &Path) -> Config {
    Config {
        data_dir: Some(dir.into()),
        ..Config::default()
    }
}

/// Starts a node in its folder of `dir`, and waits until it has found its seed.
pub(super) async fn join(
    authority: &Authority,
    dir: &Path,
    name: &str,
    seed: Option<&Node>,
    hold: &str,
) -> Node {
    let mut config = stored_in(&dir.join(name));
    config.links.hold = hold.parse().unwrap();
    let node = start_node(authority, name, seed, config).await;
    until("it has joined", || {
        seed.is_none() || node.view().has_live_peer()
    })
    .await;
    node
}

#[tokio::test]
async fn node_without_jobs_has_no_store() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start(stored_in(dir.path()), None).await.unwrap();
    drop(session(&node));
    node.leave().await;
    assert!(!dir.path().join("jobs.redb").exists());
}

#[tokio::test]
async fn jobs_results_and_keys_survive_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let start = async || Node::start(stored_in(dir.path()), None).await.unwrap();
    let keyed = JobOptions {
        key: Some("once".into()),
        ..JobOptions::default()
    };
    let node = start().await;
    let before = session(&node);
    let receipt = try_submit(&before, "work", "first", &keyed).await.unwrap();
    assert_eq!((receipt.copies, receipt.copies_on_disk), (1, 1));
    let waiting = submit(&before, "work", "second").await;
    take(&mut work(&before, "work", 1))
        .await
        .done("result")
        .unwrap();
    node.leave().await;

    let node = start().await;
    let after = session(&node);
    assert_eq!(get(&after, receipt.id).await.result.unwrap(), "result");
    assert!(
        try_submit(&after, "work", "", &keyed)
            .await
            .unwrap()
            .is_duplicate
    );
    assert_eq!(take(&mut work(&after, "work", 1)).await.id(), waiting);
}

#[tokio::test]
async fn copy_takes_over_with_the_verified_sender_and_the_owner_repeats_nothing() {
    let (authority, dir) = (authority(), tempfile::tempdir().unwrap());
    let join = async |name, seed| join(&authority, dir.path(), name, seed, "200ms").await;
    let server = join("server", None).await;
    let laptop = join("laptop", Some(&server)).await;
    let options = SessionOptions {
        access: Access::everything("planner"),
        ..SessionOptions::default()
    };
    let (planner, _) = laptop.session(options).unwrap();
    let id = submit(&planner, "work", "").await;
    until("there is a copy", || server.job_stats().copies == 1).await;
    laptop.leave().await;

    let third = join("third", Some(&server)).await;
    let worker = session(&third);
    let job = take(&mut work(&worker, "work", 1)).await;
    let sender = job.message().sender().unwrap();
    assert_eq!(
        (sender.node.as_str(), sender.identity.as_deref()),
        ("laptop", Some("planner"))
    );
    job.done("result").unwrap();
    ended(&session(&server), id).await;

    let laptop = join("laptop", Some(&server)).await;
    let back = session(&laptop);
    let mut worker = work(&back, "work", 1);
    let later = submit(&back, "work", "").await;
    assert_eq!(take(&mut worker).await.id(), later);
    assert_eq!(ended(&back, id).await.result.unwrap(), "result");
}

#[tokio::test]
async fn running_job_stays_with_its_worker_while_its_owner_restarts() {
    let (authority, dir) = (authority(), tempfile::tempdir().unwrap());
    let join = async |name, seed| join(&authority, dir.path(), name, seed, "10m").await;
    let other = join("other", None).await;
    let owner = join("owner", Some(&other)).await;
    let id = submit(&session(&owner), "work", "").await;
    let agent = session(&other);
    let mut worker = work(&agent, "work", 2);
    let job = take(&mut worker).await;
    owner.leave().await;

    let owner = join("owner", Some(&other)).await;
    let later = submit(&session(&owner), "work", "").await;
    assert_eq!(take(&mut worker).await.id(), later);
    job.done("result").unwrap();
    let done = ended(&session(&owner), id).await;
    assert_eq!((done.state, done.attempt), (JobState::Done, 1));
}

#[tokio::test]
async fn job_from_a_time_alone_gets_its_copy_later() {
    let (authority, dir) = (authority(), tempfile::tempdir().unwrap());
    let first = join(&authority, dir.path(), "first", None, "10m").await;
    submit(&session(&first), "work", "").await;
    let second = join(&authority, dir.path(), "second", Some(&first), "10m").await;
    until("there is a copy", || second.job_stats().copies == 1).await;
}

#[tokio::test]
async fn full_store_forgets_ended_jobs_and_then_refuses_with_its_limit() {
    let jobs = JobsConfig {
        count_max: Count::of::<3>(),
        topics_max: Count::of::<2>(),
        ..JobsConfig::default()
    };
    let node = Node::start(
        Config {
            jobs,
            ..Config::default()
        },
        None,
    )
    .await
    .unwrap();
    let session = session(&node);
    let refusal = async |topic| {
        try_submit(&session, topic, "", &JobOptions::default())
            .await
            .unwrap_err()
    };
    let first = submit(&session, "a", "").await;
    submit(&session, "b", "").await;
    assert_eq!(
        refusal("c").await,
        JobError::Full {
            setting: "topics_max",
            max: 2
        }
    );
    submit(&session, "b", "").await;
    assert_eq!(
        refusal("b").await,
        JobError::Full {
            setting: "count_max",
            max: 3
        }
    );

    session.jobs().cancel(first).await.unwrap();
    submit(&session, "b", "").await;
    assert_eq!(
        session.jobs().get(first).await,
        Err(JobError::Unknown(first))
    );
    let stats = node.job_stats();
    assert_eq!((stats.refused, stats.evicted), (2, 1));
}

#[tokio::test]
async fn ended_jobs_are_forgotten_by_both_holders() {
    let mut config = Config::default();
    config.jobs.done_kept = Time::of_ms::<300>();
    let cluster = LocalCluster::start_with(vec![config; 2]).await.unwrap();
    cluster.joined(DEADLINE).await.unwrap();
    let session = session(&cluster.nodes()[0]);
    submit(&session, "work", "").await;
    take(&mut work(&session, "work", 1)).await.done("").unwrap();
    let is_empty = |node: &Node| node.job_stats().bytes == 0;
    until("both have forgotten it", || {
        cluster.nodes().iter().all(is_empty)
    })
    .await;
}

#[tokio::test]
async fn receipt_says_so_when_no_peer_takes_a_copy() {
    let mut config = Config::default();
    config.jobs.takes_copies = false;
    let cluster = LocalCluster::start_with(vec![config; 2]).await.unwrap();
    cluster.joined(DEADLINE).await.unwrap();
    let session = session(&cluster.nodes()[0]);
    let receipt = try_submit(&session, "work", "", &JobOptions::default()).await;
    assert_eq!(receipt.unwrap().copies, 1);
}

#[tokio::test]
async fn damaged_store_is_named_and_left_alone() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("jobs.redb");
    std::fs::write(&file, [7; 10_000]).unwrap();
    let node = Node::start(stored_in(dir.path()), None).await.unwrap();
    let refusal = try_submit(&session(&node), "work", "", &JobOptions::default()).await;
    let refusal = refusal.unwrap_err().to_string();
    assert!(
        refusal.contains("jobs.redb") && refusal.contains("tidings job repair"),
        "{refusal}"
    );
    assert_eq!(std::fs::read(&file).unwrap(), [7; 10_000]);

    std::fs::remove_file(file).unwrap();
    until("it has a new store", || !node.job_stats().is_store_failing).await;
    submit(&session(&node), "work", "").await;
}
