//! Replicates every log to every node.
//!
//! A node *follows* the log of each live peer by long polling: it requests the items after the last one that it has,
//! and sends the next request as soon as the reply arrives. So light traffic arrives message by message, and heavy
//! traffic in large pages. The node *repairs* all other logs by asking its peers for them, one peer at a time. Nothing
//! is queued for an absent peer, so short and long outages are handled alike.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::RangeBounds;
use std::sync::Arc;
use std::time::Duration;

use tidings_identity::NodeId;
use tidings_membership::{Event, Membership, View};
use tidings_transport::{Peer, Transport};
use tokio::task::yield_now;
use tokio::time::{MissedTickBehavior, interval, sleep};
use tracing::warn;

use super::Histories;
use super::cursor::Positions;
use super::page::{BYTES_MAX, Excerpt, Page};
use super::record::{LogId, Origin};
use super::store::LOGS_MAX;
use super::wire::{Departures, Envelope, Reply};
use crate::features::everywhere::barriers::live_peers;

struct Exchange {
    histories: Arc<Histories>,
    transport: Transport,
    /// The live peers.
    sources: BTreeMap<NodeId, Source>,
    /// The peers that follow this node's log.
    askers: BTreeMap<NodeId, Asker>,
    repairs: Repairs,
    departures: Departures,
    last_id: u64,
    ticks: usize,
}

struct Source {
    origin: Origin,
    log: LogId,
    peer: Arc<Peer>,
    request: Option<Request>,
    /// Whether this node has caught up with the peer's log at least once, or has stopped waiting for it.
    is_caught_up: bool,
    /// The logs for which the peer has sent pages without a valid signature.
    refused: BTreeSet<LogId>,
}

struct Asker {
    peer: Arc<Peer>,
    after: u64,
    /// The id of the peer's long poll, while that request waits for a new item.
    waiting: Option<u64>,
    /// Whether this peer puts backpressure on publishers. It does from when it has nearly caught up until it falls far
    /// behind.
    keeps_pace: bool,
}

#[derive(Default)]
struct Repairs {
    /// The peers to ask, in order. Only the first is asked at a time, so that no page arrives twice.
    due: VecDeque<NodeId>,
    request: Option<Request>,
    has_completed: bool,
}

/// A request that still awaits its reply.
struct Request {
    id: u64,
    /// How much of a reply had arrived in the last round.
    partial_bytes: usize,
    /// The number of rounds since the request was sent, or since the last part of its reply arrived.
    quiet_rounds: usize,
}

/// Exchanges logs for as long as the node runs. It does nothing until the first rule is declared.
pub(crate) async fn run(histories: Arc<Histories>, transport: Transport, membership: Membership) {
    // Assume that there are peers until the first request, so that a node that leaves at once still hands its log over.
    histories.note_progress(|progress| progress.has_live_peers = true);
    histories.first_rule().await;
    let (_, mut watch) = membership.watch_nodes();
    let mut ticks = interval(TICK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut exchange = Exchange {
        histories: Arc::clone(&histories),
        transport,
        sources: BTreeMap::new(),
        askers: BTreeMap::new(),
        repairs: Repairs::default(),
        departures: Departures::default(),
        last_id: 0,
        ticks: 0,
    };
    exchange.follow_view(&membership.view());
    loop {
        tokio::select! {
            biased;
            Some(events) = watch.next() => {
                exchange.follow_view(&membership.view());
                events.iter().for_each(|event| exchange.handle(event));
            }
            _ = ticks.tick() => exchange.tick(),
            () = histories.arrivals.added.notified() => {}
            () = histories.recorded.notified() => {}
            () = sleep(ROOM_CHECK), if !exchange.departures.is_empty() => {}
        }
        for (peer, origin, envelope) in histories.arrivals.take() {
            exchange.receive(peer, origin, envelope).await;
        }
        exchange.ask();
        exchange.answer_askers();
        exchange.departures.flush(&histories.counters);
    }
}

impl Exchange {
    fn follow_view(&mut self, view: &View) {
        let live = live_peers(view).into_iter();
        let live: BTreeMap<_, _> = live.map(|run| (run.node, run.incarnation)).collect();
        let is_gone =
            |node: &NodeId, source: &mut Source| live.get(node) != Some(&source.origin.incarnation);
        let gone: Vec<_> = self.sources.extract_if(.., is_gone).collect();
        for (node, source) in &gone {
            // Repairs skip the logs of live peers, so the missing part of this log needs a new repair.
            if !source.is_caught_up {
                self.repairs.request = None;
                self.repairs.has_completed = false;
            }
            if !live.contains_key(node) {
                self.askers.remove(node);
                self.histories.arrivals.forget(node);
            }
            self.repairs.remove(node);
        }
        for (node, incarnation) in live {
            if self.sources.contains_key(&node) {
                continue;
            }
            self.repairs.add(&node);
            let origin = Origin {
                node: node.clone(),
                incarnation,
            };
            let source = Source {
                log: origin.log(),
                origin,
                peer: self.transport.peer(&node),
                request: None,
                is_caught_up: false,
                refused: BTreeSet::new(),
            };
            self.sources.insert(node, source);
        }
        // The last messages of a node may have reached only some of the others.
        if !gone.is_empty() {
            let me = &self.histories.origin.node;
            let following = self
                .sources
                .range::<NodeId, _>(me..)
                .chain(self.sources.range::<NodeId, _>(..me));
            following
                .take(REPAIRS_AFTER_DEPARTURE)
                .for_each(|(node, _)| self.repairs.add(node));
        }
    }

    /// Repeats the requests that may have been lost.
    fn handle(&mut self, event: &Event) {
        let nodes = match event {
            Event::Gap { from, to, .. } => vec![from, to],
            Event::NodeUp { run } => vec![&run.node],
            _ => Vec::new(),
        };
        for node in nodes {
            if let Some(source) = self.sources.get_mut(node) {
                source.request = None;
            }
            self.repairs
                .request
                .take_if(|_| self.repairs.due.front() == Some(node));
        }
    }

    fn tick(&mut self) {
        self.ticks += 1;
        if self.ticks.is_multiple_of(TICKS_PER_ROUND) {
            self.begin_round(self.ticks / TICKS_PER_ROUND);
        }
        self.askers.retain(|_, asker| !asker.peer.is_forgotten());
    }

    /// Retries stalled requests, and schedules a repair from the next peer. An idle node sends nothing between rounds.
    fn begin_round(&mut self, round: usize) {
        let arrivals = &self.histories.arrivals;
        for (node, source) in &mut self.sources {
            let stalled = source
                .request
                .take_if(|request| request.has_stalled(arrivals.partial_bytes(node)));
            // A peer that does not reply must not keep this node from becoming ready.
            source.is_caught_up |= stalled.is_some();
        }
        let repairs = &mut self.repairs;
        if let Some((node, request)) = repairs.due.front().cloned().zip(repairs.request.as_mut())
            && request.has_stalled(arrivals.partial_bytes(&node))
        {
            repairs.remove(&node);
            repairs.has_completed |= repairs.due.is_empty();
        }
        let turn = round.checked_rem(self.sources.len());
        if let Some(node) = turn.and_then(|turn| self.sources.keys().nth(turn)) {
            repairs.add(node);
        }
    }

    /// Sends the requests that are due.
    fn ask(&mut self) {
        let histories = &*self.histories;

        let mut request = || {
            self.last_id += 1;
            Request {
                id: self.last_id,
                partial_bytes: 0,
                quiet_rounds: 0,
            }
        };
        for source in self.sources.values_mut() {
            if source.request.is_none() && source.has_had_link() {
                let follow = Envelope::Follow {
                    id: source.request.insert(request()).id,
                    after: histories.state.lock().store.head(source.log),
                    may_wait: source.is_caught_up,
                };
                self.departures.push(&source.peer, &follow);
            }
        }
        while self.repairs.request.is_none()
            && let Some(node) = self.repairs.due.front()
        {
            let Some(source) = self
                .sources
                .get(node)
                .filter(|source| source.has_had_link())
            else {
                self.repairs.due.pop_front();
                continue;
            };
            let state = histories.state.lock();
            let logs = state.store.logs.iter();
            let mut heads: Positions = logs.map(|(id, log)| (*id, log.head.number)).collect();
            let horizon_us = state.store.horizon_us;
            drop(state);
            // A third node could leave out messages, so a live node's log comes only from that node.
            let live = self.sources.values().map(|source| source.log);
            let unwanted = live
                .chain([histories.log])
                .chain(source.refused.iter().copied());
            heads.extend(unwanted.map(|log| (log, u64::MAX)));
            let id = self.repairs.request.insert(request()).id;
            let repair = Envelope::Repair {
                id,
                heads,
                horizon_us,
            };
            self.departures.push(&source.peer, &repair);
        }
        let mut sources = self.sources.values();
        let has_peers = !self.sources.is_empty();
        histories.note_progress(|progress| progress.has_live_peers = has_peers);
        let is_caught_up = match has_peers {
            true => self.repairs.has_completed && sources.all(|source| source.is_caught_up),
            false => histories.ready.is_cancelled(),
        };
        if is_caught_up {
            histories.set_caught_up();
        }
    }

    async fn receive(&mut self, peer: Arc<Peer>, from: Origin, envelope: Envelope) {
        match envelope {
            Envelope::Follow {
                id,
                after,
                may_wait,
            } => {
                let asker = Asker {
                    keeps_pace: self
                        .askers
                        .get(&from.node)
                        .is_some_and(|asker| asker.keeps_pace && asker.after <= after),
                    peer,
                    after,
                    waiting: may_wait.then_some(id),
                };
                if !may_wait {
                    self.departures
                        .push(&asker.peer, &own_log(&self.histories, after, id));
                }
                self.askers.insert(from.node, asker);
            }
            Envelope::Repair {
                id,
                heads,
                horizon_us,
            } => {
                let reply = reply(&self.histories, id, heads, .., horizon_us);
                self.departures.push(&peer, &Envelope::Repaired(reply));
            }
            Envelope::Followed(reply) => {
                let Some(source) = self
                    .sources
                    .get_mut(&from.node)
                    .filter(|source| source.origin == from)
                else {
                    return;
                };
                let (id, has_more) = (reply.id, reply.has_more);
                // After an invalid page, the request stays open, so it is retried only when it times out.
                if accept(&self.histories, source, reply).await
                    && source.request.take_if(|request| request.id == id).is_some()
                {
                    source.is_caught_up |= !has_more;
                }
            }
            Envelope::Repaired(reply) => {
                let repairs = &mut self.repairs;
                let is_asked = repairs.due.front() == Some(&from.node)
                    && repairs
                        .request
                        .take_if(|request| request.id == reply.id)
                        .is_some();
                let Some(source) = self.sources.get_mut(&from.node).filter(|_| is_asked) else {
                    return;
                };
                let has_more = reply.has_more;
                accept(&self.histories, source, reply).await;
                repairs.due.pop_front();
                repairs.has_completed |= !has_more;
                // Move the peer to the back of the queue, so that a peer with endless pages cannot starve the others.
                repairs.due.extend(has_more.then_some(from.node));
            }
        }
    }

    /// Answers the long polls for which there are new items, and updates the peers' progress that publishers wait on.
    fn answer_askers(&mut self) {
        let histories = &*self.histories;
        let state = histories.state.lock();
        let log = state.store.logs.get(&histories.log);
        let head = log.map_or(0, |log| log.head.number);
        let mut backlog = None;
        for asker in self.askers.values_mut() {
            let bytes = log.map_or(0, |log| log.bytes_after(asker.after)) as usize;
            asker.keeps_pace =
                bytes <= BYTES_MAX || asker.keeps_pace && !histories.backlog.is_too_much(bytes);
            backlog = backlog.max(asker.keeps_pace.then_some(bytes));
        }
        histories.backlog.set(backlog);
        drop(state);
        let fetched = self
            .askers
            .values()
            .map(|asker| asker.after.min(head))
            .max()
            .unwrap_or(0);
        histories.note_progress(|progress| progress.fetched = progress.fetched.max(fetched));
        for asker in self.askers.values_mut().filter(|asker| asker.after < head) {
            if let Some(id) = asker.waiting.take() {
                self.departures
                    .push(&asker.peer, &own_log(histories, asker.after, id));
            }
        }
    }
}

fn own_log(histories: &Histories, after: u64, id: u64) -> Envelope {
    let heads = [(histories.log, after)].into();
    let reply = reply(histories, id, heads, histories.log..=histories.log, 0);
    Envelope::Followed(reply)
}

/// Returns the next pages of these logs. A log that is not in `heads` is omitted if it ended before the horizon.
fn reply(
    histories: &Histories,
    id: u64,
    mut heads: Positions,
    logs: impl RangeBounds<LogId>,
    horizon_us: u64,
) -> Reply {
    let state = histories.state.lock();
    let logs = state.store.logs.range(logs);
    let logs = logs.filter(|(id, log)| log.head.time_us > horizon_us || heads.contains_key(id));
    let logs: Vec<_> = logs.map(|(_, log)| log).collect();
    let (excerpts, has_more) = Excerpt::all_of(&state.store, logs.into_iter(), &mut heads);
    let uncertain_until_us = state.store.uncertain_until_us;
    drop(state);
    let pages = excerpts.into_iter().map(|mut excerpt| {
        if excerpt.origin().node == histories.origin.node {
            excerpt.seal(&histories.notary);
        }
        Page::from(excerpt)
    });
    Reply {
        id,
        pages: pages.collect(),
        has_more,
        uncertain_until_us,
    }
}

/// Stores the pages of a reply. Returns false if it has refused any.
async fn accept(histories: &Histories, source: &mut Source, reply: Reply) -> bool {
    histories.doubt_until(reply.uncertain_until_us);
    let mut is_valid = true;
    for mut page in reply.pages {
        let is_from_its_node = page.origin.node == source.origin.node;
        if page.origin != histories.origin && page.check(&histories.notary, is_from_its_node) {
            histories.append(page);
        } else {
            is_valid = false;
            if source.refused.len() < LOGS_MAX && source.refused.insert(page.origin.log()) {
                let (peer, node) = (&source.origin.node, &page.origin.node);
                warn!(%peer, %node, "refused a peer's history of a node, because that node has not signed it");
                histories.doubt_until(u64::MAX);
            }
        }
        if !is_from_its_node {
            yield_now().await;
        }
    }
    is_valid
}

impl Source {
    fn has_had_link(&self) -> bool {
        self.peer.version() > 0
    }
}

impl Repairs {
    fn add(&mut self, node: &NodeId) {
        // The request in flight may predate the event that calls for this repair, so its peer may be queued again.
        let asked = usize::from(self.request.is_some());
        if !self.due.iter().skip(asked).any(|due| due == node) {
            self.due.push_back(node.clone());
        }
    }

    fn remove(&mut self, node: &NodeId) {
        self.request.take_if(|_| self.due.front() == Some(node));
        self.due.retain(|due| due != node);
    }
}

impl Request {
    fn has_stalled(&mut self, partial_bytes: usize) -> bool {
        if std::mem::replace(&mut self.partial_bytes, partial_bytes) != partial_bytes {
            self.quiet_rounds = 0;
        }
        self.quiet_rounds += 1;
        self.quiet_rounds > QUIET_ROUNDS_MAX
    }
}

/// How often the exchange retries sending while a lane is full.
const ROOM_CHECK: Duration = Duration::from_millis(10);
const TICK: Duration = Duration::from_millis(250);
const TICKS_PER_ROUND: usize = 20;
/// A request is retried after this many whole rounds without any part of a reply. This also renews idle long polls.
const QUIET_ROUNDS_MAX: usize = 2;
/// How many peers a node asks for repairs after a departure. If each of a thousand nodes asked all others, one
/// departure would cost a million requests.
const REPAIRS_AFTER_DEPARTURE: usize = 16;
