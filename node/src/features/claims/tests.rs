//! Five arbiters with their quorum, whose changes, questions and answers are delayed at will.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tidings_identity::NodeRun;
use tidings_membership::MemberId;
use tokio::time::Instant;

use super::arbiter::{Arbiter, Effect};
use super::options::ClaimOptions;
use super::ticket::{Name, Ticket};
use super::wire::{ClaimReply, Run};
use crate::features::quorum::lessees::Work;
use crate::features::quorum::participant::{Participant, Role};
use crate::features::quorum::wire::{Kind, Outcome, QuorumAnswer, QuorumQuestion};
use crate::features::resume_key::ResumeKey;

const NODES: usize = 5;
const TTL: Duration = Duration::from_secs(5);

enum Packet {
    Ticket(Ticket),
    Withdrawal(MemberId),
    Question(Vec<(Name, MemberId)>),
    Reply(ClaimReply),
    QuorumQuestion(QuorumQuestion),
    QuorumAnswer(Kind, QuorumAnswer),
}

struct Host {
    run: NodeRun,
    arbiter: Arbiter,
    quorum: Participant,
    /// The ticket of its only claimant, and whether that claimant holds the claim.
    ticket: Option<(Ticket, bool)>,
}

struct World {
    hosts: Vec<Host>,
    /// The name that each host claims. With odd seeds, the names are nested folders.
    names: [Name; NODES],
    /// The packets under way from one node to another, while the two see each other.
    links: BTreeMap<(usize, usize), VecDeque<Packet>>,
    /// Until when each holder believes in its claim. Only releases end that early, because nobody is told of a loss.
    beliefs: BTreeMap<MemberId, Instant>,
    fences: Vec<u64>,
    now: Instant,
    rng: StdRng,
}

fn name() -> Name {
    Name {
        scope: Default::default(),
        topic: "planner".parse().unwrap(),
    }
}

impl Host {
    fn start(index: usize, incarnation: u64, now: Instant) -> Self {
        let run = NodeRun::new(
            format!("n{index}").parse().unwrap(),
            incarnation.into(),
            ([127, 0, 0, 1], 1).into(),
        );
        let key = (run.node.clone(), run.incarnation);
        let nonce = incarnation << 8 | index as u64;
        let mut quorum = Participant::new(key, Role::Ordinary, None, nonce, now);
        quorum.has_searched = incarnation == 1;
        Self {
            quorum,
            arbiter: Arbiter::new(run.node.clone(), now, None),
            run,
            ticket: None,
        }
    }

    fn key(&self) -> Run {
        (self.run.node.clone(), self.run.incarnation)
    }
}

impl World {
    fn new(seed: u64) -> Self {
        let now = Instant::now();
        let hosts = (0..NODES).map(|index| Host::start(index, 1, now)).collect();
        let mut world = Self {
            hosts,
            names: std::array::from_fn(|index| match seed % 2 {
                0 => name(),
                _ => Name {
                    topic: format!("file.src{}", "/a".repeat(index / 2))
                        .parse()
                        .unwrap(),
                    ..name()
                },
            }),
            links: BTreeMap::new(),
            beliefs: BTreeMap::new(),
            fences: Vec::new(),
            now,
            rng: StdRng::seed_from_u64(seed),
        };
        (0..NODES * NODES).for_each(|pair| world.set_link(pair / NODES, pair % NODES, true));
        world
    }

    fn set_link(&mut self, one: usize, other: usize, is_up: bool) {
        for (from, to) in [(one, other), (other, one)] {
            let Ok([sender, receiver]) = self.hosts.get_disjoint_mut([from, to]) else {
                return;
            };
            if !is_up && self.links.remove(&(from, to)).is_some() {
                receiver.arbiter.peer_down(&sender.key(), false);
            } else if is_up && !self.links.contains_key(&(from, to)) {
                self.links.insert((from, to), VecDeque::new());
                receiver.arbiter.peer_up(sender.run.clone());
                if let Some((ticket, _)) = &sender.ticket {
                    receiver
                        .arbiter
                        .add_ticket(self.names[from].clone(), ticket.clone());
                }
            }
            let peers = self.links.keys().filter(|link| link.1 == to);
            let peers = peers.map(|link| self.hosts[link.0].key()).collect();
            self.hosts[to].quorum.set_peers(peers, 0, self.now);
        }
    }

    fn fail(&mut self) {
        let [one, other] = [(); 2].map(|()| self.rng.random_range(0..NODES));
        if self.rng.random_ratio(1, 30) {
            (0..NODES).for_each(|peer| self.set_link(one, peer, false));
            let mut host = Host::start(one, self.hosts[one].run.incarnation.get() + 1, self.now);
            if self.rng.random_ratio(4, 5) {
                let memory = Some(self.hosts[one].quorum.memory());
                host.quorum = Participant::new(
                    host.key(),
                    Role::Ordinary,
                    memory,
                    self.rng.random(),
                    self.now,
                );
            }
            self.hosts[one] = host;
        } else if self.rng.random_ratio(1, 20) {
            (0..NODES * NODES).for_each(|pair| self.set_link(pair / NODES, pair % NODES, true));
        }
        let is_up = self.rng.random_ratio(2, 5);
        self.set_link(one, other, is_up);
    }

    fn broadcast(&mut self, from: usize, packet: impl Fn() -> Packet) {
        self.links
            .range_mut((from, 0)..(from, NODES))
            .for_each(|(_, link)| link.push_back(packet()));
    }

    fn step(&mut self, min_nodes: usize, release_odds: u32) {
        self.now += Duration::from_millis(10);
        for (index, host) in self.hosts.iter_mut().enumerate() {
            host.arbiter
                .advance(self.now, Duration::from_hours(index as u64));
        }
        let [from, to] = [(); 2].map(|()| self.rng.random_range(0..NODES));
        match self.hosts[to].ticket.clone() {
            None => {
                let options = ClaimOptions {
                    min_nodes: min_nodes.try_into().unwrap(),
                    waits: self.rng.random(),
                    ..ClaimOptions::default()
                };
                let key = (1, MemberId::from_bytes(self.rng.random()));
                let ticket = self.hosts[to]
                    .arbiter
                    .enter(key, &self.names[to], None, &options)
                    .unwrap();
                self.broadcast(to, || Packet::Ticket(ticket.clone()));
                self.hosts[to].ticket = Some((ticket, false));
            }
            Some((ticket, true)) if self.rng.random_ratio(1, release_odds) => {
                self.beliefs.remove(&ticket.id);
                self.hosts[to].arbiter.release((1, ticket.id));
            }
            Some(_) => {}
        }
        while self.rng.random_ratio(9, 10)
            && let Some(packet) = self
                .links
                .get_mut(&(from, to))
                .and_then(VecDeque::pop_front)
        {
            self.deliver(from, to, packet);
        }
        (0..NODES).for_each(|index| self.settle(index));
        self.beliefs.retain(|_, until| self.now < *until);
    }

    fn deliver(&mut self, from: usize, to: usize, packet: Packet) {
        let sender = self.hosts[from].key();
        let name = self.names[from].clone();
        let Host {
            arbiter, quorum, ..
        } = &mut self.hosts[to];
        match packet {
            Packet::QuorumQuestion(question) => {
                arbiter.note_answer(&sender.0);
                let kind = question.kind();
                let answer =
                    Packet::QuorumAnswer(kind, quorum.answer(&sender, question, Some(0), self.now));
                self.links.get_mut(&(to, from)).unwrap().push_back(answer);
            }
            Packet::QuorumAnswer(kind, answer) => {
                quorum.receive(&sender, kind, Outcome::Answered(answer.into()), self.now)
            }
            Packet::Ticket(ticket) => arbiter.add_ticket(name, ticket),
            Packet::Withdrawal(id) => arbiter.remove_ticket(name, &sender.0, id),
            Packet::Reply(reply) => arbiter.receive(&sender.0, Some(reply)),
            Packet::Question(tickets) => self
                .links
                .get_mut(&(to, from))
                .unwrap()
                .push_back(Packet::Reply(arbiter.answer(&sender, &tickets))),
        }
    }

    fn step_quorum(&mut self, index: usize) {
        let now = self.now;
        if std::mem::take(&mut self.hosts[index].arbiter.wants_lease) {
            self.hosts[index]
                .quorum
                .want(Work::CLAIMS, now + Duration::from_secs(3));
        }
        for (run, question) in self.hosts[index].quorum.step(now) {
            let to = self
                .hosts
                .iter()
                .position(|host| host.key() == run)
                .unwrap();
            if let Some(link) = self.links.get_mut(&(index, to)) {
                link.push_back(Packet::QuorumQuestion(question));
            } else {
                let (quorum, kind) = (&mut self.hosts[index].quorum, question.kind());
                let answer = quorum.answer(&run, question, Some(0), now);
                quorum.receive(&run, kind, Outcome::Answered(answer.into()), now);
            }
        }
        let host = &mut self.hosts[index];
        host.arbiter
            .set_lease(Arc::new(host.quorum.lease().clone()));
    }

    fn settle(&mut self, index: usize) {
        self.step_quorum(index);
        self.hosts[index].arbiter.review_due(usize::MAX);
        for effect in std::mem::take(&mut self.hosts[index].arbiter.effects) {
            let (ticket, _) = self.hosts[index].ticket.take().unwrap();
            match effect {
                Effect::Grant(.., terms) => {
                    self.fences.extend(terms.fence);
                    let ticket = Ticket { terms, ..ticket };
                    self.broadcast(index, || Packet::Ticket(ticket.clone()));
                    self.hosts[index].ticket = Some((ticket, true));
                }
                Effect::End(..) | Effect::Update(..) => {
                    self.hosts[index].ticket = Some((ticket, false))
                }
                Effect::Withdraw(_, id) => self.broadcast(index, || Packet::Withdrawal(id)),
            }
        }
        if let Some((ticket, true)) = &self.hosts[index].ticket {
            self.beliefs.insert(ticket.id, self.now + TTL);
        }
        for (run, tickets) in self.hosts[index].arbiter.polls.questions(self.now) {
            let to = self.hosts.iter().position(|host| host.run == run).unwrap();
            self.links
                .get_mut(&(index, to))
                .unwrap()
                .push_back(Packet::Question(tickets));
        }
    }
}

#[test]
fn racing_claimants_hold_one_after_another_with_growing_fences() {
    for seed in 0..10 {
        let mut world = World::new(seed);
        for _ in 0..10_000 {
            world.step(1, 3);
            assert!(world.beliefs.len() <= 1, "two holders with seed {seed}");
        }
        assert!(
            world.fences.len() > 20,
            "seed {seed} has {} grants",
            world.fences.len()
        );
        assert!(world.fences.is_sorted_by(|earlier, later| earlier < later));
    }
}

/// Returns the number of grants, or none if two holders have believed in the claim at once.
fn walk_with_faults(seed: u64, min_nodes: usize) -> Option<usize> {
    let mut world = World::new(seed);
    for _ in 0..20_000 {
        world.step(min_nodes, 500);
        if world.rng.random_ratio(1, 100) {
            world.fail();
        }
        if world.beliefs.len() > 1 {
            return None;
        }
    }
    Some(world.fences.len())
}

#[test]
fn majority_has_one_holder_whichever_links_and_nodes_fail() {
    let grants = (0..10).map(|seed| {
        walk_with_faults(seed, 0).unwrap_or_else(|| panic!("two holders with seed {seed}"))
    });
    assert!(grants.sum::<usize>() > 20);
    assert!(
        (0..10).any(|seed| walk_with_faults(seed, 1).is_none()),
        "the faults are too mild to need a majority"
    );
}

#[test]
fn a_peer_without_a_link_is_passed_only_once_its_ticket_has_arrived() {
    let mut now = Instant::now();
    let [mut asker, mut witness, mut unlinked] = [0, 1, 2].map(|index| Host::start(index, 1, now));
    asker.arbiter.peer_up(witness.run.clone());
    asker.arbiter.peer_up(unlinked.run.clone());
    witness.arbiter.peer_up(asker.run.clone());
    witness.arbiter.peer_up(unlinked.run.clone());
    for _ in 0..2 {
        now += Duration::from_secs(10);
        asker.arbiter.advance(now, Duration::ZERO);
        asker.arbiter.receive(&unlinked.run.node, None);
    }
    let [_, later] = [(&mut asker, 0), (&mut unlinked, 1)].map(|(host, byte)| {
        let key = (1, MemberId::from_bytes([byte; 16]));
        let options = ClaimOptions {
            min_nodes: 1_usize.try_into().unwrap(),
            ..ClaimOptions::default()
        };
        let ticket = host.arbiter.enter(key, &name(), None, &options).unwrap();
        witness.arbiter.add_ticket(name(), ticket.clone());
        ticket
    });
    let mut is_granted_after_a_poll = |asker: &mut Host| {
        asker.arbiter.review_due(usize::MAX);
        let mut questions = asker.arbiter.polls.questions(now).into_iter();
        let (_, tickets) = questions.find(|(run, _)| *run == witness.run).unwrap();
        let reply = witness.arbiter.answer(&asker.key(), &tickets);
        asker.arbiter.receive(&witness.run.node, Some(reply));
        asker.arbiter.review_due(usize::MAX);
        matches!(asker.arbiter.effects[..], [Effect::Grant(..)])
    };

    assert!(!is_granted_after_a_poll(&mut asker));
    asker.arbiter.add_ticket(name(), later);
    assert!(is_granted_after_a_poll(&mut asker));
}

#[test]
fn ticket_from_the_other_side_of_a_partition_removes_no_orphan() {
    for (is_witnessed, orphans) in [(true, false), (false, true)] {
        let now = Instant::now();
        let [mut host, mut crashed, other] = [0, 1, 2].map(|index| Host::start(index, 1, now));
        host.arbiter.peer_up(crashed.run.clone());
        host.arbiter.peer_up(other.run.clone());
        let options = ClaimOptions {
            mark: Some(ResumeKey::new("a secret of 16 bytes").unwrap().0),
            resumes: Some(7),
            ..ClaimOptions::default()
        };
        let key = (1, MemberId::from_bytes([1; 16]));
        let resuming = crashed.arbiter.enter(key, &name(), None, &options).unwrap();
        let held = |ticket: &Ticket, number| {
            let mut ticket = ticket.clone();
            ticket.terms.fence = Some(7);
            ticket.terms.number = number;
            ticket
        };
        host.arbiter.add_ticket(name(), held(&resuming, 10));
        host.arbiter.peer_down(&crashed.key(), false);

        let resuming = Ticket {
            node: other.run.node.clone(),
            id: MemberId::from_bytes([2; 16]),
            ..resuming
        };
        if is_witnessed {
            host.arbiter.add_ticket(name(), resuming.clone());
        }
        host.arbiter.add_ticket(name(), held(&resuming, 20));
        assert_eq!(host.arbiter.force_release(&name(), None), orphans);
    }
}

#[test]
fn crash_that_is_noticed_after_a_resumption_and_a_release_leaves_no_orphan() {
    let now = Instant::now();
    let [mut host, mut crashed, mut other] = [0, 1, 2].map(|index| Host::start(index, 1, now));
    let options = ClaimOptions {
        mark: Some(ResumeKey::new("a secret of 16 bytes").unwrap().0),
        resumes: Some(7),
        ..ClaimOptions::default()
    };
    let [_, later] = [(&mut crashed, 1), (&mut other, 2)].map(|(peer, number)| {
        host.arbiter.peer_up(peer.run.clone());
        let key = (1, MemberId::from_bytes([number; 16]));
        let mut ticket = peer.arbiter.enter(key, &name(), None, &options).unwrap();
        host.arbiter.add_ticket(name(), ticket.clone());
        ticket.terms.fence = Some(7);
        ticket.terms.number = number.into();
        host.arbiter.add_ticket(name(), ticket.clone());
        ticket
    });
    host.arbiter.remove_ticket(name(), &later.node, later.id);
    host.arbiter.peer_down(&crashed.key(), false);
    assert!(!host.arbiter.force_release(&name(), None));
}
