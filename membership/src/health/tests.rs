use proptest::collection::vec;
use proptest::prelude::*;

use super::tolerance::PATIENCE_MAX;
use super::*;
use crate::exchange::test_node::run;

const INTERVAL: Duration = Duration::from_millis(250);
const USUAL: Duration = Duration::from_millis(1_250);

/// The health of node 0, and what its links would tell it.
struct Observer {
    health: Health,
    unanswered: BTreeMap<NodeRun, Instant>,
    round_trip: Duration,
    now: Instant,
}

#[derive(Debug, Clone)]
enum Event {
    FallsSilent(u8),
    Answers(u8),
    IsReported(u8),
    IsWitnessed(u8, u8),
    Rounds(u8),
    PauseMs(u16),
}

fn peer(n: u8) -> NodeRun {
    run(n, 1)
}

impl Observer {
    fn with_peers(count: u8) -> Self {
        let now = Instant::now();
        let mut health = Health::new(&Config::default(), peer(0), now);
        health.tolerance.nodes = u32::from(count) + 1;
        (1..=count).for_each(|n| health.reached(&peer(n), now));
        Self {
            health,
            unanswered: BTreeMap::new(),
            round_trip: Duration::ZERO,
            now,
        }
    }

    /// Returns a node whose four peers all answer again after these events.
    fn after(history: Vec<Event>) -> Self {
        let mut observer = Self::with_peers(4);
        let events = history.into_iter().chain((1..=4).map(Event::Answers));
        events.for_each(|event| observer.apply(&event));
        observer.round();
        observer
    }

    fn apply(&mut self, event: &Event) {
        match *event {
            Event::FallsSilent(n) => _ = self.unanswered.entry(peer(n)).or_insert(self.now),
            Event::Answers(n) => {
                self.unanswered.remove(&peer(n));
                self.health.reached(&peer(n), self.now);
            }
            Event::IsReported(n) => _ = self.health.reported(&peer(n)),
            Event::IsWitnessed(n, by) => self.health.witnessed(&peer(n), peer(by), self.now),
            Event::Rounds(count) => (0..count).for_each(|_| drop(self.round())),
            Event::PauseMs(ms) => self.now += Duration::from_millis(ms.into()),
        }
    }

    fn round(&mut self) -> Review {
        self.now += INTERVAL;
        let unanswered = |peer: &NodeRun| self.unanswered.get(peer).copied();
        self.health
            .review(unanswered, |_| self.round_trip, self.now)
    }

    /// Lets a peer die. Returns the time until it is down, and how often it was reported.
    fn detect_death(&mut self, n: u8) -> (Duration, usize) {
        self.apply(&Event::FallsSilent(n));
        let mut reports = 0;
        let rounds = (1..1_000).find(|_| {
            reports += self.round().reports.len();
            self.health.status(&peer(n)) == Status::Down
        });
        (INTERVAL * rounds.unwrap(), reports)
    }
}

fn history() -> impl Strategy<Value = Vec<Event>> {
    let peers = || 1..=4_u8;
    let event = prop_oneof![
        peers().prop_map(Event::FallsSilent),
        peers().prop_map(Event::Answers),
        peers().prop_map(Event::IsReported),
        (peers(), peers()).prop_map(|(n, by)| Event::IsWitnessed(n, by)),
        (1..12_u8).prop_map(Event::Rounds),
        prop_oneof![0..2_000_u16, any::<u16>()].prop_map(Event::PauseMs),
    ];
    vec(event, 0..40)
}

proptest! {
    #[test]
    fn after_any_history_a_dead_peer_is_reported_once_and_down_in_time(history in history()) {
        let (time, reports) = Observer::after(history).detect_death(1);
        prop_assert!((USUAL..=PATIENCE_MAX).contains(&time), "{time:?}");
        prop_assert_eq!(reports, 1);
    }

    #[test]
    fn any_history_is_forgotten_after_twenty_quiet_seconds(history in history()) {
        let mut observer = Observer::after(history);
        observer.apply(&Event::Rounds(80));
        prop_assert!(observer.detect_death(1).0 <= USUAL + INTERVAL);
    }

    #[test]
    fn peer_that_answers_is_up_whatever_else_happens(history in history()) {
        let mut observer = Observer::with_peers(4);
        for event in history.iter().filter(|event| !matches!(event, Event::FallsSilent(1))) {
            observer.apply(event);
            prop_assert_eq!(observer.health.status(&peer(1)), Status::Up);
        }
    }

    #[test]
    fn peer_that_one_witness_reaches_stays_live(history in history(), witness in 2..=4_u8) {
        let mut observer = Observer::after(history);
        observer.apply(&Event::FallsSilent(1));
        let mut reports = 0;
        for _ in 0..200 {
            let review = observer.round();
            prop_assert_eq!(review.down, []);
            reports += review.reports.len();
            if review.probes.iter().any(|(_, asked)| asked.contains(&peer(witness))) {
                observer.apply(&Event::IsWitnessed(1, witness));
            }
        }
        prop_assert_eq!(reports, 1);
    }
}

#[test]
fn paused_node_gives_its_peers_time_for_new_links() {
    let mut observer = Observer::with_peers(2);
    observer.apply(&Event::FallsSilent(1));
    observer.apply(&Event::PauseMs(60_000));
    assert_eq!(observer.detect_death(1).0.as_secs(), 4);
}

#[test]
fn late_answer_of_one_peer_gives_all_peers_more_time() {
    let mut observer = Observer::with_peers(3);
    assert_eq!(observer.detect_death(3).0, USUAL);
    for event in [Event::FallsSilent(1), Event::Rounds(4), Event::Answers(1)] {
        observer.apply(&event);
    }
    assert!(observer.detect_death(2).0 > 2 * USUAL);
}

#[test]
fn suspect_of_another_node_gets_the_whole_tolerance_and_is_not_reported_again() {
    let mut observer = Observer::with_peers(2);
    assert!(observer.health.reported(&peer(1)));
    assert!(!observer.health.reported(&peer(1)));
    assert_eq!(observer.detect_death(1), (USUAL, 0));
}

#[test]
fn distant_witness_gets_the_time_to_answer() {
    for (peers, time) in [(2, Duration::from_millis(3_500)), (1, USUAL)] {
        let mut observer = Observer::with_peers(peers);
        observer.round_trip = Duration::from_secs(1);
        assert_eq!(observer.detect_death(1).0, time);
    }
}

#[test]
fn silent_neighbour_is_passed_over() {
    let mut observer = Observer::with_peers(3);
    assert_eq!(observer.round().neighbour, Some(peer(1)));
    observer.apply(&Event::FallsSilent(1));
    assert_eq!(observer.round().neighbour, Some(peer(2)));
}

#[test]
fn suspects_of_a_large_split_take_turns() {
    let mut observer = Observer::with_peers(199);
    (1..=100).for_each(|n| observer.apply(&Event::FallsSilent(n)));
    let mut unprobed = observer.unanswered.clone();
    while observer.health.status(&peer(1)) != Status::Down {
        let probes = observer.round().probes;
        assert!(probes.len() <= PROBES_MAX);
        for (suspect, witnesses) in probes {
            assert!(!observer.unanswered.contains_key(&witnesses[0]));
            unprobed.remove(&suspect);
        }
    }
    assert!(unprobed.is_empty());
}
