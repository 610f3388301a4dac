//! Lets a sender whose window is full send one more packet from time to time.
//!
//! quinn holds back acknowledgements while it has data that the window does not admit. If both ends
//! of a link are in that state, each waits for the other until a probe timeout. That wait counts as a
//! round trip, so the next timeout is even longer. The spare packet carries the acknowledgements.
//!
//! Each packet also restarts that timeout, and only its small probes get through a path that has become
//! narrower. So the pause doubles with each spare packet, until the peer acknowledges something.

use std::time::Duration;

use tokio::time::Instant;

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct SparePacket {
    /// At least as many bytes as quinn counts as in flight.
    in_flight: u64,
    /// None before the first packet.
    sent_at: Option<Instant>,
    round_trip: Duration,
    /// The spare packets since the last acknowledgement.
    unanswered: u32,
}

impl SparePacket {
    pub(super) fn record_sent(&mut self, bytes: u64, window: u64) {
        self.in_flight += bytes;
        self.unanswered += u32::from(self.in_flight > window && self.is_due());
        self.sent_at = Some(Instant::now());
    }

    pub(super) fn record_lost(&mut self, bytes: u64) {
        self.in_flight = self.in_flight.saturating_sub(bytes);
    }

    pub(super) fn record_acknowledgement(&mut self, in_flight: u64) {
        (self.in_flight, self.unanswered) = (in_flight, 0);
    }

    pub(super) fn record_round_trip(&mut self, round_trip: Duration) {
        self.round_trip = round_trip;
    }

    /// Returns the window, widened by one packet if it is full and nothing was sent for a while.
    pub(super) fn widen(&self, window: u64, packet_bytes: u64) -> u64 {
        let for_one_more = self.in_flight + packet_bytes + 1;
        match for_one_more > window && self.is_due() {
            true => for_one_more,
            false => window,
        }
    }

    fn is_due(&self) -> bool {
        // Half a round trip, so that spare packets stay below the rate of the smallest window.
        let pause = PAUSE_MIN.max(self.round_trip / 2);
        let pause = pause.saturating_mul(2u32.saturating_pow(self.unanswered));
        self.sent_at.is_some_and(|at| at.elapsed() >= pause)
    }
}

const PAUSE_MIN: Duration = Duration::from_millis(50);

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn full_window_admits_a_packet_after_half_a_round_trip_and_then_ever_later() {
        let mut spare = SparePacket::default();
        spare.record_round_trip(Duration::from_secs(1));
        spare.record_sent(9_000, 4_000);
        for _ in 0..2 {
            for (pause_ms, expected) in [(500, 10_001), (1_000, 11_001), (2_000, 12_001)] {
                advance(Duration::from_millis(pause_ms - 1)).await;
                assert_eq!(spare.widen(4_000, 1_000), 4_000);
                advance(Duration::from_millis(1)).await;
                assert_eq!(spare.widen(4_000, 1_000), expected);
                assert_eq!(spare.widen(50_000, 1_000), 50_000);
                spare.record_sent(1_000, 4_000);
            }
            spare.record_acknowledgement(9_000);
        }
    }
}
