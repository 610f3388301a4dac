use std::str::FromStr;

use derive_more::{Debug, Display};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

/// The id of one membership in one topic.
///
/// A UUIDv7: a time in milliseconds, a number within that millisecond, and 62 random bits that all
/// ids of a node's incarnation share. Ids from one [`MemberIds`] sort in the order in which they
/// were made. An id is no secret: others can be guessed from it.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Display,
)]
#[debug("{_0}")]
#[serde(transparent)]
#[cfg_attr(
    feature = "schemars",
    derive(schemars::JsonSchema),
    schemars(!transparent, with = "String", extend("format" = "uuid"))
)]
pub struct MemberId(Uuid);

/// Creates the member ids of one incarnation of a node, in increasing order.
///
/// They differ only in time and number, so gossip needs a few bytes for each. Other incarnations
/// and other nodes have other random bits.
#[derive(Debug)]
pub struct MemberIds {
    random: u64,
    unix_ms: u64,
    number: u16,
}

/// A text is not a valid member id.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("a member id must be a UUID")]
pub struct MemberIdError(#[source] uuid::Error);

impl MemberId {
    /// Returns the 16 bytes of the id. They sort like ids.
    pub fn to_bytes(self) -> [u8; 16] {
        self.0.into_bytes()
    }

    /// Creates an id from its 16 bytes.
    pub fn from_bytes(bytes: [u8; 16]) -> Self {
        Self(Uuid::from_bytes(bytes))
    }

    /// Creates an id from its time, its number and its random bits. Drops excess bits of each.
    pub(crate) fn from_parts(unix_ms: u64, number: u16, random: u64) -> Self {
        let time = u128::from(unix_ms & UNIX_MS_MAX) << 80;
        let number = u128::from(number & NUMBER_MAX) << 64;
        let random = u128::from(random & RANDOM_MAX);
        Self(Uuid::from_u128(time | VERSION | number | VARIANT | random))
    }

    /// Returns the time, number and random bits, or `None` if the id is no UUIDv7.
    pub(crate) fn parts(self) -> Option<(u64, u16, u64)> {
        let id = self.0.as_u128();
        let unix_ms = (id >> 80) as u64;
        let number = (id >> 64) as u16 & NUMBER_MAX;
        let random = id as u64 & RANDOM_MAX;
        let is_of_parts = Self::from_parts(unix_ms, number, random) == self;
        is_of_parts.then_some((unix_ms, number, random))
    }
}

/// The greatest time, number and random bits in an id.
pub(crate) const UNIX_MS_MAX: u64 = (1 << 48) - 1;
pub(crate) const NUMBER_MAX: u16 = (1 << 12) - 1;
pub(crate) const RANDOM_MAX: u64 = (1 << 62) - 1;
/// The fixed bits of a UUIDv7.
const VERSION: u128 = 7 << 76;
const VARIANT: u128 = 0b10 << 62;

impl FromStr for MemberId {
    type Err = MemberIdError;

    fn from_str(text: &str) -> Result<Self, MemberIdError> {
        text.parse().map(Self).map_err(MemberIdError)
    }
}

impl TryFrom<&str> for MemberId {
    type Error = MemberIdError;

    fn try_from(text: &str) -> Result<Self, MemberIdError> {
        text.parse()
    }
}

impl Default for MemberIds {
    /// Draws the random bits of a new incarnation.
    fn default() -> Self {
        Self {
            random: rand::random(),
            unix_ms: 0,
            number: NUMBER_MAX,
        }
    }
}

impl MemberIds {
    /// Returns the next id. `unix_ms` is the wall-clock time in milliseconds since the Unix epoch.
    /// If the clock stands still or steps back, the id still increases.
    pub fn next(&mut self, unix_ms: u64) -> MemberId {
        (self.unix_ms, self.number) = if unix_ms > self.unix_ms {
            (unix_ms, 0)
        } else if self.number < NUMBER_MAX {
            (self.unix_ms, self.number + 1)
        } else {
            (self.unix_ms + 1, 0)
        };
        MemberId::from_parts(self.unix_ms, self.number, self.random)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_ids_grow_even_when_the_clock_steps_back() {
        let mut ids = MemberIds::default();
        let times = [5_000, 5_000, 5_001, 4_000, 4_001, 9_000];
        let made: Vec<_> = times.iter().map(|&t| ids.next(t)).collect();
        assert!(made.is_sorted_by(|a, b| a < b), "{made:?}");
        assert_eq!(made[0].0.get_version_num(), 7);
        assert_eq!(MemberId::from_bytes(made[0].to_bytes()), made[0]);
    }

    #[test]
    fn member_ids_of_one_run_differ_only_in_time_and_number() {
        let (mut one, mut other) = (MemberIds::default(), MemberIds::default());
        let made: Vec<_> = (0..10_000).map(|_| one.next(5_000)).collect();
        assert!(made.is_sorted_by(|a, b| a < b));
        let parts: Vec<_> = made.iter().map(|id| id.parts().unwrap()).collect();
        assert!(parts.iter().all(|(_, _, random)| *random == parts[0].2));
        // A millisecond has room for 4,096 ids.
        assert_eq!((parts[0].0, parts[9_999].0), (5_000, 5_002));
        assert_ne!(other.next(5_000).parts().unwrap().2, parts[0].2);
    }

    #[test]
    fn only_a_version_7_uuid_has_parts() {
        let id = MemberId::from_parts(1_700_000_000_000, 77, 12);
        assert_eq!(id.parts(), Some((1_700_000_000_000, 77, 12)));
        assert_eq!(MemberId::from_bytes([1; 16]).parts(), None);
        assert_eq!(MemberId::from_bytes([0x77; 16]).parts(), None);
    }

    #[test]
    fn member_id_parses_from_its_own_text() {
        let id = MemberIds::default().next(5_000);
        assert_eq!(id.to_string().parse(), Ok(id));
        assert_eq!(MemberId::try_from(id.to_string().as_str()), Ok(id));
        assert!("5000".parse::<MemberId>().is_err());
    }
}
