use super::*;

#[test]
fn job_without_a_ttl_waits_for_its_worker() {
    let mut cluster = Cluster::new(2);
    let id = cluster.submit(job());
    for _ in 0..3 {
        cluster.pass(400 * DAY);
    }
    cluster.add_worker(0, 1);
    assert_eq!(cluster.state(0, id), Some(JobState::Running));
}

#[test]
fn the_ttl_begins_when_a_delayed_job_can_go_to_a_worker() {
    let mut cluster = Cluster::new(1);
    let id = cluster.submit(NewJob {
        due: Some(Due::After(10 * DAY)),
        ..with_ttl_of_a_day(job())
    });
    for (time, state) in [
        (12 * DAY, Some(JobState::Waiting)),
        (DAY - HOUR, Some(JobState::Waiting)),
        (2 * HOUR, Some(JobState::Expired)),
        (7 * DAY, None),
    ] {
        cluster.pass(time);
        assert_eq!(cluster.state(0, id), state);
    }
}

#[test]
fn a_wrong_clock_expires_no_job() {
    for seconds in [5, 65] {
        let mut cluster = Cluster::new(1);
        let id = cluster.submit(with_ttl_of_a_day(job()));
        cluster.unix += 2 * DAY;
        cluster.pass(Duration::from_secs(seconds));
        cluster.unix -= 2 * DAY;
        cluster.pass(HOUR);
        assert_eq!(cluster.state(0, id), Some(JobState::Waiting));
    }
}

#[test]
fn the_ttl_stands_still_while_the_node_sleeps_or_is_stopped() {
    for is_stopped in [false, true] {
        let mut cluster = Cluster::new(1);
        let id = cluster.submit(with_ttl_of_a_day(job()));
        for outage in [HOUR, 3 * DAY, 3 * DAY] {
            cluster.pass(7 * HOUR);
            cluster.now += outage;
            cluster.unix += outage;
            let node = &mut cluster.nodes[0];
            match is_stopped {
                true => {
                    node.scheduler =
                        Scheduler::new(&node.store, JobsConfig::default(), HOLD, cluster.now)
                }
                false => node.inputs.push(Input::Resumed(outage)),
            }
        }
        for (time, state) in [(5 * HOUR / 2, JobState::Waiting), (HOUR, JobState::Expired)] {
            cluster.pass(time);
            assert_eq!(cluster.state(0, id), Some(state));
        }
    }
}

#[test]
fn large_results_evict_older_ones_on_all_holders() {
    let mut cluster = Cluster::new(2);
    for node in &mut cluster.nodes {
        node.scheduler.config.memory_bytes_max = tidings_bounds::Count::of::<{ 1 << 20 }>();
    }
    let ids = [(); 4].map(|()| cluster.submit(job()));
    cluster.add_worker(0, 1);
    for _ in ids {
        cluster.answer(0, Outcome::Done(vec![0; 400_000].into()));
    }
    for node in [0, 1] {
        assert_eq!(
            ids.map(|id| cluster.state(node, id).is_some()),
            [false, false, true, true]
        );
    }
}

#[test]
fn flood_of_one_identity_or_many_users_evicts_no_result_of_another_identity_even_after_a_restart() {
    let job_from = |identity: &str| NewJob {
        spec: Spec::new(
            &Default::default(),
            &"work".parse().unwrap(),
            &Sender::new(&name(0), [b"", identity.as_bytes(), b""]),
            &JobOptions::default(),
        )
        .into(),
        ..job()
    };
    let mut cluster = Cluster::new(1);
    let run = |cluster: &mut Cluster, identity: &str| {
        cluster.nodes[0].scheduler.config.memory_bytes_max =
            tidings_bounds::Count::of::<{ 1 << 20 }>();
        cluster.add_worker(0, 1);
        let id = cluster.submit(job_from(identity));
        cluster.answer(0, Outcome::Done(vec![0; 100_000].into()));
        cluster.pass(Duration::from_secs(1));
        id
    };
    let quiet = run(&mut cluster, "quiet");
    for is_of_users in [true, false, false] {
        let flood: [_; 12] = std::array::from_fn(|number| match is_of_users {
            true => run(&mut cluster, &format!("user:{number}")),
            false => run(&mut cluster, "greedy"),
        });
        assert_eq!(
            [quiet, flood[0], flood[11]].map(|id| cluster.state(0, id).is_some()),
            [true, false, true]
        );
        cluster.restart(0);
        cluster.link([0]);
    }
}
