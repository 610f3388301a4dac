//! Decides whether and when a packet arrives. It has no I/O and no clock, and a seed fixes its losses.

use std::collections::VecDeque;
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

/// The properties of a link, the same in both directions.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Conditions {
    /// The round trip while the queues are empty.
    pub(crate) round_trip: Duration,
    pub(crate) megabits_per_second: u32,
    /// The longest time that a packet waits for earlier ones. The link drops a packet that would
    /// wait longer.
    pub(crate) queue: Duration,
    /// The probability that a packet is lost, from 0 to 1.
    pub(crate) loss: f64,
}

impl Conditions {
    /// A link that only the processor limits.
    pub(crate) const IDEAL: Self = Self {
        round_trip: Duration::ZERO,
        megabits_per_second: 100_000,
        queue: Duration::from_secs(1),
        loss: 0.0,
    };
}

/// One direction of a link. Packets keep their order, even when the conditions change. All times
/// count from a start that the caller chooses.
#[derive(Debug)]
pub(crate) struct Direction {
    pub(crate) conditions: Conditions,
    random: SmallRng,
    /// When the last packet will have left the queue.
    busy_until: Duration,
    /// The packets with their times of arrival. The rate bounds them to what the link transmits
    /// during its queue time and half a round trip.
    in_flight: VecDeque<(Duration, Vec<u8>)>,
}

impl Direction {
    pub(crate) fn new(conditions: Conditions, seed: u64) -> Self {
        Self {
            conditions,
            random: SmallRng::seed_from_u64(seed),
            busy_until: Duration::ZERO,
            in_flight: VecDeque::new(),
        }
    }

    /// Accepts a packet, unless it is lost or the queue is full.
    pub(crate) fn send(&mut self, now: Duration, packet: &[u8]) {
        let conditions = self.conditions;
        let wait = self.busy_until.saturating_sub(now);
        if self.random.random_bool(conditions.loss) || wait > conditions.queue {
            return;
        }
        let nanos = packet.len() as u64 * 8_000 / u64::from(conditions.megabits_per_second);
        self.busy_until = now + wait + Duration::from_nanos(nanos);
        let arrival = self.busy_until + conditions.round_trip / 2;
        self.in_flight.push_back((arrival, packet.to_vec()));
    }

    /// Returns the next packet, if it has arrived.
    pub(crate) fn receive(&mut self, now: Duration) -> Option<Vec<u8>> {
        let arrived = self.in_flight.pop_front_if(|(arrival, _)| *arrival <= now);
        arrived.map(|(_, packet)| packet)
    }

    /// Returns when the next packet arrives.
    pub(crate) fn next_arrival(&self) -> Option<Duration> {
        self.in_flight.front().map(|(arrival, _)| *arrival)
    }
}

#[cfg(test)]
mod tests {
    use std::iter::from_fn;

    use super::*;

    /// Takes 1 ms to transmit a `PACKET`.
    const SLOW: Conditions = Conditions {
        round_trip: millis(30),
        megabits_per_second: 10,
        queue: millis(2),
        loss: 0.0,
    };
    const PACKET: [u8; 1250] = [0; 1250];

    const fn millis(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    /// Sends a packet at each of these times, and returns the times of arrival.
    fn arrivals(sent_ms: &[u64]) -> Vec<u128> {
        let mut direction = Direction::new(SLOW, 0);
        for at in sent_ms {
            direction.send(millis(*at), &PACKET);
        }
        let next = || {
            let arrival = direction.next_arrival()?;
            assert_eq!(direction.receive(arrival - Duration::from_nanos(1)), None);
            assert_eq!(direction.receive(arrival).unwrap(), PACKET);
            Some(arrival.as_millis())
        };
        from_fn(next).collect()
    }

    /// Sends 10,000 numbered packets, and returns those that arrive.
    fn survivors(loss: f64, seed: u64) -> Vec<Vec<u8>> {
        let mut direction = Direction::new(Conditions { loss, ..SLOW }, seed);
        for number in 0..10_000 {
            direction.send(millis(number), &number.to_le_bytes());
        }
        from_fn(|| direction.receive(Duration::MAX)).collect()
    }

    #[test]
    fn packet_takes_its_transmission_and_half_a_round_trip() {
        assert_eq!(arrivals(&[100]), [116]);
    }

    #[test]
    fn burst_arrives_at_the_rate_even_after_an_idle_time() {
        assert_eq!(arrivals(&[0, 50, 50, 50]), [16, 66, 67, 68]);
    }

    #[test]
    fn full_queue_drops_new_packets_until_it_has_room() {
        assert_eq!(arrivals(&[0, 0, 0, 0, 0, 1, 1]), [16, 17, 18, 19]);
    }

    #[test]
    fn loss_has_its_probability_and_repeats_with_its_seed() {
        assert_eq!(survivors(0.0, 1).len(), 10_000);
        assert_eq!(survivors(1.0, 1).len(), 0);
        assert!((9_850..9_950).contains(&survivors(0.01, 1).len()));
        assert_eq!(survivors(0.01, 1), survivors(0.01, 1));
        assert_ne!(survivors(0.01, 1), survivors(0.01, 2));
    }

    #[test]
    fn packets_keep_their_order_when_the_delay_shrinks() {
        let mut direction = Direction::new(SLOW, 0);
        direction.send(millis(0), b"first");
        direction.conditions = Conditions::IDEAL;
        direction.send(millis(1), b"second");
        assert_eq!(direction.receive(millis(10)), None);
        assert_eq!(direction.receive(millis(16)).unwrap(), b"first");
        assert_eq!(direction.receive(millis(16)).unwrap(), b"second");
    }
}
