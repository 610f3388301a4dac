use std::sync::Arc;
use std::time::Duration;

use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{VerifierBuilderError, WebPkiClientVerifier};
use rustls::{RootCertStore, SignatureScheme};

use crate::{ClusterName, Signature, Subject, SubjectError, Validity, crypto_provider};

/// Checks certificates against the authorities of a cluster. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Trust {
    cluster: ClusterName,
    verifier: Arc<dyn ClientCertVerifier>,
    /// Also accepts the former authorities.
    past_verifier: Arc<dyn ClientCertVerifier>,
    algorithms: WebPkiSupportedAlgorithms,
}

/// A verified node certificate, which can verify signatures of its node.
#[derive(Debug, Clone)]
pub struct VerifiedCertificate {
    subject: Subject,
    validity: Validity,
    public_key: Vec<u8>,
    algorithms: WebPkiSupportedAlgorithms,
}

/// The certificates of the authorities cannot be used to check others.
#[derive(Debug, thiserror::Error)]
#[error("the certificates of the authorities cannot be used")]
pub struct AuthoritiesError(#[source] VerifierBuilderError);

/// A certificate was rejected.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TrustError {
    /// There is no certificate.
    #[error("there is no certificate")]
    Empty,
    /// The cluster's authority did not sign it, it is not valid now, or it is not for a node.
    #[error("the certificate is not valid now, or not for a node of this cluster")]
    Invalid(#[source] rustls::Error),
    /// The certificate does not name its node.
    #[error("the certificate does not name a node")]
    Subject(#[from] SubjectError),
    /// The certificate is for another cluster.
    #[error("the certificate is for cluster {0}")]
    Cluster(ClusterName),
}

impl Trust {
    pub(crate) fn new(
        cluster: ClusterName,
        roots: Arc<RootCertStore>,
        past_roots: Arc<RootCertStore>,
    ) -> Result<Self, AuthoritiesError> {
        let provider = Arc::new(crypto_provider());
        let verifier = |roots| {
            WebPkiClientVerifier::builder_with_provider(roots, Arc::clone(&provider))
                .build()
                .map_err(AuthoritiesError)
        };
        Ok(Self {
            cluster,
            verifier: verifier(roots)?,
            past_verifier: verifier(past_roots)?,
            algorithms: default_provider().signature_verification_algorithms,
        })
    }

    /// Lets the certificates that it has checked verify the signatures of their nodes with these algorithms.
    /// A simulation of many nodes can thus verify each signature only once.
    #[doc(hidden)]
    pub fn with_algorithms(self, algorithms: WebPkiSupportedAlgorithms) -> Self {
        Self { algorithms, ..self }
    }

    /// Checks a node's certificate, followed by the intermediates up to the authority, if any.
    ///
    /// `unix_time` is the current time since the Unix epoch.
    ///
    /// # Errors
    /// When the certificate is not valid in this cluster at that time.
    pub fn check(
        &self,
        chain: &[CertificateDer<'_>],
        unix_time: Duration,
    ) -> Result<VerifiedCertificate, TrustError> {
        self.check_with(&*self.verifier, chain, unix_time)
    }

    /// Like [`check`](Self::check), for a signature that was made at `unix_time`. The certificate may be
    /// from an authority that has been replaced since.
    ///
    /// # Errors
    /// As [`check`](Self::check).
    pub fn check_past(
        &self,
        chain: &[CertificateDer<'_>],
        unix_time: Duration,
    ) -> Result<VerifiedCertificate, TrustError> {
        self.check_with(&*self.past_verifier, chain, unix_time)
    }

    fn check_with(
        &self,
        verifier: &dyn ClientCertVerifier,
        chain: &[CertificateDer<'_>],
        unix_time: Duration,
    ) -> Result<VerifiedCertificate, TrustError> {
        let (certificate, intermediates) = chain.split_first().ok_or(TrustError::Empty)?;
        let now = UnixTime::since_unix_epoch(unix_time);
        verifier
            .verify_client_cert(certificate, intermediates, now)
            .map_err(TrustError::Invalid)?;
        let (subject, validity, public_key) = Subject::with_key(certificate)?;
        if subject.cluster != self.cluster {
            return Err(TrustError::Cluster(subject.cluster));
        }
        Ok(VerifiedCertificate {
            subject,
            validity,
            public_key,
            algorithms: self.algorithms,
        })
    }
}

impl VerifiedCertificate {
    /// Returns the node and cluster in the certificate.
    pub fn subject(&self) -> &Subject {
        &self.subject
    }

    /// Returns the period in which the certificate is valid.
    pub fn validity(&self) -> Validity {
        self.validity
    }

    /// Returns the same certificate, but with this Ed25519 key in place of its own.
    ///
    /// The caller must have checked that the certificate's own key has signed for the other one.
    pub fn delegated_to(&self, public_key: [u8; 32]) -> Self {
        Self {
            public_key: public_key.into(),
            ..self.clone()
        }
    }

    /// Returns whether `signature` is the signature of `message` by this certificate's key.
    pub fn has_signed(&self, message: &[u8], signature: &Signature) -> bool {
        let scheme = SignatureScheme::from(signature.scheme);
        let mapping = self.algorithms.mapping.iter();
        let of_scheme = mapping.filter(|(of, _)| *of == scheme);
        let mut algorithms = of_scheme.flat_map(|(_, algorithms)| *algorithms);
        let (key, signature) = (&self.public_key, &signature.bytes);
        algorithms.any(|one| one.verify_signature(key, message, signature).is_ok())
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::test_fixtures::{HOUR, NOW, authority};
    use crate::{Authority, Identity, Signer};

    fn identity(authority: &Authority, node: &str) -> Identity {
        let validity = Validity::between(NOW, NOW + HOUR).unwrap();
        let node = authority.issue(&node.parse().unwrap(), validity).unwrap();
        let ca = authority.certificate_pem();
        Identity::from_pem(ca, &node.certificate_pem, &node.key_pem).unwrap()
    }

    fn chain(signer: &Signer) -> Vec<CertificateDer<'static>> {
        signer.chain().to_vec()
    }

    #[test]
    fn certificate_verifies_the_signatures_of_its_node() {
        let authority = authority("c");
        let (one, other) = (identity(&authority, "n1"), identity(&authority, "n2"));
        let trust = other.trust().unwrap();
        let certified = trust.check(&chain(&one.signer()), NOW).unwrap();
        assert_eq!(certified.subject().node.as_str(), "n1");
        let validity = Validity::between(NOW, NOW + HOUR).unwrap();
        assert_eq!(certified.validity(), validity);
        let signature = one.signer().sign(b"so it is").unwrap();
        assert!(certified.has_signed(b"so it is", &signature));
        let (delegate, public_key) = one.signer().delegate().unwrap();
        let by_delegate = delegate.sign(b"so it is").unwrap();
        assert!(!certified.has_signed(b"so it is", &by_delegate));
        let delegated = certified.delegated_to(public_key);
        assert!(delegated.has_signed(b"so it is", &by_delegate));
        assert!(!delegated.has_signed(b"so it is", &signature));
        assert_eq!(delegated.validity(), certified.validity());
        assert!(!certified.has_signed(b"so it was", &signature));
        let forged = other.signer().sign(b"so it is").unwrap();
        assert!(!certified.has_signed(b"so it is", &forged));
        let unknown = Signature {
            scheme: 0,
            ..signature
        };
        assert!(!certified.has_signed(b"so it is", &unknown));
    }

    #[test]
    fn a_certificate_counts_in_its_cluster_and_its_time_only() {
        let of_c = authority("c");
        let node = identity(&of_c, "n1");
        let trust = node.trust().unwrap();
        let signer = node.signer();
        assert!(trust.check(&chain(&signer), NOW).is_ok());
        for time in [NOW - 2 * HOUR, NOW + 2 * HOUR] {
            let refused = trust.check(&chain(&signer), time);
            assert_matches!(refused, Err(TrustError::Invalid(_)));
        }
        assert_matches!(trust.check(&[], NOW), Err(TrustError::Empty));
        let stranger = identity(&authority("c"), "n1").signer();
        let refused = trust.check(&chain(&stranger), NOW);
        assert_matches!(refused, Err(TrustError::Invalid(_)));
    }
}
