use std::assert_matches;

use rand::SeedableRng;

use super::*;
use crate::exchange::test_node::{record_signer, run};
use crate::wire::heartbeat::Heartbeat;
use crate::wire::keys::BUCKETS_KEY;

/// Nodes that know each other's states, and whose probes arrive at once if they have a link.
struct Cluster {
    nodes: Vec<(Rounds, Peers, FixedLinks)>,
    now: Instant,
    /// Each message with the number of its sender.
    sent: Vec<(u8, Outgoing)>,
}

/// The peers without a link, each with the time at which it was lost.
#[derive(Debug, Default)]
struct FixedLinks(BTreeMap<NodeId, Instant>);

impl Links for FixedLinks {
    fn unanswered(&self) -> Vec<(NodeId, Instant)> {
        self.0.clone().into_iter().collect()
    }

    fn is_linked(&self, run: &NodeRun) -> bool {
        !self.0.contains_key(&run.node)
    }
}

const NODES: std::ops::RangeInclusive<u8> = 1..=5;

impl Cluster {
    fn new() -> Self {
        let config = Config::default();
        let now = Instant::now();
        let node = |n| {
            let heartbeat = record_signer(n, 1).heartbeat;
            let rng = StdRng::seed_from_u64(1);
            let mut rounds = Rounds::new(&config, run(n, 1), heartbeat, rng, now);
            rounds.request_pull();
            (
                rounds,
                Peers::new(&config, run(n, 1)),
                FixedLinks::default(),
            )
        };
        Self {
            nodes: NODES.map(node).collect(),
            now,
            sent: Vec::new(),
        }
    }

    fn node(&mut self, n: u8) -> &mut (Rounds, Peers, FixedLinks) {
        &mut self.nodes[usize::from(n - 1)]
    }

    fn cut(&mut self, is_cut: impl Fn(u8, u8) -> bool) {
        let now = self.now;
        for a in NODES {
            let lost = NODES.filter(|&b| is_cut(a, b) || is_cut(b, a));
            self.node(a).2 = FixedLinks(lost.map(|b| (run(b, 1).node, now)).collect());
        }
    }

    fn state(&self, n: u8) -> ObservedNode {
        ObservedNode {
            run: run(n, 1),
            heartbeat: 0,
            is_revoked: false,
            version: 1,
            rewritten_at: 1,
            bytes: 0,
            changes: vec![(BUCKETS_KEY.into(), "1".into())],
            has_buckets: true,
        }
    }

    /// Lets a node take a step, and delivers its probes.
    fn step(&mut self, n: u8, work: impl FnOnce(&mut Round<'_>)) {
        let others = NODES.filter(|other| *other != n);
        let states = others.map(|other| self.state(other)).collect();
        let now = self.now;
        let (rounds, peers, links) = self.node(n);
        let mut round = Round {
            rounds,
            peers,
            links,
            version: 1,
            now,
            outgoing: Vec::new(),
        };
        work(&mut round);
        if round.rounds.pull_at.is_some() {
            round.observe(states);
        }
        for message in round.outgoing {
            if let Outgoing::Probe(to, bytes) = &message {
                self.deliver(n, to, bytes);
            }
            self.sent.push((n, message));
        }
    }

    fn deliver(&mut self, from: u8, to: &NodeRun, bytes: &[u8]) {
        let receiver = NODES.into_iter().find(|n| run(*n, 1) == *to).unwrap();
        let message = match IndirectProbe::read(bytes) {
            Some(probe) => Incoming::Indirect(probe.unwrap()),
            None => Incoming::Direct(Probe::read(bytes).unwrap().unwrap()),
        };
        if self.node(from).2.is_linked(to) {
            self.step(receiver, |round| round.receive(run(from, 1), message));
        }
    }

    /// Runs for so many intervals, and returns how many peers each node then shows.
    fn run(&mut self, intervals: u32) -> Vec<usize> {
        self.sent.clear();
        for _ in 0..intervals {
            self.now += Config::default().interval.get();
            NODES.for_each(|n| self.step(n, |round| round.tick()));
        }
        self.nodes
            .iter()
            .map(|node| node.1.book.live().count())
            .collect()
    }
}

#[test]
fn idle_node_sends_one_probe_in_each_interval_and_nothing_else() {
    let mut cluster = Cluster::new();
    assert_eq!(cluster.run(4), [4; 5]);
    cluster.run(1);
    assert_eq!(cluster.sent.len(), 5);
    for (n, message) in cluster.sent {
        assert_matches!(message, Outgoing::Probe(to, _) if to == run(n % 5 + 1, 1));
    }
}

#[test]
fn node_that_only_one_peer_reaches_stays_in_every_view_until_it_dies() {
    let mut cluster = Cluster::new();
    cluster.run(4);
    cluster.cut(|a, b| a == 1 && b != 3);
    for _ in 0..100 {
        assert_eq!(cluster.run(1), [4; 5]);
    }
    cluster.cut(|a, _| a == 1);
    assert_eq!(cluster.run(12), [0, 3, 3, 3, 3]);
}

#[test]
fn nodes_that_have_only_ever_reached_a_hub_see_each_other() {
    for hub in NODES {
        let mut cluster = Cluster::new();
        cluster.cut(|a, b| a != hub && b != hub);
        assert_eq!(cluster.run(12), [4; 5]);
    }
}

#[test]
fn only_a_running_peer_counts_as_unlinked() {
    let mut cluster = Cluster::new();
    cluster.run(4);
    cluster.cut(|a, b| a == 5 || (a, b) == (1, 2));
    cluster.run(12);
    let needs = NODES.map(|n| cluster.node(n).0.has_unlinked_peer);
    assert_eq!(needs.collect::<Vec<_>>(), [true, true, false, false, false]);
}

#[test]
fn witness_cannot_keep_a_dead_node_alive_by_repeating_its_probe() {
    let mut cluster = Cluster::new();
    cluster.run(4);
    let probe = IndirectProbe {
        origin: run(1, 1),
        heartbeat: Heartbeat { count: 9, token: 9 },
        target: run(2, 1).node,
        is_answer: true,
    };
    cluster.cut(|a, _| a == 1);
    for _ in 0..12 {
        cluster.deliver(3, &run(2, 1), &probe.write());
        cluster.run(1);
    }
    assert_eq!(cluster.run(1), [0, 3, 3, 3, 3]);
}
