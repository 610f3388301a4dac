use super::*;
use crate::core::message::headers::Headers;
use crate::features::jobs::schedule::Schedule;

const SCHEDULE: JobId = JobId(1 << 100);
const MINUTE: Duration = Duration::from_secs(60);

fn hourly(payload: &'static str) -> NewJob {
    recurring(HOUR, payload)
}

fn recurring(interval: Duration, payload: &'static str) -> NewJob {
    let mut headers = Headers::default();
    let schedule = Schedule::every("report", interval).unwrap();
    schedule.write(&mut headers);
    NewJob {
        task: Task {
            headers: headers.as_block().clone(),
            payload: payload.into(),
            seal: None,
        },
        ..job()
    }
}

#[test]
fn missed_runs_become_one_and_runs_do_not_overlap() {
    let mut cluster = Cluster::new(1);
    cluster.add_worker(0, 8);
    cluster.receipt(0, hourly(""), Some(SCHEDULE));
    for (time, runs) in [(59 * MINUTE, 0), (10 * HOUR, 1), (HOUR, 1)] {
        cluster.pass(time);
        assert_eq!(cluster.offers.len(), runs);
    }
    let first = cluster.answer(0, done());
    assert!(cluster.offers.is_empty());
    cluster.pass(2 * MINUTE);
    assert!(cluster.answer(0, done()).id > first.id);
}

#[test]
fn a_replacement_keeps_an_unchanged_time_and_survives_its_owner() {
    let mut cluster = Cluster::new(2);
    cluster.add_worker(1, 1);
    cluster.receipt(0, hourly("old"), Some(SCHEDULE));
    cluster.pass(50 * MINUTE);
    let replacement = NewJob {
        due: Some(Due::After(HOUR)),
        ..hourly("new")
    };
    cluster.tell(
        0,
        JobMessage::Query(1, Query::Replace(SCHEDULE, replacement.into())),
    );
    cluster.suspend(0);
    cluster.pass(11 * MINUTE);
    assert_eq!(cluster.answer(1, done()).task.payload, "new");
}

#[test]
fn a_replacement_by_a_holder_that_has_missed_runs_repeats_none() {
    let interval = HOLD / 5;
    let mut cluster = Cluster::new(2);
    cluster.add_worker(0, 1);
    cluster.receipt(0, recurring(interval, "old"), Some(SCHEDULE));
    cluster.isolate(1);
    cluster.pass(interval / 2);
    for _ in 0..2 {
        cluster.pass(interval);
        cluster.answer(0, done());
    }
    let replace = Query::Replace(SCHEDULE, recurring(interval, "new").into());
    cluster.tell(1, JobMessage::Query(1, replace));
    cluster.link(0..2);
    cluster.pass(interval / 4);
    assert!(cluster.offers.is_empty());
    cluster.pass(interval / 2);
    assert_eq!(offered(&cluster), ["new"]);
}

#[test]
fn a_replacement_that_arrives_late_makes_up_no_time_that_a_run_has_served() {
    let interval = HOLD / 5;
    let mut cluster = Cluster::new(2);
    cluster.add_worker(0, 1);
    cluster.receipt(0, recurring(2 * interval, "old"), Some(SCHEDULE));
    cluster.isolate(1);
    let replace = Query::Replace(SCHEDULE, recurring(interval, "new").into());
    cluster.tell(1, JobMessage::Query(1, replace));
    cluster.pass(interval / 2);
    cluster.pass(2 * interval);
    cluster.answer(0, done());
    cluster.link(0..2);
    cluster.pass(interval / 4);
    assert!(cluster.offers.is_empty());
    cluster.pass(interval / 2);
    assert_eq!(offered(&cluster), ["new"]);
}

#[test]
fn a_run_that_no_worker_has_had_is_replaced_with_its_schedule() {
    for (node, wait, payload, cancelled) in [
        (0, MINUTE, "old", 0),
        (0, MINUTE, "new", 1),
        (1, HOUR, "new", 1),
    ] {
        let mut cluster = Cluster::new(2);
        cluster.receipt(0, hourly("old"), Some(SCHEDULE));
        cluster.pass(HOUR + MINUTE);
        let replace = Query::Replace(SCHEDULE, hourly(payload).into());
        cluster.tell(node, JobMessage::Query(1, replace));
        cluster.pass(wait);
        cluster.add_worker(0, 8);
        assert_eq!(cluster.answer(0, done()).task.payload, payload);
        assert!(cluster.offers.is_empty());
        assert_eq!(
            cluster.nodes[0].stats.ended.of(JobState::Cancelled),
            cancelled
        );
    }
}

#[test]
fn a_cancellation_pauses_a_schedule_and_a_retry_resumes_it() {
    let mut cluster = Cluster::new(1);
    cluster.add_worker(0, 8);
    cluster.receipt(0, hourly(""), Some(SCHEDULE));
    for (action, runs) in [(JobAction::Cancel, 0), (JobAction::Retry, 1)] {
        cluster.change(0, SCHEDULE, action);
        cluster.pass(2 * HOUR);
        assert_eq!(cluster.offers.len(), runs);
    }
}

#[test]
fn a_run_that_no_worker_has_had_ends_with_its_schedule() {
    for action in [JobAction::Cancel, JobAction::Delete] {
        let mut cluster = Cluster::new(1);
        cluster.receipt(0, hourly(""), Some(SCHEDULE));
        cluster.pass(2 * HOUR);
        assert_eq!(cluster.nodes[0].stats.owned.of(JobState::Waiting), 2);
        cluster.change(0, SCHEDULE, action);
        assert_eq!(cluster.nodes[0].stats.owned.of(JobState::Waiting), 0);
    }
}

#[test]
fn a_delayed_job_keeps_its_time_when_its_cancellation_is_undone() {
    let mut cluster = Cluster::new(1);
    cluster.add_worker(0, 1);
    let id = cluster.submit(NewJob {
        due: Some(Due::After(HOUR)),
        ..job()
    });
    for action in [JobAction::Cancel, JobAction::Retry] {
        cluster.change(0, id, action);
        cluster.pass(29 * MINUTE);
    }
    assert!(cluster.offers.is_empty());
    cluster.pass(3 * MINUTE);
    assert_eq!(cluster.answer(0, done()).id, id);
}

#[test]
fn the_later_change_wins_after_a_partition() {
    let replace = |payload| Query::Replace(SCHEDULE, hourly(payload).into());
    let change = |action| Query::Change(SCHEDULE, action, None);
    for (first, second) in [(0, 1), (1, 0)] {
        for (earlier, later, payload) in [
            (replace("earlier"), replace("later"), Some("later")),
            (change(JobAction::Cancel), replace("later"), Some("later")),
            (change(JobAction::Delete), replace("later"), Some("later")),
            (replace("earlier"), change(JobAction::Cancel), None),
            (replace("earlier"), change(JobAction::Delete), None),
        ] {
            let mut cluster = Cluster::new(2);
            cluster.receipt(0, hourly("original"), Some(SCHEDULE));
            cluster.isolate(0);
            for (node, query) in [
                (first, replace("earliest")),
                (first, earlier),
                (second, later),
            ] {
                cluster.pass(HOLD / 10);
                cluster.tell(node, JobMessage::Query(1, query));
            }
            cluster.link(0..2);
            (0..2).for_each(|node| cluster.add_worker(node, 8));
            cluster.pass(HOUR + MINUTE);
            assert_eq!(offered(&cluster), payload.as_slice());
        }
    }
}

#[test]
fn schedules_of_one_name_without_a_common_holder_become_one() {
    for (first, second) in [(0, 2), (2, 0)] {
        let mut cluster = Cluster::unlinked(4);
        for (node, payload) in [(first, "earlier"), (second, "later")] {
            cluster.link([node, node + 1]);
            cluster.receipt(node, hourly(payload), Some(SCHEDULE));
            cluster.pass(10 * MINUTE);
        }
        cluster.link(0..4);
        (0..4).for_each(|node| cluster.add_worker(node, 8));
        cluster.pass(41 * MINUTE);
        cluster.answer(first, done());
        cluster.pass(2 * HOUR);
        assert_eq!(offered(&cluster), ["later"]);
        cluster.change(first, SCHEDULE, JobAction::Delete);
        assert!((0..4).all(|node| cluster.state(node, SCHEDULE).is_none()));
    }
}

fn offered(cluster: &Cluster) -> Vec<&str> {
    let offers = cluster.offers.iter();
    offers
        .map(|(offer, _)| str::from_utf8(&offer.task.payload).unwrap())
        .collect()
}

#[test]
fn a_new_holder_of_a_schedule_gets_its_last_run() {
    let mut cluster = Cluster::unlinked(3);
    cluster.link([0, 1]);
    cluster.add_worker(0, 1);
    cluster.receipt(0, hourly(""), Some(SCHEDULE));
    cluster.pass(HOUR + MINUTE);
    let run = cluster.answer(0, done()).id;
    cluster.link(0..3);
    cluster.nodes[0].phase = Phase::HandingOver;
    cluster.run();
    assert_eq!(cluster.status(2, SCHEDULE).unwrap().owner.node, name(2));
    assert_eq!(cluster.state(2, run), Some(JobState::Done));
}
