use super::*;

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
    let answer_to_claim = Report::Ended(ids[0], 1, Outcome::Lost);
    cluster.tell(0, JobMessage::Report(answer_to_claim));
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
        let result = JobMessage::Report(Report::Ended(id, 1, done()));
        cluster.nodes[0]
            .inputs
            .push(Input::Messages(name(0), vec![result]));
        assert_eq!(cluster.step(0).commits, is_awaited);
        cluster.begin_submission(0, job(), None, false);
        cluster.step(0);
        assert_eq!(cluster.state(0, id), Some(JobState::Done));
    }
}
