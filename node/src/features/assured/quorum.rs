//! The least number of members that an assured message requires.

use std::collections::HashSet;

use tidings_membership::Member;

use crate::core::message::Message;
use crate::features::broadcast_error::BroadcastError;

/// The header with the least number of members for an assured message.
pub const MIN_MEMBERS_HEADER: &str = "Tidings-Min-Members";

impl Message {
    /// Makes [`broadcast_assured`](crate::Session::broadcast_assured) refuse the message unless the
    /// topic has at least this many members. A queue group counts as one. The default is 1, or 0 for a
    /// question and on a topic with a history. The requirement is a header, so call this after
    /// [`with_headers`](Self::with_headers).
    pub fn requiring_members(mut self, members: usize) -> Self {
        self.headers.set(MIN_MEMBERS_HEADER, &members.to_string());
        self
    }
}

/// Checks that there are as many members as the message requires. A queue group counts as one.
/// Unless the message names a number, it requires one member if it `needs_member`.
pub(crate) fn check(
    message: &Message,
    members: &[Member],
    needs_member: bool,
) -> Result<(), BroadcastError> {
    let required = message.headers.get(MIN_MEMBERS_HEADER);
    let min = required.map_or(Ok(needs_member.into()), str::parse);
    let min = min.map_err(|_| BroadcastError::MinMembers)?;
    let groups: HashSet<_> = members.iter().flat_map(|member| &member.queue).collect();
    let ungrouped = members.iter().filter(|member| member.queue.is_none());
    match groups.len() + ungrouped.count() {
        members if members < min => Err(BroadcastError::TooFewMembers { members, min }),
        _ => Ok(()),
    }
}
