//! Workers, attempts and their outcomes.

use std::collections::BTreeSet;

use futures::future::join_all;
use tidings::config::{Count, Time};
use tidings::jobs::{JobError, JobFilter, JobOptions, JobState, StopReason};
use tidings::{Config, Node};

use super::{ended, get, in_time, session, submit, take, try_submit, work};
use crate::support::cluster;

async fn alone() -> Node {
    Node::start(Config::default(), None).await.unwrap()
}

#[tokio::test]
async fn job_waits_for_a_worker_on_another_node_and_any_node_has_its_result() {
    let cluster = cluster(4).await;
    let sessions: Vec<_> = cluster.nodes().iter().map(session).collect();
    let large = vec![7; 1 << 20];
    let receipt = try_submit(
        &sessions[0],
        "render.video",
        large.clone(),
        &JobOptions::default(),
    )
    .await
    .unwrap();
    assert_eq!((receipt.copies, receipt.copies_on_disk), (2, 0));

    let job = take(&mut work(&sessions[1], "render.*", 1)).await;
    assert_eq!((job.id(), job.attempt()), (receipt.id, 1));
    assert!(job.message().payload == large);
    assert_eq!(job.message().sender().unwrap().node.as_str(), "n1");
    job.done("rendered").unwrap();
    for session in &sessions {
        assert_eq!(ended(session, receipt.id).await.result.unwrap(), "rendered");
    }
}

#[tokio::test]
async fn one_slot_gets_the_jobs_of_each_submitter_in_order() {
    let cluster = cluster(3).await;
    let sessions: Vec<_> = cluster.nodes().iter().map(session).collect();
    let mut worker = work(&sessions[0], "mail.>", 1);
    let mut receipts = Vec::new();
    for number in 0..40 {
        for (submitter, session) in (0..).zip(&sessions) {
            let options = JobOptions {
                key: (number % 3 == 0).then(|| format!("{submitter} {number}")),
                ..JobOptions::default()
            };
            let topic = ["mail.z", "mail.a"][usize::from(number % 2)];
            let message = tidings::Message::new(topic.parse().unwrap(), vec![submitter, number]);
            receipts.push(session.submit(message, &options));
        }
    }
    let mut next = [0; 3];
    for _ in 0..receipts.len() {
        let job = take(&mut worker).await;
        let [submitter, number] = job.message().payload[..] else {
            unreachable!()
        };
        assert_eq!((number, job.attempt()), (next[usize::from(submitter)], 1));
        next[usize::from(submitter)] += 1;
        assert!(worker.try_next().is_none());
        job.done("").unwrap();
    }
    assert!(join_all(receipts).await.iter().all(Result::is_ok));
}

#[tokio::test]
async fn quick_jobs_do_not_wait_behind_a_slow_one() {
    let cluster = cluster(2).await;
    let [here, there] = [0, 1].map(|index| session(&cluster.nodes()[index]));
    let mut slow = work(&there, "work", 1);
    submit(&there, "work", "slow").await;
    let _busy = take(&mut slow).await;
    let mut idle = work(&there, "work", 1);
    for _ in 0..4 {
        let id = submit(&here, "work", "quick").await;
        let job = take(&mut idle).await;
        assert_eq!((job.id(), job.attempt()), (id, 1));
        job.done("").unwrap();
    }
}

#[tokio::test]
async fn jobs_of_a_session_that_ends_go_to_another_worker() {
    let cluster = cluster(2).await;
    let [here, there] = [0, 1].map(|index| session(&cluster.nodes()[index]));
    let id = submit(&here, "work", "").await;
    let mut first = work(&there, "work", 1);
    let held = take(&mut first).await;
    let mut second = work(&here, "work", 1);
    drop(there);
    let again = take(&mut second).await;
    assert_eq!((again.id(), again.attempt()), (id, 2));
    assert_eq!(held.done("late"), Err(JobError::Stopped(StopReason::Ended)));
    assert_eq!(first.next().await.unwrap_err(), JobError::Ended);
}

#[tokio::test]
async fn node_that_leaves_gives_its_jobs_back_without_failing_them() {
    let cluster = cluster(2).await;
    let [here, there] = [0, 1].map(|index| session(&cluster.nodes()[index]));
    let once = JobOptions {
        attempts: Count::MIN,
        ..JobOptions::default()
    };
    let id = try_submit(&here, "work", "", &once).await.unwrap().id;
    let _held = take(&mut work(&there, "work", 1)).await;
    cluster.nodes()[1].leave().await;
    assert_eq!(take(&mut work(&here, "work", 1)).await.id(), id);
}

#[tokio::test(start_paused = true)]
async fn failed_job_backs_off_then_stays_failed_until_it_is_retried() {
    let node = alone().await;
    let session = session(&node);
    let options = JobOptions {
        attempts: Count::of::<3>(),
        ..JobOptions::default()
    };
    let id = try_submit(&session, "work", "", &options).await.unwrap().id;
    let mut worker = work(&session, "work", 1);
    let began = tokio::time::Instant::now();
    for (attempt, seconds) in [(1, 0), (2, 1), (3, 3)] {
        let job = take(&mut worker).await;
        assert_eq!(
            (job.attempt(), began.elapsed().as_secs()),
            (attempt, seconds)
        );
        job.fail(&format!("error {attempt}")).unwrap();
    }
    let failed = ended(&session, id).await;
    assert_eq!(
        (failed.state, failed.error.as_deref()),
        (JobState::Failed, Some("error 3"))
    );

    session.jobs().retry(id).await.unwrap();
    let job = take(&mut worker).await;
    assert_eq!(job.attempt(), 4);
    job.done("").unwrap();
    let state = JobState::Done;
    assert_eq!(
        session.jobs().retry(id).await,
        Err(JobError::State { id, state })
    );
}

#[tokio::test(start_paused = true)]
async fn progress_extends_the_deadline_and_a_hung_worker_gets_no_more_jobs() {
    let node = alone().await;
    let session = session(&node);
    let options = JobOptions {
        deadline: Some(Time::of_ms::<2_000>()),
        ..JobOptions::default()
    };
    let id = try_submit(&session, "work", "", &options).await.unwrap().id;
    let mut hung = work(&session, "work", 1);
    let job = take(&mut hung).await;
    for step in 1..=5 {
        job.progress(&format!("step {step}")).unwrap();
        tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    }
    assert_eq!(get(&session, id).await.progress.as_deref(), Some("step 5"));
    assert_eq!(in_time(job.stopped()).await, StopReason::Deadline);
    assert!(
        tokio::time::timeout(crate::DEADLINE, hung.next())
            .await
            .is_err()
    );
    assert_eq!(take(&mut work(&session, "work", 1)).await.attempt(), 2);
}

#[tokio::test]
async fn cancellation_from_any_node_reaches_the_worker() {
    let cluster = cluster(3).await;
    let sessions: Vec<_> = cluster.nodes().iter().map(session).collect();
    let id = submit(&sessions[0], "work", "").await;
    let job = take(&mut work(&sessions[1], "work", 1)).await;
    let cancelled = in_time(sessions[2].jobs().cancel(id)).await.unwrap();
    assert_eq!(cancelled.state, JobState::Cancelled);
    assert_eq!(in_time(job.stopped()).await, StopReason::Cancelled);
}

#[tokio::test]
async fn job_without_a_worker_expires() {
    let node = alone().await;
    let session = session(&node);
    let options = JobOptions {
        ttl: Time::of_ms::<1>(),
        ..JobOptions::default()
    };
    let id = try_submit(&session, "work", "", &options).await.unwrap().id;
    assert_eq!(ended(&session, id).await.state, JobState::Expired);
    assert_eq!(node.job_stats().ended.of(JobState::Expired), 1);
}

#[tokio::test]
async fn one_key_makes_one_job_when_all_nodes_submit_it_at_once() {
    let cluster = cluster(3).await;
    let sessions: Vec<_> = cluster.nodes().iter().map(session).collect();
    for key in 0..20 {
        let options = JobOptions {
            key: Some(key.to_string()),
            ..JobOptions::default()
        };
        let submissions = sessions
            .iter()
            .map(|session| try_submit(session, "work", "", &options));
        let receipts = join_all(submissions).await.into_iter().map(Result::unwrap);
        let receipts: Vec<_> = receipts.collect();
        assert!(receipts.iter().all(|receipt| receipt.id == receipts[0].id));
        assert_eq!(
            receipts
                .iter()
                .filter(|receipt| !receipt.is_duplicate)
                .count(),
            1
        );
    }
}

#[tokio::test]
async fn pages_and_counts_show_each_job_of_the_cluster_once() {
    let cluster = cluster(3).await;
    let sessions: Vec<_> = cluster.nodes().iter().map(session).collect();
    let mut submitted = BTreeSet::new();
    for session in sessions.iter().cycle().take(21) {
        submitted.insert(submit(session, "a.x.listed", "").await);
        submitted.insert(submit(session, "a.z.listed", "").await);
        submit(session, "a.y.other", "").await;
    }
    let jobs = sessions[1].jobs();
    jobs.cancel(*submitted.first().unwrap()).await.unwrap();
    let mut filter = JobFilter {
        pattern: "a.*.listed".parse().ok(),
        limit: 5,
        ..JobFilter::default()
    };
    let mut listed = Vec::new();
    loop {
        let page = jobs.list(filter.clone()).await.unwrap();
        assert!(page.jobs.len() <= 5 && page.unanswered.is_empty());
        listed.extend(page.jobs.iter().map(|job| job.id));
        filter.after = page.next;
        if filter.after.is_none() {
            break;
        }
    }
    listed.sort();
    assert_eq!(listed, Vec::from_iter(submitted));

    let topics = jobs.topics(filter.pattern).await.unwrap().topics;
    let waiting = topics
        .iter()
        .map(|topic| (topic.topic.as_str(), topic.counts.of(JobState::Waiting)));
    assert_eq!(
        Vec::from_iter(waiting),
        [("a.x.listed", 20), ("a.z.listed", 21)]
    );
}
