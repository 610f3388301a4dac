//! What only nodes of release 0.6 need. The next release deletes this file, and the code that uses it.

use std::collections::VecDeque;

use tidings::{Message, Topic};

/// Only such a node reads the `exp` of a revocation, and it refuses one that is much later.
pub(super) const REVOCATION_LIFETIME_SECONDS: f64 = 365.0 * 86_400.0;

/// At such a node, a pattern such as `>` gets a copy of the answer to the client's own request.
pub(super) fn drop_copies_of_answer(received: &mut VecDeque<Message>, reply: &Topic) {
    received.retain(|message| message.topic != *reply);
}
