use std::collections::BTreeMap;
use std::time::Duration;

use tidings::monitoring::Stats;

use crate::journal::{GroundTruth, LinkEnd, Oracle, Phase};

/// In a quiet network each two nodes have a link, which holds and is the same at both ends.
///
/// A link that a Byzantine member relays has to move once one of its ends has caught a liar. `reach`
/// bounds the time for that, and the next link must hold again.
#[derive(Debug, Default)]
pub struct Links {
    /// The last link that a host had to another, and when it was first seen.
    ends: BTreeMap<(usize, usize), (LinkEnd, Duration)>,
    /// The number of violations that each host has caught, and when it last changed.
    caught: BTreeMap<usize, (u64, Duration)>,
}

impl Oracle for Links {
    fn check_counters(
        &mut self,
        host: usize,
        stats: &Stats,
        truth: &GroundTruth,
    ) -> Result<(), String> {
        let violations = stats.transport.map_or(0, |transport| transport.violations);
        if violations != self.caught.get(&host).map_or(0, |(count, _)| *count) {
            self.caught.insert(host, (violations, truth.at));
        }
        Ok(())
    }

    fn check_links(
        &mut self,
        host: usize,
        links: &[LinkEnd],
        truth: &GroundTruth,
    ) -> Result<(), String> {
        for (other, run) in truth.running().filter(|(other, _)| *other != host) {
            let link = links
                .iter()
                .find(|link| (link.to, link.incarnation) == (other, run));
            let known = [(host, other), (other, host)].map(|end| self.ends.get(&end).copied());
            let mut ends = known.iter().flatten();
            if truth.phase == Phase::Quiet && !ends.clone().any(|end| self.may_move(end)) {
                let Some(link) = link else {
                    return Err(format!("links: host {host} has no link to host {other}"));
                };
                if ends.any(|(end, _)| end.number != link.number) {
                    return Err(format!(
                        "links: the link of host {host} to host {other} has changed, or is not the one that \
                         host {other} has"
                    ));
                }
            }
            if let Some(link) = link.filter(|link| known[0].is_none_or(|(end, _)| end != **link)) {
                self.ends.insert((host, other), (*link, truth.at));
            }
        }
        Ok(())
    }
}

impl Links {
    fn may_move(&self, (link, since): &(LinkEnd, Duration)) -> bool {
        let has_caught = |host| self.caught.get(&host).is_some_and(|(_, at)| at >= since);
        link.is_via_liar && (has_caught(link.on) || has_caught(link.to))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::journal::TraceEvent;

    #[test]
    fn missing_or_mismatched_link_is_found_in_the_quiet_phase() {
        let link = |to: usize, counter: u64| LinkEnd {
            on: 1 - to,
            to,
            incarnation: 7.into(),
            number: serde_json::from_value(
                serde_json::json!({ "incarnation": 7, "counter": counter }),
            )
            .unwrap(),
            is_relayed: false,
            is_via_liar: false,
        };
        let via_liar = LinkEnd {
            is_relayed: true,
            is_via_liar: true,
            ..link(1, 3)
        };
        for (phase, ends, holds) in [
            (Phase::Quiet, [vec![link(1, 3)], vec![link(0, 3)]], true),
            (Phase::Quiet, [vec![link(1, 3)], vec![link(0, 2)]], false),
            (Phase::Quiet, [vec![link(1, 3)], vec![]], false),
            (Phase::Quiet, [vec![via_liar], vec![link(0, 2)]], false),
            (Phase::Healing, [vec![link(1, 3)], vec![]], true),
        ] {
            let (mut truth, mut links) = (GroundTruth::new(2), Links::default());
            for host in 0..2 {
                let incarnation = 7;
                truth.apply(&TraceEvent::Started {
                    host,
                    incarnation: incarnation.into(),
                });
            }
            truth.apply(&TraceEvent::Phase { phase });
            let found = (0..2).find_map(|host| links.check_links(host, &ends[host], &truth).err());
            assert_eq!(found.is_none(), holds, "{found:?}");
            if ends[0] == [via_liar] {
                links.caught.insert(1, (1, truth.at));
                assert!(links.check_links(0, &[], &truth).is_ok());
                assert!(links.check_links(0, &[link(1, 4)], &truth).is_ok());
                assert!(links.check_links(0, &[link(1, 5)], &truth).is_err());
            }
        }
    }
}
