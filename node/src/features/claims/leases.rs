//! Finds the claims that were not renewed within their TTL.
//!
//! One renewal covers all claims of a renewer, so the number of held claims does not affect its cost.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tidings_membership::MemberId;
use tokio::time::Instant;

/// A claim of this node: its session, and the id of its ticket.
pub(crate) type ClaimKey = (u64, MemberId);

/// Stands for the session in the key of a claim that the node itself makes.
pub(crate) const NO_SESSION: u64 = u64::MAX;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Renewer {
    Node,
    Session(u64),
}

#[derive(Debug, Default)]
pub(super) struct Leases {
    by_renewer: BTreeMap<Renewer, Lease>,
    /// The next expiry of each lease.
    expiries: BTreeSet<(Instant, Renewer)>,
}

#[derive(Debug)]
struct Lease {
    renewed_at: Instant,
    claims: BTreeSet<(Duration, ClaimKey)>,
}

impl Leases {
    /// Adds a claim, which also counts as a renewal.
    pub(super) fn add(&mut self, renewer: Renewer, ttl: Duration, key: ClaimKey, now: Instant) {
        self.by_renewer.entry(renewer).or_insert(Lease {
            renewed_at: now,
            claims: BTreeSet::new(),
        });
        self.change(renewer, |lease| {
            lease.renewed_at = now;
            lease.claims.insert((ttl, key));
        });
    }

    /// Removes a claim, and returns when it would have expired.
    pub(super) fn remove(
        &mut self,
        renewer: Renewer,
        ttl: Duration,
        key: ClaimKey,
    ) -> Option<Instant> {
        self.change(renewer, |lease| {
            lease
                .claims
                .remove(&(ttl, key))
                .then(|| lease.renewed_at + ttl)
        })?
    }

    pub(super) fn renew(&mut self, renewer: Renewer, now: Instant) {
        self.change(renewer, |lease| lease.renewed_at = now);
    }

    pub(super) fn first_expired(&self, now: Instant) -> Option<ClaimKey> {
        let (_, renewer) = self.expiries.first().filter(|(at, _)| *at <= now)?;
        Some(self.by_renewer.get(renewer)?.claims.first()?.1)
    }

    /// Returns when a claim expires, or the node should renew its own.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        let of_node = self.by_renewer.get(&Renewer::Node);
        let renewal = of_node.and_then(|lease| {
            let (ttl, _) = lease.claims.first()?;
            Some(lease.renewed_at + RENEWAL_INTERVAL_MAX.min(*ttl / 5))
        });
        self.expiries
            .first()
            .map(|(at, _)| *at)
            .into_iter()
            .chain(renewal)
            .min()
    }

    fn change<T>(&mut self, renewer: Renewer, change: impl FnOnce(&mut Lease) -> T) -> Option<T> {
        let lease = self.by_renewer.get_mut(&renewer)?;
        let expiry = |lease: &Lease| Some((lease.renewed_at + lease.claims.first()?.0, renewer));
        if let Some(before) = expiry(lease) {
            self.expiries.remove(&before);
        }
        let result = change(lease);
        match expiry(lease) {
            Some(after) => _ = self.expiries.insert(after),
            None => _ = self.by_renewer.remove(&renewer),
        }
        Some(result)
    }
}

/// Lets the claims that the node renews survive a pause of nearly their whole TTL.
const RENEWAL_INTERVAL_MAX: Duration = Duration::from_secs(1);
