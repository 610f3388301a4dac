//! Tells the oracles whose promises hold only without faults whether anything has gone wrong.

use std::time::Duration;

use crate::journal::{GroundTruth, Phase, SessionState, TraceEvent};
use crate::plan::Plan;

/// Whether nothing has gone wrong in this phase.
#[derive(Debug, Default)]
pub(super) struct Calm {
    holds: bool,
    /// The earliest time at which a certificate expires. That cuts its node off, and no event tells of it.
    expiry: Option<Duration>,
}

impl Calm {
    pub(super) fn new(plan: &Plan) -> Self {
        let expires = !plan.expiring.is_empty();
        Self {
            holds: false,
            expiry: expires.then(|| Duration::from_secs_f64(plan.certificate_s)),
        }
    }

    pub(super) fn holds(&self) -> bool {
        self.holds
    }

    /// Records an event. Returns whether it disturbs what is under way.
    pub(super) fn record(&mut self, event: &TraceEvent, truth: &GroundTruth) -> bool {
        let has_expired = self.expiry.is_some_and(|at| at <= truth.at);
        self.holds = match event {
            _ if has_expired && truth.phase == Phase::Chaos => false,
            TraceEvent::Phase { phase } => {
                let floods = |session: &SessionState| session.flooding && truth.is_open(session);
                matches!(phase, Phase::Chaos | Phase::Quiet) && !truth.sessions.iter().any(floods)
            }
            TraceEvent::Fault { .. }
            | TraceEvent::Frozen { .. }
            | TraceEvent::Started { .. }
            | TraceEvent::Crashed { .. }
            | TraceEvent::Leaving { .. }
            | TraceEvent::NodeDown { .. }
            | TraceEvent::Gap { .. }
            | TraceEvent::Flooding { flooding: true, .. }
            | TraceEvent::Reading { reading: false, .. } => false,
            _ => return false,
        };
        true
    }
}
