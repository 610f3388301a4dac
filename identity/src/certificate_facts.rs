//! Facts about a certificate that decide whether and how nodes can use it.

use x509_parser::extensions::ParsedExtension;
use x509_parser::prelude::{FromDer, X509Certificate};
use x509_parser::public_key::PublicKey;

/// Returns whether a certificate is signed with its own key. Only authorities have such
/// certificates, and nobody needs one from a peer: it is trusted only if it is known already.
pub(crate) fn is_self_signed(der: &[u8]) -> bool {
    let Ok((_, certificate)) = X509Certificate::from_der(der) else {
        return false;
    };
    // An authority that changes its key signs a certificate for itself with the old one. The two
    // keys have different identifiers.
    let (mut subject_key, mut issuer) = (None, None);
    for extension in certificate.extensions() {
        match extension.parsed_extension() {
            ParsedExtension::SubjectKeyIdentifier(id) => subject_key = Some(id.0),
            ParsedExtension::AuthorityKeyIdentifier(by) => {
                issuer = by.key_identifier.as_ref().map(|id| id.0);
            }
            _ => {}
        }
    }
    certificate.subject().as_raw() == certificate.issuer().as_raw()
        && (issuer.is_none() || issuer == subject_key)
}

/// Returns the kind of a certificate's key if nodes cannot check its signatures.
pub(crate) fn unsupported_key(der: &[u8]) -> Option<String> {
    let (_, certificate) = X509Certificate::from_der(der).ok()?;
    let key = certificate.public_key();
    let algorithm = key.algorithm.algorithm.to_id_string();
    match key.parsed() {
        Ok(PublicKey::RSA(rsa)) => {
            let bits = rsa.key_size();
            (!RSA_BITS.contains(&bits)).then(|| format!("RSA with {bits} bits"))
        }
        Ok(PublicKey::EC(_)) => {
            let curve = key.algorithm.parameters.as_ref();
            let curve = curve.and_then(|curve| curve.as_oid().ok());
            match curve.map(|curve| curve.to_id_string()).as_deref() {
                Some(P256 | P384) => None,
                Some(P521) => Some("ECDSA with P-521".to_owned()),
                curve => Some(format!("ECDSA with curve {}", curve.unwrap_or("unknown"))),
            }
        }
        _ if algorithm == ED25519 => None,
        _ => Some(format!("algorithm {algorithm}")),
    }
}

/// The lengths of RSA keys whose signatures aws-lc checks.
const RSA_BITS: std::ops::RangeInclusive<usize> = 2_048..=8_192;

const ED25519: &str = "1.3.101.112";
const P256: &str = "1.2.840.10045.3.1.7";
const P384: &str = "1.3.132.0.34";
const P521: &str = "1.3.132.0.35";
