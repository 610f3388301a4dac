//! Slows down the Syns to a seed that has a link.
//!
//! A node without a live peer asks its seeds in every interval, so that it finds one as soon as it
//! runs. A link loses no message, so a linked seed that has not answered is merely busy. The
//! repetitions of hundreds of joining nodes would keep it so.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::time::Instant;

use crate::pipe::Handover;

#[derive(Debug, Default)]
pub(super) struct SeedPauses {
    /// The seeds that lately got a Syn over a link, each with the end and the length of its pause.
    pauses: BTreeMap<SocketAddr, (Instant, Duration)>,
}

impl SeedPauses {
    /// Returns whether this seed should get no Syn now.
    pub(super) fn is_pausing(&self, seed: SocketAddr, now: Instant) -> bool {
        self.pauses.get(&seed).is_some_and(|(end, _)| now < *end)
    }

    /// Takes in the outcome of sending a Syn to a seed.
    pub(super) fn record(&mut self, seed: SocketAddr, handover: Handover, now: Instant) {
        self.pauses.retain(|_, (end, _)| now < *end + PAUSE_MAX);
        let last = self.pauses.remove(&seed);
        if handover == Handover::Sent {
            let pause = last.map_or(PAUSE_MIN, |(_, pause)| PAUSE_MAX.min(2 * pause));
            self.pauses.insert(seed, (now + pause, pause));
        }
    }
}

const PAUSE_MIN: Duration = Duration::from_millis(125);
/// If the link ends during a pause, nothing dials the seed until the pause is over.
const PAUSE_MAX: Duration = Duration::from_secs(4);

#[cfg(test)]
mod tests {
    use super::*;

    /// Tries to send a Syn in each of these quarters of a second. Returns those in which one is sent.
    fn sent(quarters: impl Iterator<Item = u32>, handover: impl Fn(u32) -> Handover) -> Vec<u32> {
        let (mut pauses, start) = (SeedPauses::default(), Instant::now());
        let seed = SocketAddr::from(([10, 0, 0, 1], 7946));
        let is_sent = |quarter: &u32| {
            let now = start + *quarter * Duration::from_millis(250);
            let is_due = !pauses.is_pausing(seed, now);
            if is_due {
                pauses.record(seed, handover(*quarter), now);
            }
            is_due
        };
        quarters.filter(is_sent).collect()
    }

    #[test]
    fn linked_seed_is_asked_ever_more_rarely() {
        let sent = sent(0..50, |_| Handover::Sent);
        assert_eq!(sent, [0, 1, 2, 4, 8, 16, 32, 48]);
    }

    #[test]
    fn seed_without_a_link_is_asked_in_every_interval() {
        let handover = |quarter| match quarter < 8 {
            true => Handover::Sent,
            false => Handover::Waiting,
        };
        assert_eq!(sent(0..12, handover), [0, 1, 2, 4, 8, 9, 10, 11]);
    }

    #[test]
    fn pauses_begin_anew_after_a_quiet_time() {
        let sent = sent((0..10).chain(50..55), |_| Handover::Sent);
        assert_eq!(sent, [0, 1, 2, 4, 8, 50, 51, 52, 54]);
    }
}
