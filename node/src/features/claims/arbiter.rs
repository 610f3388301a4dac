//! Decides which claimants of this node hold their claims. It has no I/O and no clock.
//!
//! The caller [advances](Arbiter::advance) the time before any other call, so that a node which thaws ends
//! its expired claims before it renews or defends them. These invariants hold:
//!
//! - A new ticket ranks behind every ticket that this node has ever seen.
//! - A claimant gets the claim only as the first of its line, without orphans in it, and after a poll.
//! - The ticket of a holder stays until the holder has released it, or its TTL has passed without a renewal.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tidings_identity::{NodeId, NodeRun};
use tidings_membership::{AgentName, MemberId};
use tokio::time::Instant;

use super::error::ClaimError;
use super::leases::{ClaimKey, Leases, NO_SESSION, Renewer};
use super::lines::{LINE_MAX, Lines, Origin};
use super::options::ClaimOptions;
use super::polls::{Outcome, Polls, may_vote, memory_for};
use super::ticket::{Name, Terms, Ticket};
use super::wire::{ClaimReply, Run, VERDICTS_BYTES_MAX, Verdict};

#[derive(Debug)]
pub(super) struct Arbiter {
    node: NodeId,
    started: Instant,
    now: Instant,
    unix_us: u64,
    /// The greatest ticket number or fencing number that this node knows.
    last_number: u64,
    lines: Lines,
    claims: BTreeMap<ClaimKey, LocalClaim>,
    leases: Leases,
    pub(super) polls: Polls,
    /// The held claims that need a quorum, by their `min_nodes`.
    with_quorum: BTreeSet<(usize, ClaimKey)>,
    next_heartbeat: Instant,
    /// When this node last answered each live peer.
    answered_at: BTreeMap<NodeId, Instant>,
    /// When to review a name: at once after a change, and later for a retry or an orphan.
    reviews: BTreeSet<(Instant, Name)>,
    /// When the TTLs of the lost claims end.
    withdrawals: BTreeSet<(Instant, ClaimKey)>,
    pub(super) effects: Vec<Effect>,
}

#[derive(Debug)]
struct LocalClaim {
    name: Name,
    terms: Terms,
    waits: bool,
    renewer: Renewer,
    /// The number of its last poll, or 0.
    poll: u64,
    /// Set once its holder has been told that the claim is lost.
    withdraw_at: Option<Instant>,
}

#[derive(Debug)]
pub(super) enum Effect {
    /// The claimant holds the claim, and its ticket has new terms.
    Grant(ClaimKey, Name, Terms),
    /// The claimant does not get the claim, or has lost it.
    End(ClaimKey, ClaimError),
    /// The ticket leaves its line.
    Withdraw(Name, MemberId),
}

impl Arbiter {
    pub(super) fn new(node: NodeId, now: Instant) -> Self {
        Self {
            node,
            started: now,
            now,
            unix_us: 0,
            last_number: 0,
            lines: Lines::default(),
            claims: BTreeMap::new(),
            leases: Leases::default(),
            polls: Polls::default(),
            with_quorum: BTreeSet::new(),
            next_heartbeat: now,
            answered_at: BTreeMap::new(),
            reviews: BTreeSet::new(),
            withdrawals: BTreeSet::new(),
            effects: Vec::new(),
        }
    }

    /// Sets the time, and ends the claims whose TTL or quorum has run out.
    pub(super) fn advance(&mut self, now: Instant, unix: Duration) {
        self.now = now;
        self.unix_us = unix.as_micros() as u64;
        while let Some(key) = self.leases.first_expired(now) {
            self.revoke(key, ClaimError::Expired);
        }
        while let Some(&(min, key)) = self.with_quorum.last()
            && self.polls.quorum_end(min) <= Some(now)
        {
            self.revoke(key, ClaimError::TooFewNodes { min });
        }
        while let Some(&(_, key)) = self.withdrawals.first().filter(|(at, _)| *at <= now) {
            self.release(key);
        }
        self.leases.renew(Renewer::Node, now);
    }

    /// Returns when there is more to do, unless something else happens before.
    pub(super) fn next_deadline(&self, may_review: bool) -> Option<Instant> {
        let largest_quorum = self.with_quorum.last().map(|(min, _)| *min);
        let deadlines = [
            self.leases.next_deadline(),
            self.polls.next_retry(),
            self.reviews
                .first()
                .map(|(at, _)| *at)
                .filter(|_| may_review),
            self.withdrawals.first().map(|(at, _)| *at),
            largest_quorum.and_then(|min| self.polls.quorum_end(min)),
            largest_quorum.map(|_| self.next_heartbeat),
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
        if !options.waits && self.lines.first_local(name).is_some() {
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
            number: self.next_number(),
            fence: None,
            ttl_ms: options.ttl.get().as_millis() as u32,
            min_nodes: options.min_nodes.get(),
        };
        let renewer = if options.needs_renewal {
            Renewer::Session(session)
        } else {
            Renewer::Node
        };
        let claim = LocalClaim {
            name: name.clone(),
            terms,
            waits: options.waits,
            renewer,
            poll: 0,
            withdraw_at: None,
        };
        self.claims.insert(key, claim);
        self.leases.add(renewer, terms.ttl(), key, self.now);
        let ticket = Ticket {
            id,
            node: self.node.clone(),
            agent,
            terms,
        };
        self.lines
            .insert(name, ticket.clone(), Origin::Local(session));
        self.review_soon([name.clone()]);
        Ok(ticket)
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

    /// Revokes the claims of one session, or of all, for which `reason` returns an error.
    pub(super) fn revoke_all(
        &mut self,
        session: Option<u64>,
        reason: impl Fn(&Name) -> Option<ClaimError>,
    ) {
        let claims = self
            .claims
            .range((session.unwrap_or(0), MemberId::from_bytes([0; 16]))..);
        let claims = claims.take_while(|(key, _)| session.is_none_or(|session| session == key.0));
        let revoked: Vec<_> = claims
            .filter_map(|(key, claim)| Some((*key, reason(&claim.name)?)))
            .collect();
        for (key, reason) in revoked {
            self.revoke(key, reason);
        }
    }

    pub(super) fn has_claims_of_sessions(&self) -> bool {
        self.claims
            .keys()
            .next()
            .is_some_and(|(session, _)| *session != NO_SESSION)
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

    pub(super) fn peer_down(&mut self, run: &Run) {
        let now = self.now;
        let answered_at = self.answered_at.remove(&run.0).unwrap_or(now);
        let end_of = |terms: &Terms| match terms.needs_quorum() {
            true => (now + terms.ttl()).max(answered_at + memory_for(terms)),
            false => now + terms.ttl(),
        };
        self.reviews.extend(self.lines.orphan(run, now, end_of));
        self.polls.remove_peer(&run.0);
        self.restart_polls();
    }

    /// Records that a peer which is down has announced its departure.
    pub(super) fn peer_left(&mut self, node: &NodeId) {
        let names = self
            .lines
            .remove_orphans(node, |name, _| name.is_for_nodes());
        self.review_soon(names);
    }

    /// Adds or updates the ticket of a live peer.
    pub(super) fn add_ticket(&mut self, name: Name, ticket: Ticket) {
        // Only a faulty peer makes a line much longer than the limit.
        if let Some(incarnation) = self.polls.incarnation(&ticket.node)
            && (self.lines.of(&name).len() < 4 * LINE_MAX
                || self.lines.find(&name, &ticket.node, ticket.id).is_some())
        {
            self.learn_number(ticket.terms.fence.unwrap_or(ticket.terms.number));
            self.lines.insert(&name, ticket, Origin::Peer(incarnation));
            self.review_soon([name]);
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
        self.answered_at.insert(asker.0.clone(), self.now);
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
            last_number: self.last_number,
            uptime_ms: (self.now - self.started).as_millis() as u64,
            verdicts: verdicts.collect(),
            writes: Vec::new(),
        }
    }

    fn judge(&self, asker: &Run, name: &Name, id: MemberId) -> Verdict {
        let Some(theirs) = self.lines.find(name, &asker.0, id) else {
            return Verdict::Unknown;
        };
        if let Some((session, ours)) = self.lines.first_local(name)
            && ours.rank() < theirs.rank()
        {
            // A claim that is lost already keeps standbys waiting, but must not end another holder's claim.
            let is_lost = self.claims[&(session, ours.id)].withdraw_at.is_some();
            if !is_lost || theirs.terms.fence.is_none() {
                return Verdict::Behind(ours.id);
            }
        }
        Verdict::Clear(self.lines.runs_except(name, asker))
    }

    /// Records the reply of a peer, or that its question was lost.
    pub(super) fn receive(&mut self, node: &NodeId, reply: Option<ClaimReply>) {
        let names = match reply {
            Some(reply) => {
                self.learn_number(reply.last_number);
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
        if !self.with_quorum.is_empty() {
            self.polls.extend_quorums();
            if self.next_heartbeat <= now {
                self.next_heartbeat = now + HEARTBEAT;
                self.polls.ask_all();
            }
        }
    }

    /// Decides about the first claimant of this node. The others wait behind it.
    fn review(&mut self, name: Name) {
        let now = self.now;
        self.lines.remove(
            &name,
            |entry| matches!(entry.origin, Origin::Orphan(_, end) if end <= now),
        );
        let Some((session, ticket)) = self.lines.first_local(&name) else {
            return;
        };
        let key = (session, ticket.id);
        let ticket = ticket.clone();
        let step = match (ticket.terms.fence, self.claims[&key].withdraw_at) {
            (_, Some(_)) => return,
            (Some(_), None) => self.review_holder(key, &name, &ticket),
            (None, None) => self.review_standby(key, &name, &ticket),
        };
        if !matches!(step, Step::AwaitPoll) {
            self.polls.end(self.claims[&key].poll);
        }
        match step {
            Step::AwaitPoll | Step::AwaitLine => {}
            Step::Retry(pause) => {
                // Retries are aligned, so that several of them for one name become a single one.
                let passed = (now - self.started).as_nanos() % pause.as_nanos();
                self.reviews
                    .insert((now + pause - Duration::from_nanos(passed as u64), name));
            }
            Step::Grant => self.grant(key, name, ticket),
            Step::Revoke(reason) => self.revoke(key, reason),
        }
    }

    fn review_standby(&mut self, key: ClaimKey, name: &Name, ticket: &Ticket) -> Step {
        let waits = self.claims[&key].waits;
        let unless_waiting = |step, reason| if waits { step } else { Step::Revoke(reason) };
        let mut line = self.lines.of(name).iter();
        let blocker = line.find(|other| other.ticket.rank() < ticket.rank() || other.is_orphan());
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
        if self.polls.voters() + 1 < min {
            return unless_waiting(Step::Retry(HEARTBEAT), ClaimError::TooFewNodes { min });
        }
        let own_vote = usize::from(may_vote(&ticket.terms, self.now - self.started));
        match self.poll(key, name, ticket) {
            None => Step::AwaitPoll,
            Some(Outcome::Agreed { votes }) if min > 1 && votes + own_vote < min => {
                unless_waiting(Step::Retry(HEARTBEAT), ClaimError::TooFewNodes { min })
            }
            Some(Outcome::Agreed { .. }) if blocker.is_none() => Step::Grant,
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

    /// The ticket of a node that has just returned may be outdated, so a holder yields only to a verdict.
    fn review_holder(&mut self, key: ClaimKey, name: &Name, ticket: &Ticket) -> Step {
        let mut older = self
            .lines
            .of(name)
            .iter()
            .take_while(|other| other.ticket.id != ticket.id);
        let Some(rival) = older.find(|other| !other.is_orphan()) else {
            return Step::AwaitLine;
        };
        if self.polls.is_skipped(&rival.ticket.node) {
            return Step::Revoke(ClaimError::Superseded(rival.ticket.claimant()));
        }
        match self.poll(key, name, ticket) {
            None => Step::AwaitPoll,
            Some(Outcome::Behind(node, id)) => match self
                .lines
                .find(name, &node, id)
                .filter(|other| other.rank() < ticket.rank())
            {
                Some(winner) => Step::Revoke(ClaimError::Superseded(winner.claimant())),
                None => Step::Retry(CHANGE_WAIT),
            },
            Some(_) => Step::Retry(HEARTBEAT),
        }
    }

    /// Returns the outcome of the claim's poll, and begins one if there is none.
    fn poll(&mut self, key: ClaimKey, name: &Name, ticket: &Ticket) -> Option<Outcome> {
        let claim = self.claims.get_mut(&key)?;
        if !self.polls.is_open(claim.poll) {
            claim.poll = self.polls.begin(name, ticket, self.now);
        }
        self.polls.outcome(claim.poll, self.now)
    }

    fn grant(&mut self, key: ClaimKey, name: Name, mut ticket: Ticket) {
        debug_assert!(
            self.lines
                .of(&name)
                .iter()
                .all(|other| other.ticket.terms.fence.is_none()),
            "a claim is granted only if no holder is known"
        );
        ticket.terms.fence = Some(self.next_number());
        let terms = ticket.terms;
        self.claims
            .entry(key)
            .and_modify(|claim| claim.terms = terms);
        self.with_quorum
            .extend(terms.needs_quorum().then_some((terms.min_nodes, key)));
        self.lines.insert(&name, ticket, Origin::Local(key.0));
        self.effects.push(Effect::Grant(key, name, terms));
    }

    fn restart_polls(&mut self) {
        let names = self.polls.end_all();
        self.review_soon(names);
    }

    fn review_soon(&mut self, names: impl IntoIterator<Item = Name>) {
        let awaited = names
            .into_iter()
            .filter(|name| self.lines.first_local(name).is_some());
        self.reviews.extend(awaited.map(|name| (self.now, name)));
    }

    /// Numbers follow the wall clock, so that they usually grow across partitions and restarts too.
    fn next_number(&mut self) -> u64 {
        self.last_number = (self.last_number + 1).max(self.unix_us.min(CLOCK_NUMBER_MAX));
        self.last_number
    }

    fn learn_number(&mut self, number: u64) {
        if number < NUMBER_MAX {
            self.last_number = self.last_number.max(number);
        }
    }
}

/// The next step for a claim.
enum Step {
    AwaitLine,
    AwaitPoll,
    Retry(Duration),
    Grant,
    Revoke(ClaimError),
}

/// How often a node confirms its quorum, or looks for one.
const HEARTBEAT: Duration = Duration::from_millis(500);
/// The pause before a poll is repeated because a peer's ticket has not arrived. A short-lived ticket may never show.
const CHANGE_WAIT: Duration = Duration::from_millis(20);
/// JavaScript represents the integers below this one exactly.
const NUMBER_MAX: u64 = 1 << 53;
/// A clock that is far ahead must not exhaust the numbers.
const CLOCK_NUMBER_MAX: u64 = NUMBER_MAX / 4 * 3;
