//! The claims of a node as its sessions use them. It runs the arbiter under a lock, and tells claimants at
//! once what has happened. Changes of memberships are left to the [task](super::task), in portions.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tidings_bounds::accounts::{Account, Charge, Resource};
use tidings_identity::NodeId;
use tidings_membership::{
    AgentName, MemberId, Membership, MembershipQuota, Pattern, Profile, Scope, Topic,
};
use tidings_transport::Answering;
use tokio::sync::{Notify, SetOnce, watch};
use tokio::time::{Instant, sleep};

use super::arbiter::{Arbiter, Effect};
use super::error::ClaimError;
pub(crate) use super::leases::{ClaimKey, NO_SESSION};
use super::options::ClaimOptions;
use super::ticket::{Name, Terms, Ticket};
use super::wait::ClaimWait;
use super::wire::{ClaimQuery, ReleaseQuery, ReleaseReply, Run};
use crate::core::clock::Clock;
use crate::core::limits::MEMBERSHIPS;
use crate::core::routing::inbox_locations::is_inbox;
use crate::features::quorum::lessees::Work;
use crate::features::quorum::participant::Legacy;
use crate::features::quorum::service::Quorum;

/// The fencing number of a holder, none for a standby, or why the claim has ended.
pub(crate) type Status = Result<Option<u64>, ClaimError>;

type Cleanup = Box<dyn FnOnce() + Send>;

/// The guards that count a claim towards the limits of its claimant until its ticket is withdrawn.
type Counted = Box<dyn Send>;

#[derive(derive_more::Debug)]
#[debug("Claims {{ .. }}")]
pub(crate) struct Claims {
    pub(super) membership: Membership,
    pub(super) quorum: Arc<Quorum>,
    clock: Clock,
    state: Mutex<State>,
    /// Set when this node or a peer first uses claims.
    pub(crate) is_used: SetOnce<()>,
    /// Set when a peer first claims the name of a stream.
    pub(crate) is_used_for_streams: SetOnce<()>,
    /// Wakes the task.
    pub(super) changed: Notify,
    /// The bound on fencing numbers that the data directory should have.
    pub(crate) wanted_bound: watch::Sender<u64>,
}

pub(super) struct State {
    pub(super) arbiter: Arbiter,
    listeners: BTreeMap<ClaimKey, Listener>,
    /// The charges for each ticket. They are stored here because a ticket may outlast its claimant by a TTL.
    charges: BTreeMap<MemberId, (Charge, Counted)>,
    /// Each ticket has only a few chores, so the limit on memberships bounds this queue.
    pub(super) chores: VecDeque<Chore>,
    /// The questions of peers whose changes have not arrived. Each link allows only a few open questions.
    pub(super) questions: Vec<Question>,
    phase: Phase,
}

/// The stage that the node has reached in its shutdown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Phase {
    Running,
    /// Claimants that can resume their claims keep them, and move when it suits them.
    Draining,
    /// Only the holders among them keep their tickets, because orphans of standbys would delay successors.
    Leaving,
    Ended,
}

pub(super) struct Question {
    pub(super) asker: Run,
    pub(super) query: ClaimQuery,
    pub(super) answering: Answering,
    pub(super) until: Instant,
}

struct Listener {
    status: watch::Sender<Status>,
    cleanup: Option<Cleanup>,
}

/// A change of a membership.
pub(super) enum Chore {
    Update(ClaimKey, Name, Terms),
    Cleanup(Cleanup),
    Withdraw(Name, MemberId),
}

/// A claimant's end of its ticket.
#[derive(Debug)]
pub(crate) struct Entered {
    pub(crate) status: watch::Receiver<Status>,
    /// The ticket as it counts towards the session's share of the room for memberships.
    pub(crate) line: Pattern,
    pub(crate) profile: Profile,
}

impl Claims {
    /// `stored_bound` is none if the node has no data directory.
    pub(crate) fn new(
        node: NodeId,
        membership: Membership,
        quorum: Arc<Quorum>,
        clock: Clock,
        stored_bound: Option<u64>,
    ) -> Self {
        let mut arbiter = Arbiter::new(node, Instant::now(), stored_bound);
        arbiter.set_lease(quorum.lease());
        Self {
            wanted_bound: watch::Sender::new(arbiter.numbers.wanted_bound),
            membership,
            quorum,
            clock,
            state: Mutex::new(State {
                arbiter,
                listeners: BTreeMap::new(),
                charges: BTreeMap::new(),
                chores: VecDeque::new(),
                questions: Vec::new(),
                phase: Phase::Running,
            }),
            is_used: SetOnce::new(),
            is_used_for_streams: SetOnce::new(),
            changed: Notify::new(),
        }
    }

    pub(crate) fn enter(
        &self,
        key: ClaimKey,
        name: &Name,
        agent: Option<AgentName>,
        options: &ClaimOptions,
        share: &mut MembershipQuota,
        (account, counted): (&Arc<Account>, Counted),
    ) -> Result<Entered, ClaimError> {
        let line = check(key, name, options)?;
        let _ = self.is_used.set(());
        self.change(|state| {
            let may_stay = options.mark.is_some() || options.is_for_job;
            state
                .phase
                .refusal(name, may_stay, options.resumes.is_some())
                .map_or(Ok(()), Err)?;
            let profile = state.arbiter.enter(key, name, agent, options)?.profile();
            if let Err(error) =
                self.membership
                    .join_within(share, &name.scope, &line, key.1, &profile)
            {
                state.arbiter.release(key);
                account.accounts().report_shortage(MEMBERSHIPS);
                return Err(ClaimError::Full(error.to_string()));
            }
            let bytes = MembershipQuota::bytes_of(&name.scope, &line, &profile);
            let charge = account.charge_unchecked(Resource::Memberships, bytes);
            state.charges.insert(key.1, (charge, counted));
            let (sender, status) = watch::channel(Ok(None));
            state.listeners.insert(
                key,
                Listener {
                    status: sender,
                    cleanup: None,
                },
            );
            Ok(Entered {
                status,
                line,
                profile,
            })
        })
    }

    /// Arranges for the holder's subscription or stream to end with its claim.
    pub(crate) fn attach(&self, key: ClaimKey, cleanup: Cleanup) {
        self.change(|state| match state.listeners.get_mut(&key) {
            Some(listener) => listener.cleanup = Some(cleanup),
            None => state.chores.push_back(Chore::Cleanup(cleanup)),
        });
    }

    /// Ends the claims that have expired, without waiting for the task.
    pub(crate) fn expire(&self) {
        self.step(|_| {});
    }

    pub(crate) fn renew(&self, session: u64) {
        self.step(|state| state.arbiter.renew(session));
    }

    pub(crate) fn release(&self, key: ClaimKey) {
        self.change(|state| {
            state.end(key, ClaimError::Ended);
            state.arbiter.release(key);
        });
    }

    pub(crate) fn revoke(&self, key: ClaimKey, reason: ClaimError) {
        self.change(|state| state.arbiter.revoke(key, reason));
    }

    /// Revokes the claims of a session for which `reason` returns an error.
    pub(crate) fn revoke_of(&self, session: u64, reason: impl Fn(&Name) -> Option<ClaimError>) {
        self.change(|state| {
            state
                .arbiter
                .revoke_all(Some(session), |name, _| reason(name))
        });
    }

    pub(crate) fn force_release(
        &self,
        ReleaseQuery { name, fence }: &ReleaseQuery,
    ) -> ReleaseReply {
        let was_blocked = self.change(|state| state.arbiter.force_release(name, *fence));
        ReleaseReply { was_blocked }
    }

    pub(crate) fn set_stored_bound(&self, bound: u64) {
        self.change(|state| state.arbiter.set_stored_bound(bound));
    }

    /// Grants no more claims. Returns the greatest known number, unless this run has seen no claims.
    pub(crate) fn close_numbers(&self) -> Option<u64> {
        let numbers = &mut self.state.lock().arbiter.numbers;
        numbers.stored_bound = 0;
        self.is_used.initialized().then(|| numbers.last())
    }

    pub(crate) fn count_held_by_sessions(&self) -> usize {
        self.step(|state| state.arbiter.count_held_by_sessions(|_| true))
    }

    pub(crate) fn count_resumable(&self) -> usize {
        self.step(|state| state.arbiter.count_held_by_sessions(Terms::is_resumable))
    }

    /// Returns the tickets to store in the data directory, or none if they have not changed since `version`. Updates
    /// `version`.
    pub(crate) fn tickets_to_store(
        &self,
        version: &mut Option<u64>,
    ) -> Option<Vec<(Name, Ticket)>> {
        self.step(|state| {
            let newest = state.arbiter.stored_version();
            (std::mem::replace(version, newest) != newest).then(|| state.arbiter.tickets_to_store())
        })
    }

    pub(crate) fn add_stored_ticket(&self, name: Name, ticket: Ticket) {
        let _ = self.is_used.set(());
        self.change(|state| state.arbiter.add_stored_ticket(name, ticket));
    }

    pub(crate) fn is_draining(&self) -> bool {
        self.state.lock().phase == Phase::Draining
    }

    pub(crate) fn wait_of(&self, key: ClaimKey) -> Option<ClaimWait> {
        self.state.lock().arbiter.wait_of(key)
    }

    pub(crate) fn waits(&self, limit: usize) -> Vec<(Scope, Topic, ClaimWait)> {
        let state = self.state.lock();
        let waits = state.arbiter.waits().take(limit);
        waits
            .map(|(name, wait)| (name.scope.clone(), name.topic.clone(), wait))
            .collect()
    }

    /// Revokes the claims that this phase does not allow, and refuses such claims from now on.
    pub(crate) fn close(&self, phase: Phase) {
        self.change(|state| {
            state.phase = state.phase.max(phase);
            state.arbiter.revoke_all(None, |name, terms| {
                // Do not refuse a resumption in progress. That would end the agent's claim, although the agent could
                // try another node.
                let may_go_on = terms.is_resumable() || terms.resumes.is_some();
                phase.refusal(name, terms.mark.is_some(), may_go_on)
            });
        });
    }

    /// Waits until the holders have released the claims that they cannot resume, and the peers know that. Otherwise the peers would
    /// wait for the TTL once this node has left.
    pub(crate) async fn released(&self) {
        if !self.is_used.initialized() {
            return;
        }
        while self.step(|state| state.arbiter.awaits_release() || !state.chores.is_empty()) {
            sleep(RELEASE_CHECK).await;
        }
        self.change(|state| state.arbiter.polls.ask_all());
        while !self.step(|state| state.arbiter.polls.have_all_answered()) {
            sleep(RELEASE_CHECK).await;
        }
    }

    /// Makes this node remember the tickets of a peer for as long as the lease that the peer asks for may protect them.
    pub(crate) fn note_lessee(&self, node: &NodeId) {
        let _ = self.is_used.set(());
        self.step(|state| state.arbiter.note_answer(node));
    }

    pub(crate) fn legacy(&self) -> Legacy {
        self.step(|state| state.arbiter.legacy())
    }

    pub(crate) fn receive(&self, asker: Run, query: ClaimQuery, answering: Answering) {
        let _ = self.is_used.set(());
        self.change(|state| {
            state.questions.push(Question {
                asker,
                query,
                answering,
                until: Instant::now() + QUESTION_WAIT,
            })
        });
    }

    fn change<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let result = self.step(change);
        self.changed.notify_one();
        result
    }

    /// Runs a closure on the state at the present time, and then handles the arbiter's effects.
    pub(super) fn step<T>(&self, step: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.state.lock();
        let now = Instant::now();
        state.arbiter.advance(now, self.clock.unix());
        let result = step(&mut state);
        if std::mem::take(&mut state.arbiter.wants_lease) {
            self.quorum.want(Work::CLAIMS, now);
        }
        let bound = state.arbiter.numbers.wanted_bound;
        self.wanted_bound
            .send_if_modified(|wanted| std::mem::replace(wanted, bound) != bound);
        for effect in std::mem::take(&mut state.arbiter.effects) {
            match effect {
                Effect::Grant(key, name, terms) | Effect::Update(key, name, terms) => {
                    if let Some(listener) = state.listeners.get(&key) {
                        let held = terms.fence.filter(|_| terms.resumes.is_none());
                        listener.status.send_modify(|status| *status = Ok(held));
                    }
                    state.chores.push_back(Chore::Update(key, name, terms));
                }
                Effect::End(key, reason) => state.end(key, reason),
                Effect::Withdraw(name, id) => {
                    state.charges.remove(&id);
                    state.chores.push_back(Chore::Withdraw(name, id));
                }
            }
        }
        result
    }

    pub(super) fn perform(&self, chores: Vec<Chore>) {
        let mut withdrawn = Vec::new();
        for chore in chores {
            match chore {
                Chore::Update(key, name, terms) => self.update_ticket(key, &name, terms),
                Chore::Cleanup(cleanup) => cleanup(),
                Chore::Withdraw(name, id) => {
                    withdrawn.extend(name.line().map(|line| (name.scope, line, id)))
                }
            }
        }
        if !withdrawn.is_empty() {
            self.membership.leave_many(withdrawn);
        }
    }

    fn update_ticket(&self, key: ClaimKey, name: &Name, terms: Terms) {
        // Use a fresh quota, so that the few bytes of the fencing number or the wait count only towards the node's
        // limit.
        let share = &mut self.membership.share();
        if let Some(line) = name.line()
            && let Err(error) = self.membership.update_within(
                share,
                &name.scope,
                &line,
                &[key.1],
                &terms.metadata(),
            )
            && terms.fence.is_some()
        {
            self.revoke(key, ClaimError::Full(error.to_string()));
        }
    }
}

impl State {
    fn end(&mut self, key: ClaimKey, reason: ClaimError) {
        if let Some(listener) = self.listeners.remove(&key) {
            listener.status.send_modify(|status| *status = Err(reason));
            self.chores.extend(listener.cleanup.map(Chore::Cleanup));
        }
    }
}

impl Phase {
    fn refusal(self, name: &Name, outlasts_drain: bool, outlasts_node: bool) -> Option<ClaimError> {
        match self {
            Self::Ended => Some(ClaimError::Ended),
            // The node keeps its own claims, because it waits for its streams.
            _ if name.is_for_nodes() => None,
            Self::Draining if !outlasts_drain => Some(ClaimError::Draining),
            Self::Leaving if !outlasts_node => Some(ClaimError::Draining),
            _ => None,
        }
    }
}

/// Returns the topic of the claim's ticket, unless the claim is invalid.
fn check(
    (session, _): ClaimKey,
    name: &Name,
    options: &ClaimOptions,
) -> Result<Pattern, ClaimError> {
    if is_inbox(&name.topic) || (name.is_for_nodes() && session != NO_SESSION) {
        return Err(ClaimError::Invalid(
            "a topic that begins with _INBOX. or $TIDINGS. cannot be claimed",
        ));
    }
    if options.resumes.is_some() && options.mark.is_none() {
        return Err(ClaimError::Invalid(
            "only an agent with a resume key can resume a claim",
        ));
    }
    name.line().ok_or(ClaimError::Invalid(
        "the topic of a claim has at most 4,082 bytes and 254 tokens",
    ))
}

/// A node that has no room for the asker's memberships never gets its changes, and must not block its claims.
const QUESTION_WAIT: Duration = Duration::from_secs(10);
const RELEASE_CHECK: Duration = Duration::from_millis(10);
