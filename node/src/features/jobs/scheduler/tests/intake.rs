use super::*;

#[test]
fn a_copy_leaves_before_the_commit_and_the_receipt_waits_for_it() {
    let mut cluster = Cluster::new(2);
    let mut receipt = cluster.begin_submission(0, job(), None, false);
    let effects = cluster.step(0);
    assert!(effects.commits && effects.after_commit.receipts.is_empty());
    cluster.deliver(0, effects.before_commit);
    assert!(receipt.try_recv().is_err());
    cluster.run();
    assert_eq!(receipt.try_recv().unwrap().unwrap().copies, 2);
}

#[test]
fn a_silent_holder_delays_a_receipt_but_does_not_count_in_it() {
    let mut cluster = Cluster::new(2);
    cluster.nodes[1].is_suspended = true;
    let mut receipt = cluster.begin_submission(0, job(), None, false);
    cluster.pass(Duration::from_secs(5));
    assert_eq!(receipt.try_recv().unwrap().unwrap().copies, 1);
}

#[test]
fn one_key_on_all_nodes_at_once_gives_one_job() {
    let mut cluster = Cluster::unlinked(3);
    let receipts = [0, 1, 2].map(|node| cluster.begin_submission(node, job(), Some(KEY), false));
    cluster.link(0..3);
    assert_eq!(
        receipts.map(|mut receipt| receipt.try_recv().unwrap().unwrap().is_duplicate),
        [false, true, true]
    );
}

#[test]
fn a_new_key_is_not_sought_but_its_repetition_finds_it() {
    let mut cluster = Cluster::new(3);
    cluster.begin_submission(0, job(), Some(KEY), true);
    cluster.run();
    assert_eq!(
        cluster.count_sent(|message| matches!(message, Replication::Seek(_))),
        0
    );
    for node in 0..3 {
        let receipt = cluster.receipt(node, job(), Some(KEY));
        assert_eq!((receipt.is_duplicate, receipt.copies), (true, 2));
    }
}

#[test]
fn a_job_does_not_overtake_the_search_for_an_earlier_key() {
    let mut cluster = Cluster::new(2);
    cluster.add_worker(0, 1);
    cluster.begin_submission(0, job(), Some(KEY), false);
    cluster.submit(job());
    assert_eq!(cluster.answer(0, done()).id, KEY);
}

#[test]
fn after_pauses_a_search_waits_for_the_links_to_return() {
    let mut cluster = Cluster::new(2);
    cluster.isolate(0);
    cluster.receipt(1, job(), Some(KEY));
    cluster.nodes[0].inputs.push(Input::Resumed(HOLD / 2));
    cluster.pass(Duration::from_secs(3));
    cluster.nodes[0]
        .inputs
        .push(Input::Resumed(Duration::from_secs(2)));
    let mut receipt = cluster.begin_submission(0, job(), Some(KEY), false);
    cluster.pass(Duration::from_secs(1));
    cluster.link(0..2);
    assert!(receipt.try_recv().unwrap().unwrap().is_duplicate);
}

#[test]
fn a_submission_after_a_deletion_does_not_use_the_answers_to_an_earlier_one() {
    let mut cluster = Cluster::unlinked(2);
    cluster.link([0]);
    cluster.receipt(0, job(), Some(KEY));
    cluster.nodes[1].scheduler.config.takes_copies = false;
    cluster.link(0..2);
    cluster.begin_submission(1, job(), Some(KEY), false);
    for node in [1, 0] {
        let effects = cluster.step(node);
        cluster.deliver(node, effects.after_commit);
    }
    cluster.nodes[1].is_suspended = true;
    cluster.change(0, KEY, JobAction::Delete);
    cluster.nodes[1].is_suspended = false;
    assert!(!cluster.receipt(1, job(), Some(KEY)).is_duplicate);
    assert_eq!(cluster.state(1, KEY), Some(JobState::Waiting));
}

#[test]
fn a_job_that_is_deleted_before_its_receipt_frees_its_key() {
    let mut cluster = Cluster::new(2);
    cluster.nodes[1].is_suspended = true;
    let mut first = cluster.begin_submission(0, job(), Some(KEY), true);
    cluster.run();
    cluster.change(0, KEY, JobAction::Delete);
    let mut second = cluster.begin_submission(0, job(), Some(KEY), true);
    cluster.run();
    cluster.nodes[1].is_suspended = false;
    cluster.run();
    assert!(!first.try_recv().unwrap().unwrap().is_duplicate);
    assert!(!second.try_recv().unwrap().unwrap().is_duplicate);
    assert_eq!(cluster.state(1, KEY), Some(JobState::Waiting));
}

#[test]
fn a_key_that_is_submitted_all_the_time_gets_its_receipts_and_one_job() {
    let mut cluster = Cluster::new(2);
    let mut receipts = Vec::new();
    for _ in 0..20 {
        for node in 0..2 {
            receipts.push(cluster.begin_submission(node, job(), Some(KEY), false));
            let effects = cluster.step(node);
            cluster.deliver(node, effects.before_commit);
            cluster.deliver(node, effects.after_commit);
        }
    }
    let early = receipts[..20].iter_mut();
    let early = early.map(|receipt| receipt.try_recv().unwrap().unwrap());
    assert_eq!(early.filter(|receipt| !receipt.is_duplicate).count(), 1);
}
