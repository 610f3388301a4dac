//! A congestion controller that tells congestion from random loss by the round-trip time.
//!
//! A bottleneck queues packets before it drops them. So a loss without a queue is taken for noise,
//! unless it is heavy. Once a round trip, the controller compares the shortest round-trip time of
//! that round with the shortest of the last seconds, and decides:
//!
//! | Queue | Loss | Window |
//! | --- | --- | --- |
//! | any | heavy, or reported by ECN | shrinks by 30 % |
//! | yes | some | shrinks by the part that is queued, 30 % at most |
//! | longer than the path and 100 ms | none | shrinks by a little more than half |
//! | yes | none | grows by one packet, like Reno, so that TCP keeps its share |
//! | no | little or none | grows, the faster the longer it has not shrunk |
//!
//! A longer round trip may also be a new route, or a queue that other traffic keeps full. So it
//! becomes the new base if the link is nearly idle, or if a smaller window does not shorten it.

use std::any::Any;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quinn::congestion::{Controller, ControllerFactory};
use quinn_proto::RttEstimator;

use super::spare_packet::SparePacket;

#[derive(Debug)]
pub(super) struct AdaptiveFactory {
    pub(super) initial_window: u64,
}

#[derive(Debug, Clone)]
struct Adaptive {
    initial_window: u64,
    packet_bytes: u64,
    window: u64,
    /// The window grows with each acknowledgement until it has this size.
    target: u64,
    /// The rounds since the window last shrank. `None` until the first sign of congestion, while
    /// the window doubles in each round.
    calm_rounds: Option<u64>,
    /// Packets from before this time say nothing about the present window.
    shrunk_at: Instant,
    /// The window and the round-trip time before a queue was drained, until the next round ends.
    drained_from: Option<(u64, Duration)>,
    round: Round,
    base: BaseRoundTrip,
    spare: SparePacket,
}

/// The measurements of one round trip. It ends when a packet is acknowledged that was sent in it.
#[derive(Debug, Clone)]
struct Round {
    began: Instant,
    is_over: bool,
    acknowledged: u64,
    lost: u64,
    is_marked: bool,
    round_trip_min: Duration,
}

/// The round-trip time without queues: the shortest of the last two periods. Old ones are
/// forgotten, because routes change, and because other traffic may keep a queue full.
#[derive(Debug, Clone)]
struct BaseRoundTrip {
    period_began: Instant,
    present: Duration,
    previous: Duration,
}

impl ControllerFactory for AdaptiveFactory {
    fn build(self: Arc<Self>, now: Instant, mtu: u16) -> Box<dyn Controller> {
        Box::new(Adaptive::new(self.initial_window, mtu, now))
    }
}

impl Adaptive {
    fn new(initial_window: u64, mtu: u16, now: Instant) -> Self {
        Self {
            initial_window,
            packet_bytes: mtu.into(),
            window: initial_window,
            target: initial_window,
            calm_rounds: None,
            shrunk_at: now,
            drained_from: None,
            round: Round::new(now),
            base: BaseRoundTrip::new(now),
            spare: SparePacket::default(),
        }
    }

    fn acknowledge(&mut self, now: Instant, sent: Instant, bytes: u64) {
        if sent < self.shrunk_at {
            return;
        }
        let round = &mut self.round;
        if round.acknowledged == 0 && round.began == self.shrunk_at {
            // Only now do the first packets of the smaller window return.
            round.began = now;
        }
        round.acknowledged += bytes;
        round.round_trip_min = round
            .round_trip_min
            .min(now.saturating_duration_since(sent));
        round.is_over |= sent >= round.began;
        self.window = (self.window + bytes).min(self.target);
    }

    fn end_round(&mut self, now: Instant) {
        let round = std::mem::replace(&mut self.round, Round::new(now));
        self.spare.record_round_trip(round.round_trip_min);
        let sent = round.acknowledged + round.lost;
        let is_underused = sent < self.window / 3;
        if let Some((window, round_trip)) = self.drained_from.take()
            && round.round_trip_min > round_trip.mul_f64(DRAINED_ROUND_TRIP)
        {
            // The queue was not this link's, so it need not have given way.
            self.base = BaseRoundTrip::new(now);
            self.base.update(round.round_trip_min, now);
            self.calm_rounds = Some(GROWTH_ROUNDS);
            self.window = window;
            self.target = window;
            return;
        }
        if is_underused && sent < PACKETS_MIN * self.packet_bytes {
            self.base = BaseRoundTrip::new(now);
        }
        let base = self.base.update(round.round_trip_min, now);
        let queue = round.round_trip_min - base;
        let has_queue = queue > (base / 8).max(QUEUE_NOISE);
        let unqueued = base.div_duration_f64(round.round_trip_min);
        let used = self.window.min(sent);
        if round.is_marked || round.lost > sent / HEAVY_LOSS + HEAVY_PACKETS * self.packet_bytes {
            self.shrink(scaled(used, SHRINK_MAX), now);
        } else if is_underused {
            // A sender that uses so little of its window learns nothing about it. Its round trips
            // also look long, because the peer delays the acknowledgements of single packets.
            self.target = self.window;
        } else if has_queue && round.lost > 0 {
            self.shrink(scaled(used, unqueued.max(SHRINK_MAX)), now);
        } else if queue > base.max(QUEUE_ALLOWED) && used > 2 * DRAINED_BYTES_MIN {
            self.drained_from = Some((self.window, round.round_trip_min));
            self.shrink(scaled(used, DRAINED_WINDOW), now);
        } else if has_queue {
            self.calm_rounds = Some(self.calm_rounds.unwrap_or(GROWTH_ROUNDS));
            self.target = self.window + self.packet_bytes;
        } else if let Some(rounds) = &mut self.calm_rounds {
            *rounds = (*rounds + 1).min(GROWTH_ROUNDS);
            let growth = self.window * *rounds / GROWTH_ROUNDS / 4;
            self.target = self.window + growth.max(self.packet_bytes);
        } else {
            self.target = 2 * self.window;
        }
    }

    fn shrink(&mut self, window: u64, now: Instant) {
        self.window = window.max(PACKETS_MIN * self.packet_bytes);
        self.target = self.window;
        self.calm_rounds = Some(0);
        self.shrunk_at = now;
        self.round = Round::new(now);
    }
}

impl Controller for Adaptive {
    fn on_sent(&mut self, _: Instant, bytes: u64, _: u64) {
        self.spare.record_sent(bytes, self.window);
    }

    fn on_ack(&mut self, now: Instant, sent: Instant, bytes: u64, _: bool, _: &RttEstimator) {
        self.acknowledge(now, sent, bytes);
    }

    fn on_end_acks(&mut self, now: Instant, in_flight: u64, _: bool, _: Option<u64>) {
        self.spare.record_acknowledgement(in_flight);
        if self.round.is_over {
            self.end_round(now);
        }
    }

    fn on_congestion_event(&mut self, now: Instant, sent: Instant, is_persistent: bool, lost: u64) {
        self.spare.record_lost(lost);
        if is_persistent {
            // Nothing has got through for several round trips, so the path may be another one.
            self.shrink(0, now);
            self.calm_rounds = None;
            self.drained_from = None;
        } else if sent >= self.shrunk_at {
            self.round.lost += lost;
            self.round.is_marked |= lost == 0;
        }
    }

    fn on_mtu_update(&mut self, mtu: u16) {
        self.packet_bytes = mtu.into();
        self.window = self.window.max(PACKETS_MIN * self.packet_bytes);
        self.target = self.target.max(self.window);
    }

    fn window(&self) -> u64 {
        self.spare.widen(self.window, self.packet_bytes)
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        Box::new(self.clone())
    }

    fn initial_window(&self) -> u64 {
        self.initial_window
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}

impl Round {
    fn new(began: Instant) -> Self {
        Self {
            began,
            is_over: false,
            acknowledged: 0,
            lost: 0,
            is_marked: false,
            round_trip_min: Duration::MAX,
        }
    }
}

impl BaseRoundTrip {
    fn new(now: Instant) -> Self {
        Self {
            period_began: now,
            present: Duration::MAX,
            previous: Duration::MAX,
        }
    }

    /// Records a round-trip time, and returns the base.
    fn update(&mut self, round_trip: Duration, now: Instant) -> Duration {
        if now.saturating_duration_since(self.period_began) >= BASE_PERIOD {
            self.period_began = now;
            self.previous = std::mem::replace(&mut self.present, Duration::MAX);
        }
        self.present = self.present.min(round_trip);
        self.present.min(self.previous)
    }
}

fn scaled(bytes: u64, factor: f64) -> u64 {
    (bytes as f64 * factor) as u64
}

/// A round trip that is longer by less than this, or by less than an eighth, shows no queue.
const QUEUE_NOISE: Duration = Duration::from_millis(2);
/// A queue up to this long is accepted even on a shorter path. A busy processor causes as much.
const QUEUE_ALLOWED: Duration = Duration::from_millis(100);
/// Loss is heavy above one part in this many, and this many packets more. The packets keep chance
/// from making the loss of a small window heavy.
const HEAVY_LOSS: u64 = 16;
const HEAVY_PACKETS: u64 = 4;
/// The factor by which Cubic shrinks its window.
const SHRINK_MAX: f64 = 0.7;
/// The factor that drains a queue. The queue is at least as long as the path, so the window may end
/// below the size of the path, and the base is measured again.
const DRAINED_WINDOW: f64 = 0.45;
/// Delay alone does not shrink the window much below this. Acknowledgements may queue behind the
/// peer's own traffic, and a smaller window would then starve.
const DRAINED_BYTES_MIN: u64 = 32 << 10;
/// If the round trip stays above this part of what it was, the queue was not this link's.
const DRAINED_ROUND_TRIP: f64 = 0.85;
/// The growth in a round reaches its maximum, a quarter, after this many calm rounds.
const GROWTH_ROUNDS: u64 = 32;
const PACKETS_MIN: u64 = 4;
const BASE_PERIOD: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    const MTU: u16 = 1_400;
    const PACKET: u64 = MTU as u64;
    const ROUND_TRIP: Duration = Duration::from_millis(30);

    /// A path of 20 Mbit/s with a tail-drop queue.
    struct Bottleneck {
        queue_max: Duration,
        loss: f64,
    }

    /// The results of one flow after its first seconds.
    #[derive(Debug, Default)]
    struct Achieved {
        /// The part of the path's rate.
        share: f64,
        longest_queue: Duration,
    }

    /// The window of a flow: ours, or that of Reno, which halves it once for each round with a loss.
    enum Flow {
        Adaptive(Box<Adaptive>),
        Reno { window: f64, halved_at: Instant },
    }

    impl Flow {
        fn window(&self) -> u64 {
            match self {
                Self::Adaptive(adaptive) => adaptive.window,
                Self::Reno { window, .. } => *window as u64,
            }
        }

        fn learn(&mut self, now: Instant, sent: Instant, is_lost: bool) {
            match self {
                Self::Adaptive(adaptive) if is_lost => {
                    adaptive.on_congestion_event(now, sent, false, PACKET)
                }
                Self::Adaptive(adaptive) => {
                    adaptive.acknowledge(now, sent, PACKET);
                    adaptive.on_end_acks(now, 0, false, None);
                }
                Self::Reno { window, .. } if !is_lost => {
                    *window += (PACKET * PACKET) as f64 / *window
                }
                Self::Reno { window, halved_at } if sent > *halved_at => {
                    *window = (*window / 2.0).max(2.0 * PACKET as f64);
                    *halved_at = now;
                }
                Self::Reno { .. } => {}
            }
        }
    }

    impl Bottleneck {
        /// Floods the path for a minute with our flow, and with this many of Reno.
        fn flood(&self, renos: usize) -> Vec<Achieved> {
            let packet_time = Duration::from_micros(560);
            let (warm_up, measured) = (Duration::from_secs(10), Duration::from_secs(50));
            let start = tokio::time::Instant::now().into_std();
            let mut random = StdRng::seed_from_u64(1);
            let mut flows = vec![Flow::Adaptive(Box::new(Adaptive::new(65_000, MTU, start)))];
            flows.extend((0..renos).map(|_| Flow::Reno {
                window: 65_000.0,
                halved_at: start,
            }));
            let mut achieved: Vec<_> = flows.iter().map(|_| Achieved::default()).collect();
            let mut in_flight = vec![0; flows.len()];
            let mut returning = VecDeque::new();
            let (mut now, mut busy_until) = (start, start);
            while now < start + warm_up + measured {
                for (index, flow) in flows.iter().enumerate() {
                    while in_flight[index] + PACKET <= flow.window() {
                        in_flight[index] += PACKET;
                        busy_until = busy_until.max(now);
                        let queue = busy_until - now;
                        let is_lost = queue > self.queue_max || random.random_bool(self.loss);
                        if !is_lost {
                            busy_until += packet_time;
                        }
                        if !is_lost && now > start + warm_up {
                            let result = &mut achieved[index];
                            result.share += packet_time.div_duration_f64(measured);
                            result.longest_queue = result.longest_queue.max(queue);
                        }
                        returning.push_back((busy_until + ROUND_TRIP, index, now, is_lost));
                    }
                }
                let (at, index, sent, is_lost) = returning.pop_front().unwrap();
                now = at;
                in_flight[index] -= PACKET;
                flows[index].learn(now, sent, is_lost);
            }
            achieved
        }
    }

    #[test]
    fn path_stays_full_and_its_queue_short_whatever_its_buffer_and_random_loss() {
        for (queue_ms, loss) in [(10, 0.0), (1_000, 0.0), (30, 0.01), (1_000, 0.01)] {
            let queue_max = Duration::from_millis(queue_ms);
            let result = &Bottleneck { queue_max, loss }.flood(0)[0];
            assert!(result.share > 0.85, "{queue_ms} ms, {loss}: {result:?}");
            // The base may include a queue of up to the allowed length.
            assert!(
                result.longest_queue < 2 * QUEUE_ALLOWED + ROUND_TRIP,
                "{queue_ms} ms: {result:?}"
            );
        }
    }

    #[test]
    fn window_recovers_within_some_rounds_when_the_route_gets_longer() {
        let mut now = tokio::time::Instant::now().into_std();
        let mut adaptive = Adaptive::new(65_000, MTU, now);
        let mut run = |rounds, round_trip| {
            for _ in 0..rounds {
                let sent = now;
                now += round_trip;
                adaptive.acknowledge(now, sent, adaptive.window);
                adaptive.on_end_acks(now, 0, false, None);
            }
            adaptive.window
        };
        let before = run(5, ROUND_TRIP);
        assert!(run(12, 10 * ROUND_TRIP) > before);
    }

    #[test]
    fn reno_on_the_same_path_neither_starves_nor_starves_us() {
        for queue_ms in [15, 30, 250] {
            let queue_max = Duration::from_millis(queue_ms);
            let achieved = Bottleneck {
                queue_max,
                loss: 0.0,
            }
            .flood(1);
            let is_fed = |flow: &Achieved| flow.share > 0.15;
            assert!(achieved.iter().all(is_fed), "{queue_ms} ms: {achieved:?}");
        }
    }
}
