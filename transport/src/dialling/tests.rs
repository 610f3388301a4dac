//! Tests of the machine against a network in which each path of each target works or is silent.

use std::time::Duration;

use proptest::prelude::*;
use rand::SeedableRng;

use super::want::{Need, Over, Plan, Via};
use super::*;

struct World {
    machine: Dialling,
    tcp: TcpUse,
    now: Instant,
    /// The path on which each target answers.
    paths: BTreeMap<Target, Via>,
    /// How long a handshake takes that is answered.
    handshake: Duration,
    /// Each attempt with its end, and whether it succeeds.
    running: Vec<(Instant, Attempt, bool)>,
    begun: Vec<Attempt>,
    linked: BTreeMap<Target, Instant>,
}

impl World {
    fn new() -> Self {
        // Leaves room for links that were lost long ago.
        let now = Instant::now() + seconds(100_000);
        Self {
            machine: Dialling::new(&Config::default(), StdRng::seed_from_u64(1), now),
            tcp: TcpUse::AfterFailure,
            now,
            paths: BTreeMap::new(),
            handshake: Duration::from_millis(10),
            running: Vec::new(),
            begun: Vec::new(),
            linked: BTreeMap::new(),
        }
    }

    /// Wants a target, whose last link may have been `lost` some seconds ago.
    fn want(&mut self, n: u16, need: Need, is_live: bool, lost: Option<(u64, Via)>) {
        let want = Want {
            need,
            addr: addr(n),
            incarnation: (n != SEED).then_some(1.into()),
            dials_addr: true,
            is_live,
            lost: lost.map(|(ago, via)| (self.now - seconds(ago), via)),
            suspended_until: None,
        };
        self.linked.remove(&target(n));
        self.machine.set(&target(n), Some(want), self.now);
    }

    /// Polls only after an input, or when the machine has asked for it.
    fn run(&mut self, time: Duration) {
        let end = self.now + time;
        loop {
            let steps = self.machine.poll(self.tcp, self.now);
            steps.attempts.into_iter().for_each(|it| self.begin(it));
            if !steps.inquiry.is_empty() {
                let answer = |peer: NodeId| {
                    let path = self.paths.get(&Target::Peer(peer.clone()));
                    let leads = Leads {
                        direct: vec![addr(NAT)],
                        relayed: vec![addr(RELAY)],
                    };
                    (
                        peer,
                        matches!(path, Some(Via::Nat | Via::Relay)).then_some(leads),
                    )
                };
                self.machine
                    .inquired(steps.inquiry.into_iter().map(answer).collect(), self.now);
                continue;
            }
            if self.now == end {
                return;
            }
            let ends = self.running.iter().map(|(at, ..)| *at);
            self.now = ends.chain(steps.poll_at).fold(end, Instant::min);
            let now = self.now;
            for (_, attempt, succeeds) in self.running.extract_if(.., |(at, ..)| *at <= now) {
                if succeeds {
                    self.machine.pace.record_handshake(self.handshake, now);
                    self.machine.set(&attempt.target, None, now);
                    self.machine.linked(false, now);
                    self.linked.entry(attempt.target.clone()).or_insert(now);
                }
                let outcome = if succeeds {
                    Outcome::Done
                } else {
                    Outcome::Failed
                };
                self.machine.ended(&attempt, outcome, now);
            }
        }
    }

    fn begin(&mut self, attempt: Attempt) {
        let paths = match &attempt.plan {
            Plan::Address { over, .. } => match *over {
                Over::Udp | Over::UdpFromAnotherPort => vec![(Via::Udp, Duration::ZERO)],
                Over::Tcp => vec![(Via::Tcp, Duration::ZERO)],
                Over::UdpThenTcp(head_start) => {
                    assert!(head_start < TIMEOUT, "the peer has closed TCP by then");
                    vec![(Via::Udp, Duration::ZERO), (Via::Tcp, 2 * head_start)]
                }
            },
            Plan::Race(paths) => {
                let via = |to| {
                    if to == addr(NAT) {
                        Via::Nat
                    } else {
                        Via::Relay
                    }
                };
                paths.iter().map(|(to, delay)| (via(*to), *delay)).collect()
            }
            Plan::Ping(patience) => {
                return self.running.push((self.now + *patience, attempt, false));
            }
        };
        for (via, _) in &paths {
            assert!(self.tcp != TcpUse::Only || matches!(via, Via::Tcp | Via::Relay));
        }
        let working = paths
            .iter()
            .find(|(via, _)| self.paths.get(&attempt.target) == Some(via));
        let took = match working {
            Some((_, delay)) => *delay + self.handshake,
            None => paths
                .last()
                .map_or(Duration::ZERO, |(_, delay)| *delay + TIMEOUT),
        };
        self.running
            .push((self.now + took, attempt.clone(), working.is_some()));
        self.begun.push(attempt);
    }

    /// Lets a path work, and returns how long the link takes.
    fn time_to_link(&mut self, n: u16, via: Via) -> Duration {
        let began = self.now;
        self.paths.insert(target(n), via);
        while !self.linked.contains_key(&target(n)) {
            assert!(self.now < began + seconds(600), "no link");
            self.run(seconds(5));
        }
        self.linked[&target(n)] - began
    }
}

fn seconds(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

fn addr(n: u16) -> SocketAddr {
    ([192, 0, 2, 1], n).into()
}

fn target(n: u16) -> Target {
    match n {
        SEED => Target::Address(addr(n)),
        _ => Target::Peer(format!("n{n}").parse().unwrap()),
    }
}

#[derive(Debug, Clone)]
enum Event {
    Want(u16, Need, bool, Option<(u64, Via)>),
    Unwant(u16),
    Works(u16, Via),
    /// The oldest running attempt ends early.
    End(Outcome),
    SlowHandshake(u64),
    Peers(usize),
    Incoming(u16),
    Woken,
    Wait(u64),
}

fn via() -> impl Strategy<Value = Via> {
    prop::sample::select(&[Via::Udp, Via::Tcp, Via::Nat, Via::Relay][..])
}

fn lost() -> impl Strategy<Value = Option<(u64, Via)>> {
    prop::option::of((prop_oneof![0..60u64, 0..10_000u64], via()))
}

fn event() -> impl Strategy<Value = Event> {
    let need =
        prop::sample::select(&[Need::Missing, Need::Stalled, Need::Dormant, Need::Detour][..]);
    let outcomes = vec![
        Outcome::Done,
        Outcome::FoundSelf,
        Outcome::FoundOther,
        Outcome::Suspended(seconds(1_000)),
    ];
    prop_oneof![
        3 => (1..8u16, need, any::<bool>(), lost()).prop_map(|(n, need, is_live, lost)| Event::Want(n, need, is_live, lost)),
        1 => (1..8u16).prop_map(Event::Unwant),
        1 => (2..8u16, via()).prop_map(|(n, via)| Event::Works(n, via)),
        1 => prop::sample::select(outcomes).prop_map(Event::End),
        1 => (0..100u64).prop_map(Event::SlowHandshake),
        1 => (0..1_000usize).prop_map(Event::Peers),
        1 => (0..8u16).prop_map(Event::Incoming),
        1 => Just(Event::Woken),
        3 => prop_oneof![0..500u64, 0..40_000u64].prop_map(Event::Wait),
    ]
}

fn after(history: Vec<Event>, tcp: TcpUse) -> World {
    let mut world = World {
        tcp,
        ..World::new()
    };
    world.want(SEED, Need::Missing, false, None);
    world.want(1, Need::Missing, true, None);
    for event in history {
        let now = world.now;
        match event {
            Event::Want(n, need, is_live, lost) => world.want(n, need, is_live, lost),
            Event::Unwant(n) => _ = world.machine.set(&target(n), None, now),
            Event::Works(n, via) => _ = world.paths.insert(target(n), via),
            Event::End(_) if world.running.is_empty() => {}
            Event::End(outcome) => world
                .machine
                .ended(&world.running.remove(0).1, outcome, now),
            Event::SlowHandshake(took) => world.machine.pace.record_handshake(seconds(took), now),
            Event::Peers(peers) => world.machine.pace.peers = peers,
            Event::Incoming(n) => world.machine.answering(addr(n), now),
            Event::Woken => world.machine.linked(true, now),
            Event::Wait(millis) => world.run(Duration::from_millis(millis)),
        }
    }
    world
}

proptest! {
    #[test]
    fn after_any_history_a_working_path_has_a_link_within_30_seconds(
        history in prop::collection::vec(event(), 0..60), via in via(), is_seed: bool, is_tcp_only: bool,
    ) {
        let is_tcp_only = is_tcp_only && matches!(via, Via::Tcp | Via::Relay);
        let mut world = after(history, if is_tcp_only { TcpUse::Only } else { TcpUse::AfterFailure });
        let n = if is_seed && matches!(via, Via::Udp | Via::Tcp) { SEED } else { 1 };
        match world.machine.schedules.get(&target(n)).map(|it| it.want) {
            Some(want) => _ = world.machine.set(&target(n), Some(Want { need: Need::Missing, ..want }), world.now),
            None => world.want(n, Need::Missing, false, None),
        }
        let took = world.time_to_link(n, via);
        prop_assert!(took <= seconds(30), "{took:?}");
    }

    #[test]
    fn after_any_history_an_idle_node_forgets_it_and_sleeps(history in prop::collection::vec(event(), 0..30)) {
        let mut world = after(history, TcpUse::AfterFailure);
        (0..8).for_each(|n| _ = world.machine.set(&target(n), None, world.now));
        world.begun.clear();
        world.run(seconds(40));
        prop_assert!(world.begun.is_empty() && world.machine.schedules.is_empty());
        prop_assert_eq!(world.machine.pace.turn(world.now), TURN_MIN);
        prop_assert_eq!(world.machine.poll(world.tcp, world.now).poll_at, None);
    }
}

#[test]
fn dead_addresses_delay_neither_a_seed_nor_a_recently_lost_peer() {
    for dead in [None, Some((100, Via::Udp)), Some((45, Via::Relay))] {
        for (n, lost) in [(SEED, None), (1, Some((45, Via::Udp)))] {
            let mut world = World::new();
            (2..152).for_each(|n| world.want(n, Need::Missing, false, dead));
            world.run(seconds(1));
            world.want(n, Need::Missing, false, lost);
            assert!(world.time_to_link(n, Via::Udp) < TURN_MIN);
        }
    }
}

#[test]
fn peers_behind_a_restarted_hub_do_not_wait_for_their_private_addresses() {
    let mut world = World::new();
    (2..20).for_each(|n| world.want(n, Need::Missing, false, Some((0, Via::Relay))));
    world.run(seconds(10));
    world.paths.extend((2..20).map(|n| (target(n), Via::Relay)));
    world.run(Duration::from_millis(1_200));
    assert_eq!(world.linked.len(), 18);
}

#[test]
fn slow_handshake_does_not_keep_a_node_from_tcp() {
    let mut world = World::new();
    world.machine.pace.record_handshake(seconds(60), world.now);
    world.want(1, Need::Missing, true, Some((0, Via::Udp)));
    assert!(world.time_to_link(1, Via::Tcp) < seconds(7));
}

#[test]
fn slow_handshake_does_not_delay_tcp_for_a_link_whose_relay_has_gone() {
    let mut world = World::new();
    world.machine.pace.record_handshake(seconds(1), world.now);
    world.want(1, Need::Stalled, true, None);
    assert!(world.time_to_link(1, Via::Tcp) < seconds(1));
}

#[test]
fn last_working_path_comes_first_for_an_hour() {
    for via in [Via::Tcp, Via::Nat, Via::Relay] {
        for (ago, is_first) in [(3_000, true), (4_000, false)] {
            let mut world = World::new();
            world.want(1, Need::Missing, false, Some((ago, via)));
            assert_eq!(world.time_to_link(1, via) < TURN_MIN, is_first);
        }
    }
}

#[test]
fn dormant_link_that_never_wakes_is_replaced_however_many_there_are() {
    for via in [Via::Udp, Via::Nat] {
        let mut world = World::new();
        (1..500).for_each(|n| world.want(n, Need::Dormant, false, Some((0, Via::Udp))));
        assert_eq!(world.time_to_link(1, via).as_secs(), 8);
    }
}

#[test]
fn slow_handshakes_run_one_at_a_time_in_the_order_of_their_wants() {
    let mut world = World {
        handshake: seconds(2),
        ..World::new()
    };
    world.machine.pace.record_handshake(seconds(2), world.now);
    for n in (1..=20).rev() {
        world.want(n, Need::Missing, false, None);
        world.paths.insert(target(n), Via::Udp);
    }
    assert_eq!(world.time_to_link(1, Via::Udp), seconds(40));
    assert_eq!(world.begun.len(), 20);
}

#[test]
fn old_addresses_fade_and_many_cost_no_more_than_a_few() {
    let dials = |peers, ago| {
        let mut world = World::new();
        (1..=peers).for_each(|n| world.want(n, Need::Missing, false, Some((ago, Via::Udp))));
        world.run(seconds(90));
        world.begun.len()
    };
    assert!(dials(1, 10_000) < dials(1, 0) - 4);
    assert!(dials(100, 10_000) <= DOUBTFUL_MAX * 30);
}

#[test]
fn dial_gives_way_to_an_incoming_handshake_only_once() {
    let mut world = World::new();
    world.want(1, Need::Missing, true, None);
    for dials in [0, 1] {
        world.machine.answering(addr(1), world.now);
        world.run(TURN_MIN / 2);
        assert_eq!(world.begun.len(), dials);
    }
}

const SEED: u16 = 0;
const NAT: u16 = 1_000;
const RELAY: u16 = 1_001;
const TIMEOUT: Duration = Duration::from_secs(3);

#[test]
fn revoked_node_dials_rarely_until_it_has_a_new_certificate() {
    let mut world = World::new();
    world.want(SEED, Need::Missing, false, None);
    world.run(Duration::from_millis(1));
    let (_, attempt, _) = world.running.remove(0);
    world.machine.ended(&attempt, Outcome::Revoked, world.now);
    world.run(seconds(100));
    assert_eq!(world.begun.len(), 1);
    world.machine.renewed(world.now);
    assert!(world.time_to_link(SEED, Via::Udp) < seconds(1));
}
