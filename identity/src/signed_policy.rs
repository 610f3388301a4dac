//! The policy of a cluster as its authority has signed it, and its format in files and on the wire.
//!
//! It consists of these fields, with integers in big endian:
//!
//! - the 14 bytes `tidings-policy` and the format number 1 in one byte
//! - the authority's public key, 32 bytes
//! - the length of the cluster's name in one byte, and the name
//! - the version, 8 bytes
//! - the text in UTF-8, which this crate does not interpret
//! - the authority's Ed25519 signature of everything before it, 64 bytes

use std::sync::Arc;

use crate::authority_key::AuthorityKey;
use crate::names::{CLUSTER_NAME_BYTES_MAX, ClusterName};
use crate::revocation_list::{SIGNATURE_BYTES, put_text};

/// Rules for all nodes of a cluster, signed by an authority. Cheap to clone.
///
/// The signature always matches the authority that the policy names. The caller decides whether to
/// trust that authority.
#[derive(derive_more::Debug, Clone, PartialEq, Eq)]
pub struct SignedPolicy {
    pub(crate) authority: AuthorityKey,
    pub(crate) cluster: ClusterName,
    version: u64,
    // Debug output leaves out the text, which has the hashes of passwords.
    #[debug(skip)]
    text: Arc<str>,
    #[debug(skip)]
    pub(crate) bytes: Arc<[u8]>,
}

/// Bytes are not a signed policy.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SignedPolicyError {
    /// The bytes are something else, or a policy of a later format.
    #[error("not a signed policy of a known format; `tidings policy sign` makes one")]
    Format,
    /// The signature does not match.
    #[error("the signature of the policy is invalid: the file is cut off or was changed")]
    Signature,
}

impl SignedPolicy {
    /// The name of its file, in the directories of authorities and nodes.
    pub const FILE: &str = "policy.signed";

    /// The length of the longest text in bytes.
    pub const TEXT_BYTES_MAX: usize = 65_000;

    /// The length of the longest signed policy in bytes.
    pub const BYTES_MAX: usize = MAGIC.len()
        + AuthorityKey::BYTES
        + (1 + CLUSTER_NAME_BYTES_MAX)
        + 8
        + Self::TEXT_BYTES_MAX
        + SIGNATURE_BYTES;

    /// Parses a policy and checks its signature with the key that the policy itself names.
    ///
    /// # Errors
    /// When the bytes are not exactly one policy.
    pub fn parse(bytes: &[u8]) -> Result<Self, SignedPolicyError> {
        let split = bytes.split_last_chunk::<SIGNATURE_BYTES>();
        let (signed, signature) = split.ok_or(SignedPolicyError::Format)?;
        let key = signed
            .strip_prefix(MAGIC)
            .and_then(<[u8]>::split_first_chunk);
        let (key, fields) = key.ok_or(SignedPolicyError::Format)?;
        let authority = AuthorityKey::from_bytes(*key);
        if !authority.has_signed(signed, signature) {
            return Err(SignedPolicyError::Signature);
        }
        let (cluster, version, text) = read_fields(fields).ok_or(SignedPolicyError::Format)?;
        Ok(Self {
            authority,
            cluster,
            version,
            text: text.into(),
            bytes: bytes.into(),
        })
    }

    /// Returns the version: the time of signing in seconds since the Unix epoch. So the policies of
    /// two authorities can be compared while one replaces the other.
    pub fn version(&self) -> u64 {
        self.version
    }

    /// Returns the rules.
    pub fn text(&self) -> &str {
        &self.text
    }

    /// Builds a policy. `sign` returns the signature of the bytes before it.
    pub(crate) fn signed<E>(
        authority: AuthorityKey,
        cluster: &ClusterName,
        version: u64,
        text: &str,
        sign: impl FnOnce(&[u8]) -> Result<Vec<u8>, E>,
    ) -> Result<Self, E> {
        let mut bytes = [MAGIC, authority.as_bytes()].concat();
        put_text(&mut bytes, cluster.as_str());
        bytes.extend(version.to_be_bytes());
        bytes.extend(text.as_bytes());
        bytes.extend(sign(&bytes)?);
        Ok(Self {
            authority,
            cluster: cluster.clone(),
            version,
            text: text.into(),
            bytes: bytes.into(),
        })
    }
}

fn read_fields(bytes: &[u8]) -> Option<(ClusterName, u64, &str)> {
    let (length, rest) = bytes.split_first()?;
    let (cluster, rest) = rest.split_at_checked((*length).into())?;
    let cluster = ClusterName::parse(str::from_utf8(cluster).ok()?).ok()?;
    let (version, text) = rest.split_first_chunk()?;
    let text = str::from_utf8(text).ok()?;
    let is_short = text.len() <= SignedPolicy::TEXT_BYTES_MAX;
    is_short.then_some((cluster, u64::from_be_bytes(*version), text))
}

/// A prefix that no other text signed by an authority has, and the format number.
const MAGIC: &[u8] = b"tidings-policy\x01";
