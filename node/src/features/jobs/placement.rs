//! Decides where a job lives: which stores hold it, which of them owns it, and which have to hear of it.
//!
//! All of that is one pure function, [`reconcile`]. The scheduler calls it whenever something happens to a
//! job, and carries out its [`Plan`]. Each plan keeps the [invariants]. `sim/placement` compiles these
//! files too, and tries every order of events on a few nodes.

pub(crate) mod goals;
pub(crate) mod invariants;

use self::goals::Goal;
use super::status::{HOLDERS_MAX, Holder, Status};

/// A node's view of the stores in its cluster.
pub(crate) trait Knowledge {
    /// Returns this node's store.
    fn me(&self) -> &Holder;
    fn presence(&self, holder: &Holder) -> Presence;
    /// Returns the best staying store for a further copy, apart from these holders.
    fn choose(&self, holders: &[Holder]) -> Option<Holder>;
}

/// The state of a store, as this node sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Presence {
    /// It is this node's store.
    Here,
    Staying,
    /// It is connected, but nobody should rely on it any more.
    Leaving,
    /// It has shut down in good order within the hold.
    Left,
    /// It has become unreachable within the hold.
    Absent,
    /// It has been away for the whole hold, and may still return.
    Gone,
    /// Its node has another store now, so this one never returns.
    Replaced,
}

/// A job in this store.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Held<'a> {
    pub(crate) status: &'a Status,
    /// A store that was repaired or restored still owns its jobs, although they name its former id.
    pub(crate) is_owned: bool,
}

/// Something that has happened to a job.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Event<'a> {
    /// This node has created the job or changed its state.
    Decided(&'a Status),
    /// Another store has sent its status.
    Copy(&'a Holder, &'a Status),
    /// Stores have come or gone.
    PeersChanged,
    /// The given store has to become a holder, for example because it has a twin of the job.
    Share(&'a Holder),
    /// This holder has no room for the job.
    NoRoom(&'a Holder),
    /// This holder has sent an early copy of the job, and then failed to store the job itself.
    Withdrawn(&'a Holder),
    /// This node is leaving, and the job misses this goal.
    HandOver(Goal),
    /// This node is leaving, and this staying holder has to become the owner.
    GiveTo(&'a Holder),
    /// The copy has not changed for days, or its owner knows of no copies in this store.
    Stale,
    /// The job has ended and is no longer needed. These holders have not confirmed its end.
    Purge(&'a [Holder]),
    /// Another holder has purged the job.
    Purged,
    /// A user has deleted the job, on this or another node.
    Deleted,
}

/// The changes that a store has to make for a job.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "no plan is stored")]
pub(crate) enum Plan {
    Keep(Kept),
    /// Removes the job, and owes these stores a tombstone. This store may be one of them.
    Forget(Vec<Holder>),
}

/// A job that stays in the store.
#[derive(Debug)]
pub(crate) struct Kept {
    pub(crate) status: Status,
    pub(crate) is_owned: bool,
    /// Whether the status of the [copy](Event::Copy) has won, so that its content is to be stored too.
    pub(crate) is_from_copy: bool,
    /// Whether this store has raised the version.
    pub(crate) is_decision: bool,
    pub(crate) is_takeover: bool,
    /// Whether this store succeeds a replaced owner, unless a peer has inherited the job. The node has to hear
    /// from its peers, and then ask again with [`Event::PeersChanged`].
    pub(crate) is_orphan: bool,
    /// The holders that have to get the status, each with whether it needs the content too.
    pub(crate) tell: Vec<(Holder, bool)>,
    /// Whether the job needs a further holder, and no store can take it.
    pub(crate) lacks_copy: bool,
    /// A store that may have passed the job to stores which the status does not name. It is an unreachable
    /// holder, or this store.
    pub(crate) twin_source: Option<Holder>,
}

/// Returns what to do about a job that should have so many `copies`. `held` is none for a job that is new
/// to this store.
pub(crate) fn reconcile(
    held: Option<Held<'_>>,
    copies: u8,
    event: Event<'_>,
    peers: &impl Knowledge,
) -> Plan {
    let before = match (held, event) {
        (Some(held), _) => held,
        (None, Event::Decided(status) | Event::Copy(_, status)) => Held {
            status,
            is_owned: status.owner == *peers.me(),
        },
        (None, _) => return Plan::Forget(Vec::new()),
    };
    let mut draft = Draft::new(before, held.is_none(), event, peers);
    match event {
        Event::Decided(status) if status.state.has_ended() && copies > 1 => draft.secure_end(),
        Event::Decided(_) | Event::PeersChanged | Event::Stale => {}
        Event::Copy(from, theirs) => draft.merge(from, theirs),
        Event::Share(holder) => draft.add(holder.clone()),
        Event::Withdrawn(holder) if *holder == before.status.owner => {
            return Plan::Forget(Vec::new());
        }
        Event::NoRoom(holder) | Event::Withdrawn(holder) => {
            draft.status.holders.retain(|other| other != holder);
        }
        Event::HandOver(Goal::Verified) => {}
        Event::HandOver(Goal::OneCopy | Goal::AllCopies) => _ = draft.add_copy(),
        Event::HandOver(Goal::NewOwner) => draft.give_away(),
        Event::GiveTo(heir) => draft.pass_to(heir.clone()),
        Event::Purge(unaware) => return Plan::Forget(unaware.to_vec()),
        Event::Purged => return Plan::Forget(draft.others().cloned().collect()),
        Event::Deleted => return Plan::Forget(draft.tombstones_of_deletion()),
    }
    if event.is_news_of_peers() {
        draft.rejoin();
        draft.is_takeover = draft.is_successor() && !draft.is_orphan();
        draft.is_owned |= draft.is_takeover;
    }
    if draft.is_owned {
        draft.maintain(copies);
    }
    Plan::Keep(draft.finish())
}

/// Whether a holder that has not confirmed the status of a job is a [source of twins](Kept::twin_source).
/// A node asks this after a restart.
pub(crate) fn may_have_twin(status: &Status, unaware: &Holder) -> bool {
    status.owner == *unaware || status.term > 0
}

impl Event<'_> {
    /// Whether the event may cause a takeover. Other events also happen on a node that has just returned,
    /// and that still believes that its peers are gone.
    fn is_news_of_peers(self) -> bool {
        matches!(
            self,
            Self::Copy(..) | Self::PeersChanged | Self::NoRoom(_) | Self::Withdrawn(_)
        )
    }
}

impl Presence {
    pub(crate) fn is_connected(self) -> bool {
        matches!(self, Self::Staying | Self::Leaving)
    }

    pub(crate) fn is_gone(self) -> bool {
        matches!(self, Self::Gone | Self::Replaced)
    }
}

/// A job while [`reconcile`] works on it.
struct Draft<'a, K> {
    peers: &'a K,
    event: Event<'a>,
    /// The job as it was stored, or as it has arrived if it `is_new`.
    before: Held<'a>,
    is_new: bool,
    status: Status,
    is_owned: bool,
    is_from_copy: bool,
    is_decision: bool,
    is_takeover: bool,
    has_added_holder: bool,
    lacks_copy: bool,
}

impl<'a, K: Knowledge> Draft<'a, K> {
    fn new(before: Held<'a>, is_new: bool, event: Event<'a>, peers: &'a K) -> Self {
        let decided = match event {
            Event::Decided(status) => Some(status),
            _ => None,
        };
        Self {
            peers,
            event,
            before,
            is_new,
            status: decided.unwrap_or(before.status).clone(),
            is_owned: before.is_owned,
            is_from_copy: is_new && decided.is_none(),
            is_decision: decided.is_some(),
            is_takeover: false,
            has_added_holder: false,
            lacks_copy: false,
        }
    }

    /// Keeps the status that outranks the other, and the holders of both.
    fn merge(&mut self, from: &Holder, theirs: &Status) {
        let ours = self.before.status;
        if theirs.outranks(ours) {
            if self.is_owned && ours.is_ahead_of(theirs) {
                // The other node took over without knowing of a later attempt here, which must not be wasted.
                self.status.term = theirs.term.saturating_add(1);
            } else {
                self.status.clone_from(theirs);
                self.is_owned = theirs.owner == *self.peers.me();
                self.is_from_copy = true;
            }
            // An owner that has dropped a holder must not get it back from the others.
            if (&ours.owner, ours.term) == (from, theirs.term) {
                return;
            }
        }
        let holders = &mut self.status.holders;
        for holder in ours.holders.iter().chain(&theirs.holders) {
            if holders.len() < HOLDERS_MAX
                && !holders.contains(holder)
                && self.peers.presence(holder) != Presence::Replaced
            {
                holders.push(holder.clone());
            }
        }
    }

    /// Makes this store a holder again if the job knows it only by the id that it had before a
    /// restore or a repair. Otherwise it would never hear of the job's end or deletion.
    fn rejoin(&mut self) {
        let me = self.peers.me();
        let mut holders = self.status.holders.iter();
        if holders.any(|holder| holder.node == me.node) {
            self.add(me.clone());
        }
    }

    /// Returns the store that takes over, if the owner is gone, or has lost the job and has no room to take
    /// it back. All holders choose the holder with the greatest name.
    fn successor(&self) -> Option<&Holder> {
        let Status { owner, holders, .. } = &self.status;
        if holders.contains(owner) && !self.peers.presence(owner).is_gone() {
            return None;
        }
        self.others_that_remain().chain([self.peers.me()]).max()
    }

    fn is_successor(&self) -> bool {
        !self.is_owned && self.successor() == Some(self.peers.me())
    }

    fn is_orphan(&self) -> bool {
        matches!(self.event, Event::Copy(..) | Event::Share(_))
            && self.is_successor()
            && self.peers.presence(&self.status.owner) == Presence::Replaced
    }

    /// Names this store as the owner, drops replaced holders, and adds a holder if a copy is missing.
    fn maintain(&mut self, copies: u8) {
        let me = self.peers.me();
        let may_return = |holder: &Holder| self.peers.presence(holder) != Presence::Replaced;
        self.status.holders.retain(may_return);
        if self.status.owner != *me {
            self.pass_to(me.clone());
        }
        self.add(me.clone());
        if copies > 1 && self.others_that_remain().next().is_none() {
            self.lacks_copy = !self.add_copy();
        }
        self.is_decision |= self.status != *self.before.status;
    }

    /// Adds a holder if no other one can hear of the job's end now. Otherwise a holder that returns while
    /// this store is down would run the job.
    fn secure_end(&mut self) {
        if self.others().all(|holder| self.is_unreachable(holder)) {
            self.add_copy();
        }
    }

    fn give_away(&mut self) {
        let staying = self.others().filter(|holder| self.is_staying(holder));
        if let Some(heir) = staying.max() {
            self.pass_to(heir.clone());
        }
    }

    fn pass_to(&mut self, owner: Holder) {
        self.is_owned = owner == *self.peers.me();
        self.is_decision = true;
        self.status.owner = owner;
        self.status.term = self.status.term.saturating_add(1);
    }

    /// Returns whether any store can take a further copy.
    fn add_copy(&mut self) -> bool {
        let chosen = self.peers.choose(&self.status.holders);
        chosen.map(|holder| self.add(holder)).is_some()
    }

    /// Adds a holder. If the list is full, it replaces another, preferably an absent one.
    fn add(&mut self, holder: Holder) {
        let Status { owner, holders, .. } = &self.status;
        if holders.contains(&holder) {
            return;
        }
        if holders.len() >= HOLDERS_MAX {
            let is_spare = |other: &Holder| other != self.peers.me() && other != owner;
            let is_useless = |other| is_spare(other) && !self.is_staying(other);
            let useless = holders.iter().position(is_useless);
            let replaced = useless.or_else(|| holders.iter().rposition(is_spare));
            self.status.holders.remove(replaced.unwrap_or(0));
        }
        self.status.holders.push(holder);
        self.has_added_holder = true;
    }

    fn finish(mut self) -> Kept {
        self.status.version = self.status.version.saturating_add(self.is_decision.into());
        let told = self.others().filter(|holder| self.must_hear(holder));
        Kept {
            tell: told
                .map(|holder| (holder.clone(), self.needs_content(holder)))
                .collect(),
            twin_source: self.twin_source().cloned(),
            is_orphan: self.is_orphan(),
            status: self.status,
            is_owned: self.is_owned,
            is_from_copy: self.is_from_copy,
            is_decision: self.is_decision,
            is_takeover: self.is_takeover,
            lacks_copy: self.lacks_copy,
        }
    }

    /// Whether this store has to send its status to another holder.
    fn must_hear(&self, holder: &Holder) -> bool {
        // A store tells everybody of its own changes.
        if self.is_decision || self.has_added_holder {
            return true;
        }
        // The owner may have gone before the successor had its copy.
        if self.event.is_news_of_peers() && self.successor() == Some(holder) {
            return true;
        }
        match self.event {
            Event::Copy(from, theirs) => self.must_hear_of_copy(holder, from, theirs),
            Event::HandOver(Goal::Verified) => self.is_staying(holder),
            // An owner that has ended the job answers with its record, and one that has lost the job takes
            // it again. So no copy stays for ever.
            Event::Stale => *holder == self.status.owner,
            _ => false,
        }
    }

    fn must_hear_of_copy(&self, holder: &Holder, from: &Holder, theirs: &Status) -> bool {
        let status = &self.status;
        let is_unknown = |holder| !theirs.holders.contains(holder);
        if holder == from && status.outranks(theirs) {
            return true;
        }
        // The owner keeps all holders current, so it has to know them, including this store.
        if *holder == status.owner {
            let has_changed = self.is_new || status != self.before.status;
            return has_changed && (holder != from || status.holders.iter().any(is_unknown));
        }
        // While the owner is unreachable, contact new holders directly, because one may have taken over.
        let is_stranger = self.is_new || !self.before.status.holders.contains(holder);
        let may_have_heir = !status.state.has_ended() && self.is_unreachable(&status.owner);
        if is_stranger && may_have_heir && holder != from {
            return true;
        }
        // A holder that misses the end would run the job again. A store that has forgotten the job does not
        // pass the end on, or the holders could bring the job back to each other for ever. Nor does one that
        // knew of this end, or two holders that miss each other would take the job over in turn.
        let outcome = |status: &Status| (status.state, status.round, status.changed_ms);
        let is_news = outcome(status) != outcome(self.before.status);
        let is_leaving = !self.is_staying(from);
        let has_ended = status.state.has_ended();
        let is_end = has_ended && (is_leaving || is_news);
        // The sender may be gone when the holders that are unreachable now return.
        let is_out_of_reach =
            (is_leaving || has_ended) && !self.peers.presence(holder).is_connected();
        self.is_from_copy && holder != from && (is_end || is_out_of_reach)
    }

    /// A holder that gets no content asks for it if necessary.
    fn needs_content(&self, holder: &Holder) -> bool {
        let is_named = |status: &Status| status.holders.contains(holder);
        match self.event {
            Event::Decided(_) if self.is_new => true,
            // An owner's receipts count a holder only after that holder has confirmed its content.
            Event::Copy(_, theirs) if is_named(theirs) && !self.is_owned => false,
            _ => !is_named(self.before.status),
        }
    }

    fn twin_source(&self) -> Option<&Holder> {
        let Status {
            owner,
            holders,
            state,
            ..
        } = self.before.status;
        if self.is_new && self.is_unreachable(owner) {
            return Some(owner);
        }
        let me = self.peers.me();
        let is_inherited = self.is_owned && (self.is_new || owner != me);
        // A holder that had no room for the owner's copy may have accepted a later copy from this store.
        let is_dropped = |holder| {
            !self.status.holders.contains(holder)
                && self.peers.presence(holder) != Presence::Replaced
        };
        let has_lost_holder = self.is_from_copy && holders.iter().any(is_dropped);
        let is_restored = is_inherited && !state.has_ended() && !holders.contains(me);
        if has_lost_holder || is_restored {
            return Some(me);
        }
        holders.iter().find(|&holder| {
            is_inherited
                && holder != owner
                && self.is_unreachable(holder)
                && self.peers.presence(holder) != Presence::Left
        })
    }

    /// This store keeps a tombstone too if others may speak of the job again: a worker's node that has
    /// missed the order to stop, or a node to which an absent or leaving holder has given the job.
    fn tombstones_of_deletion(&self) -> Vec<Holder> {
        let me = self.peers.me();
        let mut named = self.status.holders.iter().chain([&self.status.owner]);
        let may_have_moved = named.any(|holder| holder != me && !self.is_staying(holder));
        let own = (may_have_moved || self.status.may_be_at_work()).then_some(me);
        self.others().chain(own).cloned().collect()
    }

    /// Returns the holders on other nodes.
    fn others(&self) -> impl Iterator<Item = &Holder> {
        let holders = self.status.holders.iter();
        holders.filter(|holder| holder.node != self.peers.me().node)
    }

    fn others_that_remain(&self) -> impl Iterator<Item = &Holder> {
        self.others()
            .filter(|holder| !self.peers.presence(holder).is_gone())
    }

    fn is_unreachable(&self, holder: &Holder) -> bool {
        let presence = self.peers.presence(holder);
        presence != Presence::Here && !presence.is_connected()
    }

    fn is_staying(&self, holder: &Holder) -> bool {
        self.peers.presence(holder) == Presence::Staying
    }
}
