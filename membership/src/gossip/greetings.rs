use std::net::SocketAddr;

use rand::Rng;
use rand::seq::IteratorRandom;

/// Chooses the peers to which this node sends its state as soon as it meets them.
///
/// Without greetings, two nodes that have just learnt of each other would wait for one of the next
/// rounds of gossip. When hundreds of nodes start at once, each meets hundreds. So it greets a
/// bounded number in each interval, and the others learn of it by gossip as before.
#[derive(Debug)]
pub(crate) struct Greetings {
    per_interval: usize,
    left: usize,
}

impl Greetings {
    pub(crate) fn new(per_interval: usize) -> Self {
        Self {
            per_interval,
            left: per_interval,
        }
    }

    /// Begins the next interval.
    pub(crate) fn renew(&mut self) {
        self.left = self.per_interval;
    }

    /// Returns which of these peers to greet, chosen at random if there are too many.
    pub(crate) fn choose(&mut self, met: Vec<SocketAddr>, rng: &mut impl Rng) -> Vec<SocketAddr> {
        let chosen = met.into_iter().sample(rng, self.left);
        self.left -= chosen.len();
        chosen
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;
    use rand::rngs::StdRng;

    use super::*;

    #[test]
    fn greetings_of_one_interval_are_bounded() {
        let (mut greetings, mut rng) = (Greetings::new(5), StdRng::seed_from_u64(1));
        let met = |count: u16| {
            (0..count)
                .map(|port| ([10, 0, 0, 1], port).into())
                .collect()
        };
        let mut greeted = |greetings: &mut Greetings, count| {
            let chosen: Vec<SocketAddr> = greetings.choose(met(count), &mut rng);
            chosen.len()
        };
        assert_eq!(
            [3, 300, 1].map(|met| greeted(&mut greetings, met)),
            [3, 2, 0]
        );
        greetings.renew();
        assert_eq!(greeted(&mut greetings, 300), 5);
    }
}
