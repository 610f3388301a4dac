//! Tests of the scheduler's parts. The test carries their messages, moves the clock and plays the workers.

mod dispatch;
mod hand_over;
mod intake;
mod replication;
mod retention;
mod schedules;
mod serial;

use std::sync::Arc;

use tidings_bounds::accounts::{Accounts, Owner, Resource};
use tokio::sync::oneshot;

use super::*;
use crate::core::message::sender::Sender;
use crate::features::jobs::error::JobError;
use crate::features::jobs::info::{JobAction, JobReceipt, JobState};
use crate::features::jobs::options::{Due, JobOptions};
use crate::features::jobs::protocol::{
    NewJob, Offer, Order, Outcome, Query, Replication, Report, WorkerProfile,
};
use crate::features::jobs::record::{Spec, Task};
use crate::features::jobs::status::Status;
use crate::features::quorum::lease::Lease;

const HOLD: Duration = Duration::from_secs(30);
const HOUR: Duration = Duration::from_hours(1);
const DAY: Duration = Duration::from_hours(24);
const KEY: JobId = JobId(7);

type Receipt = oneshot::Receiver<std::result::Result<JobReceipt, JobError>>;

struct Cluster {
    nodes: Vec<TestNode>,
    now: Instant,
    unix: Duration,
    /// Whether membership knows of a further node, which is unreachable.
    misses_node: bool,
    /// A node that has no lease.
    without_majority: Option<usize>,
    /// Pairs of a sender and a receiver.
    links: BTreeSet<(usize, usize)>,
    /// The offers that the test has not looked at, each with whether its job is to run alone.
    offers: Vec<(Offer, bool)>,
    /// All other messages so far.
    sent: Vec<JobMessage>,
}

struct TestNode {
    incarnation: u64,
    scheduler: Scheduler,
    store: Store,
    inputs: Vec<Input>,
    stats: JobStats,
    phase: Phase,
    is_suspended: bool,
}

fn name(node: usize) -> NodeId {
    NodeId::parse(&format!("n{node}")).unwrap()
}

fn job_of(agent: &str, topic: &str) -> NewJob {
    let sender = Sender::new(&name(0), [agent.as_bytes(), b"", b""]);
    NewJob {
        spec: Spec::new(
            &Default::default(),
            &topic.parse().unwrap(),
            &sender,
            &JobOptions::default(),
        )
        .into(),
        task: Task {
            headers: "".into(),
            payload: "task".into(),
            seal: None,
        },
        due: None,
        parent: None,
    }
}

fn job() -> NewJob {
    job_of("", "work")
}

fn with_ttl_of_a_day(mut job: NewJob) -> NewJob {
    Arc::make_mut(&mut job.spec).ttl_ms = DAY.as_millis() as u64;
    job
}

fn worker(slots: usize) -> WorkerProfile {
    WorkerProfile {
        scope: Default::default(),
        pattern: ">".parse().unwrap(),
        slots,
        agent: None,
        mark: None,
    }
}

fn done() -> Outcome {
    Outcome::Done("result".into())
}

impl Cluster {
    fn unlinked(size: usize) -> Self {
        let now = Instant::now();
        let nodes = (0..size).map(|node| {
            let store = Store::open(None, &name(node)).unwrap();
            TestNode {
                incarnation: 1,
                scheduler: Scheduler::new(&store, JobsConfig::default(), HOLD, now),
                store,
                inputs: Vec::new(),
                stats: JobStats::default(),
                phase: Phase::Staying,
                is_suspended: false,
            }
        });
        Self {
            nodes: nodes.collect(),
            now,
            unix: 20_000 * DAY,
            misses_node: false,
            without_majority: None,
            links: BTreeSet::new(),
            offers: Vec::new(),
            sent: Vec::new(),
        }
    }

    fn new(size: usize) -> Self {
        let mut cluster = Self::unlinked(size);
        cluster.link(0..size);
        cluster
    }

    /// Connects these nodes with each other.
    fn link(&mut self, nodes: impl IntoIterator<Item = usize> + Clone) {
        for from in nodes.clone() {
            for to in nodes.clone() {
                self.connect(from, to);
            }
            if std::mem::take(&mut self.nodes[from].is_suspended) {
                self.nodes[from].inputs.push(Input::Resumed(2 * HOLD));
            }
        }
        self.run();
    }

    /// Opens one direction of a link, and makes no step.
    fn connect(&mut self, from: usize, to: usize) {
        if self.links.insert((from, to)) {
            let incarnation = self.nodes[to].incarnation.into();
            self.nodes[from].inputs.push(Input::Connected {
                node: name(to),
                incarnation,
                start: 0,
            });
        }
    }

    /// Stops a node until it is linked again.
    fn suspend(&mut self, node: usize) {
        self.nodes[node].is_suspended = true;
        self.isolate(node);
    }

    /// Gives a node a new scheduler without links.
    fn restart(&mut self, number: usize) {
        self.links.remove(&(number, number));
        self.suspend(number);
        let node = &mut self.nodes[number];
        node.scheduler = Scheduler::new(&node.store, JobsConfig::default(), HOLD, self.now);
        node.incarnation += 1;
        node.inputs.clear();
        node.phase = Phase::Staying;
        node.is_suspended = false;
    }

    fn isolate(&mut self, node: usize) {
        for (from, to) in self
            .links
            .extract_if(.., |(from, to)| (*from == node) != (*to == node))
        {
            self.nodes[from].inputs.push(Input::Disconnected {
                node: name(to),
                has_left: false,
            });
        }
        self.run();
    }

    fn step(&mut self, node: usize) -> Effects {
        let TestNode {
            scheduler,
            store,
            inputs,
            stats,
            phase,
            ..
        } = &mut self.nodes[node];
        let moment = Moment {
            accounts: Arc::default(),
            now: self.now,
            unix: self.unix,
            phase: *phase,
            congested: BTreeSet::new(),
            awaits_links: false,
            peer_count: Some(0),
            is_stranded: false,
            lease: Arc::new(match self.without_majority == Some(node) {
                true => Lease::default(),
                false => Lease::alone(),
            }),
            without_jobs: Arc::default(),
            stray_attempts: BTreeSet::new(),
            misses_node: self.misses_node,
            guard: Default::default(),
        };
        let mut effects = Effects::default();
        scheduler
            .step(
                store,
                &mut inputs.drain(..),
                &moment,
                (&Sealer::default(), stats, &mut effects),
            )
            .unwrap();
        if effects.commits {
            store.commit().unwrap();
        }
        effects
    }

    fn deliver(&mut self, from: usize, output: Output) {
        for (reply, receipt) in output.receipts {
            let _ = reply.sender.send(receipt);
        }
        for &(_, to) in self.links.iter().filter(|link| link.0 == from) {
            for message in output.messages.get(&name(to)).into_iter().flatten() {
                match message.clone() {
                    JobMessage::Order(Order::Offer(offer)) => self.offers.push((*offer, false)),
                    JobMessage::Order(Order::OfferAlone(offer)) => self.offers.push((*offer, true)),
                    other => self.sent.push(other),
                }
                self.nodes[to]
                    .inputs
                    .push(Input::Messages(name(from), vec![message.clone()]));
            }
        }
    }

    /// Makes steps until no node has anything left to do.
    fn run(&mut self) {
        for _ in 0..500 {
            let mut is_busy = false;
            for node in 0..self.nodes.len() {
                if !self.nodes[node].is_suspended {
                    let effects = self.step(node);
                    is_busy |= effects.wake_at.is_some_and(|at| at <= self.now);
                    for output in [effects.before_commit, effects.after_commit] {
                        is_busy |= !output.messages.is_empty();
                        self.deliver(node, output);
                    }
                }
            }
            if !is_busy {
                if self.nodes.iter().all(|node| {
                    node.is_suspended || node.scheduler.parts.late_results.due.is_none()
                }) {
                    return;
                }
                self.now += late_results::DELAY_MAX;
                self.unix += late_results::DELAY_MAX;
            }
        }
        panic!("the schedulers do not come to rest");
    }

    /// Lets at least a second pass. The first two ticks bring recent jobs into the indexes.
    fn pass(&mut self, time: Duration) {
        let tick = Duration::from_millis(500);
        for time in [tick, tick, time - 2 * tick] {
            self.now += time;
            self.unix += time;
            self.run();
        }
    }

    fn begin_submission(
        &mut self,
        node: usize,
        job: NewJob,
        keyed_id: Option<JobId>,
        is_key_new: bool,
    ) -> Receipt {
        let (sender, receipt) = oneshot::channel();
        let account = Arc::<Accounts>::default().open(Owner::Node);
        let reply = Reply {
            sender,
            room: account.charge_unchecked(Resource::Submissions, 1),
        };
        let submission = Submission {
            session: 1,
            keyed_id,
            is_key_new,
            job,
            reply,
        };
        self.nodes[node]
            .inputs
            .push(Input::Submit(Box::new(submission)));
        receipt
    }

    fn receipt(&mut self, node: usize, job: NewJob, keyed_id: Option<JobId>) -> JobReceipt {
        let mut receipt = self.begin_submission(node, job, keyed_id, false);
        self.run();
        receipt.try_recv().unwrap().unwrap()
    }

    /// Submits a job on node 0.
    fn submit(&mut self, job: NewJob) -> JobId {
        self.receipt(0, job, None).id
    }

    /// Gives a scheduler a message from its own node.
    fn tell(&mut self, node: usize, message: JobMessage) {
        self.nodes[node]
            .inputs
            .push(Input::Messages(name(node), vec![message]));
        self.run();
    }

    fn add_worker(&mut self, node: usize, slots: usize) {
        self.tell(node, JobMessage::Report(Report::Joined(1, worker(slots))));
    }

    /// Ends the attempt of the oldest offer, and returns that offer.
    fn answer(&mut self, node: usize, outcome: Outcome) -> Offer {
        let (offer, _) = self.offers.remove(0);
        self.tell(
            node,
            JobMessage::Report(Report::ended(offer.id, offer.attempt, outcome)),
        );
        offer
    }

    fn change(&mut self, node: usize, id: JobId, action: JobAction) {
        self.tell(node, JobMessage::Query(1, Query::Change(id, action, None)));
    }

    fn status(&mut self, node: usize, id: JobId) -> Option<Status> {
        Some(
            self.nodes[node]
                .store
                .tables()
                .unwrap()
                .row(id)
                .unwrap()?
                .record
                .status,
        )
    }

    fn state(&mut self, node: usize, id: JobId) -> Option<JobState> {
        self.status(node, id).map(|status| status.state)
    }

    fn count_sent(&self, is_wanted: impl Fn(&Replication) -> bool) -> usize {
        self.sent
            .iter()
            .filter(
                |message| matches!(message, JobMessage::Replication(message) if is_wanted(message)),
            )
            .count()
    }
}
