use std::collections::BTreeMap;
use std::time::Duration;

use tidings::Topic;
use tidings::monitoring::Stats;

use crate::journal::{GroundTruth, Oracle, SessionNumber, SessionState, TraceEvent};

/// The longest wait that mailboxes on the publisher's own node explain. Agents
/// of plans with floods read at once or not at all, which costs half a second.
const LOCAL_WAIT_MAX: Duration = Duration::from_millis(600);

/// No publisher waits for ever. One that publishes as fast as flow control allows has
/// finished once the network has been quiet for a while, even if a subscriber does not read.
///
/// No publisher waits for a node that is down. The oracle cannot see for whom a publisher waits,
/// so it objects only when all other nodes that ever had a member of the topic are down.
#[derive(Debug, Default)]
pub struct Progress {
    /// The topic on which each session published last.
    topics: BTreeMap<SessionNumber, Topic>,
    /// The time since when each publisher waits, or since its host last resumed.
    waiting: BTreeMap<SessionNumber, Duration>,
}

impl Oracle for Progress {
    fn check_event(&mut self, event: &TraceEvent, truth: &GroundTruth) -> Result<(), String> {
        match event {
            TraceEvent::Waiting { session } => _ = self.waiting.insert(*session, truth.at),
            TraceEvent::Flooding { session, .. } => _ = self.waiting.remove(session),
            TraceEvent::Published { session, topic, .. } => {
                self.waiting.remove(session);
                self.topics.insert(*session, topic.clone());
            }
            TraceEvent::Frozen { host, .. } => {
                let waiting = self.waiting.iter_mut();
                let here = waiting.filter(|(session, _)| truth.sessions[**session].host == *host);
                here.for_each(|(_, since)| *since = truth.at);
            }
            _ => {}
        }
        Ok(())
    }

    fn check_counters(
        &mut self,
        host: usize,
        _: &Stats,
        truth: &GroundTruth,
    ) -> Result<(), String> {
        let is_old = |since: Duration| since + LOCAL_WAIT_MAX < truth.at;
        for (session, since) in &self.waiting {
            let publisher = &truth.sessions[*session];
            let runs = truth.is_open(publisher) && !truth.hosts[host].frozen;
            if publisher.host != host || !runs || !is_old(*since) {
                continue;
            }
            let topic = &self.topics[session];
            let is_recipient = |other: &&SessionState| {
                let mut members = other.members.values();
                other.host != host && members.any(|member| member.pattern.matches(topic))
            };
            let is_down = |other: &SessionState| {
                let absence = truth.absences.present(publisher.run(), other.run());
                absence.is_some_and(|absence| is_old(absence.since))
            };
            let mut recipients = truth.sessions.iter().filter(is_recipient).peekable();
            if recipients.peek().is_some() && recipients.all(is_down) {
                return Err(format!(
                    "progress: session {session} on host {host} waits, although all other nodes \
                     with members of {topic} are down"
                ));
            }
        }
        Ok(())
    }

    fn finish(&mut self, truth: &GroundTruth) -> Result<(), String> {
        let stuck = truth
            .sessions
            .iter()
            .position(|session| session.flooding && truth.is_open(session));
        match stuck {
            Some(number) => Err(format!(
                "progress: session {number} on host {} still waits to publish",
                truth.sessions[number].host
            )),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::oracle::scene::{Scene, member};

    #[test]
    fn publisher_may_wait_only_for_a_node_that_is_up() {
        for is_up in [true, false] {
            let mut scene = Scene::<Progress>::with_member();
            scene.record(scene.published(&[member()], 1, 0, &[]));
            scene.record(TraceEvent::Waiting { session: 0 });
            if !is_up {
                scene.take_for_down();
            }
            scene.truth.at += Duration::from_secs(1);
            let checked = scene
                .oracle
                .check_counters(0, &Stats::default(), &scene.truth);
            assert_eq!(checked.is_ok(), is_up);
        }
    }

    #[test]
    fn publisher_still_waiting_at_the_end_is_found_unless_its_node_is_gone() {
        let mut truth = GroundTruth::new(1);
        let events = [
            TraceEvent::Started {
                host: 0,
                incarnation: 1.into(),
            },
            TraceEvent::Opened {
                session: 0,
                host: 0,
                agent: 9,
                scope: tidings::Scope::default(),
                mailbox_messages_max: 1,
                drops_oldest: false,
            },
            TraceEvent::Flooding {
                session: 0,
                flooding: true,
                waits: true,
            },
        ];
        events.iter().for_each(|event| truth.apply(event));
        assert!(Progress::default().finish(&truth).is_err());
        truth.apply(&TraceEvent::Crashed { host: 0 });
        assert!(Progress::default().finish(&truth).is_ok());
    }
}
