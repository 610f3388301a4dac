//! One node's part in the quorum: it keeps the roll in step with the live nodes, and renews its lease. It has no
//! I/O and no clock.
//!
//! The node counts as one of its own peers, so it asks its own vote like any other.

mod changes;
mod peers;
mod renewals;

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use self::changes::Changes;
use self::peers::Peers;
use self::renewals::Renewals;
use super::lease::Lease;
use super::lessees::{Lessee, Run, Work};
use super::listing::{VoterInfo, Voters};
use super::roll::{Roll, RollId, Voter};
use super::vote::{Change, Stored, Vote};
use super::wire::{
    Introduction, Kind, Outcome, Profile, QuorumAnswer, QuorumQuestion, RENEWED_BYTES_MAX, Reply,
    Request, is_valid,
};

#[derive(Debug)]
pub(crate) struct Participant {
    run: Run,
    /// A random number of this run.
    nonce: u64,
    role: Role,
    vote: Vote,
    /// The seniority that this node has had in a roll.
    seniority: Option<u64>,
    peers: Peers,
    changes: Changes,
    renewals: Renewals,
    /// Whether this node brings all peers its roll, because it has made the roll, or votes in it or in the one before.
    announces: bool,
    /// Whether the node has looked for its cluster, and has reached most of its seeds.
    pub(crate) has_searched: bool,
    pub(crate) is_leaving: bool,
    /// Whether this node must not pass the roll on, because the next voters would not know of its work.
    keeps_roll: bool,
}

/// The exclusive work that may go on after its node has left.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Legacy {
    /// The work that the voters have to keep in their records.
    pub(crate) work: Work,
    /// Whether the node has no peers, and stores the holders of claims for its own next run.
    pub(crate) is_on_disk: bool,
}

/// A node's place among the voters, as far as its settings decide that.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    /// The node has no seeds, so it counts as the oldest.
    First,
    Ordinary,
    /// The node is often away, so it counts as the youngest.
    Last,
    Ephemeral,
}

/// Everything that a participant needs after a restart.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Memory {
    vote: Stored,
    seniority: Option<u64>,
}

impl Participant {
    pub(crate) fn new(
        run: Run,
        role: Role,
        memory: Option<Memory>,
        nonce: u64,
        now: Instant,
    ) -> Self {
        let seniority = memory.as_ref().and_then(|memory| memory.seniority);
        let restore = |memory: Memory| Vote::restore(memory.vote, &run, now);
        let vote = memory.map_or_else(|| Vote::new(nonce), restore);
        let mut participant = Self {
            peers: Peers::new(&run, now),
            changes: Changes::new(now),
            renewals: Renewals::new(now),
            announces: true,
            has_searched: false,
            is_leaving: false,
            keeps_roll: false,
            run,
            nonce,
            role,
            vote,
            seniority,
        };
        participant.update_profile();
        participant
    }

    pub(crate) fn memory(&self) -> Memory {
        Memory {
            vote: self.vote.stored(),
            seniority: self.seniority,
        }
    }

    pub(crate) fn lease(&self) -> &Lease {
        &self.renewals.lease
    }

    /// Sets the live peers that have links. `change` is the number of this node's last change of members.
    pub(crate) fn set_peers(&mut self, runs: Vec<Run>, change: u64, now: Instant) {
        if self.peers.set(runs, now) {
            self.renewals.change = change;
        }
    }

    /// Keeps the lease for this work until this time.
    pub(crate) fn want(&mut self, work: Work, until: Instant) {
        self.renewals.want(work, until);
    }

    /// Gives up the vote and the lease.
    pub(crate) fn leave(&mut self, legacy: Legacy, now: Instant) {
        self.is_leaving = true;
        self.keeps_roll = legacy.is_on_disk;
        self.peers.note_departure(now);
        self.renewals.retire(legacy.work);
    }

    /// Whether a node that is leaving has nothing more to wait for.
    pub(crate) fn may_leave(&self) -> bool {
        let is_needed = self.vote.roll.as_ref().is_some_and(|roll| {
            roll.find(&self.run.0, self.vote.store).is_some()
                && self.peers.has_majority(roll)
                && self.peers.profiles().any(|(_, profile)| profile.may_vote)
        });
        (self.keeps_roll || !is_needed) && self.renewals.is_idle() && !self.peers.is_greeting()
    }

    pub(crate) fn has_peer_without_quorum(&self) -> bool {
        self.peers.has_node_without_quorum()
    }

    /// Whether the node has had the time to find its voters.
    pub(crate) fn has_waited(&self, now: Instant) -> bool {
        self.peers.has_waited(now)
    }

    /// Makes the decisions that are due, and returns the questions to send.
    pub(crate) fn step(&mut self, now: Instant) -> Vec<(Run, QuorumQuestion)> {
        self.vote.lessees.expire(now);
        self.update_profile();
        if self.peers.is_founder() {
            // The voters that have lost their disks may have confirmed holders, which do not know of that yet.
            let forgotten = self.vote.roll.as_ref().map(|_| Work::CLAIMS);
            self.found(forgotten, now);
        }
        let roll = self.vote.roll_id().filter(|_| self.announces);
        let mut requests = self.peers.greetings(roll, now);
        if !self.keeps_roll {
            requests.extend(self.changes.step(&self.vote, &self.peers, self.nonce, now));
        }
        requests.extend(self.renewals.step(&self.vote, &self.peers, now));
        let question = |(run, request): (Run, Request)| {
            let sender = self.introduce(self.peers.roll_of(&run), now);
            (run, QuorumQuestion { sender, request })
        };
        requests.into_iter().map(question).collect()
    }

    /// Returns when there is more to do, unless something else happens before.
    pub(crate) fn next_deadline(&self, now: Instant) -> Option<Instant> {
        let deadlines = [
            self.vote.lessees.next_expiry(),
            self.peers.next_deadline(now),
            self.changes.next_deadline(now),
            self.renewals.next_deadline(now),
        ];
        deadlines.into_iter().flatten().min()
    }

    /// Answers a question. `last_change` is the asker's last change of members that this node has.
    pub(crate) fn answer(
        &mut self,
        asker: &Run,
        question: QuorumQuestion,
        last_change: Option<u64>,
        now: Instant,
    ) -> QuorumAnswer {
        let their_roll = question.sender.roll;
        self.learn(asker, question.sender, now);
        let reply = match question.request {
            _ if their_roll.is_none() || their_roll != self.vote.roll_id() => Reply::Nothing,
            Request::Change(Change::Accept(_, voters)) if !is_valid(&voters) => Reply::Nothing,
            Request::Change(change) => {
                self.changes.note_proposer(*asker == self.run, now);
                Reply::Change(self.vote.change(change, now))
            }
            Request::Renew {
                renewal,
                change,
                nodes,
            } if self
                .vote
                .renew(asker, renewal, last_change >= Some(change), now) =>
            {
                let has_same_nodes = nodes == self.peers.hash();
                let is_news = |run: &Run| run != asker && !(has_same_nodes && self.peers.has(run));
                Reply::Renewed {
                    lessees: self.vote.lessees.list(is_news, RENEWED_BYTES_MAX, now),
                    is_stored: true,
                }
            }
            Request::Greet | Request::Renew { .. } => Reply::Nothing,
        };
        self.update_profile();
        self.peers.note_answer(asker);
        QuorumAnswer {
            sender: self.introduce(their_roll, now),
            reply,
        }
    }

    /// Records the end of a question.
    pub(crate) fn receive(&mut self, peer: &Run, kind: Kind, outcome: Outcome, now: Instant) {
        if kind == Kind::Greet {
            self.peers.end_greeting(peer, &outcome, now);
        }
        let reply = match outcome {
            Outcome::Answered(answer) => {
                self.learn(peer, answer.sender, now);
                answer.reply
            }
            Outcome::NotUnderstood | Outcome::Lost => Reply::Nothing,
        };
        match kind {
            Kind::Greet => {}
            Kind::Renew => self.renewals.receive(peer, reply),
            Kind::Change => {
                if let Some((roll, lessees)) = self.changes.receive(&self.vote, peer, reply, now) {
                    self.adopt(roll, lessees, now);
                    self.announces = true;
                }
            }
        }
    }

    /// Makes the present nodes the voters, unless they have a majority already.
    pub(crate) fn give_up_missing(&mut self, now: Instant) {
        if !self.voters().has_majority {
            self.found(None, now);
        }
    }

    pub(crate) fn voters(&self) -> Voters {
        let roll = self.vote.roll.as_ref();
        let voters = roll.iter().flat_map(|roll| &roll.voters);
        let voters = voters.map(|voter| VoterInfo {
            node: voter.node.clone(),
            is_missing: self.peers.find(voter).is_none(),
        });
        let confirms = |voter: &Voter| {
            let run = self.peers.find(voter);
            run.is_some_and(|run| !self.renewals.is_refused_by(&run))
        };
        Voters {
            voters: voters.collect(),
            has_majority: roll.is_some_and(|roll| roll.is_majority(confirms))
                && !self.lease().lacks_disks(),
        }
    }

    /// Begins a new era, in which the present nodes vote. `forgotten` is the work that unknown nodes may be doing.
    fn found(&mut self, forgotten: Option<Work>, now: Instant) {
        let roll = self.vote.roll.as_ref();
        let voters = self.peers.next_voters(roll, |_| false);
        let id = RollId {
            era: roll.map_or(0, |roll| roll.id.era.saturating_add(1)),
            changes: 0,
            founder: self.nonce,
        };
        let mut lessees = self.vote.bequest(now);
        lessees.extend(forgotten.map(|work| Lessee::unknown(None, work)));
        self.adopt(Roll { id, voters }, lessees, now);
        self.announces = true;
    }

    fn adopt(&mut self, roll: Roll, lessees: Vec<Lessee>, now: Instant) {
        let (node, store) = (&self.run.0, self.vote.store);
        let seniority_in = |roll: &Roll| Some(roll.find(node, store)?.seniority);
        let before = self.vote.roll.as_ref().and_then(seniority_in);
        let after = seniority_in(&roll);
        if is_valid(&roll.voters) && self.vote.adopt(roll, lessees, now) {
            self.announces = before.or(after).is_some();
            self.seniority = self
                .seniority
                .or(after.filter(|_| self.role == Role::Ordinary));
            self.changes.reset(now);
            self.update_profile();
        }
    }

    fn learn(&mut self, peer: &Run, sender: Introduction, now: Instant) {
        if *peer != self.run {
            self.peers.learn(peer, sender.profile, sender.roll, now);
        }
        if let Some((roll, lessees)) = sender.news {
            self.adopt(roll, lessees, now);
        }
    }

    fn introduce(&self, their_roll: Option<RollId>, now: Instant) -> Introduction {
        let news = self.vote.roll.as_ref();
        let news = news.filter(|roll| Some(roll.id) > their_roll);
        Introduction {
            profile: self.peers.own_profile(),
            roll: self.vote.roll_id(),
            news: news.map(|roll| (roll.clone(), self.vote.bequest(now))),
        }
    }

    fn update_profile(&mut self) {
        let may_vote = self.role != Role::Ephemeral && !self.is_leaving;
        let profile = Profile {
            version: 0,
            store: self.vote.store,
            seniority: match self.role {
                Role::First => Some(0),
                Role::Last => Some(u64::MAX),
                Role::Ordinary | Role::Ephemeral => self.seniority,
            },
            may_vote,
            wants_to_found: may_vote
                && self.has_searched
                && self.peers.need_founding(self.vote.roll.as_ref()),
        };
        self.peers.set_own(profile, self.vote.roll_id());
    }
}
