use std::fmt;

use aws_lc_rs::signature::{ED25519, UnparsedPublicKey};
use x509_parser::oid_registry::OID_SIG_ED25519;
use x509_parser::prelude::{FromDer, X509Certificate};

/// The public half of an authority's Ed25519 key, which verifies the authority's signatures.
#[derive(derive_more::Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[debug("{self}")]
pub struct AuthorityKey([u8; Self::BYTES]);

impl AuthorityKey {
    /// The length in bytes.
    pub const BYTES: usize = 32;

    /// Wraps these bytes as a key. An invalid key is noticed only when no signature matches it.
    pub fn from_bytes(bytes: [u8; Self::BYTES]) -> Self {
        Self(bytes)
    }

    /// Returns the key of a DER certificate, or `None` if it cannot be read or is not Ed25519.
    pub(crate) fn of_certificate(der: &[u8]) -> Option<Self> {
        let (_, certificate) = X509Certificate::from_der(der).ok()?;
        let key = certificate.public_key();
        let is_ed25519 = key.algorithm.algorithm == OID_SIG_ED25519;
        let bytes = key.subject_public_key.data.as_ref();
        is_ed25519.then(|| bytes.try_into().ok().map(Self))?
    }

    /// Returns the bytes of the key.
    pub fn as_bytes(&self) -> &[u8; Self::BYTES] {
        &self.0
    }

    /// Returns whether this key has signed a DER certificate.
    pub(crate) fn has_issued(&self, der: &[u8]) -> bool {
        X509Certificate::from_der(der).is_ok_and(|(_, certificate)| {
            self.has_signed(
                certificate.tbs_certificate.as_ref(),
                &certificate.signature_value.data,
            )
        })
    }

    /// Returns whether `signature` is this key's signature of `message`.
    pub(crate) fn has_signed(&self, message: &[u8], signature: &[u8]) -> bool {
        let key = UnparsedPublicKey::new(&ED25519, &self.0);
        key.verify(message, signature).is_ok()
    }
}

impl fmt::Display for AuthorityKey {
    /// Writes the first 8 bytes, which are enough to tell keys apart.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut first = self.0[..8].iter();
        first.try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}
