//! Decides when this node proposes the next roll, and carries the proposal to the voters.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use super::peers::Peers;
use crate::features::quorum::lessees::{Lessee, Run};
use crate::features::quorum::proposal::Proposal;
use crate::features::quorum::roll::{Roll, RollId, Voter};
use crate::features::quorum::vote::{Change, ChangeReply, Vote};
use crate::features::quorum::wire::{Reply, Request, is_valid};

#[derive(Debug)]
pub(super) struct Changes {
    proposal: Option<Proposal>,
    /// The last request to each present voter.
    asked: BTreeMap<Run, Asked>,
    /// The greatest counter of a ballot that this node has used or seen.
    counter: u64,
    not_before: Instant,
    /// The pause after the next failure.
    pause: Duration,
}

#[derive(Debug)]
struct Asked {
    voter: Voter,
    request: (RollId, Change),
    is_open: bool,
}

impl Changes {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            proposal: None,
            asked: BTreeMap::new(),
            counter: 0,
            not_before: now,
            pause: PAUSE_MIN,
        }
    }

    /// Begins anew under a later roll.
    pub(super) fn reset(&mut self, now: Instant) {
        *self = Self {
            asked: std::mem::take(&mut self.asked),
            ..Self::new(now)
        };
    }

    /// Gives another proposer time to finish, because two that keep outbidding each other would both fail.
    pub(super) fn note_proposer(&mut self, is_this_node: bool, now: Instant) {
        if !is_this_node {
            self.not_before = self.not_before.max(now + self.pause.max(RIVAL_WAIT));
        }
    }

    pub(super) fn next_deadline(&self, now: Instant) -> Option<Instant> {
        Some(self.not_before).filter(|at| *at > now)
    }

    /// Returns the requests to send.
    pub(super) fn step(
        &mut self,
        vote: &Vote,
        peers: &Peers,
        nonce: u64,
        now: Instant,
    ) -> Vec<(Run, Request)> {
        self.asked.retain(|run, _| peers.has(run));
        let Some(roll) = &vote.roll else {
            return Vec::new();
        };
        if self.proposal.is_none()
            && self.not_before <= now
            && let Some(voters) = wanted_voters(vote, roll, peers, now)
        {
            self.counter = self.counter.max(vote.promised.0).saturating_add(1);
            self.proposal = Some(Proposal::new((self.counter, nonce), voters));
        }
        let Some(proposal) = &self.proposal else {
            return Vec::new();
        };
        let request = (roll.id, proposal.request());
        let mut requests = Vec::new();
        for voter in &roll.voters {
            let is_due = |asked: &Asked| !asked.is_open && asked.request != request;
            if let Some(run) = peers.find(voter)
                && self.asked.get(&run).is_none_or(is_due)
            {
                requests.push((run.clone(), Request::Change(request.1.clone())));
                let asked = Asked {
                    voter: voter.clone(),
                    request: request.clone(),
                    is_open: true,
                };
                self.asked.insert(run, asked);
            }
        }
        if !self.asked.values().any(|asked| asked.is_open) {
            self.fail(now);
        }
        requests
    }

    /// Records the reply to a request. Returns the next roll and its lessees once they are chosen.
    pub(super) fn receive(
        &mut self,
        vote: &Vote,
        peer: &Run,
        reply: Reply,
        now: Instant,
    ) -> Option<(Roll, Vec<Lessee>)> {
        let asked = self.asked.get_mut(peer)?;
        asked.is_open = false;
        let (roll, proposal) = vote.roll.as_ref().zip(self.proposal.as_mut())?;
        match reply {
            _ if asked.request != (roll.id, proposal.request()) => None,
            Reply::Change(ChangeReply::Outbid((counter, _))) => {
                self.counter = self.counter.max(counter);
                self.fail(now);
                None
            }
            Reply::Change(ChangeReply::Promised(Some((_, voters)))) if !is_valid(&voters) => None,
            Reply::Change(reply) => proposal.receive(roll, &asked.voter, reply, now),
            Reply::Nothing | Reply::Renewed { .. } => None,
        }
    }

    fn fail(&mut self, now: Instant) {
        self.proposal = None;
        self.not_before = self.not_before.max(now + self.pause);
        self.pause = PAUSE_MAX.min(2 * self.pause);
    }
}

/// Returns the voters that this node should propose, if any.
fn wanted_voters(vote: &Vote, roll: &Roll, peers: &Peers, now: Instant) -> Option<Vec<Voter>> {
    if !peers.has_majority(roll) {
        return None;
    }
    // A vote that has accepted confirms no leases, so its node finishes what another proposer has left undone.
    if let Some((_, voters)) = &vote.accepted {
        return Some(voters.clone());
    }
    if !peers.is_proposer(roll) || peers.awaits_departures(now) {
        return None;
    }
    let next = roll.followed_by(peers.next_voters(Some(roll), |node| peers.may_return(node, now)));
    (next.voters != roll.voters && peers.has_majority(&next)).then_some(next.voters)
}

const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// A proposal takes less on all but the slowest links and disks, and a lease outlasts this wait.
const RIVAL_WAIT: Duration = Duration::from_millis(1_500);
