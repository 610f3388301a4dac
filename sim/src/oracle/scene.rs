//! Two hosts with an oracle that watches them, for the tests of the oracles.

use std::time::Duration;

use tidings::{MemberId, Scope};

use crate::journal::absences::Absences;
use crate::journal::{GroundTruth, Oracle, SessionNumber, TraceEvent};
use crate::plan::event::Reach;

/// The time that the nodes hold messages for each other.
pub(super) const HOLD: Duration = Duration::from_secs(10);

/// An oracle, and the ground truth after the events that it has seen.
pub(super) struct Scene<O> {
    pub(super) oracle: O,
    pub(super) truth: GroundTruth,
}

/// Returns the id of the only membership of [`Scene::with_member`].
pub(super) fn member() -> MemberId {
    MemberId::from_bytes([1; 16])
}

impl<O: Oracle + Default> Scene<O> {
    /// Starts a node on each host, in incarnation 7.
    pub(super) fn with_nodes() -> Self {
        let mut scene = Self {
            oracle: O::default(),
            truth: GroundTruth {
                absences: Absences::new(HOLD),
                ..GroundTruth::new(2)
            },
        };
        for host in 0..2 {
            let incarnation = 7.into();
            scene.record(TraceEvent::Started { host, incarnation });
        }
        scene
    }

    /// Adds session 0 on host 0, which publishes, and session
    /// 1 on host 1, which has the only membership of `a`.
    pub(super) fn with_member() -> Self {
        let mut scene = Self::with_nodes();
        (0..2).for_each(|host| scene.open(host));
        scene.subscribe(1, member(), "a", None);
        scene
    }

    /// Opens the next session, on this host.
    pub(super) fn open(&mut self, host: usize) {
        let session = self.truth.sessions.len();
        self.record(TraceEvent::Opened {
            session,
            host,
            agent: 0,
            scope: Scope::default(),
            mailbox_messages_max: 9,
            drops_oldest: false,
        });
    }

    pub(super) fn subscribe(
        &mut self,
        session: SessionNumber,
        member: MemberId,
        pattern: &str,
        queue: Option<&str>,
    ) {
        self.record(TraceEvent::Subscribed {
            session,
            member,
            pattern: pattern.parse().unwrap(),
            queue: queue.map(|queue| queue.parse().unwrap()),
        });
    }

    /// Returns the event of the next message that session 0 publishes on `a`.
    pub(super) fn published(
        &self,
        shown: &[MemberId],
        nodes: usize,
        held: usize,
        refused: &[usize],
    ) -> TraceEvent {
        TraceEvent::Published {
            session: 0,
            number: self.truth.messages.len() as u64,
            topic: "a".parse().unwrap(),
            reach: Reach::All,
            shown: shown.to_vec(),
            nodes,
            held,
            refused: refused.to_vec(),
        }
    }

    /// Lets host 0 take host 1 for down.
    pub(super) fn take_for_down(&mut self) {
        self.record(TraceEvent::NodeDown {
            on: 0,
            host: 1,
            incarnation: 7.into(),
            members: vec![member()],
        });
    }

    /// Lets host 0 show host 1 as up.
    pub(super) fn take_back(&mut self) {
        self.record(TraceEvent::NodeUp {
            on: 0,
            host: 1,
            incarnation: 7.into(),
        });
    }

    /// Lets host 0 take host 1 for down for this long.
    pub(super) fn be_absent(&mut self, time: Duration) {
        self.take_for_down();
        self.truth.at += time;
        self.take_back();
    }

    /// Records an event, and returns what the oracle finds wrong with it.
    pub(super) fn try_record(&mut self, event: TraceEvent) -> Result<(), String> {
        let checked = self.oracle.check_event(&event, &self.truth);
        self.truth.apply(&event);
        checked
    }

    /// Records an event that the oracle must accept.
    pub(super) fn record(&mut self, event: TraceEvent) {
        self.try_record(event).unwrap();
    }
}
