use std::str::FromStr;

use aws_lc_rs::digest::{SHA256, digest};
use derive_more::Display;
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use tidings_membership::{Scope, Topic};

use crate::core::questions::encode;

/// The id of a job, which every node of the cluster understands. Its text is 32 hexadecimal digits.
#[derive(derive_more::Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Display)]
#[display("{_0:032x}")]
#[debug("{self}")]
#[cfg_attr(
    feature = "schemars",
    derive(schemars::JsonSchema),
    schemars(with = "String", extend("pattern" = "^[0-9a-fA-F]{32}$"))
)]
pub struct JobId(pub(super) u128);

/// A text is not the id of a job.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the id of a job has 32 hexadecimal digits")]
#[non_exhaustive]
pub struct JobIdError;

impl JobId {
    /// Parses an id.
    ///
    /// # Errors
    /// When the text is not 32 hexadecimal digits.
    pub fn parse(text: &str) -> Result<Self, JobIdError> {
        let is_id = text.len() == 32 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        let number = u128::from_str_radix(text, 16).ok().filter(|_| is_id);
        number.map(Self).ok_or(JobIdError)
    }

    /// Creates an id that begins with the job's place in the order of submissions. Successive jobs
    /// are then neighbours in the store, and a commit writes few pages.
    pub(super) fn in_order(order: u64) -> Self {
        Self(u128::from(order) << 64 | u128::from(rand::random::<u64>()))
    }

    /// Returns the id that every node derives from a key. It includes the submitter's identity, so
    /// that nobody can block the keys of another.
    pub(super) fn of_key(scope: &Scope, topic: &Topic, identity: Option<&str>, key: &str) -> Self {
        Self(fingerprint(&encode(&(scope, topic, identity, key))))
    }

    /// Returns the id of a schedule. It ends in zeros, which the ids of its runs replace with a time.
    pub(super) fn of_schedule(
        scope: &Scope,
        topic: &Topic,
        identity: Option<&str>,
        name: &str,
    ) -> Self {
        Self(fingerprint(&encode(&(
            scope, topic, identity, name, "schedule",
        ))))
        .schedule()
    }

    pub(crate) fn is_schedule(self) -> bool {
        self == self.schedule()
    }

    /// Returns the schedule that has created this run.
    pub(super) fn schedule(self) -> Self {
        Self(self.0 & !RUN_BITS)
    }

    /// Returns the id of this schedule's run at a time. Two owners in a partition derive the same one.
    pub(super) fn run_at(self, unix_ms: u64) -> Self {
        Self(self.0 | u128::from(unix_ms).clamp(1, RUN_BITS))
    }

    pub(super) fn run_ms(self) -> u64 {
        (self.0 & RUN_BITS) as u64
    }
}

/// Returns the first half of the SHA-256 hash.
pub(super) fn fingerprint(bytes: &[u8]) -> u128 {
    let hash = digest(&SHA256, bytes);
    let half = hash.as_ref().first_chunk();
    u128::from_be_bytes(*half.expect("the hash has 32 bytes"))
}

impl FromStr for JobId {
    type Err = JobIdError;

    fn from_str(text: &str) -> Result<Self, JobIdError> {
        Self::parse(text)
    }
}

/// Serializes as its text in human-readable formats, and as 16 bytes in others.
impl Serialize for JobId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match serializer.is_human_readable() {
            true => serializer.collect_str(self),
            false => self.0.to_be_bytes().serialize(serializer),
        }
    }
}

impl<'de> Deserialize<'de> for JobId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        match deserializer.is_human_readable() {
            true => Self::parse(&String::deserialize(deserializer)?).map_err(D::Error::custom),
            false => Deserialize::deserialize(deserializer).map(|id| Self(u128::from_be_bytes(id))),
        }
    }
}

const RUN_BITS: u128 = (1 << 48) - 1;
