//! Keeps the stores that hold a job in agreement.
//!
//! Each connected peer has a link. Changes leave through its [outbox], and those that arrive are
//! [merged](merge) with the records of this store.

mod catching_up;
mod merge;
mod outbox;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tidings_identity::NodeId;
use tokio::time::Instant;
use tracing::warn;

use self::catching_up::{CatchingUp, RoundTrip};
use self::outbox::Outbox;
use super::ledger::{Debt, Ledger};
use super::retention::limits::Limits;
use super::step::Phase;
use crate::features::jobs::id::JobId;
use crate::features::jobs::placement::Presence;
use crate::features::jobs::protocol::{Copied, Greeting, Replication};
use crate::features::jobs::record::Commit;
use crate::features::jobs::status::Holder;
use crate::features::jobs::store::error::Result;

pub(super) struct Replicator {
    links: BTreeMap<NodeId, Link>,
    catching_up: CatchingUp,
    /// The jobs of a step whose commit has failed, after their early copies had left.
    pub(super) refused: BTreeSet<JobId>,
    /// When to commit the confirmations of peers. If a crash undoes one, a copy is only sent again.
    commit_by: Option<Instant>,
}

/// The exchange with one peer, since its channel last started.
#[derive(Default)]
struct Link {
    /// None while the peer has named no store.
    outbox: Option<Outbox>,
    /// Whether the peer believes that this store takes copies; none before the greeting.
    told_takes_copies: Option<bool>,
    has_announced_leaving: bool,
    round_trip: RoundTrip,
    /// Since when this node, while closing, has waited for any message from the peer.
    unheard_since: Option<Instant>,
    /// A peer counts as silent only once, because one that speaks again is merely slow.
    was_silent: bool,
}

impl Replicator {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            links: BTreeMap::new(),
            catching_up: CatchingUp::new(now),
            refused: BTreeSet::new(),
            commit_by: None,
        }
    }

    pub(super) fn connect(&mut self, ledger: &mut Ledger<'_>, limits: &Limits, node: &NodeId) {
        if *node == ledger.me.node {
            return;
        }
        let now = ledger.moment.now;
        let was_gone = ledger.peers.has_lacked_store(node, now);
        ledger.peers.connect(node, now);
        if self.links.is_empty() {
            self.catching_up.rejoin(now);
        }
        let mut link = Link::default();
        link.round_trip.request();
        link.greet(ledger, node, limits.takes_copies(ledger));
        self.links.insert(node.clone(), link);
        if was_gone {
            ledger.send(node, Replication::WasGone);
            self.catch_up_with(ledger, |holder| !ledger.peers.has_just_left(holder, now));
        }
    }

    pub(super) fn disconnect(&mut self, ledger: &mut Ledger<'_>, node: &NodeId, has_left: bool) {
        ledger.peers.disconnect(node, has_left, ledger.moment.now);
        self.links.remove(node);
    }

    pub(super) fn resume(&mut self, ledger: &Ledger<'_>) {
        self.catching_up.rejoin(ledger.moment.now);
        self.catch_up(ledger);
    }

    /// Begins to wait for all nodes that could have taken over or finished jobs of this one.
    pub(super) fn catch_up(&mut self, ledger: &Ledger<'_>) {
        self.catch_up_with(ledger, |_| true);
    }

    fn catch_up_with(&mut self, ledger: &Ledger<'_>, is_wanted: impl Fn(&NodeId) -> bool) {
        for (holder, shared) in &ledger.tables.summary.holders {
            if shared.open_and_owned > 0 && holder.node != ledger.me.node && is_wanted(&holder.node)
            {
                self.catching_up.wait_for(&holder.node, ledger.moment.now);
                if let Some(link) = self.links.get_mut(&holder.node) {
                    link.round_trip.request();
                }
            }
        }
    }

    /// Begins to hear from all peers, because a replaced store may have handed its jobs to any of them.
    pub(super) fn look_for_heirs(&mut self, now: Instant) {
        self.catching_up.seek_heirs(now);
        self.ask_for_round_trips();
    }

    /// Whether this node has just come back or found a holder replaced, and has yet to hear from a peer. It
    /// must not take jobs over before that, because their owner may have handed them to any node meanwhile.
    pub(super) fn is_rejoining(&self, ledger: &Ledger<'_>) -> bool {
        self.catching_up.seeks_heirs(ledger.moment.now)
            && (ledger.moment.awaits_links
                || self.links.is_empty()
                || self
                    .links
                    .values()
                    .any(|link| !link.round_trip.is_complete()))
    }

    pub(super) fn is_catching_up(&mut self, ledger: &Ledger<'_>) -> bool {
        self.catching_up.goes_on(ledger.moment.now, |node| {
            let link = self.links.get(node)?;
            Some(
                link.round_trip.is_complete()
                    || link.outbox.is_none() && ledger.peers.has_greeted(node),
            )
        })
    }

    pub(super) fn receive(
        &mut self,
        ledger: &mut Ledger<'_>,
        limits: &mut Limits,
        node: &NodeId,
        message: Replication,
    ) -> Result<()> {
        let Some(link) = self.links.get_mut(node) else {
            return Ok(());
        };
        if link.unheard_since.take().is_some() {
            ledger.peers.set_silent(node, false);
        }
        let is_early = matches!(message, Replication::EarlyCopy(_));
        match (message, &mut link.outbox) {
            (Replication::Hello(greeting), _) => {
                link.receive_greeting(ledger, node, greeting);
                let mut holders = ledger.tables.summary.holders.keys();
                if holders.any(|holder| {
                    holder.node == *node && ledger.presence(holder) == Presence::Replaced
                }) {
                    self.look_for_heirs(ledger.moment.now);
                }
            }
            (Replication::Knows(commit), _) if !ledger.tables.summary.has_made(commit) => {
                warn!(peer = %node, "the store of jobs is older than a peer knows it; repairing it");
                ledger.tables.summary.become_another(&ledger.me.node);
                ledger.effects.commits = true;
                ledger.effects.restarts_channels = true;
            }
            (Replication::WasGone, _) => self.catch_up(ledger),
            (Replication::CatchUp, _) => link.round_trip.receive_question(),
            (Replication::CaughtUp, _) => link.round_trip.receive_answer(),
            (Replication::Leaving, _) => ledger.peers.set_leaving(node),
            (Replication::Copy(copy) | Replication::EarlyCopy(copy), Some(outbox)) => {
                let id = copy.record.id;
                let commit = copy.commit;
                outbox.end_doubts(ledger, commit)?;
                // A job that another node has taken over runs anyway, and may need this store as a holder.
                let copied = match self.refused.contains(&id) && copy.record.status.term == 0 {
                    true => Copied::Refused,
                    false => merge::store_copy(ledger, limits, &outbox.holder, *copy)?,
                };
                record_commit(ledger, &outbox.holder, commit);
                match copied {
                    Copied::Stored if is_early => outbox.doubt(ledger, id, commit)?,
                    // The peer no longer counts on this node, so it has to hear when there is room again.
                    Copied::NoRoom if !limits.takes_copies(ledger) => {
                        link.told_takes_copies = Some(false)
                    }
                    _ => {}
                }
                ledger.send(node, Replication::Copied(id, copied, ledger.commit()));
            }
            (Replication::Copied(id, copied, commit), Some(outbox)) => {
                outbox.end_doubts(ledger, commit)?;
                record_commit(ledger, &outbox.holder, commit);
                outbox.confirm_copy(ledger, id, copied)?;
                self.commit_by
                    .get_or_insert(ledger.moment.now + COMMIT_DELAY);
            }
            (Replication::Forget(tombstone), Some(_)) => {
                merge::apply_tombstone(ledger, tombstone)?;
                ledger.send(node, Replication::Forgotten(tombstone));
            }
            (Replication::Forgotten(tombstone), Some(outbox)) => {
                outbox.confirm_tombstone(ledger, tombstone)?;
                self.commit_by
                    .get_or_insert(ledger.moment.now + COMMIT_DELAY);
            }
            (Replication::Entrust(owed), Some(_)) => {
                ledger
                    .tables
                    .tombstones
                    .add(owed.store, owed.tombstone, owed.created_ms)?;
                ledger.effects.commits = true;
                ledger.send(node, Replication::Forgotten(owed.tombstone));
                if let Some(outbox) = self
                    .outboxes()
                    .find(|outbox| outbox.holder.store == owed.store)
                {
                    outbox.add(ledger, Debt::Tombstone(owed.tombstone));
                }
            }
            // The intake looks for keys, and a peer names its store before it sends copies.
            _ => {}
        }
        Ok(())
    }

    /// Moves the ledger's new debts into the outboxes.
    pub(super) fn follow(&mut self, ledger: &mut Ledger<'_>) {
        for (holder, debt) in std::mem::take(&mut ledger.debts) {
            let outbox = self
                .links
                .get_mut(&holder.node)
                .and_then(|link| link.outbox.as_mut());
            if let Some(outbox) = outbox.filter(|outbox| outbox.holder == holder) {
                outbox.add(ledger, debt);
            }
        }
    }

    /// Sends what the peers are owed. The jobs that this step has `admitted` leave before its commit.
    pub(super) fn advance(
        &mut self,
        ledger: &mut Ledger<'_>,
        limits: &Limits,
        admitted: &BTreeSet<JobId>,
    ) -> Result<()> {
        ledger.effects.commits |= self.commit_by.is_some_and(|by| by <= ledger.moment.now);
        self.commit_by.take_if(|_| ledger.effects.commits);
        let takes_copies = limits.takes_copies(ledger);
        // A commit to a full disk may well fail, and a job that is refused should not run.
        let is_early = |id| limits.full_disk_bytes.is_none() && admitted.contains(&id);
        for (node, link) in &mut self.links {
            link.greet(ledger, node, takes_copies);
            if let Some(outbox) = &mut link.outbox {
                outbox.send(ledger, is_early)?;
                if outbox.has_sent_all() {
                    link.round_trip.send(|message| ledger.send(node, message));
                }
            }
        }
        let is_heir = |holder: &Holder| ledger.peers.is_staying(holder);
        if ledger.moment.phase != Phase::Staying
            && let Some(heir) = self.outboxes().find(|outbox| is_heir(&outbox.holder))
        {
            heir.entrust(ledger)?;
        }
        ledger.effects.is_replicated = self.outboxes().all(|outbox| outbox.is_empty());
        Ok(())
    }

    /// Stops relying on peers that are silent while another has answered. A closing node cannot wait
    /// until the failure detector notices their crash.
    pub(super) fn skip_silent_peers(&mut self, ledger: &mut Ledger<'_>) {
        let now = ledger.moment.now;
        let has_answer = self
            .staying(ledger)
            .any(|(round_trip, _)| round_trip.is_complete());
        for (node, link) in &mut self.links {
            if !link.was_silent && !link.round_trip.is_complete() {
                let since = *link.unheard_since.get_or_insert(now);
                link.was_silent = has_answer && since + SILENCE_MAX <= now;
                ledger.peers.set_silent(node, link.was_silent);
            }
        }
    }

    pub(super) fn ask_for_round_trips(&mut self) {
        self.links
            .values_mut()
            .for_each(|link| link.round_trip.request());
    }

    /// Whether all staying peers have answered the round trips.
    pub(super) fn has_round_trips(&self, ledger: &Ledger<'_>) -> bool {
        self.staying(ledger)
            .all(|(round_trip, _)| round_trip.is_complete())
    }

    /// Whether all staying peers have answered the round trips, and confirmed all changes.
    pub(super) fn has_delivered(&self, ledger: &Ledger<'_>) -> bool {
        self.staying(ledger)
            .all(|(round_trip, outbox)| round_trip.is_complete() && outbox.is_empty())
    }

    /// Counts the copies that wait for room in the windows of staying peers.
    pub(super) fn count_unsent(&self, ledger: &Ledger<'_>) -> u64 {
        self.staying(ledger)
            .map(|(_, outbox)| outbox.unsent() as u64)
            .sum()
    }

    /// Counts the copies that staying peers have not confirmed.
    pub(super) fn count_under_way(&self, ledger: &Ledger<'_>) -> u64 {
        self.staying(ledger)
            .map(|(_, outbox)| outbox.unconfirmed() as u64)
            .sum()
    }

    fn outboxes(&mut self) -> impl Iterator<Item = &mut Outbox> {
        self.links.values_mut().flat_map(|link| &mut link.outbox)
    }

    fn staying(&self, ledger: &Ledger<'_>) -> impl Iterator<Item = (&RoundTrip, &Outbox)> {
        let links = self
            .links
            .values()
            .filter_map(|link| Some((&link.round_trip, link.outbox.as_ref()?)));
        links.filter(|(_, outbox)| ledger.peers.is_staying(&outbox.holder))
    }
}

impl Link {
    /// Describes this store, unless the peer has the present description.
    fn greet(&mut self, ledger: &mut Ledger<'_>, node: &NodeId, takes_copies: bool) {
        if ledger.moment.phase != Phase::Staying
            && !std::mem::replace(&mut self.has_announced_leaving, true)
        {
            ledger.send(node, Replication::Leaving);
        }
        if self.told_takes_copies.replace(takes_copies) != Some(takes_copies) {
            let greeting = Greeting {
                store: ledger.me.store,
                is_on_disk: ledger.me.is_on_disk,
                takes_copies,
            };
            ledger.send(node, Replication::Hello(Some(greeting)));
        }
    }

    fn receive_greeting(
        &mut self,
        ledger: &mut Ledger<'_>,
        node: &NodeId,
        greeting: Option<Greeting>,
    ) {
        ledger.peers.set_store(node, greeting, ledger.moment.now);
        let holder = ledger.peers.holder(node);
        if holder.as_ref() == self.outbox.as_ref().map(|outbox| &outbox.holder) {
            return;
        }
        if let Some(holder) = &holder {
            let shared = ledger.tables.summary.holders.get(holder);
            let commit = shared.and_then(|shared| shared.commit);
            ledger.send(node, Replication::Knows(commit.unwrap_or(Commit::NONE)));
        }
        self.outbox = holder.map(Outbox::new);
    }
}

fn record_commit(ledger: &mut Ledger<'_>, holder: &Holder, commit: Commit) {
    if let Some(shared) = ledger.tables.summary.holders.get_mut(holder) {
        shared.commit = shared.commit.max(Some(commit));
    }
}

const COMMIT_DELAY: Duration = Duration::from_secs(1);
const SILENCE_MAX: Duration = Duration::from_millis(200);
