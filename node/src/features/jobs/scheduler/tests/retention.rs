use super::*;

#[test]
fn the_ttl_begins_when_a_job_is_due() {
    let mut cluster = Cluster::new(1);
    let id = cluster.submit(NewJob {
        due: Some(Due::After(10 * DAY)),
        ..job()
    });
    for (time, state) in [
        (11 * DAY - HOUR, Some(JobState::Waiting)),
        (2 * HOUR, Some(JobState::Expired)),
        (7 * DAY, None),
    ] {
        cluster.pass(time);
        assert_eq!(cluster.state(0, id), state);
    }
}

#[test]
fn a_wrong_clock_expires_a_job_only_if_it_stays_wrong() {
    for (seconds, state) in [(5, JobState::Waiting), (65, JobState::Expired)] {
        let mut cluster = Cluster::new(1);
        let id = cluster.submit(job());
        cluster.unix += 2 * DAY;
        cluster.pass(Duration::from_secs(seconds));
        cluster.unix -= 2 * DAY;
        cluster.pass(HOUR);
        assert_eq!(cluster.state(0, id), Some(state));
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
