use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use tidings::view::Incarnation;

use crate::journal::{GroundTruth, Oracle, TraceEvent};
use crate::plan::RESOURCES;

/// Once the network is whole, each listener has been notified of all
/// changes since its acknowledgement. While no node dies, leaves or is unreachable for 30 s,
/// no listener is notified of a resource that never changed.
///
/// A change is excused if its host runs no node any more, because then nobody may know of it.
#[derive(Debug, Default)]
pub struct Changes {
    listeners: BTreeMap<usize, Listener>,
    /// The step at which each resource last changed, by the
    /// incarnation of the host where that was published.
    changed: BTreeMap<(u32, usize, Incarnation), u64>,
    any_gone: bool,
    /// Since when the first host has shown the second as down.
    down_since: BTreeMap<(usize, usize), Duration>,
    /// The beginning and the end of the last absence. It goes on if the node has had no time to answer.
    last_absence: BTreeMap<(usize, usize), Range<Duration>>,
}

#[derive(Debug)]
struct Listener {
    host: usize,
    incarnation: Incarnation,
    /// The step at which it was acknowledged.
    since: u64,
    /// The step at which it was last notified of each resource.
    notified: BTreeMap<u32, u64>,
}

/// How long a replica waits for an unreachable node before it notifies its listeners of everything.
const ABSENCE_MAX: Duration = Duration::from_secs(30);
/// The time in which a replica asks a node that has returned, and waits for its answer.
const ANSWER_MAX: Duration = Duration::from_secs(11);

impl Oracle for Changes {
    fn check_event(&mut self, event: &TraceEvent, truth: &GroundTruth) -> Result<(), String> {
        let is_given_up = |since: &Duration| *since + ABSENCE_MAX <= truth.at;
        self.any_gone |= self.down_since.values().any(is_given_up);
        match event {
            TraceEvent::NodeDown { on, host, .. } => {
                let last = self.last_absence.get(&(*on, *host));
                let unanswered = last.filter(|last| truth.at < last.end + ANSWER_MAX);
                let since = unanswered.map_or(truth.at, |last| last.start);
                self.down_since.insert((*on, *host), since);
            }
            TraceEvent::NodeUp { on, host, .. } => {
                if let Some(since) = self.down_since.remove(&(*on, *host)) {
                    self.last_absence.insert((*on, *host), since..truth.at);
                }
            }
            TraceEvent::Listening { listener, host } => {
                if let Some(incarnation) = truth.hosts[*host].running {
                    let state = Listener {
                        host: *host,
                        incarnation,
                        since: truth.step,
                        notified: BTreeMap::new(),
                    };
                    self.listeners.insert(*listener, state);
                }
            }
            TraceEvent::ListeningEnded { listener } => {
                self.listeners.remove(listener);
            }
            TraceEvent::Changed { host, resource } => {
                if let Some(incarnation) = truth.hosts[*host].running {
                    let change = (*resource, *host, incarnation);
                    self.changed.insert(change, truth.step);
                }
            }
            TraceEvent::Told { listener, resource } => {
                let has_changed = self.changed.keys().any(|(changed, ..)| changed == resource);
                if !has_changed && !self.any_gone {
                    return Err(format!(
                        "changes: listener {listener} was told of resource {resource}, which has never changed"
                    ));
                }
                if let Some(state) = self.listeners.get_mut(listener) {
                    state.notified.insert(*resource, truth.step);
                }
            }
            TraceEvent::Crashed { .. } | TraceEvent::Leaving { .. } => self.any_gone = true,
            _ => {}
        }
        Ok(())
    }

    fn finish(&mut self, truth: &GroundTruth) -> Result<(), String> {
        for (number, state) in &self.listeners {
            if truth.hosts[state.host].running != Some(state.incarnation) {
                continue;
            }
            for ((resource, host, _), step) in &self.changed {
                let is_excused = truth.hosts[*host].running.is_none();
                let notified = state.notified.get(resource).copied().unwrap_or(0);
                let concerned = *step >= state.since && *resource < RESOURCES;
                if concerned && notified < *step && !is_excused {
                    return Err(format!(
                        "changes: resource {resource} changed on host {host} at step {step}, and listener \
                         {number} on host {} was last told of it at step {notified}",
                        state.host
                    ));
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn judge(events: &[TraceEvent]) -> Result<(), String> {
        let (mut truth, mut oracle) = (GroundTruth::new(2), Changes::default());
        let started = |host| TraceEvent::Started {
            host,
            incarnation: 1.into(),
        };
        for event in [started(0), started(1)].iter().chain(events) {
            oracle.check_event(event, &truth)?;
            truth.apply(event);
        }
        oracle.finish(&truth)
    }

    #[test]
    fn missing_or_unfounded_notification_is_found() {
        let listening = TraceEvent::Listening {
            listener: 0,
            host: 0,
        };
        let changed = TraceEvent::Changed {
            host: 1,
            resource: 1,
        };
        let notified = |resource| TraceEvent::Told {
            listener: 0,
            resource,
        };
        let trace = |events: &[&TraceEvent]| -> Vec<TraceEvent> {
            events.iter().copied().cloned().collect()
        };
        judge(&trace(&[&changed, &listening])).unwrap();
        judge(&trace(&[&listening, &changed, &notified(1)])).unwrap();
        for wrong in [
            trace(&[&listening, &changed]),
            trace(&[&listening, &changed, &notified(1), &changed]),
            trace(&[&listening, &changed, &notified(1), &notified(2)]),
        ] {
            assert!(judge(&wrong).unwrap_err().starts_with("changes"));
        }
    }
}
