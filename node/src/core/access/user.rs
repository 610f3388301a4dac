use std::collections::HashMap;
use std::sync::Arc;

use aws_lc_rs::digest::{SHA256, digest};
use parking_lot::Mutex;
#[cfg(feature = "jobs")]
use tidings_bounds::accounts::Owner;
use tidings_bounds::{Count, TokenBucket};
use tidings_membership::{AgentName, Pattern};
use tokio::time::Instant;

use super::permissions::Permissions;
use super::permissions::{Rules, Visibility};

/// An end user of an application, whom neither the application nor its other users trust.
///
/// These restrictions apply to [a user](crate::access::Access::of_user) with any rights. A user:
///
/// - subscribes only to its [own reply inboxes](Self::inbox_prefix), names only these as reply topics, and
///   publishes on an inbox only to [answer a request](crate::access::Permissions::responses);
/// - has its identity as its agent name;
/// - sees at most the members of the topics to which it may subscribe;
/// - submits jobs, works on them and joins queue groups only where its rights say so explicitly;
/// - sees only the jobs that it has submitted or may work on, and has serial keys of its own;
/// - never makes a publisher wait;
/// - cannot keep messages, delay or schedule jobs, describe topics or operate the node.
///
/// On each node, a user may have 64 sessions unless the rights set another number, 256 followed streams and
/// searches for streams, and 256 assured messages. A session's memberships may take 64 KiB. Clones share a
/// limit on the memberships in one topic: 128, or twice the limit on sessions if that is more.
#[derive(Debug, Clone)]
pub struct User(Arc<UserState>);

#[derive(Debug)]
struct UserState {
    identity: String,
    agent: AgentName,
    inbox_prefix: String,
    /// The number of its memberships in each topic or pattern.
    joined: Mutex<HashMap<Pattern, usize>>,
    changes: Mutex<TokenBucket>,
}

impl User {
    /// Returns the user of this name; none if the [encoded name](Self::encoded_name) is empty or
    /// has more than 123 bytes.
    pub fn new(name: &str) -> Option<Self> {
        let mut identity = IDENTITY_PREFIX.to_owned();
        for byte in name.bytes() {
            match byte.is_ascii_alphanumeric() || b"-_@".contains(&byte) {
                true => identity.push(byte.into()),
                false => identity += &format!("%{byte:02X}"),
            }
        }
        if name.is_empty() || identity.len() > IDENTITY_BYTES_MAX {
            return None;
        }
        let agent = AgentName::parse(&identity).or_else(|_| AgentName::parse(&shorten(&identity)));
        Some(Self(Arc::new(UserState {
            agent: agent.ok()?,
            inbox_prefix: format!("_INBOX.{identity}."),
            identity,
            joined: Mutex::default(),
            changes: Mutex::new(TokenBucket::per_second(CHANGES_PER_SECOND, CHANGES_BURST)),
        })))
    }

    /// Returns the name as one token of a topic. All bytes except ASCII letters, digits, `-`, `_` and
    /// `@` are percent-encoded, so different names stay different.
    pub fn encoded_name(&self) -> &str {
        &self.0.identity[IDENTITY_PREFIX.len()..]
    }

    /// Returns `user:` and the encoded name.
    pub fn identity(&self) -> &str {
        &self.0.identity
    }

    /// Returns the beginning of the user's reply inboxes, such as `_INBOX.user:alice.`.
    pub fn inbox_prefix(&self) -> &str {
        &self.0.inbox_prefix
    }

    /// Counts a change of memberships, which costs every node and watcher some work. If the user makes
    /// too many, this returns the time until which a gateway should stop reading from the client.
    pub fn count_change(&self) -> Option<Instant> {
        let now = Instant::now();
        let mut changes = self.0.changes.lock();
        changes.overdraw(1, now);
        changes.overdrawn_until(now)
    }

    /// Returns a serial key as it is stored, prefixed with the user's identity. If users shared keys, one
    /// could hold up the jobs of another.
    #[cfg(feature = "jobs")]
    pub(crate) fn serial_key(&self, key: &str) -> String {
        format!("{}/{key}", self.identity())
    }

    /// Whether a serial key is in the form in which this user's keys are stored and listed.
    #[cfg(feature = "jobs")]
    pub(crate) fn has_serial_key(&self, key: &str) -> bool {
        key.strip_prefix(self.identity())
            .is_some_and(|rest| rest.starts_with('/'))
    }

    pub(crate) fn agent(&self) -> &AgentName {
        &self.0.agent
    }

    /// A wildcard for all of the user's inboxes does not count, because another of the user's
    /// sessions may have wider rights.
    pub(super) fn owns_inbox(&self, subject: &str) -> bool {
        let name = subject.strip_prefix(self.inbox_prefix());
        name.is_some_and(|name| !name.starts_with(['*', '>']))
    }

    pub(crate) fn memberships_in(&self, pattern: &Pattern) -> usize {
        self.0.joined.lock().get(pattern).copied().unwrap_or(0)
    }

    pub(crate) fn count_join(&self, pattern: &Pattern) {
        *self.0.joined.lock().entry(pattern.clone()).or_default() += 1;
    }

    pub(crate) fn count_leave(&self, pattern: &Pattern) {
        let mut joined = self.0.joined.lock();
        match joined.get_mut(pattern) {
            Some(count @ 2..) => *count -= 1,
            _ => _ = joined.remove(pattern),
        }
    }
}

/// Returns the owner of an account, for an identity of which only the name is known.
#[cfg(feature = "jobs")]
pub(crate) fn owner_named(identity: &str) -> Owner {
    match is_user(identity) {
        true => Owner::User(identity.into()),
        false => Owner::Identity(identity.into()),
    }
}

#[cfg(feature = "jobs")]
pub(crate) fn is_user(identity: &str) -> bool {
    identity.starts_with(IDENTITY_PREFIX)
}

/// Removes the rights that no user has, and replaces the defaults that assume trust.
pub(super) fn restrict(permissions: &mut Permissions) {
    permissions.submit.get_or_insert(false);
    permissions.operate = Some(false);
    permissions.history = Some(false);
    permissions.work.get_or_insert_with(|| Rules::only([]));
    permissions.sight = Visibility::Nothing;
    permissions.describes_nothing = true;
    permissions
        .sessions_max
        .get_or_insert(Count::of::<SESSIONS_DEFAULT>());
}

/// Whether no pattern can allow this subject to a user. NATS clients also use inboxes such as `_INBOX_ann`.
pub(super) fn is_reserved(subject: &str) -> bool {
    subject.starts_with("_INBOX") || subject.starts_with("$TIDINGS.")
}

/// Fits a long identity into an agent name. No identity has a `~`, so the result is nobody else's name.
fn shorten(identity: &str) -> String {
    let hash = digest(&SHA256, identity.as_bytes());
    let hash = u128::from_be_bytes(std::array::from_fn(|at| hash.as_ref()[at]));
    format!("{identity:.31}~{hash:032x}")
}

/// The limits of a user are small parts of the node's, so that one user cannot shut out the others.
pub(super) const MEMBERSHIP_BYTES_MAX: usize = 64 << 10;
pub(crate) const SESSIONS_DEFAULT: usize = 64;
pub(super) const PENDING_MAX: usize = 256;
const CHANGES_PER_SECOND: u64 = 50;
const CHANGES_BURST: u32 = 500;

const IDENTITY_PREFIX: &str = "user:";
/// A sender cannot show a longer identity.
const IDENTITY_BYTES_MAX: usize = 128;

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use tidings_membership::Pattern;

    use super::*;

    #[test]
    fn different_names_become_different_literal_tokens() {
        let long = ["a", "b"].map(|last| "x".repeat(122) + last);
        let short = [
            "a.b", "a%2Eb", "a:b", "a b", "a\r\nb", "*", ">", "a", " a", "A", "ä", "{user}",
        ];
        let mut tokens = HashSet::new();
        let mut agents = HashSet::new();
        for name in short.into_iter().chain(long.iter().map(String::as_str)) {
            let user = User::new(name).unwrap();
            let token = Pattern::parse(user.encoded_name()).unwrap();
            assert!(token.is_literal() && !token.as_str().contains(['.', ':']));
            assert!(tokens.insert(token) && agents.insert(user.agent().clone()));
        }
        assert!(User::new("").is_none() && User::new(&".".repeat(42)).is_none());
    }
}
