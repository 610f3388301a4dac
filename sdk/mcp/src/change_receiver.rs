use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tidings::changes::{ChangeNumber, Position, Recall, Recalled};
use tidings::view::{Event, Incarnation, Watch};
use tidings::{Delivery, Inbox, Message, Node, NodeId, Session};
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use crate::hub::Hub;
use crate::{Change, ServerName};

/// The state that a notifier, its listeners and its [`ChangeReceiver`] share.
#[derive(Debug)]
pub(crate) struct NotifierState {
    pub(crate) hub: Mutex<Hub>,
    /// Cancelled when the notifier is closed.
    pub(crate) closed: CancellationToken,
}

/// Receives changes from all nodes, and asks for those that may have been lost.
///
/// Several events hint at a loss: a gap, a full mailbox, a node that has come up, a number that is
/// not the next one. The reaction is always the same. This type asks all nodes for the changes
/// since the last number that is known for certain, and passes just those to the listeners.
pub(crate) struct ChangeReceiver {
    server: ServerName,
    node: NodeId,
    session: Arc<Session>,
    inbox: Inbox,
    watch: Watch,
    state: Arc<NotifierState>,
    position: Position,
    /// The answers to the current query, if there is one.
    recall: Option<Recall>,
    /// When to ask all nodes.
    query_at: Option<Instant>,
    /// The earliest time of the next query.
    earliest_query_at: Instant,
    /// When to ask for messages that later ones have overtaken.
    overtaken_until: Option<Instant>,
    /// How long to wait for an unreachable node.
    absence_max: Duration,
    /// Nodes with a gap of unknown size that have not answered completely since.
    nodes_with_gaps: BTreeSet<NodeId>,
    /// The unreachable incarnations, each with the time until which it may return with its changes. That is
    /// none once it is not waited for.
    absent: BTreeMap<(NodeId, Incarnation), Option<Instant>>,
    /// Nodes that left properly and are not asked any more.
    left: BTreeSet<NodeId>,
    /// The earliest time of the next warning about a malformed message.
    next_warning_at: Option<Instant>,
}

impl ChangeReceiver {
    pub(crate) fn new(
        node: &Node,
        server: &ServerName,
        session: Arc<Session>,
        inbox: Inbox,
        watch: Watch,
        state: &Arc<NotifierState>,
        absence_max: Duration,
    ) -> Self {
        Self {
            server: server.clone(),
            node: node.name().clone(),
            session,
            inbox,
            watch,
            state: Arc::clone(state),
            position: Position::default(),
            recall: None,
            query_at: None,
            earliest_query_at: Instant::now(),
            overtaken_until: None,
            absence_max,
            nodes_with_gaps: BTreeSet::new(),
            absent: BTreeMap::new(),
            left: BTreeSet::new(),
            next_warning_at: None,
        }
    }

    /// Determines the position from which on every change is received. There are no listeners yet,
    /// so none is notified.
    pub(crate) async fn find_position(&mut self, limit: Duration) {
        let topic = Change::prefix(&self.server);
        let mut recall = self.session.recall(&topic, None, limit);
        while let Some(answer) = recall.next().await {
            match answer {
                Recalled::Changes {
                    node,
                    incarnation,
                    number,
                    ..
                } => self.position.advance(&node, incarnation, number),
                Recalled::Missing { node, incarnation } => self.stop_waiting_for(node, incarnation),
                _ => {}
            }
        }
    }

    pub(crate) async fn run(mut self) {
        let closed = self.state.closed.clone();
        closed.run_until_cancelled(self.receive()).await;
        // When the node leaves, the listeners end, too.
        closed.cancel();
    }

    async fn receive(&mut self) {
        loop {
            let due = self.state.hub.lock().next_due();
            let query_due = [self.query_at, self.overtaken_until];
            let query_due = query_due.into_iter().flatten().min();
            tokio::select! {
                delivery = self.inbox.recv() => {
                    let more = delivery.is_ok_and(|delivery| self.handle_deliveries(delivery));
                    if !more {
                        return;
                    }
                }
                events = self.watch.next() => match events {
                    Some(events) => self.handle_events(&events),
                    None => return,
                },
                answer = or_never(self.recall.as_mut().map(Recall::next)) => self.handle_answer(answer),
                () = or_never(due.map(sleep_until)) => {}
                () = or_never(query_due.map(sleep_until)) => self.start_query(),
            }
            self.state.hub.lock().notify_due(Instant::now());
        }
    }

    /// Handles a delivery and those that wait behind it, up to a bound. Returns false if
    /// the inbox is closed.
    fn handle_deliveries(&mut self, first: Delivery) -> bool {
        self.handle_delivery(first);
        for _ in 1..BATCH_MAX {
            match self.inbox.try_recv() {
                Ok(Some(next)) => self.handle_delivery(next),
                Ok(None) => break,
                Err(_) => return false,
            }
        }
        self.overtaken_until = match self.position.is_missing_any() {
            true => self
                .overtaken_until
                .or_else(|| Some(self.earliest_query_at.max(Instant::now() + OVERTAKEN_MAX))),
            false => None,
        };
        true
    }

    fn handle_delivery(&mut self, delivery: Delivery) {
        match delivery {
            Delivery::Message { message, .. } => {
                if let Some(number) = ChangeNumber::of(&message) {
                    self.position.receive(&number);
                }
                self.handle_message(&message);
            }
            Delivery::Missed(_) => self.schedule_query(),
        }
    }

    fn handle_message(&mut self, message: &Message) {
        match Change::of(message, &self.server) {
            Ok(Some(change)) => self.state.hub.lock().record_change(&change, Instant::now()),
            // The replicas of the server may use further topics for other purposes.
            Ok(None) => {}
            Err(error) => {
                self.state.hub.lock().counters.malformed += 1;
                let now = Instant::now();
                if self.next_warning_at.is_none_or(|at| now >= at) {
                    self.next_warning_at = Some(now + WARNINGS_PAUSE);
                    let topic = message.topic.as_str();
                    let error: &dyn std::error::Error = &error;
                    tracing::warn!(
                        topic,
                        error,
                        "received a malformed message about a change at an MCP server"
                    );
                }
            }
        }
    }

    fn handle_events(&mut self, events: &[Event]) {
        for event in events {
            match event {
                // Changes that were published there before did not reach this node.
                Event::NodeUp { run } => {
                    if self.left.remove(&run.node) {
                        // Since it left, the node may have run without reaching this one.
                        self.report_loss();
                    }
                    self.schedule_query();
                }
                // Its gap comes only when the hold is over, but its absence counts from now on.
                Event::NodeDown { left: false, .. } => self.schedule_query(),
                Event::Gap { from, to, frames } if *to == self.node => {
                    if frames.is_none() {
                        match self.left.contains(from) {
                            // The node has left, so it cannot be asked for the lost changes.
                            true => self.report_loss(),
                            false => drop(self.nodes_with_gaps.insert(from.clone())),
                        }
                    }
                    self.schedule_query();
                }
                _ => {}
            }
        }
    }

    /// Schedules a query, because a change may be missing.
    fn schedule_query(&mut self) {
        self.schedule_query_by(self.earliest_query_at.max(Instant::now()));
    }

    fn schedule_query_by(&mut self, at: Instant) {
        self.query_at = Some(self.query_at.map_or(at, |earlier| earlier.min(at)));
    }

    /// Asks all nodes for missing changes. This replaces a query that is still running.
    fn start_query(&mut self) {
        self.state.hub.lock().counters.recalls += 1;
        self.earliest_query_at = Instant::now() + QUERIES_PAUSE;
        (self.query_at, self.overtaken_until) = (None, None);
        let (topic, since) = (Change::prefix(&self.server), Some(&self.position));
        self.recall = Some(self.session.recall(&topic, since, ANSWER_MAX));
    }

    fn handle_answer(&mut self, answer: Option<Recalled>) {
        let now = Instant::now();
        match answer {
            Some(Recalled::Changes {
                node,
                incarnation,
                number,
                messages,
                is_complete,
                has_more,
            }) => {
                for message in &messages {
                    self.handle_message(message);
                }
                if !is_complete {
                    self.report_loss();
                }
                self.position.advance(&node, incarnation, number);
                self.absent.remove(&(node.clone(), incarnation));
                // Only a complete answer covers the gap.
                if !has_more {
                    self.nodes_with_gaps.remove(&node);
                }
            }
            Some(Recalled::Left { node, incarnation }) => {
                self.position.forget(&node, incarnation);
                self.absent.remove(&(node.clone(), incarnation));
                if self.nodes_with_gaps.remove(&node) {
                    self.report_loss();
                }
                self.left.insert(node);
            }
            Some(Recalled::Gone { node, incarnation }) => {
                self.position.forget(&node, incarnation);
                self.absent.remove(&(node, incarnation));
                self.report_loss();
            }
            Some(Recalled::Missing { node, incarnation }) => {
                if !self.position.has(&node, incarnation) {
                    return self.stop_waiting_for(node, incarnation);
                }
                let until = self.absent.entry((node.clone(), incarnation));
                match *until.or_insert(Some(now + self.absence_max)) {
                    Some(until) if now < until => self.schedule_query_by(until),
                    Some(_) => {
                        self.stop_waiting_for(node, incarnation);
                        self.report_loss();
                    }
                    None => {}
                }
            }
            Some(Recalled::Silent { .. }) => self.schedule_query_by(self.earliest_query_at),
            Some(_) => {}
            None => self.recall = None,
        }
    }

    /// Stops waiting for an unreachable incarnation.
    ///
    /// The position keeps it with the number 0. So a later query asks it for all its changes if it
    /// returns, and reports it as gone if the node has restarted.
    fn stop_waiting_for(&mut self, node: NodeId, incarnation: Incarnation) {
        self.position.advance(&node, incarnation, 0);
        self.absent.insert((node, incarnation), None);
    }

    /// Notifies all listeners of everything that they listen for.
    fn report_loss(&self) {
        self.state.hub.lock().record_loss(Instant::now());
    }
}

/// Waits for a future, or forever if there is none.
async fn or_never<T>(future: Option<impl Future<Output = T>>) -> T {
    match future {
        Some(future) => future.await,
        None => std::future::pending().await,
    }
}

/// The number of messages to handle before other events.
const BATCH_MAX: usize = 256;
/// The shortest time between two queries.
const QUERIES_PAUSE: Duration = Duration::from_secs(1);
/// How long a node may take to answer before it is asked again.
const ANSWER_MAX: Duration = Duration::from_secs(10);
/// How long an overtaken message may still be under way.
const OVERTAKEN_MAX: Duration = Duration::from_millis(200);
/// The shortest time between two warnings about malformed messages.
const WARNINGS_PAUSE: Duration = Duration::from_secs(10);
