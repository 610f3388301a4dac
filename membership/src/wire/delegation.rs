//! Lets an Ed25519 key sign the records of one incarnation.
//!
//! A signature with an RSA key takes milliseconds, and a node signs thousands of records. So a node
//! with such a key makes another one for each incarnation, and signs a *delegation* with the key of
//! its certificate. Peers check the delegation with the certificate, and then the records with the
//! new key.

use chitchat::Serializable;
use tidings_identity::{NodeRun, SignError, Signature, Signer, VerifiedCertificate};

use crate::wire::write_run;

/// A public key, with the signature of the certificate's key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Delegation {
    public_key: [u8; 32],
    signature: Signature,
}

impl Delegation {
    /// Creates a key for this incarnation. Returns its signer, and the delegation for peers.
    pub(crate) fn create(
        cluster: &str,
        node: &NodeRun,
        signer: &Signer,
    ) -> Result<(Signer, Self), SignError> {
        let (delegate, public_key) = signer.delegate()?;
        let signature = signer.sign(&statement(cluster, node, &public_key))?;
        let delegation = Self {
            public_key,
            signature,
        };
        Ok((delegate, delegation))
    }

    /// Returns the certificate with the new key, if the certificate's own key has signed this
    /// delegation for the incarnation.
    pub(crate) fn apply(
        &self,
        cluster: &str,
        node: &NodeRun,
        certified: &VerifiedCertificate,
    ) -> Option<VerifiedCertificate> {
        let statement = statement(cluster, node, &self.public_key);
        let is_signed = certified.has_signed(&statement, &self.signature);
        is_signed.then(|| certified.delegated_to(self.public_key))
    }

    /// Parses a delegation. Returns `None` for a certificate, which begins with another byte.
    pub(crate) fn read(bytes: &[u8]) -> Option<Self> {
        let (&format, rest) = bytes.split_first()?;
        let (public_key, rest) = rest.split_first_chunk()?;
        let (scheme, signature) = rest.split_first_chunk()?;
        (format == FORMAT).then(|| Self {
            public_key: *public_key,
            signature: Signature {
                scheme: u16::from_be_bytes(*scheme),
                bytes: signature.to_vec(),
            },
        })
    }

    pub(crate) fn write(&self) -> Vec<u8> {
        let scheme = self.signature.scheme.to_be_bytes();
        [
            &[FORMAT],
            &self.public_key[..],
            &scheme,
            &self.signature.bytes,
        ]
        .concat()
    }
}

/// The bytes that the certificate's key signs.
fn statement(cluster: &str, node: &NodeRun, public_key: &[u8; 32]) -> Vec<u8> {
    let mut bytes = DOMAIN.to_vec();
    cluster.serialize(&mut bytes);
    write_run(node, &mut bytes);
    bytes.extend(public_key);
    bytes
}

/// A prefix that keeps signatures for other purposes from being valid here.
const DOMAIN: &[u8] = b"tidings key 1\0";
/// No certificate begins with this byte. So a node that does not know delegations takes one for a
/// certificate that is not valid, and ignores the state without blaming its sender.
const FORMAT: u8 = 1;
