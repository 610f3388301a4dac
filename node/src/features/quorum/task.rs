//! The task that shows the participant the live peers, carries its questions and answers, and stores its vote.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::OptionFuture;
use itertools::Itertools;
use tidings_identity::{ClusterName, NodeRun};
use tidings_membership::Membership;
use tidings_transport::{Answering, Transport};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep_until};
use tracing::{info, warn};

use super::lessees::Run;
use super::listing::Voters;
use super::participant::{Participant, Role};
use super::service::{Input, Inputs, Quorum};
use super::store::Store;
use super::wire::{Kind, Outcome, QuorumAnswer, QuorumQuestion, Reply};
use crate::core::disk::Disk;
use crate::core::questions::node_questions::NodeQuestions;
use crate::core::questions::{Body, NotUnderstood};
use crate::features::everywhere::barriers::live_peers;

/// The parts of a node that its quorum needs.
pub(crate) struct QuorumTask {
    pub(crate) quorum: Arc<Quorum>,
    pub(crate) run: Run,
    pub(crate) cluster: ClusterName,
    pub(crate) role: Role,
    pub(crate) membership: Membership,
    pub(crate) transport: Transport,
    /// None keeps the vote in memory, so that each run of the node is a new voter.
    pub(crate) disk: Option<Arc<dyn Disk>>,
}

impl QuorumTask {
    /// `has_searched` is told whether a peer runs a release without a quorum, and returns whether the node may
    /// assume that it reaches its whole cluster.
    pub(crate) async fn run(self, Inputs(mut inputs): Inputs, has_searched: impl Fn(bool) -> bool) {
        let owner = (self.cluster.clone(), self.run.0.clone());
        let (store, memory) = Store::open(self.disk.clone(), owner).await;
        let mut watch = self.membership.watch_nodes().1;
        let nonce = rand::random();
        let mut state = State {
            participant: Participant::new(
                self.run.clone(),
                self.role,
                memory,
                nonce,
                Instant::now(),
            ),
            task: self,
            store,
            peers: BTreeSet::new(),
            questions: Default::default(),
            answers: VecDeque::new(),
            waiting: Vec::new(),
            has_warned: false,
        };
        loop {
            let deadline = state.step(&has_searched);
            let [greetings, changes, renewals] = &mut state.questions;
            tokio::select! {
                biased;
                result = state.store.written() => state.store.finish(result),
                Some((run, outcome)) = renewals.next() => state.receive(run, Kind::Renew, outcome),
                Some((run, outcome)) = changes.next() => state.receive(run, Kind::Change, outcome),
                Some((run, outcome)) = greetings.next() => state.receive(run, Kind::Greet, outcome),
                Some(_) = watch.next() => {}
                Some(input) = inputs.recv() => {
                    // The asker may have come up since the last step.
                    state.follow_peers();
                    state.accept(input);
                    while let Ok(input) = inputs.try_recv() {
                        state.accept(input);
                    }
                }
                () = state.task.quorum.is_wanted.notified() => {}
                Some(()) = OptionFuture::from(deadline.map(sleep_until)) => {}
            }
        }
    }
}

struct State {
    task: QuorumTask,
    participant: Participant,
    store: Store,
    /// The live peers with links.
    peers: BTreeSet<NodeRun>,
    /// The open questions of each [`Kind`].
    questions: [NodeQuestions<Outcome>; 3],
    /// The answers that wait for the disk. Each node has at most one question of each kind open.
    answers: VecDeque<Pending>,
    /// The callers that wait for this node's departure, or else for its next step.
    waiting: Vec<oneshot::Sender<()>>,
    has_warned: bool,
}

struct Pending {
    kind: Kind,
    answer: QuorumAnswer,
    /// None for a question of this node itself.
    answering: Option<Answering>,
    /// The number of the write that it waits for, once that is known.
    write: Option<u64>,
}

impl State {
    /// Does everything that is due, and returns the next deadline.
    fn step(&mut self, has_searched: impl Fn(bool) -> bool) -> Option<Instant> {
        let now = Instant::now();
        let awaits_link = self.follow_peers();
        let (work, wanted_until) = *self.task.quorum.wanted.lock();
        self.participant.want(work, wanted_until);
        let lacks_majority = !self.task.quorum.voters.borrow().has_majority;
        self.participant.has_searched = lacks_majority
            && !awaits_link
            && has_searched(self.participant.has_peer_without_quorum());
        let mut is_settled = false;
        while !is_settled {
            for (run, question) in self.participant.step(now) {
                self.ask(run, question);
            }
            self.store.write(self.participant.memory(), now);
            is_settled = !self.send_answers(now);
        }
        self.publish(now < wanted_until);
        if !self.participant.is_leaving || self.participant.may_leave() && self.store.is_current() {
            self.waiting.clear();
        }
        // Neither a new link nor the end of the search wakes this task.
        let look_again = (awaits_link || !self.task.quorum.voters.borrow().has_majority)
            .then_some(now + LOOK_AGAIN);
        let patience = self.store.overdue_at().filter(|at| *at > now);
        let deadlines = [self.participant.next_deadline(now), look_again, patience];
        deadlines.into_iter().flatten().min()
    }

    /// Returns whether a live peer has no link.
    fn follow_peers(&mut self) -> bool {
        let mut peers = live_peers(&self.task.membership.view());
        let live_count = peers.len();
        peers.retain(|run| self.task.transport.is_linked(run));
        if peers != self.peers {
            for questions in &mut self.questions {
                questions.retain(|run| peers.contains(run));
            }
            let runs = peers.iter().map(|run| (run.node.clone(), run.incarnation));
            let change = self.task.membership.last_change();
            self.participant
                .set_peers(runs.collect(), change, Instant::now());
            self.peers = peers;
        }
        self.peers.len() < live_count
    }

    fn accept(&mut self, input: Input) {
        match input {
            Input::Question(asker, question, answering) => {
                self.answer(&asker, *question, Some(answering));
            }
            Input::GiveUpMissing(done) => {
                self.participant.give_up_missing(Instant::now());
                self.waiting.push(done);
            }
            Input::Leave(legacy, done) => {
                self.participant.leave(legacy, Instant::now());
                self.waiting.push(done);
            }
        }
    }

    fn ask(&mut self, (node, incarnation): Run, question: QuorumQuestion) {
        let Some(run) = self.peers.iter().find(|run| run.node == node) else {
            return self.answer(&(node, incarnation), question, None);
        };
        let transport = self.task.transport.clone();
        self.questions[question.kind() as usize].add(run.clone(), async move {
            let Ok(answer) = transport.ask(&node, incarnation, question.encode()).await else {
                return Outcome::Lost;
            };
            match QuorumAnswer::decode(&answer) {
                Some(answer) => Outcome::Answered(Box::new(answer)),
                None if NotUnderstood::decode(&answer).is_some() => Outcome::NotUnderstood,
                None => Outcome::Lost,
            }
        });
    }

    fn receive(&mut self, run: NodeRun, kind: Kind, outcome: Outcome) {
        let peer = (run.node, run.incarnation);
        self.participant
            .receive(&peer, kind, outcome, Instant::now());
    }

    fn answer(&mut self, asker: &Run, question: QuorumQuestion, answering: Option<Answering>) {
        let kind = question.kind();
        let last_change = self.task.membership.view().last_change(&asker.0, asker.1);
        let answer = self
            .participant
            .answer(asker, question, last_change, Instant::now());
        self.answers.push_back(Pending {
            kind,
            answer,
            answering,
            write: None,
        });
    }

    /// Sends the answers that need not wait for the disk any longer. Returns whether one was for this node.
    fn send_answers(&mut self, now: Instant) -> bool {
        let is_overdue = self.store.overdue_at().is_some_and(|at| at <= now);
        let mut has_answered_itself = false;
        self.answers
            .retain(|pending| pending.answering.as_ref().is_none_or(Answering::is_wanted));
        for mut pending in std::mem::take(&mut self.answers) {
            let is_stored = *pending.write.get_or_insert(self.store.wanted) <= self.store.written;
            if let Reply::Renewed {
                is_stored: flag, ..
            } = &mut pending.answer.reply
            {
                *flag = is_stored;
            }
            // A sick disk must not end the leases, so only a change of the roll waits for it without limit.
            let outcome = match pending.kind {
                _ if is_stored => Outcome::Answered(Box::new(pending.answer)),
                Kind::Greet => Outcome::Answered(Box::new(pending.answer)),
                Kind::Renew if is_overdue => Outcome::Answered(Box::new(pending.answer)),
                Kind::Change if self.store.has_failed => Outcome::Lost,
                Kind::Renew | Kind::Change => {
                    self.answers.push_back(pending);
                    continue;
                }
            };
            match (pending.answering, outcome) {
                (Some(answering), Outcome::Answered(answer)) => answering.answer(answer.encode()),
                (Some(_), _) => {}
                (None, outcome) => {
                    self.participant
                        .receive(&self.task.run, pending.kind, outcome, now);
                    has_answered_itself = true;
                }
            }
        }
        has_answered_itself
    }

    fn publish(&mut self, is_wanted: bool) {
        let quorum = &self.task.quorum;
        let lease = self.participant.lease();
        if **quorum.lease.borrow() != *lease {
            quorum.lease.send_replace(Arc::new(lease.clone()));
        }
        let voters = self.participant.voters();
        let names = |voters: &Voters| voters.voters.iter().map(|voter| &voter.node).join(",");
        let former = quorum.voters.send_replace(voters.clone());
        if former != voters && names(&former) != names(&voters) {
            info!(voters = %names(&voters), "the voters have changed");
        }
        let is_waiting = is_wanted && self.participant.has_waited(Instant::now());
        match voters.problem() {
            Some(problem) if is_waiting && !std::mem::replace(&mut self.has_warned, true) => {
                warn!("{problem}");
            }
            None if std::mem::take(&mut self.has_warned) => info!("this node has a majority again"),
            _ => {}
        }
    }
}

const LOOK_AGAIN: Duration = Duration::from_millis(50);
