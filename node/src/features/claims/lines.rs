//! All tickets that this node knows, by name and in their order.

use std::collections::{BTreeSet, HashMap};

use tidings_identity::{Incarnation, NodeId};
use tidings_membership::MemberId;
use tokio::time::Instant;

use super::paths::Paths;
use super::ticket::{Claimant, Name, Terms, Ticket};
use super::wire::Run;
use crate::core::routing::routes::hasher;

/// The limits on memberships bound the number of tickets.
#[derive(Debug)]
pub(super) struct Lines {
    by_name: HashMap<Name, Vec<Entry>, ahash::RandomState>,
    paths: Paths,
    /// Grows whenever a holder that can resume its claim comes or goes.
    pub(super) resumable_changes: u64,
}

impl Default for Lines {
    fn default() -> Self {
        Self {
            by_name: HashMap::with_hasher(hasher()),
            paths: Paths::default(),
            resumable_changes: 0,
        }
    }
}

#[derive(Debug)]
pub(super) struct Entry {
    pub(super) ticket: Ticket,
    pub(super) origin: Origin,
    /// Whether this node saw the ticket while the resumption was undecided, and so has told the ticket's node the
    /// numbers that it knew.
    pub(super) is_witnessed: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    /// A session of this node.
    Local(u64),
    Peer(Incarnation),
    /// The ticket's node is down, but its claimant may believe until this time that it holds the claim.
    Orphan(Incarnation, Instant),
}

/// The ticket of another agent for an overlapping name.
#[derive(Debug, Clone, Copy)]
pub(super) struct Overlap<'a> {
    name: &'a Name,
    pub(super) entry: &'a Entry,
}

impl Overlap<'_> {
    pub(super) fn claimant(&self) -> Claimant {
        Claimant {
            topic: Some(self.name.topic.clone()),
            ..self.entry.ticket.claimant()
        }
    }
}

impl Entry {
    pub(super) fn is_local(&self) -> bool {
        matches!(self.origin, Origin::Local(_))
    }

    pub(super) fn is_orphan(&self) -> bool {
        matches!(self.origin, Origin::Orphan(..))
    }

    pub(super) fn orphan_end(&self) -> Option<Instant> {
        match self.origin {
            Origin::Orphan(_, end) => Some(end),
            _ => None,
        }
    }

    fn run(&self) -> Option<(&NodeId, Incarnation)> {
        match self.origin {
            Origin::Local(_) => None,
            Origin::Peer(incarnation) | Origin::Orphan(incarnation, _) => {
                Some((&self.ticket.node, incarnation))
            }
        }
    }

    fn is_from(&self, run: &Run) -> bool {
        self.run() == Some((&run.0, run.1))
    }
}

impl Lines {
    pub(super) fn of(&self, name: &Name) -> &[Entry] {
        self.by_name.get(name).map_or(&[], Vec::as_slice)
    }

    pub(super) fn find(&self, name: &Name, node: &NodeId, id: MemberId) -> Option<&Ticket> {
        let mut tickets = self.of(name).iter().map(|entry| &entry.ticket);
        tickets.find(|ticket| ticket.id == id && ticket.node == *node)
    }

    pub(super) fn overlapping_names(&self, name: &Name) -> Vec<&Name> {
        self.paths.overlapping(name)
    }

    /// Returns the tickets for other names that conflict with a ticket. Tickets of the same agent never conflict.
    /// They are recognized by `session` if the ticket is local, or by the mark, because an agent resumes its claims
    /// one by one.
    pub(super) fn overlaps<'a>(
        &'a self,
        name: &Name,
        ticket: &Ticket,
        session: Option<u64>,
    ) -> impl Iterator<Item = Overlap<'a>> + use<'a> {
        let mark = ticket.terms.mark;
        let is_own = move |entry: &Entry| {
            Some(entry.origin) == session.map(Origin::Local)
                || mark.is_some() && entry.ticket.terms.mark == mark
        };
        let names = self.overlapping_names(name).into_iter();
        names
            .flat_map(|name| {
                self.of(name)
                    .iter()
                    .map(move |entry| Overlap { name, entry })
            })
            .filter(move |overlap| !is_own(overlap.entry))
    }

    /// Returns the first ticket of this node, and its session.
    pub(super) fn first_local(&self, name: &Name) -> Option<(u64, &Ticket)> {
        self.of(name).iter().find_map(|entry| match entry.origin {
            Origin::Local(session) => Some((session, &entry.ticket)),
            _ => None,
        })
    }

    /// Returns the first ticket of each line, apart from orphans.
    pub(super) fn firsts(&self) -> impl Iterator<Item = (&Name, &Ticket)> {
        self.by_name.iter().filter_map(|(name, line)| {
            Some((name, &line.iter().find(|entry| !entry.is_orphan())?.ticket))
        })
    }

    pub(super) fn all(&self) -> impl Iterator<Item = (&Name, &Entry)> {
        let lines = self.by_name.iter();
        lines.flat_map(|(name, line)| line.iter().map(move |entry| (name, entry)))
    }

    pub(super) fn has_ticket_from(&self, name: &Name, run: &Run) -> bool {
        let names = self.overlapping_names(name).into_iter().chain([name]);
        names
            .flat_map(|name| self.of(name))
            .any(|entry| entry.is_from(run))
    }

    /// Returns the peers, live or not, whose tickets compete with this ticket of the asker.
    pub(super) fn runs_except(&self, name: &Name, ticket: &Ticket, asker: &Run) -> Vec<Run> {
        let overlaps = self.overlaps(name, ticket, None).map(|other| other.entry);
        let others = self.of(name).iter().chain(overlaps);
        let others = others.filter(|entry| !entry.is_from(asker));
        let runs: BTreeSet<_> = others.filter_map(Entry::run).collect();
        runs.into_iter()
            .map(|(node, incarnation)| (node.clone(), incarnation))
            .collect()
    }

    /// Adds a ticket, or replaces it.
    pub(super) fn insert(&mut self, name: &Name, ticket: Ticket, origin: Origin) {
        self.resumable_changes += u64::from(ticket.terms.is_resumable());
        let line = self.by_name.entry(name.clone()).or_insert_with(|| {
            self.paths.insert(name);
            Vec::with_capacity(1)
        });
        let is_same =
            |other: &mut Entry| other.ticket.id == ticket.id && other.ticket.node == ticket.node;
        let was_witnessed = line
            .extract_if(.., is_same)
            .any(|former| former.is_witnessed);
        let is_witnessed =
            was_witnessed || ticket.terms.fence.is_none() && ticket.terms.resumes.is_some();
        let place = line.partition_point(|other| other.ticket.rank() < ticket.rank());
        line.insert(
            place,
            Entry {
                ticket,
                origin,
                is_witnessed,
            },
        );
    }

    pub(super) fn remove(&mut self, name: &Name, is_removed: impl Fn(&Entry) -> bool) {
        if let Some(line) = self.by_name.get_mut(name) {
            for entry in line.extract_if(.., |entry| is_removed(entry)) {
                self.resumable_changes += u64::from(entry.ticket.terms.is_resumable());
            }
            if line.is_empty() {
                self.by_name.remove(name);
                self.paths.remove(name);
            }
        }
    }

    /// Turns the tickets of a peer that has gone down into orphans. Returns their names, and when they end.
    /// `end_of` is told whether a ticket is a standby behind a live holder.
    pub(super) fn orphan(
        &mut self,
        run: &Run,
        end_of: impl Fn(&Terms, bool) -> Instant,
    ) -> Vec<(Instant, Name)> {
        let mut ends = Vec::new();
        for (name, line) in &mut self.by_name {
            let is_held_elsewhere = line.first().is_some_and(|first| {
                first.ticket.terms.fence.is_some() && !first.is_orphan() && !first.is_from(run)
            });
            for entry in line.iter_mut().filter(|entry| entry.is_from(run)) {
                let terms = &entry.ticket.terms;
                let end = end_of(terms, is_held_elsewhere && terms.fence.is_none());
                entry.origin = Origin::Orphan(run.1, end);
                ends.push((end, name.clone()));
            }
        }
        ends
    }

    /// Removes some orphans of a peer, by their names and incarnations. Returns their names.
    pub(super) fn remove_orphans(
        &mut self,
        node: &NodeId,
        is_removed: impl Fn(&Name, Incarnation) -> bool,
    ) -> Vec<Name> {
        let mut names = Vec::new();
        self.by_name.retain(|name, line| {
            let is_removed = |entry: &mut Entry| match entry.origin {
                Origin::Orphan(incarnation, _) => {
                    entry.ticket.node == *node && is_removed(name, incarnation)
                }
                _ => false,
            };
            let removed = line.extract_if(.., is_removed).count();
            names.extend((removed > 0).then(|| name.clone()));
            if line.is_empty() {
                self.paths.remove(name);
            }
            !line.is_empty()
        });
        names
    }
}

/// The most claimants of one name. Each change of a line takes time in proportion to its length.
pub(super) const LINE_MAX: usize = 10_000;
