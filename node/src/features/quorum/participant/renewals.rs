//! Asks the voters for this node's lease, for as long as a feature wants it.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use super::peers::Peers;
use crate::features::quorum::lease::{Lease, LeaseTerms};
use crate::features::quorum::lessees::{Run, Work};
use crate::features::quorum::vote::{Renewal, Vote};
use crate::features::quorum::wire::{Reply, Request};

#[derive(Debug)]
pub(super) struct Renewals {
    pub(super) lease: Lease,
    /// The number of this node's last change of members before its peers changed.
    pub(super) change: u64,
    /// The request of the present round. Its work only grows, because a voter remembers just the last request.
    renewal: Renewal,
    wanted_until: Instant,
    next_round: Instant,
    /// The last request to each present voter.
    asked: BTreeMap<Run, Asked>,
}

#[derive(Debug)]
struct Asked {
    number: u64,
    at: Instant,
    is_open: bool,
    /// False once the terms have changed.
    counts: bool,
    /// How many requests in a row the voter has not confirmed under these terms.
    refusals: u8,
}

impl Renewals {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            lease: Lease::default(),
            change: 0,
            renewal: Renewal {
                number: 0,
                work: Work::NONE,
                is_last: false,
            },
            wanted_until: now,
            next_round: now,
            asked: BTreeMap::new(),
        }
    }

    pub(super) fn want(&mut self, work: Work, until: Instant) {
        if !self.renewal.is_last {
            self.renewal.work = self.renewal.work.and(work);
            self.wanted_until = self.wanted_until.max(until);
        }
    }

    /// Begins the last round, if this node has ever asked.
    pub(super) fn retire(&mut self, work: Work) {
        if self.renewal.number > 0 && !self.renewal.is_last {
            self.renewal = Renewal {
                number: self.renewal.number + 1,
                work: work.within(self.renewal.work),
                is_last: true,
            };
        }
    }

    pub(super) fn is_idle(&self) -> bool {
        !self.asked.values().any(|asked| asked.is_open)
    }

    pub(super) fn next_deadline(&self, now: Instant) -> Option<Instant> {
        (now < self.wanted_until && !self.renewal.is_last).then_some(self.next_round)
    }

    /// Returns the requests to send.
    pub(super) fn step(&mut self, vote: &Vote, peers: &Peers, now: Instant) -> Vec<(Run, Request)> {
        self.asked.retain(|run, _| peers.has(run));
        let terms = &self.lease.terms;
        if terms.roll != vote.roll || terms.nodes != peers.runs() || terms.work != self.renewal.work
        {
            self.lease.set_terms(LeaseTerms {
                roll: vote.roll.clone(),
                nodes: peers.runs().to_vec(),
                work: self.renewal.work,
            });
            for asked in self.asked.values_mut() {
                asked.counts = false;
                asked.refusals = 0;
            }
            self.next_round = now;
        }
        if !self.renewal.is_last {
            if self.wanted_until <= now {
                self.asked.values_mut().for_each(|asked| asked.refusals = 0);
                return Vec::new();
            }
            if self.next_round <= now {
                self.renewal.number += 1;
                self.next_round = now + INTERVAL;
            }
        }
        let voters = vote.roll.iter().flat_map(|roll| &roll.voters);
        let mut requests = Vec::new();
        for run in voters.filter_map(|voter| peers.find(voter)) {
            let number = self.renewal.number;
            let is_due = |asked: &Asked| !asked.is_open && (asked.number < number || !asked.counts);
            if self.asked.get(&run).is_none_or(is_due) {
                let request = Request::Renew {
                    renewal: self.renewal,
                    change: self.change,
                    nodes: peers.hash(),
                };
                requests.push((run.clone(), request));
                let asked = Asked {
                    number,
                    at: now,
                    is_open: true,
                    counts: true,
                    refusals: self.asked.get(&run).map_or(0, |asked| asked.refusals),
                };
                self.asked.insert(run, asked);
            }
        }
        requests
    }

    pub(super) fn receive(&mut self, peer: &Run, reply: Reply) {
        let Some(asked) = self.asked.get_mut(peer) else {
            return;
        };
        asked.is_open = false;
        if !asked.counts || self.renewal.is_last {
            return;
        }
        asked.refusals = asked.refusals.saturating_add(1);
        if let Reply::Renewed { lessees, is_stored } = reply {
            asked.refusals = 0;
            self.lease.confirm(&peer.0, asked.at, lessees, is_stored);
        }
    }

    /// Whether a voter has refused the lease for longer than a change of the roll takes. It has accepted a change
    /// that too few voters can store.
    pub(super) fn is_refused_by(&self, voter: &Run) -> bool {
        self.asked
            .get(voter)
            .is_some_and(|asked| asked.refusals > 1)
    }
}

const INTERVAL: Duration = Duration::from_secs(1);
