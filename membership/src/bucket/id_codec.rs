use serde::{Deserialize, Serialize};

use crate::MemberId;
use crate::names::member_id::{NUMBER_MAX, RANDOM_MAX, UNIX_MS_MAX};

/// The id base of a bucket: the random bits and the earliest time that most member ids share. Each
/// id then takes only a few bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct IdBase {
    pub(crate) random: u64,
    pub(crate) unix_ms: u64,
}

/// Encodes or decodes the ids of a topic in order.
#[derive(Debug, Clone, Copy)]
pub(crate) struct IdCodec {
    base: Option<IdBase>,
    unix_ms: u64,
}

impl IdBase {
    /// Returns the base whose earliest id is this one, or `None` if it is no UUIDv7.
    pub(crate) fn of(first: MemberId) -> Option<Self> {
        let (unix_ms, _, random) = first.parts()?;
        Some(Self { random, unix_ms })
    }

    /// Returns the time and number of an id, if it fits this base.
    fn has(&self, member: MemberId) -> Option<(u64, u16)> {
        let (unix_ms, number, random) = member.parts()?;
        (random == self.random && unix_ms >= self.unix_ms).then_some((unix_ms, number))
    }
}

impl IdCodec {
    /// Starts before the first id of a topic.
    pub(crate) fn new(base: Option<IdBase>) -> Self {
        let unix_ms = base.map_or(0, |base| base.unix_ms);
        Self { base, unix_ms }
    }

    /// Whether this id is encoded relative to the previous one.
    pub(crate) fn is_relative(&self, member: MemberId) -> bool {
        self.base.is_some_and(|base| base.has(member).is_some())
    }

    /// Encodes the next id as the milliseconds since the previous one and the number within its
    /// millisecond. Returns `None` if it does not fit the base and must be written in full.
    pub(crate) fn encode(&mut self, member: MemberId) -> Option<(u64, u16)> {
        let (unix_ms, number) = self.base?.has(member)?;
        // Ids are sorted, so none is earlier than the previous one.
        let later_ms = unix_ms.saturating_sub(self.unix_ms);
        self.unix_ms = unix_ms;
        Some((later_ms, number))
    }

    /// Decodes the next id that was not written in full. Returns `None` if it is invalid.
    pub(crate) fn decode(&mut self, later_ms: u64, number: u16) -> Option<MemberId> {
        let base = self.base?;
        let unix_ms = self.unix_ms.checked_add(later_ms)?;
        if unix_ms > UNIX_MS_MAX || number > NUMBER_MAX || base.random > RANDOM_MAX {
            return None;
        }
        self.unix_ms = unix_ms;
        Some(MemberId::from_parts(unix_ms, number, base.random))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::MemberIds;

    #[test]
    fn member_ids_survive_encoding() {
        let (mut run, mut other) = (MemberIds::default(), MemberIds::default());
        let of_run = [5_000, 5_000, 9_000].map(|ms| run.next(ms));
        let base = IdBase::of(of_run[0]);
        let others = [other.next(6_000), MemberId::from_bytes([9; 16])];
        let mut ids = [&of_run[..], &others].concat();
        ids.sort();
        let (mut there, mut back) = (IdCodec::new(base), IdCodec::new(base));
        let mut relative = Vec::new();
        for id in ids {
            if let Some((later_ms, number)) = there.encode(id) {
                assert_eq!(back.decode(later_ms, number), Some(id));
                relative.push(id);
            }
        }
        assert_eq!(relative, of_run);
    }

    #[test]
    fn invalid_relative_member_id_is_refused() {
        let base = IdBase::of(MemberIds::default().next(5_000));
        let decode = |later_ms, number| IdCodec::new(base).decode(later_ms, number);
        assert!(decode(1, NUMBER_MAX).is_some());
        assert!(decode(1, NUMBER_MAX + 1).is_none());
        assert!(decode(UNIX_MS_MAX, 0).is_none());
        assert!(decode(u64::MAX, 0).is_none());
        assert!(IdCodec::new(None).decode(1, 1).is_none());
    }

    #[test]
    fn base_with_too_many_random_bits_gives_no_member_id() {
        let decode = |random| IdCodec::new(Some(IdBase { random, unix_ms: 0 })).decode(1, 1);
        assert!(decode(RANDOM_MAX).is_some());
        assert!(decode(RANDOM_MAX + 1).is_none());
    }
}
