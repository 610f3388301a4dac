//! The secret with which an agent resumes its jobs and claims in another session.

use std::num::NonZeroU64;
use std::time::Duration;

use aws_lc_rs::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

/// Identifies an agent across its sessions. See [`Session::set_resume_key`](crate::Session::set_resume_key).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ResumeKey(pub(crate) Mark);

/// The hash of a key. Tickets and the records of jobs have only this, so reading them reveals no key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Mark(pub(crate) NonZeroU64);

impl ResumeKey {
    /// How long an agent may keep working after it has lost its session, before it must have resumed the
    /// work.
    pub const OUTAGE_MAX: Duration = Duration::from_secs(20);

    /// Derives the key from a random secret. Returns none if the secret has fewer than 16 bytes.
    pub fn new(secret: &str) -> Option<Self> {
        let hash = digest(&SHA256, secret.as_bytes());
        let number = u64::from_be_bytes(*hash.as_ref().first_chunk()?);
        let mark = Mark(NonZeroU64::new(number)?);
        (secret.len() >= 16).then_some(Self(mark))
    }
}

/// How long exclusive work waits for its agent: [`ResumeKey::OUTAGE_MAX`], plus the default stop timeout
/// that the agent needs after giving up.
pub(crate) const EXCLUSIVE_WAIT: Duration = Duration::from_secs(40);
