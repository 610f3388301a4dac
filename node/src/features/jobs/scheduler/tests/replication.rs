use super::*;
use crate::features::jobs::info::StopReason;

#[test]
fn a_missing_copy_is_counted_until_a_peer_has_it() {
    let mut cluster = Cluster::unlinked(2);
    let id = cluster.submit(job());
    assert_eq!(cluster.nodes[0].stats.lacking_copies, 1);
    cluster.link([0, 1]);
    assert_eq!(cluster.state(1, id), Some(JobState::Waiting));
    assert_eq!(cluster.nodes[0].stats.lacking_copies, 0);
}

#[test]
fn only_one_of_three_holders_takes_over() {
    let mut cluster = Cluster::unlinked(3);
    cluster.link([0, 1]);
    let id = cluster.submit(job());
    cluster.suspend(1);
    cluster.link([0, 2]);
    cluster.pass(HOLD);
    cluster.link(0..3);
    assert_eq!(cluster.status(1, id).unwrap().holders.len(), 3);
    cluster.add_worker(1, 1);
    cluster.add_worker(2, 1);
    cluster.suspend(0);
    cluster.now += HOLD;
    cluster.unix += HOLD;
    cluster.step(1);
    cluster.step(2);
    assert_eq!(
        [1, 2].map(|node| cluster.nodes[node].stats.taken_over),
        [0, 1]
    );
}

#[test]
fn an_owner_that_returns_after_the_result_is_forgotten_drops_the_job() {
    let mut cluster = Cluster::new(2);
    let id = cluster.submit(job());
    cluster.suspend(0);
    cluster.pass(HOLD);
    cluster.add_worker(1, 1);
    cluster.answer(1, done());
    cluster.pass(30 * DAY);
    assert_eq!(cluster.state(1, id), None);
    cluster.add_worker(0, 1);
    cluster.link([0, 1]);
    cluster.pass(HOUR);
    assert!(cluster.offers.is_empty());
    assert_eq!([0, 1].map(|node| cluster.state(node, id)), [None, None]);
    assert_eq!(cluster.nodes[0].stats.ended.total(), 0);
}

#[test]
fn end_reaches_an_absent_holder_although_the_owner_has_crashed_before_its_return() {
    for end in [JobState::Cancelled, JobState::Done] {
        let mut cluster = Cluster::unlinked(3);
        cluster.link([0, 1]);
        let id = cluster.submit(job());
        cluster.link(0..3);
        cluster.suspend(1);
        if end == JobState::Cancelled {
            cluster.change(0, id, JobAction::Cancel);
        } else {
            cluster.add_worker(0, 1);
            cluster.answer(0, done());
        }
        cluster.suspend(0);
        cluster.link([1, 2]);
        cluster.add_worker(1, 1);
        cluster.pass(2 * HOLD);
        cluster.pass(2 * HOLD);
        assert_eq!(cluster.state(1, id), Some(end));
        assert!(cluster.offers.is_empty());
    }
}

#[test]
fn a_deletion_reaches_an_absent_holder_and_spares_a_later_job_with_its_key() {
    let mut cluster = Cluster::new(2);
    let deleted = cluster.submit(job());
    cluster.receipt(0, job(), Some(KEY));
    cluster.change(0, KEY, JobAction::Cancel);
    cluster.suspend(1);
    for id in [deleted, KEY] {
        cluster.change(0, id, JobAction::Delete);
    }
    assert!(!cluster.receipt(0, job(), Some(KEY)).is_duplicate);
    cluster.link([0, 1]);
    for node in [0, 1] {
        assert_eq!(
            [deleted, KEY].map(|id| cluster.state(node, id)),
            [None, Some(JobState::Waiting)]
        );
    }
}

#[test]
fn job_that_reuses_a_key_prevails_over_a_stale_result_whether_or_not_it_has_heard_of_the_deletion()
{
    for has_heard in [false, true] {
        let mut cluster = Cluster::unlinked(4);
        cluster.link([2, 3]);
        cluster.receipt(3, job(), Some(KEY));
        cluster.add_worker(3, 1);
        cluster.answer(3, done());
        cluster.isolate(2);
        cluster.change(3, KEY, JobAction::Delete);
        cluster.nodes[3].scheduler.config.takes_copies = false;
        cluster.link([0, 1]);
        cluster.pass(Duration::from_secs(1));
        if has_heard {
            cluster.link([0, 1, 3]);
            cluster.unix -= HOUR;
        }
        assert!(!cluster.receipt(0, job(), Some(KEY)).is_duplicate);
        let later = cluster.status(0, KEY).unwrap().order;
        cluster.isolate(3);
        cluster.link([0, 2]);
        cluster.nodes[2].phase = Phase::HandingOver;
        cluster.pass(2 * HOLD);
        cluster.nodes[2].phase = Phase::Staying;
        cluster.link(0..4);
        for node in 0..3 {
            let status = cluster.status(node, KEY).unwrap();
            assert_eq!((status.order, status.state.has_ended()), (later, false));
        }
    }
}

#[test]
fn stale_copy_of_a_deleted_job_is_not_a_duplicate() {
    for submitter in [0, 2] {
        let mut cluster = Cluster::unlinked(3);
        cluster.link([1, 2]);
        cluster.receipt(1, job(), Some(KEY));
        cluster.isolate(2);
        cluster.change(1, KEY, JobAction::Delete);
        cluster.link([0, 1]);
        cluster.link([0, 2]);
        if submitter == 2 {
            // The search of the stale holder overtakes the tombstone that is on its way there.
            cluster.connect(1, 2);
            cluster.connect(2, 1);
        }
        assert!(!cluster.receipt(submitter, job(), Some(KEY)).is_duplicate);
        cluster.link(0..3);
        assert_eq!(cluster.state(submitter, KEY), Some(JobState::Waiting));
    }
}

#[test]
fn a_restarted_holder_waits_for_a_node_that_it_has_never_met_before_it_succeeds_a_replaced_owner() {
    let mut cluster = Cluster::new(2);
    let id = cluster.submit(job());
    cluster.nodes[0].store = Store::open(None, &name(0)).unwrap();
    (0..2).for_each(|node| cluster.restart(node));
    cluster.misses_node = true;
    cluster.link(0..2);
    for (time, owner) in [(HOLD / 2, 0), (HOLD, 1)] {
        cluster.pass(time);
        assert_eq!(cluster.status(1, id).unwrap().owner.node, name(owner));
    }
}

#[test]
fn the_owner_tells_its_worker_that_a_job_which_another_holder_has_deleted_is_cancelled() {
    let mut cluster = Cluster::new(2);
    let id = cluster.submit(job());
    cluster.nodes[1].inputs.push(Input::Messages(
        name(1),
        vec![JobMessage::Query(
            1,
            Query::Change(id, JobAction::Delete, None),
        )],
    ));
    cluster.add_worker(0, 1);
    let reason = cluster.sent.iter().find_map(|message| match message {
        JobMessage::Order(Order::Stop(_, reason)) => Some(*reason),
        _ => None,
    });
    assert_eq!(reason, Some(StopReason::Cancelled));
}

#[test]
fn a_copy_in_a_restored_store_ends_with_its_job() {
    let mut cluster = Cluster::unlinked(3);
    cluster.link([0, 1]);
    let id = cluster.submit(job());
    cluster.suspend(1);
    cluster.link([0, 2]);
    cluster.pass(HOLD);
    cluster.nodes[1].store.summary.become_another(&name(1));
    cluster.link(0..3);
    cluster.change(0, id, JobAction::Delete);
    assert_eq!(cluster.state(1, id), None);
}

#[test]
fn a_copy_in_a_restored_store_that_no_peer_remembers_goes_to_its_owner() {
    let mut cluster = Cluster::new(2);
    let id = cluster.submit(job());
    // A later copy tells the holder that the owner has committed the job.
    cluster.change(0, id, JobAction::Cancel);
    cluster.change(0, id, JobAction::Retry);
    let mut other = Store::open(None, &name(1)).unwrap();
    let mut swap_store = |cluster: &mut Cluster| {
        std::mem::swap(&mut cluster.nodes[1].store, &mut other);
        cluster.restart(1);
        cluster.link([0, 1]);
        cluster.pass(Duration::from_secs(6));
    };
    swap_store(&mut cluster);
    cluster.change(0, id, JobAction::Delete);
    swap_store(&mut cluster);
    cluster.add_worker(0, 1);
    assert_eq!(cluster.state(1, id), Some(JobState::Running));
}

#[test]
fn a_store_takes_a_job_that_it_has_refused_once_another_node_owns_it() {
    let mut cluster = Cluster::new(2);
    let id = cluster.submit(job());
    cluster.nodes[0].store = Store::open(None, &name(0)).unwrap();
    cluster.restart(0);
    cluster.pass(2 * HOLD);
    assert_eq!(cluster.status(1, id).unwrap().owner.node, name(1));
    cluster.nodes[0].scheduler.refuse_copies_of([id].into());
    cluster.link(0..2);
    assert_eq!(cluster.state(0, id), Some(JobState::Waiting));
}

#[test]
fn a_repaired_store_hears_that_a_finished_job_is_deleted() {
    let mut cluster = Cluster::new(3);
    cluster.add_worker(0, 1);
    let id = cluster.submit(job());
    cluster.answer(0, done());
    let holder = (1..3).find(|node| cluster.state(*node, id).is_some());
    let holder = holder.unwrap();
    let summary = &mut cluster.nodes[holder].store.summary;
    summary.become_another(&name(holder));
    cluster.restart(holder);
    cluster.nodes[holder].scheduler.config.takes_copies = false;
    cluster.link(0..3);
    cluster.pass(HOLD);
    cluster.isolate(holder);
    cluster.change(0, id, JobAction::Delete);
    cluster.link(0..3);
    assert_eq!(cluster.state(holder, id), None);
}
