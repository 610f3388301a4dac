//! The revocations that a node knows. Each keeps out the earlier tokens of a user, or the tokens of one login.
//!
//! A revocation is itself a token, signed with a key that could also sign for the user. So a node can check
//! what its peers pass on, and a faulty node cannot lock anybody out. Nodes with the same keys end up with
//! the same list, in whichever order they learn its entries.
//!
//! Invariant: a token that existed when it was revoked stays out until it has expired. An entry leaves the
//! list only if another entry covers those tokens, or after [`RETENTION`].

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::digest::{SHA256, digest};
use parking_lot::RwLock;
use serde::{Deserialize, Serialize};
use tidings::access::User;

use super::error::TokenError;

/// A verified revocation. Of two with the same identity and login, the one that sorts higher wins,
/// which is the one issued later.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Revocation {
    /// The time since the Unix epoch.
    pub(super) issued_at: Duration,
    pub(crate) identity: String,
    /// None if it revokes all logins of the user.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) login: Option<LoginId>,
    pub(crate) token: String,
}

/// A claim that names one login of a user.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum LoginId {
    /// All tokens of one session at the issuer.
    Sid(String),
    /// One token.
    Jti(String),
}

/// Up to [`REVOCATIONS_MAX`] revocations. Further ones are refused until some have expired.
#[derive(Debug, Default)]
pub(crate) struct Revocations(RwLock<List>);

#[derive(Debug, Default)]
struct List {
    by_identity: BTreeMap<String, UserRevocations>,
    count: usize,
    digests: Digests,
    /// The serial number of the newest entry.
    serial: u64,
    /// The revocations that were issued before this time have been removed.
    horizon: Duration,
}

/// The revocations of one user, oldest first: at most one of the whole user, and [`LOGINS_MAX`] of logins.
#[derive(Debug)]
struct UserRevocations {
    bucket: u8,
    entries: Vec<Entry>,
}

#[derive(Debug)]
struct Entry {
    revocation: Arc<Revocation>,
    /// Counts the insertions. It is 0 for an entry that was read from the disk.
    serial: u64,
}

/// A summary of a list, which shows for which users two lists may differ: for each bucket of users, the XOR
/// of the hashes of their revocations.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Digests(BTreeMap<u8, u64>);

impl Revocations {
    /// Returns whether the revocation is new. `now` is the Unix time.
    pub(super) fn insert(
        &self,
        revocation: &Revocation,
        now: Duration,
    ) -> Result<bool, TokenError> {
        let mut list = self.0.write();
        list.remove_expired(revocation, now);
        let count_max = match revocation.login {
            Some(_) => REVOCATIONS_MAX - RESERVED_FOR_USERS,
            None => REVOCATIONS_MAX,
        };
        let of_user = list.by_identity.get(&revocation.identity);
        if list.count >= count_max && of_user.is_none_or(|known| known.grows_with(revocation)) {
            return Err(TokenError::TooManyRevocations);
        }
        list.serial += 1;
        let serial = list.serial;
        Ok(list.insert(revocation.clone(), serial))
    }

    /// Inserts a revocation that this node has stored. It was accepted before, so no limit refuses it.
    pub(crate) fn restore(&self, revocation: Revocation, now: Duration) {
        let mut list = self.0.write();
        list.remove_expired(&revocation, now);
        list.insert(revocation, 0);
    }

    /// Fails if a token with these claims is revoked. A token without `iat` may be of any age, so it counts
    /// as issued before each revocation.
    pub(super) fn check(
        &self,
        user: &User,
        issued_at: Option<Duration>,
        login_ids: &[LoginId],
    ) -> Result<(), TokenError> {
        let list = self.0.read();
        let Some(known) = list.by_identity.get(user.identity()) else {
            return Ok(());
        };
        let mut revoked_ids = known.logins().filter_map(|one| one.login.as_ref());
        if revoked_ids.any(|id| login_ids.contains(id)) {
            return Err(TokenError::Revoked);
        }
        match (known.cutoff(), issued_at) {
            (Some(_), None) => Err(TokenError::RevokedWithoutIssueTime),
            (Some(cutoff), Some(issued_at)) if issued_at <= cutoff => Err(TokenError::Revoked),
            _ => Ok(()),
        }
    }

    pub(crate) fn count(&self) -> usize {
        self.0.read().count
    }

    pub(crate) fn has(&self, identity: &str, token: &str) -> bool {
        let list = self.0.read();
        let known = list.by_identity.get(identity);
        known.is_some_and(|known| known.all().any(|one| one.token == token))
    }

    pub(crate) fn digests(&self) -> Digests {
        self.0.read().digests.clone()
    }

    /// Returns the identities after `after`, with the tokens that a list with these digests may lack.
    /// The page ends with the first user with whom it reaches `length`.
    pub(crate) fn page(
        &self,
        other: &Digests,
        after: &str,
        length: usize,
        is_wanted: impl Fn(&Revocation) -> bool,
    ) -> Vec<(String, String)> {
        let list = self.0.read();
        let mut page = Vec::new();
        if list.digests == *other {
            return page;
        }
        let differs = |bucket| list.digests.0.get(&bucket) != other.0.get(&bucket);
        let differs: Vec<_> = (0..=u8::MAX).map(differs).collect();
        let later = (Excluded(after), Unbounded);
        for (identity, known) in list.by_identity.range::<str, _>(later) {
            if page.len() >= length {
                break;
            } else if differs[usize::from(known.bucket)] {
                let wanted = known.all().filter(|one| is_wanted(one));
                page.extend(wanted.map(|one| (identity.clone(), one.token.clone())));
            }
        }
        page
    }

    /// Returns the revocations from this serial number on, and the serial number of the next insertion.
    pub(crate) fn since(&self, serial: u64) -> (Vec<Arc<Revocation>>, u64) {
        let list = self.0.read();
        if serial > list.serial {
            return (Vec::new(), serial);
        }
        let entries = list.by_identity.values().flat_map(|known| &known.entries);
        let later = entries.filter(|entry| entry.serial >= serial);
        let revocations = later.map(|entry| Arc::clone(&entry.revocation));
        (revocations.collect(), list.serial + 1)
    }
}

impl List {
    /// Returns whether the list has changed.
    fn insert(&mut self, revocation: Revocation, serial: u64) -> bool {
        if revocation.issued_at < self.horizon {
            return false;
        }
        let known = self
            .by_identity
            .entry(revocation.identity.clone())
            .or_insert_with_key(|identity| UserRevocations {
                bucket: hash(identity) as u8,
                entries: Vec::with_capacity(1),
            });
        let revocation = Arc::new(revocation);
        self.digests.toggle(known.bucket, &revocation);
        let entry = Entry {
            revocation: Arc::clone(&revocation),
            serial,
        };
        let Some(displaced) = known.insert(entry) else {
            self.count += 1;
            return true;
        };
        self.digests.toggle(known.bucket, &displaced.revocation);
        displaced.revocation != revocation
    }

    /// Removes the revocations that have expired both by this node's clock and by the clock that has
    /// signed `witness`. So one clock that jumps ahead removes nothing. This scans the list at most once a day.
    fn remove_expired(&mut self, witness: &Revocation, now: Duration) {
        let horizon = now.min(witness.issued_at).saturating_sub(RETENTION);
        let horizon = Duration::from_secs(horizon.as_secs() / DAY_SECONDS * DAY_SECONDS);
        if horizon <= self.horizon {
            return;
        }
        self.horizon = horizon;
        self.by_identity.retain(|_, known| {
            let has_expired = |entry: &mut Entry| entry.revocation.issued_at < horizon;
            for entry in known.entries.extract_if(.., has_expired) {
                self.count -= 1;
                self.digests.toggle(known.bucket, &entry.revocation);
            }
            !known.entries.is_empty()
        });
    }
}

impl Digests {
    /// Adds a revocation to the digest of its bucket, or takes it out again.
    fn toggle(&mut self, bucket: u8, revocation: &Revocation) {
        let digest = self.0.entry(bucket).or_default();
        *digest ^= hash(&revocation.token);
        if *digest == 0 {
            self.0.remove(&bucket);
        }
    }
}

impl UserRevocations {
    fn all(&self) -> impl DoubleEndedIterator<Item = &Arc<Revocation>> {
        self.entries.iter().map(|entry| &entry.revocation)
    }

    fn logins(&self) -> impl DoubleEndedIterator<Item = &Arc<Revocation>> {
        self.all().filter(|one| one.login.is_some())
    }

    /// Returns the time up to which all tokens of the user are revoked.
    ///
    /// A user who has [`LOGINS_MAX`] revoked logins may have had earlier ones. The oldest that remains covers
    /// their tokens by counting for the whole user, with a margin for an issuer whose clock is ahead.
    fn cutoff(&self) -> Option<Duration> {
        let of_user = self.all().find(|one| one.login.is_none());
        let of_logins = self.logins().nth_back(LOGINS_MAX - 1);
        let of_logins = of_logins.map(|one| one.issued_at.saturating_add(CLOCK_SKEW_MAX));
        of_user.map(|one| one.issued_at).max(of_logins)
    }

    fn grows_with(&self, revocation: &Revocation) -> bool {
        self.all().all(|one| one.login != revocation.login)
            && (revocation.login.is_none() || self.logins().count() < LOGINS_MAX)
    }

    /// Returns the entry that the others now cover, which may be the new one.
    fn insert(&mut self, entry: Entry) -> Option<Entry> {
        let login = entry.revocation.login.clone();
        // A duplicate goes before its original, so the original stays and is not stored again.
        let at = self
            .entries
            .partition_point(|known| known.revocation < entry.revocation);
        self.entries.insert(at, entry);
        let covered = if self.all().filter(|one| one.login == login).count() > 1 {
            self.all().position(|one| one.login == login)
        } else if self.logins().count() > LOGINS_MAX {
            self.all().position(|one| one.login.is_some())
        } else {
            None
        };
        covered.map(|at| self.entries.remove(at))
    }
}

fn hash(text: &str) -> u64 {
    let hash = digest(&SHA256, text.as_bytes());
    u64::from_le_bytes(std::array::from_fn(|at| hash.as_ref()[at]))
}

pub(crate) const REVOCATIONS_MAX: usize = 500_000;
/// Revocations of logins leave this much of the list free, so that sign-outs cannot prevent a ban.
const RESERVED_FOR_USERS: usize = 50_000;
/// More than a month of daily sign-outs, so that they do not affect a token of 30 days on another device.
const LOGINS_MAX: usize = 33;
/// Has room for the signature of the largest RSA key.
pub(crate) const REVOCATION_BYTES_MAX: usize = 2 << 10;
/// The longest life of a token. It also catches an expiry in milliseconds, which would never come.
pub(super) const LIFETIME_MAX: Duration = Duration::from_secs(366 * DAY_SECONDS);
/// How long after its `iat` a revocation is kept. The extra day allows for clocks that differ.
pub(super) const RETENTION: Duration = Duration::from_secs(367 * DAY_SECONDS);
pub(super) const CLOCK_SKEW_MAX: Duration = Duration::from_secs(60);
const DAY_SECONDS: u64 = 86_400;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn day(number: u64) -> Duration {
        Duration::from_secs(number * DAY_SECONDS)
    }

    fn revocation(user: usize, sid: Option<u64>, issue_day: u64) -> Revocation {
        Revocation {
            issued_at: day(issue_day),
            identity: format!("user:{user}"),
            login: sid.map(|sid| LoginId::Sid(sid.to_string())),
            token: format!("{user} {sid:?} {issue_day}"),
        }
    }

    /// Whether the list admits a token of user 0.
    fn admits(list: &Revocations, sid: u64, issue_day: u64) -> bool {
        let user = User::new("0").unwrap();
        let ids = [LoginId::Sid(sid.to_string())];
        list.check(&user, Some(day(issue_day)), &ids).is_ok()
    }

    #[test]
    fn full_list_refuses_logins_before_users_and_has_room_after_an_expiry() {
        let list = Revocations::default();
        let insert = |user, sid, today| list.insert(&revocation(user, sid, today), day(today));
        let full = Err(TokenError::TooManyRevocations);
        let logins_max = REVOCATIONS_MAX - RESERVED_FOR_USERS;
        for user in 0..logins_max {
            assert_eq!(insert(user, Some(1), 5), Ok(true));
        }
        assert_eq!(insert(0, Some(2), 5), full);
        for user in logins_max..REVOCATIONS_MAX {
            assert_eq!(insert(user, None, 5), Ok(true));
        }
        assert_eq!(insert(0, None, 372), full);
        assert_eq!(insert(0, Some(1), 4), Ok(false));
        assert_eq!(insert(0, Some(1), 6), Ok(true));
        assert_eq!(insert(1, None, 373), Ok(true));
        assert_eq!(list.count(), 2);
    }

    #[test]
    fn one_clock_that_jumps_ahead_removes_no_revocation() {
        for (now, signed) in [(9_000, 6), (6, 9_000)] {
            let list = Revocations::default();
            list.restore(revocation(0, None, 5), day(now));
            list.restore(revocation(1, None, signed), day(now));
            assert!(!admits(&list, 1, 5));
        }
    }

    #[test]
    fn daily_sign_outs_take_bounded_room_and_spare_a_token_of_thirty_days() {
        let list = Revocations::default();
        for today in 30..300 {
            let sign_out = revocation(0, Some(today), today);
            assert_eq!(list.insert(&sign_out, day(today)), Ok(true));
            assert!(admits(&list, 0, today - 30));
            assert!((30..=today).all(|sid| !admits(&list, sid, sid)));
        }
        assert_eq!(list.count(), LOGINS_MAX);
    }

    proptest! {
        #[test]
        fn no_order_of_revocations_lets_a_revoked_token_back_in(
            signed in prop::collection::vec((prop::option::weighted(0.95, 0..60_u64), 0..300_u64), 0..100),
        ) {
            let [forwards, backwards] = [(); 2].map(|()| Revocations::default());
            for (&(sid, issue_day), &(other_sid, other_day)) in signed.iter().zip(signed.iter().rev()) {
                forwards.insert(&revocation(0, sid, issue_day), day(300)).unwrap();
                backwards.insert(&revocation(0, other_sid, other_day), day(300)).unwrap();
            }
            for (sid, issue_day) in signed {
                prop_assert!(!admits(&forwards, sid.unwrap_or(99), issue_day));
            }
            prop_assert_eq!(forwards.since(0).0, backwards.since(0).0);
            prop_assert!(forwards.page(&backwards.digests(), "", 1, |_| true).is_empty());
            let all = forwards.page(&Digests::default(), "", 1, |_| true);
            prop_assert_eq!(all.len(), forwards.count());
        }
    }
}
