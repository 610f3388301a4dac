//! The nodes that this node reaches, and what they have said about themselves.

use std::collections::BTreeMap;
use std::time::Duration;

use tidings_identity::{Incarnation, NodeId};
use tokio::time::Instant;
use twox_hash::XxHash3_128;

use crate::core::questions::encode;
use crate::features::quorum::lessees::Run;
use crate::features::quorum::roll::{Roll, RollId, VOTERS_MAX, Voter};
use crate::features::quorum::wire::{Outcome, Profile, Request};

/// The live nodes with links, and this node itself.
#[derive(Debug)]
pub(super) struct Peers {
    this_node: NodeId,
    by_name: BTreeMap<NodeId, Peer>,
    runs: Vec<Run>,
    hash: u64,
    /// When each node went missing, until it has been missing for [`ABSENCE_MIN`].
    went_missing: BTreeMap<NodeId, Instant>,
    /// Until when nodes that are leaving keep their votes.
    leaving_until: Instant,
    started: Instant,
}

#[derive(Debug, Default)]
struct Peer {
    incarnation: Incarnation,
    /// None until the peer has spoken. A peer without a quorum has the default, and so does not vote.
    profile: Option<Profile>,
    roll: Option<RollId>,
    is_without_quorum: bool,
    /// The version of this node's profile that the peer has.
    told: Option<u64>,
    /// The version of the profile in the open greeting.
    greeting: Option<u64>,
    greet_at: Option<Instant>,
}

impl Peers {
    pub(super) fn new(this_run: &Run, now: Instant) -> Self {
        let this = Peer {
            incarnation: this_run.1,
            profile: Some(Profile::default()),
            ..Peer::default()
        };
        let mut peers = Self {
            this_node: this_run.0.clone(),
            by_name: BTreeMap::from([(this_run.0.clone(), this)]),
            runs: Vec::new(),
            hash: 0,
            went_missing: BTreeMap::new(),
            leaving_until: now,
            started: now,
        };
        peers.set(Vec::new(), now);
        peers
    }

    /// Returns whether the peers have changed.
    pub(super) fn set(&mut self, mut runs: Vec<Run>, now: Instant) -> bool {
        self.went_missing.retain(|_, at| now < *at + ABSENCE_MIN);
        let this = &self.by_name[&self.this_node];
        runs.push((self.this_node.clone(), this.incarnation));
        runs.sort_unstable();
        if runs == self.runs {
            return false;
        }
        let is_missing = |node: &NodeId, peer: &mut Peer| {
            runs.binary_search(&(node.clone(), peer.incarnation))
                .is_err()
        };
        let missing = self.by_name.extract_if(.., is_missing);
        self.went_missing
            .extend(missing.map(|(node, _)| (node, now)));
        for (node, incarnation) in &runs {
            self.by_name.entry(node.clone()).or_default().incarnation = *incarnation;
        }
        self.hash = XxHash3_128::oneshot(&encode(&runs)) as u64;
        self.runs = runs;
        true
    }

    pub(super) fn runs(&self) -> &[Run] {
        &self.runs
    }

    pub(super) fn hash(&self) -> u64 {
        self.hash
    }

    pub(super) fn has(&self, run: &Run) -> bool {
        self.runs.binary_search(run).is_ok()
    }

    pub(super) fn own_profile(&self) -> Profile {
        self.by_name[&self.this_node].profile.unwrap_or_default()
    }

    /// Sets this node's profile, and gives it a new version if it has changed.
    pub(super) fn set_own(&mut self, mut profile: Profile, roll: Option<RollId>) {
        let former = self.own_profile();
        profile.version = former.version;
        profile.version += u64::from(profile != former);
        self.by_name
            .entry(self.this_node.clone())
            .and_modify(|this| {
                this.profile = Some(profile);
                this.told = Some(profile.version);
                this.roll = roll;
            });
    }

    pub(super) fn profiles(&self) -> impl Iterator<Item = (&NodeId, &Profile)> {
        let peers = self.by_name.iter();
        peers.filter_map(|(node, peer)| Some((node, peer.profile.as_ref()?)))
    }

    pub(super) fn roll_of(&self, run: &Run) -> Option<RollId> {
        self.by_name.get(&run.0)?.roll
    }

    /// Returns the run of a voter if it is present, and still has its vote.
    pub(super) fn find(&self, voter: &Voter) -> Option<Run> {
        let peer = self.by_name.get(&voter.node)?;
        (peer.profile?.store == voter.store).then(|| (voter.node.clone(), peer.incarnation))
    }

    pub(super) fn has_majority(&self, roll: &Roll) -> bool {
        roll.is_majority(|voter| self.find(voter).is_some())
    }

    fn get_mut(&mut self, run: &Run) -> Option<&mut Peer> {
        let peer = self.by_name.get_mut(&run.0);
        peer.filter(|peer| peer.incarnation == run.1)
    }

    /// Lets the nodes that are leaving keep their votes for a moment. If all nodes stop at once, the voters then stay
    /// as they are, and any majority of them can start again.
    pub(super) fn note_departure(&mut self, now: Instant) {
        self.leaving_until = now + DEPARTURE_WAIT;
    }

    pub(super) fn awaits_departures(&self, now: Instant) -> bool {
        now < self.leaving_until
    }

    pub(super) fn learn(
        &mut self,
        run: &Run,
        profile: Profile,
        roll: Option<RollId>,
        now: Instant,
    ) {
        let known = self.get_mut(run).and_then(|peer| peer.profile);
        if known.is_some_and(|known| known.may_vote && known.version < profile.version)
            && !profile.may_vote
        {
            self.note_departure(now);
        }
        if let Some(peer) = self.get_mut(run) {
            peer.roll = peer.roll.max(roll);
            if peer
                .profile
                .is_none_or(|known| known.version <= profile.version)
            {
                peer.profile = Some(profile);
            }
        }
    }

    /// Records that a peer gets this node's profile with an answer, which saves a greeting.
    pub(super) fn note_answer(&mut self, run: &Run) {
        let version = self.own_profile().version;
        if let Some(peer) = self.get_mut(run).filter(|peer| peer.told.is_none()) {
            peer.told = Some(version);
        }
    }

    /// Returns greetings for the peers that lack this node's profile, or this roll.
    pub(super) fn greetings(&mut self, roll: Option<RollId>, now: Instant) -> Vec<(Run, Request)> {
        let version = Some(self.own_profile().version);
        let mut greetings = Vec::new();
        for (node, peer) in &mut self.by_name {
            let has_news = peer.told != version || peer.roll < roll;
            let is_free = peer.greeting.is_none() && peer.greet_at.is_none_or(|at| at <= now);
            if has_news && is_free && !peer.is_without_quorum {
                peer.greeting = version;
                greetings.push(((node.clone(), peer.incarnation), Request::Greet));
            }
        }
        greetings
    }

    pub(super) fn is_greeting(&self) -> bool {
        self.by_name.values().any(|peer| peer.greeting.is_some())
    }

    pub(super) fn end_greeting(&mut self, run: &Run, outcome: &Outcome, now: Instant) {
        let Some(peer) = self.get_mut(run) else {
            return;
        };
        let version = peer.greeting.take();
        // The pause also paces the greetings to a peer that answers, but does not take the roll.
        peer.greet_at = Some(now + GREETING_PAUSE);
        match outcome {
            Outcome::Answered(_) => peer.told = peer.told.max(version),
            Outcome::NotUnderstood => {
                peer.is_without_quorum = true;
                peer.profile = Some(Profile::default());
            }
            Outcome::Lost => peer.greet_at = Some(now + 10 * GREETING_PAUSE),
        }
    }

    pub(super) fn next_deadline(&self, now: Instant) -> Option<Instant> {
        let greetings = self.by_name.values().filter_map(|peer| peer.greet_at);
        let absences = self.went_missing.values().map(|at| *at + ABSENCE_MIN);
        let all = greetings
            .chain(absences)
            .chain([self.started + SEARCH, self.leaving_until]);
        all.filter(|at| *at > now).min()
    }

    /// Whether a missing voter keeps its place, because a new link may be coming up.
    pub(super) fn may_return(&self, node: &NodeId, now: Instant) -> bool {
        let went_missing = self.went_missing.get(node);
        !self.has_waited(now) || went_missing.is_some_and(|at| now < *at + ABSENCE_MIN)
    }

    pub(super) fn has_waited(&self, now: Instant) -> bool {
        now >= self.started + SEARCH
    }

    /// Whether one of the nodes runs a release without a quorum.
    pub(super) fn has_node_without_quorum(&self) -> bool {
        self.by_name.values().any(|peer| peer.is_without_quorum)
    }

    /// Whether these nodes can get a majority only by founding a roll, and miss no voter that they know of.
    pub(super) fn need_founding(&self, roll: Option<&Roll>) -> bool {
        let is_here = |voter: &Voter| self.by_name.contains_key(&voter.node);
        self.by_name.values().all(|peer| peer.profile.is_some())
            && roll.is_none_or(|roll| roll.voters.iter().all(is_here) && !self.has_majority(roll))
    }

    /// Whether this node is the oldest of those that want to found a roll, and all peers have heard of its wish.
    pub(super) fn is_founder(&self) -> bool {
        let own = self.own_profile();
        let have_heard = |peer: &Peer| peer.told == Some(own.version) || peer.is_without_quorum;
        let founder = || {
            let mut candidates = self.by_age().into_iter();
            candidates.find(|(_, profile)| profile.wants_to_found)
        };
        own.wants_to_found
            && self.by_name.values().all(have_heard)
            && founder().is_some_and(|(node, _)| *node == self.this_node)
    }

    /// Whether this node changes the roll. A voter that is leaving proposes its own removal, because another proposer
    /// may have crashed unnoticed. If no voter is leaving, the oldest present one proposes.
    pub(super) fn is_proposer(&self, roll: &Roll) -> bool {
        let voters = roll.voters.iter();
        let present = voters.filter(|voter| self.find(voter).is_some());
        let is_staying = |node: &&NodeId| {
            let profile = self.by_name[*node].profile;
            profile.is_some_and(|profile| profile.may_vote)
        };
        present.map(|voter| &voter.node).min_by_key(is_staying) == Some(&self.this_node)
    }

    /// Returns the present nodes that may vote, and the missing voters that `is_kept` selects.
    pub(super) fn next_voters(
        &self,
        roll: Option<&Roll>,
        is_kept: impl Fn(&NodeId) -> bool,
    ) -> Vec<Voter> {
        let former = || roll.iter().flat_map(|roll| &roll.voters);
        let is_awaited = |voter: &&Voter| match self.by_name.get(&voter.node) {
            Some(peer) => peer.profile.is_none(),
            None => is_kept(&voter.node),
        };
        let mut voters: Vec<_> = former().filter(is_awaited).cloned().collect();
        let seniorities = former().map(|voter| voter.seniority);
        let seniorities =
            seniorities.chain(self.profiles().filter_map(|(_, profile)| profile.seniority));
        let mut youngest = seniorities
            .filter(|seniority| *seniority < u64::MAX)
            .max()
            .unwrap_or(0);
        for (node, profile) in self.by_age() {
            let known = roll.and_then(|roll| Some(roll.find(node, profile.store)?.seniority));
            let seniority = profile.seniority.or(known).unwrap_or_else(|| {
                youngest = youngest.saturating_add(1);
                youngest
            });
            voters.push(Voter {
                seniority,
                node: node.clone(),
                store: profile.store,
            });
        }
        voters.sort_unstable();
        voters.truncate(VOTERS_MAX);
        voters
    }

    /// Returns the nodes that may vote, the oldest first. Those that have never voted go by their times of start.
    fn by_age(&self) -> Vec<(&NodeId, &Profile)> {
        let may_vote = self.profiles().filter(|(_, profile)| profile.may_vote);
        let mut candidates: Vec<_> = may_vote.collect();
        candidates.sort_by_key(|(node, profile)| {
            let seniority = profile.seniority.unwrap_or(u64::MAX - 1);
            (seniority, self.by_name[*node].incarnation)
        });
        candidates
    }
}

/// How long a voter is down or without a link before it loses its vote.
const ABSENCE_MIN: Duration = Duration::from_secs(1);
/// How long a node that has just started gives the voters to appear.
const SEARCH: Duration = Duration::from_secs(3);
const DEPARTURE_WAIT: Duration = Duration::from_millis(200);
const GREETING_PAUSE: Duration = Duration::from_millis(10);
