//! The simulated network between all hosts: delay, loss, bandwidth, NATs, splits and cuts.
//!
//! It carries the datagrams and TCP segments of the hosts, and never creates one or changes its content.

/// The conditions of network paths.
pub mod conditions;
mod handshake_observer;
mod nat;
mod path;
/// NATs and missing paths.
pub mod topology;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::task::Waker;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::io::DuplexStream;
use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, sleep_until};

use crate::network::conditions::Conditions;
use crate::network::handshake_observer::HandshakeObserver;
use crate::network::nat::Nat;
use crate::network::path::{PacketOutcome, Path};
use crate::network::topology::Topology;

/// The port of every host.
const PORT: u16 = 7946;
/// The number of bytes that may wait for a host that does
/// not read. More is lost, as in the kernel of a real host.
const RECEIVE_BYTES_MAX: usize = 4 << 20;
/// The number of TCP connections that may wait for a host. Further ones are refused.
const BACKLOG: usize = 128;

/// The simulated network between all hosts: one queue of packets,
/// ordered by the time of arrival and then by the order of sending.
#[derive(Debug)]
pub struct Network {
    state: Mutex<State>,
    changed: Notify,
}

/// Counters of the network.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Traffic {
    /// Datagrams sent by hosts.
    pub packets: u64,
    /// Their bytes, without headers.
    pub bytes: u64,
    /// Datagrams that never arrived, for any reason.
    pub lost: u64,
    /// A hash over sender, receiver, length, time and outcome of each datagram.
    pub hash: u64,
}

#[derive(Debug)]
struct State {
    run: u64,
    started: Instant,
    paths: BTreeMap<(usize, usize), Path>,
    /// The conditions of new paths.
    usual: Conditions,
    ports: Vec<Option<Port>>,
    topology: Topology,
    nats: BTreeMap<usize, Nat>,
    cuts: Cuts,
    in_flight: BinaryHeap<Reverse<Packet>>,
    sent: u64,
    traffic: Traffic,
    handshakes: HandshakeObserver,
}

/// The cuts that keep hosts from reaching each other.
#[derive(Debug, Default, PartialEq)]
struct Cuts {
    /// The side of each host, while the network is split. Hosts in no group share one side.
    sides: BTreeMap<usize, usize>,
    isolated: BTreeSet<usize>,
    one_way: BTreeSet<(usize, usize)>,
    without_udp: BTreeSet<usize>,
}

/// The receiving end of one incarnation of a host.
#[derive(Debug)]
struct Port {
    number: u64,
    waiting: VecDeque<(SocketAddr, Vec<u8>)>,
    waiting_bytes: usize,
    reader: Option<Waker>,
    listener: Option<mpsc::Sender<(DuplexStream, SocketAddr)>>,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Packet {
    at: Instant,
    number: u64,
    source: SocketAddr,
    to: usize,
    to_port: u16,
    bytes: Vec<u8>,
}

impl Network {
    /// Creates a network of this number of hosts, for the simulation with
    /// this seed. It delivers nothing unless [`drive`](Self::drive) runs.
    pub fn new(run: u64, hosts: usize, topology: &Topology) -> Arc<Self> {
        let is_symmetric = |host| topology.behind_symmetric_nat.contains(&host);
        let hidden = (0..hosts).filter(|host| topology.is_hidden(*host));
        let started = Instant::now();
        let state = State {
            run,
            started,
            paths: BTreeMap::new(),
            usual: Conditions::default(),
            ports: (0..hosts).map(|_| None).collect(),
            topology: topology.clone(),
            nats: hidden
                .map(|host| (host, Nat::new(PORT, is_symmetric(host))))
                .collect(),
            cuts: Cuts::default(),
            in_flight: BinaryHeap::new(),
            sent: 0,
            traffic: Traffic::default(),
            handshakes: HandshakeObserver::default(),
        };
        Arc::new(Self {
            state: Mutex::new(state),
            changed: Notify::new(),
        })
    }

    /// Returns the public address of a host.
    pub fn addr(host: usize) -> SocketAddr {
        SocketAddr::from(([10, 0, (host >> 8) as u8, host as u8], PORT))
    }

    /// Returns the address of a host's socket, which is private behind a NAT.
    pub fn local_addr(&self, host: usize) -> SocketAddr {
        let topology = &self.state.lock().topology;
        match topology.is_hidden(host) {
            false => Self::addr(host),
            true if topology.twins => ([172, 17, 0, 2], PORT).into(),
            true => ([192, 168, (host >> 8) as u8, host as u8], PORT).into(),
        }
    }

    /// Returns the number that a public address stands for. There may be no such host.
    pub(crate) fn host(addr: SocketAddr) -> Option<usize> {
        let IpAddr::V4(ip) = addr.ip() else {
            return None;
        };
        let [first, _, high, low] = ip.octets();
        (first == 10).then_some(usize::from(high) << 8 | usize::from(low))
    }

    /// Delivers packets when they are due. Never returns.
    pub async fn drive(self: Arc<Self>) {
        loop {
            let next = self
                .state
                .lock()
                .in_flight
                .peek()
                .map(|Reverse(packet)| packet.at);
            let Some(at) = next else {
                self.changed.notified().await;
                continue;
            };
            if at > Instant::now() {
                tokio::select! {
                    biased;
                    () = sleep_until(at) => {}
                    () = self.changed.notified() => continue,
                }
            }
            let readers = self.state.lock().arrive(Instant::now());
            readers.into_iter().for_each(Waker::wake);
        }
    }

    /// Plugs a host in, and returns the number of its port. The host's previous port stops working.
    pub(crate) fn plug(&self, host: usize) -> u64 {
        let mut state = self.state.lock();
        state.sent += 1;
        let number = state.sent;
        let (waiting, waiting_bytes, reader) = Default::default();
        state.ports[host] = Some(Port {
            number,
            waiting,
            waiting_bytes,
            reader,
            listener: None,
        });
        number
    }

    /// Unplugs a host, which neither sends nor receives from now on.
    pub(crate) fn unplug(&self, host: usize) {
        self.state.lock().ports[host] = None;
    }

    /// Sends a datagram from this port, if it is plugged in.
    pub(crate) fn send(&self, (from, port): (usize, u64), to: SocketAddr, bytes: &[u8]) {
        let mut state = self.state.lock();
        let is_plugged = state.ports[from]
            .as_ref()
            .is_some_and(|open| open.number == port);
        if is_plugged && state.send(from, to, bytes) {
            drop(state);
            self.changed.notify_one();
        }
    }

    /// Returns the next datagram that has arrived at this port. If there is none,
    /// the waker is called when one arrives, but never for an unplugged port.
    pub(crate) fn receive(
        &self,
        (host, port): (usize, u64),
        waker: &Waker,
    ) -> Option<(SocketAddr, Vec<u8>)> {
        let mut state = self.state.lock();
        let open = state.ports[host]
            .as_mut()
            .filter(|open| open.number == port)?;
        let next = open.waiting.pop_front();
        match &next {
            Some((_, bytes)) => open.waiting_bytes -= bytes.len(),
            None => open.reader = Some(waker.clone()),
        }
        next
    }

    /// Returns the number of a host's port, if it is plugged in.
    pub(crate) fn port(&self, host: usize) -> Option<u64> {
        Some(self.state.lock().ports.get(host)?.as_ref()?.number)
    }

    /// Returns the TCP connections that reach a host, until it is unplugged.
    pub(crate) fn listen(&self, host: usize) -> mpsc::Receiver<(DuplexStream, SocketAddr)> {
        let (listener, connections) = mpsc::channel(BACKLOG);
        if let Some(port) = &mut self.state.lock().ports[host] {
            port.listener = Some(listener);
        }
        connections
    }

    /// Passes a new TCP connection to a host. Returns none if the host refuses it.
    pub(crate) fn accept(&self, from: usize, to: usize, stream: DuplexStream) -> Option<()> {
        let state = self.state.lock();
        let source = SocketAddr::new(Self::addr(from).ip(), state.traffic.packets as u16 | 0x8000);
        let listener = state.ports[to].as_ref()?.listener.as_ref()?;
        listener.try_send((stream, source)).ok()
    }

    /// Returns when a TCP segment arrives, unless it is lost. It needs the way back for its acknowledgement.
    pub(crate) fn send_segment(&self, from: usize, to: usize, bytes: usize) -> Option<Instant> {
        let mut state = self.state.lock();
        let is_blocked = state.blocks(from, to) || state.blocks(to, from);
        match state.transmit((from, to), bytes, is_blocked) {
            PacketOutcome::Arrives(at, _) => Some(at),
            PacketOutcome::Lost => None,
        }
    }

    pub(crate) fn congested_until(&self, from: usize, to: usize) -> Option<Instant> {
        self.state
            .lock()
            .path(from, to)
            .congested_until(Instant::now())
    }

    /// Returns the paths that are cut, missing or not in their `usual` conditions.
    pub(crate) fn impaired_paths(&self, usual: &Conditions) -> BTreeSet<(usize, usize)> {
        let state = self.state.lock();
        let paths = state.paths.iter();
        let impaired = paths
            .filter(|((from, to), path)| state.blocks(*from, *to) || path.conditions != *usual);
        impaired.map(|(ends, _)| *ends).collect()
    }

    pub(crate) fn hosts_without_udp(&self) -> BTreeSet<usize> {
        let state = self.state.lock();
        (0..state.ports.len())
            .filter(|host| state.lacks_udp(*host))
            .collect()
    }

    /// Sets the conditions of all paths, of those from and
    /// to one host, or of the path from one host to another.
    pub fn set(&self, from: Option<usize>, to: Option<usize>, conditions: &Conditions) {
        let mut state = self.state.lock();
        if (from, to) == (None, None) {
            state.usual = conditions.clone();
        }
        for a in 0..state.ports.len() {
            for b in 0..state.ports.len() {
                let is_meant = match (from, to) {
                    (Some(from), Some(to)) => (a, b) == (from, to),
                    (Some(one), None) | (None, Some(one)) => a == one || b == one,
                    (None, None) => true,
                };
                if is_meant && a != b {
                    state.path(a, b).conditions = conditions.clone();
                }
            }
        }
    }

    /// Gives all paths their usual conditions again. A path that fragments long packets goes on doing
    /// so: links may have come to rely on that, and dropping their packets would be a new fault.
    pub(crate) fn restore(&self, usual: &Conditions) {
        let mut state = self.state.lock();
        state.usual = usual.clone();
        for path in state.paths.values_mut() {
            path.conditions = Conditions {
                fragments: usual.fragments || path.conditions.fragments,
                ..usual.clone()
            };
        }
    }

    /// Splits the hosts into groups that cannot reach each other. Hosts in
    /// none of them form one more group. This replaces an earlier split.
    pub fn split(&self, groups: &[Vec<usize>]) {
        let sides = groups.iter().enumerate();
        let sides = sides.flat_map(|(side, hosts)| hosts.iter().map(move |host| (*host, side)));
        self.state.lock().cuts.sides = sides.collect();
    }

    /// Cuts a host off from all others. Its NAT forgets all flows, as if the host changed networks.
    pub fn isolate(&self, host: usize) {
        let mut state = self.state.lock();
        state.cuts.isolated.insert(host);
        if let Some(nat) = state.nats.get_mut(&host) {
            nat.forget();
        }
    }

    /// Drops all datagrams from and to a host.
    pub fn block_udp(&self, host: usize) {
        self.state.lock().cuts.without_udp.insert(host);
    }

    /// Undoes [`isolate`](Self::isolate) and [`block_udp`](Self::block_udp).
    pub fn rejoin(&self, host: usize) {
        let cuts = &mut self.state.lock().cuts;
        cuts.isolated.remove(&host);
        cuts.without_udp.remove(&host);
    }

    /// Blocks packets from one host to another. The way back stays open.
    pub fn cut_one_way(&self, from: usize, to: usize) {
        self.state.lock().cuts.one_way.insert((from, to));
    }

    /// Undoes all splits and cuts.
    pub fn heal(&self) {
        self.state.lock().cuts = Cuts::default();
    }

    /// Returns whether there is a split or a cut.
    pub fn is_cut(&self) -> bool {
        self.state.lock().cuts != Cuts::default()
    }

    /// Returns the counters so far.
    pub fn traffic(&self) -> Traffic {
        self.state.lock().traffic
    }

    /// Returns the number of packets that slow paths dropped because their queues were full.
    pub(crate) fn overflows(&self) -> u64 {
        let state = self.state.lock();
        state.paths.values().map(|path| path.overflows).sum()
    }

    /// Returns the rare situations that were seen in the packets.
    pub(crate) fn handshakes(&self) -> HandshakeObserver {
        self.state.lock().handshakes.clone()
    }
}

impl State {
    /// Returns whether the packet is the next one to arrive.
    fn send(&mut self, from: usize, target: SocketAddr, bytes: &[u8]) -> bool {
        let Some(to) = Network::host(target).filter(|host| *host < self.ports.len()) else {
            return false;
        };
        let now = Instant::now();
        let mut source = Network::addr(from);
        if let Some(nat) = self.nats.get_mut(&from) {
            source.set_port(nat.translate(target, now));
        }
        let is_cut = self.cuts.between(from, to);
        let is_blocked = self.blocks(from, to) || self.lacks_udp(from) || self.lacks_udp(to);
        let outcome = self.transmit((from, to), bytes.len(), is_blocked);
        self.handshakes
            .observe((from, to), bytes, now, outcome, is_cut);
        let PacketOutcome::Arrives(at, twin) = outcome else {
            return false;
        };
        let before = self.in_flight.peek().map(|Reverse(packet)| packet.at);
        for at in [Some(at), twin].into_iter().flatten() {
            self.sent += 1;
            let packet = Packet {
                at,
                number: self.sent,
                source,
                to,
                to_port: target.port(),
                bytes: bytes.to_vec(),
            };
            self.in_flight.push(Reverse(packet));
        }
        before.is_none_or(|before| at < before)
    }

    fn transmit(
        &mut self,
        (from, to): (usize, usize),
        bytes: usize,
        is_blocked: bool,
    ) -> PacketOutcome {
        let now = Instant::now();
        let outcome = match self.path(from, to).send(bytes, now) {
            _ if is_blocked => PacketOutcome::Lost,
            outcome => outcome,
        };
        self.count(now, (from, to), bytes, outcome);
        outcome
    }

    fn blocks(&self, from: usize, to: usize) -> bool {
        self.cuts.between(from, to) || self.topology.missing.contains(&[from, to])
    }

    fn lacks_udp(&self, host: usize) -> bool {
        self.cuts.without_udp.contains(&host) || self.topology.without_udp.contains(&host)
    }

    /// Delivers the packets that are due, and returns the wakers of their readers.
    fn arrive(&mut self, now: Instant) -> Vec<Waker> {
        let mut readers = Vec::new();
        while let Some(Reverse(packet)) = self.in_flight.peek()
            && packet.at <= now
            && let Some(Reverse(packet)) = self.in_flight.pop()
        {
            let nat = self.nats.get(&packet.to);
            let is_admitted = nat.is_none_or(|nat| nat.admits(packet.source, packet.to_port, now));
            let port = self.ports[packet.to].as_mut().filter(|_| is_admitted);
            let is_full =
                |port: &&mut Port| port.waiting_bytes + packet.bytes.len() > RECEIVE_BYTES_MAX;
            let Some(port) = port.filter(|port| !is_full(port)) else {
                self.traffic.lost += 1;
                continue;
            };
            port.waiting_bytes += packet.bytes.len();
            port.waiting.push_back((packet.source, packet.bytes));
            readers.extend(port.reader.take());
        }
        readers
    }

    fn path(&mut self, from: usize, to: usize) -> &mut Path {
        let (run, started, usual) = (self.run, self.started, &self.usual);
        self.paths.entry((from, to)).or_insert_with(|| {
            let mut path = Path::new(run, from, to, started);
            path.conditions = usual.clone();
            path
        })
    }

    fn count(&mut self, now: Instant, way: (usize, usize), bytes: usize, outcome: PacketOutcome) {
        let traffic = &mut self.traffic;
        traffic.packets += 1;
        traffic.bytes += bytes as u64;
        traffic.lost += u64::from(outcome == PacketOutcome::Lost);
        let arrives = match outcome {
            PacketOutcome::Arrives(at, _) => at.duration_since(self.started).as_nanos() as u64,
            PacketOutcome::Lost => 0,
        };
        let sent = now.duration_since(self.started).as_nanos() as u64;
        for part in [sent, way.0 as u64, way.1 as u64, bytes as u64, arrives] {
            traffic.hash = (traffic.hash.rotate_left(23) ^ part).wrapping_mul(HASH_FACTOR);
        }
    }
}

impl Cuts {
    fn between(&self, from: usize, to: usize) -> bool {
        self.isolated.contains(&from)
            || self.isolated.contains(&to)
            || self.one_way.contains(&(from, to))
            || self.sides.get(&from) != self.sides.get(&to)
    }
}

/// An odd number whose bits are well distributed.
const HASH_FACTOR: u64 = 0x9e37_79b9_7f4a_7c15;

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_hosts_on_one_side_reach_each_other() {
        let network = Network::new(1, 4, &Topology::default());
        let ports: Vec<_> = (0..4).map(|host| (host, network.plug(host))).collect();
        network.split(&[vec![0, 1], vec![2]]);
        network.cut_one_way(0, 1);
        for from in &ports {
            for to in 0..4 {
                network.send(*from, Network::addr(to), &[from.0 as u8]);
            }
        }
        tokio::time::advance(std::time::Duration::from_secs(1)).await;
        network.state.lock().arrive(Instant::now());
        let mut received = Vec::new();
        for (host, port) in ports {
            while let Some((_, bytes)) = network.receive((host, port), Waker::noop()) {
                received.push((usize::from(bytes[0]), host));
            }
        }
        received.retain(|(from, to)| from != to);
        assert_eq!(received, [(1, 0)], "3 is in no group, and alone there");
    }
}
