use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use parking_lot::Mutex;
use ring::digest::{SHA256, digest};
use tidings_bounds::{Count, TokenBucket};
use tidings_membership::AgentName;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

use super::permissions::{Rules, Visibility};
use super::rights::Rights;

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
/// Clones share their limits: 64 sessions unless the rights set another number, and 256 followed
/// streams, searches for streams and assured messages at a time. A session's memberships may have 64 KiB.
#[derive(Debug, Clone)]
pub struct User(Arc<UserState>);

#[derive(Debug)]
struct UserState {
    identity: String,
    agent: AgentName,
    inbox_prefix: String,
    sessions: AtomicUsize,
    pending: Arc<Semaphore>,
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
            sessions: AtomicUsize::new(0),
            pending: Arc::new(Semaphore::new(PENDING_MAX)),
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

    /// Counts an operation until the permit is dropped. The error is the limit.
    pub(super) fn begin_pending(&self) -> Result<OwnedSemaphorePermit, usize> {
        Arc::clone(&self.0.pending)
            .try_acquire_owned()
            .map_err(|_| PENDING_MAX)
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

    /// Counts one more session. Returns false if the user already has `max`.
    pub(super) fn add_session(&self, max: usize) -> bool {
        let add = |open| (open < max).then_some(open + 1);
        self.0.sessions.fetch_update(Relaxed, Relaxed, add).is_ok()
    }

    pub(super) fn remove_session(&self) {
        self.0.sessions.fetch_sub(1, Relaxed);
    }
}

/// Removes the rights that no user has, and replaces the defaults that assume trust.
pub(super) fn restrict(rights: &mut Rights) {
    rights.submit.get_or_insert(false);
    rights.operate = Some(false);
    rights.work.get_or_insert_with(|| Rules::only([]));
    let permissions = &mut rights.permissions;
    permissions.sight = Visibility::Nothing;
    permissions.describes_nothing = true;
    permissions.sessions_max.get_or_insert(Count::of::<64>());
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
const PENDING_MAX: usize = 256;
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
