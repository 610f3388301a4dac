use std::collections::{BTreeMap, BTreeSet};

use tidings::view::Incarnation;

use crate::journal::{GroundTruth, Oracle, TraceEvent};

/// A burst, and the number of a message in it.
type Value = (u64, u32);

/// The order of kept messages, and their agreement.
///
/// At any time, the messages of a burst arrive in order and once, and no kept copy follows a later
/// message of its burst. A reader on a node that has a value gets the copy before all else.
///
/// At the end, the late readers of all hosts have the same values. Every other reader has received
/// these last. A topic has a value if a node that still runs has ever had one, unless it was cleared.
#[derive(Debug, Default)]
pub struct Kept {
    readers: BTreeMap<u64, Reader>,
    /// The topics of which each incarnation is known to have had a value.
    held: BTreeSet<(usize, Incarnation, u32)>,
    cleared: BTreeSet<u32>,
}

#[derive(Debug)]
struct Reader {
    host: usize,
    incarnation: Incarnation,
    /// The topics whose copy has not come yet, though the node had it.
    owed: BTreeSet<u32>,
    /// By burst, the last number that came straight from the publisher.
    live: BTreeMap<u64, u32>,
    /// By topic.
    last: BTreeMap<u32, Value>,
}

impl Oracle for Kept {
    fn check_event(&mut self, event: &TraceEvent, truth: &GroundTruth) -> Result<(), String> {
        match *event {
            TraceEvent::Kept {
                topic, messages: 0, ..
            } => _ = self.cleared.insert(topic),
            TraceEvent::Kept { host, topic, .. } => {
                let running = truth.hosts[host].running;
                self.held.extend(running.map(|run| (host, run, topic)));
            }
            TraceEvent::ReadingKept { reader, host } => {
                if let Some(incarnation) = truth.hosts[host].running {
                    let held = self
                        .held
                        .range((host, incarnation, 0)..=(host, incarnation, u32::MAX));
                    let held = held.map(|(.., topic)| *topic);
                    let state = Reader {
                        host,
                        incarnation,
                        owed: held.filter(|topic| !self.cleared.contains(topic)).collect(),
                        live: BTreeMap::new(),
                        last: BTreeMap::new(),
                    };
                    self.readers.insert(reader, state);
                }
            }
            TraceEvent::KeptMissed { reader } => _ = self.readers.remove(&reader),
            TraceEvent::KeptReceived {
                reader,
                topic,
                value,
                is_copy,
            } => {
                if let Some(state) = self.readers.get_mut(&reader) {
                    self.held.insert((state.host, state.incarnation, topic));
                    let received = state.receive(topic, value, is_copy);
                    received.map_err(|problem| {
                        format!("kept: reader {reader} got {value:?} {problem}")
                    })?;
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn finish(&mut self, truth: &GroundTruth) -> Result<(), String> {
        let runs = |host: usize, incarnation| truth.hosts[host].running == Some(incarnation);
        let readers = self
            .readers
            .iter()
            .filter(|(_, state)| runs(state.host, state.incarnation));
        let late: BTreeMap<_, _> = readers
            .clone()
            .map(|(number, state)| (state.host, *number))
            .collect();
        let Some(agreed) = late.values().next().map(|first| &self.readers[first].last) else {
            return Ok(());
        };
        for (number, state) in readers {
            let has_all = agreed
                .iter()
                .all(|(topic, value)| state.last.get(topic) == Some(value));
            if !has_all || (late[&state.host] == *number && state.last != *agreed) {
                return Err(format!(
                    "kept: reader {number} on host {} ends with {:?}, another with {agreed:?}",
                    state.host, state.last
                ));
            }
        }
        for (host, incarnation, topic) in &self.held {
            if runs(*host, *incarnation)
                && !self.cleared.contains(topic)
                && !agreed.contains_key(topic)
            {
                return Err(format!(
                    "kept: host {host} had a value of topic {topic}, which is gone"
                ));
            }
        }
        Ok(())
    }
}

impl Reader {
    fn receive(&mut self, topic: u32, (burst, number): Value, is_copy: bool) -> Result<(), &str> {
        let before = self.live.get(&burst).copied();
        if is_copy {
            self.owed.remove(&topic);
        } else {
            self.live.insert(burst, number);
        }
        self.last.insert(topic, (burst, number));
        match is_copy {
            true if before > Some(number) => Err("as a copy after a later message"),
            false if before >= Some(number) => Err("twice, or out of order"),
            false if !self.owed.is_empty() => Err("before the copies that its node had"),
            _ => Ok(()),
        }
    }
}
