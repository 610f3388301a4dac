//! Detects failures from gossiped heartbeats.
//!
//! A node counts as running until its heartbeat has stood still for eight times the mean interval
//! between its past heartbeats. So the detector waits longer where the network is slow or lossy.
//! chitchat's own detector works the same way, but gives its verdict only at the pace of its timer.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use chitchat::ChitchatId;
use tidings_identity::NodeRun;
use tokio::time::Instant;

/// The heartbeats of the newest incarnation of each node in gossip.
#[derive(Debug, Default)]
pub(crate) struct Detector(BTreeMap<Arc<str>, Heartbeats>);

#[derive(Debug, Default)]
struct Heartbeats {
    incarnation: u64,
    count: u64,
    /// When the count last advanced. The first count that a node learns may be of any age.
    advanced: Option<Instant>,
    /// The sum and the number of the recent intervals.
    intervals: (Duration, u32),
}

impl Detector {
    /// Records a verified heartbeat. `interval` is that of gossip.
    pub(crate) fn record(
        &mut self,
        node: &ChitchatId,
        count: u64,
        interval: Duration,
        now: Instant,
    ) {
        let known = self.0.entry(Arc::clone(&node.node_id)).or_default();
        if node.generation_id > known.incarnation {
            *known = Heartbeats::default();
            known.incarnation = node.generation_id;
        }
        if node.generation_id < known.incarnation || count <= known.count {
            return;
        }
        if std::mem::replace(&mut known.count, count) == 0 {
            return;
        }
        let elapsed = known.advanced.replace(now).map(|before| now - before);
        // A longer interval, from an absence of the node, would delay the detection of its death.
        if let Some(elapsed) = elapsed.filter(|elapsed| *elapsed <= interval * INTERVALS_MAX) {
            let (sum, samples) = known.intervals;
            known.intervals = match samples {
                ..SAMPLES_MAX => (sum + elapsed, samples + 1),
                _ => (sum / 2 + elapsed, samples / 2 + 1),
            };
        }
    }

    /// Returns whether this incarnation seems to run. After a silence it needs new heartbeats.
    pub(crate) fn judge(&mut self, run: &NodeRun, interval: Duration, now: Instant) -> bool {
        let known = self.0.get_mut(run.node.as_str());
        let Some(known) = known.filter(|known| known.incarnation == run.incarnation.get()) else {
            return false;
        };
        let (sum, samples) = known.intervals;
        let mean = (sum + interval * PRIOR_SAMPLES) / (samples + PRIOR_SAMPLES);
        let is_recent = |advanced| now - advanced <= mean * SILENT_MEANS_MAX;
        let is_running = samples > 0 && known.advanced.is_some_and(is_recent);
        if !is_running {
            known.intervals = Default::default();
        }
        is_running
    }

    /// Forgets the nodes that gossip has forgotten.
    pub(crate) fn retain(&mut self, is_known: impl Fn(&str) -> bool) {
        self.0.retain(|name, _| is_known(name));
    }
}

const SILENT_MEANS_MAX: u32 = 8;
/// The longest time between two heartbeats that counts for the mean, in intervals of gossip.
const INTERVALS_MAX: u32 = 5;
/// The mean begins as if there had been this many intervals of gossip.
const PRIOR_SAMPLES: u32 = 5;
/// After this many intervals, the old ones count half.
const SAMPLES_MAX: u32 = 1_000;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gossip::test_node::{node, run};

    const INTERVAL: Duration = Duration::from_millis(250);

    /// Returns for how long a node seems to run after this many heartbeats at this pace.
    fn patience_after(heartbeats: u64, pace_ms: u64) -> Duration {
        let (mut detector, mut now) = (Detector::default(), Instant::now());
        for count in 1..=heartbeats {
            now += Duration::from_millis(pace_ms);
            detector.record(&node(1, 2), count, INTERVAL, now);
            detector.record(&node(1, 1), count + 5_000, INTERVAL, now);
        }
        assert!(!detector.judge(&run(1, 1), INTERVAL, now));
        let mut silences = (0..).map(|tenths| Duration::from_millis(100 * tenths));
        let is_dead = |silence: &Duration| !detector.judge(&run(1, 2), INTERVAL, now + *silence);
        silences.find(is_dead).unwrap()
    }

    #[test]
    fn patience_follows_the_pace_of_past_heartbeats() {
        assert_eq!(patience_after(2, 250), Duration::ZERO);
        assert_eq!(patience_after(3, 250).as_secs(), 2);
        assert_eq!(patience_after(3_000, 600).as_secs(), 4);
        assert_eq!(patience_after(50, 2_000), Duration::ZERO);
    }
}
