//! Notices within seconds that the client of a worker has stopped answering, because it is frozen or
//! its handler blocks. Such a client keeps its connection and its jobs, but should get no new ones.

use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at};

pub(super) struct SilenceWatch {
    timer: Interval,
    stage: Stage,
}

/// Each tick without input from the client leads to the next stage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    Heard,
    Quiet,
    Pinged,
    Silent,
}

impl SilenceWatch {
    pub(super) fn new() -> Self {
        let mut timer = interval_at(Instant::now() + TICK, TICK);
        timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Self {
            timer,
            stage: Stage::Heard,
        }
    }

    /// Notes input from the client. Returns whether it was silent until now.
    pub(super) fn hear(&mut self) -> bool {
        std::mem::replace(&mut self.stage, Stage::Heard) == Stage::Silent
    }

    /// Waits for the next stage.
    pub(super) fn poll_stage(&mut self, cx: &mut Context<'_>) -> Poll<Stage> {
        let next = match self.stage {
            Stage::Heard => Stage::Quiet,
            Stage::Quiet => Stage::Pinged,
            Stage::Pinged => Stage::Silent,
            Stage::Silent => return Poll::Pending,
        };
        ready!(self.timer.poll_tick(cx));
        self.stage = next;
        Poll::Ready(next)
    }
}

/// The time for a PONG. It can be short, because a wrong verdict only lasts until the PONG arrives.
const TICK: Duration = Duration::from_secs(3);
