//! Invariants that hold for any frame about jobs. Compiled only for tests and fuzzing.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tidings_bounds::accounts::{Accounts, Owner};
use tidings_identity::NodeId;
use tokio::time::Instant;

use super::channel::Channel;
use super::config::JobsConfig;
use super::local_workers::LocalWorkers;
use super::protocol::{JobMessage, Query, WorkerProfile};
use super::scheduler::{Effects, Input, Moment, Phase, Scheduler};
use super::seal::Sealer;
use super::stats::JobStats;
use super::store::Store;
use crate::features::quorum::lease::Lease;

/// Gives the messages in a peer's frame to a worker's node and to a scheduler, and then lets the peer
/// go and years pass. Nothing may panic, and the store may never find itself damaged.
pub fn job_frame(frame: &[u8]) {
    let messages = Channel::default()
        .receive(frame)
        .unwrap_or_default()
        .messages;
    if messages.is_empty() {
        return;
    }
    let [node, peer] = ["n1", "n2"].map(|name| NodeId::parse(name).expect("it is a name"));
    let start = Instant::now();

    let mut workers = LocalWorkers::default();
    let profile = WorkerProfile {
        scope: Default::default(),
        pattern: ">".parse().expect("it is a pattern"),
        slots: 2,
        agent: None,
        mark: None,
    };
    let accounts = Arc::<Accounts>::default();
    let (worker, _) = workers
        .add(profile, 1, None, &accounts.open(Owner::Node))
        .expect("it is the first");
    for message in &messages {
        if let JobMessage::Order(order) = message {
            workers.receive(&peer, order.clone(), start);
        } else if let JobMessage::Query(number, Query::Stream(search)) = message {
            workers
                .outputs
                .search(&peer, *number, search.clone(), start);
        }
    }
    let taken = std::iter::from_fn(|| workers.take(worker, start));
    assert!(taken.count() <= 2);
    workers.end_session(None, start);

    let mut store = Store::open(None, &node).expect("memory does not fail");
    let mut scheduler = Scheduler::new(&store, JobsConfig::default(), Duration::ZERO, start);
    let gone = Input::Disconnected {
        node: peer.clone(),
        has_left: false,
    };
    let arrival = vec![
        Input::Connected {
            node: peer.clone(),
            incarnation: 1.into(),
            start: 1,
        },
        Input::Messages(peer, messages),
    ];
    for (years, inputs) in (0..).zip([arrival, vec![gone], vec![], vec![]]) {
        let passed = Duration::from_secs(years * 365 * 86_400);
        let moment = Moment {
            accounts: Arc::clone(&accounts),
            now: start + passed,
            unix: passed,
            congested: BTreeSet::new(),
            phase: if years < 3 {
                Phase::Staying
            } else {
                Phase::Closing
            },
            awaits_links: false,
            peer_count: Some(0),
            is_stranded: false,
            lease: Arc::new(Lease::alone()),
            without_jobs: Arc::default(),
            stray_attempts: BTreeSet::new(),
            misses_node: false,
            guard: Default::default(),
        };
        let outputs = (
            &Sealer::default(),
            &mut JobStats::default(),
            &mut Effects::default(),
        );
        let stepped = scheduler.step(&mut store, &mut inputs.into_iter(), &moment, outputs);
        stepped.expect("no message damages the store");
    }
}
