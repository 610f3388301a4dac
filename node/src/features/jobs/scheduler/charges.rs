//! Charges the unfinished jobs in this store to the identities that have submitted them.
//!
//! Reading all jobs would delay a start. So the jobs from before it are counted only once the store is nearly
//! full, which is before any reserve matters. Jobs without an identity are charged to nobody.

use std::collections::HashMap;
use std::sync::Arc;

use tidings_bounds::accounts::{Account, Accounts, Capacity, Charge, Resource};

use super::ledger::{Change, Ledger};
use super::step::BATCH_MAX;
use crate::core::access::user::owner_named;
use crate::features::jobs::error::JobError;
use crate::features::jobs::record::Spec;
use crate::features::jobs::store::error::Result;
use crate::features::jobs::store::search::Sweep;
use crate::features::jobs::store::summary::Row;

#[derive(Default)]
pub(super) struct Charges {
    /// The number of jobs and their bytes, for each identity that has any.
    by_identity: HashMap<Box<str>, [Charge; 2]>,
    has_uncounted_jobs: bool,
}

impl Charges {
    pub(super) fn load(&mut self, ledger: &Ledger<'_>) {
        self.has_uncounted_jobs = ledger.tables.summary.open.jobs > 0;
    }

    pub(super) fn follow(&mut self, accounts: &Arc<Accounts>, change: &Change) {
        let [old, new] = [&change.old, &change.new].map(|row| row.as_ref().and_then(charged));
        if old == new {
            return;
        }
        if let Some((identity, bytes)) = new {
            if !self.by_identity.contains_key(identity) {
                let account = accounts.open(owner_named(identity));
                let charges = [Resource::Jobs, Resource::JobBytes]
                    .map(|resource| account.charge_unchecked(resource, 0));
                self.by_identity.insert(identity.into(), charges);
            }
            self.add(identity, [1, bytes]);
        }
        if let Some((identity, bytes)) = old {
            self.add(identity, [-1, -bytes]);
        }
    }

    /// Returns the refusal if the account may not add a job of so many bytes. `topics` is the number of
    /// topics with queued jobs, unless the job's topic is among them.
    pub(super) fn check(
        &mut self,
        ledger: &mut Ledger<'_>,
        account: &Account,
        (spec, bytes): (&Spec, u64),
        topics: Option<usize>,
    ) -> Result<Option<JobError>> {
        let open = ledger.tables.summary.open;
        let config = ledger.config;
        // Each job of an account counts as a topic that it holds.
        let limits = [
            (
                Resource::Jobs,
                ("topics_max", config.topics_max.get()),
                topics,
                1,
            ),
            (
                Resource::Jobs,
                ("count_max", config.count_max.get()),
                Some(open.jobs as usize),
                1,
            ),
            (
                Resource::JobBytes,
                ledger.bytes_max(),
                Some(open.bytes as usize),
                bytes as usize,
            ),
        ];
        for (resource, (setting, max), used, amount) in limits {
            let Some(used) = used else { continue };
            if self.has_uncounted_jobs && spec.identity().is_some() && used >= max - max / 4 {
                self.count_all(ledger)?;
            }
            let capacity = match Capacity::of(max).with_used(used) {
                // Users may have far more jobs than there are topics.
                capacity if setting == "topics_max" => capacity.for_users(usize::MAX),
                capacity => capacity,
            };
            if account.check(resource, amount, capacity).is_err() {
                return Ok(Some(JobError::Full { setting, max }));
            }
        }
        Ok(None)
    }

    fn count_all(&mut self, ledger: &mut Ledger<'_>) -> Result<()> {
        *self = Self::default();
        let mut sweep = Sweep::open();
        while !sweep.is_complete() {
            for row in sweep.next(&mut ledger.tables, BATCH_MAX)? {
                self.follow(
                    &ledger.moment.accounts,
                    &Change {
                        old: None,
                        new: Some(row),
                    },
                );
            }
        }
        Ok(())
    }

    fn add(&mut self, identity: &str, amounts: [isize; 2]) {
        let Some(charges) = self.by_identity.get_mut(identity) else {
            return;
        };
        for (charge, amount) in charges.iter_mut().zip(amounts) {
            charge.set(charge.amount().saturating_add_signed(amount));
        }
        if charges[0].amount() == 0 {
            self.by_identity.remove(identity);
        }
    }
}

/// Returns the identity that pays for a job, and the job's bytes.
fn charged(row: &Row) -> Option<(&str, isize)> {
    let is_open = !row.record.status.state.has_ended();
    Some((
        row.record.spec.identity().filter(|_| is_open)?,
        row.bytes as isize,
    ))
}
