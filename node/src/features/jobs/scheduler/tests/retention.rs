use super::*;

#[test]
fn the_ttl_begins_when_a_delayed_job_can_go_to_a_worker() {
    let mut cluster = Cluster::new(1);
    let id = cluster.submit(NewJob {
        due: Some(Due::After(10 * DAY)),
        ..job()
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
        let id = cluster.submit(job());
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
        let id = cluster.submit(job());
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
