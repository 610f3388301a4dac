use std::collections::BTreeMap;

use tidings::MemberId;
use tidings::monitoring::Stats;
use tidings::view::Incarnation;

use crate::journal::{GroundTruth, Oracle, SessionNumber, TraceEvent};
use crate::plan::event::Reach;

/// Once a subscription barrier has returned, each node that confirmed the
/// subscription shows its member whenever it publishes. (`delivery` and `gaps`
/// check that messages to shown members arrive, or that their loss is reported.)
///
/// A node is excused if it has declared the member's node dead since the barrier began. A
/// session that does not read, or whose host is frozen, learns of a disconnection only when it reads on. So it is
/// excused if its node has disconnected a slow session since this one was opened.
#[derive(Debug, Default)]
pub struct Barrier {
    /// The members that an incarnation of a host must show.
    confirmed: BTreeMap<(usize, Incarnation), BTreeMap<MemberId, Confirmed>>,
    /// The step at which a host last declared another
    /// one dead. The key has the reporting host first.
    down: BTreeMap<(usize, usize), u64>,
    /// The messages that a host published without showing a confirmed member.
    suspicions: Vec<Suspicion>,
    /// The messages that each host has dropped with slow sessions, and the step at which that last changed.
    cut_off: BTreeMap<(usize, Incarnation), (u64, u64)>,
}

#[derive(Debug, Clone, Copy)]
struct Confirmed {
    session: SessionNumber,
    /// The step at which the barrier began.
    since: u64,
}

/// A possible violation. It is none if it turns out that the node has
/// just declared the other one dead, or that the session has ended.
#[derive(Debug)]
struct Suspicion {
    on: usize,
    host: usize,
    session: SessionNumber,
    /// Whether there was time for that to be recorded.
    is_old: bool,
    /// False once the counters of the session's node rule that out.
    may_be_cut_off: bool,
    text: String,
}

impl Suspicion {
    /// Returns whether the session may have been disconnected, and has had no chance to learn of it.
    fn is_excused(&self, truth: &GroundTruth) -> bool {
        let session = &truth.sessions[self.session];
        let has_ended = truth.run(session.host) != Some(session.run());
        self.may_be_cut_off && (session.is_paused || truth.hosts[session.host].frozen || has_ended)
    }
}

impl Oracle for Barrier {
    fn check_event(&mut self, event: &TraceEvent, truth: &GroundTruth) -> Result<(), String> {
        match event {
            TraceEvent::NodeDown { on, host, .. } => {
                self.down.insert((*on, *host), truth.step + 1);
                self.suspicions
                    .retain(|one| (one.on, one.host) != (*on, *host));
            }
            TraceEvent::Ended { session, .. } => {
                self.suspicions.retain(|one| one.session != *session);
            }
            TraceEvent::Everywhere {
                session,
                since,
                members,
                runs,
                ..
            } => {
                for run in runs {
                    let confirmed = self.confirmed.entry(*run).or_default();
                    for member in members {
                        let (session, since) = (*session, *since);
                        confirmed.insert(*member, Confirmed { session, since });
                    }
                }
            }
            TraceEvent::Published { .. } => self.check_published(event, truth),
            _ => {}
        }
        Ok(())
    }

    fn check_counters(
        &mut self,
        host: usize,
        stats: &Stats,
        truth: &GroundTruth,
    ) -> Result<(), String> {
        let dropped = stats.dropped_slow_subscriber;
        if let Some(run) = truth.run(host)
            && dropped > self.cut_off.get(&run).map_or(0, |(count, _)| *count)
        {
            self.cut_off.insert(run, (dropped, truth.step));
        }
        for suspicion in &mut self.suspicions {
            let session = &truth.sessions[suspicion.session];
            if truth.run(host) == Some(session.run()) {
                let last = self.cut_off.get(&session.run());
                suspicion.may_be_cut_off &= last.is_some_and(|(_, step)| *step >= session.opened);
            }
            if suspicion.on != host || suspicion.is_excused(truth) {
                continue;
            }
            if suspicion.is_old {
                return Err(suspicion.text.clone());
            }
            suspicion.is_old = true;
        }
        Ok(())
    }

    fn finish(&mut self, truth: &GroundTruth) -> Result<(), String> {
        match self.suspicions.iter().find(|one| !one.is_excused(truth)) {
            Some(suspicion) => Err(suspicion.text.clone()),
            None => Ok(()),
        }
    }
}

impl Barrier {
    fn check_published(&mut self, event: &TraceEvent, truth: &GroundTruth) {
        let TraceEvent::Published {
            session: from,
            number,
            topic,
            reach: reach @ (Reach::All | Reach::Others),
            shown,
            ..
        } = event
        else {
            return;
        };
        let publisher = &truth.sessions[*from];
        let on = publisher.host;
        let confirmed = self.confirmed.get(&(on, publisher.incarnation));
        for (member, Confirmed { session, since }) in confirmed.into_iter().flatten() {
            let receiver = &truth.sessions[*session];
            let host = receiver.host;
            let is_there = receiver.members.get(member).is_some_and(|membership| {
                membership.until.is_none() && membership.pattern.matches(topic)
            });
            let was_down = self.down.get(&(on, host)).is_some_and(|at| at > since);
            let is_meant = truth.is_meant(*from, *session, *reach);
            if !is_meant
                || !is_there
                || !truth.is_open(receiver)
                || was_down
                || shown.contains(member)
            {
                continue;
            }
            self.suspicions.push(Suspicion {
                on,
                host,
                session: *session,
                is_old: false,
                may_be_cut_off: true,
                text: format!(
                    "barrier: message {number} of session {from} on {topic}, published on host {on}, is not \
                     meant for session {session} on host {host}, though host {on} had confirmed the \
                     subscription"
                ),
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::oracle::scene;
    use crate::oracle::scene::member;

    type Scene = scene::Scene<Barrier>;

    impl Scene {
        fn confirm(&mut self, since: u64, incarnation: u64) {
            self.record(TraceEvent::Everywhere {
                session: 1,
                since,
                members: vec![member()],
                runs: vec![(0, incarnation.into())],
                lacking: Vec::new(),
            });
        }

        fn publish(&mut self, topic: &str, shown: &[MemberId]) {
            self.record(TraceEvent::Published {
                session: 0,
                number: 0,
                topic: topic.parse().unwrap(),
                reach: Reach::All,
                shown: shown.to_vec(),
                nodes: shown.len(),
                held: 0,
                refused: Vec::new(),
            });
        }

        fn down(&mut self) {
            self.record(TraceEvent::NodeDown {
                on: 0,
                host: 1,
                incarnation: 7.into(),
                members: Vec::new(),
            });
        }

        fn holds(&mut self) -> bool {
            let look = |scene: &mut Self| {
                scene
                    .oracle
                    .check_counters(0, &Stats::default(), &scene.truth)
            };
            let looks = [look(self), look(self), self.oracle.finish(&self.truth)];
            looks.iter().all(Result::is_ok)
        }
    }

    #[test]
    fn confirmed_subscriber_must_be_shown_from_then_on() {
        let mut scene = Scene::with_member();
        scene.publish("a", &[]);
        scene.confirm(5, 7);
        scene.publish("a", &[member()]);
        scene.publish("b", &[]);
        assert!(scene.holds());
        scene.publish("a", &[]);
        assert!(!scene.holds());
    }

    #[test]
    fn confirmation_by_another_incarnation_does_not_count() {
        let mut scene = Scene::with_member();
        scene.confirm(5, 6);
        scene.publish("a", &[]);
        assert!(scene.holds());
    }

    #[test]
    fn node_that_saw_the_subscriber_die_since_the_barrier_began_is_excused() {
        for (since, holds) in [(5, true), (6, false)] {
            let mut scene = Scene::with_member();
            scene.down();
            scene.confirm(since, 7);
            scene.publish("a", &[]);
            assert_eq!(scene.holds(), holds);
        }
        let mut scene = Scene::with_member();
        scene.confirm(5, 7);
        scene.publish("a", &[]);
        scene.down();
        assert!(scene.holds(), "it is told a moment later");
    }

    #[test]
    fn cut_off_session_must_learn_of_it_when_it_reads_again() {
        let mut scene = Scene::with_member();
        scene.confirm(5, 7);
        let reading = |reading| TraceEvent::Reading {
            session: 1,
            reading,
        };
        scene.record(reading(false));
        scene.publish("a", &[]);
        let looks = |scene: &mut Scene| {
            let mut look = || {
                scene
                    .oracle
                    .check_counters(0, &Stats::default(), &scene.truth)
            };
            look().and(look()).is_ok()
        };
        assert!(looks(&mut scene));
        let frozen = |frozen| TraceEvent::Frozen { host: 1, frozen };
        scene.record(frozen(true));
        scene.record(reading(true));
        assert!(looks(&mut scene));
        scene.record(frozen(false));
        assert!(!looks(&mut scene));
        scene.record(TraceEvent::Ended {
            session: 1,
            reason: "it was cut off".into(),
            cut_off: true,
        });
        assert!(scene.holds());
    }

    #[test]
    fn paused_session_is_excused_only_if_its_node_has_disconnected_one() {
        for disconnected in [0, 1] {
            let mut scene = Scene::with_member();
            scene.confirm(5, 7);
            scene.record(TraceEvent::Reading {
                session: 1,
                reading: false,
            });
            scene.publish("a", &[]);
            let mut stats = Stats::default();
            stats.dropped_slow_subscriber = disconnected;
            scene
                .oracle
                .check_counters(1, &stats, &scene.truth)
                .unwrap();
            assert_eq!(scene.holds(), disconnected > 0);
        }
    }

    #[test]
    fn ended_membership_need_not_be_shown() {
        let mut scene = Scene::with_member();
        scene.confirm(5, 7);
        scene.record(TraceEvent::Unsubscribed {
            session: 1,
            member: member(),
        });
        scene.publish("a", &[]);
        assert!(scene.holds());
    }
}
