use super::*;

fn turn(key: &str) -> NewJob {
    let job = job();
    NewJob {
        spec: Spec::clone(&job.spec).with_serial(Some(key.into())).into(),
        ..job
    }
}

/// Returns a serial job without a copy, so that only heads tell other stores of it.
fn single_turn() -> NewJob {
    let mut job = turn("a");
    Arc::make_mut(&mut job.spec).copies = 1;
    job
}

/// Tells a node that a peer has left in good order.
fn see_leave(cluster: &mut Cluster, node: usize, peer: usize) {
    cluster.nodes[node].inputs.push(Input::Disconnected {
        node: name(peer),
        has_left: true,
    });
    cluster.run();
}

/// Returns a cluster in which each node has a worker with free slots.
fn with_workers(size: usize) -> Cluster {
    let mut cluster = Cluster::new(size);
    (0..size).for_each(|node| cluster.add_worker(node, 8));
    cluster
}

fn offered(cluster: &Cluster) -> Vec<JobId> {
    cluster.offers.iter().map(|(offer, _)| offer.id).collect()
}

#[test]
fn serial_jobs_of_all_nodes_run_in_their_order_although_clocks_differ() {
    let mut cluster = with_workers(4);
    let jobs = [0, 3, 1, 2, 0].map(|node| {
        cluster.unix -= Duration::from_millis(100);
        (node, cluster.receipt(node, turn("a"), None).id)
    });
    for (node, id) in jobs {
        assert_eq!(offered(&cluster), [id]);
        cluster.answer(node, done());
    }
    assert!(
        cluster
            .nodes
            .iter()
            .all(|node| !node.scheduler.parts.dispatch.serial.has_backlog())
    );
}

#[test]
fn retry_keeps_its_place_and_any_end_frees_the_key() {
    let mut cluster = with_workers(2);
    let [first, second, third] = [0, 1, 0].map(|node| cluster.receipt(node, turn("a"), None).id);
    cluster.answer(0, Outcome::Failed("busy".into()));
    assert_eq!(offered(&cluster), []);
    cluster.pass(Duration::from_secs(2));
    assert_eq!(cluster.answer(0, Outcome::Rejected("no".into())).id, first);
    cluster.change(0, first, JobAction::Retry);
    assert_eq!(
        offered(&cluster),
        [second],
        "a retry by a user waits for the running job"
    );
    cluster.change(1, second, JobAction::Delete);
    assert_eq!(offered(&cluster), [second], "its worker is still stopping");
    cluster.answer(1, Outcome::Lost);
    assert_eq!(cluster.answer(0, done()).id, first);
    assert_eq!(offered(&cluster), [third]);
}

#[test]
fn backlog_of_one_serial_key_delays_no_other_job() {
    let mut cluster = Cluster::new(1);
    let [a1, a2, _, b, plain] = [turn("a"), turn("a"), turn("a"), turn("b"), job()].map(|job| {
        cluster.unix += Duration::from_millis(1);
        cluster.submit(job)
    });
    cluster.pass(Duration::from_secs(1));
    cluster.add_worker(0, 1);
    assert_eq!(
        [(); 4].map(|()| cluster.answer(0, done()).id),
        [a1, b, plain, a2]
    );
}

#[test]
fn serial_job_of_a_crashed_owner_keeps_its_place() {
    let mut cluster = Cluster::new(3);
    let [first, _] = [0, 1].map(|node| cluster.receipt(node, turn("a"), None).id);
    cluster.suspend(0);
    let other = cluster.receipt(1, turn("b"), None).id;
    (1..3).for_each(|node| cluster.add_worker(node, 8));
    assert_eq!(offered(&cluster), [other]);
    cluster.pass(2 * HOLD);
    assert_eq!(offered(&cluster), [other, first]);
}

#[test]
fn side_without_a_majority_begins_no_turn_however_long_it_waits() {
    let mut cluster = with_workers(3);
    cluster.isolate(0);
    cluster.without_majority = Some(0);
    let [lonely, other] = [0, 1].map(|node| cluster.receipt(node, turn("a"), None).id);
    cluster.pass(2 * HOLD);
    assert_eq!(offered(&cluster), [other]);
    cluster.without_majority = None;
    cluster.run();
    assert_eq!(offered(&cluster), [other, lonely]);
}

#[test]
fn cancelled_job_holds_its_key_across_a_restart_of_its_owner() {
    let mut cluster = with_workers(1);
    let [first, second] = [(); 2].map(|()| cluster.submit(single_turn()));
    cluster.change(0, first, JobAction::Cancel);
    cluster.restart(0);
    cluster.link([0]);
    cluster.tell(0, JobMessage::Report(Report::Running(first, 1, None, None)));
    cluster.add_worker(0, 8);
    assert_eq!(offered(&cluster), [first]);
    cluster.answer(0, Outcome::Lost);
    assert_eq!(offered(&cluster), [second]);
}

#[test]
fn two_majorities_that_share_a_node_do_not_overlap() {
    let mut cluster = with_workers(3);
    cluster.isolate(0);
    cluster.link(0..2);
    let [first, _] = [0, 2].map(|node| {
        cluster.unix -= Duration::from_millis(100);
        cluster.receipt(node, single_turn(), None).id
    });
    assert_eq!(offered(&cluster), [first]);
}

#[test]
fn peer_that_has_missed_a_departure_does_not_hold_up_a_key() {
    let mut cluster = with_workers(3);
    cluster.receipt(2, single_turn(), None);
    cluster.links.remove(&(2, 1));
    cluster.answer(2, done());
    cluster
        .links
        .retain(|link| ![(0, 2), (2, 0)].contains(link));
    see_leave(&mut cluster, 0, 2);
    let next = cluster.submit(single_turn());
    assert_eq!(offered(&cluster), [next]);
}

#[test]
fn silent_peer_holds_a_key_until_it_says_that_its_store_has_stalled() {
    let mut cluster = with_workers(2);
    let [_, second] = [(); 2].map(|()| cluster.submit(turn("a")));
    cluster.nodes[1].is_suspended = true;
    cluster.answer(0, done());
    cluster.pass(HOLD);
    cluster.pass(HOLD);
    assert_eq!(offered(&cluster), []);
    let stall = Input::Messages(name(1), vec![Replication::Hello(None).into()]);
    cluster.nodes[0].inputs.push(stall);
    cluster.run();
    assert_eq!(offered(&cluster), [second]);
}

#[test]
fn turn_ends_when_a_peer_with_unknown_jobs_appears() {
    let mut cluster = Cluster::unlinked(2);
    cluster.link([0]);
    cluster.submit(turn("a"));
    cluster.connect(0, 1);
    cluster.add_worker(0, 1);
    assert_eq!(offered(&cluster), []);
}

#[test]
fn serial_keys_of_one_client_leave_a_reserve_for_others_and_are_freed_with_their_jobs() {
    let mut cluster = with_workers(1);
    let accounts = Arc::<Accounts>::default();
    let [greedy, other] =
        ["greedy", "other"].map(|name| accounts.open(Owner::Identity(name.into())));
    let serial = &mut cluster.nodes[0].scheduler.parts.dispatch.serial;
    let mut count = 0;
    while let Ok(Some((_, charge))) = serial.charge_key(&turn("new").spec, &greedy) {
        serial.add_key(u128::to_be_bytes(count), charge);
        count += 1;
    }
    assert_eq!(count, 250_000);
    assert_eq!(accounts.shortages()[0].identity(), Some("greedy"));

    let (line, charge) = serial.charge_key(&turn("a").spec, &other).unwrap().unwrap();
    serial.add_key(line, charge);
    cluster.submit(single_turn());
    assert_eq!(other.held(Resource::SerialKeys), 1);
    cluster.answer(0, done());
    assert_eq!(other.held(Resource::SerialKeys), 0);
}
