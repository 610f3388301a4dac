//! Certificates that say that their authority may renew them.
//!
//! So an authority that has lost its records can tell them from those that were made by hand, whose
//! end must stay their end.

use std::time::Duration;

use rustls::pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::authority::{Authority, LEASE_UNIT, RENEWABLE_UNIT};
use crate::{AuthorityKey, Identity, NodeId, Subject, Validity};

/// The content of a certificate from [`Authority::issue_renewable`] or [`Authority::issue_leased`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Renewable {
    /// The node.
    pub node: NodeId,
    /// The public half of its Ed25519 key.
    pub public_key: [u8; 32],
    /// The period in which the certificate is valid.
    pub validity: Validity,
    /// How long each certificate lasts, if the name is leased.
    pub lease: Option<Duration>,
}

impl Authority {
    /// Reads a certificate in PEM. Returns none unless this authority has issued it as renewable.
    pub fn read_renewable(&self, pem: &[u8]) -> Option<Renewable> {
        let der = CertificateDer::from_pem_slice(pem).ok()?;
        let (_, certificate) = X509Certificate::from_der(&der).ok()?;
        let mut units = certificate.subject().iter_organizational_unit();
        let lease = match units.next()?.as_str().ok()? {
            RENEWABLE_UNIT => None,
            unit => Some(Duration::from_secs(
                unit.strip_prefix(LEASE_UNIT)?.parse().ok()?,
            )),
        };
        if !self.public_key()?.has_issued(&der) {
            return None;
        }
        let (subject, validity) = Subject::with_validity(&der).ok()?;
        Some(Renewable {
            node: subject.node,
            public_key: *AuthorityKey::of_certificate(&der)?.as_bytes(),
            validity,
            lease,
        })
    }
}

impl Identity {
    /// Whether the node is ephemeral: its certificate says that its name is leased.
    pub fn is_ephemeral(&self) -> bool {
        self.unit().is_some_and(|unit| unit.starts_with(LEASE_UNIT))
    }

    /// Returns the node's public key if its certificate says that it is [`Renewable`].
    pub fn renewable_key(&self) -> Option<[u8; 32]> {
        let key = *AuthorityKey::of_certificate(self.chain().first()?)?.as_bytes();
        (self.unit()? == RENEWABLE_UNIT || self.is_ephemeral()).then_some(key)
    }

    fn unit(&self) -> Option<String> {
        let der = self.chain().into_iter().next()?;
        let (_, certificate) = X509Certificate::from_der(&der).ok()?;
        let mut units = certificate.subject().iter_organizational_unit();
        Some(units.next()?.as_str().ok()?.to_owned())
    }
}

#[cfg(test)]
mod tests {
    use crate::test_fixtures::{authority, validity};

    #[test]
    fn only_renewable_certificates_of_this_authority_are_read() {
        let (ours, node) = (authority("c"), "n1".parse().unwrap());
        let renewable = ours.issue_renewable(&node, [7; 32], validity()).unwrap();
        let read = ours.read_renewable(renewable.as_bytes()).unwrap();
        assert_eq!((&read.node, read.public_key), (&node, [7; 32]));
        assert_eq!(authority("c").read_renewable(renewable.as_bytes()), None);
        let lease = std::time::Duration::from_secs(60);
        let leased = ours
            .issue_leased(&node, [7; 32], validity(), lease)
            .unwrap();
        let leased = ours.read_renewable(leased.as_bytes()).unwrap();
        assert_eq!((read.lease, leased.lease), (None, Some(lease)));
        let by_hand = ours.issue(&node, validity()).unwrap().certificate_pem;
        assert_eq!(ours.read_renewable(by_hand.as_bytes()), None);
    }
}
