//! The task that shows the arbiter the tickets of peers, and carries its questions and answers. It does
//! nothing until claims are used.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use tidings_identity::{NodeId, NodeRun};
use tidings_membership::{Event, Joins, View, Watch, WatchFilter};
use tidings_transport::Transport;
use tokio::task::{consume_budget, yield_now};
use tokio::time::{Instant, sleep, sleep_until};

use super::service::{Claims, Phase, Question};
use super::ticket::{LINE_PREFIX, Name, Ticket};
use super::wire::{ClaimQuery, ClaimReply, WRITES_BYTES_MAX};
use crate::core::questions::Body;
use crate::core::questions::node_questions::NodeQuestions;
use crate::features::everywhere::barriers::live_peers;
use crate::features::kept::KeptMessages;

/// Ends all claims when it is dropped with its node.
pub(crate) struct ClaimTask {
    claims: Arc<Claims>,
    kept: Arc<KeptMessages>,
    node: NodeId,
    transport: Option<Transport>,
    questions: NodeQuestions<Option<ClaimReply>>,
    /// The last kept message of each live peer that this node has waited for.
    last_writes: BTreeMap<NodeRun, u64>,
}

impl ClaimTask {
    pub(crate) fn new(
        claims: Arc<Claims>,
        kept: Arc<KeptMessages>,
        node: NodeId,
        transport: Option<Transport>,
    ) -> Self {
        Self {
            claims,
            kept,
            node,
            transport,
            questions: NodeQuestions::default(),
            last_writes: BTreeMap::new(),
        }
    }

    /// Grants no claim before `joined` resolves, because a holder may be on a peer that is not known yet.
    pub(crate) async fn run(mut self, joined: impl Future<Output = ()>) {
        self.claims.is_used.wait().await;
        let mut watch = self.start_watching().await;
        let mut joined = pin!(joined);
        let mut has_joined = joined.as_mut().now_or_never().is_some();
        let mut leases = self.claims.quorum.leases();
        leases.mark_changed();
        loop {
            if leases.has_changed().is_ok_and(|has_changed| has_changed) {
                let lease = Arc::clone(&leases.borrow_and_update());
                self.claims.step(|state| state.arbiter.set_lease(lease));
            }
            let events = watch.try_next();
            self.follow(events).await;
            self.answer(&watch.view());
            if has_joined {
                self.claims.step(|state| state.arbiter.review_due(PORTION));
            }
            self.claims
                .step(|state| state.arbiter.explain_due(has_joined));
            self.do_chores();
            let deadline = self.ask(has_joined);
            let now = Instant::now();
            let is_busy = deadline.is_some_and(|at| at <= now);
            tokio::select! {
                biased;
                () = &mut joined, if !has_joined => has_joined = true,
                Some((run, reply)) = self.questions.next() => self.receive(run, reply),
                () = yield_now(), if is_busy => {}
                () = self.claims.changed.notified(), if !is_busy => {}
                Ok(()) = leases.changed(), if !is_busy => leases.mark_changed(),
                true = watch.changed(), if !is_busy => {}
                () = sleep_until(deadline.unwrap_or(now)), if !is_busy && deadline.is_some() => {}
            }
            consume_budget().await;
        }
    }

    async fn start_watching(&mut self) -> Watch {
        let tickets = WatchFilter::Prefix(LINE_PREFIX);
        let (view, watch) = self.claims.membership.watch_only(tickets.clone());
        let peers = live_peers(&view)
            .into_iter()
            .map(|run| Event::NodeUp { run });
        self.follow(peers.collect()).await;
        self.follow_nodes();
        for events in Joins::new(&view, tickets) {
            self.follow(events).await;
            yield_now().await;
        }
        watch
    }

    async fn follow(&mut self, events: Vec<Event>) {
        let is_about_node =
            |event: &Event| matches!(event, Event::NodeUp { .. } | Event::NodeDown { .. });
        if events.iter().any(is_about_node) {
            self.follow_nodes();
        }
        // The members of a node leave before it goes down, and that must not count as releases.
        for event in &events {
            if let Event::NodeDown { run, left } = event {
                self.questions.retain(|asked| asked != run);
                self.last_writes.remove(run);
                self.claims.step(|state| {
                    let run = (run.node.clone(), run.incarnation);
                    state.arbiter.peer_down(&run, *left);
                });
            }
        }
        for (index, event) in events.into_iter().enumerate() {
            self.apply(event);
            if index % PORTION == PORTION - 1 {
                yield_now().await;
            }
        }
    }

    fn follow_nodes(&self) {
        let nodes = self.claims.membership.view().nodes();
        let staying = nodes.iter().filter(|node| !node.left);
        let names = staying.clone().map(|node| &node.run.node).collect();
        self.claims.step(|state| {
            state.arbiter.misses_node = staying.clone().any(|node| !node.live);
            state.arbiter.numbers.choose_slot(&self.node, &names);
        });
    }

    fn apply(&self, event: Event) {
        match event {
            Event::NodeUp { run } => self.claims.step(|state| state.arbiter.peer_up(run)),
            Event::Left {
                scope,
                pattern,
                node,
                member,
                ..
            } if node != self.node => {
                if let Some(name) = Name::of_line(scope, &pattern) {
                    self.claims
                        .step(|state| state.arbiter.remove_ticket(name, &node, member));
                }
            }
            event => {
                if let Some((scope, pattern, member)) = event.into_member()
                    && member.node != self.node
                    && let Some(name) = Name::of_line(scope, &pattern)
                    && let Some(ticket) = Ticket::read(member)
                {
                    if name.is_for_nodes() {
                        let _ = self.claims.is_used_for_streams.set(());
                    }
                    self.claims
                        .step(|state| state.arbiter.add_ticket(name, ticket));
                }
            }
        }
    }

    /// Answers the peers whose changes the arbiter has seen, which are those in `view`.
    fn answer(&self, view: &View) {
        let is_ready = |question: &mut Question| {
            view.last_change(&question.asker.0, question.asker.1) >= Some(question.query.change)
        };
        self.claims.step(|state| {
            for question in state.questions.extract_if(.., is_ready) {
                let mut reply = state
                    .arbiter
                    .answer(&question.asker, &question.query.tickets);
                if !reply.verdicts.is_empty() {
                    reply.writes = self
                        .kept
                        .writes_after(question.query.last_write, WRITES_BYTES_MAX);
                }
                question.answering.answer(reply.encode());
            }
            state.questions.retain(|question| {
                question.answering.is_wanted() && Instant::now() < question.until
            });
        });
    }

    fn receive(&mut self, run: NodeRun, reply: Option<ClaimReply>) {
        let newest = reply.as_ref().and_then(|reply| reply.writes.first());
        self.last_writes
            .extend(newest.map(|write| (run.clone(), write.number)));
        self.claims
            .step(|state| state.arbiter.receive(&run.node, reply));
    }

    fn do_chores(&self) {
        let chores: Vec<_> = self.claims.step(|state| {
            state
                .chores
                .drain(..PORTION.min(state.chores.len()))
                .collect()
        });
        self.claims.perform(chores);
    }

    /// Sends the questions that are due, and returns the next deadline.
    fn ask(&mut self, has_joined: bool) -> Option<Instant> {
        let now = Instant::now();
        let (questions, deadline) = self.claims.step(|state| {
            let questions = state.arbiter.polls.questions(now);
            let has_chores = !state.chores.is_empty() || !state.arbiter.effects.is_empty();
            let deadlines = [
                has_chores.then_some(now),
                state.arbiter.next_deadline(has_joined),
                state.questions.first().map(|question| question.until),
            ];
            (questions, deadlines.into_iter().flatten().min())
        });
        let change = self.claims.membership.last_change();
        for (run, tickets) in questions {
            let last_write = self.last_writes.get(&run).copied().unwrap_or(0);
            let query = ClaimQuery {
                change,
                tickets,
                last_write,
            };
            self.questions.add(
                run.clone(),
                ask(self.transport.clone(), Arc::clone(&self.kept), run, query),
            );
        }
        deadline
    }
}

impl Drop for ClaimTask {
    fn drop(&mut self) {
        self.claims.close(Phase::Ended);
    }
}

/// Returns the reply once this node has the kept messages that it names. So a new holder reads the state
/// that the last holder has written.
async fn ask(
    transport: Option<Transport>,
    kept: Arc<KeptMessages>,
    run: NodeRun,
    query: ClaimQuery,
) -> Option<ClaimReply> {
    let reply = transport?
        .ask(&run.node, run.incarnation, query.encode())
        .await;
    let reply = ClaimReply::decode(&reply.ok()?)?;
    let until = Instant::now() + WRITES_WAIT;
    while !reply.writes.iter().all(|write| kept.has(write)) && Instant::now() < until {
        sleep(WRITES_CHECK).await;
    }
    (reply.verdicts.is_empty() == query.tickets.is_empty()).then_some(reply)
}

/// A kept message may have been lost or refused, and a longer wait would make the poll void.
const WRITES_WAIT: Duration = Duration::from_secs(1);
const WRITES_CHECK: Duration = Duration::from_millis(1);
/// So many events, reviews or chores take about a millisecond.
const PORTION: usize = 256;
