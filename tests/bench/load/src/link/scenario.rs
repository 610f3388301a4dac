//! The changes of the link during a run, and the part of the run that is measured.

use std::ops::Range;
use std::thread::sleep;
use std::time::Duration;

use anyhow::Result;

use crate::link::model::Conditions;
use crate::link::network::{Layout, Network};

/// The link of a row.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Scenario {
    pub(crate) layout: Layout,
    /// The conditions of each link.
    pub(crate) conditions: Conditions,
    /// The kernel's name of the congestion controller for TCP.
    pub(crate) tcp: &'static str,
    /// The time under load that is not measured, in which congestion windows grow and queues fill.
    pub(crate) warm_up: Duration,
    /// How long the link drops all packets after the warm-up. This adds to the measured time.
    pub(crate) outage: Duration,
}

impl Scenario {
    /// Returns how long the load lasts, for a run that measures `duration` beside any outage.
    pub(crate) fn length(&self, duration: Duration) -> Duration {
        self.warm_up + self.outage + duration
    }

    /// Plays the scenario while the load runs, and returns what `read` says at the start and the end
    /// of the measured time. It leaves the link ideal, so that the backlog drains within seconds.
    pub(crate) fn play<T>(
        &self,
        network: &Network,
        duration: Duration,
        read: impl Fn() -> T,
    ) -> Result<Range<T>> {
        sleep(self.warm_up);
        let start = read();
        if !self.outage.is_zero() {
            network.change(Conditions {
                loss: 1.0,
                ..self.conditions
            })?;
            sleep(self.outage);
            network.change(self.conditions)?;
        }
        sleep(duration);
        let end = read();
        network.change(Conditions::IDEAL)?;
        Ok(start..end)
    }
}
