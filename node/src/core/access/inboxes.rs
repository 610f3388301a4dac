//! Reply inboxes that belong to an identity.
//!
//! The receiver of a request learns the name of its inbox, and could subscribe to it. So requests of an identity
//! name their inbox below a prefix of that identity, such as `_INBOX.id:5f0c….x` for `_INBOX.x`. Only the identity itself and auditors
//! receive the messages there. The patterns of a role apply to the name without the prefix.

use std::borrow::Cow;
use std::str::FromStr;

use aws_lc_rs::digest::{SHA256, digest};

/// Returns the prefix of an identity. It has a hash, because the name may contain any characters.
pub(super) fn prefix_of(identity: &str) -> String {
    let hash = digest(&SHA256, identity.as_bytes());
    let hash = u64::from_be_bytes(std::array::from_fn(|at| hash.as_ref()[at]));
    format!("{OF_IDENTITY}{hash:016x}.")
}

/// Whether the subject is below the prefix of an identity or of a user.
pub(super) fn has_owner(subject: &str) -> bool {
    subject.starts_with(OF_IDENTITY) || subject.starts_with("_INBOX.user:")
}

/// Moves the inbox of one client below the prefix. Returns none for any other subject.
pub(super) fn with_prefix<T: FromStr>(subject: &str, prefix: &str) -> Option<T> {
    let name = subject.strip_prefix(INBOX)?;
    let is_plain = !name.starts_with(['*', '>']) && !has_owner(subject);
    is_plain.then(|| [prefix, name].concat().parse().ok())?
}

/// Returns a topic or pattern, which has this text, without the prefix of an identity.
#[inline]
pub(super) fn without_prefix<'a, T: Clone + FromStr>(subject: &'a T, text: &str) -> Cow<'a, T> {
    let name = text.strip_prefix(OF_IDENTITY);
    let plain = name.and_then(|name| [INBOX, name.split_once('.')?.1].concat().parse().ok());
    plain.map_or(Cow::Borrowed(subject), Cow::Owned)
}

pub(super) const INBOX: &str = "_INBOX.";
const OF_IDENTITY: &str = "_INBOX.id:";
