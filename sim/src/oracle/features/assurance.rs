use std::collections::{BTreeMap, BTreeSet};

use tidings::MemberId;
use tidings::assured::Outcome;
use tidings::view::Incarnation;

use crate::journal::{
    GroundTruth, LinkEnd, Oracle, Phase, SessionNumber, SessionState, TraceEvent,
};

/// The publisher of an assured message receives true outcomes.
///
/// It gets one outcome for each member that its node showed, in time, and none for anybody else:
///
/// - *Taken*: the agent received the message, unless
///   its session ended or its mailbox dropped the oldest.
/// - *Acknowledged*: the agent did acknowledge it.
/// - *Refused*: the agent did not receive it, and was
///   notified of missed messages unless its session ended.
/// - *Left*: the agent ended its membership, and did not receive the message.
/// - *Died*: its session ended.
/// - *Node lost*: the publisher's node declared the member's node dead.
/// - *Timed out*: the timeout is over.
///
/// While nothing goes wrong, no message times out and no node is lost. A link that a Byzantine member
/// relays stalls when that member is caught. No membership receives a message twice, and a session
/// receives a publisher's messages in order.
#[derive(Debug, Default)]
pub struct Assurance {
    messages: BTreeMap<(SessionNumber, u64), Message>,
    /// The session of each membership.
    owners: BTreeMap<MemberId, SessionNumber>,
    /// The memberships that their sessions have ended.
    left: BTreeSet<MemberId>,
    /// The incarnations that a host considered down.
    down: BTreeSet<(usize, usize, Incarnation)>,
    /// The incarnations, with their hosts, that have entered the view of each host's present node.
    met: BTreeMap<usize, BTreeSet<(usize, Incarnation)>>,
    /// The highest number that a session has received from a publisher.
    newest: BTreeMap<(SessionNumber, SessionNumber), u64>,
    /// The step at which each host was last frozen or resumed.
    frozen: BTreeMap<usize, u64>,
    /// The hosts that have begun to leave, and have not started again.
    leaving: BTreeSet<usize>,
    /// The pairs of hosts whose link a Byzantine member has relayed in the quiet phase.
    via_liar: BTreeSet<(usize, usize)>,
}

#[derive(Debug)]
struct Message {
    step: u64,
    phase: Phase,
    /// The incarnations, with their hosts, that had entered the view of the publisher's node.
    met: BTreeSet<(usize, Incarnation)>,
    shown: BTreeSet<MemberId>,
    timeout_ms: u64,
    delivered: BTreeSet<MemberId>,
    acknowledged: BTreeSet<MemberId>,
    reported: Option<BTreeMap<MemberId, Outcome>>,
    /// Whether the outcomes came while the publisher's node was leaving. The trace no longer has its view then.
    is_resolved_while_leaving: bool,
}

impl Oracle for Assurance {
    fn check_event(&mut self, event: &TraceEvent, truth: &GroundTruth) -> Result<(), String> {
        match event {
            TraceEvent::Subscribed {
                session, member, ..
            } => {
                self.owners.insert(*member, *session);
            }
            TraceEvent::Unsubscribed { member, .. } => {
                self.left.insert(*member);
            }
            TraceEvent::NodeDown {
                on,
                host,
                incarnation,
                ..
            } => {
                self.down.insert((*on, *host, *incarnation));
            }
            TraceEvent::Leaving { host } => _ = self.leaving.insert(*host),
            TraceEvent::NodeUp {
                on,
                host,
                incarnation,
            } => {
                _ = self
                    .met
                    .entry(*on)
                    .or_default()
                    .insert((*host, *incarnation))
            }
            TraceEvent::Started { host, .. } => {
                self.leaving.remove(host);
                self.met.remove(host);
            }
            TraceEvent::Frozen { host, .. } => {
                self.frozen.insert(*host, truth.step);
            }
            TraceEvent::Assured {
                session,
                number,
                shown,
                timeout_ms,
                ..
            } => {
                let met = self.met.get(&truth.sessions[*session].host);
                let message = Message {
                    met: met.cloned().unwrap_or_default(),
                    step: truth.step,
                    phase: truth.phase,
                    shown: shown.iter().copied().collect(),
                    timeout_ms: *timeout_ms,
                    delivered: BTreeSet::new(),
                    acknowledged: BTreeSet::new(),
                    reported: None,
                    is_resolved_while_leaving: false,
                };
                self.messages.insert((*session, *number), message);
            }
            TraceEvent::AssuredDelivered {
                session,
                member,
                from,
                number,
            } => return self.check_delivered((*session, *member), (*from, *number)),
            TraceEvent::Acknowledged {
                member,
                from,
                number,
            } => {
                if let Some(message) = self.messages.get_mut(&(*from, *number)) {
                    message.acknowledged.insert(*member);
                }
            }
            TraceEvent::Resolved {
                session,
                number,
                outcomes,
                took_ms,
            } => return self.check_resolved((*session, *number), outcomes, *took_ms, truth),
            _ => {}
        }
        Ok(())
    }

    fn check_links(
        &mut self,
        _: usize,
        links: &[LinkEnd],
        truth: &GroundTruth,
    ) -> Result<(), String> {
        let relayed = links
            .iter()
            .filter(|link| link.is_via_liar && truth.phase == Phase::Quiet);
        self.via_liar.extend(relayed.map(|link| (link.on, link.to)));
        Ok(())
    }

    fn finish(&mut self, truth: &GroundTruth) -> Result<(), String> {
        for ((from, number), message) in &self.messages {
            let publisher = &truth.sessions[*from];
            let Some(reported) = &message.reported else {
                let lives = truth.hosts[publisher.host].running == Some(publisher.incarnation);
                let is_late = message.phase < Phase::Detection;
                if lives && is_late && !truth.hosts[publisher.host].frozen {
                    return Err(format!(
                        "assurance: session {from} never learned the outcome of message {number}"
                    ));
                }
                continue;
            };
            for (member, outcome) in reported {
                self.check_outcome(publisher, message, (*member, *outcome), truth)
                    .map_err(|why| {
                        format!(
                            "assurance: session {from} was told the outcome {outcome} of message {number} \
                             for member {member}, but {why}"
                        )
                    })?;
            }
        }
        Ok(())
    }
}

impl Assurance {
    fn check_delivered(
        &mut self,
        (session, member): (SessionNumber, MemberId),
        (from, number): (SessionNumber, u64),
    ) -> Result<(), String> {
        let Some(message) = self.messages.get_mut(&(from, number)) else {
            return Err(format!(
                "assurance: session {session} received message {number} of {from}, which was never published"
            ));
        };
        if !message.delivered.insert(member) {
            return Err(format!(
                "assurance: session {session} received message {number} of {from} again for the same \
                 membership {member}"
            ));
        }
        let newest = self.newest.entry((session, from)).or_insert(number);
        if number < *newest {
            return Err(format!(
                "assurance: session {session} received message {number} of {from} after {newest}"
            ));
        }
        *newest = number;
        Ok(())
    }

    fn check_resolved(
        &mut self,
        (from, number): (SessionNumber, u64),
        outcomes: &[(MemberId, Outcome)],
        took_ms: u64,
        truth: &GroundTruth,
    ) -> Result<(), String> {
        let Some(message) = self.messages.get_mut(&(from, number)) else {
            return Err(format!(
                "assurance: session {from} never published message {number}"
            ));
        };
        let reported: BTreeMap<_, _> = outcomes.iter().copied().collect();
        let is_each_once = reported.len() == outcomes.len() && reported.keys().eq(&message.shown);
        if !is_each_once || message.reported.is_some() {
            return Err(format!(
                "assurance: session {from} was told the outcomes {outcomes:?} of message {number}, but \
                 its members were {:?}",
                message.shown
            ));
        }
        let host = truth.sessions[from].host;
        let was_frozen = self.frozen.get(&host);
        let was_frozen = was_frozen.is_some_and(|step| *step >= message.step);
        if took_ms > message.timeout_ms + LATE_MS_MAX && !was_frozen {
            return Err(format!(
                "assurance: session {from} waited {took_ms} ms for message {number}, not {} ms",
                message.timeout_ms
            ));
        }
        let is_early = took_ms < message.timeout_ms;
        if is_early
            && outcomes
                .iter()
                .any(|reported| reported.1 == Outcome::TimedOut)
        {
            return Err(format!(
                "assurance: message {number} of session {from} timed out after {took_ms} ms, \
                 not {} ms",
                message.timeout_ms
            ));
        }
        message.is_resolved_while_leaving = self.leaving.contains(&host);
        message.reported = Some(reported);
        Ok(())
    }

    /// Checks the outcome for one member. Returns the reason if it is wrong.
    fn check_outcome(
        &self,
        publisher: &SessionState,
        message: &Message,
        (member, outcome): (MemberId, Outcome),
        truth: &GroundTruth,
    ) -> Result<(), &'static str> {
        let Some(session) = self.owners.get(&member) else {
            return Err("that member never existed");
        };
        let receiver = &truth.sessions[*session];
        let is_open = truth.is_open(receiver);
        let is_delivered = message.delivered.contains(&member);
        let is_local = receiver.host == publisher.host;
        match outcome {
            Outcome::Taken if is_delivered || !is_open => Ok(()),
            Outcome::Taken if receiver.drops_oldest && receiver.missed > 0 => Ok(()),
            Outcome::Taken => Err("its agent never received it"),
            Outcome::Acknowledged if message.acknowledged.contains(&member) => Ok(()),
            Outcome::Acknowledged => Err("its agent never acknowledged it"),
            Outcome::Refused if is_delivered => Err("its agent received it"),
            Outcome::Refused if receiver.missed > 0 || !is_open => Ok(()),
            Outcome::Refused => Err("its agent was never told of missed messages"),
            Outcome::Left if is_delivered => Err("its agent received it"),
            Outcome::Left if self.left.contains(&member) => Ok(()),
            Outcome::Left => Err("it never ended its membership"),
            Outcome::Died if !is_open => Ok(()),
            Outcome::Died => Err("its session is open"),
            Outcome::NodeLost | Outcome::TimedOut if is_local => Err("it is on the same node"),
            Outcome::TimedOut if self.via_liar.contains(&(publisher.host, receiver.host)) => Ok(()),
            Outcome::NodeLost | Outcome::TimedOut if message.phase == Phase::Quiet && is_open => {
                Err("nothing went wrong")
            }
            Outcome::NodeLost if !message.is_resolved_while_leaving => {
                let run = (publisher.host, receiver.host, receiver.incarnation);
                // A node gets messages before its gossip has arrived, and can be lost without ever entering the view.
                let is_unseen = !message.met.contains(&(receiver.host, receiver.incarnation));
                match self.down.contains(&run) || is_unseen {
                    true => Ok(()),
                    false => Err("its node was never taken for dead"),
                }
            }
            _ => Ok(()),
        }
    }
}

/// The longest delay of outcomes after the timeout, in a simulation where much happens at once.
const LATE_MS_MAX: u64 = 5;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::oracle::scene;
    use crate::oracle::scene::member;

    type Scene = scene::Scene<Assurance>;

    impl Scene {
        /// Session 0 publishes two assured messages for the member.
        fn new() -> Self {
            let mut scene = Self::with_member();
            scene.record(TraceEvent::NodeUp {
                on: 0,
                host: 1,
                incarnation: 7.into(),
            });
            (0..2).for_each(|number| scene.publish(number));
            scene
        }

        fn publish(&mut self, number: u64) {
            self.record(TraceEvent::Assured {
                session: 0,
                number,
                topic: "a".parse().unwrap(),
                shown: vec![member()],
                timeout_ms: 1_000,
                acknowledged: false,
            });
        }

        fn deliver(&mut self, number: u64) -> Result<(), String> {
            self.try_record(TraceEvent::AssuredDelivered {
                session: 1,
                member: member(),
                from: 0,
                number,
            })
        }

        fn tell(&mut self, outcomes: &[Outcome], took_ms: u64) -> Result<(), String> {
            self.try_record(TraceEvent::Resolved {
                session: 0,
                number: 0,
                outcomes: outcomes
                    .iter()
                    .map(|outcome| (member(), *outcome))
                    .collect(),
                took_ms,
            })
        }

        /// Returns whether the oracle accepts this outcome of the first message.
        /// The second one has none, which is excused because host 0 crashes.
        fn holds(mut self, outcome: Outcome) -> bool {
            self.record(TraceEvent::Crashed { host: 0 });
            self.tell(&[outcome], 1_000).unwrap();
            self.oracle.finish(&self.truth).is_ok()
        }
    }

    #[test]
    fn publisher_must_learn_one_outcome_for_each_member_in_time() {
        let reported = |outcomes: &[Outcome], took_ms| Scene::new().tell(outcomes, took_ms);
        assert_eq!(reported(&[Outcome::Taken], 900), Ok(()));
        assert!(reported(&[], 900).is_err());
        assert!(reported(&[Outcome::Taken, Outcome::Taken], 900).is_err());
        assert!(reported(&[Outcome::Taken], 2_000).is_err());
        assert!(reported(&[Outcome::TimedOut], 900).is_err());
        assert_eq!(reported(&[Outcome::TimedOut], 1_000), Ok(()));
        let mut never = Scene::new();
        assert!(never.oracle.finish(&never.truth).is_err());
    }

    #[test]
    fn duplicate_or_reordered_assured_message_is_found() {
        let mut scene = Scene::new();
        assert_eq!(scene.deliver(0), Ok(()));
        assert!(scene.deliver(0).is_err());
        let mut scene = Scene::new();
        assert_eq!(scene.deliver(1), Ok(()));
        assert!(scene.deliver(0).is_err());
    }

    #[test]
    fn outcome_must_match_what_happened() {
        for outcome in [
            Outcome::Taken,
            Outcome::Acknowledged,
            Outcome::Refused,
            Outcome::Left,
            Outcome::Died,
            Outcome::NodeLost,
        ] {
            assert!(!Scene::new().holds(outcome), "{outcome}");
        }
        assert!(Scene::new().holds(Outcome::TimedOut));
        let with = |event: TraceEvent, outcome| {
            let mut scene = Scene::new();
            scene.record(event);
            scene.holds(outcome)
        };
        let mut delivered = Scene::new();
        delivered.deliver(0).unwrap();
        assert!(delivered.holds(Outcome::Taken));
        let acknowledged = TraceEvent::Acknowledged {
            member: member(),
            from: 0,
            number: 0,
        };
        assert!(with(acknowledged, Outcome::Acknowledged));
        let missed = TraceEvent::Missed {
            session: 1,
            count: 1,
        };
        assert!(with(missed.clone(), Outcome::Refused));
        assert!(!with(missed, Outcome::Taken));
        let left = TraceEvent::Unsubscribed {
            session: 1,
            member: member(),
        };
        assert!(with(left.clone(), Outcome::Left));
        assert!(!with(left, Outcome::Died));
        let ended = TraceEvent::Ended {
            session: 1,
            reason: "it died".into(),
            cut_off: false,
        };
        assert!(with(ended.clone(), Outcome::Died));
        assert!(!with(ended, Outcome::Left));
        let down = TraceEvent::NodeDown {
            on: 0,
            host: 1,
            incarnation: 7.into(),
            members: Vec::new(),
        };
        assert!(with(down, Outcome::NodeLost));
        let quiet = TraceEvent::Phase {
            phase: Phase::Quiet,
        };
        let mut scene = Scene::new();
        scene.record(quiet);
        scene.publish(0);
        assert!(!scene.holds(Outcome::TimedOut), "nothing went wrong");
    }
}
