use std::collections::BTreeMap;

use crate::journal::{GroundTruth, Oracle, TraceEvent, watch_replay};

/// A watch reports each join and leave, each node that comes and goes, and the metadata
/// of members, exactly once. At the end the events add up to the ground truth.
#[derive(Debug, Default)]
pub struct Monitor {
    /// The live nodes, the memberships and a hash of
    /// their metadata, as the events on each host add up.
    totals: BTreeMap<usize, (usize, usize, u64)>,
}

impl Oracle for Monitor {
    fn check_event(&mut self, event: &TraceEvent, _: &GroundTruth) -> Result<(), String> {
        match event {
            TraceEvent::Started { host, .. } => {
                self.totals.remove(host);
            }
            TraceEvent::View {
                on,
                nodes,
                members,
                said,
            } => {
                self.totals.insert(*on, (*nodes, *members, *said));
            }
            _ => {}
        }
        Ok(())
    }

    fn finish(&mut self, truth: &GroundTruth) -> Result<(), String> {
        let members = truth.members();
        let said = watch_replay::metadata_hash(
            members.map(|(session, id, _)| (id, truth.metadata(session, id))),
        );
        let expected = (truth.running().count(), truth.members().count(), said);
        for (host, _) in truth.running() {
            let Some(totals) = self.totals.get(&host) else {
                continue;
            };
            if *totals != expected {
                return Err(format!(
                    "monitor: the events on host {host} add up to {totals:?} nodes, members and \
                     what these say, there are {expected:?}"
                ));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn view_that_does_not_match_its_events_is_found() {
        let mut truth = GroundTruth::new(1);
        let mut monitor = Monitor::default();
        let started = TraceEvent::Started {
            host: 0,
            incarnation: 1.into(),
        };
        truth.apply(&started);
        for (members, said, holds) in [(0, 0, true), (1, 0, false), (0, 1, false)] {
            let view = TraceEvent::View {
                on: 0,
                nodes: 1,
                members,
                said,
            };
            monitor.check_event(&view, &truth).unwrap();
            assert_eq!(monitor.finish(&truth).is_ok(), holds);
        }
    }
}
