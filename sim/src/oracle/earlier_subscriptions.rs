use std::collections::{BTreeMap, BTreeSet};

use tidings::MemberId;

use crate::journal::absences::Run;
use crate::journal::{GroundTruth, SessionNumber, TraceEvent};

/// The subscriptions that a node must know, because it has delivered a later message of their session.
#[derive(Debug, Default)]
pub(super) struct EarlierSubscriptions {
    /// The step at which each membership was made.
    made: BTreeMap<MemberId, u64>,
    /// The step at which a session published the latest message that a node has delivered.
    delivered: BTreeMap<(Run, SessionNumber), u64>,
    /// Each node with each peer that its view has shown.
    shown: BTreeSet<(Run, Run)>,
}

impl EarlierSubscriptions {
    pub(super) fn record(&mut self, event: &TraceEvent, truth: &GroundTruth) {
        match event {
            TraceEvent::Subscribed { member, .. } => _ = self.made.insert(*member, truth.step + 1),
            TraceEvent::Delivered {
                session,
                from,
                number,
                ..
            } => {
                let message = truth.messages.get(&(*from, *number));
                let on = truth.sessions[*session].run();
                let latest = self.delivered.entry((on, *from)).or_default();
                *latest = message.map_or(0, |message| message.step).max(*latest);
            }
            TraceEvent::NodeUp {
                on,
                host,
                incarnation,
            } => {
                let peer = (*host, *incarnation);
                self.shown.extend(truth.run(*on).map(|on| (on, peer)));
            }
            _ => {}
        }
    }

    pub(super) fn has_shown(&self, on: Run, peer: Run) -> bool {
        self.shown.contains(&(on, peer))
    }

    /// Returns whether a node must route to a member. When a hold runs out, the node forgets the
    /// routes to that peer, and reports a gap.
    pub(super) fn is_owed(
        &self,
        on: Run,
        session: SessionNumber,
        member: MemberId,
        truth: &GroundTruth,
    ) -> bool {
        let peer = truth.sessions[session].run();
        self.made.get(&member).is_some_and(|made| {
            self.delivered.get(&(on, session)) > Some(made)
                && truth
                    .absences
                    .run_out_after(on, peer, *made, truth.at)
                    .is_none()
        })
    }
}
