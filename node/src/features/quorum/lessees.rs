//! A voter's record of the nodes that have recently asked for a lease.
//!
//! A node that wants to begin exclusive work learns from these records whom it has to reach, or to wait for. The
//! records pass from each roll to the next, and survive a restart without their details.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tidings_identity::{Incarnation, NodeId};
use tokio::time::Instant;

/// An incarnation of a node.
pub(crate) type Run = (NodeId, Incarnation);

/// A set of the kinds of exclusive work.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Work(u8);

impl Work {
    pub(crate) const NONE: Self = Self(0);
    pub(crate) const CLAIMS: Self = Self(1);
    pub(crate) const SERIAL_JOBS: Self = Self(2);

    pub(crate) fn includes(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }

    pub(crate) fn and(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    pub(super) fn within(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }
}

/// The last request of one node for a lease, as one voter knows it.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Lessee {
    /// None stands for nodes that the voter cannot name.
    pub(super) run: Option<Run>,
    pub(super) work: Work,
    /// The number of the request. It is [`UNKNOWN`] if the voter has forgotten it.
    pub(super) number: u64,
    pub(super) age: Duration,
    /// Whether the voter has got this request itself, and knew the lessee's work at that time.
    pub(super) is_witnessed: bool,
}

impl Lessee {
    /// Returns the record of a node that may have asked just now.
    pub(super) fn unknown(run: Option<Run>, work: Work) -> Self {
        Self {
            run,
            work,
            number: UNKNOWN,
            age: Duration::ZERO,
            is_witnessed: false,
        }
    }
}

/// Has one record for each incarnation of a node that has asked within [`MEMORY`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(super) struct Lessees(BTreeMap<Option<Run>, Entry>);

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Entry {
    work: Work,
    number: u64,
    forgotten_at: Instant,
    is_witnessed: bool,
}

impl Lessees {
    /// Replaces the record of a node, because a request under the present roll is later than all inherited ones.
    pub(super) fn set(&mut self, lessee: Lessee, now: Instant) {
        let entry = Entry {
            work: lessee.work,
            number: lessee.number,
            forgotten_at: now + MEMORY.saturating_sub(lessee.age),
            is_witnessed: lessee.is_witnessed,
        };
        self.0.insert(lessee.run, entry);
    }

    /// Adds the records of another node, where they are later than those here.
    pub(super) fn inherit(&mut self, lessees: Vec<Lessee>, now: Instant) {
        for mut lessee in lessees {
            lessee.is_witnessed = false;
            match self.0.get_mut(&lessee.run) {
                Some(known) if known.number > lessee.number => {}
                Some(known) if known.number == lessee.number => {
                    known.work = known.work.and(lessee.work);
                    let forgotten_at = now + MEMORY.saturating_sub(lessee.age);
                    known.forgotten_at = known.forgotten_at.max(forgotten_at);
                }
                _ => self.set(lessee, now),
            }
        }
    }

    /// Drops the records without details, before a later roll brings better ones.
    pub(super) fn drop_unknown(&mut self) {
        self.0.retain(|_, entry| entry.number != UNKNOWN);
    }

    pub(super) fn expire(&mut self, now: Instant) {
        self.0.retain(|_, entry| now < entry.forgotten_at);
    }

    pub(super) fn next_expiry(&self) -> Option<Instant> {
        self.0.values().map(|entry| entry.forgotten_at).min()
    }

    /// Returns the part that has to survive a restart. Lessees beyond [`LASTING_MAX`] lose their names.
    pub(super) fn lasting(&self) -> BTreeMap<Option<Run>, Work> {
        let mut lasting = BTreeMap::<_, Work>::new();
        for (run, entry) in self.0.iter().filter(|(_, entry)| entry.work != Work::NONE) {
            let run = run.clone().filter(|_| lasting.len() < LASTING_MAX);
            let work = lasting.entry(run).or_default();
            *work = work.and(entry.work);
        }
        lasting
    }

    /// Returns the wanted records. One record without a name stands for those that do not fit into `bytes_max`.
    pub(super) fn list(
        &self,
        is_wanted: impl Fn(&Run) -> bool,
        bytes_max: usize,
        now: Instant,
    ) -> Vec<Lessee> {
        let mut listed = Vec::new();
        let mut rest: Option<Lessee> = None;
        let mut bytes = 0;
        let wanted = self.0.iter();
        for (run, entry) in wanted.filter(|(run, _)| run.as_ref().is_none_or(&is_wanted)) {
            let age = MEMORY.saturating_sub(entry.forgotten_at - now);
            bytes += run.as_ref().map_or(0, |run| run.0.as_str().len()) + FIELD_BYTES_MAX;
            if run.is_some() && bytes <= bytes_max {
                listed.push(Lessee {
                    run: run.clone(),
                    work: entry.work,
                    number: entry.number,
                    age,
                    is_witnessed: entry.is_witnessed,
                });
            } else {
                let rest = rest.get_or_insert(Lessee {
                    age,
                    ..Lessee::unknown(None, Work::NONE)
                });
                rest.work = rest.work.and(entry.work);
                rest.age = rest.age.min(age);
            }
        }
        listed.extend(rest);
        listed
    }
}

/// The number of a request that no witness can vouch for.
pub(super) const UNKNOWN: u64 = u64::MAX;
/// A node may go on with its work for this long after a majority has last confirmed it.
pub(crate) const LEASE: Duration = Duration::from_secs(5);
/// The lease, and the longest time for which a node waits for work that it does not know.
const MEMORY: Duration = LEASE.saturating_add(Duration::from_mins(1));
const LASTING_MAX: usize = 256;
const FIELD_BYTES_MAX: usize = 30;
