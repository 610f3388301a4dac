//! Limits how many handshakes a node begins at a time.
//!
//! When hundreds of nodes start or meet again, each has hundreds of peers to dial. All at once, the
//! handshakes would take longer than their timeout, and be repeated without end.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::pin::pin;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit, watch};
use tokio::time::timeout;

use crate::net::canonical;

/// Gives dials their turns, in the order in which they ask. The mesh bounds how many wait.
#[derive(Debug)]
pub(crate) struct DialPacer {
    /// Held by the dial whose turn is next, while it waits for `starting`.
    next: Semaphore,
    /// Held for as long as a handshake may plausibly take, so addresses that do not answer delay the
    /// others only briefly. While handshakes are slow, each takes several permits.
    starting: Semaphore,
    /// Held throughout an attempt that will probably fail.
    doubtful: Semaphore,
    /// The duration of the slowest recent handshake.
    slowest: Mutex<Duration>,
    /// The addresses whose dials this node is answering. The slots for handshakes bound them.
    callers: watch::Sender<BTreeSet<SocketAddr>>,
}

/// The permission for one attempt.
#[derive(Debug)]
pub(crate) struct Turn<'a> {
    pacer: &'a DialPacer,
    starting: Option<SemaphorePermit<'a>>,
    _doubtful: Option<SemaphorePermit<'a>>,
}

/// A handshake that another node has begun.
#[derive(Debug)]
pub(crate) struct Answering<'a> {
    pacer: &'a DialPacer,
    from: SocketAddr,
}

impl DialPacer {
    /// Returns the duration of the slowest recent handshake.
    pub(crate) fn slowest(&self) -> Duration {
        *self.slowest.lock()
    }

    /// Records the duration of a handshake that has brought up a link.
    pub(crate) fn record(&self, duration: Duration) {
        let mut slowest = self.slowest.lock();
        *slowest = duration.max(*slowest * 7 / 8);
    }

    /// Records that an address has failed again. Without this, one slow handshake would keep the dials
    /// in single file for as long as none succeeds, and dead addresses would hold up a reachable one.
    pub(crate) fn record_repeated_failure(&self) {
        let mut slowest = self.slowest.lock();
        *slowest = TURN_MIN.max(*slowest / 2);
    }

    /// Waits for a turn. An attempt `is_doubtful` if the last one failed, or the peer is down. Once it
    /// has `become_urgent`, it passes all that wait.
    pub(crate) async fn turn(
        &self,
        is_doubtful: bool,
        become_urgent: impl Future<Output = ()>,
    ) -> Turn<'_> {
        // The semaphores are never closed.
        let queue = async {
            let doubtful = match is_doubtful {
                true => self.doubtful.acquire().await.ok(),
                false => None,
            };
            (doubtful, self.next.acquire().await.ok())
        };
        let (doubtful, _next) = tokio::select! {
            biased;
            permits = queue => permits,
            () = become_urgent => (None, None),
        };
        let slowness = self.slowest().div_duration_f64(BRISK_MAX).ceil() as u32;
        let starting = self.starting.acquire_many(slowness.clamp(1, STARTING_MAX));
        Turn {
            pacer: self,
            starting: starting.await.ok(),
            _doubtful: doubtful,
        }
    }

    /// Records that this address has begun a handshake, until the result is dropped.
    pub(crate) fn answering(&self, from: SocketAddr) -> Answering<'_> {
        let from = canonical(from);
        self.callers.send_if_modified(|all| all.insert(from));
        Answering { pacer: self, from }
    }

    /// Waits for a handshake that comes from this address, because it probably makes a dial needless.
    /// Its sender may be forged, so the wait is short.
    pub(crate) async fn give_way_to(&self, addr: SocketAddr) {
        let mut callers = self.callers.subscribe();
        let ended = callers.wait_for(|all| !all.contains(&canonical(addr)));
        let _ = timeout(self.plausible(), ended).await;
    }

    /// Returns how long a handshake that succeeds may take.
    fn plausible(&self) -> Duration {
        TURN_MIN.max(2 * self.slowest())
    }
}

impl Turn<'_> {
    pub(crate) async fn run<T>(mut self, attempt: impl Future<Output = T>) -> T {
        let mut attempt = pin!(attempt);
        match timeout(self.pacer.plausible(), &mut attempt).await {
            Ok(outcome) => outcome,
            Err(_) => {
                self.starting = None;
                attempt.await
            }
        }
    }
}

impl Drop for Answering<'_> {
    fn drop(&mut self) {
        let callers = &self.pacer.callers;
        callers.send_if_modified(|all| all.remove(&self.from));
    }
}

impl Default for DialPacer {
    fn default() -> Self {
        Self {
            next: Semaphore::new(1),
            starting: Semaphore::new(STARTING_MAX as usize),
            doubtful: Semaphore::new(DOUBTFUL_MAX),
            slowest: Mutex::new(TURN_MIN),
            callers: watch::Sender::default(),
        }
    }
}

const STARTING_MAX: u32 = 4;
/// A handshake that takes longer suggests an overloaded machine.
const BRISK_MAX: Duration = Duration::from_millis(700);
const DOUBTFUL_MAX: usize = 8;
const TURN_MIN: Duration = Duration::from_millis(50);

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::sync::Arc;

    use tokio::task::JoinSet;
    use tokio::time::{Instant, sleep};

    use super::*;

    /// Starts attempts that each take this long.
    fn dial(pacer: &Arc<DialPacer>, count: usize, is_doubtful: bool, seconds: u64) -> JoinSet<()> {
        let attempts = (0..count).map(|_| {
            let pacer = Arc::clone(pacer);
            async move {
                let attempt = async { sleep(Duration::from_secs(seconds)).await };
                pacer.turn(is_doubtful, pending()).await.run(attempt).await
            }
        });
        attempts.collect()
    }

    #[tokio::test(start_paused = true)]
    async fn slow_handshakes_run_one_at_a_time() {
        let pacer = Arc::<DialPacer>::default();
        pacer.record(Duration::from_secs(2));
        let began = Instant::now();
        dial(&pacer, 10, false, 2).join_all().await;
        assert_eq!(began.elapsed().as_secs(), 20);
    }

    #[tokio::test(start_paused = true)]
    async fn dead_addresses_do_not_hold_up_a_new_peer() {
        let pacer = Arc::default();
        let _dead = dial(&pacer, 500, true, 3);
        let began = Instant::now();
        dial(&pacer, 1, false, 0).join_all().await;
        assert!(began.elapsed() < Duration::from_secs(1));
    }

    #[tokio::test(start_paused = true)]
    async fn dial_that_becomes_urgent_passes_all_that_wait() {
        let pacer = Arc::<DialPacer>::default();
        pacer.record(Duration::from_secs(2));
        let _others = [true, false].map(|is_doubtful| dial(&pacer, 100, is_doubtful, 2));
        sleep(Duration::from_secs(1)).await;
        let began = Instant::now();
        pacer.turn(true, sleep(Duration::from_secs(4))).await;
        assert_eq!(began.elapsed().as_secs(), 7);
    }

    #[tokio::test(start_paused = true)]
    async fn dial_waits_for_a_handshake_from_its_address_but_not_for_long() {
        let pacer = DialPacer::default();
        pacer.record(Duration::from_secs(2));
        let waited = async |from: &str, seconds| {
            let began = Instant::now();
            let answering = pacer.answering(from.parse().unwrap());
            let answer = async {
                sleep(Duration::from_secs(seconds)).await;
                drop(answering);
            };
            let dial = async {
                pacer.give_way_to(([192, 0, 2, 1], 7946).into()).await;
                began.elapsed().as_secs()
            };
            tokio::join!(answer, dial).1
        };
        assert_eq!(waited("192.0.2.1:7946", 3).await, 3);
        assert_eq!(waited("[::ffff:192.0.2.1]:7946", 60).await, 4);
        assert_eq!(waited("192.0.2.1:7947", 3).await, 0);
    }
}
