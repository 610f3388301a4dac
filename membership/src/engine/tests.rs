use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;
use crate::exchange::test_node::{run, run_paused};
use crate::wire::keys::bucket_key;

/// Returns a change of a bucket, which continues a state from this version.
fn change(node: &NodeRun, from: u64, bucket: usize) -> NodeDelta {
    let version = from + 1;
    NodeDelta {
        node: node.clone(),
        from,
        values: vec![Value {
            key: bucket_key(bucket),
            value: format!("{version}."),
            version,
        }],
        version,
    }
}

#[derive(Debug, Clone)]
enum Action {
    Write(usize),
    Restart,
    Forget,
}

fn action() -> impl Strategy<Value = Action> {
    let write = (0..4_usize).prop_map(Action::Write);
    prop_oneof![3 => write, 1 => Just(Action::Restart), 1 => Just(Action::Forget)]
}

/// Compares an engine with a map that has the version of each bucket of each node.
async fn follow(actions: Vec<(u8, Action)>) {
    let mut engine = Engine::start(run(1, 1)).await;
    let mut incarnations = BTreeMap::new();
    let mut model: BTreeMap<u8, BTreeMap<String, u64>> = BTreeMap::new();
    let all = NameRange::default();
    engine.write("lacks", "1.");
    let mut written = 1;
    for (n, action) in actions {
        let incarnation = incarnations.entry(n).or_insert(1);
        match action {
            Action::Write(bucket) => {
                let node = run(n, *incarnation);
                let from = engine.version(&node);
                engine.apply(change(&node, from, bucket)).await;
                let versions = model.entry(n).or_default();
                versions.insert(bucket_key(bucket), from + 1);
            }
            Action::Restart => {
                *incarnation += 1;
                engine.apply(change(&run(n, *incarnation), 0, 0)).await;
                model.insert(n, [(bucket_key(0), 1)].into());
            }
            Action::Forget => {
                engine.forget(&run(n, *incarnation));
                model.remove(&n);
            }
        }
        if n == 2 {
            written += 1;
            engine.write("lacks", &format!("{written}."));
        }
        assert_eq!(engine.local().version(), written);
        // The versions that an earlier peer has asked with must not affect the next delta.
        let node = run(n, incarnations[&n]);
        if let version @ 1.. = engine.version(&node) {
            let delta = engine.delta(&[(&node, version - 1)]).await;
            let sent = delta.iter().map(|it| (&it.node, it.from, it.version));
            assert_eq!(sent.collect::<Vec<_>>(), [(&node, version - 1, version)]);
        }
    }
    assert!(engine.server.len() <= 2 * EMPTY_MIN);
    let runs: Vec<_> = model.keys().map(|n| run(*n, incarnations[n])).collect();
    let bytes = runs.iter().map(|run| engine.get(run).unwrap().bytes());
    assert_eq!(engine.bytes(), bytes.sum::<usize>());
    let digest = engine.in_range(&all).skip(1);
    let digest: Vec<_> = digest
        .map(|state| (state.run.clone(), state.version()))
        .collect();
    assert_eq!(digest.len(), runs.len());
    for ((run, listed), versions) in runs.iter().zip(digest).zip(model.values()) {
        assert_eq!(listed, (run.clone(), *versions.values().max().unwrap()));
        let [changes] = &engine.delta(&[(run, 0)]).await[..] else {
            panic!("the delta has other states than the wanted one");
        };
        let sent = changes.values().map(|it| (it.key.to_owned(), it.version));
        assert_eq!((&changes.node, &sent.collect()), (run, versions));
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn states_stay_right_and_few_while_nodes_restart_and_are_forgotten(
        actions in proptest::collection::vec((2..7_u8, action()), 0..1_000),
    ) {
        run_paused(follow(actions));
    }
}

#[tokio::test(start_paused = true)]
async fn chitchat_drops_no_state_by_itself_and_ends_with_the_engine() {
    let mut engine = Engine::start(run(1, 1)).await;
    let peer = run(2, 1);
    for from in 0..10 {
        engine.apply(change(&peer, from, 0)).await;
        tokio::time::sleep(std::time::Duration::from_hours(365 * 24)).await;
        assert_eq!(engine.in_range(&NameRange::default()).count(), 2);
        assert_eq!(engine.delta(&[(&peer, from)]).await.len(), 1);
    }
    drop(engine);
    tokio::task::yield_now().await;
    let runtime = tokio::runtime::Handle::current();
    assert_eq!(runtime.metrics().num_alive_tasks(), 0);
}
