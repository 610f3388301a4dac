use std::collections::{BTreeMap, BTreeSet};

use tidings::view::Incarnation;
use tidings::{MemberId, Topic};

use crate::journal::absences::Run;
use crate::journal::{GroundTruth, LinkTraffic, Oracle, SessionNumber, TraceEvent};
use crate::plan::event::Reach;

/// A gap is reported for every message that did not reach a node with a subscriber. Both that node
/// and the publisher's report it, if they are still alive, and the reports match the counters.
///
/// Messages are excused if their node published them after the hold for it had run out, and then
/// died. The others reported a gap at the end of that hold. Until then they need not report one.
///
/// The oracle does not ask which subscribers a node should know, only which ones its view has
/// shown. If a subscriber is no longer shown because its node was declared dead, it still counts.
#[derive(Debug, Default)]
pub struct Gaps {
    /// The session of each membership.
    owners: BTreeMap<MemberId, SessionNumber>,
    /// The members that an incarnation of a host has ever shown.
    known: BTreeSet<(usize, Incarnation, MemberId)>,
    /// The incarnation of a host that another one
    /// considers up. The key has the reporting host first.
    up: BTreeMap<(usize, usize), Incarnation>,
    /// The messages that have not reached all nodes yet, by publisher and number.
    messages: BTreeMap<(SessionNumber, u64), Message>,
    /// The gaps reported so far, by the reporting host, the sending one and the receiving one.
    reported: BTreeMap<(usize, usize, usize), ReportedGaps>,
    /// The messages from another host that a host counts as missing.
    counted: BTreeMap<(usize, usize), u64>,
    /// The hosts whose last node has left in order.
    left: BTreeSet<usize>,
}

#[derive(Debug)]
struct Message {
    step: u64,
    topic: Topic,
    /// The hosts where it must arrive, with the members there.
    waiting: BTreeMap<usize, Vec<(SessionNumber, MemberId)>>,
    /// The hosts that considered the publisher's node up, or still waited for it.
    awaited_by: BTreeSet<usize>,
}

#[derive(Debug, Default, Clone, Copy)]
struct ReportedGaps {
    frames: u64,
    /// Those of them that concern a node that has left. Its peers may have dropped their counts.
    former_frames: u64,
    /// The step at which a gap of unknown size was last reported.
    unknown: Option<u64>,
}

impl Oracle for Gaps {
    fn check_event(&mut self, event: &TraceEvent, truth: &GroundTruth) -> Result<(), String> {
        match event {
            TraceEvent::Started { host, .. } => {
                self.reported.retain(|(on, ..), _| on != host);
                self.up.retain(|(on, _), _| on != host);
                self.counted.retain(|(on, _), _| on != host);
                if self.left.remove(host) {
                    let reports = self.reported.iter_mut();
                    for (_, reported) in reports.filter(|((_, from, _), _)| from == host) {
                        reported.former_frames = reported.frames;
                    }
                }
            }
            TraceEvent::Leaving { host } => _ = self.left.insert(*host),
            TraceEvent::Subscribed {
                session, member, ..
            } => {
                self.owners.insert(*member, *session);
            }
            TraceEvent::NodeUp {
                on,
                host,
                incarnation,
            } => {
                self.up.insert((*on, *host), *incarnation);
            }
            TraceEvent::NodeDown { on, host, .. } => {
                self.up.remove(&(*on, *host));
            }
            TraceEvent::Published { .. } => self.check_published(event, truth),
            TraceEvent::Delivered {
                session,
                from,
                number,
                ..
            } => {
                if let Some(message) = self.messages.get_mut(&(*from, *number)) {
                    message.waiting.remove(&truth.sessions[*session].host);
                    if message.waiting.is_empty() {
                        self.messages.remove(&(*from, *number));
                    }
                }
            }
            TraceEvent::Gap {
                on,
                from,
                to,
                frames,
            } => {
                let reported = self.reported.entry((*on, *from, *to)).or_default();
                match frames {
                    Some(frames) => reported.frames += frames,
                    None => reported.unknown = Some(truth.step + 1),
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn check_traffic(
        &mut self,
        host: usize,
        links: &[LinkTraffic],
        _: &GroundTruth,
    ) -> Result<(), String> {
        // A node no longer counts for a peer that is gone, and its last
        // report may be newer than its last count. So forget the old counts.
        self.counted.retain(|(on, _), _| *on != host);
        let counted = links.iter().map(|link| ((host, link.end.to), link.missing));
        self.counted.extend(counted);
        Ok(())
    }

    fn finish(&mut self, truth: &GroundTruth) -> Result<(), String> {
        for ((host, from), counted) in &self.counted {
            let reported = self.reported.get(&(*host, *from, *host));
            let reported = reported.copied().unwrap_or_default();
            let runs = truth.hosts[*host].running.is_some();
            if runs
                && (reported.frames - reported.former_frames > *counted
                    || reported.unknown.is_none() && reported.frames < *counted)
            {
                return Err(format!(
                    "gaps: host {host} counts {counted} messages from host {from} as missing, and \
                     told {}",
                    reported.frames
                ));
            }
        }
        let mut lost: BTreeMap<(usize, Incarnation, usize), Vec<&Message>> = BTreeMap::new();
        for ((from, _), message) in &self.messages {
            let publisher = &truth.sessions[*from];
            let runs = truth.hosts[publisher.host].running == Some(publisher.incarnation);
            let waiting = message.waiting.iter();
            for (host, members) in
                waiting.filter(|(host, _)| runs || message.awaited_by.contains(host))
            {
                let is_there = |(session, member): &(SessionNumber, MemberId)| {
                    let receiver = &truth.sessions[*session];
                    let membership = receiver.members.get(member);
                    let ended = membership.is_none_or(|member| member.until.is_some());
                    // A mailbox reports its own losses.
                    truth.is_open(receiver) && !ended && receiver.missed == 0
                };
                if members.iter().any(is_there) {
                    let between = (publisher.host, publisher.incarnation, *host);
                    lost.entry(between).or_default().push(message);
                }
            }
        }
        for ((from, run, to), messages) in lost {
            let is_held = |on| truth.absences.may_be_held(on, (from, run), truth.at);
            if truth.run(to).is_some_and(is_held) {
                continue;
            }
            self.check_reported(from, to, to, &messages)?;
            if truth.hosts[from].running == Some(run) {
                self.check_reported(from, to, from, &messages)?;
            }
        }
        Ok(())
    }
}

impl Gaps {
    fn check_published(&mut self, event: &TraceEvent, truth: &GroundTruth) {
        let TraceEvent::Published {
            session: from,
            number,
            topic,
            reach,
            shown,
            ..
        } = event
        else {
            return;
        };
        let publisher = &truth.sessions[*from];
        let (host, run) = (publisher.host, publisher.incarnation);
        let shown: BTreeSet<MemberId> = shown.iter().copied().collect();
        let known = shown.iter().map(|member| (host, run, *member));
        self.known.extend(known);
        if matches!(reach, Reach::Local) {
            return;
        }
        let mut waiting: BTreeMap<usize, Vec<_>> = BTreeMap::new();
        for (session, member) in truth.members_of(topic) {
            let receiver = &truth.sessions[session];
            let is_meant = receiver.host != host && truth.is_meant(*from, session, *reach);
            let is_up = self.up.get(&(host, receiver.host)) == Some(&receiver.incarnation);
            let is_away = !is_up && self.known.contains(&(host, run, member));
            if is_meant && (shown.contains(&member) || is_away) {
                let members = waiting.entry(receiver.host).or_default();
                members.push((session, member));
            }
        }
        if !waiting.is_empty() {
            let ups = self.up.iter();
            let seen_up_by = ups.filter(|((_, by), up)| *by == host && **up == run);
            let holds = |on: &Run| truth.absences.held(*on, (host, run), truth.at).is_some();
            let held_by = truth.running().filter(holds).map(|(on, _)| on);
            let message = Message {
                awaited_by: seen_up_by.map(|((on, _), _)| *on).chain(held_by).collect(),
                step: truth.step + 1,
                topic: topic.clone(),
                waiting,
            };
            self.messages.insert((*from, *number), message);
        }
    }

    fn check_reported(
        &self,
        from: usize,
        to: usize,
        on: usize,
        lost: &[&Message],
    ) -> Result<(), String> {
        let reported = self
            .reported
            .get(&(on, from, to))
            .copied()
            .unwrap_or_default();
        // The publisher's node reports a gap as soon as it declares the
        // peer dead, and loses more messages afterwards. The peer
        // reports its gap when it is back, which is after these losses.
        let is_covered = |message: &&&Message| {
            reported
                .unknown
                .is_some_and(|unknown| on == from || unknown > message.step)
        };
        let uncovered: Vec<_> = lost.iter().filter(|message| !is_covered(message)).collect();
        match uncovered.first() {
            Some(first) if uncovered.len() as u64 > reported.frames => Err(format!(
                "gaps: {} messages from host {from} did not get to host {to}, the first on {} at step \
                 {}, and host {on} was told of {}",
                uncovered.len(),
                first.topic,
                first.step,
                reported.frames
            )),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::oracle::scene::{Scene, member};

    /// Returns whether the oracle accepts these events.
    fn accepts(events: &[TraceEvent]) -> bool {
        let mut scene = Scene::<Gaps>::with_member();
        for (on, host) in [(0, 1), (1, 0)] {
            let incarnation = 7.into();
            scene.record(TraceEvent::NodeUp {
                on,
                host,
                incarnation,
            });
        }
        events.iter().for_each(|event| scene.record(event.clone()));
        scene.oracle.finish(&scene.truth).is_ok()
    }

    fn published(number: u64, shown: &[MemberId]) -> TraceEvent {
        TraceEvent::Published {
            session: 0,
            number,
            topic: "a".parse().unwrap(),
            reach: Reach::All,
            shown: shown.to_vec(),
            nodes: 1,
            held: 0,
            refused: Vec::new(),
        }
    }

    fn delivered(number: u64) -> TraceEvent {
        TraceEvent::Delivered {
            session: 1,
            member: member(),
            from: 0,
            number,
            topic: "a".parse().unwrap(),
        }
    }

    fn gap(on: usize, frames: Option<u64>) -> TraceEvent {
        let (from, to) = (0, 1);
        TraceEvent::Gap {
            on,
            from,
            to,
            frames,
        }
    }

    #[test]
    fn lost_message_must_be_reported_at_both_ends() {
        let one = || published(0, &[member()]);
        assert!(accepts(&[one(), delivered(0)]));
        assert!(!accepts(&[one()]));
        assert!(!accepts(&[one(), gap(0, Some(1))]));
        assert!(!accepts(&[one(), gap(1, Some(1))]));
        assert!(accepts(&[one(), gap(1, Some(1)), gap(0, Some(1))]));
        let two = published(1, &[member()]);
        assert!(!accepts(&[
            one(),
            two.clone(),
            gap(0, Some(2)),
            gap(1, Some(1))
        ]));
        assert!(accepts(&[one(), two, gap(0, Some(2)), gap(1, None)]));
        assert!(
            accepts(&[one(), TraceEvent::Crashed { host: 1 }]),
            "nobody is left to be told"
        );
        assert!(!accepts(&[one(), TraceEvent::Crashed { host: 0 }]));
    }

    #[test]
    fn a_subscriber_on_a_node_taken_for_dead_is_told_afterwards() {
        let down = TraceEvent::NodeDown {
            on: 0,
            host: 1,
            incarnation: 7.into(),
            members: vec![member()],
        };
        let before = [published(0, &[member()]), delivered(0), down, gap(0, None)];
        let after =
            |rest: &[TraceEvent]| accepts(&[&before[..], &[published(1, &[])], rest].concat());
        assert!(!after(&[]));
        assert!(after(&[gap(1, None)]));
        assert!(accepts(&before), "nothing was published");
        assert!(!accepts(
            &[&before[..], &[gap(1, None), published(1, &[])]].concat()
        ));
        assert!(accepts(&[published(0, &[])]), "it was never known");
    }
}
