//! The promises and confirmations of one node. It is the acceptor of Paxos, for the choice of the next roll.
//!
//! These invariants hold:
//!
//! - A vote that has accepted a next roll confirms no more leases under its present one.
//! - A vote has a record of every lease that a majority of an earlier roll has confirmed, until the record expires.
//!
//! The caller stores the [lasting part](Stored) before it sends a reply.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::lessees::{LEASE, Lessee, Lessees, Run, Work};
use super::roll::{Roll, RollId, Voter};

/// Orders the attempts to choose the next roll: a counter, and the random number of the proposer's run.
pub(super) type Ballot = (u64, u64);

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(super) struct Vote {
    pub(super) store: u64,
    pub(super) roll: Option<Roll>,
    pub(super) promised: Ballot,
    pub(super) accepted: Option<(Ballot, Vec<Voter>)>,
    pub(super) lessees: Lessees,
}

/// The part of a vote that survives a restart.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Stored {
    store: u64,
    roll: Option<Roll>,
    promised: Ballot,
    accepted: Option<(Ballot, Vec<Voter>)>,
    lessees: BTreeMap<Option<Run>, Work>,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) enum Change {
    Prepare(Ballot),
    Accept(Ballot, Vec<Voter>),
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) enum ChangeReply {
    /// Has what the vote has accepted before.
    Promised(Option<(Ballot, Vec<Voter>)>),
    Accepted(Vec<Lessee>),
    Outbid(Ballot),
}

/// A request for a lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Renewal {
    pub(super) number: u64,
    pub(super) work: Work,
    /// Whether the node is stopping, and gives its lease back.
    pub(super) is_last: bool,
}

impl Vote {
    pub(super) fn new(store: u64) -> Self {
        Self {
            store,
            ..Self::default()
        }
    }

    /// Restores the vote of an earlier run. Its lessees may have asked just before the restart.
    pub(super) fn restore(stored: Stored, this_run: &Run, now: Instant) -> Self {
        let mut lessees = Lessees::default();
        for (run, work) in stored.lessees {
            let has_ended = run.as_ref().is_some_and(|run| run.0 == this_run.0);
            let age = if has_ended { LEASE } else { Duration::ZERO };
            let lessee = Lessee::unknown(run, work);
            lessees.set(Lessee { age, ..lessee }, now);
        }
        Self {
            store: stored.store,
            roll: stored.roll,
            promised: stored.promised,
            accepted: stored.accepted,
            lessees,
        }
    }

    pub(super) fn stored(&self) -> Stored {
        Stored {
            store: self.store,
            roll: self.roll.clone(),
            promised: self.promised,
            accepted: self.accepted.clone(),
            lessees: self.lessees.lasting(),
        }
    }

    pub(super) fn roll_id(&self) -> Option<RollId> {
        self.roll.as_ref().map(|roll| roll.id)
    }

    /// Moves on to a roll if it is later, with the lessees that come with it. Returns whether it was later.
    pub(super) fn adopt(&mut self, roll: Roll, lessees: Vec<Lessee>, now: Instant) -> bool {
        if self.roll_id() >= Some(roll.id) {
            return false;
        }
        self.roll = Some(roll);
        self.promised = Ballot::default();
        self.accepted = None;
        self.lessees.drop_unknown();
        self.lessees.inherit(lessees, now);
        true
    }

    /// Returns the records that go with this vote's roll to another node.
    pub(super) fn bequest(&self, now: Instant) -> Vec<Lessee> {
        self.lessees.list(|_| true, BEQUEST_BYTES_MAX, now)
    }

    /// Answers a proposer that has the same roll.
    pub(super) fn change(&mut self, change: Change, now: Instant) -> ChangeReply {
        let (Change::Prepare(ballot) | Change::Accept(ballot, _)) = change;
        if ballot < self.promised {
            return ChangeReply::Outbid(self.promised);
        }
        self.promised = ballot;
        match change {
            Change::Prepare(_) => ChangeReply::Promised(self.accepted.clone()),
            Change::Accept(_, voters) => {
                self.accepted = Some((ballot, voters));
                ChangeReply::Accepted(self.bequest(now))
            }
        }
    }

    /// Records the request of a node that has the same roll. Returns false if the vote cannot confirm it.
    pub(super) fn renew(
        &mut self,
        run: &Run,
        renewal: Renewal,
        is_witnessed: bool,
        now: Instant,
    ) -> bool {
        // The next roll has its records already, and would not hear of this lease.
        if self.accepted.is_some() {
            return false;
        }
        let lessee = Lessee {
            run: Some(run.clone()),
            work: renewal.work,
            number: renewal.number,
            age: LEASE * u32::from(renewal.is_last),
            is_witnessed,
        };
        self.lessees.set(lessee, now);
        true
    }
}

/// The transport allows 16 KiB for a question, which may also have two lists of voters.
const BEQUEST_BYTES_MAX: usize = 10_000;
