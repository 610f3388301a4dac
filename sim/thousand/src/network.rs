//! Links that behave towards membership as the transport's do, but carry messages instead of packets.
//!
//! A link comes up when a node has gossip for a peer, or keeps a peer that is live or held. It carries
//! gossip and both change streams. If the path is cut or the peer has crashed, the link stays, and is silent.

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{BoxStream, unfold};
use parking_lot::Mutex;
use tidings_identity::{Incarnation, NodeId, NodeRun};
use tidings_membership::{Event, GOSSIP_BYTES_MAX, Links, Membership};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::task::{AbortOnDropHandle, TaskTracker};

/// The hosts by number, and what has gone wrong.
#[derive(Clone, Default)]
pub(crate) struct Network(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    hosts: BTreeMap<u16, Host>,
    /// The hosts on one side of the partition. All others are on the other side.
    cut_off: BTreeSet<u16>,
    violations: Vec<String>,
    tasks: TaskTracker,
}

/// A running incarnation.
struct Host {
    run: NodeRun,
    membership: Option<Membership>,
    inbox: mpsc::UnboundedSender<Flight>,
    links: BTreeMap<u16, Link>,
    /// The gossip that waits for each dial.
    dials: BTreeMap<u16, Vec<Bytes>>,
    /// The peers that are live or held.
    kept: BTreeSet<u16>,
    /// The peers that owe an answer or lack a link, and since when.
    silent: BTreeMap<u16, (NodeId, Instant)>,
    /// The members of peers, as the events have reported them.
    routed_members: usize,
}

/// One end of a link.
struct Link {
    peer: Incarnation,
    /// The same at both ends.
    opened_at: Instant,
    _incoming_changes: AbortOnDropHandle<()>,
}

/// A message with its time of arrival and its sender.
type Flight = (Instant, NodeRun, Bytes);
type Flights = mpsc::UnboundedReceiver<Flight>;

/// One incarnation's access to the network. It does nothing once that incarnation has ended.
#[derive(Clone)]
pub(crate) struct Endpoint {
    network: Network,
    run: NodeRun,
}

/// Returns an incarnation of host `number`. Its name is as long as possible.
pub(crate) fn run(number: u16, incarnation: u64) -> NodeRun {
    let name = NodeId::parse(&format!("{:x<63}", format!("n{number}-"))).expect("it is a label");
    NodeRun::new(
        name,
        incarnation.into(),
        ([10, 0, 0, 1], FIRST_PORT + number).into(),
    )
}

fn number(addr: SocketAddr) -> u16 {
    addr.port() - FIRST_PORT
}

impl Network {
    /// Adds a host, in place of its earlier incarnation.
    pub(crate) fn connect(&self, run: NodeRun) -> (Endpoint, BoxStream<'static, (NodeRun, Bytes)>) {
        #[expect(
            clippy::disallowed_methods,
            reason = "it holds only the packets that are in flight"
        )]
        let (inbox, flights) = mpsc::unbounded_channel();
        let host = Host {
            run: run.clone(),
            membership: None,
            inbox,
            links: BTreeMap::new(),
            dials: BTreeMap::new(),
            kept: BTreeSet::new(),
            silent: BTreeMap::new(),
            routed_members: 0,
        };
        self.0.lock().hosts.insert(number(run.addr), host);
        let endpoint = Endpoint {
            network: self.clone(),
            run,
        };
        (endpoint, Box::pin(unfold(flights, land)))
    }

    /// Ends a host without a word to its peers.
    pub(crate) fn crash(&self, host: u16) {
        self.0.lock().hosts.remove(&host);
    }

    /// Ends a host, and closes its links.
    pub(crate) fn shut_down(&self, host: u16) {
        let state = &mut *self.0.lock();
        let peers = state.hosts[&host].links.keys();
        let peers: Vec<_> = peers
            .copied()
            .filter(|peer| state.carries(host, *peer))
            .collect();
        state.hosts.remove(&host);
        for peer in peers {
            state.hosts.entry(peer).and_modify(|peer| peer.close(host));
        }
    }

    /// Separates these hosts from all others, in place of any earlier partition.
    pub(crate) fn cut_off(&self, hosts: impl IntoIterator<Item = u16>) {
        self.0.lock().cut_off = hosts.into_iter().collect();
    }

    pub(crate) fn reaches(&self, from: u16, to: u16) -> bool {
        self.0.lock().reaches(from, to)
    }

    pub(crate) fn routed_members(&self, host: u16) -> usize {
        self.0.lock().hosts[&host].routed_members
    }

    pub(crate) fn violations(&self) -> Vec<String> {
        self.0.lock().violations.clone()
    }

    /// Dials the kept peers without a link, again and again.
    pub(crate) async fn redial(self) {
        loop {
            sleep(REDIAL_PAUSE).await;
            let state = &mut *self.0.lock();
            let wanted = state.hosts.iter().flat_map(|(from, host)| {
                let missing = host
                    .silent
                    .keys()
                    .filter(|to| host.kept.contains(to) && !host.links.contains_key(to));
                missing.map(|to| (*from, *to))
            });
            let reachable = wanted.filter(|(from, to)| state.reaches(*from, *to));
            for (from, to) in reachable.collect::<Vec<_>>() {
                self.dial(state, from, to, None);
            }
        }
    }

    fn report(&self, violation: String) {
        self.0.lock().violations.push(violation);
    }

    fn dial(&self, state: &mut State, from: u16, to: u16, message: Option<Bytes>) {
        let Some(host) = state.hosts.get_mut(&from) else {
            return;
        };
        let is_new = !host.dials.contains_key(&to);
        host.dials.entry(to).or_default().extend(message);
        if is_new {
            let network = self.clone();
            state.tasks.spawn(async move {
                sleep(HANDSHAKE).await;
                network.end_dial(from, to);
            });
        }
    }

    fn end_dial(&self, from: u16, to: u16) {
        let state = &mut *self.0.lock();
        let waiting = state
            .hosts
            .get_mut(&from)
            .and_then(|host| host.dials.remove(&to));
        let Some(waiting) = waiting.filter(|_| state.reaches(from, to)) else {
            return;
        };
        if !state.carries(from, to) {
            self.open_end(state, from, to);
            self.open_end(state, to, from);
        }
        waiting
            .into_iter()
            .for_each(|message| state.transmit(from, to, message));
    }

    /// Gives a host a link to a peer, on which it follows the peer's changes.
    fn open_end(&self, state: &mut State, at: u16, peer: u16) -> Option<()> {
        let run = state.hosts.get(&peer)?.run.clone();
        let source = state.hosts.get(&peer)?.membership.clone()?;
        let host = state.hosts.get_mut(&at)?;
        let opening = host.membership.as_ref()?.change_reader(run.clone());
        let network = self.clone();
        let follow = async move {
            let mut reader = opening.await;
            let mut writer = source.change_writer(reader.last_change());
            drop(source);
            loop {
                writer.changed().await;
                let messages: Vec<_> = std::iter::from_fn(|| writer.next_message()).collect();
                sleep(LATENCY).await;
                if !network.0.lock().carries(peer, at) {
                    return pending().await;
                }
                if let Err(error) = reader.apply(&messages).await {
                    return network
                        .report(format!("host {at} refuses the changes of {peer}: {error}"));
                }
            }
        };
        let link = Link {
            peer: run.incarnation,
            opened_at: Instant::now(),
            _incoming_changes: AbortOnDropHandle::new(state.tasks.spawn(follow)),
        };
        host.links.insert(peer, link);
        host.silent.remove(&peer);
        Some(())
    }
}

impl State {
    fn reaches(&self, from: u16, to: u16) -> bool {
        let is_same_side = self.cut_off.contains(&from) == self.cut_off.contains(&to);
        is_same_side && self.hosts.contains_key(&from) && self.hosts.contains_key(&to)
    }

    /// Whether two hosts have the two ends of one link, and its path works.
    fn carries(&self, from: u16, to: u16) -> bool {
        let opened_at = |at, peer| Some(self.hosts.get(&at)?.links.get(&peer)?.opened_at);
        self.reaches(from, to)
            && opened_at(from, to).is_some_and(|at| Some(at) == opened_at(to, from))
    }

    /// Sends a message over the link that `from` has.
    fn transmit(&mut self, from: u16, to: u16, message: Bytes) {
        let now = Instant::now();
        if message.len() > GOSSIP_BYTES_MAX {
            self.violations
                .push(format!("a message has {} bytes", message.len()));
        } else if self.carries(from, to) {
            let flight = (now + LATENCY, self.hosts[&from].run.clone(), message);
            let _ = self.hosts[&to].inbox.send(flight);
        } else if let Some(host) = self.hosts.get_mut(&from) {
            host.await_answer(to);
        }
    }
}

impl Host {
    fn close(&mut self, peer: u16) {
        self.links.remove(&peer);
        if self.kept.contains(&peer) {
            self.await_answer(peer);
        }
    }

    fn await_answer(&mut self, peer: u16) {
        let entry = self.silent.entry(peer);
        entry.or_insert_with(|| (run(peer, 1).node, Instant::now()));
    }

    fn is_linked(&self, run: &NodeRun) -> bool {
        let link = self.links.get(&number(run.addr));
        link.is_some_and(|link| link.peer == run.incarnation)
    }
}

impl Endpoint {
    /// Lets the links carry the changes of this membership.
    pub(crate) fn attach(&self, membership: &Membership) {
        self.with_host(|host| host.membership = Some(membership.clone()));
    }

    /// Follows the events of the membership, as a node's links and routes do.
    pub(crate) fn follow(&self, events: Vec<Event>) {
        self.with_host(|host| {
            for event in events {
                match event {
                    Event::Joined { .. } => host.routed_members += 1,
                    Event::Left { .. } => host.routed_members -= 1,
                    Event::NodeUp { run } => {
                        host.kept.insert(number(run.addr));
                        if !host.is_linked(&run) {
                            host.close(number(run.addr));
                        }
                    }
                    Event::NodeDown { run, .. } => {
                        host.kept.remove(&number(run.addr));
                        host.silent.remove(&number(run.addr));
                    }
                    _ => {}
                }
            }
        });
    }

    fn with_host<T>(&self, act: impl FnOnce(&mut Host) -> T) -> Option<T> {
        let mut state = self.network.0.lock();
        let host = state.hosts.get_mut(&number(self.run.addr));
        host.filter(|host| host.run.incarnation == self.run.incarnation)
            .map(act)
    }

    fn send(&self, to: u16, message: Bytes) -> bool {
        let from = number(self.run.addr);
        match self.with_host(|host| host.links.contains_key(&to)) {
            None => false,
            Some(true) => {
                self.network.0.lock().transmit(from, to, message);
                true
            }
            Some(false) => {
                self.network
                    .dial(&mut self.network.0.lock(), from, to, Some(message));
                true
            }
        }
    }
}

impl Links for Endpoint {
    fn hold(&self) -> Duration {
        HOLD
    }

    fn gossip(&self, to: SocketAddr, message: Bytes) -> bool {
        self.send(number(to), message)
    }

    fn blame(&self, sender: &NodeRun, reason: &str) {
        self.network
            .report(format!("{} is blamed: {reason}", sender.node));
    }

    fn carry_changes(&self) -> bool {
        true
    }

    fn probe(&self, run: &NodeRun, message: Bytes) {
        let to = number(run.addr);
        if self.with_host(|host| host.links.contains_key(&to)) == Some(true) {
            self.send(to, message);
        }
    }

    fn unanswered(&self) -> Vec<(NodeId, Instant)> {
        let silent = self.with_host(|host| host.silent.values().cloned().collect());
        silent.unwrap_or_default()
    }

    fn round_trip(&self, _: &NodeId) -> Duration {
        2 * LATENCY
    }

    fn is_linked(&self, run: &NodeRun) -> bool {
        self.with_host(|host| host.is_linked(run)) == Some(true)
    }

    fn held(&self, run: &NodeRun) {
        let (from, to) = (number(self.run.addr), number(run.addr));
        let is_current = self.with_host(|host| host.is_linked(run).then(|| host.close(to)));
        let mut state = self.network.0.lock();
        if is_current.is_some() && state.reaches(from, to) && state.hosts[&to].run == *run {
            state
                .violations
                .push(format!("false death: host {from} calls host {to} down"));
        }
    }
}

/// Returns the next message once it has arrived.
async fn land(mut flights: Flights) -> Option<((NodeRun, Bytes), Flights)> {
    let (arrival, from, message) = flights.recv().await?;
    if arrival > Instant::now() {
        sleep_until(arrival).await;
    }
    Some(((from, message), flights))
}

const FIRST_PORT: u16 = 1_000;
const LATENCY: Duration = Duration::from_millis(1);
const HANDSHAKE: Duration = Duration::from_millis(4);
const REDIAL_PAUSE: Duration = Duration::from_secs(1);
/// The default of `links.hold`.
pub(crate) const HOLD: Duration = Duration::from_secs(30);
