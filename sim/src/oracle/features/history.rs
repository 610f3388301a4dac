use std::collections::{BTreeMap, BTreeSet};

use crate::journal::absences::Run;
use crate::journal::history_event::{HistoryEvent, MessageId};
use crate::journal::job_event::JobEvent;
use crate::journal::{GroundTruth, Oracle, Tally, TraceEvent};
use crate::plan::Plan;
use crate::plan::event::PlanEvent;
use crate::plan::history::{Burst, TOPICS};

/// A reader gets every message exactly once, or a notice.
///
/// At any time, a reader gets the messages of a burst in order, once, and with their true sender. It gets no notice
/// unless the history is small or was cleared, or a node may have lost the rule with its disk.
///
/// At the end, a reader has had each message that was published after its first cursor, or a later notice for that topic. That
/// holds for the messages that any node has, and for those that must have survived: their node still runs, or
/// they were confirmed and no other node has ended. If the history has room, all nodes have all of these. No node has a message that was cleared.
#[derive(Debug, Default)]
pub struct History {
    last: usize,
    is_roomy: bool,
    has_true_clocks: bool,
    diskless: Vec<usize>,
    may_have_lost_rule: bool,
    /// The hosts on which a node has ended, or whose disk has failed.
    ended: BTreeSet<usize>,
    bursts: BTreeMap<u64, Published>,
    readers: BTreeMap<usize, Reader>,
    stored: BTreeMap<usize, BTreeSet<MessageId>>,
    tally: Tally,
}

#[derive(Debug)]
struct Published {
    burst: Burst,
    /// None if its node has begun to leave meanwhile.
    run: Option<Run>,
    /// Whether the burst was confirmed while its node had peers, even unreachable ones, so that a peer must have a copy.
    is_copied: bool,
}

#[derive(Debug, Default)]
struct Reader {
    /// The step at which the reader got its first cursor, and the topic that it reads.
    began: Option<(u64, Option<u32>)>,
    received: BTreeSet<MessageId>,
    /// The step of the last gap notice for each topic. The key `None` is for notices that concern
    /// all topics.
    told: BTreeMap<Option<u32>, u64>,
}

impl History {
    /// Creates the oracle for this plan.
    pub fn new(plan: &Plan) -> Self {
        let events = || plan.event.iter().map(|timed| &timed.event);
        let bursts = events().filter_map(|event| match event {
            PlanEvent::Record(burst) => Some(burst.messages as usize),
            _ => None,
        });
        let last = plan.history.as_ref().map_or(0, |history| history.last);
        Self {
            last,
            is_roomy: bursts.clone().all(|messages| messages > 0) && bursts.sum::<usize>() <= last,
            has_true_clocks: plan.clocks_off_s.iter().all(|seconds| *seconds == 0)
                && !events().any(|event| matches!(event, PlanEvent::StepClock { .. })),
            diskless: plan.diskless.clone(),
            ..Self::default()
        }
    }

    fn check(&mut self, event: &HistoryEvent, truth: &GroundTruth) -> Result<(), String> {
        match *event {
            HistoryEvent::Published(step, burst) => {
                let published = Published {
                    burst,
                    run: truth.run(burst.host),
                    is_copied: false,
                };
                self.bursts.insert(step, published);
            }
            HistoryEvent::Clearing(_) => {}
            HistoryEvent::Confirmed(step) => {
                let has_had_peers =
                    self.ended.is_empty() && truth.hosts.len() > 1 && truth.liars == 0;
                self.bursts
                    .entry(step)
                    .and_modify(|burst| burst.is_copied = has_had_peers);
            }
            HistoryEvent::Began(reader, topic) => {
                self.readers.entry(reader).or_default().began = Some((truth.step, topic))
            }
            HistoryEvent::Received(reader, id @ (step, _), host) => {
                let received = &mut self.readers.entry(reader).or_default().received;
                if received.range(id..(step + 1, 0)).next().is_some() {
                    return Err(format!("reader {reader} got {id:?} twice, or out of order"));
                }
                received.insert(id);
                if self
                    .bursts
                    .get(&step)
                    .is_none_or(|published| host.is_some_and(|host| host != published.burst.host))
                {
                    return Err(format!(
                        "reader {reader} got {id:?} from host {host:?}, which has not published it"
                    ));
                }
            }
            HistoryEvent::Told(reader, topic) => {
                if self.is_roomy && !self.may_have_lost_rule {
                    return Err(format!(
                        "reader {reader} is told of a gap, although the history has all messages"
                    ));
                }
                self.readers
                    .entry(reader)
                    .or_default()
                    .told
                    .insert(topic, truth.step);
            }
            HistoryEvent::Stored(host, ref messages) => {
                _ = self.stored.insert(host, messages.iter().copied().collect())
            }
        }
        Ok(())
    }

    fn check_end(&self, truth: &GroundTruth) -> Result<(), String> {
        let still_runs = |published: &Published| {
            published
                .run
                .is_some_and(|run| truth.run(run.0) == Some(run))
        };
        let mut counts = BTreeMap::<_, usize>::new();
        for (step, published @ Published { burst, .. }) in &self.bursts {
            let has_only_ended = self.ended.iter().all(|host| *host == burst.host);
            let survives = still_runs(published) || published.is_copied && has_only_ended;
            self.tally.add_if(
                survives && !still_runs(published),
                "confirmed history owed after a crash",
            );
            for id @ (_, number) in (0..burst.messages).map(|number| (*step, number)) {
                let topic = burst.topic_of(number);
                let holders = self
                    .stored
                    .iter()
                    .filter(|(_, messages)| messages.contains(&id));
                let holders: Vec<_> = holders.map(|(host, _)| *host).collect();
                for host in &holders {
                    *counts.entry((*host, topic)).or_default() += 1;
                }
                let clears = |later: &Published| {
                    later.burst.messages == 0
                        && later.burst.topic % TOPICS == topic
                        && still_runs(later)
                };
                if self.has_true_clocks
                    && self
                        .bursts
                        .range(step + 1..)
                        .any(|(_, later)| clears(later))
                {
                    self.tally.add("history owed its clearing");
                    if !holders.is_empty() {
                        return Err(format!("hosts {holders:?} have {id:?}, which was cleared"));
                    }
                }
                let is_recorded = !holders.is_empty() || survives && !self.may_have_lost_rule;
                if self.is_roomy && is_recorded && holders.len() < truth.running().count() {
                    return Err(format!("only hosts {holders:?} have {id:?}"));
                }
                if survives || !holders.is_empty() {
                    self.check_readers(id, topic)?;
                }
            }
        }
        match counts.iter().find(|(_, count)| **count > self.last) {
            Some(((host, topic), count)) => {
                Err(format!("host {host} has {count} messages of topic {topic}"))
            }
            None => Ok(()),
        }
    }

    fn check_readers(&self, id @ (step, _): MessageId, topic: u32) -> Result<(), String> {
        for (number, reader) in &self.readers {
            if reader
                .began
                .is_none_or(|(began, own)| began > step || own.is_some_and(|own| own != topic))
            {
                continue;
            }
            let was_told = [None, Some(topic)]
                .iter()
                .any(|topic| reader.told.get(topic) > Some(&step));
            match (reader.received.contains(&id), was_told) {
                (true, _) => self.tally.add("history delivered"),
                (false, true) => self.tally.add("history excused by a notice"),
                (false, false) => {
                    return Err(format!(
                        "reader {number} has neither got {id:?} nor a notice"
                    ));
                }
            }
        }
        Ok(())
    }
}

impl Oracle for History {
    fn check_event(&mut self, event: &TraceEvent, truth: &GroundTruth) -> Result<(), String> {
        match event {
            TraceEvent::History { event } => {
                return self
                    .check(event, truth)
                    .map_err(|problem| format!("history: {problem}"));
            }
            TraceEvent::Crashed { host } | TraceEvent::Leaving { host } => {
                self.ended.insert(*host);
                self.may_have_lost_rule |= self.diskless.contains(host);
            }
            TraceEvent::Job {
                event: JobEvent::DiskReplaced { host, .. },
            } => {
                self.ended.insert(*host);
                self.may_have_lost_rule = true;
            }
            _ => {}
        }
        Ok(())
    }

    fn finish(&mut self, truth: &GroundTruth) -> Result<(), String> {
        self.check_end(truth)
            .map_err(|problem| format!("history: {problem}"))
    }

    fn tally(&self) -> Option<&Tally> {
        Some(&self.tally)
    }
}
