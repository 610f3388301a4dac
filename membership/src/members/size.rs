//! The sizes of memberships in the packed form of a checkpoint, by which they count towards limits.

use crate::members::entry::Profile;
use crate::{MemberId, Pattern, QueueGroup, Scope};

impl Profile {
    /// The packed texts of the metadata and queue group, or `None` if there is neither.
    pub(crate) fn packed_texts(&self) -> Option<(&str, &str)> {
        let metadata = match self.metadata.is_empty() {
            true => "",
            false => self.metadata.as_json(),
        };
        let queue = self.queue.as_ref().map_or("", QueueGroup::as_str);
        (!metadata.is_empty() || !queue.is_empty()).then_some((metadata, queue))
    }

    /// The packed length of the metadata and queue group.
    pub(crate) fn packed_bytes(&self) -> usize {
        let texts = self.packed_texts();
        texts.map_or(0, |(metadata, queue)| {
            packed_str_bytes(metadata) + packed_str_bytes(queue)
        })
    }

    /// The greatest packed length of a member with this profile, without its agent's name.
    pub(crate) fn member_bytes_max(&self) -> usize {
        FULL_ID_BYTES + NUMBER_BYTES + self.packed_bytes()
    }

    /// The least packed length of this member, without its agent's name.
    pub(crate) fn member_bytes_min(&self, member: MemberId) -> usize {
        let id = member.parts().map_or(FULL_ID_BYTES, |_| SHORT_ID_BYTES_MIN);
        id + NUMBER_BYTES + self.packed_bytes()
    }
}

/// The packed length of a topic with this many members, without the members.
pub(crate) fn topic_bytes(scope: &Scope, pattern: &Pattern, members: usize) -> usize {
    if members == 0 {
        return 0;
    }
    packed_str_bytes(scope.as_str())
        + packed_str_bytes(pattern.as_str())
        + varint_bytes(members as u64)
}

/// Returns the length of the text for this packed length.
pub(crate) fn bucket_text_bytes(packed_bytes: usize) -> usize {
    ((1 + packed_bytes) * 4).div_ceil(3)
}

/// Returns the greatest packed length for a text of this length.
pub(crate) fn packed_bytes_max(text_bytes_max: usize) -> usize {
    (text_bytes_max.saturating_mul(3) / 4).saturating_sub(1)
}

/// The length of a text in postcard.
fn packed_str_bytes(text: &str) -> usize {
    varint_bytes(text.len() as u64) + text.len()
}

/// The length of a number in postcard, which writes seven bits per byte.
pub(crate) fn varint_bytes(number: u64) -> usize {
    let bits = u64::BITS - number.leading_zeros();
    bits.max(1).div_ceil(7) as usize
}

/// The length of the number that stands for an agent's name.
pub(crate) const NUMBER_BYTES: usize = size_of::<u16>();
pub(crate) const FULL_ID_BYTES: usize = 1 + size_of::<[u8; 16]>();
const SHORT_ID_BYTES_MIN: usize = 2;
/// The bytes that one agent name counts, whatever its length. The longest name takes less, so a node
/// reaches its limit before a checkpoint runs out of numbers for names.
pub(crate) const NAME_BYTES: usize = 128;
