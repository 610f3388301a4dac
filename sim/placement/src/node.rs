//! One node of the model. It carries out plans as the scheduler's ledger and outbox do, for a single job.

use std::hash::{Hash, Hasher};
use std::sync::{Arc, LazyLock};

use crate::jobs::info::JobState;
use crate::jobs::placement::goals::{Goal, Placement, Stores};
use crate::jobs::placement::{
    Event, Held, Knowledge, Plan, Presence, invariants, may_have_twin, reconcile,
};
use crate::jobs::status::{Holder, Status};

/// A store's number. It grows by [`NODES_MAX`] when its node gets another store.
pub(crate) type StoreId = u8;

#[derive(Debug, Clone, PartialEq, Hash)]
pub(crate) struct Node {
    pub(crate) disk: Disk,
    pub(crate) peers: [Peer; NODES_MAX],
    pub(crate) is_leaving: bool,
    pub(crate) is_full: bool,
    /// Whether a pass over the store is due, because stores have come or gone.
    pub(crate) is_review_due: bool,
    pub(crate) is_verified: bool,
    twin_source: Option<StoreId>,
    /// A planted bug: the node sends its status only if it has raised the version.
    pub(crate) is_reticent: bool,
    pub(crate) broken_rule: Option<&'static str>,
}

/// The state that survives a crash.
#[derive(Debug, Clone, Default, PartialEq, Hash)]
pub(crate) struct Disk {
    pub(crate) store: StoreId,
    pub(crate) job: Option<Record>,
    pub(crate) is_owned: bool,
    owed: StoreSet,
    owed_content: StoreSet,
    tombstones: StoreSet,
    is_deletion: bool,
    lacks_copy: bool,
}

/// A node's end of a channel.
#[derive(Debug, Clone, PartialEq, Hash)]
pub(crate) struct Peer {
    pub(crate) presence: Presence,
    /// None while the peer is not connected.
    store: Option<StoreId>,
    pub(crate) is_full: bool,
    /// The messages on their way to the peer. A channel keeps their order, and loses them when it ends.
    pub(crate) sent: Vec<Message>,
    awaits_confirmation: bool,
    is_outdated: bool,
    has_sent_tombstone: bool,
}

#[derive(Debug, Clone, PartialEq, Hash)]
pub(crate) enum Message {
    Copy { job: Record, has_content: bool },
    Stored,
    LacksContent,
    NoRoom,
    HasRoom,
    Leaving,
    Seek,
    Found,
    Forget { is_deletion: bool },
    Forgotten,
    Entrust { stores: StoreSet, is_deletion: bool },
}

/// A status that the states of the model share.
#[derive(Clone, PartialEq)]
pub(crate) struct Record(pub(crate) Arc<Status>);

#[derive(Debug, Clone, Copy, Default, PartialEq, Hash)]
pub(crate) struct StoreSet(u32);

impl Node {
    pub(crate) fn start(disk: Disk) -> Self {
        let mut node = Self {
            is_review_due: false,
            disk,
            peers: std::array::from_fn(|_| Peer::new(Presence::Absent, None)),
            is_leaving: false,
            is_full: false,
            is_verified: false,
            twin_source: None,
            is_reticent: false,
            broken_rule: None,
        };
        node.notice_gone(node_of(node.disk.store));
        node.twin_source = node.status().and_then(|status| {
            let mut owed = status
                .holders
                .iter()
                .filter(|holder| node.disk.owed.has(id(holder)));
            owed.rfind(|holder| may_have_twin(status, holder)).map(id)
        });
        node
    }

    pub(crate) fn status(&self) -> Option<&Status> {
        self.disk.job.as_ref().map(|job| &*job.0)
    }

    pub(crate) fn names(&self, node: usize) -> bool {
        let mut holders = self.status().into_iter().flat_map(|status| &status.holders);
        holders.any(|holder| node_of(id(holder)) == node)
    }

    pub(crate) fn connect(&mut self, store: StoreId, presence: Presence) {
        let node = node_of(store);
        self.peers[node] = Peer::new(presence, Some(store));
        self.is_verified = false;
        self.notice_gone(node);
        self.notice_room(node);
        if self.twin_source.is_some_and(|source| source != store) {
            self.peers[node].sent.push(Message::Seek);
        }
        self.send_debts();
    }

    pub(crate) fn disconnect(&mut self, node: usize) {
        let presence = match self.peers[node].presence {
            Presence::Leaving => Presence::Left,
            _ => Presence::Absent,
        };
        self.peers[node] = Peer::new(presence, None);
        self.is_verified = false;
    }

    pub(crate) fn notice_gone(&mut self, node: usize) {
        let mut holders = self.status().into_iter().flat_map(|status| &status.holders);
        let is_gone =
            holders.any(|holder| node_of(id(holder)) == node && self.presence(holder).is_gone());
        self.is_review_due |= is_gone;
    }

    fn notice_room(&mut self, node: usize) {
        self.peers[node].is_full = false;
        self.is_review_due |= self.disk.lacks_copy;
    }

    pub(crate) fn review(&mut self) {
        self.is_review_due = false;
        self.disk.lacks_copy = false;
        self.apply(Event::PeersChanged);
    }

    pub(crate) fn enter(&mut self, state: JobState, time: u64) {
        let mut status = self
            .status()
            .cloned()
            .unwrap_or_else(|| Status::new(self.me().clone(), 0));
        status.state = state;
        status.attempt += u32::from(state == JobState::Running);
        status.changed_ms = time;
        self.apply(Event::Decided(&status));
    }

    pub(crate) fn purge(&mut self) {
        let holders = self.status().into_iter().flat_map(|status| &status.holders);
        let unaware: Vec<_> = holders
            .filter(|holder| self.disk.owed.has(id(holder)))
            .cloned()
            .collect();
        self.apply(Event::Purge(&unaware));
    }

    pub(crate) fn begin_leaving(&mut self) {
        self.is_leaving = true;
        self.tell_all(&Message::Leaving);
    }

    pub(crate) fn free(&mut self) {
        self.is_full = false;
        self.tell_all(&Message::HasRoom);
    }

    fn tell_all(&mut self, message: &Message) {
        for peer in self.peers.iter_mut().filter(|peer| peer.store.is_some()) {
            peer.sent.push(message.clone());
        }
    }

    /// Returns the most urgent goal that the hand-over can still reach.
    pub(crate) fn missed_goal(&self) -> Option<Goal> {
        let placement = Placement::of(self.status()?, COPIES);
        let staying = self
            .peers
            .iter()
            .filter(|peer| peer.presence == Presence::Staying);
        let stores = Stores {
            mine: self.me().store,
            staying: staying
                .filter_map(|peer| Some((peer.store?.into(), !peer.is_full)))
                .collect(),
        };
        let mut goals = Goal::ALL.into_iter().skip(self.is_verified.into());
        goals.find(|goal| stores.misses(*goal, &placement))
    }

    /// Returns a holder on this peer that may become the owner. A schedule can go to any staying one.
    pub(crate) fn heir_on(&self, node: usize) -> Option<&'static Holder> {
        let peer = &self.peers[node];
        let heir = holder(peer.store.filter(|_| peer.presence == Presence::Staying)?);
        let is_due = self.missed_goal() == Some(Goal::NewOwner);
        (is_due && self.status()?.holders.contains(heir)).then_some(heir)
    }

    /// Passes the tombstones on to a staying peer. Returns whether there was anything to do.
    pub(crate) fn entrust(&mut self) -> bool {
        let heir = self
            .peers
            .iter_mut()
            .find(|peer| peer.presence == Presence::Staying);
        let Some(heir) = heir.filter(|_| self.disk.tombstones.0 != 0 && !self.is_verified) else {
            return false;
        };
        self.is_verified = true;
        heir.sent.push(Message::Entrust {
            stores: self.disk.tombstones,
            is_deletion: self.disk.is_deletion,
        });
        true
    }

    /// Whether a message cannot change the job on this node.
    pub(crate) fn is_minor(&self, message: &Message) -> bool {
        match message {
            Message::Copy { job, .. } => self.disk.job.as_ref() == Some(job),
            Message::Stored | Message::LacksContent | Message::HasRoom | Message::Forgotten => true,
            _ => self.status().is_none(),
        }
    }

    pub(crate) fn receive(&mut self, store: StoreId, message: Message) {
        let node = node_of(store);
        let from = holder(store);
        let mut answer = None;
        match message {
            Message::Copy { job, has_content } => {
                answer = Some(self.store_copy(store, &job.0, has_content))
            }
            Message::Stored | Message::LacksContent | Message::NoRoom => {
                self.confirm(store, &message)
            }
            Message::Leaving => {
                self.peers[node].presence = Presence::Leaving;
                self.is_verified = false;
            }
            Message::HasRoom => self.notice_room(node),
            Message::Seek => answer = self.status().map(|_| Message::Found),
            Message::Found => {
                if self.twin_source.is_some() && self.presence(from) == Presence::Staying {
                    self.apply(Event::Share(from));
                }
            }
            Message::Forget { is_deletion } => {
                if is_deletion {
                    self.apply(Event::Deleted);
                } else if self
                    .status()
                    .is_some_and(|status| status.state != JobState::Done)
                {
                    self.apply(Event::Purged);
                }
                answer = Some(Message::Forgotten);
            }
            Message::Forgotten => {
                self.disk.tombstones.set(store, false);
                self.peers[node].has_sent_tombstone = false;
            }
            Message::Entrust {
                mut stores,
                is_deletion,
            } => {
                stores.set(self.disk.store, false);
                self.disk.tombstones.0 |= stores.0;
                self.disk.is_deletion |= is_deletion;
                self.is_verified = false;
            }
        }
        self.peers[node].sent.extend(answer);
    }

    fn store_copy(&mut self, from: StoreId, theirs: &Status, has_content: bool) -> Message {
        let tombstones = &mut self.disk.tombstones;
        let mut holders = theirs.holders.iter();
        let is_heir = (self.disk.is_deletion || !theirs.state.has_ended())
            && holders.any(|holder| tombstones.has(holder.store as StoreId));
        if is_heir || tombstones.has(self.disk.store) || tombstones.has(from) {
            tombstones.set(from, true);
            return Message::Stored;
        }
        match self.status() {
            None if !has_content => return Message::LacksContent,
            None if self.is_full => return Message::NoRoom,
            _ => self.apply(Event::Copy(holder(from), theirs)),
        }
        Message::Stored
    }

    fn confirm(&mut self, store: StoreId, answer: &Message) {
        let peer = &mut self.peers[node_of(store)];
        peer.awaits_confirmation = false;
        peer.is_full |= *answer == Message::NoRoom;
        let is_outdated = std::mem::take(&mut peer.is_outdated);
        if *answer == Message::Stored && peer.presence == Presence::Staying {
            self.twin_source.take_if(|source| *source == store);
        }
        match answer {
            _ if !self.disk.owed.has(store) => {}
            Message::Stored => {
                self.disk.owed.set(store, is_outdated);
                self.disk.owed_content.set(store, false);
            }
            Message::LacksContent => self.disk.owed_content.set(store, true),
            _ => {
                self.apply(Event::NoRoom(holder(store)));
            }
        }
    }

    /// Calls the reconciler, and carries out its plan.
    pub(crate) fn apply(&mut self, event: Event<'_>) {
        let old_job = self.disk.job.clone();
        let is_owned = self.disk.is_owned;
        let old = old_job.as_ref().map(|job| Held {
            status: &job.0,
            is_owned,
        });
        let kept = match reconcile(old, COPIES, event, self) {
            Plan::Keep(kept) => kept,
            Plan::Forget(_) if old.is_none() => return,
            Plan::Forget(stores) => return self.forget(&stores, matches!(event, Event::Deleted)),
        };
        let tells = kept.is_decision || !self.is_reticent;
        for (holder, needs_content) in kept.tell.iter().filter(|_| tells) {
            self.owe(id(holder), *needs_content);
        }
        let holders = StoreSet::of(&kept.status.holders);
        self.disk.owed.0 &= holders.0;
        self.disk.owed_content.0 &= holders.0;
        self.disk.lacks_copy |= kept.lacks_copy;
        self.is_review_due |= kept.is_orphan;
        let new = Held {
            status: &kept.status,
            is_owned: kept.is_owned,
        };
        let is_owed = |holder: &Holder| self.disk.owed.has(id(holder));
        self.broken_rule = self
            .broken_rule
            .or(invariants::broken_by(old, new, self.me(), is_owed));
        self.is_verified &= old.is_some_and(|old| {
            old.status.owner == kept.status.owner && old.status.holders == kept.status.holders
        });
        let source = kept.twin_source.as_ref().map(id);
        self.twin_source = source.or(self.twin_source);
        if source.is_some() || self.twin_source.is_some() && kept.is_owned && !is_owned {
            for peer in &mut self.peers {
                if peer.presence == Presence::Staying
                    && peer.store.is_some_and(|store| !holders.has(store))
                {
                    peer.sent.push(Message::Seek);
                }
            }
        }
        self.disk.is_owned = kept.is_owned;
        self.disk.job = Some(Record(kept.status.into()));
    }

    fn forget(&mut self, stores: &[Holder], is_deletion: bool) {
        self.disk = Disk {
            store: self.disk.store,
            tombstones: StoreSet(self.disk.tombstones.0 | StoreSet::of(stores).0),
            is_deletion: self.disk.is_deletion || is_deletion && !stores.is_empty(),
            ..Disk::default()
        };
        self.twin_source = None;
        self.is_review_due = false;
        self.is_verified = false;
    }

    fn owe(&mut self, store: StoreId, needs_content: bool) {
        self.disk.owed.set(store, true);
        if needs_content {
            self.disk.owed_content.set(store, true);
        }
        let peer = &mut self.peers[node_of(store)];
        peer.is_outdated |= peer.store == Some(store) && peer.awaits_confirmation;
    }

    /// Ends a step. Each holder has at most one unconfirmed copy of the job.
    pub(crate) fn send_debts(&mut self) {
        let disk = &self.disk;
        for peer in &mut self.peers {
            let Some(store) = peer.store else { continue };
            if disk.tombstones.has(store) && !std::mem::replace(&mut peer.has_sent_tombstone, true)
            {
                peer.sent.push(Message::Forget {
                    is_deletion: disk.is_deletion,
                });
            }
            if let Some(job) = disk.job.as_ref().filter(|_| disk.owed.has(store))
                && !std::mem::replace(&mut peer.awaits_confirmation, true)
            {
                peer.sent.push(Message::Copy {
                    job: job.clone(),
                    has_content: disk.owed_content.has(store) || job.0.state == JobState::Done,
                });
            }
        }
    }
}

impl Knowledge for Node {
    fn me(&self) -> &Holder {
        holder(self.disk.store)
    }

    fn presence(&self, holder: &Holder) -> Presence {
        let store = id(holder);
        let peer = &self.peers[node_of(store)];
        if store == self.disk.store {
            Presence::Here
        } else if node_of(store) == node_of(self.disk.store)
            || peer.store.is_some_and(|present| present != store)
        {
            Presence::Replaced
        } else {
            peer.presence
        }
    }

    /// Each node prefers the next one, so that two nodes choose different stores.
    fn choose(&self, holders: &[Holder]) -> Option<Holder> {
        let (earlier, later) = self.peers.split_at(node_of(self.disk.store));
        let peers = later.iter().chain(earlier);
        let takers = peers.filter(|peer| peer.presence == Presence::Staying && !peer.is_full);
        let mut stores = takers.filter_map(|peer| peer.store).map(holder);
        stores.find(|store| !holders.contains(store)).cloned()
    }
}

impl Disk {
    pub(crate) fn empty(store: StoreId) -> Self {
        Self {
            store,
            ..Self::default()
        }
    }
}

impl Peer {
    fn new(presence: Presence, store: Option<StoreId>) -> Self {
        Self {
            presence,
            store,
            is_full: false,
            sent: Vec::new(),
            awaits_confirmation: false,
            is_outdated: false,
            has_sent_tombstone: false,
        }
    }
}

impl StoreSet {
    fn of(holders: &[Holder]) -> Self {
        Self(
            holders
                .iter()
                .fold(0, |set, holder| set | 1 << holder.store),
        )
    }

    fn has(self, store: StoreId) -> bool {
        self.0 >> store & 1 == 1
    }

    fn set(&mut self, store: StoreId, is_member: bool) {
        self.0 = self.0 & !(1 << store) | u32::from(is_member) << store;
    }
}

/// Covers the fields that the model changes. The order of so few holders does not matter.
impl Hash for Record {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        let status = &*self.0;
        (status.state, status.attempt, status.changed_ms).hash(hasher);
        (status.term, status.version, status.owner.store).hash(hasher);
        StoreSet::of(&status.holders).hash(hasher);
    }
}

impl std::fmt::Debug for Record {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Status {
            state,
            term,
            version,
            owner,
            holders,
            ..
        } = &*self.0;
        let holders: Vec<_> = holders.iter().map(id).collect();
        write!(
            f,
            "{state:?} {term}.{version} of {} on {holders:?}",
            owner.store
        )
    }
}

fn holder(store: StoreId) -> &'static Holder {
    static ALL: LazyLock<[Holder; 32]> = LazyLock::new(|| {
        std::array::from_fn(|store| Holder {
            node: format!("n{}", store % NODES_MAX)
                .parse()
                .expect("the name is valid"),
            store: store as u64,
            is_on_disk: true,
        })
    });
    &ALL[usize::from(store)]
}

pub(crate) fn id(holder: &Holder) -> StoreId {
    holder.store as StoreId
}

pub(crate) fn node_of(store: StoreId) -> usize {
    usize::from(store) % NODES_MAX
}

pub(crate) const NODES_MAX: usize = 4;
const COPIES: u8 = 2;
