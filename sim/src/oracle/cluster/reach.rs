use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tidings::monitoring::LinkNumber;
use tidings::view::Incarnation;

use crate::journal::{GroundTruth, LinkEnd, Oracle, Phase, TraceEvent};
use crate::plan::{Plan, SEEDS};

/// The time in which two nodes with a route have a link, and are in each other's views.
const LINK_BOUND: Duration = Duration::from_secs(15);
/// The boot may end with a relayed link while UDP is still being tried. TCP follows within this time.
const FIRST_TCP: Duration = Duration::from_secs(4);
/// A longer pause may cost a node its links.
const PAUSE_MAX: Duration = Duration::from_millis(3_100);

/// Two nodes with a route link in time and stay live for each other, whatever else is broken.
///
/// A *hop* is a path in its usual conditions between two running nodes, one of which can dial the other. A
/// *route* is one hop, or two with a relay. It is *steady* once it has existed for `LINK_BOUND`, or since the
/// boot. A node never calls a peer with a steady route down, even while it is starved itself.
#[derive(Debug, Default)]
pub struct Reach {
    plan: Plan,
    impaired: BTreeSet<(usize, usize)>,
    without_udp: BTreeSet<usize>,
    /// By observer and peer, each peer that a running node has seen, and its incarnation while it is live.
    seen: BTreeMap<(usize, usize), Option<Incarnation>>,
    /// The hops, each in both directions.
    hops: BTreeMap<(usize, usize), Hop>,
    /// The time when each host was last frozen or resumed.
    paused: BTreeMap<usize, Duration>,
    /// The time since which a node has lacked a peer to which it has a route. Each fault clears it.
    lacking: BTreeMap<(usize, usize), Duration>,
}

#[derive(Debug)]
struct Hop {
    has_udp: bool,
    steady_from: Duration,
    /// The last relayed link between its two nodes.
    detour: Option<LinkNumber>,
}

impl Hop {
    /// Records a relayed link. A node waits anew before it tries TCP when its link moves to another relay.
    fn record_detour(&mut self, link: LinkNumber, now: Duration) {
        let has_moved = self.detour.replace(link).is_some_and(|last| last != link);
        if has_moved && !self.has_udp && now < self.steady_from {
            self.steady_from = self.steady_from.max(now + FIRST_TCP);
        }
    }
}

impl Oracle for Reach {
    fn check_event(&mut self, event: &TraceEvent, truth: &GroundTruth) -> Result<(), String> {
        let now = truth.at;
        match *event {
            TraceEvent::Phase {
                phase: Phase::Chaos,
            } => {
                self.update_hops(now, truth);
                for hop in self.hops.values_mut().filter(|hop| !hop.has_udp) {
                    hop.steady_from += FIRST_TCP;
                }
            }
            TraceEvent::Paths {
                ref impaired,
                ref without_udp,
            } => {
                self.impaired.clone_from(impaired);
                self.without_udp.clone_from(without_udp);
                self.update_hops(now + LINK_BOUND, truth);
                self.lacking.clear();
            }
            TraceEvent::Fault { .. } => self.lacking.clear(),
            TraceEvent::Crashed { host } | TraceEvent::Leaving { host } => {
                self.hops.retain(|(a, b), _| *a != host && *b != host);
                if matches!(event, TraceEvent::Leaving { .. }) {
                    // Nobody dials a node that has left, so its next run has to reach a seed.
                    self.seen.retain(|(_, peer), _| *peer != host);
                }
            }
            TraceEvent::Started { host, .. } => self.seen.retain(|(on, _), _| *on != host),
            TraceEvent::Frozen { host, frozen } => {
                let since = self
                    .paused
                    .insert(host, now)
                    .filter(|_| !frozen)
                    .unwrap_or(now);
                self.hops.retain(|(a, b), hop| {
                    *a != host && *b != host || hop.steady_from <= since && now <= since + PAUSE_MAX
                });
            }
            TraceEvent::NodeUp {
                on,
                host,
                incarnation,
            } => _ = self.seen.insert((on, host), Some(incarnation)),
            TraceEvent::NodeDown {
                on,
                host,
                incarnation,
                ..
            } => {
                if let Some(seen) = self.seen.get_mut(&(on, host)) {
                    seen.take_if(|live| *live == incarnation);
                }
                if truth.hosts[host].running == Some(incarnation)
                    && let Some(next) = self.next_hop(on, host, now, truth)
                {
                    return Err(format!(
                        "flicker: host {on} calls host {host} down, although its route over host {next} works"
                    ));
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn check_links(
        &mut self,
        host: usize,
        links: &[LinkEnd],
        truth: &GroundTruth,
    ) -> Result<(), String> {
        if truth.phase == Phase::Boot {
            return Ok(());
        }
        for link in links.iter().filter(|link| link.is_relayed) {
            if let Some(hop) = self.hops.get_mut(&(host, link.to)) {
                hop.record_detour(link.number, truth.at);
            }
        }
        let steady_from = truth.at + LINK_BOUND;
        for (peer, run) in truth.running().filter(|(peer, _)| *peer != host) {
            self.update_hop(host, peer, steady_from);
            let is_linked = links
                .iter()
                .any(|link| (link.to, link.incarnation) == (peer, run));
            if is_linked && self.seen.get(&(host, peer)) == Some(&Some(run))
                || !self.is_awake(host, steady_from, truth)
                || self.next_hop(host, peer, steady_from, truth).is_none()
            {
                self.lacking.remove(&(host, peer));
            } else if *self.lacking.entry((host, peer)).or_insert(truth.at) + LINK_BOUND < truth.at
            {
                let problem = if is_linked {
                    "does not show"
                } else {
                    "has no link to"
                };
                return Err(format!(
                    "reach: host {host} {problem} host {peer} after {LINK_BOUND:?} with a route"
                ));
            }
        }
        Ok(())
    }
}

impl Reach {
    /// Creates the oracle for the topology and the settings of a plan.
    pub fn new(plan: &Plan) -> Self {
        Self {
            plan: plan.clone(),
            ..Self::default()
        }
    }

    fn update_hops(&mut self, steady_from: Duration, truth: &GroundTruth) {
        for (a, _) in truth.running() {
            for (b, _) in truth.running().filter(|(b, _)| *b != a) {
                self.update_hop(a, b, steady_from);
            }
        }
    }

    fn update_hop(&mut self, a: usize, b: usize, steady_from: Duration) {
        let plan = &self.plan;
        let remembers = plan.dead_node_grace_s > plan.chaos_s;
        let can_dial = |from, to| {
            !plan.topology.is_hidden(to)
                && (to < SEEDS || remembers && self.seen.contains_key(&(from, to)))
        };
        let passes =
            |from, to| !self.impaired.contains(&(from, to)) && !plan.expiring.contains(&from);
        let has_udp = !self.without_udp.contains(&a) && !self.without_udp.contains(&b);
        let works = passes(a, b)
            && passes(b, a)
            && (has_udp || plan.tcp)
            && (can_dial(a, b) || can_dial(b, a));
        if !works {
            self.hops.remove(&(a, b));
        } else if self
            .hops
            .get(&(a, b))
            .is_none_or(|hop| hop.has_udp != has_udp)
        {
            self.hops.insert(
                (a, b),
                Hop {
                    has_udp,
                    steady_from,
                    detour: None,
                },
            );
        }
    }

    /// Returns the peer itself or a relay, if there is a route that is steady at this time.
    fn next_hop(&self, on: usize, peer: usize, at: Duration, truth: &GroundTruth) -> Option<usize> {
        let is_steady = |from, to| {
            self.hops
                .get(&(from, to))
                .is_some_and(|hop| hop.steady_from <= at)
                && self.is_awake(to, at, truth)
        };
        let mut relays =
            (0..truth.hosts.len()).filter(|_| self.plan.relay_bytes_per_second_max > 0);
        is_steady(on, peer)
            .then_some(peer)
            .or_else(|| relays.find(|relay| is_steady(on, *relay) && is_steady(*relay, peer)))
    }

    /// Returns whether a host will have recovered from its last pause at this time.
    fn is_awake(&self, host: usize, at: Duration, truth: &GroundTruth) -> bool {
        !truth.hosts[host].frozen
            && self
                .paused
                .get(&host)
                .is_none_or(|last| *last + LINK_BOUND <= at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::oracle::scene::Scene;

    #[test]
    fn only_a_move_to_another_relay_during_the_wait_for_tcp_postpones_a_hop() {
        let link = |counter: u64| {
            let number = serde_json::json!({ "incarnation": 7, "counter": counter });
            serde_json::from_value(number).unwrap()
        };
        for (has_udp, next_link, at, steady_from) in [
            (false, link(2), 3, 7),
            (false, link(1), 3, 4),
            (false, link(2), 5, 4),
            (true, link(2), 3, 4),
        ] {
            let mut hop = Hop {
                has_udp,
                steady_from: FIRST_TCP,
                detour: Some(link(1)),
            };
            hop.record_detour(next_link, Duration::from_secs(at));
            assert_eq!(hop.steady_from, Duration::from_secs(steady_from));
        }
    }

    #[test]
    fn a_link_and_liveness_are_owed_exactly_while_a_route_works() {
        let cut = |paths: &[_]| TraceEvent::Paths {
            impaired: paths.iter().copied().collect(),
            without_udp: BTreeSet::new(),
        };
        let frozen = |host, frozen| TraceEvent::Frozen { host, frozen };
        for (faults, is_owed) in [
            (vec![cut(&[(1, 0)])], true),
            (vec![cut(&[(1, 0), (2, 1)])], false),
            (vec![cut(&[(1, 0)]), TraceEvent::Crashed { host: 2 }], false),
            (vec![frozen(1, true)], false),
            (vec![frozen(0, true), frozen(0, false)], true),
        ] {
            let mut scene = Scene {
                oracle: Reach::default(),
                truth: GroundTruth::new(3),
            };
            let incarnation = 7.into();
            (0..3).for_each(|host| scene.record(TraceEvent::Started { host, incarnation }));
            scene.record(TraceEvent::Phase {
                phase: Phase::Chaos,
            });
            faults.into_iter().for_each(|fault| scene.record(fault));
            let down = TraceEvent::NodeDown {
                on: 0,
                host: 1,
                incarnation,
                members: Vec::new(),
            };
            assert_eq!(scene.try_record(down).is_err(), is_owed);
            assert_eq!(scene.oracle.check_links(1, &[], &scene.truth), Ok(()));
            scene.truth.at += 2 * LINK_BOUND;
            assert_eq!(
                scene.oracle.check_links(1, &[], &scene.truth).is_err(),
                is_owed
            );
        }
    }
}
