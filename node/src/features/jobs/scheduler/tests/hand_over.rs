use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::features::jobs::protocol::Greeting;

/// Lets nodes hand over at the same time. Returns the number of jobs that remain with each.
fn hand_over<const N: usize>(cluster: &mut Cluster, nodes: [usize; N]) -> [u64; N] {
    for node in nodes {
        cluster.nodes[node].phase = Phase::HandingOver;
    }
    cluster.run();
    nodes.map(|node| {
        assert!(cluster.step(node).is_handed_over);
        cluster.nodes[node].stats.hand_over.unwrap().remaining
    })
}

/// Node 0 finishes a job while it is cut off from its holder, node 1, which is linked to node 2.
fn finish_while_cut_off() -> (Cluster, JobId) {
    let mut cluster = Cluster::unlinked(3);
    cluster.link([0, 1]);
    let id = cluster.submit(job());
    cluster.add_worker(0, 1);
    cluster.isolate(0);
    cluster.answer(0, done());
    cluster.link([1, 2]);
    (cluster, id)
}

fn has_settled(cluster: &Cluster) -> bool {
    let mut sent = cluster.sent.iter();
    sent.any(|message| matches!(message, JobMessage::Order(Order::Settled(..))))
}

#[test]
fn both_holders_can_leave_at_once_and_their_job_does_not_wait_for_the_hold() {
    let mut cluster = Cluster::unlinked(4);
    cluster.link([0, 1]);
    let id = cluster.submit(job());
    cluster.link(0..4);
    assert_eq!(hand_over(&mut cluster, [0, 1]), [0, 0]);
    cluster.suspend(0);
    cluster.suspend(1);
    cluster.add_worker(2, 1);
    cluster.add_worker(3, 1);
    assert_eq!(cluster.offers.len(), 1);
    assert_eq!(
        [2, 3].map(|node| cluster.state(node, id)),
        [Some(JobState::Running); 2]
    );
}

#[test]
fn the_last_two_nodes_do_not_rely_on_each_other() {
    let mut cluster = Cluster::new(2);
    cluster.submit(job());
    assert_eq!(hand_over(&mut cluster, [0, 1]), [1, 1]);
}

#[test]
fn jobs_that_the_peer_has_no_room_for_are_reported() {
    let mut cluster = Cluster::new(2);
    cluster.nodes[1].scheduler.config.count_max = tidings_bounds::Count::of::<2>();
    for _ in 0..5 {
        let mut single = job();
        Arc::make_mut(&mut single.spec).copies = 1;
        cluster.submit(single);
    }
    assert_eq!(hand_over(&mut cluster, [0]), [3]);
    assert_eq!(cluster.nodes[1].stats.owned.total(), 2);
}

#[test]
fn a_node_with_a_large_store_on_disk_copies_nothing_that_has_a_holder() {
    let mut cluster = Cluster::unlinked(3);
    cluster.nodes[0].store.is_on_disk = true;
    cluster.link(0..3);
    cluster.submit(job());
    cluster.nodes[0].store.summary.open.jobs += 1_000_000;
    cluster.nodes[0].store.summary.all.jobs += 1_000_000;
    assert_eq!(hand_over(&mut cluster, [0]), [0]);
    assert_eq!(
        cluster.count_sent(|message| matches!(message, Replication::Copy(_))),
        0
    );
}

#[test]
fn a_silent_peer_does_not_keep_a_closing_node_from_a_store_in_memory() {
    let mut cluster = Cluster::new(2);
    let mut single = job();
    Arc::make_mut(&mut single.spec).copies = 1;
    let id = cluster.submit(single);
    cluster.nodes[0].inputs.push(Input::Connected {
        node: name(2),
        incarnation: 1.into(),
        start: 0,
    });
    cluster.nodes[0].phase = Phase::Closing;
    cluster.run();
    assert_eq!(cluster.state(1, id), Some(JobState::Waiting));
}

#[test]
fn the_new_holder_of_an_ended_job_tells_a_holder_that_the_leaving_owner_has_missed() {
    let (mut cluster, id) = finish_while_cut_off();
    cluster.link([0, 2]);
    cluster.nodes[0].phase = Phase::Closing;
    cluster.run();
    assert_eq!(cluster.state(1, id), Some(JobState::Done));
}

#[test]
fn an_absent_holder_hears_of_the_end_of_a_job_from_the_store_that_replaced_it() {
    let mut cluster = Cluster::unlinked(3);
    cluster.link([0, 1]);
    let id = cluster.submit(job());
    cluster.suspend(1);
    cluster.add_worker(0, 1);
    cluster.answer(0, done());
    cluster.link([0, 2]);
    cluster.pass(HOLD);
    assert_eq!(cluster.state(2, id), Some(JobState::Done));
    assert_eq!(hand_over(&mut cluster, [0]), [0]);
    cluster.suspend(0);

    cluster.nodes[2].scheduler.config.count_max = tidings_bounds::Count::of::<1>();
    cluster.receipt(2, job(), None);
    assert_eq!(cluster.state(2, id), None);
    cluster.link([1, 2]);
    assert_eq!(cluster.state(1, id), None);
}

#[test]
fn a_finished_job_that_its_owner_has_evicted_does_not_come_back_from_the_heir_of_a_holder() {
    let (mut cluster, id) = finish_while_cut_off();
    assert_eq!(hand_over(&mut cluster, [1]), [0]);
    cluster.suspend(1);

    cluster.nodes[0].scheduler.config.count_max = tidings_bounds::Count::of::<1>();
    cluster.pass(Duration::from_secs(1));
    let _receipt = cluster.begin_submission(0, job(), None, false);
    cluster.run();
    assert_eq!(cluster.state(0, id), None);
    cluster.link([0, 2]);
    assert_eq!([0, 2].map(|node| cluster.state(node, id)), [None; 2]);
}

#[test]
fn two_holders_that_reach_only_a_third_do_not_take_a_finished_job_from_each_other_for_ever() {
    let mut cluster = Cluster::unlinked(3);
    cluster.link([1, 2]);
    let id = cluster.receipt(1, job(), None).id;
    cluster.add_worker(1, 1);
    cluster.answer(1, done());
    cluster.isolate(1);
    cluster.link([0, 1]);
    cluster.link([0, 2]);
    cluster.pass(2 * HOLD);
    let terms =
        |cluster: &mut Cluster| [0, 1, 2].map(|node| cluster.status(node, id).unwrap().term);
    let before = terms(&mut cluster);
    cluster.pass(2 * HOLD);
    assert_eq!(terms(&mut cluster), before);
}

#[test]
fn results_from_both_sides_of_a_partition_merge_although_both_first_holders_are_gone() {
    let mut cluster = Cluster::unlinked(6);
    cluster.link([0, 1]);
    let id = cluster.submit(job());
    cluster.isolate(0);
    cluster.link([0, 2]);
    cluster.link([1, 3]);
    cluster.pass(2 * HOLD);
    for node in [0, 1] {
        cluster.add_worker(node, 1);
        cluster.answer(node, done());
        cluster.suspend(node);
        // Otherwise the heirs would choose each other for their missing copies.
        cluster.link([node + 2, node + 4]);
        cluster.pass(2 * HOLD);
    }
    let ended_ms =
        |cluster: &mut Cluster| [2, 3].map(|node| cluster.status(node, id).unwrap().changed_ms);
    let [first, second] = ended_ms(&mut cluster);
    assert!(first < second);
    cluster.link([2, 3]);
    assert_eq!(ended_ms(&mut cluster), [first; 2]);
}

#[test]
fn a_job_that_its_owner_deletes_does_not_come_back_from_the_heir_of_a_holder() {
    let mut cluster = Cluster::unlinked(3);
    cluster.link([0, 1]);
    let id = cluster.submit(job());
    cluster.isolate(0);
    cluster.link([1, 2]);
    assert_eq!(hand_over(&mut cluster, [1]), [0]);
    cluster.suspend(1);
    cluster.change(0, id, JobAction::Delete);
    cluster.link([0, 2]);
    assert_eq!([0, 2].map(|node| cluster.state(node, id)), [None; 2]);
}

#[test]
fn a_job_that_is_deleted_before_a_partition_is_noticed_does_not_come_back_from_an_heir() {
    let mut cluster = Cluster::unlinked(3);
    cluster.link([0, 1]);
    let id = cluster.submit(job());
    cluster.links.remove(&(0, 1));
    cluster.change(0, id, JobAction::Delete);
    cluster.links.insert((0, 1));
    cluster.isolate(0);
    cluster.link([1, 2]);
    assert_eq!(hand_over(&mut cluster, [1]), [0]);
    cluster.suspend(1);
    cluster.link([0, 2]);
    assert_eq!([0, 2].map(|node| cluster.state(node, id)), [None; 2]);
}

#[test]
fn a_job_that_goes_away_does_not_make_a_hand_over_send_the_others_again() {
    let mut cluster = Cluster::unlinked(3);
    cluster.link([0, 1]);
    let ids = [(); 2].map(|()| cluster.submit(job()));
    cluster.suspend(0);
    cluster.link([1, 2]);
    assert_eq!(hand_over(&mut cluster, [1]), [0]);
    cluster.sent.clear();
    cluster.change(1, ids[0], JobAction::Delete);
    assert_eq!(
        cluster.count_sent(|message| matches!(message, Replication::Copy(_))),
        0
    );
}

#[test]
fn a_store_that_appears_late_does_not_undo_a_confirmed_hand_over() {
    let mut cluster = Cluster::unlinked(3);
    cluster.link([0, 1]);
    cluster.submit(job());
    cluster.suspend(0);
    cluster.link([1, 2]);
    assert_eq!(hand_over(&mut cluster, [1]), [0]);
    let hello = Replication::Hello(Some(Greeting {
        store: 7,
        is_on_disk: true,
        takes_copies: true,
    }));
    cluster.nodes[1].inputs.extend([
        Input::Connected {
            node: name(3),
            incarnation: 1.into(),
            start: 0,
        },
        Input::Messages(name(3), vec![JobMessage::Replication(hello)]),
    ]);
    cluster.step(1);
    assert_eq!(cluster.nodes[1].stats.hand_over.unwrap().remaining, 0);
}

#[test]
fn a_further_copy_that_is_under_way_does_not_undo_a_confirmed_hand_over() {
    let mut cluster = Cluster::unlinked(3);
    cluster.link([0, 1]);
    let id = cluster.submit(job());
    assert_eq!(hand_over(&mut cluster, [0]), [0]);
    cluster.connect(0, 2);
    cluster.connect(2, 0);
    for node in [0, 2, 1, 0, 2, 1, 0] {
        let effects = cluster.step(node);
        cluster.deliver(node, effects.after_commit);
        assert_eq!(cluster.nodes[0].stats.hand_over.unwrap().remaining, 0);
    }
    assert_eq!(cluster.status(0, id).unwrap().holders.len(), 3);
}

#[test]
fn a_deletion_reaches_an_absent_holder_after_its_node_is_replaced() {
    let mut cluster = Cluster::unlinked(3);
    cluster.link([0, 1]);
    let id = cluster.submit(job());
    cluster.suspend(1);
    cluster.change(0, id, JobAction::Delete);
    cluster.link([0, 2]);
    hand_over(&mut cluster, [0]);
    cluster.suspend(0);
    cluster.link([1, 2]);
    assert_eq!(cluster.state(1, id), None);
}

#[test]
fn a_job_stays_handed_over_while_one_of_its_new_holders_stays() {
    let mut cluster = Cluster::new(3);
    cluster.submit(job());
    hand_over(&mut cluster, [0]);
    for (node, remaining) in [(1, 0), (2, 1)] {
        cluster.nodes[0].inputs.push(Input::Disconnected {
            node: name(node),
            has_left: false,
        });
        cluster.step(0);
        assert_eq!(
            cluster.nodes[0].stats.hand_over.unwrap().remaining,
            remaining
        );
    }
}

#[test]
fn a_holder_that_has_missed_a_hand_over_does_not_run_a_finished_job() {
    let mut cluster = Cluster::unlinked(3);
    cluster.link([0, 1]);
    let id = cluster.submit(job());
    cluster.add_worker(1, 1);
    cluster.suspend(1);
    cluster.add_worker(0, 1);
    cluster.answer(0, done());
    cluster.link([0, 2]);
    hand_over(&mut cluster, [0]);
    cluster.suspend(0);
    cluster.link([1]);
    cluster.suspend(1);
    cluster.pass(HOUR);
    cluster.link([1, 2]);
    assert!(cluster.offers.is_empty());
    assert_eq!(cluster.state(1, id), Some(JobState::Done));
}

#[test]
fn a_result_is_worth_waiting_for_a_peer_that_may_come_back() {
    let mut cluster = Cluster::new(2);
    cluster.suspend(1);
    cluster.add_worker(0, 1);
    let id = cluster.submit(job());
    cluster.answer(0, done());
    cluster.nodes[0].phase = Phase::HandingOver;
    assert!(!cluster.step(0).is_handed_over);
    cluster.link([0, 1]);
    assert!(cluster.step(0).is_handed_over);
    assert_eq!(cluster.state(1, id), Some(JobState::Done));
}

#[test]
fn a_node_without_a_disk_waits_for_a_peer_that_has_just_left_and_reports_lost_results() {
    for comes_back in [true, false] {
        let mut cluster = Cluster::new(2);
        hand_over(&mut cluster, [1]);
        cluster.suspend(1);
        cluster.add_worker(0, 1);
        let id = cluster.submit(job());
        cluster.answer(0, done());
        cluster.nodes[0].phase = Phase::HandingOver;
        assert!(!cluster.step(0).is_handed_over);
        cluster.nodes[1] = Cluster::unlinked(2).nodes.remove(1);
        if comes_back {
            cluster.link([0, 1]);
        } else {
            cluster.pass(peers::GREETING_WAIT);
        }
        assert_eq!(hand_over(&mut cluster, [0]), [0]);
        let report = cluster.nodes[0].stats.hand_over.unwrap();
        assert_eq!(report.remaining_finished, u64::from(!comes_back));
        assert_eq!(cluster.state(1, id), comes_back.then_some(JobState::Done));
    }
}

#[test]
fn a_restarted_node_waits_for_the_heir_of_a_replaced_owner() {
    let mut cluster = Cluster::unlinked(3);
    for owner in [1, 2] {
        cluster.link([0, owner]);
        cluster.receipt(owner, job(), None);
    }
    for number in [0, 1] {
        cluster.suspend(number);
    }
    cluster.nodes[1].store = Store::open(None, &name(1)).unwrap();
    for node in &mut cluster.nodes[..2] {
        node.scheduler = Scheduler::new(&node.store, JobsConfig::default(), HOLD, cluster.now);
        node.inputs.clear();
    }
    cluster.links.clear();
    cluster.link([0, 1]);
    cluster.pass(HOLD / 2);
    assert_eq!(cluster.nodes[0].stats.taken_over, 0);
    cluster.pass(HOLD);
    assert_eq!(cluster.nodes[0].stats.taken_over, 2);
}

#[test]
fn a_replaced_store_does_not_prolong_the_wait_for_an_absent_holder() {
    let mut cluster = Cluster::unlinked(4);
    cluster.link([0, 1]);
    let id = cluster.submit(job());
    cluster.link([0, 2]);
    cluster.receipt(2, job(), None);
    cluster.suspend(1);
    cluster.restart(0);
    cluster.link([0, 2, 3]);
    cluster.add_worker(0, 1);
    cluster.pass(Duration::from_secs(4));

    cluster.nodes[2].store = Store::open(None, &name(2)).unwrap();
    cluster.restart(2);
    cluster.link([0, 2, 3]);
    assert!(cluster.offers.is_empty());
    cluster.pass(Duration::from_secs(2));
    assert_eq!(cluster.state(0, id), Some(JobState::Running));
}

#[test]
fn a_new_node_leaves_the_result_of_an_unknown_job_to_its_heir_for_the_hold() {
    let mut cluster = Cluster::new(1);
    cluster.tell(0, JobMessage::Report(Report::ended(JobId(7), 1, done())));
    assert!(!has_settled(&cluster));
    cluster.pass(HOLD);
    assert!(has_settled(&cluster));
}

#[test]
fn a_holder_leaves_a_result_with_its_worker_while_the_owner_may_return() {
    let mut cluster = Cluster::new(2);
    let id = cluster.submit(job());
    cluster.isolate(0);

    cluster.tell(1, JobMessage::Report(Report::ended(id, 1, done())));
    cluster.pass(HOLD / 2);
    assert_eq!(cluster.state(1, id), Some(JobState::Done));
    assert!(!has_settled(&cluster));
    cluster.pass(HOLD);
    assert!(has_settled(&cluster));
}

#[test]
fn a_former_owner_leaves_a_failure_with_its_worker_until_the_heir_has_it() {
    let report_to = |cluster: &mut Cluster, node, report| {
        cluster.link([node, 2]);
        let input = Input::Messages(name(2), vec![JobMessage::Report(report)]);
        cluster.nodes[node].inputs.push(input);
        cluster.run();
    };
    let mut cluster = Cluster::new(3);
    let id = cluster.submit(job());
    report_to(&mut cluster, 0, Report::Joined(1, worker(1)));
    cluster.isolate(2);
    hand_over(&mut cluster, [0]);

    let failure = Report::ended(id, 1, Outcome::Rejected("no".into()));
    report_to(&mut cluster, 0, failure.clone());
    assert!(!has_settled(&cluster));
    report_to(&mut cluster, 1, failure);
    assert!(has_settled(&cluster));
    assert_eq!(cluster.state(0, id), Some(JobState::Failed));
}

#[test]
fn a_holder_waits_for_any_absent_peer_before_it_succeeds_a_replaced_owner() {
    let mut cluster = Cluster::unlinked(3);
    cluster.link([0, 1]);
    cluster.receipt(1, job(), None);
    cluster.link(0..3);
    cluster.pass(2 * HOLD);
    cluster.suspend(1);
    cluster.suspend(2);
    let owner = &mut cluster.nodes[1];
    owner.store = Store::open(None, &name(1)).unwrap();
    owner.scheduler = Scheduler::new(&owner.store, JobsConfig::default(), HOLD, cluster.now);
    cluster.link([0, 1]);
    cluster.pass(HOLD / 2);
    assert_eq!(cluster.nodes[0].stats.taken_over, 0);
    cluster.link(0..3);
    assert_eq!(cluster.nodes[0].stats.taken_over, 1);
}

#[test]
fn a_leaving_node_sends_no_job_ahead_of_one_whose_copy_is_outdated() {
    let mut cluster = Cluster::new(2);
    let ids = [(); 2].map(|()| cluster.submit(job()));
    // The holder stays connected, but confirms nothing.
    cluster.nodes[1].is_suspended = true;
    cluster.change(0, ids[0], JobAction::Cancel);
    cluster.change(0, ids[0], JobAction::Retry);
    cluster.sent.clear();
    cluster.nodes[0].phase = Phase::HandingOver;
    cluster.change(0, ids[1], JobAction::Cancel);
    cluster.nodes[1].is_suspended = false;
    cluster.run();
    let copied = cluster.sent.iter().filter_map(|message| match message {
        JobMessage::Replication(Replication::Copy(copy)) => Some(copy.record.id),
        _ => None,
    });
    assert_eq!(copied.take(2).collect::<Vec<_>>(), ids);
}

#[test]
fn a_job_whose_holders_leave_on_two_sides_of_a_partition_is_one_job_afterwards() {
    let mut cluster = Cluster::unlinked(4);
    cluster.link([0, 1]);
    let id = cluster.submit(job());
    cluster.isolate(0);
    cluster.link([0, 2]);
    cluster.link([1, 3]);
    for node in [0, 1] {
        cluster.nodes[node].phase = Phase::HandingOver;
        cluster.run();
        cluster.suspend(node);
    }
    cluster.pass(HOLD);
    cluster.link([2, 3]);
    cluster.change(2, id, JobAction::Cancel);
    assert_eq!(cluster.state(3, id), Some(JobState::Cancelled));
}

#[test]
fn a_job_stays_one_job_if_its_owner_only_greets_the_heir_of_its_copy() {
    // Each side has two heirs, so that no heir needs the other side for a second copy.
    let mut cluster = Cluster::unlinked(6);
    cluster.link([0, 1]);
    let id = cluster.submit(job());
    cluster.isolate(0);
    cluster.link([1, 3, 5]);
    hand_over(&mut cluster, [1]);
    cluster.suspend(1);
    cluster.link(2..6);
    cluster.link([0, 2, 4]);
    hand_over(&mut cluster, [0]);

    for heir in [3, 5] {
        cluster.connect(0, heir);
        cluster.connect(heir, 0);
    }
    let greeting = cluster.step(0).after_commit;
    cluster.deliver(0, greeting);
    cluster.suspend(0);
    cluster.pass(2 * HOLD);
    let owners = [2, 3].map(|node| cluster.status(node, id).unwrap().owner);
    assert_eq!(owners[0], owners[1]);
}

#[test]
fn a_deletion_on_a_holder_that_has_missed_a_hand_over_reaches_the_new_owner() {
    let mut cluster = Cluster::unlinked(3);
    cluster.link([0, 1]);
    let id = cluster.submit(job());
    cluster.isolate(1);
    cluster.link([0, 2]);
    cluster.nodes[0].phase = Phase::HandingOver;
    cluster.run();
    cluster.suspend(0);
    cluster.change(1, id, JobAction::Delete);
    cluster.link([1, 2]);
    assert_eq!([1, 2].map(|node| cluster.state(node, id)), [None, None]);
}

#[test]
fn the_heir_of_a_copy_hears_from_the_heir_of_the_owner_before_it_takes_over() {
    for seed in 0..50 {
        let mut cluster = Cluster::unlinked(6);
        cluster.link([0, 1]);
        cluster.submit(job());
        cluster.isolate(0);
        for side in [[0, 2, 3], [1, 4, 5]] {
            let holder = side[0];
            cluster.link(side);
            hand_over(&mut cluster, [holder]);
            cluster.suspend(holder);
            cluster.nodes[holder] = Cluster::unlinked(2).nodes.remove(holder);
            cluster.link(side);
        }
        cluster.pass(HOLD / 2);

        for (from, to) in (0..36).map(|pair| (pair / 6, pair % 6)) {
            cluster.connect(from, to);
        }
        let mut random = StdRng::seed_from_u64(seed);
        for _ in 0..100 {
            let node = random.random_range(0..6);
            let effects = cluster.step(node);
            cluster.deliver(node, effects.before_commit);
            cluster.deliver(node, effects.after_commit);
        }
        cluster.run();
        let takeovers = cluster.nodes.iter().map(|node| node.stats.taken_over);
        assert_eq!(takeovers.sum::<u64>(), 0, "with seed {seed}");
    }
}

#[test]
fn an_heir_stops_a_deleted_job_on_a_node_that_it_has_never_reached() {
    for outage in [Duration::from_secs(1), 2 * HOLD] {
        let mut cluster = Cluster::new(3);
        let id = cluster.submit(job());
        let from_worker = |report| Input::Messages(name(2), vec![JobMessage::Report(report)]);
        let joined = from_worker(Report::Joined(1, worker(1)));
        cluster.nodes[0].inputs.push(joined);
        cluster.run();
        cluster.isolate(2);
        hand_over(&mut cluster, [0]);
        cluster.suspend(0);
        cluster.pass(outage);
        cluster.change(1, id, JobAction::Delete);

        // The worker's node reports to an heir only after its inquiry.
        cluster.sent.clear();
        cluster.link([1, 2]);
        let has_ordered = |cluster: &Cluster, is_wanted: fn(&Order) -> bool| {
            let mut sent = cluster.sent.iter();
            sent.any(|message| matches!(message, JobMessage::Order(order) if is_wanted(order)))
        };
        assert!(has_ordered(&cluster, |order| matches!(
            order,
            Order::Inquire(_, 1)
        )));
        let running = from_worker(Report::Running(id, 1, None, None));
        cluster.nodes[1].inputs.push(running);
        cluster.run();
        assert!(has_ordered(&cluster, |order| matches!(
            order,
            Order::Stop(..)
        )));
    }
}
