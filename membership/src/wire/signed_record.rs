//! Signed records, which other nodes can forward.
//!
//! A *record* is a value in gossip: a text, a dot, and a *seal* in base64 (standard alphabet,
//! no padding). The seal has one byte for its format (1), the 16 bytes of a [`StateChecksum`], the
//! signature scheme as in TLS 1.3 (two bytes, high byte first), and the signature.
//! [`SignedContent`] defines what is signed.

use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD as BASE64;
use chitchat::Serializable;
use rustls_pki_types::CertificateDer;
use tidings_identity::{
    NodeRun, SignError, Signature, Signer, Subject, Validity, VerifiedCertificate,
};

use crate::wire::delegation::Delegation;
use crate::wire::message_error::MessageError;
use crate::wire::reader::Reader;
use crate::wire::write_run;

/// A checksum of all keys in a node's state and their versions. It differs if
/// a key is missing or outdated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct StateChecksum([u8; SUM_BYTES]);

/// The content that a node signs when it writes a record.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SignedContent<'a> {
    pub(crate) cluster: &'a str,
    pub(crate) node: &'a NodeRun,
    pub(crate) key: &'a str,
    pub(crate) version: u64,
    /// The checksum of the state including this record.
    pub(crate) sum: StateChecksum,
    pub(crate) text: &'a str,
}

/// A parsed record. Its signature has not been checked.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Record<'a> {
    pub(crate) text: &'a str,
    pub(crate) sum: StateChecksum,
    signature: Signature,
}

impl StateChecksum {
    /// Computes the checksum of these keys and versions. If a key occurs twice, the first entry applies.
    pub(crate) fn of_latest<'a>(versions: impl IntoIterator<Item = (&'a str, u64)>) -> Self {
        let mut versions = Vec::from_iter(versions);
        // The sort is stable, so an update stays before the old version.
        versions.sort_by_key(|&(key, _)| key);
        versions.dedup_by_key(|&mut (key, _)| key);
        Self::of(versions)
    }

    /// Computes the checksum of these keys and versions, which are sorted by key.
    pub(crate) fn of<'a>(versions: impl IntoIterator<Item = (&'a str, u64)>) -> Self {
        // Hashes one buffer, which is fast: a state has many keys, and each
        // change needs a new checksum.
        let mut bytes = Vec::with_capacity(SUMMED_BYTES);
        for (key, version) in versions {
            // A zero byte ends each key. This is unambiguous, because no key contains one.
            bytes.extend(key.as_bytes());
            bytes.push(0);
            bytes.extend(version.to_le_bytes());
        }
        Self(first(digest(&SHA256, &bytes).as_ref()))
    }
}

impl SignedContent<'_> {
    pub(crate) fn record(&self, signer: &Signer) -> Result<String, SignError> {
        let signature = signer.sign(&self.bytes())?;
        let mut seal = vec![FORMAT];
        seal.extend(self.sum.0);
        seal.extend(signature.scheme.to_be_bytes());
        seal.extend(signature.bytes);
        let mut record = self.text.to_owned();
        record.push(DOT);
        BASE64.encode_string(seal, &mut record);
        Ok(record)
    }

    /// Whether the key of this certificate signed this record of the statement.
    pub(crate) fn is_of(&self, certified: &VerifiedCertificate, record: &Record<'_>) -> bool {
        certified.has_signed(&self.bytes(), &record.signature)
    }

    /// The signed bytes.
    fn bytes(&self) -> Vec<u8> {
        let mut bytes = DOMAIN.to_vec();
        self.cluster.serialize(&mut bytes);
        write_run(self.node, &mut bytes);
        self.key.serialize(&mut bytes);
        self.version.serialize(&mut bytes);
        bytes.extend(self.sum.0);
        bytes.extend(digest(&SHA256, self.text.as_bytes()).as_ref());
        bytes
    }
}

impl<'a> Record<'a> {
    /// Parses a value as a record. Returns `None` if it is malformed.
    pub(crate) fn read(value: &'a str) -> Option<Self> {
        let (text, seal) = value.rsplit_once(DOT)?;
        let seal = BASE64.decode(seal).ok()?;
        let (&format, seal) = seal.split_first()?;
        let (sum, seal) = seal.split_first_chunk()?;
        let (scheme, signature) = seal.split_first_chunk()?;
        let signature = Signature {
            scheme: u16::from_be_bytes(*scheme),
            bytes: signature.to_vec(),
        };
        let sum = StateChecksum(*sum);
        (format == FORMAT).then_some(Self {
            text,
            sum,
            signature,
        })
    }
}

pub(crate) fn text(value: &str) -> &str {
    value.rsplit_once(DOT).map_or(value, |(text, _)| text)
}

/// The certificate of a node and its intermediates, and the delegation in front of them, if any.
pub(crate) type ShownChain = (Option<Delegation>, Vec<CertificateDer<'static>>);

/// Parses the certificates in the text of a record.
pub(crate) fn read_chain(text: &str) -> Result<ShownChain, MessageError> {
    let bytes = BASE64.decode(text).map_err(|_| MessageError::Seal)?;
    let from = &mut Reader::new(&bytes);
    let (mut delegation, mut chain) = (None, Vec::new());
    while from.left() > 0 {
        let len = from.u16()?;
        let part = from.bytes(len.into())?;
        if delegation.is_none() && chain.is_empty() {
            delegation = Delegation::read(part);
            if delegation.is_some() {
                continue;
            }
        }
        chain.push(CertificateDer::from(part.to_vec()));
    }
    Ok((delegation, chain))
}

/// Returns the validity period of the certificate in the text of a record.
pub(crate) fn shown_validity(text: &str) -> Option<Validity> {
    let (_, chain) = read_chain(text).ok()?;
    let (_, validity) = Subject::with_validity(chain.first()?).ok()?;
    Some(validity)
}

/// Returns the text of a record with these certificates, after the delegation, if there is one.
pub(crate) fn write_chain(delegation: Option<&Delegation>, chain: &[CertificateDer<'_>]) -> String {
    let delegation = delegation.map(Delegation::write);
    let certificates = chain.iter().map(|certificate| &certificate[..]);
    let mut bytes = Vec::new();
    for part in delegation.as_deref().into_iter().chain(certificates) {
        // A longer certificate would not fit into the record anyway.
        let len = u16::try_from(part.len()).unwrap_or(u16::MAX);
        bytes.extend(len.to_le_bytes());
        bytes.extend(part);
    }
    BASE64.encode(bytes)
}

pub(crate) fn first<const N: usize>(digest: &[u8]) -> [u8; N] {
    let mut first = [0; N];
    first.copy_from_slice(&digest[..N]);
    first
}

/// The longest seal with its dot. It has room for a 4,096-bit RSA signature.
pub(crate) const SEAL_BYTES_MAX: usize = 720;

/// A prefix that keeps signatures for other purposes from being valid here.
const DOMAIN: &[u8] = b"tidings record 1\0";
const FORMAT: u8 = 1;
const SUM_BYTES: usize = 16;
/// The length of the keys and versions of a state that uses all buckets.
const SUMMED_BYTES: usize = 16 << 10;
/// Separates the text from the seal. Texts contain none, but the parser splits at the last one.
const DOT: char = '.';

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signature_in_another_format_is_refused_and_not_misread() {
        let record = |format: u8| {
            let seal = [&[format][..], &[0; SUM_BYTES + 2 + 64]].concat();
            format!("text.{}", BASE64.encode(seal))
        };
        assert!(Record::read(&record(FORMAT)).is_some());
        for format in [0, FORMAT + 1, u8::MAX] {
            assert!(Record::read(&record(format)).is_none(), "{format}");
        }
    }
}
