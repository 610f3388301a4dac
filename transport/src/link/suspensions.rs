//! Decides how long a peer that broke the protocol gets no link.
//!
//! Each violation suspends the peer. This node then neither dials it nor accepts its connections,
//! whatever its incarnation. The first suspension lasts 1 s and each further one twice as long, up
//! to a minute. After five minutes without a violation the peer starts afresh. So a peer that keeps
//! breaking the protocol costs a handshake a minute, and a repaired one is back soon.
//!
//! This module uses no I/O, clock or lock. It has one entry for each node that broke the protocol
//! lately, by the name in its certificate. So there are no more entries than nodes.

use std::collections::BTreeMap;
use std::time::Duration;

use tidings_identity::NodeId;
use tokio::time::Instant;

/// The recent violations of each peer. There is one entry for each name with a certificate, so
/// there is always room.
#[derive(Debug, Default)]
pub(crate) struct Suspensions(BTreeMap<NodeId, ViolationRecord>);

#[derive(Debug)]
struct ViolationRecord {
    last: Instant,
    suspension: Duration,
    logged: Option<Instant>,
    unlogged: u64,
}

/// The consequence of a violation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Suspension {
    /// How long the peer gets no link.
    pub(crate) duration: Duration,
    /// Set if the violation is to be logged: the number of earlier violations that were not.
    pub(crate) log: Option<u64>,
}

impl Suspensions {
    /// Records a violation of a peer. Returns `None` if the peer is suspended. It has no link then,
    /// so the violation happened before the suspension.
    pub(crate) fn record(&mut self, peer: &NodeId, now: Instant) -> Option<Suspension> {
        self.0.retain(|_, record| now < record.last + MEMORY);
        let record = self.0.entry(peer.clone()).or_insert(ViolationRecord {
            last: now,
            suspension: Duration::ZERO,
            logged: None,
            unlogged: 0,
        });
        if now < record.last + record.suspension {
            return None;
        }
        record.last = now;
        record.suspension = (record.suspension * 2).clamp(SUSPENSION_MIN, SUSPENSION_MAX);
        let log = if record.logged.is_some_and(|at| now < at + SILENCE) {
            record.unlogged += 1;
            None
        } else {
            record.logged = Some(now);
            Some(std::mem::take(&mut record.unlogged))
        };
        let duration = record.suspension;
        Some(Suspension { duration, log })
    }

    /// Returns whether a peer has broken the protocol lately, even if its suspension is over.
    pub(crate) fn remembers(&self, peer: &NodeId, now: Instant) -> bool {
        let record = self.0.get(peer);
        record.is_some_and(|record| now < record.last + MEMORY)
    }

    /// Returns how much longer a peer is suspended, if it is.
    pub(crate) fn suspended_for(&self, peer: &NodeId, now: Instant) -> Option<Duration> {
        let record = self.0.get(peer)?;
        let left = (record.last + record.suspension).saturating_duration_since(now);
        (!left.is_zero()).then_some(left)
    }
}

const SUSPENSION_MIN: Duration = Duration::from_secs(1);
/// The longest suspension.
pub(crate) const SUSPENSION_MAX: Duration = Duration::from_secs(60);
/// Longer than the longest suspension, so that the node recognises a peer that breaks the protocol
/// again right after one.
const MEMORY: Duration = Duration::from_secs(300);
/// How long further violations of a peer are not logged.
const SILENCE: Duration = Duration::from_secs(60);

#[cfg(test)]
mod tests {
    use super::*;

    fn peer(name: &str) -> NodeId {
        name.parse().unwrap()
    }

    #[test]
    fn each_violation_doubles_the_pause_and_is_eventually_forgotten() {
        let (mut suspensions, mut now) = (Suspensions::default(), Instant::now());
        let bad = peer("bad");
        for seconds in [1, 2, 4, 8, 16, 32, 60, 60] {
            let pause = Duration::from_secs(seconds);
            assert_eq!(suspensions.suspended_for(&bad, now), None);
            assert_eq!(suspensions.record(&bad, now).unwrap().duration, pause);
            assert_eq!(suspensions.suspended_for(&bad, now), Some(pause));
            now += pause;
        }
        // The last violation was a minute ago.
        now += MEMORY - SUSPENSION_MAX - Duration::from_secs(1);
        assert_eq!(
            suspensions.record(&bad, now).unwrap().duration,
            SUSPENSION_MAX
        );
        now += MEMORY;
        assert_eq!(
            suspensions.record(&bad, now).unwrap().duration,
            SUSPENSION_MIN
        );
    }

    #[test]
    fn pause_affects_one_peer_and_violations_during_it_do_not_extend_it() {
        let (mut suspensions, now) = (Suspensions::default(), Instant::now());
        let half = SUSPENSION_MIN / 2;
        suspensions.record(&peer("bad"), now);
        assert_eq!(suspensions.record(&peer("bad"), now + half), None);
        assert_eq!(
            suspensions.suspended_for(&peer("bad"), now + half),
            Some(half)
        );
        assert_eq!(
            suspensions.suspended_for(&peer("bad"), now + SUSPENSION_MIN),
            None
        );
        assert_eq!(suspensions.suspended_for(&peer("good"), now), None);
    }

    #[test]
    fn peer_is_logged_once_a_minute_with_the_number_of_unlogged_violations() {
        let (mut suspensions, start) = (Suspensions::default(), Instant::now());
        let mut log = |peer: &NodeId, seconds| {
            let now = start + Duration::from_secs(seconds);
            suspensions.record(peer, now).unwrap().log
        };
        assert_eq!(log(&peer("bad"), 0), Some(0));
        assert_eq!(log(&peer("bad"), 1), None);
        assert_eq!(log(&peer("other"), 2), Some(0));
        assert_eq!(log(&peer("bad"), 3), None);
        assert_eq!(log(&peer("bad"), 60), Some(2));
        assert_eq!(log(&peer("bad"), 119), None);
    }

    #[test]
    fn forgotten_suspensions_take_no_memory() {
        let (mut suspensions, now) = (Suspensions::default(), Instant::now());
        for n in 0..100 {
            suspensions.record(&peer(&format!("n{n}")), now);
        }
        suspensions.record(&peer("later"), now + MEMORY);
        assert_eq!(suspensions.0.len(), 1);
    }
}
