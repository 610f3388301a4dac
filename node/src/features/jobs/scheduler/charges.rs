//! Charges the unfinished jobs in this store to the identities that have submitted them.
//!
//! Jobs without an identity are charged to nobody, and neither are those that the store had when it was opened.

use std::collections::HashMap;
use std::sync::Arc;

use tidings_bounds::accounts::{Account, Accounts, Capacity, Charge, Resource};

use super::ledger::{Change, Ledger};
use crate::core::access::user::owner_named;
use crate::features::jobs::error::JobError;

use crate::features::jobs::store::summary::Row;

/// The number of jobs and their bytes, for each identity that has any.
#[derive(Default)]
pub(super) struct Charges(HashMap<Box<str>, [Charge; 2]>);

impl Charges {
    pub(super) fn follow(&mut self, accounts: &Arc<Accounts>, change: &Change) {
        let [old, new] = [&change.old, &change.new].map(|row| row.as_ref().and_then(charged));
        if old == new {
            return;
        }
        if let Some((identity, bytes)) = new {
            if !self.0.contains_key(identity) {
                let account = accounts.open(owner_named(identity));
                let charges = [Resource::Jobs, Resource::JobBytes]
                    .map(|resource| account.charge_unchecked(resource, 0));
                self.0.insert(identity.into(), charges);
            }
            self.add(identity, [1, bytes]);
        }
        if let Some((identity, bytes)) = old {
            self.add(identity, [-1, -bytes]);
        }
    }

    fn add(&mut self, identity: &str, amounts: [isize; 2]) {
        let Some(charges) = self.0.get_mut(identity) else {
            return;
        };
        for (charge, amount) in charges.iter_mut().zip(amounts) {
            charge.set(charge.amount().saturating_add_signed(amount));
        }
        if charges[0].amount() == 0 {
            self.0.remove(identity);
        }
    }
}

/// Checks that the account may add a job of so many bytes to the unfinished ones.
pub(super) fn check(ledger: &Ledger<'_>, account: &Account, bytes: u64) -> Result<(), JobError> {
    let open = ledger.tables.summary.open;
    let limits = [
        (
            Resource::Jobs,
            ("count_max", ledger.config.count_max.get()),
            open.jobs,
            1,
        ),
        (Resource::JobBytes, ledger.bytes_max(), open.bytes, bytes),
    ];
    limits
        .into_iter()
        .try_for_each(|(resource, (setting, max), used, amount)| {
            let capacity = Capacity::of(max).with_used(used as usize);
            account
                .check(resource, amount as usize, capacity)
                .map_err(|_| JobError::Full { setting, max })
        })
}

/// Checks that the account may add a topic to so many with queued jobs. Each of its jobs counts as a topic that it holds.
pub(super) fn check_topic(
    ledger: &Ledger<'_>,
    account: &Account,
    topics: usize,
) -> Result<(), JobError> {
    let max = ledger.config.topics_max.get();
    // Users may have far more jobs than there are topics.
    let capacity = Capacity::of(max).with_used(topics).for_users(usize::MAX);
    account
        .check(Resource::Jobs, 1, capacity)
        .map_err(|_| JobError::Full {
            setting: "topics_max",
            max,
        })
}

/// Returns the identity that pays for a job, and the job's bytes.
fn charged(row: &Row) -> Option<(&str, isize)> {
    let identity = row
        .record
        .spec
        .identity()
        .filter(|_| !row.record.status.state.has_ended())?;
    Some((identity, row.bytes as isize))
}
