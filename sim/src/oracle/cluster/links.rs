use std::collections::{BTreeMap, BTreeSet};

use tidings::monitoring::LinkNumber;

use crate::journal::{GroundTruth, LinkEnd, Oracle, Phase, TraceEvent};

/// In a quiet network each two nodes have a link, which holds and is the same at both ends.
///
/// A link that a Byzantine member relays is exempt. It has to move as soon as one of its ends catches
/// that member lying, which may happen at any time.
#[derive(Debug, Default)]
pub struct Links {
    /// The link of each pair of hosts, with the lower number first.
    pairs: BTreeMap<(usize, usize), LinkNumber>,
    exempt: BTreeSet<(usize, usize)>,
}

impl Oracle for Links {
    fn check_event(&mut self, event: &TraceEvent, _: &GroundTruth) -> Result<(), String> {
        if matches!(event, TraceEvent::Phase { .. }) {
            *self = Self::default();
        }
        Ok(())
    }

    fn check_links(
        &mut self,
        host: usize,
        links: &[LinkEnd],
        truth: &GroundTruth,
    ) -> Result<(), String> {
        if truth.phase != Phase::Quiet {
            return Ok(());
        }
        let links: BTreeMap<usize, &LinkEnd> = links.iter().map(|link| (link.to, link)).collect();
        for (other, run) in truth.running().filter(|(other, _)| *other != host) {
            let link = links.get(&other).filter(|link| link.incarnation == run);
            let pair = (host.min(other), host.max(other));
            if link.is_some_and(|link| link.is_via_liar) {
                self.exempt.insert(pair);
            }
            if self.exempt.contains(&pair) {
                continue;
            }
            let Some(link) = link else {
                return Err(format!("links: host {host} has no link to host {other}"));
            };
            if *self.pairs.entry(pair).or_insert(link.number) != link.number {
                return Err(format!(
                    "links: the link of host {host} to host {other} has changed, or is not the one that \
                     host {other} has"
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
    fn missing_or_mismatched_link_is_found_in_the_quiet_phase() {
        let link = |to: usize, counter: u64| LinkEnd {
            on: 1 - to,
            to,
            incarnation: 7.into(),
            number: serde_json::from_value(
                serde_json::json!({ "incarnation": 7, "counter": counter }),
            )
            .unwrap(),
            is_via_liar: false,
        };
        let via_liar = LinkEnd {
            is_via_liar: true,
            ..link(1, 3)
        };
        for (phase, ends, holds) in [
            (Phase::Quiet, [vec![link(1, 3)], vec![link(0, 3)]], true),
            (Phase::Quiet, [vec![link(1, 3)], vec![link(0, 2)]], false),
            (Phase::Quiet, [vec![link(1, 3)], vec![]], false),
            (Phase::Quiet, [vec![via_liar], vec![link(0, 2)]], true),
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
        }
    }
}
