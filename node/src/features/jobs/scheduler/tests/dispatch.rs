use super::*;
use crate::features::jobs::protocol::Remarks;
use crate::features::resume_key::Mark;

/// Returns the topics in the order in which a worker gets these jobs of agents.
fn order<const N: usize>(slots: usize, jobs: [(&str, &str); N]) -> [String; N] {
    let mut cluster = Cluster::new(1);
    for (agent, topic) in jobs {
        cluster.submit(job_of(agent, topic));
    }
    cluster.add_worker(0, slots);
    jobs.map(|_| cluster.answer(0, done()).spec.topic.to_string())
}

#[test]
fn submitters_take_turns_and_one_slot_keeps_the_order_of_each() {
    let jobs = [
        ("batch", "z"),
        ("batch", "z"),
        ("batch", "a"),
        ("batch", "z"),
        ("user", "u"),
        ("user", "t"),
    ];
    assert_eq!(order(1, jobs), ["z", "u", "z", "t", "a", "z"]);
}

#[test]
fn a_worker_that_is_replaced_during_an_offer_gets_its_jobs_in_order() {
    let mut cluster = Cluster::new(1);
    let ids = [(); 2].map(|()| cluster.submit(job()));
    cluster.add_worker(0, 1);
    cluster.tell(0, JobMessage::Report(Report::Left(1)));
    cluster.tell(0, JobMessage::Report(Report::Joined(2, worker(1))));
    cluster.answer(0, Outcome::Declined);
    let answer_to_inquiry = Report::ended(ids[0], 1, Outcome::Lost);
    cluster.tell(0, JobMessage::Report(answer_to_inquiry));
    for id in ids {
        let offer = cluster.answer(0, done());
        assert_eq!((offer.id, offer.attempt), (id, 1));
    }
}

#[test]
fn with_more_slots_a_backlog_does_not_starve_another_topic_of_its_submitter() {
    assert_eq!(
        order(2, [("", "z"), ("", "z"), ("", "z"), ("", "a")]),
        ["z", "a", "z", "z"]
    );
}

#[test]
fn a_job_runs_alone_after_two_crashes_or_in_its_last_attempt() {
    for expected in [&[false, false, true, true][..], &[false, true]] {
        let mut cluster = Cluster::new(1);
        cluster.add_worker(0, 8);
        let mut poison = job();
        Arc::make_mut(&mut poison.spec).attempts = expected.len() as u32;
        let id = cluster.submit(poison);
        for is_alone in expected {
            assert_eq!(cluster.offers[0].1, *is_alone);
            cluster.answer(0, Outcome::Abandoned);
        }
        assert_eq!(cluster.state(0, id), Some(JobState::Failed));
    }
}

#[test]
fn a_postponed_job_waits_and_uses_up_no_attempt() {
    let mut cluster = Cluster::new(1);
    cluster.add_worker(0, 1);
    let id = cluster.submit(job());
    for _ in 0..10 {
        cluster.answer(0, Outcome::Postponed(2 * DAY));
        cluster.pass(2 * DAY);
        assert!(cluster.offers.is_empty());
        cluster.pass(Duration::from_secs(1));
    }
    assert_eq!(cluster.answer(0, done()).id, id);
}

#[test]
fn a_result_shares_the_commit_of_the_next_job_unless_somebody_waits_for_it() {
    for is_awaited in [false, true] {
        let mut cluster = Cluster::new(1);
        cluster.add_worker(0, 8);
        let id = cluster.submit(job());
        if is_awaited {
            cluster.tell(0, JobMessage::Query(1, Query::Wait(id)));
        }
        let result = JobMessage::Report(Report::ended(id, 1, done()));
        cluster.nodes[0]
            .inputs
            .push(Input::Messages(name(0), vec![result]));
        assert_eq!(cluster.step(0).commits, is_awaited);
        cluster.begin_submission(0, job(), None, false);
        cluster.step(0);
        assert_eq!(cluster.state(0, id), Some(JobState::Done));
    }
}

#[test]
fn delivery_is_the_first_only_if_nobody_else_can_have_handed_the_job_out() {
    type Fault = fn(&mut Cluster);
    let faults: [(Fault, bool); 5] = [
        (|_| {}, true),
        (|cluster| cluster.isolate(1), false),
        (
            |cluster| {
                cluster.isolate(1);
                cluster.link(0..2);
            },
            false,
        ),
        (
            |cluster| {
                cluster.restart(0);
                cluster.link(0..2);
            },
            false,
        ),
        (
            |cluster| cluster.nodes[0].inputs.push(Input::Resumed(HOLD)),
            false,
        ),
    ];
    for (fault, is_first) in faults {
        let mut cluster = Cluster::new(2);
        cluster.submit(job());
        fault(&mut cluster);
        cluster.add_worker(0, 1);
        assert_eq!(cluster.answer(0, Outcome::Released).is_first, is_first);
        assert!(!cluster.answer(0, done()).is_first);
        cluster.link(0..2);
        cluster.submit(job());
        assert!(cluster.answer(0, done()).is_first);
    }
}

#[test]
fn only_a_job_with_a_key_may_have_run_on_a_node_that_does_not_hold_it() {
    let mut cluster = Cluster::new(1);
    cluster.misses_node = true;
    cluster.add_worker(0, 1);
    for key in [None, Some(KEY)] {
        cluster.receipt(0, job(), key);
        assert_eq!(cluster.answer(0, done()).is_first, key.is_none());
    }
}

#[test]
fn wake_up_of_a_running_job_ends_one_postponement_even_after_a_takeover() {
    let mut cluster = Cluster::new(2);
    cluster.add_worker(1, 1);
    let id = cluster.submit(job());
    cluster.nodes[0].inputs.push(Input::Messages(
        name(1),
        vec![JobMessage::Report(Report::Joined(1, worker(1)))],
    ));
    cluster.run();
    cluster.tell(
        0,
        JobMessage::Query(
            2,
            Query::Change(id, JobAction::Retry, Some(JobState::Waiting)),
        ),
    );
    assert_eq!(cluster.state(1, id), Some(JobState::Running));
    cluster.suspend(0);
    cluster.pass(HOLD);
    cluster.answer(1, Outcome::Postponed(HOUR));
    assert_eq!(cluster.answer(1, Outcome::Postponed(HOUR)).attempt, 2);
    assert!(cluster.offers.is_empty());
}

#[test]
fn wake_up_that_a_replaced_owner_has_confirmed_reaches_the_new_owner() {
    let mut cluster = Cluster::new(2);
    cluster.add_worker(0, 1);
    let id = cluster.submit(job());
    cluster.answer(0, Outcome::Postponed(HOUR));
    cluster.tell(0, JobMessage::Report(Report::Left(1)));
    cluster.isolate(0);
    cluster.pass(HOLD);
    cluster.add_worker(1, 1);
    cluster.tell(
        0,
        JobMessage::Query(
            1,
            Query::Change(id, JobAction::Retry, Some(JobState::Waiting)),
        ),
    );
    cluster.link(0..2);
    assert_eq!(cluster.answer(1, Outcome::Postponed(HOUR)).attempt, 2);
    assert!(cluster.offers.is_empty());
}

/// Returns two nodes, of which node 0 has a worker that can resume its attempts, and the mark of that worker.
fn cluster_with_resuming_worker() -> (Cluster, Mark) {
    let mut cluster = Cluster::new(2);
    let mark = Mark(std::num::NonZeroU64::MIN);
    let profile = WorkerProfile {
        mark: Some(mark),
        ..worker(1)
    };
    cluster.tell(0, JobMessage::Report(Report::Joined(1, profile)));
    (cluster, mark)
}

#[test]
fn late_report_of_the_node_that_an_agent_has_left_does_not_revive_its_attempt() {
    let (mut cluster, mark) = cluster_with_resuming_worker();
    let id = cluster.submit(job());
    let on_new_node = [
        Report::Resumed(id, 1, mark),
        Report::ended(id, 1, Outcome::Postponed(HOUR)),
    ];
    let messages = on_new_node.map(JobMessage::Report).into();
    cluster.nodes[0]
        .inputs
        .push(Input::Messages(name(1), messages));
    let late = Report::Running(id, 1, None, Some(mark));
    cluster.tell(0, JobMessage::Report(late));
    assert_eq!(cluster.state(0, id), Some(JobState::Waiting));
}

#[test]
fn attempt_that_fails_on_the_former_node_while_it_is_resumed_counts_once() {
    let (mut cluster, mark) = cluster_with_resuming_worker();
    let mut job = job();
    Arc::make_mut(&mut job.spec).attempts = 2;
    let id = cluster.submit(job);
    cluster.tell(0, JobMessage::Report(Report::Left(1)));
    cluster.answer(0, Outcome::Abandoned);

    let mut tell_from_new_node = |report| {
        let input = Input::Messages(name(1), vec![JobMessage::Report(report)]);
        cluster.nodes[0].inputs.push(input);
        cluster.run();
        cluster.state(0, id)
    };
    let resumed = Report::Resumed(id, 1, mark);
    assert_eq!(tell_from_new_node(resumed), Some(JobState::Running));
    let ended = Report::ended(id, 1, Outcome::Abandoned);
    assert_eq!(tell_from_new_node(ended), Some(JobState::Waiting));
}

#[test]
fn outcome_of_an_earlier_job_with_the_key_does_not_end_the_attempt() {
    let mut cluster = Cluster::new(1);
    cluster.add_worker(0, 2);
    let id = cluster.submit(job());
    let earlier = Remarks {
        generation: cluster.offers[0].0.generation.map(|order| order - 1),
        ..Remarks::default()
    };
    let crossing = Report::Ended(id, 1, Outcome::Released, earlier);
    for report in [crossing, Report::Running(id, 1, None, None)] {
        cluster.tell(0, JobMessage::Report(report));
    }
    assert_eq!(cluster.offers.len(), 1);
    assert_eq!(cluster.state(0, id), Some(JobState::Running));
}
