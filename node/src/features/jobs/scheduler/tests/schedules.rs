use std::assert_matches;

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
fn runs_are_marked_while_a_peer_with_a_faster_clock_may_have_had_them() {
    let mut cluster = Cluster::new(2);
    cluster.add_worker(0, 1);
    cluster.receipt(0, recurring(MINUTE * 2 / 3, ""), Some(SCHEDULE));
    cluster.isolate(1);
    cluster.link(0..2);
    for is_first in [false, true] {
        cluster.pass(MINUTE * 2 / 3 + Duration::from_secs(1));
        assert_eq!(cluster.answer(0, done()).is_first, is_first);
    }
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
fn paused_schedule_of_release_0_6_stays_paused_and_loses_its_ttl_when_it_is_declared_again() {
    let mut cluster = Cluster::new(1);
    cluster.receipt(0, with_ttl_of_a_day(recurring(7 * DAY, "")), Some(SCHEDULE));
    cluster.change(0, SCHEDULE, JobAction::Cancel);
    let declaration = Query::Replace(SCHEDULE, recurring(7 * DAY, "").into());
    cluster.tell(0, JobMessage::Query(1, declaration));
    assert_eq!(cluster.state(0, SCHEDULE), Some(JobState::Cancelled));
    cluster.change(0, SCHEDULE, JobAction::Retry);
    cluster.pass(8 * DAY);
    cluster.pass(3 * DAY);
    cluster.add_worker(0, 1);
    assert_eq!(cluster.offers.len(), 1);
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

#[test]
fn a_schedule_is_not_handed_to_a_holder_that_had_no_room_for_its_run() {
    let mut cluster = Cluster::unlinked(4);
    // A restart of its first owner leaves the schedule with three holders.
    cluster.link([1, 2]);
    cluster.receipt(1, hourly(""), Some(SCHEDULE));
    cluster.link(1..4);
    cluster.nodes[1].phase = Phase::HandingOver;
    cluster.run();
    cluster.restart(1);
    cluster.link(0..4);
    cluster.add_worker(3, 1);

    for node in &mut cluster.nodes[1..3] {
        node.scheduler.limits.full_disk_bytes = Some(u64::MAX);
    }
    cluster.pass(HOUR + MINUTE);
    assert_eq!(cluster.offers.len(), 1);
    for node in &mut cluster.nodes[1..3] {
        node.scheduler.limits.full_disk_bytes = None;
    }
    cluster.nodes[3].phase = Phase::HandingOver;
    cluster.run();
    assert!(cluster.step(3).is_handed_over);

    (0..3).for_each(|node| cluster.add_worker(node, 1));
    cluster.pass(HOUR);
    assert_eq!(cluster.offers.len(), 1);
    assert_eq!(cluster.nodes[0].stats.runs_skipped, 1);
}

#[test]
fn a_holder_at_its_limit_takes_the_run_of_its_schedule_so_that_none_overlaps_after_a_crash() {
    let mut cluster = Cluster::unlinked(3);
    cluster.link([0, 1]);
    cluster.receipt(0, hourly(""), Some(SCHEDULE));
    cluster.link(0..3);
    cluster.add_worker(0, 1);
    cluster.nodes[1].scheduler.config.count_max = tidings_bounds::Count::of::<1>();
    cluster.pass(HOUR + MINUTE);
    assert_eq!(cluster.offers.len(), 1);

    cluster.nodes[1].scheduler.config = JobsConfig {
        takes_copies: false,
        ..JobsConfig::default()
    };
    cluster.suspend(0);
    cluster.pass(2 * HOLD);
    cluster.pass(HOUR);
    assert_eq!(cluster.nodes[1].stats.runs_skipped, 1);
}

#[test]
fn a_paused_schedule_outlasts_retention_and_eviction() {
    let mut cluster = Cluster::new(2);
    cluster.nodes[0].scheduler.config.count_max = 1_usize.try_into().unwrap();
    cluster.receipt(0, hourly(""), Some(SCHEDULE));
    cluster.change(0, SCHEDULE, JobAction::Cancel);
    let mut refusal = cluster.begin_submission(0, job(), None, false);
    cluster.pass(400 * DAY);
    assert_matches!(refusal.try_recv(), Ok(Err(JobError::Full { .. })));
    for node in 0..2 {
        assert_eq!(cluster.state(node, SCHEDULE), Some(JobState::Cancelled));
    }
}

#[test]
fn a_schedule_counts_skipped_and_failed_runs_on_all_holders() {
    let mut cluster = Cluster::new(2);
    cluster.add_worker(0, 8);
    cluster.receipt(0, hourly(""), Some(SCHEDULE));
    let failure = || Outcome::Rejected("no".into());
    for (hours, outcome, expected) in [
        (3, failure(), (JobState::Failed, 1, Some("no"))),
        (1, failure(), (JobState::Failed, 2, Some("no"))),
        (1, done(), (JobState::Done, 0, None)),
    ] {
        (0..hours).for_each(|_| cluster.pass(HOUR + MINUTE));
        cluster.answer(0, outcome);
        let copy = cluster.nodes[1]
            .store
            .tables()
            .unwrap()
            .indexed_row(SCHEDULE)
            .unwrap()
            .record;
        let history = copy.history();
        let error = copy.status.error.as_deref();
        assert_eq!(
            (
                history.last_outcome.unwrap(),
                history.failed_in_a_row,
                error
            ),
            expected
        );
        assert_eq!(history.skipped, 2);
    }
    let stats = &cluster.nodes[0].stats;
    assert_eq!(
        (stats.runs_skipped, stats.runs_ended.of(JobState::Failed)),
        (2, 2)
    );
}

#[test]
fn the_run_of_a_deleted_schedule_is_not_retried() {
    for outcome in [Outcome::Failed("no".into()), Outcome::Postponed(MINUTE)] {
        for is_running in [false, true] {
            let mut cluster = Cluster::new(2);
            cluster.add_worker(0, 8);
            cluster.receipt(0, hourly(""), Some(SCHEDULE));
            cluster.pass(HOUR + MINUTE);
            if is_running {
                cluster.change(1, SCHEDULE, JobAction::Delete);
            }
            cluster.answer(0, outcome.clone());
            cluster.change(1, SCHEDULE, JobAction::Delete);
            cluster.pass(HOUR);
            assert!(cluster.offers.is_empty());
        }
    }
}

#[test]
fn a_delayed_job_is_not_ready_until_it_is_run_now() {
    let mut cluster = Cluster::new(1);
    let id = cluster.submit(NewJob {
        due: Some(Due::After(DAY)),
        ..job()
    });
    assert_eq!(cluster.nodes[0].stats.ready, 0);
    let run_now = Query::Change(id, JobAction::Retry, Some(JobState::Waiting));
    cluster.tell(0, JobMessage::Query(1, run_now));
    assert_eq!(cluster.nodes[0].stats.ready, 1);
}

#[test]
fn a_schedule_in_an_unknown_zone_fails_with_that_cause() {
    let mut job = hourly("");
    let mut headers = Headers::from_block(job.task.headers);
    headers.set("Tidings-Schedule-Times", "0 9 * * * in Mars/Gale");
    job.task.headers = headers.as_block().clone();
    let mut cluster = Cluster::new(1);
    cluster.receipt(0, job, Some(SCHEDULE));
    let error = cluster.status(0, SCHEDULE).unwrap().error.unwrap();
    assert!(
        error.contains("n0, Mars/Gale is not a time zone"),
        "{error}"
    );
}

#[test]
fn a_schedule_keeps_its_start_and_its_rhythm_through_a_pause() {
    let mut cluster = Cluster::new(1);
    let start = cluster.unix + DAY;
    cluster.receipt(
        0,
        NewJob {
            due: Some(Due::At(start)),
            ..hourly("")
        },
        Some(SCHEDULE),
    );
    for (pause, due) in [(MINUTE, start), (DAY, start + HOUR)] {
        cluster.change(0, SCHEDULE, JobAction::Cancel);
        cluster.pass(pause);
        cluster.change(0, SCHEDULE, JobAction::Retry);
        assert_eq!(
            cluster.status(0, SCHEDULE).unwrap().due_ms(),
            Some(due.as_millis() as u64)
        );
    }
}

#[test]
fn a_start_without_words_is_the_same_on_the_next_day() {
    let mut cluster = Cluster::new(1);
    let start = cluster.unix + MINUTE;
    let from = |start| NewJob {
        due: Some(Due::At(start)),
        ..hourly("")
    };
    cluster.receipt(0, from(start), Some(SCHEDULE));
    cluster.pass(2 * MINUTE);
    for (shift, due) in [
        (DAY, HOUR),
        (30 * DAY, 30 * DAY),
        (HOUR, HOUR),
        (DAY + MINUTE, DAY + MINUTE),
    ] {
        cluster.tell(
            0,
            JobMessage::Query(1, Query::Replace(SCHEDULE, from(start + shift).into())),
        );
        assert_eq!(
            cluster.status(0, SCHEDULE).unwrap().due_ms(),
            Some((start + due).as_millis() as u64)
        );
    }
}

#[test]
fn a_run_of_a_former_owner_does_not_start_after_a_later_run() {
    let mut cluster = Cluster::new(2);
    cluster.receipt(0, hourly(""), Some(SCHEDULE));
    cluster.suspend(1);
    cluster.add_worker(0, 1);
    cluster.pass(HOUR + MINUTE);
    cluster.answer(0, done());
    cluster.tell(0, JobMessage::Report(Report::Left(1)));
    cluster.pass(HOUR);
    cluster.suspend(0);

    cluster.link([1]);
    cluster.add_worker(1, 1);
    for time in [MINUTE, HOUR] {
        cluster.pass(time);
        cluster.answer(1, done());
    }
    cluster.link(0..2);
    cluster.add_worker(0, 1);
    cluster.pass(MINUTE);
    assert!(cluster.offers.is_empty());
}
