//! Delegated keys, and attempts to misuse them.

use std::sync::Arc;
use std::time::Duration;

use crate::credentials::Credentials;
use crate::exchange::message_builder::{ack, id, node_delta, signed_by_key};
use crate::exchange::test_node::{
    TestNode, cluster, credentials, issue, issue_slow, prove_sound, revoke, run,
};
use crate::fault::Fault;
use crate::wire::delegation::Delegation;
use crate::wire::signed_record::write_chain;

#[tokio::test(start_paused = true)]
async fn delegated_key_speaks_only_for_the_incarnation_that_its_certificate_names() {
    let (n2, n3) = (issue_slow(2).signer(), issue(3).signer());
    let delegate = |by, run| Delegation::create(cluster().as_str(), &run, by).unwrap();
    let (genuine, of_n2) = delegate(&n2, run(2, 1));
    let (by_n3, of_n3) = delegate(&n3, run(2, 1));
    let (earlier, of_earlier) = delegate(&n2, run(2, 0));
    let other_cluster = Delegation::create("other", &run(2, 1), &n2).unwrap();
    let (n2_chain, n3_chain) = (n2.chain(), n3.chain());
    for (case, signer, delegation, chain) in [
        (
            "another node's certificate signed it",
            &by_n3,
            Some(&of_n3),
            n2_chain,
        ),
        (
            "it comes with another node's certificate",
            &by_n3,
            Some(&of_n3),
            n3_chain,
        ),
        (
            "it is for an earlier incarnation",
            &earlier,
            Some(&of_earlier),
            n2_chain,
        ),
        (
            "it is for another cluster",
            &other_cluster.0,
            Some(&other_cluster.1),
            n2_chain,
        ),
        (
            "another key signed the records",
            &by_n3,
            Some(&of_n2),
            n2_chain,
        ),
        (
            "the certificate's key signed the records",
            &n2,
            Some(&of_n2),
            n2_chain,
        ),
        ("there is no delegation", &genuine, None, n2_chain),
    ] {
        let mut tested = TestNode::start(1, 1).await;
        let shown = write_chain(delegation, chain);
        let records = signed_by_key(signer, 2, &[], &[("cert", &shown, 1), ("b/0", "x", 2)]);
        tested
            .receive(&run(3, 1), ack(&[node_delta(&id(2), 0), records]))
            .await;
        assert_eq!(tested.state_of(&run(2, 1)), None, "{case}");
        assert_eq!(tested.faults().of(Fault::Seal), 1, "{case}");
    }
    let mut tested = TestNode::start(1, 1).await;
    let shown = write_chain(Some(&of_n2), n2_chain);
    let records = signed_by_key(&genuine, 2, &[], &[("cert", &shown, 1), ("b/0", "x", 2)]);
    let delta = [node_delta(&id(2), 0), records];
    tested.receive(&run(3, 1), ack(&delta)).await;
    let next = signed_by_key(&genuine, 2, &[("cert", 1), ("b/0", 2)], &[("b/0", "", 3)]);
    let delta = [node_delta(&id(2), 2), next];
    tested.receive(&run(3, 1), ack(&delta)).await;
    let version = tested.state_of(&run(2, 1)).map(|(at, _)| at);
    assert_eq!(version, Some(3));
    prove_sound(&mut tested).await;
}

#[test]
fn delegated_key_ends_with_its_certificate() {
    let n2 = issue_slow(2).signer();
    let (_, delegation) = Delegation::create("bench", &run(2, 1), &n2).unwrap();
    let verifier = credentials(1);
    let now = (verifier.unix_time)();
    let certified = verifier.trust.check(n2.chain(), now).unwrap();
    let delegated = delegation.apply("bench", &run(2, 1), &certified).unwrap();
    assert!(verifier.is_good(&delegated));
    let later = Credentials {
        unix_time: Arc::new(move || now + Duration::from_secs(7_200)),
        ..verifier.clone()
    };
    assert!(!later.is_good(&delegated), "it has expired");
    verifier.revocations.learn(&revoke(2)).unwrap();
    assert!(!verifier.is_good(&delegated), "it is revoked");
}
