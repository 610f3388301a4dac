use std::sync::Arc;

use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair};
use rustls::SignatureScheme;
use rustls::crypto::aws_lc_rs::{default_provider, sign};
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};
use rustls::sign::SigningKey;

/// Signs with the key of a node's certificate.
///
/// Everyone who trusts the certificate's authority can check that the node wrote a record, also if
/// another node forwarded it. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Signer {
    key: Arc<dyn SigningKey>,
    chain: Arc<[CertificateDer<'static>]>,
}

/// A signature of a node's key, and its signature scheme.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Signature {
    /// The signature scheme, with its number in TLS 1.3.
    pub scheme: u16,
    /// The signature itself.
    pub bytes: Vec<u8>,
}

/// The key could not sign.
#[derive(Debug, thiserror::Error)]
#[error("the node's private key cannot sign")]
pub struct SignError(#[source] Option<rustls::Error>);

impl Signer {
    pub(crate) fn new(key: Arc<dyn SigningKey>, chain: &[CertificateDer<'static>]) -> Self {
        Self {
            key,
            chain: chain.into(),
        }
    }

    /// Returns the node's certificate, then the intermediates, if any.
    pub fn chain(&self) -> &[CertificateDer<'static>] {
        &self.chain
    }

    /// Returns whether signing or checking takes much longer than with Ed25519. A signature takes a
    /// millisecond with an RSA key of 2,048 bits and nine with 4,096 bits. A check takes
    /// milliseconds with P-384.
    pub fn is_slow(&self) -> bool {
        let fast = [
            SignatureScheme::ED25519,
            SignatureScheme::ECDSA_NISTP256_SHA256,
        ];
        self.key.choose_scheme(&fast).is_none()
    }

    /// Creates a signer with a new Ed25519 key, and returns the key's public half.
    ///
    /// Others accept its signatures once they have a statement about this public key that `self`
    /// has signed ([`VerifiedCertificate::delegated_to`](crate::VerifiedCertificate::delegated_to)).
    ///
    /// # Errors
    /// When the system has no random numbers.
    pub fn delegate(&self) -> Result<(Self, [u8; 32]), SignError> {
        let failed = |_| SignError(None);
        let pair = Ed25519KeyPair::generate().map_err(failed)?;
        let pkcs8 = pair.to_pkcs8().map_err(failed)?;
        let public_key = pair.public_key().as_ref().try_into();
        let key = sign::any_eddsa_type(&PrivatePkcs8KeyDer::from(pkcs8.as_ref()));
        let signer = Self {
            key: key.map_err(|error| SignError(Some(error)))?,
            chain: Arc::clone(&self.chain),
        };
        Ok((signer, public_key.map_err(|_| SignError(None))?))
    }

    /// Signs these bytes.
    ///
    /// # Errors
    /// When the key fails, or no known signature scheme fits its kind.
    pub fn sign(&self, message: &[u8]) -> Result<Signature, SignError> {
        let algorithms = default_provider().signature_verification_algorithms;
        let signer = self.key.choose_scheme(&algorithms.supported_schemes());
        let signer = signer.ok_or(SignError(None))?;
        let signed = signer.sign(message);
        Ok(Signature {
            scheme: signer.scheme().into(),
            bytes: signed.map_err(|error| SignError(Some(error)))?,
        })
    }
}
