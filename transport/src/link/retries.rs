use std::time::Duration;

use rand::RngExt;
use tokio::sync::{Semaphore, watch};
use tokio::time::sleep;

use crate::link::Link;

/// Tries dormant links when the network may be back, because QUIC repeats its packets ever more rarely.
/// The links take turns: answers to all at once would come so late that QUIC repeats each several times.
pub(crate) struct Retries {
    requests: watch::Sender<()>,
    turn: Semaphore,
}

impl Retries {
    /// Makes the node try its dormant links, because the network may be back.
    pub(crate) fn request(&self) {
        self.requests.send_replace(());
    }

    /// Returns the requests from now on.
    pub(crate) fn subscribe(&self) -> watch::Receiver<()> {
        self.requests.subscribe()
    }

    /// Sends a packet on a link after each request. A turn ends early if the link wakes.
    pub(crate) async fn run(&self, mut requests: watch::Receiver<()>, link: &Link) {
        while requests.changed().await.is_ok() {
            // Not all nodes should begin with the same peer.
            let offset = TURN_MAX.mul_f64(rand::rng().random());
            sleep(offset).await;
            let turn = self.turn.acquire().await;
            link.peer.ping();
            sleep(TURN_MAX).await;
            drop(turn);
            sleep(RETRY_PAUSE).await;
        }
    }
}

impl Default for Retries {
    fn default() -> Self {
        Self {
            requests: watch::Sender::default(),
            turn: Semaphore::new(1),
        }
    }
}

pub(crate) const TURN_MAX: Duration = Duration::from_millis(100);
const RETRY_PAUSE: Duration = Duration::from_secs(2);
