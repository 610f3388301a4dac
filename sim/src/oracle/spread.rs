use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use tidings::{MemberId, Pattern, Topic};

use crate::journal::{GroundTruth, Oracle, SessionNumber, TraceEvent};
use crate::oracle::calm::Calm;
use crate::plan::Plan;

/// While nothing goes wrong, every node shows a subscription within a few round trips, however many
/// others come and go. So the subscription is [owed](super::delivery) every message from then on.
#[derive(Debug)]
pub struct Spread {
    bound: Duration,
    calm: Calm,
    /// The subscriptions that may still be on their way, oldest first.
    recent: VecDeque<(Duration, Subscription)>,
    /// The others, by pattern. Those with wildcards have no key.
    spread: BTreeMap<Option<String>, Vec<Subscription>>,
}

#[derive(Debug)]
struct Subscription {
    session: SessionNumber,
    member: MemberId,
    pattern: Pattern,
}

impl Spread {
    /// Creates the oracle for a plan whose network is sound and has no limit on bandwidth.
    pub fn new(plan: &Plan) -> Self {
        let hops = if plan.topology.is_whole() { 1.0 } else { 2.0 };
        let round_trip_ms = 2.0 * hops * (plan.network.delay_ms + plan.network.jitter_ms);
        let round_trips = match plan.network.jitter_ms > plan.network.delay_ms {
            true => REORDERED_ROUND_TRIPS,
            false => ROUND_TRIPS,
        };
        let bound_ms = round_trips * round_trip_ms + BATCH_MS_PER_NODE * plan.nodes as f64;
        Self {
            bound: Duration::from_secs_f64(bound_ms / 1_000.0),
            ..Self::default()
        }
    }

    /// Returns the subscriptions to this topic that every node must show by now.
    fn due(&mut self, topic: &Topic, now: Duration) -> impl Iterator<Item = &Subscription> {
        while let Some((_, old)) = self.recent.pop_front_if(|(at, _)| *at + self.bound < now) {
            let key = old.pattern.is_literal().then(|| old.pattern.to_string());
            self.spread.entry(key).or_default().push(old);
        }
        let lists = [None, Some(topic.to_string())].map(|key| self.spread.get(&key));
        let all = lists.into_iter().flatten().flatten();
        all.filter(|subscription| subscription.pattern.matches(topic))
    }
}

impl Default for Spread {
    fn default() -> Self {
        Self {
            bound: Duration::from_millis(20),
            calm: Calm::default(),
            recent: VecDeque::new(),
            spread: BTreeMap::new(),
        }
    }
}

impl Oracle for Spread {
    fn check_event(&mut self, event: &TraceEvent, truth: &GroundTruth) -> Result<(), String> {
        self.calm.record(event, truth);
        match event {
            TraceEvent::Subscribed {
                session,
                member,
                pattern,
                ..
            } => {
                let subscription = Subscription {
                    session: *session,
                    member: *member,
                    pattern: pattern.clone(),
                };
                self.recent.push_back((truth.at, subscription));
            }
            TraceEvent::Published {
                session: from,
                number,
                topic,
                reach,
                shown,
                ..
            } if self.calm.holds() => {
                let bound = self.bound;
                let is_missing = |subscription: &&Subscription| {
                    let receiver = &truth.sessions[subscription.session];
                    // A session that does not read may have been cut off without knowing it.
                    truth.is_meant(*from, subscription.session, *reach)
                        && truth.is_open(receiver)
                        && !receiver.is_paused
                        && receiver.members[&subscription.member].until.is_none()
                        && !shown.contains(&subscription.member)
                };
                if let Some(missing) = self.due(topic, truth.at).find(is_missing) {
                    return Err(format!(
                        "spread: message {number} of session {from} on {topic} is not meant for session {}, \
                         which subscribed to {} more than {bound:?} before",
                        missing.session, missing.pattern
                    ));
                }
            }
            _ => {}
        }
        Ok(())
    }
}

/// A change takes half a round trip, and a few more if it must wait for room in QUIC's window.
const ROUND_TRIPS: f64 = 3.0;
/// QUIC takes much reordering for loss, which slows messages and changes alike. Its smallest window then
/// needs this long for the changes of a whole series.
const REORDERED_ROUND_TRIPS: f64 = 30.0;
/// The longest time for which changes gather before they leave, with the resolution of timers.
const BATCH_MS_PER_NODE: f64 = 1.0;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::journal::Phase;
    use crate::oracle::scene::{Scene, member};

    fn calm_scene() -> Scene<Spread> {
        let mut scene = Scene::<Spread>::with_member();
        let phase = Phase::Chaos;
        scene.record(TraceEvent::Phase { phase });
        scene
    }

    #[test]
    fn subscription_must_be_shown_after_a_few_round_trips() {
        let mut scene = calm_scene();
        scene.record(scene.published(&[], 0, 0, &[]));
        scene.truth.at += Duration::from_millis(21);
        scene.record(scene.published(&[member()], 1, 0, &[]));
        assert!(scene.try_record(scene.published(&[], 0, 0, &[])).is_err());
    }

    #[test]
    fn subscription_may_take_longer_after_a_fault() {
        let mut scene = calm_scene();
        scene.take_for_down();
        scene.truth.at += Duration::from_secs(1);
        scene.record(scene.published(&[], 0, 0, &[]));
    }
}
