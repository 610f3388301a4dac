//! The frame of an announcement: a fixed header, followed by subscriptions in `postcard`.

use serde::{Deserialize, Serialize};
use tidings_membership::{MemberId, Pattern, QueueGroup, Scope};

/// A subscription, as far as routes need to know it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Announced {
    pub(crate) member: MemberId,
    pub(crate) scope: Scope,
    pub(crate) pattern: Pattern,
    pub(crate) queue: Option<QueueGroup>,
}

/// Whether a frame is an announcement, and not an ordinary message.
#[inline]
pub(crate) fn is_announcement(frame: &[u8]) -> bool {
    frame.starts_with(HEADER)
}

pub(crate) fn decode(frame: &[u8]) -> postcard::Result<Vec<Announced>> {
    let mut rest = frame.strip_prefix(HEADER).unwrap_or_default();
    let mut subscriptions = Vec::new();
    while !rest.is_empty() {
        let subscription;
        (subscription, rest) = postcard::take_from_bytes(rest)?;
        subscriptions.push(subscription);
    }
    Ok(subscriptions)
}

/// The header of a message from publisher 0 to member 0, neither of which exists.
pub(crate) const HEADER: &[u8] = b"\0\x02\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\x01a\x01a\0\0";

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::broker::envelope::{self, Recipients};

    #[test]
    fn older_node_reads_an_announcement_as_a_message_for_nobody() {
        let mut scope = None;
        let read = envelope::decode(&HEADER.into(), None, &mut scope).unwrap();
        let nobody = MemberId::from_bytes([0; 16]);
        assert_eq!(read.recipients, Recipients::Member(nobody));
        assert!(read.message.payload.is_empty());
    }
}
