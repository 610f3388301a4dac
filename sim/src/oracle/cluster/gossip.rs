use crate::journal::{GroundTruth, Oracle, TraceEvent};
use crate::name;
use tidings::monitoring::{GossipFault, Stats};

/// Honest nodes find no fault in each other's gossip, nor anything else wrong on their links.
///
/// They find much wrong with Byzantine members, and blame
/// nobody else for it, whatever these have sent them.
#[derive(Debug, Default)]
pub struct Gossip {
    is_anyone_blamed: bool,
}

impl Oracle for Gossip {
    fn check_event(&mut self, event: &TraceEvent, _: &GroundTruth) -> Result<(), String> {
        let TraceEvent::Blamed { node, why } = event else {
            return Ok(());
        };
        self.is_anyone_blamed = true;
        if name::is_liar(node) {
            return Ok(());
        }
        Err(format!("gossip: the honest node {node} is blamed: {why}"))
    }

    fn check_counters(
        &mut self,
        host: usize,
        stats: &Stats,
        truth: &GroundTruth,
    ) -> Result<(), String> {
        let (faults, values) = (stats.membership.faults, stats.membership.values_malformed);
        // Certificates expire in some runs. A node may still forward
        // records that were signed with one, and does nothing wrong.
        let others = faults.total() - faults.of(GossipFault::Certificate);
        if others > 0 && truth.liars == 0 || values > 0 {
            return Err(format!(
                "gossip: host {host} found {faults:?} in messages of others, and {values} values \
                 that it cannot read"
            ));
        }
        let violations = stats.transport.map_or(0, |transport| transport.violations);
        if violations > 0 && !(truth.liars > 0 && self.is_anyone_blamed) {
            return Err(format!(
                "gossip: peers of host {host} broke the protocol on {violations} links"
            ));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_liars_may_be_blamed() {
        let blamed = |node: &str| TraceEvent::Blamed {
            node: node.into(),
            why: String::new(),
        };
        let judge = |node| Gossip::default().check_event(&blamed(node), &GroundTruth::new(2));
        assert!(judge("liar0").is_ok());
        assert!(judge("n1").is_err());
    }
}
