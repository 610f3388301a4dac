//! The unfinished jobs of one serial key: all those in this store, and the heads of the other stores.

use std::collections::{BTreeMap, BTreeSet};

use tidings_bounds::accounts::Charge;
use tidings_identity::NodeId;

use crate::features::jobs::id::JobId;
use crate::features::jobs::info::JobState;
use crate::features::jobs::protocol::Head;
use crate::features::jobs::store::summary::Row;
use crate::features::jobs::store::tables::{Place, Queue};

#[derive(Default)]
pub(super) struct Line {
    /// This node's jobs, each with the round that the peers must confirm before it starts.
    owned: BTreeMap<Place, u64>,
    copies: BTreeSet<Place>,
    /// More than one job runs only after a partition.
    running: Vec<JobId>,
    /// The jobs whose workers have been told to stop, and may still be busy. They count as running.
    pub(super) stopping: Vec<Place>,
    heads: Vec<PeerHead>,
    /// The head of this store, as the peers know it.
    pub(super) announced: Option<Head>,
    pub(super) turn: Option<(Queue, Place)>,
    /// Whether it had several jobs at its last review.
    pub(super) has_backlog: bool,
    /// Set once this node has owned one of its jobs.
    pub(super) charge: Option<Charge>,
}

struct PeerHead {
    node: NodeId,
    head: Head,
    /// Whether the channel that has brought it has ended.
    is_outdated: bool,
    /// Whether a third node has passed it on. It goes no further, or new nodes would keep it alive for ever.
    is_second_hand: bool,
}

impl Line {
    pub(super) fn change(
        &mut self,
        old: Option<&Row>,
        new: Option<&Row>,
        next_round: impl FnOnce() -> u64,
    ) {
        let position = |row: &Row| (row.record.place(), row.is_owned);
        if old.map(position) != new.map(position) {
            if let Some((place, _)) = old.map(position) {
                self.owned.remove(&place);
                self.copies.remove(&place);
            }
            match new.map(position) {
                Some((place, true)) => _ = self.owned.insert(place, next_round()),
                Some((place, false)) => _ = self.copies.insert(place),
                None => {}
            }
        }
        self.running
            .retain(|job| old.is_none_or(|old| old.record.id != *job));
        let running = new.filter(|new| new.record.status.state == JobState::Running);
        self.running.extend(running.map(|row| row.record.id));
    }

    pub(super) fn head(&self) -> Option<Head> {
        let stopping = self.stopping.iter().copied().map(Head::running);
        stopping.chain(self.stored_head()).reduce(combine)
    }

    fn stored_head(&self) -> Option<Head> {
        let first_owned = self.owned.keys().next().copied();
        Some(Head {
            first: self
                .copies
                .first()
                .copied()
                .into_iter()
                .chain(first_owned)
                .min()?,
            first_owned,
            running: self.running.first().copied(),
            last_order: self.copies.last().max(self.owned.keys().next_back())?.0,
        })
    }

    pub(super) fn set_head(&mut self, node: &NodeId, head: Option<Head>) {
        self.heads.retain(|peer| peer.node != *node);
        self.heads.extend(head.map(|head| PeerHead {
            node: node.clone(),
            head,
            is_outdated: false,
            is_second_hand: false,
        }));
    }

    /// Returns the head that a peer has sent itself, if it owns a job with this key.
    pub(super) fn head_of_owner(&self, node: &NodeId) -> Option<Head> {
        let peer = self
            .heads
            .iter()
            .find(|peer| peer.node == *node && !peer.is_second_hand)?;
        peer.head.first_owned.map(|_| peer.head)
    }

    /// Records the head of an absent peer, which a third node has passed on. If its job is new here, that peer
    /// may not know of this node's jobs either. So the job counts as running, whatever its place.
    pub(super) fn set_head_of_absent(&mut self, node: &NodeId, mut head: Head) {
        if head.first_owned > self.head_of_owner(node).and_then(|known| known.first_owned) {
            head.running = head.first_owned.map(|(_, job)| job);
            self.set_head(node, None);
            self.heads.push(PeerHead {
                node: node.clone(),
                head,
                is_outdated: true,
                is_second_hand: true,
            });
            self.ignore_copies_of(node);
        }
    }

    /// Marks the head of a peer whose channel has ended. Returns whether it had one.
    pub(super) fn outdate(&mut self, node: &NodeId) -> bool {
        self.heads
            .iter_mut()
            .for_each(|peer| peer.is_outdated |= peer.node == *node);
        self.ignore_copies_of(node)
    }

    /// Ignores the copies of a peer that cannot report their ends, because their owners announce those jobs too.
    /// Returns whether the peer had a head.
    fn ignore_copies_of(&mut self, node: &NodeId) -> bool {
        let Some(index) = self.heads.iter().position(|peer| peer.node == *node) else {
            return false;
        };
        let peer = &mut self.heads[index];
        match peer.head.first_owned {
            Some(first) => {
                peer.head
                    .running
                    .take_if(|job| *job == peer.head.first.1 && *job != first.1);
                peer.head.first = first;
            }
            None => _ = self.heads.swap_remove(index),
        }
        true
    }

    /// Returns whether the peer had an outdated head.
    pub(super) fn forget_outdated(&mut self, node: &NodeId) -> bool {
        self.heads
            .extract_if(.., |peer| peer.is_outdated && peer.node == *node)
            .count()
            > 0
    }

    /// Whether one of these nodes has owned a job before it went missing, and so may have begun it.
    pub(super) fn may_run_on(&self, nodes: &BTreeSet<NodeId>, job: JobId) -> bool {
        self.heads.iter().any(|peer| {
            nodes.contains(&peer.node) && peer.head.first_owned.is_some_and(|first| first.1 == job)
        })
    }

    /// Returns the job of this node that no other job holds up, and its round.
    pub(super) fn next_job(&self) -> Option<(JobId, u64)> {
        let (place, round) = self.owned.first_key_value()?;
        let is_idle = self.running.is_empty() && self.stopping.is_empty();
        (is_idle && self.blocker(*place).is_none()).then_some((place.1, *round))
    }

    /// Returns another job that is running, or else the first job if it comes before this place.
    pub(super) fn blocker(&self, place: Place) -> Option<JobId> {
        let running = self
            .all_heads()
            .filter_map(|head| head.running)
            .find(|job| *job != place.1);
        let earlier = self
            .all_heads()
            .map(|head| head.first)
            .filter(|first| *first < place && first.1 != place.1);
        running.or_else(|| Some(earlier.min()?.1))
    }

    pub(super) fn last_order(&self) -> u64 {
        self.all_heads()
            .map(|head| head.last_order)
            .max()
            .unwrap_or(0)
    }

    pub(super) fn has_several_jobs(&self) -> bool {
        self.all_heads()
            .reduce(combine)
            .is_some_and(|all| all.first.0 < all.last_order)
    }

    pub(super) fn is_unused(&self) -> bool {
        self.announced.is_none() && self.all_heads().next().is_none()
    }

    fn all_heads(&self) -> impl Iterator<Item = Head> {
        self.head()
            .into_iter()
            .chain(self.heads.iter().map(|peer| peer.head))
    }
}

/// Returns a head that holds up all jobs that either head does.
pub(super) fn combine(one: Head, other: Head) -> Head {
    Head {
        first: one.first.min(other.first),
        first_owned: one.first_owned.into_iter().chain(other.first_owned).min(),
        running: one.running.or(other.running),
        last_order: one.last_order.max(other.last_order),
    }
}
