//! Accounts, which share the limited resources of a node among its clients.
//!
//! Each identity has one [`Account`] on a node, and so does each connection without an identity. Whatever a
//! client makes the node hold is a [`Charge`] on that account. The charge is stored with the thing that it
//! pays for, so it lasts as long, whatever happens to the connection. One rule, that of [`Capacity`], decides
//! whether an account may hold more.
//!
//! Accounts never take anything away, and never wait. The feature that asks decides what a refusal means.

mod capacity;
mod owner;
mod resource;
mod shortage;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tracing::warn;

pub use self::capacity::Capacity;
use self::capacity::Fill;
pub use self::owner::Owner;
pub use self::resource::{ExplainedResource, Resource};
pub use self::shortage::Shortage;
use crate::recent::RecentCases;

/// The accounts of one node. An account exists only while it has a session or a charge, which bounds their number.
#[derive(derive_more::Debug, Default)]
#[debug("Accounts {{ .. }}")]
pub struct Accounts {
    pools: [Pool; Resource::ALL.len()],
    open: Mutex<Open>,
    /// The number of accounts apart from the node's own.
    clients: AtomicUsize,
    shortages: RecentCases<Resource, Shortage>,
}

#[derive(Default)]
struct Open {
    /// The number is 0 except for connections, which need one because several may have the same name.
    by_owner: BTreeMap<(Owner, u64), Weak<Account>>,
    last_connection: u64,
}

/// The total that all accounts hold of one resource.
#[derive(Default)]
struct Pool {
    held: AtomicUsize,
    held_by_users: AtomicUsize,
    /// The last account that was charged while it was the node's only client. The lock also makes checking and
    /// charging atomic.
    last_alone: Mutex<Weak<Account>>,
}

/// The amounts that one [`Owner`] holds on one node.
#[derive(derive_more::Debug)]
#[debug("Account({:?})", self.owner())]
pub struct Account {
    accounts: Arc<Accounts>,
    key: (Owner, u64),
    held: [AtomicUsize; Resource::ALL.len()],
}

/// An amount of a resource that an account holds until this is dropped.
#[derive(Debug)]
#[must_use = "dropping a charge frees it"]
pub struct Charge {
    account: Arc<Account>,
    resource: Resource,
    amount: usize,
}

/// Why an account may not hold more.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Refusal {
    /// It has reached [its own limit](Capacity::for_account).
    OwnLimit,
    /// The rest is kept for other accounts.
    KeptForOthers,
    /// Nothing is left.
    Full,
}

impl Accounts {
    /// Returns the account of an owner. Each call for a connection opens another account.
    pub fn open(self: &Arc<Self>, owner: Owner) -> Arc<Account> {
        let mut open = self.open.lock();
        let is_connection = matches!(owner, Owner::Connection(_));
        open.last_connection += u64::from(is_connection);
        let key = (
            owner,
            if is_connection {
                open.last_connection
            } else {
                0
            },
        );
        if let Some(account) = open.by_owner.get(&key).and_then(Weak::upgrade) {
            return account;
        }
        self.clients
            .fetch_add(usize::from(key.0 != Owner::Node), Relaxed);
        let account = Arc::new(Account {
            accounts: Arc::clone(self),
            key: key.clone(),
            held: Default::default(),
        });
        open.by_owner.insert(key, Arc::downgrade(&account));
        account
    }

    /// Returns the number of clients that have an account.
    pub fn count(&self) -> usize {
        self.clients.load(Relaxed)
    }

    /// Returns how much of a resource all accounts hold together.
    #[inline]
    pub fn held(&self, resource: Resource) -> usize {
        self.pools[resource as usize].held.load(Relaxed)
    }

    /// Returns the resources for which the node has refused something in the last five minutes.
    pub fn shortages(&self) -> Vec<Shortage> {
        self.shortages.all()
    }

    /// Shows the operator that the node has refused something for lack of this resource.
    #[cold]
    pub fn report_shortage(&self, resource: impl Into<ExplainedResource>) {
        let ExplainedResource {
            resource,
            things,
            remedy,
        } = resource.into();
        // Report at most once a second, because finding the largest holder reads all accounts.
        if self.shortages.has_within(&resource, Duration::from_secs(1)) {
            return;
        }
        let shortage = Shortage {
            resource,
            largest: self.largest_holder(resource),
            things,
            remedy,
        };
        if let Some(shortage) = self.shortages.record(resource, shortage) {
            warn!(
                limit = resource.name(),
                "{}: {}",
                shortage.problem(),
                shortage.remedy()
            );
        }
    }

    fn largest_holder(&self, resource: Resource) -> Option<(Owner, usize)> {
        // An account takes the lock when it is dropped, so these references must outlive the guard.
        let accounts: Vec<_> = self
            .open
            .lock()
            .by_owner
            .values()
            .filter_map(Weak::upgrade)
            .collect();
        let largest = accounts
            .iter()
            .max_by_key(|account| account.held(resource))?;
        Some((largest.owner().clone(), largest.held(resource))).filter(|(_, held)| *held > 0)
    }
}

impl Account {
    /// Returns the owner of the account.
    pub fn owner(&self) -> &Owner {
        &self.key.0
    }

    /// Returns all accounts of this node.
    #[inline]
    pub fn accounts(&self) -> &Arc<Accounts> {
        &self.accounts
    }

    /// Whether it belongs to a user with a signed token.
    #[inline]
    pub fn is_user(&self) -> bool {
        matches!(self.key.0, Owner::User(_))
    }

    /// Returns how much of a resource the account holds.
    #[inline]
    pub fn held(&self, resource: Resource) -> usize {
        self.held[resource as usize].load(Relaxed)
    }

    /// Returns how much more of a resource the account may take, apart from its own limit.
    #[inline]
    pub fn room(&self, resource: Resource, capacity: Capacity) -> usize {
        let pool = &self.accounts.pools[resource as usize];
        capacity.room(Fill {
            all: pool.held.load(Relaxed),
            users: self.is_user().then(|| pool.held_by_users.load(Relaxed)),
            account: self.held(resource),
            is_alone: self.accounts.clients.load(Relaxed) == 1,
        })
    }

    /// Checks that the account may take this much more, and takes nothing.
    ///
    /// # Errors
    /// When it may not. Unless its own limit is the cause, that is [reported](Accounts::report_shortage).
    pub fn check(
        &self,
        resource: impl Into<ExplainedResource>,
        amount: usize,
        capacity: Capacity,
    ) -> Result<(), Refusal> {
        let explained = resource.into();
        let resource = explained.resource;
        if self.held(resource).saturating_add(amount) > capacity.for_account {
            return Err(Refusal::OwnLimit);
        }
        if amount <= self.room(resource, capacity) {
            return Ok(());
        }
        self.accounts.report_shortage(explained);
        Err(
            match amount <= capacity.free(self.accounts.held(resource)) {
                true => Refusal::KeptForOthers,
                false => Refusal::Full,
            },
        )
    }

    /// Takes an amount of a resource.
    ///
    /// # Errors
    /// As [`check`](Self::check).
    pub fn charge(
        self: &Arc<Self>,
        resource: impl Into<ExplainedResource>,
        amount: usize,
        capacity: Capacity,
    ) -> Result<Charge, Refusal> {
        let explained = resource.into();
        let resource = explained.resource;
        let mut last_alone = self.accounts.pools[resource as usize].last_alone.lock();
        if self.accounts.count() == 1 {
            *last_alone = Arc::downgrade(self);
        }
        let borrower = last_alone
            .upgrade()
            .filter(|account| !Arc::ptr_eq(account, self));
        let capacity = capacity.after_lending(borrower.map_or(0, |account| account.held(resource)));
        self.check(explained, amount, capacity)?;
        Ok(self.charge_unchecked(resource, amount))
    }

    /// Takes an amount of a resource, whether there is room or not.
    pub fn charge_unchecked(self: &Arc<Self>, resource: Resource, amount: usize) -> Charge {
        self.add(resource, amount, amount);
        Charge {
            account: Arc::clone(self),
            resource,
            amount,
        }
    }

    /// Adds to the account, and adds `to_total` to the total of all accounts. The two differ for something
    /// that several accounts hold, but that exists only once. Prefer a [`Charge`], which cannot be forgotten.
    #[inline]
    pub fn add(&self, resource: Resource, amount: usize, to_total: usize) {
        self.held[resource as usize].fetch_add(amount, Relaxed);
        if to_total > 0 {
            self.totals(resource)
                .for_each(|total| _ = total.fetch_add(to_total, Relaxed));
        }
    }

    /// Undoes [`add`](Self::add).
    #[inline]
    pub fn subtract(&self, resource: Resource, amount: usize, from_total: usize) {
        self.held[resource as usize].fetch_sub(amount, Relaxed);
        if from_total > 0 {
            self.totals(resource)
                .for_each(|total| _ = total.fetch_sub(from_total, Relaxed));
        }
    }

    #[inline]
    fn totals(&self, resource: Resource) -> impl Iterator<Item = &AtomicUsize> {
        let pool = &self.accounts.pools[resource as usize];
        std::iter::once(&pool.held).chain(self.is_user().then_some(&pool.held_by_users))
    }
}

impl Drop for Account {
    fn drop(&mut self) {
        let mut open = self.accounts.open.lock();
        // The owner may have opened its next account already.
        if open
            .by_owner
            .get(&self.key)
            .is_some_and(|account| account.strong_count() == 0)
        {
            open.by_owner.remove(&self.key);
        }
        self.accounts
            .clients
            .fetch_sub(usize::from(self.key.0 != Owner::Node), Relaxed);
    }
}

impl Charge {
    /// Returns the account that it is on.
    pub fn account(&self) -> &Arc<Account> {
        &self.account
    }

    /// Returns the amount.
    pub fn amount(&self) -> usize {
        self.amount
    }

    /// Changes the amount, whether there is room or not.
    pub fn set(&mut self, amount: usize) {
        let before = std::mem::replace(&mut self.amount, amount);
        let change = amount.abs_diff(before);
        match amount > before {
            true => self.account.add(self.resource, change, change),
            false => self.account.subtract(self.resource, change, change),
        }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.set(0);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const WORKERS: Resource = Resource::Workers;

    fn identity(accounts: &Arc<Accounts>, name: &str) -> Arc<Account> {
        accounts.open(Owner::Identity(name.into()))
    }

    fn user(accounts: &Arc<Accounts>, number: usize) -> Arc<Account> {
        accounts.open(Owner::User(format!("user:{number}").into()))
    }

    fn take_all(account: &Arc<Account>, capacity: Capacity) -> Vec<Charge> {
        std::iter::from_fn(|| account.charge(WORKERS, 1, capacity).ok()).collect()
    }

    #[test]
    fn greedy_accounts_leave_room_for_the_next() {
        let accounts = Arc::<Accounts>::default();
        let all = ["a", "b", "c", "d"].map(|name| identity(&accounts, name));
        let taken = all
            .each_ref()
            .map(|account| take_all(account, Capacity::of(800)));
        assert_eq!(taken.each_ref().map(Vec::len), [700, 50, 25, 13]);
    }

    #[test]
    fn only_client_gets_the_whole_limit_but_no_extra_reserve() {
        let accounts = Arc::<Accounts>::default();
        let _links = accounts.open(Owner::Node);
        let only = identity(&accounts, "only");
        assert_eq!(take_all(&only, Capacity::of(800)).len(), 800);
        assert_eq!(take_all(&only, Capacity::with_reserve(800, 100)).len(), 800);
    }

    #[test]
    fn elastic_limit_gives_later_clients_the_reserve_that_the_only_one_has_taken() {
        let accounts = Arc::<Accounts>::default();
        let capacity = Capacity::of(800).elastic();
        let first = identity(&accounts, "first");
        let mut taken = take_all(&first, capacity);
        let later = take_all(&identity(&accounts, "later"), capacity);
        assert_eq!(
            [taken.len(), later.len(), take_all(&first, capacity).len()],
            [800, 50, 0]
        );
        taken.truncate(700);
        assert_eq!(take_all(&identity(&accounts, "third"), capacity).len(), 25);
    }

    #[test]
    fn users_together_leave_an_eighth_to_configured_identities() {
        let accounts = Arc::<Accounts>::default();
        let backend = identity(&accounts, "backend");
        let capacity = Capacity::of(800);
        let taken: Vec<_> = (0..1_000)
            .map(|number| take_all(&user(&accounts, number), capacity))
            .collect();
        assert_eq!((taken[0].len(), accounts.held(WORKERS)), (350, 700));
        assert_eq!(take_all(&backend, capacity).len(), 50);
    }

    #[test]
    fn users_do_not_use_up_the_reserve_that_a_large_identity_has_left() {
        let accounts = Arc::<Accounts>::default();
        let _of_backend = identity(&accounts, "backend").charge_unchecked(WORKERS, 700);
        let capacity = Capacity::of(800);
        let _taken: Vec<_> = (0..1_000)
            .map(|number| take_all(&user(&accounts, number), capacity))
            .collect();
        assert_eq!(
            take_all(&identity(&accounts, "operator"), capacity).len(),
            25
        );
    }

    #[test]
    fn charge_outlasts_the_connection_and_meets_the_next() {
        let accounts = Arc::<Accounts>::default();
        let capacity = Capacity::of(800).for_account(1);
        let charge = identity(&accounts, "a")
            .charge(WORKERS, 1, capacity)
            .unwrap();
        let again = identity(&accounts, "a").charge(WORKERS, 1, capacity);
        assert_eq!(again.unwrap_err(), Refusal::OwnLimit);
        assert_eq!(accounts.shortages(), []);
        drop(charge);
        assert_eq!(accounts.count(), 0);
    }

    #[test]
    fn shortage_names_the_largest_holder_and_not_the_refused_one() {
        let accounts = Arc::<Accounts>::default();
        let _held = identity(&accounts, "greedy").charge_unchecked(WORKERS, 8);
        let refused = identity(&accounts, "modest").charge(WORKERS, 1, Capacity::of(8));
        assert_eq!(refused.unwrap_err(), Refusal::Full);
        let problem = accounts.shortages()[0].problem();
        assert!(
            problem.ends_with("identity greedy holds the most (8)"),
            "{problem}"
        );
    }

    proptest! {
        #[test]
        fn total_stays_within_the_limit_and_returns_to_zero(
            steps in prop::collection::vec((0..6_usize, 0..40_usize, any::<bool>()), 0..200),
        ) {
            let accounts = Arc::<Accounts>::default();
            let mut charges = Vec::new();
            for (owner, amount, frees) in steps {
                let account = match owner {
                    0 => accounts.open(Owner::Connection("".into())),
                    1 | 2 => identity(&accounts, &owner.to_string()),
                    _ => user(&accounts, owner),
                };
                charges.extend(account.charge(WORKERS, amount, Capacity::of(400)));
                if frees && amount < charges.len() {
                    drop(charges.swap_remove(amount));
                }
                let of_users = charges.iter().filter(|charge| charge.account().is_user());
                prop_assert!(of_users.map(Charge::amount).sum::<usize>() <= 350);
                prop_assert_eq!(accounts.held(WORKERS), charges.iter().map(Charge::amount).sum::<usize>());
                prop_assert!(accounts.held(WORKERS) <= 400);
            }
            drop(charges);
            prop_assert_eq!((accounts.held(WORKERS), accounts.count()), (0, 0));
            prop_assert!(accounts.open.lock().by_owner.is_empty());
        }
    }
}
