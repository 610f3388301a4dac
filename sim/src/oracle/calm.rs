//! Tells the oracles whose promises hold only without faults whether anything has gone wrong.

use crate::journal::{GroundTruth, Phase, SessionState, TraceEvent};

/// Whether nothing has gone wrong in this phase.
#[derive(Debug, Default)]
pub(super) struct Calm(bool);

impl Calm {
    pub(super) fn holds(&self) -> bool {
        self.0
    }

    /// Records an event. Returns whether it disturbs what is under way.
    pub(super) fn record(&mut self, event: &TraceEvent, truth: &GroundTruth) -> bool {
        self.0 = match event {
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
