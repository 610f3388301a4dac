//! Decides which claimants of this node hold their claims. It has no I/O and no clock.
//!
//! The caller [advances](Arbiter::advance) the time before any other call, so that a node which thaws ends
//! its expired claims before it renews or defends them. These invariants hold:
//!
//! - A new ticket ranks behind every ticket that this node has ever seen, unless it resumes a claim.
//! - A claimant gets the claim only as the first of its line, without orphans in it, and after a poll.
//! - The same holds for the tickets of other agents in the lines of overlapping names, as if they were in its line.
//! - The ticket of a holder stays until the holder has released it, or its TTL has passed without a renewal, or a
//!   ticket that resumes the claim has taken its place.
//! - A claim that needs a majority is granted and held only while this node's lease allows that.
//! - A claim is resumed only while some node has its earlier ticket, and none knows of a later holder.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tidings_identity::{Incarnation, NodeId, NodeRun};
use tidings_membership::{AgentName, MemberId};
use tokio::time::Instant;

use super::error::ClaimError;
use super::leases::{ClaimKey, Leases, NO_SESSION, Renewer};
use super::lines::{Entry, LINE_MAX, Lines, Origin};
use super::majority::{Grant, memory_for};
use super::numbers::Numbers;
use super::options::ClaimOptions;
use super::polls::{Outcome, Polls};
use super::ticket::{Claimant, Name, Terms, Ticket};
use super::wait::{ClaimWait, WaitCode};
use super::wire::{ClaimReply, Run, VERDICTS_BYTES_MAX, Verdict};
use crate::features::quorum::lease::{FRESH, Lease, Obstacle};
use crate::features::quorum::lessees::{LEASE, Work};
use crate::features::quorum::participant::Legacy;
use crate::features::resume_key::EXCLUSIVE_WAIT;

#[derive(Debug)]
pub(super) struct Arbiter {
    node: NodeId,
    started: Instant,
    now: Instant,
    unix: Duration,
    pub(super) numbers: Numbers,
    /// Whether a known node is down, and has not left.
    pub(super) misses_node: bool,
    lines: Lines,
    claims: BTreeMap<ClaimKey, LocalClaim>,
    leases: Leases,
    pub(super) polls: Polls,
    lease: Arc<Lease>,
    /// Tells the caller to keep the lease for a while.
    pub(super) wants_lease: bool,
    /// The held claims that need a majority, by their `min_nodes`.
    with_quorum: BTreeSet<(usize, ClaimKey)>,
    /// The names whose first local claimants wait only for the lease.
    awaiting_lease: BTreeSet<Name>,
    next_heartbeat: Instant,
    /// When this node last answered each live peer about its tickets or its lease.
    answered_at: BTreeMap<NodeId, Instant>,
    /// When to review a name: at once after a change, and later for a retry or an orphan.
    reviews: BTreeSet<(Instant, Name)>,
    /// When the TTLs of the lost claims end.
    withdrawals: BTreeSet<(Instant, ClaimKey)>,
    /// The names whose first local claimants may wait for something other than a holder.
    unexplained: BTreeSet<Name>,
    next_explanation: Instant,
    pub(super) effects: Vec<Effect>,
}

#[derive(Debug)]
struct LocalClaim {
    name: Name,
    terms: Terms,
    waits: bool,
    entered_at: Instant,
    renewer: Renewer,
    /// The number of its last poll, or 0.
    poll: u64,
    /// Whether its last poll has found a rival on a node that this one cannot ask.
    has_unreachable_rival: bool,
    /// Since when it has waited only for the lease.
    awaits_lease_since: Option<Instant>,
    /// Set once its holder has been told that the claim is lost.
    withdraw_at: Option<Instant>,
    /// Whether the claim was lost for a reason other than the end of its session. Such a claim cannot be resumed.
    is_forfeited: bool,
}

#[derive(Debug)]
pub(super) enum Effect {
    /// The claimant holds the claim, and its ticket has new terms.
    Grant(ClaimKey, Name, Terms),
    /// The ticket of a claimant that still waits has new terms, such as a reason for its wait.
    Update(ClaimKey, Name, Terms),
    /// The claimant does not get the claim, or has lost it.
    End(ClaimKey, ClaimError),
    /// The ticket leaves its line.
    Withdraw(Name, MemberId),
}

impl Arbiter {
    pub(super) fn new(node: NodeId, now: Instant, stored_bound: Option<u64>) -> Self {
        Self {
            numbers: Numbers::new(&node, stored_bound),
            node,
            started: now,
            now,
            unix: Duration::ZERO,
            misses_node: false,
            lines: Lines::default(),
            claims: BTreeMap::new(),
            leases: Leases::default(),
            polls: Polls::default(),
            lease: Arc::default(),
            wants_lease: false,
            with_quorum: BTreeSet::new(),
            awaiting_lease: BTreeSet::new(),
            next_heartbeat: now,
            answered_at: BTreeMap::new(),
            reviews: BTreeSet::new(),
            withdrawals: BTreeSet::new(),
            unexplained: BTreeSet::new(),
            next_explanation: now + EXPLANATION_DELAY,
            effects: Vec::new(),
        }
    }

    /// Sets the time, and ends the claims whose TTL or majority has run out.
    pub(super) fn advance(&mut self, now: Instant, unix: Duration) {
        self.now = now;
        self.unix = unix;
        self.numbers.set_clock(unix);
        while let Some(key) = self.leases.first_expired(now) {
            self.revoke(key, ClaimError::Expired);
        }
        while let Some(&(min, key)) = self.with_quorum.last() {
            if self.lease.end(now) <= now {
                self.revoke(key, ClaimError::NoMajority);
            } else if min > 1 && self.polls.count_asked() + 1 < min {
                self.revoke(key, ClaimError::TooFewNodes { min });
            } else {
                break;
            }
        }
        while let Some(&(_, key)) = self.withdrawals.first().filter(|(at, _)| *at <= now) {
            self.release(key);
        }
        self.leases.renew(Renewer::Node, now);
    }

    pub(super) fn set_lease(&mut self, lease: Arc<Lease>) {
        self.lease = lease;
        self.review_awaiting_lease();
    }

    fn review_awaiting_lease(&mut self) {
        let names = std::mem::take(&mut self.awaiting_lease).into_iter();
        self.reviews.extend(names.map(|name| (self.now, name)));
    }

    fn needs_lease(&self) -> bool {
        !self.with_quorum.is_empty() || !self.awaiting_lease.is_empty()
    }

    /// Returns when there is more to do, unless something else happens before.
    pub(super) fn next_deadline(&self, may_review: bool) -> Option<Instant> {
        let has_standbys = !self.unexplained.is_empty() || !may_review && !self.reviews.is_empty();
        let deadlines = [
            self.leases.next_deadline(),
            self.polls.next_retry(),
            self.reviews
                .first()
                .map(|(at, _)| *at)
                .filter(|_| may_review),
            self.withdrawals.first().map(|(at, _)| *at),
            self.with_quorum.first().map(|_| self.lease.end(self.now)),
            self.needs_lease().then_some(self.next_heartbeat),
            has_standbys.then_some(self.next_explanation),
        ];
        deadlines.into_iter().flatten().min()
    }

    /// Puts a claimant at the end of a line. The caller publishes the ticket before any other call.
    pub(super) fn enter(
        &mut self,
        key: ClaimKey,
        name: &Name,
        agent: Option<AgentName>,
        options: &ClaimOptions,
    ) -> Result<Ticket, ClaimError> {
        let line = self.lines.of(name);
        if !options.waits && options.resumes.is_none() && self.lines.first_local(name).is_some() {
            return Err(ClaimError::Taken(
                line.first().map(|first| first.ticket.claimant()),
            ));
        }
        if line.len() >= LINE_MAX {
            return Err(ClaimError::Full(format!(
                "{LINE_MAX} claimants wait for this topic"
            )));
        }
        let (session, id) = key;
        let terms = Terms {
            // A resumption gets the number 0, so that it ranks ahead of all standbys while the nodes decide on it.
            number: options
                .resumes
                .map_or_else(|| self.numbers.next_ticket(), |_| 0),
            fence: None,
            ttl_ms: options.ttl.get().as_millis() as u32,
            min_nodes: options.min_nodes.get(),
            wait: None,
            mark: options.mark,
            resumes: options.resumes,
            reason: (options.reason.clone()).filter(|reason| !reason.as_str().is_empty()),
        };
        let ticket = Ticket {
            id,
            node: self.node.clone(),
            agent,
            terms: terms.clone(),
        };
        let verdict = options
            .resumes
            .map(|_| self.judge_resumption(name, &ticket));
        if let Some(Verdict::Behind(_)) = verdict {
            return Err(ClaimError::Expired);
        }
        if terms.resumes.is_some() {
            // Revoke the agent's unfinished earlier resumptions, which would block the review of the new one.
            self.revoke_undecided(name, &ClaimError::Ended, |claim| {
                (claim.terms.resumes, claim.terms.mark) == (terms.resumes, terms.mark)
            });
        }
        let renewer = if options.needs_renewal {
            Renewer::Session(session)
        } else {
            Renewer::Node
        };
        self.leases.add(renewer, terms.ttl(), key, self.now);
        let claim = LocalClaim {
            name: name.clone(),
            terms,
            waits: options.waits,
            entered_at: self.now,
            renewer,
            poll: 0,
            has_unreachable_rival: false,
            awaits_lease_since: None,
            withdraw_at: None,
            is_forfeited: false,
        };
        self.claims.insert(key, claim);
        self.lines
            .insert(name, ticket.clone(), Origin::Local(session));
        // If the earlier ticket is still on this node, replace it at once. No peer needs to vouch for it, and it would
        // block the review of the new ticket.
        let first = self.lines.first_local(name);
        if first.is_some_and(|(_, first)| ticket.continues(first)) {
            self.replace_earlier_ticket(key, name, ticket.clone());
        }
        self.review_soon([name.clone()]);
        Ok(ticket)
    }

    /// Revokes this node's claims for a name that have no fencing number yet and match `is_revoked`.
    fn revoke_undecided(
        &mut self,
        name: &Name,
        reason: &ClaimError,
        is_revoked: impl Fn(&LocalClaim) -> bool,
    ) {
        let undecided = self
            .lines
            .of(name)
            .iter()
            .filter_map(|entry| match entry.origin {
                Origin::Local(session) if entry.ticket.terms.fence.is_none() => {
                    Some((session, entry.ticket.id))
                }
                _ => None,
            });
        let revoked: Vec<_> = undecided
            .filter(|key| is_revoked(&self.claims[key]))
            .collect();
        for key in revoked {
            self.revoke(key, reason.clone());
        }
    }

    pub(super) fn renew(&mut self, session: u64) {
        self.leases.renew(Renewer::Session(session), self.now);
    }

    /// Removes a claim whose claimant knows that it does not hold it.
    pub(super) fn release(&mut self, key: ClaimKey) {
        let Some(claim) = self.claims.remove(&key) else {
            return;
        };
        self.leases.remove(claim.renewer, claim.terms.ttl(), key);
        self.with_quorum.remove(&(claim.terms.min_nodes, key));
        self.polls.end(claim.poll);
        if let Some(at) = claim.withdraw_at {
            self.withdrawals.remove(&(at, key));
        }
        self.remove_ticket(claim.name.clone(), &self.node.clone(), key.1);
        self.effects.push(Effect::Withdraw(claim.name, key.1));
    }

    /// Takes a claim away. A holder may not hear of that, so its ticket stays for the rest of its TTL.
    pub(super) fn revoke(&mut self, key: ClaimKey, reason: ClaimError) {
        let Some(claim) = self.claims.get_mut(&key) else {
            return;
        };
        claim.is_forfeited |= reason != ClaimError::Ended;
        let Some(expiry) = self.leases.remove(claim.renewer, claim.terms.ttl(), key) else {
            return;
        };
        self.effects.push(Effect::End(key, reason));
        if claim.terms.fence.is_none() {
            return self.release(key);
        }
        claim.withdraw_at = Some(expiry);
        self.withdrawals.insert((expiry, key));
        self.with_quorum.remove(&(claim.terms.min_nodes, key));
        self.polls.end(claim.poll);
    }

    /// Drops the orphans of a name, and revokes the claim with this fencing number. Returns whether it has found any.
    pub(super) fn force_release(&mut self, name: &Name, fence: Option<u64>) -> bool {
        let has_orphans = self.lines.of(name).iter().any(Entry::is_orphan);
        self.lines.remove(name, Entry::is_orphan);
        self.review_soon([name.clone()]);
        let first = self.lines.first_local(name);
        let holder = first.filter(|(_, ticket)| fence.is_some() && ticket.terms.fence == fence);
        let Some(key) = holder.map(|(session, ticket)| (session, ticket.id)) else {
            return has_orphans;
        };
        self.revoke(key, ClaimError::Forced);
        if let Some(at) = self
            .claims
            .get_mut(&key)
            .and_then(|claim| claim.withdraw_at.as_mut())
        {
            self.withdrawals.remove(&(*at, key));
            *at = (*at).min(self.now + FORCED_STOP_MAX);
            self.withdrawals.insert((*at, key));
        }
        true
    }

    /// Revokes the claims of one session, or of all, for which `reason` returns an error.
    pub(super) fn revoke_all(
        &mut self,
        session: Option<u64>,
        reason: impl Fn(&Name, &Terms) -> Option<ClaimError>,
    ) {
        let claims = self
            .claims
            .range((session.unwrap_or(0), MemberId::from_bytes([0; 16]))..);
        let claims = claims.take_while(|(key, _)| session.is_none_or(|session| session == key.0));
        let revoked: Vec<_> = claims
            .filter_map(|(key, claim)| Some((*key, reason(&claim.name, &claim.terms)?)))
            .collect();
        for (key, reason) in revoked {
            self.revoke(key, reason);
        }
    }

    /// Whether sessions have claims that end with this node.
    pub(super) fn awaits_release(&self) -> bool {
        let mut claims = self.claims.iter();
        claims.any(|((session, _), claim)| *session != NO_SESSION && claim.terms.mark.is_none())
    }

    /// Returns what remains of the claims that need a majority when this node leaves.
    pub(super) fn legacy(&self) -> Legacy {
        let is_held =
            |claim: &LocalClaim| claim.terms.needs_quorum() && claim.terms.fence.is_some();
        let holds = self.claims.values().any(is_held);
        let is_known = holds && self.polls.has_peers();
        Legacy {
            work: if is_known { Work::CLAIMS } else { Work::NONE },
            is_on_disk: holds && !is_known,
        }
    }

    /// Returns a version that changes whenever the result of [`tickets_to_store`](Self::tickets_to_store) changes.
    pub(super) fn stored_version(&self) -> Option<u64> {
        (!self.polls.has_peers()).then_some(self.lines.resumable_changes)
    }

    /// Returns the tickets of resumable holders, which keep working while this node restarts. The list is empty if the
    /// node has peers, because they remember the tickets.
    pub(super) fn tickets_to_store(&self) -> Vec<(Name, Ticket)> {
        let entries = self.lines.all().take_while(|_| !self.polls.has_peers());
        entries
            .filter(|(_, entry)| entry.ticket.terms.is_resumable() && !self.is_forfeited(entry))
            .map(|(name, entry)| (name.clone(), entry.ticket.clone()))
            .collect()
    }

    /// Adds a ticket that an earlier run has stored, as an orphan.
    pub(super) fn add_stored_ticket(&mut self, name: Name, ticket: Ticket) {
        let end = self.now + ticket.terms.ttl().min(EXCLUSIVE_WAIT);
        self.numbers.learn(ticket.terms.greatest_number());
        self.lines
            .insert(&name, ticket, Origin::Orphan(Incarnation::default(), end));
        self.reviews.insert((end, name));
    }

    fn is_forfeited(&self, entry: &Entry) -> bool {
        matches!(entry.origin, Origin::Local(session) if self.claims[&(session, entry.ticket.id)].is_forfeited)
    }

    /// Allows fencing numbers up to this bound, and reviews the standbys that may have been waiting for it.
    pub(super) fn set_stored_bound(&mut self, bound: u64) {
        self.numbers.stored_bound = bound;
        self.review_soon(self.unexplained.clone());
    }

    pub(super) fn count_held_by_sessions(&self, is_counted: impl Fn(&Terms) -> bool) -> usize {
        let of_sessions = self
            .claims
            .iter()
            .filter(|((session, _), _)| *session != NO_SESSION);
        of_sessions
            .filter(|(_, claim)| claim.terms.fence.is_some() && claim.withdraw_at.is_none())
            .filter(|(_, claim)| is_counted(&claim.terms))
            .count()
    }

    pub(super) fn wait_of(&self, key: ClaimKey) -> Option<ClaimWait> {
        self.claims.get(&key)?.terms.wait
    }

    /// Returns each name that has no holder, with the reason for the wait that its first standby has published. That
    /// standby may be on any node.
    pub(super) fn waits(&self) -> impl Iterator<Item = (&Name, ClaimWait)> {
        let firsts = self.lines.firsts();
        firsts.filter_map(|(name, ticket)| Some((name, ticket.terms.wait?)))
    }

    /// Adds a live peer. The caller adds all its tickets before the next review or answer.
    pub(super) fn peer_up(&mut self, run: NodeRun) {
        let names = self.lines.remove_orphans(&run.node, |name, incarnation| {
            incarnation == run.incarnation || name.is_for_nodes()
        });
        self.review_soon(names);
        // A question makes the peer follow tickets, so that it remembers this node's tickets after a crash.
        self.polls.add_peer(run, !self.claims.is_empty());
        self.restart_polls();
    }

    /// Records that this node may have extended the lease of a peer.
    pub(super) fn note_answer(&mut self, node: &NodeId) {
        self.answered_at.insert(node.clone(), self.now);
    }

    pub(super) fn peer_down(&mut self, run: &Run, has_left: bool) {
        let now = self.now;
        let answered_at = self.answered_at.remove(&run.0).filter(|_| !has_left);
        let end_of = |terms: &Terms, is_behind_holder: bool| {
            // A standby behind a live holder can get the claim only with a lease, or in a partition.
            let end = now + terms.ttl() * u32::from(!is_behind_holder);
            let leased = answered_at.filter(|_| terms.needs_quorum());
            leased.map_or(end, |at| end.max(at + memory_for(terms)))
        };
        for (end, name) in self.lines.orphan(run, end_of) {
            self.drop_replaced(&name);
            self.reviews.insert((end, name));
        }
        self.polls.remove_peer(&run.0);
        self.restart_polls();
        if has_left {
            let names = (self.lines).remove_orphans(&run.0, |name, _| name.is_for_nodes());
            self.review_soon(names);
        }
    }

    /// Adds or updates the ticket of a live peer.
    pub(super) fn add_ticket(&mut self, name: Name, ticket: Ticket) {
        // Only a faulty peer makes a line much longer than the limit.
        if let Some(incarnation) = self.polls.incarnation(&ticket.node)
            && (self.lines.of(&name).len() < 4 * LINE_MAX
                || self.lines.find(&name, &ticket.node, ticket.id).is_some())
        {
            self.numbers.learn(ticket.terms.greatest_number());
            self.lines.insert(&name, ticket, Origin::Peer(incarnation));
            self.drop_replaced(&name);
            self.review_soon([name]);
        }
    }

    /// Removes the earlier tickets of resumed claims. That includes those of live peers: a peer may have crashed
    /// unnoticed, and its ticket would become an orphan after the claim has been released.
    fn drop_replaced(&mut self, name: &Name) {
        let line = self.lines.of(name);
        let holders = line
            .iter()
            .take_while(|entry| entry.ticket.terms.fence.is_some());
        let replaced: Vec<_> = holders
            .clone()
            .filter_map(|earlier| {
                let later = holders
                    .clone()
                    // After a partition, the greater number may belong to the earlier of two resumptions.
                    .filter(|later| later.is_witnessed || earlier.is_local())
                    .find(|later| later.ticket.continues(&earlier.ticket))?;
                Some((earlier.origin, earlier.ticket.id, later.ticket.claimant()))
            })
            .collect();
        for (origin, id, holder) in replaced {
            if let Origin::Local(session) = origin {
                self.revoke((session, id), ClaimError::Superseded(holder));
                self.release((session, id));
            }
            self.lines
                .remove(name, |entry| !entry.is_local() && entry.ticket.id == id);
        }
    }

    pub(super) fn remove_ticket(&mut self, name: Name, node: &NodeId, id: MemberId) {
        self.lines.remove(&name, |entry| {
            entry.ticket.id == id && entry.ticket.node == *node && !entry.is_orphan()
        });
        self.review_soon([name]);
    }

    /// Judges the tickets of a live peer.
    pub(super) fn answer(&mut self, asker: &Run, tickets: &[(Name, MemberId)]) -> ClaimReply {
        self.note_answer(&asker.0);
        let mut bytes = 0;
        let verdicts = tickets
            .iter()
            .map(|(name, id)| self.judge(asker, name, *id));
        let verdicts = verdicts.take_while(|verdict| {
            let is_first = bytes == 0;
            bytes += verdict.bytes_max();
            is_first || bytes <= VERDICTS_BYTES_MAX
        });
        ClaimReply {
            last_number: self.numbers.last(),
            uptime_ms: (self.now - self.started).as_millis() as u64,
            verdicts: verdicts.collect(),
            writes: Vec::new(),
        }
    }

    fn judge(&self, asker: &Run, name: &Name, id: MemberId) -> Verdict {
        let Some(theirs) = self.lines.find(name, &asker.0, id) else {
            return Verdict::Unknown;
        };
        if theirs.terms.resumes.is_some() {
            return self.judge_resumption(name, theirs);
        }
        let overlaps = self.lines.overlaps(name, theirs, None);
        let overlaps = overlaps.filter_map(|other| match other.entry.origin {
            Origin::Local(session) => Some((session, &other.entry.ticket)),
            _ => None,
        });
        let local = self.lines.first_local(name).into_iter().chain(overlaps);
        for (session, ours) in local.filter(|(_, ours)| ours.rank() < theirs.rank()) {
            // A claim that is lost already keeps standbys waiting, but must not end another holder's claim.
            let is_lost = self.claims[&(session, ours.id)].withdraw_at.is_some();
            if !is_lost || theirs.terms.fence.is_none() {
                return Verdict::Behind(ours.id);
            }
        }
        Verdict::Clear(self.lines.runs_except(name, theirs, asker))
    }

    /// Judges a resumption. Only another holder can block it: one with a later fencing number on any node, or any
    /// holder on this node.
    fn judge_resumption(&self, name: &Name, ticket: &Ticket) -> Verdict {
        let mut verdict = Verdict::Clear(Vec::new());
        let others = self
            .lines
            .of(name)
            .iter()
            .filter(|other| other.ticket.id != ticket.id);
        let overlaps = self.lines.overlaps(name, ticket, None);
        let others = others.chain(overlaps.map(|other| other.entry));
        for other in others.filter(|other| other.ticket.terms.fence.is_some()) {
            if ticket.continues(&other.ticket) && !self.is_forfeited(other) {
                verdict = Verdict::Vouched;
            } else if other.ticket.terms.fence > ticket.terms.resumes || other.is_local() {
                return Verdict::Behind(other.ticket.id);
            }
        }
        verdict
    }

    /// Records the reply of a peer, or that its question was lost.
    pub(super) fn receive(&mut self, node: &NodeId, reply: Option<ClaimReply>) {
        let names = match reply {
            Some(reply) => {
                self.numbers.learn(reply.last_number);
                self.polls.record_reply(node, reply, &self.lines)
            }
            None => self.polls.record_loss(node, self.now),
        };
        self.review_soon(names);
    }

    /// Reviews up to `count` of the names that are due.
    pub(super) fn review_due(&mut self, count: usize) {
        let now = self.now;
        let due = self
            .reviews
            .iter()
            .take_while(|(at, _)| *at <= now)
            .take(count)
            .count();
        for _ in 0..due {
            if let Some((_, name)) = self.reviews.pop_first() {
                self.review(name);
            }
        }
        if self.needs_lease() && self.next_heartbeat <= now {
            self.next_heartbeat = now + HEARTBEAT;
            self.wants_lease = true;
            self.review_awaiting_lease();
        }
    }

    /// Once a second, updates the reasons for which the first standbys of this node wait.
    pub(super) fn explain_due(&mut self, may_review: bool) {
        if self.now < self.next_explanation {
            return;
        }
        self.next_explanation = self.now + EXPLANATION_DELAY;
        if !may_review {
            let unreviewed = self.reviews.iter().map(|(_, name)| name.clone());
            self.unexplained.extend(unreviewed);
        }
        for name in std::mem::take(&mut self.unexplained) {
            let first = self.lines.first_local(&name);
            let Some((session, ticket)) = first.filter(|(_, ticket)| ticket.terms.fence.is_none())
            else {
                continue;
            };
            let key = (session, ticket.id);
            let mut ticket = ticket.clone();
            let is_holder =
                |entry: &Entry| entry.ticket.terms.fence.is_some() && !entry.is_orphan();
            let is_held = self.competitors(key, &ticket).any(is_holder);
            let wait = (!is_held)
                .then(|| self.find_wait(key, &ticket, may_review))
                .flatten();
            self.unexplained.extend((!is_held).then(|| name.clone()));
            let is_known = match (wait, ticket.terms.wait) {
                (Some(new), Some(old)) => new.is_like(&old),
                (new, old) => new == old,
            };
            if !is_known {
                ticket.terms.wait = wait;
                self.effects
                    .push(Effect::Update(key, name.clone(), ticket.terms.clone()));
                self.set_terms(key, &name, ticket);
                // A question makes the peers follow tickets, so that a checkup of any node shows the wait.
                self.polls.ask_all();
            }
        }
    }

    /// Returns the line of a local ticket, and the tickets that overlap with it.
    fn competitors(&self, key: ClaimKey, ticket: &Ticket) -> impl Iterator<Item = &Entry> {
        let name = &self.claims[&key].name;
        let overlaps = self.lines.overlaps(name, ticket, Some(key.0));
        let line = self.lines.of(name).iter();
        line.chain(overlaps.map(|other| other.entry))
    }

    fn find_wait(&self, key: ClaimKey, ticket: &Ticket, may_review: bool) -> Option<ClaimWait> {
        let claim = &self.claims[&key];
        let min = claim.terms.min_nodes;
        let is_overdue = |since: &Instant| self.now >= *since + EXPLANATION_DELAY;
        let awaited_since = claim.awaits_lease_since.filter(is_overdue);
        let obstacle = awaited_since.and(self.check_lease(ticket).err());
        let orphan_end = self
            .competitors(key, ticket)
            .filter_map(Entry::orphan_end)
            .max();
        let (code, time_left) = if !may_review {
            (WaitCode::Starting, None)
        } else if let Some(end) = orphan_end {
            (WaitCode::HolderDown, Some(end - self.now))
        } else if self.polls.count_asked() + 1 < min {
            (WaitCode::TooFewNodes, None)
        } else if self.polls.has_silent_peer(self.now, EXPLANATION_DELAY) {
            (WaitCode::SilentNode, None)
        } else if claim.has_unreachable_rival {
            (WaitCode::UnreachableRival, None)
        } else {
            match obstacle? {
                Obstacle::NoMajority => (WaitCode::NoMajority, None),
                Obstacle::UnaskedNode => (WaitCode::SilentNode, None),
                Obstacle::UnreachableRival => (WaitCode::UnreachableRival, None),
                Obstacle::UnknownWork(end) => (WaitCode::HolderDown, Some(end - self.now)),
            }
        };
        let until_ms = time_left.map(|time| (self.unix + time).as_millis() as u64);
        Some(ClaimWait { code, until_ms })
    }

    /// Decides about the first claimant of this node. The others wait behind it.
    fn review(&mut self, name: Name) {
        let now = self.now;
        let has_ended = |entry: &Entry| entry.orphan_end().is_some_and(|end| end <= now);
        if self.lines.of(&name).iter().any(has_ended) {
            self.lines.remove(&name, has_ended);
            self.review_soon([name.clone()]);
        }
        let Some((session, ticket)) = self.lines.first_local(&name) else {
            return;
        };
        let key = (session, ticket.id);
        let ticket = ticket.clone();
        let step = match (ticket.terms.fence, self.claims[&key].withdraw_at) {
            (_, Some(_)) => return,
            _ if ticket.terms.resumes.is_some() => self.review_resumption(key, &name, &ticket),
            (Some(_), None) => self.review_holder(key, &name, &ticket),
            (None, None) => {
                self.unexplained.insert(name.clone());
                self.review_standby(key, &name, &ticket)
            }
        };
        if !matches!(step, Step::AwaitPoll | Step::AwaitLease) {
            self.polls.end(self.claims[&key].poll);
        }
        match step {
            Step::AwaitPoll | Step::AwaitLine => {}
            Step::AwaitLease => _ = self.awaiting_lease.insert(name),
            Step::Retry(pause) => {
                // Retries are aligned, so that several of them for one name become a single one.
                let passed = (now - self.started).as_nanos() % pause.as_nanos();
                self.reviews
                    .insert((now + pause - Duration::from_nanos(passed as u64), name));
            }
            Step::Replace => self.replace_earlier_ticket(key, &name, ticket),
            Step::Grant(fence) => self.grant(key, name, ticket, fence),
            Step::Revoke(reason) => self.revoke(key, reason),
        }
    }

    fn review_standby(&mut self, key: ClaimKey, name: &Name, ticket: &Ticket) -> Step {
        let waits = self.claims[&key].waits;
        let unless_waiting = |step, reason| if waits { step } else { Step::Revoke(reason) };
        let blocks = |other: &Entry| other.ticket.rank() < ticket.rank() || other.is_orphan();
        let blocker = self.lines.of(name).iter().find(|other| blocks(other));
        let overlaps = self.lines.overlaps(name, ticket, Some(key.0));
        let overlap = overlaps
            .filter(|other| blocks(other.entry))
            .min_by_key(|other| other.entry.ticket.rank());
        if let (None, Some(overlap)) = (blocker, overlap) {
            if waits {
                return Step::AwaitLine;
            }
            let is_certain = overlap.entry.is_local() || overlap.entry.is_orphan();
            return self.review_overlapped(key, ticket, overlap.claimant(), is_certain);
        }
        // A live peer may just have released its ticket, so only that peer's verdict refuses a claimant.
        if let Some(blocker) = blocker
            && (waits || blocker.is_orphan() || self.polls.is_skipped(&blocker.ticket.node))
        {
            return unless_waiting(
                Step::AwaitLine,
                ClaimError::Taken(Some(blocker.ticket.claimant())),
            );
        }
        let blocker = blocker.map(|blocker| blocker.ticket.claimant());
        let min = ticket.terms.min_nodes;
        if self.polls.count_asked() + 1 < min {
            return unless_waiting(Step::Retry(HEARTBEAT), ClaimError::TooFewNodes { min });
        }
        // The voters renew the lease while the peers answer the poll.
        self.wants_lease |= ticket.terms.needs_quorum() && blocker.is_none();
        match self.poll(key, name, ticket) {
            None => Step::AwaitPoll,
            Some(Outcome::Agreed { .. }) if blocker.is_none() => {
                if let Some(step) = self.await_lease(key, ticket) {
                    return step;
                }
                let misses_node = self.misses_node || self.polls.skips_peer();
                let fence = self.numbers.next_fence(misses_node);
                fence.map_or(Step::AwaitPoll, Step::Grant)
            }
            Some(Outcome::Behind(..)) if blocker.is_some() => {
                Step::Revoke(ClaimError::Taken(blocker))
            }
            Some(Outcome::UnreachableRival) => {
                unless_waiting(Step::Retry(HEARTBEAT), ClaimError::Taken(blocker))
            }
            // The line here lacks a change that is on its way.
            Some(_) => Step::Retry(CHANGE_WAIT),
        }
    }

    fn check_lease(&self, ticket: &Ticket) -> Result<(), Obstacle> {
        match (ticket.terms.needs_quorum(), ticket.terms.resumes) {
            (false, _) => Ok(()),
            (true, None) => self.lease.may_begin(&self.grant_of(ticket), self.now),
            // The earlier ticket has kept rivals away until now.
            (true, Some(_)) => self.lease.may_take_over(&self.grant_of(ticket), self.now),
        }
    }

    fn grant_of<'a>(&'a self, ticket: &'a Ticket) -> Grant<'a> {
        Grant {
            node: &self.node,
            polls: &self.polls,
            terms: &ticket.terms,
        }
    }

    /// Returns the next step of a claimant that all peers agree with, unless the lease allows its grant.
    fn await_lease(&mut self, key: ClaimKey, ticket: &Ticket) -> Option<Step> {
        let obstacle = self.check_lease(ticket).err()?;
        let claim = self.claims.get_mut(&key)?;
        let since = *claim.awaits_lease_since.get_or_insert(self.now);
        let may_wait =
            claim.waits || ticket.terms.resumes.is_some() || self.now < since + LEASE_WAIT;
        Some(match obstacle {
            _ if may_wait => Step::AwaitLease,
            Obstacle::NoMajority => Step::Revoke(ClaimError::NoMajority),
            _ => Step::Revoke(ClaimError::Uncertain),
        })
    }

    /// Reviews a claimant that does not wait, and refuses it once the overlapping rival is certain to be a holder, or
    /// after [`OVERLAP_WAIT`]. A rival that is not a holder may soon be refused itself, because of a name that does not
    /// concern this claimant.
    fn review_overlapped(
        &mut self,
        key: ClaimKey,
        ticket: &Ticket,
        rival: Claimant,
        is_certain: bool,
    ) -> Step {
        let LocalClaim {
            name, entered_at, ..
        } = &self.claims[&key];
        let is_overdue = self.now >= *entered_at + OVERLAP_WAIT;
        let is_holder = rival.fence.is_some();
        let refusal = Step::Revoke(ClaimError::Taken(Some(rival)));
        if is_overdue || is_holder && is_certain {
            return refusal;
        }
        if !is_holder {
            return Step::Retry(CHANGE_WAIT);
        }
        match self.poll(key, &name.clone(), ticket) {
            None => Step::AwaitPoll,
            Some(Outcome::Behind(..)) => refusal,
            Some(_) => Step::Retry(CHANGE_WAIT),
        }
    }

    /// A resumption takes two polls. The first finds a node that has the earlier ticket. The second makes sure that all
    /// nodes have dropped that ticket, which would otherwise block successors after a quick release.
    fn review_resumption(&mut self, key: ClaimKey, name: &Name, ticket: &Ticket) -> Step {
        let own_verdict = self.judge_resumption(name, ticket);
        if let Verdict::Behind(_) = own_verdict {
            return Step::Revoke(ClaimError::Expired);
        }
        if self.polls.count_asked() + 1 < ticket.terms.min_nodes {
            return Step::Retry(HEARTBEAT);
        }
        self.wants_lease |= ticket.terms.needs_quorum();
        match (self.poll(key, name, ticket), ticket.terms.fence) {
            (None, _) => Step::AwaitPoll,
            (Some(Outcome::Agreed { .. }), Some(fence)) => {
                self.await_lease(key, ticket).unwrap_or(Step::Grant(fence))
            }
            (Some(Outcome::Agreed { is_vouched, .. }), None)
                if is_vouched || own_verdict == Verdict::Vouched =>
            {
                Step::Replace
            }
            (Some(Outcome::Agreed { .. } | Outcome::Behind(..)), _) => {
                Step::Revoke(ClaimError::Expired)
            }
            (Some(_), _) => Step::Retry(CHANGE_WAIT),
        }
    }

    fn replace_earlier_ticket(&mut self, key: ClaimKey, name: &Name, mut ticket: Ticket) {
        ticket.terms.fence = ticket.terms.resumes;
        ticket.terms.number = self.numbers.next_ticket();
        self.effects
            .push(Effect::Update(key, name.clone(), ticket.terms.clone()));
        let taken = ClaimError::Taken(Some(ticket.claimant()));
        self.set_terms(key, name, ticket);
        self.outlast_earlier_ticket(key);
        self.drop_replaced(name);
        // Only the first ticket of this node is reviewed, so those behind it would get no answer.
        self.revoke_undecided(name, &taken, |claim| {
            !claim.waits && claim.terms.resumes.is_none()
        });
        self.review_soon([name.clone()]);
    }

    /// Renews the lease of a resumption, so that it outlasts the replaced ticket. The agent may have abandoned the
    /// resumption, and renewed the earlier ticket since then.
    fn outlast_earlier_ticket(&mut self, key: ClaimKey) {
        self.leases.renew(self.claims[&key].renewer, self.now);
    }

    /// The ticket of a node that has just returned may be outdated, so a holder yields only to a verdict.
    fn review_holder(&mut self, key: ClaimKey, name: &Name, ticket: &Ticket) -> Step {
        let is_older = |other: &Entry| other.ticket.rank() < ticket.rank() && !other.is_orphan();
        let in_line = self.lines.of(name).iter().filter(|other| is_older(other));
        let in_line = in_line.map(|other| (other.ticket.id, other.ticket.claimant()));
        let overlaps = self.lines.overlaps(name, ticket, Some(key.0));
        let overlaps = overlaps
            .filter(|other| is_older(other.entry))
            .map(|other| (other.entry.ticket.id, other.claimant()));
        let older: Vec<_> = in_line.chain(overlaps).collect();
        let Some((_, rival)) = older.first() else {
            return Step::AwaitLine;
        };
        if self.polls.is_skipped(&rival.node) {
            return Step::Revoke(ClaimError::Superseded(rival.clone()));
        }
        match self.poll(key, name, ticket) {
            None => Step::AwaitPoll,
            Some(Outcome::Behind(node, id)) => match older
                .into_iter()
                .find(|(other_id, other)| *other_id == id && other.node == node)
            {
                Some((_, winner)) => Step::Revoke(ClaimError::Superseded(winner)),
                None => Step::Retry(CHANGE_WAIT),
            },
            Some(_) => Step::Retry(HEARTBEAT),
        }
    }

    /// Returns the outcome of the claim's poll, and begins one if there is none.
    fn poll(&mut self, key: ClaimKey, name: &Name, ticket: &Ticket) -> Option<Outcome> {
        // A peer may have dropped the ticket since its answer, or have learnt of a rival that is absent now.
        let has_rivals = !self.lease.absent(&self.grant_of(ticket)).is_empty();
        let age_max = if has_rivals { FRESH } else { LEASE };
        let claim = self.claims.get_mut(&key)?;
        if !self.polls.is_open(claim.poll) {
            claim.poll = self.polls.begin(name, ticket, self.now);
        }
        let outcome = self
            .polls
            .outcome(claim.poll, |began| self.now >= began + age_max)?;
        claim.has_unreachable_rival = outcome == Outcome::UnreachableRival;
        Some(outcome)
    }

    fn grant(&mut self, key: ClaimKey, name: Name, mut ticket: Ticket, fence: u64) {
        debug_assert!(
            ticket.terms.resumes.is_some()
                || self
                    .competitors(key, &ticket)
                    .all(|other| other.ticket.terms.fence.is_none()),
            "a claim is granted only if no holder is known"
        );
        ticket.terms.fence = Some(fence);
        ticket.terms.wait = None;
        if ticket.terms.resumes.take().is_some() {
            self.outlast_earlier_ticket(key);
        }
        let terms = ticket.terms.clone();
        self.with_quorum
            .extend(terms.needs_quorum().then_some((terms.min_nodes, key)));
        self.unexplained.remove(&name);
        self.set_terms(key, &name, ticket);
        self.effects.push(Effect::Grant(key, name, terms));
    }

    fn set_terms(&mut self, key: ClaimKey, name: &Name, ticket: Ticket) {
        self.claims
            .entry(key)
            .and_modify(|claim| claim.terms = ticket.terms.clone());
        self.lines.insert(name, ticket, Origin::Local(key.0));
    }

    fn restart_polls(&mut self) {
        let names = self.polls.end_all();
        self.review_soon(names);
    }

    fn review_soon(&mut self, names: impl IntoIterator<Item = Name>) {
        for name in names {
            let first = self.lines.of(&name).first();
            let has_holder = first.is_some_and(|first| first.ticket.terms.fence.is_some());
            for other in self.lines.overlapping_names(&name) {
                // A holder needs a review only if the overlapping name has a holder too. Using a fixed time
                // deduplicates the reviews of a name, which would otherwise pile up because one change of a folder
                // affects many files.
                if let Some((_, ticket)) = self.lines.first_local(other)
                    && (has_holder || ticket.terms.fence.is_none())
                {
                    self.reviews.insert((self.started, other.clone()));
                }
            }
            if self.lines.first_local(&name).is_some() {
                self.reviews.insert((self.now, name));
            }
        }
    }
}

/// The next step for a claim.
enum Step {
    AwaitLine,
    /// Keeps the poll, until it has an outcome and the fencing number is below the stored bound.
    AwaitPoll,
    /// Keeps the poll, until the lease changes.
    AwaitLease,
    Retry(Duration),
    /// The ticket of a resumption takes the place of the claim's earlier ticket.
    Replace,
    Grant(u64),
    Revoke(ClaimError),
}

/// How long a claimant that does not wait gives the voters to answer. The lease of a crashed node goes stale within it.
const LEASE_WAIT: Duration = Duration::from_secs(3);
/// How often a node says that it still wants its lease, or looks for enough nodes.
const HEARTBEAT: Duration = Duration::from_millis(500);
/// The pause before a poll is repeated because a peer's ticket has not arrived. A short-lived ticket may never show.
const CHANGE_WAIT: Duration = Duration::from_millis(20);
/// How long a claimant that does not wait stays behind an overlapping ticket whose node has not objected. That ticket
/// may be a standby.
const OVERLAP_WAIT: Duration = Duration::from_secs(1);
/// Shorter waits are normal, and not worth a change of the ticket.
const EXPLANATION_DELAY: Duration = Duration::from_secs(1);
/// How long a holder may take to stop after a forced release. It equals the default TTL.
const FORCED_STOP_MAX: Duration = Duration::from_secs(5);
