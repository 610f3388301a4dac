//! Some votes, and two rivals that want a lease and never reach each other.
//!
//! Any message may arrive at any time or never, which covers every partition. Time stands still, so a lease never
//! ends, and the second rival must never get one. This file is a module of the quorum, because it uses private parts.

use std::collections::BTreeMap;
use std::sync::LazyLock;
use std::time::Duration;

use tidings_identity::NodeId;
use tokio::time::Instant;

use super::lease::{Applicant, Lease, LeaseTerms};
use super::lessees::{Run, Work};
use super::proposal::Proposal;
use super::roll::{Roll, RollId, Voter};
use super::vote::{Renewal, Vote};

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Cluster {
    votes: Vec<Vote>,
    rivals: [Rival; 2],
    /// Each has its proposer and its roll. It outlives a restart of the proposer, as its messages may.
    proposals: Vec<(usize, Roll, Proposal)>,
    chosen: BTreeMap<RollId, Vec<Vec<Voter>>>,
    proposals_left: u8,
    incidents_left: u8,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
struct Rival {
    lease: Lease,
    is_working: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Action {
    /// Proposes to add a node to the voters, to drop it, or to replace it after the loss of its disk.
    Propose {
        proposer: usize,
        node: usize,
    },
    /// Sends the present request of a proposal to a node, and counts the reply.
    Ask {
        proposal: usize,
        node: usize,
    },
    Greet {
        from: usize,
        to: usize,
    },
    Renew {
        rival: usize,
        node: usize,
    },
    Restart(usize),
    LoseDisk(usize),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[cfg_attr(not(test), allow(dead_code, reason = "only the tests plant bugs"))]
pub(crate) enum Bug {
    /// The next roll does not hear of the leases under the present one.
    RollWithoutLessees,
    /// A node that has lost its disk counts as the same voter.
    VoteWithoutDisk,
}

impl Cluster {
    pub(crate) fn new(nodes: usize, voters: usize, proposals: u8, incidents: u8) -> Self {
        let roll = Roll {
            id: RollId {
                era: 0,
                changes: 0,
                founder: 0,
            },
            voters: (0..voters).map(|node| voter(node, 0)).collect(),
        };
        let mut vote = Vote::new(0);
        vote.adopt(roll, Vec::new(), *NOW);
        Self {
            votes: vec![vote; nodes],
            rivals: Default::default(),
            proposals: Vec::new(),
            chosen: BTreeMap::new(),
            proposals_left: proposals,
            incidents_left: incidents,
        }
    }

    pub(crate) fn has_one_line_of_rolls(&self) -> bool {
        self.chosen.values().all(|voters| voters.len() == 1)
    }

    pub(crate) fn count_working(&self) -> usize {
        self.rivals.iter().filter(|rival| rival.is_working).count()
    }

    pub(crate) fn actions(&self, actions: &mut Vec<Action>) {
        for (node, vote) in self.votes.iter().enumerate() {
            let votes_in = |roll: &Roll| roll.find(&NAMES[node], vote.store).is_some();
            for (proposer, other) in self.votes.iter().enumerate() {
                // It does not matter which voter proposes, except for who hears of the choice first.
                let is_voter = |roll: &Roll| roll.find(&NAMES[proposer], other.store).is_some();
                if self.proposals_left > 0 && other.roll.as_ref().is_some_and(is_voter) {
                    actions.push(Action::Propose { proposer, node });
                }
                if other.roll_id() > vote.roll_id() {
                    actions.push(Action::Greet {
                        from: proposer,
                        to: node,
                    });
                }
            }
            for (proposal, (_, roll, _)) in self.proposals.iter().enumerate() {
                if vote.roll_id() == Some(roll.id) && votes_in(roll) {
                    actions.push(Action::Ask { proposal, node });
                }
            }
            for (rival, state) in self.rivals.iter().enumerate() {
                if !state.is_working && vote.roll.as_ref().is_some_and(votes_in) {
                    actions.push(Action::Renew { rival, node });
                }
            }
            if self.incidents_left > 0 {
                actions.extend([Action::Restart(node), Action::LoseDisk(node)]);
            }
        }
    }

    pub(crate) fn apply(&mut self, action: Action, bug: Option<Bug>) {
        match action {
            Action::Propose { proposer, node } => self.propose(proposer, node),
            Action::Ask { proposal, node } => self.ask(proposal, node, bug),
            Action::Greet { from, to } => {
                let (roll, lessees) = (self.roll_of(from), self.votes[from].bequest(*NOW));
                self.votes[to].adopt(roll, lessees, *NOW);
            }
            Action::Renew { rival, node } => self.renew(rival, node),
            Action::Restart(node) => {
                self.incidents_left -= 1;
                let run = (NAMES[node].clone(), 2.into());
                self.votes[node] = Vote::restore(self.votes[node].stored(), &run, *NOW);
            }
            Action::LoseDisk(node) => {
                self.incidents_left -= 1;
                let is_new = bug != Some(Bug::VoteWithoutDisk);
                self.votes[node] = Vote::new(self.votes[node].store + u64::from(is_new));
            }
        }
    }

    fn roll_of(&self, node: usize) -> Roll {
        self.votes[node]
            .roll
            .clone()
            .expect("the action needs a roll")
    }

    fn propose(&mut self, proposer: usize, node: usize) {
        let roll = self.roll_of(proposer);
        let present = voter(node, self.votes[node].store);
        let mut voters = roll.voters.clone();
        voters.retain(|voter| voter.node != present.node);
        if voters.is_empty() || !roll.voters.contains(&present) {
            voters.push(present);
            voters.sort_unstable();
        }
        let ballot = (u64::from(u8::MAX - self.proposals_left), 0);
        self.proposals_left -= 1;
        self.proposals
            .push((proposer, roll, Proposal::new(ballot, voters)));
    }

    fn ask(&mut self, index: usize, node: usize, bug: Option<Bug>) {
        let (proposer, roll, proposal) = &mut self.proposals[index];
        let vote = &mut self.votes[node];
        let reply = vote.change(proposal.request(), *NOW);
        let Some((roll, mut lessees)) =
            proposal.receive(roll, &voter(node, vote.store), reply, *NOW)
        else {
            return;
        };
        let chosen = self.chosen.entry(roll.id).or_default();
        if !chosen.contains(&roll.voters) {
            chosen.push(roll.voters.clone());
        }
        lessees.retain(|_| bug != Some(Bug::RollWithoutLessees));
        self.votes[*proposer].adopt(roll, lessees, *NOW);
        self.proposals.remove(index);
    }

    /// The rival takes on the voter's roll, even an earlier one, which only adds to the behaviours of a real node.
    fn renew(&mut self, index: usize, node: usize) {
        let run = (NAMES[NAMES.len() - 1 - index].clone(), 1.into());
        let (rival, vote) = (&mut self.rivals[index], &mut self.votes[node]);
        if rival.lease.terms.roll != vote.roll {
            rival.lease.set_terms(LeaseTerms {
                roll: vote.roll.clone(),
                nodes: vec![run.clone()],
                work: Work::CLAIMS,
            });
        }
        let renewal = Renewal {
            number: 1,
            work: Work::CLAIMS,
            is_last: false,
        };
        if vote.renew(&run, renewal, true, *NOW) {
            rival
                .lease
                .confirm(&NAMES[node], *NOW, vote.bequest(*NOW), true);
        }
        if rival.lease.may_begin(&Claim, *NOW).is_ok() {
            *rival = Rival {
                is_working: true,
                ..Rival::default()
            };
        }
    }
}

struct Claim;

impl Applicant for Claim {
    fn work(&self) -> Work {
        Work::CLAIMS
    }

    fn overrun(&self) -> Duration {
        Duration::from_secs(5)
    }

    fn asks(&self, _: &Run) -> bool {
        true
    }
}

fn voter(node: usize, store: u64) -> Voter {
    Voter {
        seniority: node as u64,
        node: NAMES[node].clone(),
        store,
    }
}

static NOW: LazyLock<Instant> = LazyLock::new(Instant::now);
/// The last two are the rivals.
static NAMES: LazyLock<[NodeId; 6]> = LazyLock::new(|| {
    ["n0", "n1", "n2", "n3", "x", "y"].map(|name| name.parse().expect("it is a valid name"))
});
