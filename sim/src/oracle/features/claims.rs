mod history;

use std::collections::BTreeMap;
use std::time::Duration;

use self::history::{History, Resumption};
use super::contacts::{Contacts, DECISION, SPREAD};
use crate::journal::absences::Run;
use crate::journal::claim_event::ClaimEvent;
use crate::journal::{GroundTruth, LinkEnd, Oracle, Tally, TraceEvent};
use crate::plan::claimant::ClaimantPlan;
use crate::plan::{Plan, SEEDS};

/// The time after which two nodes that have met again know each other's holders.
const CATCHING_UP: Duration = Duration::from_secs(2);
/// The time for which a node may go on without a majority.
const LEASE: Duration = Duration::from_secs(5);
/// The interval at which a node renews its lease.
const RENEWAL: Duration = Duration::from_secs(1);

/// A topic has one holder, which keeps its claim, and standbys follow in order and in time.
///
/// `sim/README.md` lists the rules, and the faults that excuse a breach of each.
#[derive(Debug)]
pub struct Claims {
    contacts: Contacts,
    claims: BTreeMap<u64, History>,
    tally: Tally,
}

impl Oracle for Claims {
    fn check_event(&mut self, event: &TraceEvent, truth: &GroundTruth) -> Result<(), String> {
        self.contacts.observe(event, truth);
        match *event {
            TraceEvent::Claim { claim, ref event } => {
                let checked = self.claims.get(&claim).map_or(Ok(()), |claim| {
                    self.check(claim, event, truth)
                        .map_err(|problem| format!("claims: {claim} {problem}"))
                });
                self.apply(claim, event, truth);
                checked
            }
            TraceEvent::Crashed { host } => {
                let claims = self.claims.values_mut();
                for claim in claims.filter(|claim| claim.plan.host == host && !claim.plan.is_remote)
                {
                    claim.released.get_or_insert(truth.at);
                }
                Ok(())
            }
            TraceEvent::HolderAsked {
                host,
                ref topic,
                claim,
                took_ms,
            } if truth.run(host).is_some() => self.check_reply(
                topic,
                claim,
                truth.at - Duration::from_millis(took_ms),
                truth,
            ),
            TraceEvent::HoldersExpected { ref topic, ref on } => {
                let holders = self.of(topic).filter(|claim| claim.is_holder(truth));
                let mut hosts: Vec<_> = holders.map(|claim| claim.plan.host).collect();
                hosts.sort_unstable();
                match hosts == *on {
                    true => Ok(()),
                    false => Err(format!(
                        "expectation: {topic} has holders on {hosts:?}, not on {on:?}"
                    )),
                }
            }
            _ => Ok(()),
        }
    }

    /// Also checks that nothing is overdue, once all nodes have reported their links.
    fn check_links(
        &mut self,
        host: usize,
        links: &[LinkEnd],
        truth: &GroundTruth,
    ) -> Result<(), String> {
        self.contacts.observe_links(host, links, truth);
        let calm_from = self.contacts.calm_from();
        if truth.running().any(|(other, _)| other > host) || truth.at < calm_from + SPREAD {
            return Ok(());
        }
        for claim in self.claims.values_mut() {
            if claim.is_holder(truth) && claim.held < Some(truth.at - SPREAD) {
                claim.known_by.extend(truth.running());
            }
        }
        for claim in self.claims.values() {
            if claim.is_standby(truth)
                && self
                    .due(claim, truth)
                    .is_some_and(|due| due + DECISION < truth.at)
            {
                return Err(format!("claims: {claim} waits without a reason"));
            }
            if claim.is_holder(truth)
                && calm_from + DECISION < truth.at
                && let Some(rival) = self.rivals(claim).find(|rival| rival.is_holder(truth))
            {
                return Err(format!(
                    "claims: both {claim} and {rival} remain after the healing"
                ));
            }
        }
        Ok(())
    }

    fn tally(&self) -> Option<&Tally> {
        Some(&self.tally)
    }
}

impl Claims {
    /// Creates the oracle for the topology of a plan.
    pub fn new(plan: &Plan) -> Self {
        Self {
            contacts: Contacts::new(plan),
            claims: BTreeMap::new(),
            tally: Tally::default(),
        }
    }

    fn apply(&mut self, number: u64, event: &ClaimEvent, truth: &GroundTruth) {
        let now = truth.at;
        if let ClaimEvent::Entered(plan) = event {
            let mut claim = History::new(number, plan, truth);
            let is_known = |other: &&History| {
                other.run == claim.run
                    || other.entered.max(self.contacts.calm_from()) + SPREAD < now
            };
            let standbys = self.overlapping(&plan.topic).filter(|other| {
                other.plan.waits && other.resumes.is_none() && other.is_standby(truth)
            });
            claim.behind = standbys
                .filter(is_known)
                .map(|other| other.number)
                .collect();
            self.claims.insert(number, claim);
        }
        if let ClaimEvent::Resuming {
            ref plan,
            earlier,
            has_key,
        } = *event
        {
            let claim = History {
                fence: self.claims[&earlier].fence,
                resumes: Some(Resumption { earlier, has_key }),
                ..History::new(number, plan, truth)
            };
            self.claims.insert(number, claim);
        }
        let is_late = self.end_earlier_claim(number, event, truth);
        let claim = self.claims.get_mut(&number).expect("a claim enters first");
        match *event {
            ClaimEvent::Entered(_) | ClaimEvent::Resuming { .. } | ClaimEvent::Renewed => {
                claim.renewed = now
            }
            ClaimEvent::Held(fence) => {
                claim.held = Some(now);
                claim.fence = Some(fence);
                claim.known_by.insert(claim.run);
                claim.is_given_up = is_late;
            }
            ClaimEvent::FellSilent | ClaimEvent::Lost { .. } => claim.has_stopped = true,
            ClaimEvent::Released => claim.released = Some(now),
        }
    }

    /// Ends the claim that this one resumes, if the event does so. Returns whether its TTL had passed by then.
    fn end_earlier_claim(&mut self, number: u64, event: &ClaimEvent, truth: &GroundTruth) -> bool {
        let claim = &self.claims[&number];
        let (Some(resumption), ClaimEvent::Held(_) | ClaimEvent::Released) = (claim.resumes, event)
        else {
            return false;
        };
        let has_told_all = matches!(event, ClaimEvent::Held(_))
            && self.contacts.sound_from <= claim.entered
            && self.connected_to(claim.run, truth).count() == truth.running().count();
        let earlier = self.claims.get_mut(&resumption.earlier);
        let earlier = earlier.expect("a claim is held before it is resumed");
        let is_late = !earlier.believes(truth.at);
        earlier.is_given_up = true;
        earlier.replaced = earlier.replaced.or(has_told_all.then_some(truth.at));
        is_late
    }

    fn check(
        &self,
        claim: &History,
        event: &ClaimEvent,
        truth: &GroundTruth,
    ) -> Result<(), String> {
        match (event, claim.resumes) {
            (ClaimEvent::Held(fence), Some(resumption)) => {
                return self.check_resumed(claim, *fence, resumption, truth);
            }
            (ClaimEvent::Lost { code, .. }, Some(resumption))
                if claim.held.is_none() && code == "expired" =>
            {
                let cause = self.find_refusal_cause(claim, resumption, truth);
                self.tally
                    .add(cause.ok_or("is not resumed, without a cause")?);
                return Ok(());
            }
            _ => {}
        }
        match *event {
            ClaimEvent::Renewed if claim.kept_until() < truth.at => {
                Err("has outlasted its TTL without a renewal".into())
            }
            ClaimEvent::Held(fence) => {
                self.tally.add("claim granted");
                if self.contacts.calm_from() + SPREAD < truth.at {
                    self.tally.add("claim granted under a time limit");
                }
                self.check_alone(claim, truth)?;
                self.check_order(claim, truth)?;
                self.check_fence(claim, fence, truth)
            }
            ClaimEvent::Lost { ref code, rival } => {
                let cause = self.find_cause(claim, code, rival, truth);
                self.tally
                    .add(cause.ok_or(format!("ends as {code} without a cause"))?);
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// A resumption begins no overlap, because its holder has believed in the claim all along.
    fn check_resumed(
        &self,
        claim: &History,
        fence: u64,
        resumption: Resumption,
        truth: &GroundTruth,
    ) -> Result<(), String> {
        if !resumption.has_key {
            return Err("is resumed with another key".into());
        }
        if claim.fence != Some(fence) {
            return Err(format!("is resumed with the new fencing number {fence}"));
        }
        let earlier = &self.claims[&resumption.earlier];
        self.tally.add(
            match (earlier.believes(truth.at), earlier.has_node(truth)) {
                (false, _) => "claim resumed too late",
                (true, false) => "claim resumed after the end of its node",
                (true, true) => "claim resumed after a move",
            },
        );
        Ok(())
    }

    /// Returns the situation that justifies the refusal of a resumption.
    fn find_refusal_cause(
        &self,
        claim: &History,
        resumption: Resumption,
        truth: &GroundTruth,
    ) -> Option<&'static str> {
        let earlier = &self.claims[&resumption.earlier];
        if !resumption.has_key {
            return Some("claim refused to another key");
        }
        if !earlier.believes(truth.at) {
            return Some("claim resumed too late");
        }
        // A node revokes a claim whose holder is away too.
        if self.connected_to(earlier.run, truth).count() < earlier.plan.min_nodes
            && earlier.has_node(truth)
        {
            return Some("claim not resumed after a fault");
        }
        let has_ticket = |run| {
            run == earlier.run
                || self
                    .contacts
                    .were_connected(run, earlier.run, earlier.entered..earlier.renewed)
        };
        let is_witness = |run| {
            has_ticket(run)
                && self
                    .contacts
                    .were_connected(claim.run, run, claim.entered..truth.at)
        };
        // A rival that was granted the claim during a partition, or a resumption that the agent
        // left unfinished, may take precedence.
        let may_object = |rival: &History| {
            (rival.is_unfinished_resumption() || rival.held.is_some() && rival.fence != claim.fence)
                && earlier.held < Some(rival.kept_until().max(self.remembered_until(rival)))
        };
        let is_owed = self.contacts.sound_from + CATCHING_UP <= earlier.renewed
            && truth.running().any(is_witness)
            && !self.rivals(claim).any(may_object);
        (!is_owed).then_some("claim not resumed after a fault")
    }

    fn check_alone(&self, claim: &History, truth: &GroundTruth) -> Result<(), String> {
        let has_majority = claim.plan.needs_majority() && !truth.may_have_two_majorities();
        for rival in self.rivals(claim).filter(|rival| rival.believes(truth.at)) {
            if has_majority || self.must_know(claim.run, rival, truth) {
                return Err(format!("is granted, although {rival} is still held"));
            }
            self.tally.add("claim held on two sides");
        }
        if let Some(last) = self
            .rivals(claim)
            .filter(|rival| rival.held.is_some())
            .max_by_key(|rival| rival.held)
        {
            let is_known = self.must_know(claim.run, last, truth);
            if has_majority && !is_known {
                self.tally.add("claim protected only by its majority");
            } else if is_known && last.released.is_none() && !last.has_node(truth) {
                self.tally.add("claim protected after the end of its node");
            } else if is_known {
                self.tally.add("claim protected among connected nodes");
            }
        }
        Ok(())
    }

    /// Returns whether no partition can have hidden a holder's last renewal from this node.
    fn must_know(&self, run: Run, holder: &History, truth: &GroundTruth) -> bool {
        let since = holder
            .renewed
            .saturating_sub(CATCHING_UP)
            .max(holder.held.unwrap_or_default());
        let has_seen = |run| {
            self.contacts
                .were_connected(run, holder.run, since..holder.renewed)
        };
        has_seen(run)
            || match holder.has_node(truth) {
                // A new node has no excuse for overlooking a seed on a network without faults.
                true => holder.plan.host < SEEDS && self.contacts.sound_from.is_zero(),
                false => self.connected_to(run, truth).any(has_seen),
            }
    }

    fn check_order(&self, claim: &History, truth: &GroundTruth) -> Result<(), String> {
        for earlier in claim.behind.iter().map(|number| &self.claims[number]) {
            if self
                .connected_to(claim.run, truth)
                .any(|run| run == earlier.run)
            {
                self.tally.add("claim owed its place in the line");
                if earlier.is_standby(truth) {
                    return Err(format!("overtakes {earlier}"));
                }
            }
        }
        Ok(())
    }

    fn check_fence(&self, claim: &History, fence: u64, truth: &GroundTruth) -> Result<(), String> {
        if self.rivals(claim).any(|rival| rival.fence == Some(fence)) {
            return Err(format!(
                "shares the fencing number {fence} with another holder"
            ));
        }
        let connected = self.connected_to(claim.run, truth).collect();
        let known = self
            .rivals(claim)
            .filter(|rival| !rival.known_by.is_disjoint(&connected));
        if let Some(greatest) = known.filter_map(|rival| rival.fence).max() {
            self.tally.add("claim owed a greater fencing number");
            if fence <= greatest {
                return Err(format!("has the fencing number {fence}, after {greatest}"));
            }
        }
        Ok(())
    }

    /// Returns the situation that justifies the end of a claim.
    fn find_cause(
        &self,
        claim: &History,
        code: &str,
        winner: Option<u64>,
        truth: &GroundTruth,
    ) -> Option<&'static str> {
        let now = truth.at;
        match code {
            "expired" => (claim.safe_until() <= now).then_some("claim expired"),
            "draining" | "ended" => (!claim.has_node(truth)).then_some("claim drained"),
            "superseded" => {
                // Another ticket with the same fencing number can win only if it is an unfinished
                // resumption, or if its node was unreachable when this claim was resumed.
                let may_win = |rival: &History| {
                    let is_older = claim.fence.is_none_or(|fence| rival.fence < Some(fence));
                    let is_unknown = !self.contacts.were_connected(
                        claim.run,
                        rival.run,
                        claim.entered.saturating_sub(CATCHING_UP)..claim.entered,
                    );
                    rival.fence == winner
                        && (is_older
                            || rival.fence == claim.fence && (rival.held.is_none() || is_unknown))
                        // A release takes time to get here from a node that has been out of reach.
                        && claim.held <= Some(rival.kept_until() + CATCHING_UP * u32::from(is_unknown))
                };
                self.rivals(claim)
                    .any(may_win)
                    .then_some("claim superseded")
            }
            "taken" if !claim.plan.waits && claim.held.is_none() => {
                let mut rivals = self.rivals(claim);
                let is_unsettled = claim.entered < self.contacts.calm_from() + SPREAD;
                let may_block = |rival: &History| {
                    is_unsettled
                        || !rival.has_node(truth) && self.contacts.is_still_shown(rival.run)
                        || claim.entered <= rival.kept_until().max(self.remembered_until(rival))
                };
                rivals.any(may_block).then_some("claim refused as taken")
            }
            "too_few_nodes" if claim.plan.needs_majority() => {
                // A frozen claimant learns of a loss only when it wakes up.
                let last_check = if claim.has_stopped {
                    claim.renewed
                } else {
                    now
                };
                let since = last_check.saturating_sub(CATCHING_UP);
                let answering = truth
                    .running()
                    .filter(|run| self.contacts.were_connected(claim.run, *run, since..now));
                let is_uncertain =
                    claim.held.is_none() && claim.entered < self.certain_from(claim, truth);
                (is_uncertain
                    || since < truth.majority_from
                    || since < self.contacts.sound_from
                    || answering.count() < claim.plan.min_nodes.max(truth.hosts.len() / 2 + 1))
                .then_some("claim without its majority")
            }
            _ => None,
        }
    }

    /// Returns the time from which nothing keeps the cluster from deciding about a standby.
    fn due(&self, claim: &History, truth: &GroundTruth) -> Option<Duration> {
        if claim.plan.min_nodes > truth.running().count() {
            return None;
        }
        let mut ready = self.contacts.last_start + self.contacts.search_time(truth);
        if claim.plan.needs_majority() {
            ready = ready.max(truth.majority_from);
            ready = ready.max(self.certain_from(claim, truth) * u32::from(claim.resumes.is_none()));
        }
        let rivals = self
            .rivals(claim)
            .filter(|_| claim.plan.waits && claim.resumes.is_none());
        let ends = rivals.map(|rival| {
            self.remembered_until(rival)
                .max(rival.kept_until() * u32::from(rival.fence.is_some()))
        });
        ends.chain([ready, claim.entered, self.contacts.calm_from()])
            .max()
    }

    /// Returns the time from which the voters know what absent nodes may hold. A crashed node stays a rival for a
    /// moment. After a second fault, the witnesses of its claims may be gone.
    fn certain_from(&self, claim: &History, truth: &GroundTruth) -> Duration {
        let Contacts {
            first_end,
            last_end: Some(last_end),
            last_start,
            sound_from,
            ..
        } = self.contacts
        else {
            return Duration::ZERO;
        };
        let is_only_fault =
            first_end == Some(last_end) && last_start < last_end && sound_from.is_zero();
        match is_only_fault {
            true => last_end + CATCHING_UP + RENEWAL,
            false => {
                last_end
                    .max(last_start)
                    .max(sound_from)
                    .max(truth.majority_from)
                    + memory_for(&claim.plan)
                    + RENEWAL
            }
        }
    }

    /// Returns until when peers may wait for a claimant whose node is down.
    fn remembered_until(&self, claim: &History) -> Duration {
        let memory = memory_for(&claim.plan);
        self.contacts
            .last_down
            .get(&claim.run)
            // A node that missed the resumption still keeps the claim's earlier, orphaned ticket.
            .filter(|down| {
                claim
                    .replaced
                    .is_none_or(|replaced| replaced < self.contacts.sound_from.max(**down))
            })
            .map_or(Duration::ZERO, |down| *down + memory)
    }

    fn check_reply(
        &self,
        topic: &str,
        replier: Option<u64>,
        asked: Duration,
        truth: &GroundTruth,
    ) -> Result<(), String> {
        if let Some(standby) = replier
            .map(|number| &self.claims[&number])
            .filter(|claim| claim.held.is_none())
        {
            return Err(format!("claims: {standby} gets a request, but is not held"));
        }
        let is_owed = |claim: &&History| {
            claim.is_holder(truth) && claim.held.is_some_and(|at| at + SPREAD < asked)
        };
        if self.contacts.calm_from() + DECISION < asked
            && let Some(holder) = self.of(topic).find(is_owed)
        {
            self.tally.add("claim owed a request");
            if replier != Some(holder.number) {
                return Err(format!(
                    "claims: a request for {holder} is answered by {replier:?}"
                ));
            }
        }
        Ok(())
    }

    /// Returns the running nodes that are connected to this one, including itself.
    fn connected_to(&self, run: Run, truth: &GroundTruth) -> impl Iterator<Item = Run> {
        truth.running().filter(move |other| {
            self.contacts
                .were_connected(run, *other, truth.at..truth.at)
        })
    }

    fn of(&self, topic: &str) -> impl Iterator<Item = &History> {
        self.claims
            .values()
            .filter(move |claim| claim.plan.topic == topic)
    }

    /// Returns the claims of a topic, and of the folders and files that overlap with it.
    fn overlapping(&self, topic: &str) -> impl Iterator<Item = &History> {
        let is_within = |path: &str, folder: &str| {
            let rest = path.strip_prefix(folder);
            rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        };
        self.claims.values().filter(move |claim| {
            is_within(&claim.plan.topic, topic) || is_within(topic, &claim.plan.topic)
        })
    }

    fn rivals(&self, claim: &History) -> impl Iterator<Item = &History> {
        self.overlapping(&claim.plan.topic)
            .filter(|other| other.number != claim.number)
    }
}

/// Returns for how long peers remember a claimant whose node is down.
fn memory_for(plan: &ClaimantPlan) -> Duration {
    match plan.needs_majority() {
        true => LEASE + plan.ttl().max(CATCHING_UP),
        false => plan.ttl(),
    }
}
