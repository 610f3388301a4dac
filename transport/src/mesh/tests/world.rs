use std::net::SocketAddr;

use bytes::Bytes;
use tidings_identity::{Incarnation, NodeId, NodeRun};

use super::connection::{Connection, DialOutcome, Message, Side, outcome};
use super::node::{self, Dialling, Node, addr_of, place_of};
use super::step::Step;
use crate::mesh::{Effect, Mesh, Target};
use crate::{CloseCode, Gossiped, LinkNumber};

/// Some nodes and the network between them. Each step checks the promises of the mesh.
pub(super) struct World {
    pub(super) nodes: Vec<Node>,
    /// The previous incarnation of each node.
    earlier: Vec<NodeRun>,
    /// The node that is reached at each address. Every node has two addresses.
    pub(super) places: Vec<Option<usize>>,
    pub(super) connections: Vec<Connection>,
}

/// Work that can continue.
#[derive(Debug, Clone)]
enum Due {
    Message { connection: usize, side: usize },
    Dial { node: usize, target: Target },
}

impl World {
    pub(super) fn new(nodes: usize) -> Self {
        let places = (0..nodes).chain(0..nodes).map(Some);
        let places = places.chain([None, None]).collect();
        let nodes: Vec<_> = (0..nodes).map(|n| Node::new(n, 1.into(), n)).collect();
        Self {
            earlier: nodes.iter().map(|node| node.run.clone()).collect(),
            nodes,
            places,
            connections: Vec::new(),
        }
    }

    pub(super) fn step(&mut self, step: Step) {
        let n = self.nodes.len();
        match step {
            Step::Keep { node, peer, lag } if node % n != peer % n => {
                self.keep(node % n, peer % n, lag);
            }
            Step::Keep { .. } => {}
            Step::Forget { node, peer, lag } => {
                self.give_up(node % n, peer % n, lag, Mesh::forget);
            }
            Step::Departed { node, peer, lag } => {
                self.give_up(node % n, peer % n, lag, Mesh::departed);
            }
            Step::Gossip { node, addr } => self.gossip(node % n, addr % self.places.len()),
            Step::Break { connection, side } if !self.connections.is_empty() => {
                let connection = connection % self.connections.len();
                self.connections[connection].close(side % 2, None, DialOutcome::Failed);
            }
            Step::Break { .. } => {}
            Step::Restart(pick) => self.restart(pick % n, pick / n),
            Step::Go(pick) => {
                let due = self.due();
                if !due.is_empty() {
                    self.go(due[pick % due.len()].clone());
                }
            }
        }
    }

    /// Reports the newest incarnation of every kept peer, and continues until nothing is due.
    pub(super) fn come_to_rest(&mut self, mut pick: impl FnMut() -> usize) {
        for node in 0..self.nodes.len() {
            for peer in self.nodes[node].kept.clone().into_keys() {
                self.keep(node, peer, false);
            }
        }
        for turn in 0..20_000 {
            let due = self.due();
            match due.len() {
                0 => return,
                // Taking the first one every other time keeps work from being put off for ever.
                _ if turn % 2 == 0 => self.go(due[0].clone()),
                n => self.go(due[pick() % n].clone()),
            }
        }
        panic!("the mesh does not come to rest");
    }

    fn keep(&mut self, node: usize, peer: usize, lag: bool) {
        let runs = [&self.nodes[peer].run, &self.earlier[peer]];
        let run = runs[usize::from(lag)].clone();
        let this = &mut self.nodes[node];
        this.mesh.keep(&run);
        this.believed.insert((peer, run.addr));
        let kept = this.kept.entry(peer).or_insert(run.clone());
        if kept.incarnation <= run.incarnation {
            *kept = run;
        }
        self.perform(node);
        self.assert_link_is_to_kept_run(node, peer);
    }

    fn give_up(
        &mut self,
        node: usize,
        peer: usize,
        lag: bool,
        how: fn(&mut Mesh<usize>, &NodeId, Incarnation),
    ) {
        let runs = [&self.nodes[peer].run, &self.earlier[peer]];
        let run = runs[usize::from(lag)].clone();
        let links = self.links(node, peer);
        let this = &mut self.nodes[node];
        let is_over = |kept: &NodeRun| kept.incarnation <= run.incarnation;
        if this.kept.get(&peer).is_some_and(is_over) {
            this.kept.remove(&peer);
        }
        let known = this.mesh.peers.get(&run.node);
        let is_back = known.and_then(|known| known.incarnation) > Some(run.incarnation);
        let was_open = this.lanes.entry(run.node.clone()).or_default().open;
        how(&mut this.mesh, &run.node, run.incarnation);
        self.perform(node);
        let is_open = self.nodes[node].lanes[&run.node].open;
        assert_eq!(is_open, is_back && was_open);
        if is_back {
            assert_eq!(self.links(node, peer), links, "a later run keeps its link");
        }
    }

    fn gossip(&mut self, node: usize, place: usize) {
        let message = Bytes::from(vec![place as u8]);
        let this = &mut self.nodes[node];
        if let Some(connection) = this.mesh.link_to(addr_of(place)) {
            self.carry(node, connection, &message);
        } else if this.mesh.wait_for_dial(None, addr_of(place), message) == Gossiped::Waiting {
            this.waiting += 1;
        } else {
            assert_eq!(self.places[place], Some(node), "somebody is there");
        }
        self.perform(node);
    }

    fn restart(&mut self, node: usize, pick: usize) {
        for connection in &mut self.connections {
            connection.vanish(node);
        }
        let is_of_node = |place: &&mut Option<usize>| **place == Some(node);
        self.places
            .iter_mut()
            .filter(is_of_node)
            .for_each(|place| *place = None);
        let taken = [pick, pick / 7].map(|pick| {
            let free = |place: &usize| self.places[*place].is_none();
            let free: Vec<_> = (0..self.places.len()).filter(free).collect();
            let place = free[pick % free.len()];
            self.places[place] = Some(node);
            place
        });
        let later = self.nodes[node].run.incarnation.next();
        let earlier = std::mem::replace(&mut self.nodes[node], Node::new(node, later, taken[0]));
        self.earlier[node] = earlier.run;
    }

    fn due(&self) -> Vec<Due> {
        let mut due = Vec::new();
        for (connection, c) in self.connections.iter().enumerate() {
            let has_mail = |side: &usize| !c.sides[*side].inbox.is_empty();
            let mail = (0..2).filter(has_mail);
            due.extend(mail.map(|side| Due::Message { connection, side }));
        }
        for (node, n) in self.nodes.iter().enumerate() {
            let ready = n
                .dials
                .iter()
                .filter(|(_, state)| **state == Dialling::Asking);
            due.extend(ready.map(|(target, _)| Due::Dial {
                node,
                target: target.clone(),
            }));
        }
        due
    }

    fn go(&mut self, due: Due) {
        match due {
            Due::Message { connection, side } => self.deliver(connection, side),
            Due::Dial { node, target } => self.dial(node, target),
        }
    }

    fn dial(&mut self, node: usize, target: Target) {
        let sought = self.nodes[node].mesh.sought(&target);
        if let Some(sought) = sought.filter(|sought| sought.dials_addr) {
            let state = self.attempt(node, sought.addr, &target);
            self.nodes[node].dials.insert(target, state);
        } else {
            self.nodes[node].dials.remove(&target);
        }
        self.perform(node);
    }

    fn attempt(&mut self, node: usize, addr: SocketAddr, target: &Target) -> Dialling {
        let dialler = &self.nodes[node];
        let found = match (target, self.places[place_of(addr)]) {
            (Target::Address(_), found) => found,
            (Target::Peer(peer), found) => {
                let peer = usize::from(peer.as_str().as_bytes()[0] - b'a');
                let kept = dialler.kept.get(&peer);
                assert!(
                    kept.is_some_and(|kept| kept.addr == addr),
                    "dialled for nobody"
                );
                assert!(self.links(node, peer).is_empty(), "there is a link already");
                found.filter(|found| *found == peer)
            }
        };
        if let Some(found) = found.filter(|found| *found != node) {
            self.nodes[node].believed.insert((found, addr));
            let mut sides = [node, found].map(Side::new);
            sides[0].inbox.push_back(Message::Connected);
            let is_abrupt = self.connections.len().is_multiple_of(2);
            let connection = Connection {
                addr,
                is_abrupt,
                sides,
            };
            self.connections.push(connection);
            return Dialling::Attempting(self.connections.len() - 1);
        }
        self.nodes[node].mesh.end_dial(target, addr, None);
        Dialling::Asking
    }

    fn deliver(&mut self, connection: usize, near: usize) {
        let addr = self.connections[connection].addr;
        let [node, peer] = [near, 1 - near].map(|s| self.connections[connection].sides[s].node);
        let [run, peer] = [node, peer].map(|node| self.nodes[node].run.clone());
        let mesh = &mut self.nodes[node].mesh;
        let side = &mut self.connections[connection].sides[near];
        let Some(message) = side.inbox.pop_front() else {
            return;
        };
        let hello = |number| Message::Hello(run, number);
        let reply = match message {
            Message::Gone => {
                side.up = false;
                if std::mem::take(&mut side.known) {
                    mesh.ended(&peer.node, connection);
                }
                let outcome = side.outcome.clone();
                return self.attempted(node, addr, connection, outcome);
            }
            Message::Ready | Message::ReadySent => {
                let advertised = side.peer.as_ref().unwrap().addr;
                let dialled = (near == 0).then_some(addr);
                if mesh.up(&peer.node, connection, advertised, dialled) {
                    assert!(!side.evicted);
                    side.up = true;
                    return self.linked(node, connection, near, addr);
                }
                Err(CloseCode::Replaced)
            }
            _ if !side.open => return,
            Message::Connected => {
                side.known = true;
                let number = mesh.offer(&peer.node, connection);
                number.map(hello).ok_or(CloseCode::Abandoned)
            }
            Message::Hello(run, number) => {
                let info = node::hello(&run, number);
                side.peer = Some(run);
                side.known = true;
                if near == 0 {
                    mesh.answered(&peer.node, &info, connection).map(|number| {
                        side.number = number;
                        side.inbox.push_front(Message::ReadySent);
                        Message::Ready
                    })
                } else {
                    mesh.answer(&peer.node, &info, connection).map(|number| {
                        side.number = number;
                        hello(number)
                    })
                }
            }
            Message::Closed(code) => {
                let outcome = outcome(code, &peer.node);
                return self.connections[connection].close(near, code, outcome);
            }
        };
        match reply {
            Ok(message) => self.connections[connection].send(1 - near, message),
            Err(code) => self.connections[connection].close(
                near,
                Some(code),
                outcome(Some(code), &peer.node),
            ),
        }
        self.perform(node);
    }

    fn linked(&mut self, node: usize, connection: usize, near: usize, addr: SocketAddr) {
        self.perform(node);
        let other = self.connections[connection].sides[1 - near].node;
        self.assert_link_is_to_kept_run(node, other);
        let (side, this) = (
            &self.connections[connection].sides[near],
            &mut self.nodes[node],
        );
        let peer = side.peer.as_ref().unwrap();
        let lanes = this.lanes.get_mut(&peer.node).unwrap();
        assert!(lanes.open);
        let run = *lanes.run.get_or_insert(peer.incarnation);
        assert_eq!(run, peer.incarnation, "frames of one run went to another");
        assert!(
            lanes.number < side.number,
            "a later link has a higher number"
        );
        lanes.number = side.number;
        if near == 0 {
            assert_eq!(this.mesh.sought(&Target::Address(addr)), None);
            self.attempted(node, addr, connection, DialOutcome::Up);
        }
    }

    /// Ends the attempt that made the connection, if it was this node's and has not ended before.
    fn attempted(&mut self, node: usize, addr: SocketAddr, connection: usize, how: DialOutcome) {
        let Node { dials, mesh, .. } = &mut self.nodes[node];
        if let Some((target, state)) = dials
            .iter_mut()
            .find(|(_, state)| **state == Dialling::Attempting(connection))
        {
            *state = Dialling::Asking;
            match how {
                DialOutcome::Up => {}
                DialOutcome::Superseded(peer) => mesh.found(target, addr, &peer),
                DialOutcome::Failed => mesh.end_dial(target, addr, None),
            }
        }
        self.perform(node);
    }

    /// Performs the effects that a node's mesh has left.
    fn perform(&mut self, node: usize) {
        for effect in self.nodes[node].mesh.effects() {
            let this = &mut self.nodes[node];
            match effect {
                Effect::Close(connection, code) => {
                    let [near, _] = self.ends(node, connection);
                    let side = &mut self.connections[connection].sides[near];
                    assert!(side.known);
                    side.evicted = true;
                    side.up = false;
                    self.connections[connection].close(near, Some(code), DialOutcome::Failed);
                }
                Effect::Review(target) => {
                    this.dials.entry(target).or_insert(Dialling::Asking);
                }
                Effect::TooManyDials(_) => panic!("there are not so many addresses"),
                Effect::Gossip(connection, message) => {
                    this.waiting -= 1;
                    self.carry(node, connection, &message);
                }
                Effect::GossipLost(messages) => this.waiting -= messages,
                Effect::ReviveLanes(peer) => this.lanes.entry(peer).or_default().open = true,
                Effect::ShutLanes { peer, .. } => this.lanes.entry(peer).or_default().open = false,
                Effect::RestartLanes(peer) => this.lanes.entry(peer).or_default().run = None,
                Effect::DropFrames(peer) => this.lanes.entry(peer).or_default().open = false,
                Effect::CheckEnd { .. } => {}
                Effect::RenumberLinks(peer) => {
                    this.lanes.entry(peer).or_default().number = LinkNumber::default();
                }
            }
        }
    }
}
