use serde::{Deserialize, Serialize};

/// The most jitter of a sound path, in milliseconds. QUIC takes much reordering for loss.
const JITTER_MS_MAX: f64 = 10.0;

/// The conditions on one direction of a path through the network.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Conditions {
    /// The probability that a packet is lost, from 0 to 1, independent for each packet.
    pub loss: f64,
    /// The probability that a packet starts a burst, in which most packets are lost: 0 to 1.
    pub burst: f64,
    /// The minimum delay, in milliseconds.
    pub delay_ms: f64,
    /// The maximum extra delay, in milliseconds. It is drawn
    /// for each packet, so packets may overtake each other.
    pub jitter_ms: f64,
    /// The probability that a packet arrives twice, from 0 to 1.
    pub duplicate: f64,
    /// The bandwidth, in bytes a second; 0 means unlimited.
    pub bytes_per_second: u64,
    /// The longest wait for that bandwidth, in milliseconds.
    /// A packet that finds a longer queue is dropped.
    pub queue_ms: f64,
    /// The longest datagram that passes in one piece, in bytes without headers.
    pub mtu: usize,
    /// Whether longer datagrams are fragmented, and lost with
    /// any of their fragments. Otherwise they never arrive.
    pub fragments: bool,
}

impl Default for Conditions {
    /// Returns the conditions of a quiet local network.
    fn default() -> Self {
        Self {
            loss: 0.0,
            burst: 0.0,
            delay_ms: 1.0,
            jitter_ms: 1.0,
            duplicate: 0.0,
            bytes_per_second: 0,
            queue_ms: 500.0,
            mtu: 1472,
            fragments: false,
        }
    }
}

impl Conditions {
    /// The lowest bandwidth of a sound path, in bytes a second: 0.5 Mbit/s.
    pub(crate) const BYTES_PER_SECOND_MIN: u64 = 62_500;
    /// The longest queue of a sound path, in milliseconds.
    pub(crate) const QUEUE_MS_MAX: f64 = 1_000.0;
    /// The longest delay of a sound path, in milliseconds: half of a round trip of a second.
    pub(crate) const DELAY_MS_MAX: f64 = 500.0;

    /// Returns whether the path is at worst slow: it loses packets only to its
    /// queue, and nodes must work on it under any load as they do on a fast one.
    pub(crate) fn is_sound(&self) -> bool {
        let rate = self.bytes_per_second;
        self.loss == 0.0
            && self.burst == 0.0
            && self.mtu >= Self::default().mtu
            && self.delay_ms <= Self::DELAY_MS_MAX
            && self.jitter_ms <= JITTER_MS_MAX
            && self.queue_ms <= Self::QUEUE_MS_MAX
            && (rate == 0 || rate >= Self::BYTES_PER_SECOND_MIN)
    }

    /// Returns the probability that a datagram of this length is lost,
    /// if each of its fragments is lost with probability `loss`.
    pub(crate) fn loss_of(&self, bytes: usize, loss: f64) -> f64 {
        let pieces = bytes.div_ceil(self.mtu.max(1)).max(1);
        if pieces == 1 {
            loss
        } else if self.fragments {
            1.0 - (1.0 - loss).powi(i32::try_from(pieces).unwrap_or(i32::MAX))
        } else {
            1.0
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_datagram_is_lost_with_any_of_its_fragments() {
        let path = Conditions {
            mtu: 500,
            fragments: true,
            ..Conditions::default()
        };
        assert_eq!(path.loss_of(500, 0.1), 0.1);
        assert!((path.loss_of(1500, 0.1) - (1.0 - 0.9_f64.powi(3))).abs() < 1e-12);
        let strict = Conditions {
            fragments: false,
            ..path
        };
        assert_eq!(strict.loss_of(501, 0.0), 1.0);
    }
}
