//! Carries [messages](JobMessage) among the sessions, the local workers, the scheduler, and the
//! channels to peers. Each of them calls it directly, under one short lock.

mod end;

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;

use parking_lot::Mutex;
use tidings_bounds::accounts::Accounts;
use tidings_identity::{Incarnation, NodeId};
use tidings_membership::{Credentials, NodeSummary};
use tidings_transport::{Peer, Violation};
use tokio::sync::{Notify, OwnedSemaphorePermit, SetOnce, mpsc, oneshot};
use tokio::time::Instant;
use tracing::warn;

use self::end::End;
use super::channel::UNSENT_BYTES_MAX;

use super::id::JobId;
use super::info::JobState;
use super::local_workers::LocalWorkers;
use super::protocol::{Answer, JobMessage, Order, Query, Replication};
use super::record::LineId;
use super::scheduler::{Input, Output};
use super::seal::Sealer;
use super::stats::{JobStats, Stall};
use crate::core::broker::Broker;
use crate::core::registry::SessionId;
use crate::features::quorum::lessees::Work;
use crate::features::quorum::service::Quorum;

/// The entry to the jobs of a node.
#[derive(Debug)]
pub(crate) struct Router {
    pub(super) node: NodeId,
    state: Mutex<State>,
    /// Frames about jobs count as messages, because the transport counts them among its losses.
    broker: Arc<Broker>,
    pub(super) sealer: Sealer,
    pub(super) stats: Mutex<JobStats>,
    pub(super) stall: Mutex<Stall>,
    pub(super) accounts: Arc<Accounts>,
    /// Set when this node or a peer first uses jobs.
    pub(super) is_used: SetOnce<()>,
    /// Set once the channels to the peers that were known at the start exist.
    pub(super) is_ready: SetOnce<()>,
    /// Whether a live peer has no link yet.
    pub(super) awaits_links: AtomicBool,
    /// Whether the node has found its first peer, or has given up.
    pub(super) has_searched: AtomicBool,
    /// Whether the node has seeds, and knows no peer.
    pub(super) is_stranded: AtomicBool,
    /// The known nodes that were built without jobs.
    pub(super) without_jobs: Mutex<Arc<BTreeSet<NodeId>>>,
    pub(super) quorum: Arc<Quorum>,
    /// Whether a known node is not live, and has not left.
    pub(super) misses_node: AtomicBool,
    /// Asks the task that follows the peers to look at them now.
    pub(super) peers_changed: Notify,
    /// Asks the scheduler for a step, for example because a channel has room again.
    pub(super) step_wanted: Notify,
}

/// An input of the scheduler, with its room in the queue.
pub(super) type Queued = (Input, Option<OwnedSemaphorePermit>);

#[derive(Debug)]
struct State {
    ends: BTreeMap<NodeId, End>,
    workers: LocalWorkers,
    inputs: mpsc::UnboundedSender<Queued>,
    last_number: u64,
    /// The channels that have something to send.
    unsent: BTreeSet<NodeId>,
}

impl Router {
    pub(crate) fn new(
        broker: Arc<Broker>,
        quorum: Arc<Quorum>,
        accounts: Arc<Accounts>,
    ) -> (Arc<Self>, Inputs) {
        let node = broker.node.clone();
        #[expect(
            clippy::disallowed_methods,
            reason = "submissions are charged, each channel has its room, and announcements of workers are paced"
        )]
        let (inputs, receiver) = mpsc::unbounded_channel();
        let mut state = State {
            ends: BTreeMap::from([(node.clone(), End::default())]),
            workers: LocalWorkers::default(),
            inputs,
            last_number: 0,
            unsent: BTreeSet::new(),
        };
        state.start(&node);
        let router = Self {
            node,
            state: Mutex::new(state),
            broker,
            sealer: Sealer::default(),
            stats: Mutex::default(),
            stall: Mutex::default(),
            accounts,
            is_used: SetOnce::new(),
            is_ready: SetOnce::new(),
            awaits_links: AtomicBool::new(false),
            has_searched: AtomicBool::new(false),
            is_stranded: AtomicBool::new(false),
            without_jobs: Mutex::default(),
            quorum,
            misses_node: AtomicBool::new(false),
            peers_changed: Notify::new(),
            step_wanted: Notify::new(),
        };
        (Arc::new(router), Inputs(receiver))
    }

    pub(crate) fn renew(&self, credentials: Credentials) {
        self.sealer.renew(credentials);
    }

    pub(crate) fn stats(&self) -> JobStats {
        let stall = *self.stall.lock();
        JobStats {
            workers: self.state.lock().workers.count(),
            ..self.stats.lock().clone().with_stall(stall)
        }
    }

    #[cold]
    pub(crate) fn receive(
        &self,
        from: &Peer,
        incarnation: Incarnation,
        frame: &[u8],
    ) -> Result<(), Violation> {
        self.begin_use();
        self.broker.counters.traffic().received.add(1);
        let node = from.name();
        self.change(|state| {
            let end = state.ends.entry(node.clone()).or_default();
            let is_connected =
                end.start.is_some() && end.peer.as_ref().is_some_and(|peer| peer.1 == incarnation);
            // Even without a channel, the frame shows which epoch a new one has to exceed.
            let received = end.channel.receive(frame);
            if !is_connected {
                self.peers_changed.notify_one();
                state.stop(node, false);
                return received.map(drop).map_err(Violation::new);
            }
            state.unsent.insert(node.clone());
            let received = received.map_err(|malformed| {
                state.restart(node);
                Violation::new(malformed)
            })?;
            if received.has_restarted {
                state.start(node);
            }
            let mut messages = received.messages;
            for message in &mut messages {
                if let JobMessage::Order(Order::Offer(offer) | Order::OfferAlone(offer)) = message {
                    self.sealer
                        .verify(node, offer.id, &mut offer.spec, &offer.task);
                }
            }
            state.deliver(node, messages, received.bytes);
            Ok(())
        })
    }

    pub(super) fn begin_use(&self) {
        if !self.is_used.initialized() {
            let _ = self.is_used.set(());
        }
    }

    /// Calls the local workers, and sends their reports.
    pub(super) fn workers<T>(&self, call: impl FnOnce(&mut LocalWorkers, Instant) -> T) -> T {
        self.change(|state| call(&mut state.workers, Instant::now()))
    }

    pub(super) fn tick_workers(&self) {
        self.change(|state| {
            let now = Instant::now();
            if state
                .workers
                .require_majority(self.quorum.lease().confirmed_at(now), now)
            {
                self.quorum.want(Work::SERIAL_JOBS, now);
            }
            state.workers.tick(now);
            // While the scheduler is far behind, further announcements would only pile up.
            if !state.ends[&self.node].is_behind() {
                state.workers.announce_waiting();
            }
        });
    }

    pub(super) fn tell_scheduler(&self, input: Input) {
        self.begin_use();
        // Fails only when the node has stopped, which the dropped input tells its sender.
        let _ = self.state.lock().inputs.send((input, None));
    }

    /// Sends a query. The receiver closes without an answer if the channel ends.
    pub(super) fn ask(&self, node: &NodeId, query: Query) -> oneshot::Receiver<Answer> {
        let (sender, receiver) = oneshot::channel();
        self.change(|state| {
            let end = state.ends.get_mut(node);
            if let Some(end) = end.filter(|end| end.takes_queries()) {
                state.last_number += 1;
                end.queries.insert(state.last_number, sender);
                state.send(node, vec![JobMessage::Query(state.last_number, query)]);
            }
        });
        receiver
    }

    /// Returns the nodes that have a channel, including this one.
    pub(super) fn connected(&self) -> Vec<NodeId> {
        let state = self.state.lock();
        let connected = state.ends.iter().filter(|(_, end)| end.start.is_some());
        connected.map(|(node, _)| node.clone()).collect()
    }

    /// Returns the number of channels to peers, or none while the node searches for its first peer.
    pub(super) fn count_peers(&self) -> Option<usize> {
        let count = || {
            self.state
                .lock()
                .ends
                .values()
                .filter(|end| end.start.is_some() && end.peer.is_some())
                .count()
        };
        self.has_searched.load(SeqCst).then(count)
    }

    /// Returns the serial attempts on this node that their owners may have lost sight of.
    pub(super) fn stray_attempts(&self) -> BTreeSet<(LineId, JobId)> {
        self.state.lock().workers.strays()
    }

    /// Returns the nodes whose channels wait for room in their lanes.
    pub(super) fn congested(&self) -> BTreeSet<NodeId> {
        self.state.lock().unsent.clone()
    }

    /// Passes on the output of the scheduler. It drops a message if its channel has restarted since the
    /// start that the scheduler knows.
    pub(super) fn send(
        &self,
        Output { messages, receipts }: Output,
        starts: &BTreeMap<NodeId, u64>,
    ) {
        self.change(|state| {
            for (node, messages) in messages {
                let start = state.ends.get(&node).and_then(|end| end.start);
                if start == starts.get(&node).copied() {
                    state.send(&node, messages);
                }
            }
        });
        for (reply, receipt) in receipts {
            // The submitter may have stopped waiting.
            let _ = reply.sender.send(receipt);
        }
    }

    /// Makes the channels those to exactly these peers, and sends what has waited for room.
    pub(super) fn follow_peers(
        &self,
        reachable: BTreeMap<NodeId, (Arc<Peer>, Incarnation)>,
        known: &[NodeSummary],
    ) {
        let known: BTreeMap<_, _> = known
            .iter()
            .map(|node| (&node.run.node, node.left))
            .collect();
        self.change(|state| {
            let is_lost = |node: &&NodeId| **node != self.node && !reachable.contains_key(*node);
            let lost: Vec<_> = state.ends.keys().filter(is_lost).cloned().collect();
            for node in lost {
                state.stop(&node, known.get(&node) == Some(&true));
                // An epoch must not be used again while the peer may still be in it.
                if !known.contains_key(&node) {
                    state.ends.remove(&node);
                }
            }
            for (node, (peer, incarnation)) in reachable {
                let end = state.ends.entry(node.clone()).or_default();
                let former = end.peer.replace((peer, incarnation));
                if end.start.is_none() || former.is_none_or(|former| former.1 != incarnation) {
                    state.restart(&node);
                }
            }
        });
    }

    /// Lets a peer find out whether frames of its channel were among those that were lost.
    pub(super) fn probe(&self, node: &NodeId) {
        self.change(|state| {
            if let Some(end) = state.ends.get_mut(node).filter(|end| end.start.is_some()) {
                end.channel.probe();
                state.unsent.insert(node.clone());
            }
        });
    }

    /// Restarts all channels, for a scheduler that has lost its state.
    pub(super) fn restart_channels(&self) {
        let connected = self.connected();
        self.change(|state| connected.iter().for_each(|node| state.restart(node)));
    }

    /// Returns the exclusive work that outlasts this node. Agents go on with their jobs, and without a peer, nobody
    /// holds their serial keys until this store is open again.
    pub(crate) fn legacy(&self) -> Work {
        let has_running = self.stats.lock().owned.of(JobState::Running) > 0;
        match has_running && self.connected().len() == 1 {
            true => Work::SERIAL_JOBS,
            false => Work::NONE,
        }
    }

    pub(super) fn has_unsettled_outcomes(&self) -> bool {
        let connected = self.connected();
        self.state.lock().workers.outcomes.are_awaited(&connected)
    }

    /// Makes a change, and then sends everything that it has caused.
    fn change<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.state.lock();
        let congested = state.unsent.len();
        let result = change(&mut state);
        state.send_reports();
        state.announce_strays();
        for session in std::mem::take(&mut state.workers.left_behind) {
            self.broker.mailboxes.cut_off(SessionId::new(session));
        }
        let State { unsent, ends, .. } = &mut *state;
        unsent.retain(|node| {
            ends.get_mut(node)
                .is_some_and(|end| !end.flush(&self.broker))
        });
        match unsent.len().cmp(&congested) {
            Ordering::Less => self.step_wanted.notify_one(),
            Ordering::Greater => self.peers_changed.notify_one(),
            Ordering::Equal => {}
        }
        result
    }
}

/// The scheduler's end of its queue.
#[derive(Debug)]
pub(crate) struct Inputs(pub(super) mpsc::UnboundedReceiver<Queued>);

impl State {
    fn restart(&mut self, node: &NodeId) {
        if let Some(end) = self.ends.get_mut(node) {
            end.channel.restart();
            self.start(node);
        }
    }

    /// Tells the scheduler and the workers that a channel has begun a new epoch.
    fn start(&mut self, node: &NodeId) {
        let Some(end) = self.ends.get_mut(node) else {
            return;
        };
        self.last_number += 1;
        end.start = Some(self.last_number);
        end.queries.clear();
        end.announced_strays = None;
        self.unsent.insert(node.clone());
        let input = Input::Connected {
            node: node.clone(),
            incarnation: end.peer.as_ref().map(|peer| peer.1).unwrap_or_default(),
            start: self.last_number,
        };
        let _ = self.inputs.send((input, None));
        self.workers.connect(node);
    }

    fn stop(&mut self, node: &NodeId, has_left: bool) {
        if let Some(end) = self.ends.get_mut(node).filter(|end| end.start.is_some()) {
            end.start = None;
            end.channel.drop_unsent();
            end.announced_strays = None;
            end.queries.clear();
            let input = Input::Disconnected {
                node: node.clone(),
                has_left,
            };
            let _ = self.inputs.send((input, None));
            self.workers.disconnect(node);
        }
    }

    fn send_reports(&mut self) {
        for (node, answer) in std::mem::take(&mut self.workers.outputs.answers) {
            self.send(&node, vec![answer]);
        }
        while !self.workers.reports.is_empty() {
            let mut by_node: BTreeMap<NodeId, Vec<JobMessage>> = BTreeMap::new();
            for (to, report) in std::mem::take(&mut self.workers.reports) {
                let all = self.ends.keys().filter(|_| to.is_none());
                for node in to.iter().chain(all) {
                    let messages = by_node.entry(node.clone()).or_default();
                    messages.push(JobMessage::Report(report.clone()));
                }
            }
            for (node, messages) in by_node {
                self.send(&node, messages);
            }
        }
    }

    /// Holds the keys of this node's serial attempts in place of the scheduler, while the store fails. Their jobs may
    /// have no other copy.
    fn announce_strays(&mut self) {
        if self.ends.values().all(|end| end.announced_strays.is_none()) {
            return;
        }
        let strays = self.workers.strays();
        let ends = self.ends.iter_mut();
        let news: Vec<_> = ends
            .filter_map(|(node, end)| Some((node.clone(), end.announce(&strays)?)))
            .collect();
        for (node, heads) in news {
            self.send(&node, vec![heads.into()]);
        }
    }

    fn send(&mut self, node: &NodeId, messages: Vec<JobMessage>) {
        let Some(end) = self.ends.get_mut(node).filter(|end| end.start.is_some()) else {
            return;
        };
        if end.peer.is_none() {
            return self.deliver(node, messages, 0);
        }
        for message in messages {
            if let JobMessage::Replication(Replication::Hello(None)) = message {
                end.announced_strays = Some(BTreeSet::new());
            }
            end.channel.push(message);
            if end.channel.unsent_bytes() > UNSENT_BYTES_MAX {
                warn!(peer = %node, "a peer does not read the messages about jobs; restarting the channel");
                return self.restart(node);
            }
        }
        self.unsent.insert(node.clone());
    }

    /// Passes messages of so many bytes on to the parts that they are for.
    fn deliver(&mut self, from: &NodeId, messages: Vec<JobMessage>, bytes: usize) {
        let Some(end) = self.ends.get_mut(from) else {
            return;
        };
        let mut for_scheduler = Vec::new();
        for message in messages {
            match message {
                JobMessage::Order(order) => self.workers.receive(from, order, Instant::now()),
                JobMessage::Query(number, Query::Stream(search)) => {
                    let outputs = &mut self.workers.outputs;
                    outputs.search(from, number, search, Instant::now());
                }
                JobMessage::Answer(number, answer) => {
                    // The asker may have stopped waiting.
                    let _ = end.queries.remove(&number).map(|asker| asker.send(answer));
                }
                message => for_scheduler.push(message),
            }
        }
        if for_scheduler.is_empty() {
            return;
        }
        let bytes = bytes + for_scheduler.len() * size_of::<JobMessage>();
        let room = Arc::clone(&end.room)
            .try_acquire_many_owned(bytes as u32)
            .ok();
        if room.is_none() && end.peer.is_some() {
            warn!(peer = %from, "a peer sends more about jobs than this node can store; restarting the channel");
            return self.stop(from, false);
        }
        let _ = self
            .inputs
            .send((Input::Messages(from.clone(), for_scheduler), room));
    }
}
