//! One attempt to choose the next roll. It is the proposer of Paxos.
//!
//! Two successive rolls need not share a voter in their majorities: the older of two voters is a majority, and so are
//! the two others once a third has joined. So the present roll has to agree on each change, and passes its lessees on.

use std::collections::BTreeSet;

use tidings_identity::NodeId;
use tokio::time::Instant;

use super::lessees::{Lessee, Lessees};
use super::roll::{Roll, Voter};
use super::vote::{Ballot, Change, ChangeReply};

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Proposal {
    ballot: Ballot,
    /// The next voters, and the ballot with which a voter has accepted them before.
    value: (Option<Ballot>, Vec<Voter>),
    is_prepared: bool,
    /// The voters that have agreed in the present phase.
    agreed: BTreeSet<NodeId>,
    lessees: Lessees,
}

impl Proposal {
    pub(super) fn new(ballot: Ballot, voters: Vec<Voter>) -> Self {
        Self {
            ballot,
            value: (None, voters),
            is_prepared: false,
            agreed: BTreeSet::new(),
            lessees: Lessees::default(),
        }
    }

    /// Returns the request of the present phase.
    pub(super) fn request(&self) -> Change {
        match self.is_prepared {
            false => Change::Prepare(self.ballot),
            true => Change::Accept(self.ballot, self.value.1.clone()),
        }
    }

    /// Counts a voter's reply to the present request. Returns the next roll and its lessees once they are chosen.
    pub(super) fn receive(
        &mut self,
        roll: &Roll,
        voter: &Voter,
        reply: ChangeReply,
        now: Instant,
    ) -> Option<(Roll, Vec<Lessee>)> {
        match (reply, self.is_prepared) {
            (ChangeReply::Promised(accepted), false) => {
                // An earlier attempt may have chosen these voters already.
                if let Some((ballot, voters)) = accepted
                    && Some(ballot) > self.value.0
                {
                    self.value = (Some(ballot), voters);
                }
            }
            (ChangeReply::Accepted(lessees), true) => self.lessees.inherit(lessees, now),
            _ => return None,
        }
        self.agreed.insert(voter.node.clone());
        if !roll.is_majority(|voter| self.agreed.contains(&voter.node)) {
            return None;
        }
        self.agreed.clear();
        std::mem::replace(&mut self.is_prepared, true).then(|| {
            let lessees = self.lessees.list(|_| true, usize::MAX, now);
            (roll.followed_by(self.value.1.clone()), lessees)
        })
    }
}
