//! The output that workers write, and that others follow.

use std::pin::pin;
use std::time::Duration;

use tidings::access::{Access, Permissions};
use tidings::config::Time;
use tidings::jobs::{JobError, JobFollowing, JobOptions, JobOutput, JobState, StopReason};
use tidings::{Config, Node};
use tokio::time::{sleep, timeout};

use super::rules::{open, rules};
use super::{ended, get, in_time, session, submit, take, try_submit, work};
use crate::support::cluster;

async fn expect(output: &mut JobFollowing, items: &[&str]) {
    for expected in items {
        let item = match in_time(output.next()).await {
            Ok(JobOutput::Attempt(number)) => format!("attempt {number}"),
            Ok(JobOutput::Chunk(bytes)) => String::from_utf8(bytes.into()).unwrap(),
            Ok(JobOutput::Ended(job)) => job.state.to_string(),
            Err(error) => error.code().to_owned(),
        };
        assert_eq!(item, *expected);
    }
}

#[tokio::test]
async fn reader_follows_a_job_from_worker_to_worker_and_a_late_one_gets_the_last_attempt() {
    let cluster = cluster(3).await;
    let [owner, first, reader] = [0, 1, 2].map(|index| session(&cluster.nodes()[index]));
    let id = submit(&owner, "llm", "").await;
    let mut output = reader.jobs().follow(id);
    let (_, _job) = tokio::join!(expect(&mut output, &["attempt 1", "rain"]), async {
        let job = take(&mut work(&first, "llm", 1)).await;
        job.write("rain").unwrap();
        job
    });
    drop(first);

    let job = take(&mut work(&owner, "llm", 1)).await;
    job.write("sun").unwrap();
    expect(&mut output, &["attempt 2", "sun"]).await;
    job.write("ny").unwrap();
    job.done("").unwrap();
    expect(&mut output, &["ny", "done"]).await;
    expect(
        &mut reader.jobs().follow(id),
        &["attempt 2", "sun", "ny", "done"],
    )
    .await;
}

#[tokio::test(start_paused = true)]
async fn waiting_reader_needs_no_timer_to_get_the_first_chunk() {
    const MOMENT: Duration = Duration::from_millis(10);
    let node = Node::start(Config::default(), None).await.unwrap();
    let agent = session(&node);
    let mut output = agent.jobs().follow(submit(&agent, "llm", "").await);
    let mut reading = pin!(expect(&mut output, &["attempt 1", "a"]));
    assert!(timeout(MOMENT, &mut reading).await.is_err());
    let job = take(&mut work(&agent, "llm", 1)).await;
    assert!(timeout(MOMENT, &mut reading).await.is_err());
    job.write("a").unwrap();
    timeout(MOMENT, reading).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn writing_extends_the_deadline_and_cancelling_ends_the_output_of_a_hung_worker() {
    let node = Node::start(Config::default(), None).await.unwrap();
    let agent = session(&node);
    let options = JobOptions {
        deadline: Some(Time::of_ms::<2_000>()),
        ..JobOptions::default()
    };
    let id = try_submit(&agent, "llm", "", &options).await.unwrap().id;
    let job = take(&mut work(&agent, "llm", 1)).await;
    job.progress("thinking").unwrap();
    for chunk in ["a", "b", "c"] {
        sleep(Duration::from_secs(1)).await;
        job.write(chunk).unwrap();
    }
    assert_eq!(get(&agent, id).await.progress.unwrap(), "thinking");
    agent.jobs().cancel(id).await.unwrap();
    expect(
        &mut agent.jobs().follow(id),
        &["attempt 1", "a", "b", "c", "cancelled"],
    )
    .await;
    assert_eq!(
        job.write("d"),
        Err(JobError::Stopped(StopReason::Cancelled))
    );
}

#[tokio::test(start_paused = true)]
async fn expired_output_is_reported_and_the_result_still_arrives() {
    let node = Node::start(Config::default(), None).await.unwrap();
    let agent = session(&node);
    let mut worker = work(&agent, "llm", 1);
    for (chunk, result, items) in [
        ("", Some(""), &["done"][..]),
        ("a", Some(""), &["attempt 1", "missing", "done"]),
        ("a", Some("b"), &["attempt 1", "attempt 1", "b", "done"]),
        ("a", None, &["attempt 1", "cancelled"]),
    ] {
        let id = submit(&agent, "llm", "").await;
        let job = take(&mut worker).await;
        job.write(chunk).unwrap();
        match result {
            Some(result) => job.done(result).unwrap(),
            None => _ = agent.jobs().cancel(id).await.unwrap(),
        }
        sleep(Duration::from_secs(400)).await;
        // A new stream removes the expired ones at once.
        agent.stream(Default::default()).unwrap();
        let mut output = agent.jobs().follow(id);
        expect(&mut output, items).await;
        assert_eq!(output.is_output_missing(), !chunk.is_empty());
    }
}

#[tokio::test]
async fn output_is_written_with_the_right_to_work_and_read_only_by_those_who_see_the_job() {
    let node = Node::start(Config::default(), None).await.unwrap();
    let only = |pattern| Permissions {
        publish: rules(&[pattern], &[]),
        subscribe: rules(&[pattern], &[]),
        ..Permissions::default()
    };
    let worker = open(&node, Access::new("worker", only("llm")));
    let admin = session(&node);
    let id = submit(&admin, "llm", "").await;
    let job = take(&mut work(&worker, "llm", 1)).await;
    job.write("a").unwrap();
    for (pattern, items) in [("llm", &["attempt 1", "a"][..]), ("stream.>", &["unknown"])] {
        let guest = open(&node, Access::new("guest", only(pattern)));
        expect(&mut guest.jobs().follow(id), items).await;
    }

    let guess = format!("{}-{}-1", node.name(), node.incarnation());
    let mut guessed = admin.follow(&guess.parse().unwrap(), 0).unwrap();
    assert_eq!(guessed.next().await.unwrap_err().code(), "unknown");
    expect(&mut admin.jobs().follow(id), &["attempt 1", "a"]).await;
}

#[tokio::test]
async fn refused_chunk_does_not_go_unnoticed() {
    let mut config = Config::default();
    config.limits.streams_max = tidings::config::Count::of::<1>();
    let node = Node::start(config, None).await.unwrap();
    let agent = session(&node);
    let id = submit(&agent, "llm", "").await;
    let job = take(&mut work(&agent, "llm", 1)).await;
    let only_stream = agent.stream(Default::default()).unwrap();
    job.write("a").unwrap_err();
    only_stream.finish();
    job.write("b").unwrap_err();
    job.done("").unwrap();
    assert_eq!(ended(&agent, id).await.state, JobState::Done);
    expect(&mut agent.jobs().follow(id), &["missing", "done"]).await;
}
