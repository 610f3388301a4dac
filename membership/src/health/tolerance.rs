//! How long a peer may be silent.
//!
//! The *usual* tolerance follows from the settings and the size of the cluster. On top comes
//! *patience*, the one measure of how slow this node is at the moment. Its own late timers and its peers'
//! late answers raise it alike, because a node cannot tell whose fault a delay is. The idea is that of
//! Lifeguard's local health multiplier (Dadgar, Phillips and Currey, 2018).

use std::time::Duration;

use tokio::time::Instant;
use tracing::info;

use crate::config::Config;
use crate::stats::Pause;

#[derive(Debug)]
pub(crate) struct Tolerance {
    interval: Duration,
    /// The usual tolerance in a small cluster.
    configured: Duration,
    /// The size of the cluster.
    pub(crate) nodes: u32,
    patience: Duration,
    ticked_at: Instant,
    pub(crate) last_pause: Option<Pause>,
}

impl Tolerance {
    pub(super) fn new(config: &Config, now: Instant) -> Self {
        let interval = config.interval.get();
        Self {
            interval,
            configured: config.silence_min.get().max(interval * INTERVALS_MIN),
            nodes: 1,
            patience: Duration::ZERO,
            ticked_at: now,
            last_pause: None,
        }
    }

    /// Returns how long a peer may be silent at the moment.
    pub(crate) fn present(&self) -> Duration {
        self.configured.mul_f64(self.scale()) + self.patience
    }

    /// Returns the factor by which this node takes more time than a punctual node of a small cluster.
    pub(crate) fn slowness(&self) -> f64 {
        self.present().div_duration_f64(self.configured)
    }

    /// Returns the part of that factor that comes from the size of the cluster. Among many nodes, one is
    /// nearly always late, and each false verdict makes work for all.
    pub(crate) fn scale(&self) -> f64 {
        (f64::from(self.nodes) / UNSCALED_NODES_MAX).max(1.0).sqrt()
    }

    /// Records a tick of the gossip timer, and returns how late the tick is.
    pub(super) fn tick(&mut self, now: Instant) -> Duration {
        let elapsed = now - std::mem::replace(&mut self.ticked_at, now);
        // A larger cluster takes longer to work off an overload.
        let half_life = self.interval * (HALF_LIFE_INTERVALS + self.nodes / 2);
        let remaining = 0.5_f64.powf(elapsed.div_duration_f64(half_life));
        self.patience = self.patience.mul_f64(remaining);
        let late = elapsed.saturating_sub(self.interval);
        if late >= self.configured / 2 {
            info!(?late, "this node was paused or had no processor time");
            self.last_pause = Some(Pause {
                length: late,
                ended_at: now,
            });
        }
        self.allow_for(late);
        late
    }

    /// Raises the patience after a late timer or answer, so that the same delay does not make a peer a suspect.
    pub(super) fn allow_for(&mut self, lateness: Duration) {
        if 4 * lateness > self.patience {
            self.patience = PATIENCE_MAX.mul_f64(self.scale()).min(4 * lateness);
        }
    }
}

/// A suspect gets several probes before it is down, even if `silence_min` is short.
const INTERVALS_MIN: u32 = 5;
const UNSCALED_NODES_MAX: f64 = 32.0;
const HALF_LIFE_INTERVALS: u32 = 10;
/// A node that stays starved must still notice that a peer has died.
pub(super) const PATIENCE_MAX: Duration = Duration::from_secs(8);
