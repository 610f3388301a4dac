use std::collections::BTreeMap;
use std::time::Duration;

use tidings::monitoring::Stats;

use crate::journal::{GroundTruth, LinkEnd, Oracle, Phase};

/// In a quiet network each two nodes have a link, which holds and is the same at both ends.
///
/// A link that a Byzantine member relays has to move once one of its ends has caught a liar. `reach`
/// bounds the time for that, and the next link must hold again. A relayed link may also move once after
/// one of its ends has moved a link off TCP, because its packets may be too large for UDP.
#[derive(Debug, Default)]
pub struct Links {
    /// The last link that a host had to another, and when it was first seen.
    ends: BTreeMap<(usize, usize), (LinkEnd, Duration)>,
    /// The number of violations that each host has caught, and when it last changed.
    caught: BTreeMap<usize, (u64, Duration)>,
    /// When each host has last moved a link off TCP.
    left_tcp: BTreeMap<usize, Duration>,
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
                if !link.is_tcp && known[0].is_some_and(|(end, _)| end.is_tcp) {
                    self.left_tcp.insert(host, truth.at);
                }
                self.ends.insert((host, other), (*link, truth.at));
            }
        }
        Ok(())
    }
}

impl Links {
    fn may_move(&self, (link, since): &(LinkEnd, Duration)) -> bool {
        let has_caught = |host| self.caught.get(&host).is_some_and(|(_, at)| at >= since);
        let has_left_tcp = |host| self.left_tcp.get(&host).is_some_and(|at| at > since);
        [link.on, link.to].into_iter().any(|host| {
            link.is_via_liar && has_caught(host) || link.is_relayed && has_left_tcp(host)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::journal::TraceEvent;

    fn link(to: usize, counter: u64) -> LinkEnd {
        let number = serde_json::json!({ "incarnation": 7, "counter": counter });
        LinkEnd {
            on: usize::from(to == 0),
            to,
            incarnation: 7.into(),
            number: serde_json::from_value(number).unwrap(),
            is_tcp: false,
            is_relayed: false,
            is_via_liar: false,
        }
    }

    fn started(hosts: usize) -> GroundTruth {
        let mut truth = GroundTruth::new(hosts);
        let incarnation = 7.into();
        (0..hosts).for_each(|host| truth.apply(&TraceEvent::Started { host, incarnation }));
        truth
    }

    #[test]
    fn relayed_link_may_move_once_after_its_hop_has_left_tcp() {
        let relayed = |counter| LinkEnd {
            is_relayed: true,
            ..link(2, counter)
        };
        for is_tcp in [true, false] {
            let (mut truth, mut links) = (started(3), Links::default());
            let mut check = |phase, ends: [LinkEnd; 2]| {
                truth.apply(&TraceEvent::Phase { phase });
                truth.at += Duration::from_secs(1);
                links.check_links(0, &ends, &truth).is_ok()
            };
            assert!(check(
                Phase::Chaos,
                [
                    LinkEnd {
                        is_tcp,
                        ..link(1, 1)
                    },
                    relayed(2)
                ]
            ));
            assert!(check(Phase::Healing, [link(1, 3), relayed(2)]));
            assert_eq!(check(Phase::Quiet, [link(1, 3), relayed(4)]), is_tcp);
            assert!(!check(Phase::Quiet, [link(1, 3), relayed(5)]));
        }
    }

    #[test]
    fn missing_or_mismatched_link_is_found_in_the_quiet_phase() {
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
            let (mut truth, mut links) = (started(2), Links::default());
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
