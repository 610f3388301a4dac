//! Invariants that hold for any frame about jobs. Compiled only for tests and fuzzing.

use std::collections::BTreeSet;
use std::time::Duration;

use tidings_identity::NodeId;
use tokio::time::Instant;

use super::channel::Channel;
use super::config::JobsConfig;
use super::local_workers::LocalWorkers;
use super::protocol::{JobMessage, WorkerProfile};
use super::scheduler::{Effects, Input, Moment, Scheduler};
use super::seal::Sealer;
use super::stats::JobStats;
use super::store::Store;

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
    };
    let (worker, _) = workers.add(profile, 1, None).expect("it is the first");
    for message in &messages {
        if let JobMessage::Order(order) = message {
            workers.receive(&peer, order.clone(), start);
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
        Input::Connected(peer.clone()),
        Input::Messages(peer, messages),
    ];
    for (years, inputs) in (0..).zip([arrival, vec![gone], vec![], vec![]]) {
        let passed = Duration::from_secs(years * 365 * 86_400);
        let moment = Moment {
            now: start + passed,
            unix: passed,
            congested: BTreeSet::new(),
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

#[cfg(test)]
#[test]
fn write_seeds() {
    use super::id::JobId;
    use super::info::*;
    use super::protocol::*;
    use super::record::*;
    let n2 = NodeId::parse("n2").unwrap();
    let id = JobId(7);
    let scope = tidings_membership::Scope::default();
    let spec = Spec::new(
        &scope,
        &"a.b".parse().unwrap(),
        &crate::Sender::new(&n2, [b"x", b"", b""]),
        &Default::default(),
    );
    let holder = Holder {
        node: n2.clone(),
        store: 1,
        is_on_disk: true,
    };
    let task = Task {
        headers: Default::default(),
        payload: "p".into(),
        seal: Some(Seal {
            chain: "c".into(),
            signed_s: 1,
            scheme: 1,
            signature: "s".into(),
        }),
    };
    let copy = |state, version, content: Option<Content>| -> JobMessage {
        Replication::Copy(Box::new(JobCopy {
            commits: 1,
            content,
            record: Record {
                id,
                spec: spec.clone(),
                status: Status {
                    state,
                    order: 1,
                    owner: holder.clone(),
                    holders: vec![holder.clone()],
                    round: 0,
                    term: 0,
                    version,
                    attempt: 1,
                    failures: 0,
                    losses: 0,
                    changed_ms: 1,
                    expires_ms: 99,
                    delay_ms: 0,
                    worker: Some(WorkerName {
                        node: n2.clone(),
                        agent: None,
                    }),
                    error: None,
                },
            },
        }))
        .into()
    };
    let hello: JobMessage = Replication::Hello(Some(Greeting {
        store: 1,
        commits: 1,
        is_on_disk: true,
        takes_copies: true,
    }))
    .into();
    let first = copy(JobState::Waiting, 1, Some(Content::Task(task.clone())));
    let offer = |id| -> JobMessage {
        Order::Offer(Box::new(Offer {
            worker: 1,
            is_invited: false,
            id: JobId(id),
            attempt: 1,
            spec: spec.clone(),
            task: task.clone(),
        }))
        .into()
    };
    let r = JobMessage::Report;
    let q = |query| JobMessage::Query(1, query);
    let seeds: Vec<(&str, Vec<JobMessage>)> = vec![
        (
            "copy_and_its_updates",
            vec![
                hello.clone(),
                first.clone(),
                copy(JobState::Running, 2, None),
                copy(JobState::Done, 3, Some(Content::Result("r".into()))),
                Replication::Copied(id, Copied::NoRoom).into(),
            ],
        ),
        (
            "offers_and_a_stop",
            vec![
                offer(1),
                offer(2),
                offer(3),
                Order::Queue(1).into(),
                Order::Claim(JobId(1), 2).into(),
                Order::Stop(JobId(2), StopReason::Cancelled).into(),
                Order::Pass(1).into(),
                Order::Settled(JobId(2)).into(),
            ],
        ),
        (
            "reports_after_a_takeover",
            vec![
                hello.clone(),
                r(Report::Joined(
                    1,
                    WorkerProfile {
                        scope: scope.clone(),
                        pattern: "a.*".parse().unwrap(),
                        slots: 1,
                        agent: None,
                    },
                )),
                Replication::Hello(Some(Greeting {
                    store: 2,
                    commits: 1,
                    is_on_disk: true,
                    takes_copies: true,
                }))
                .into(),
                first.clone(),
                r(Report::Running(id, 1, Some("half".into()))),
                r(Report::Ended(id, 1, Outcome::Failed("e".into()))),
                r(Report::Invite(1)),
            ],
        ),
        (
            "queries",
            vec![
                hello.clone(),
                first.clone(),
                q(Query::Wait(id)),
                q(Query::Cancel(id)),
                q(Query::Retry(id)),
                q(Query::List(Listing {
                    scope: scope.clone(),
                    pattern: "a.*".parse().ok(),
                    state: None,
                    after: vec![1],
                    limit: 5,
                })),
                q(Query::Topics(scope.clone(), None)),
                Replication::Seek(id).into(),
                Replication::Outdated.into(),
            ],
        ),
    ];
    std::fs::create_dir_all("../fuzz/seeds/jobs").unwrap();
    for (name, messages) in seeds {
        let mut channel = Channel::default();
        messages.iter().for_each(|message| channel.push(message));
        channel.flush(|header, part| {
            std::fs::write(
                format!("../fuzz/seeds/jobs/{name}"),
                [header, part].concat(),
            )
            .unwrap();
            true
        });
    }
}
