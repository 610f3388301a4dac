//! Finds out why other nodes refuse this node's certificate. In the handshake it would learn only a
//! TLS alert, which is the same for many reasons.

use std::time::Duration;

use rustls::CertificateError;
use rustls::pki_types::{ServerName, UnixTime};
use tidings_identity::Identity;

use crate::auth::tls::ClusterVerifier;

/// Returns why nodes with the same authorities refuse this identity, or `None` if they accept it.
///
/// The expiry of the node's own certificate is left out, because the node reports it elsewhere.
pub(crate) fn refusal(
    verifier: &ClusterVerifier,
    identity: &Identity,
    now: UnixTime,
) -> Option<String> {
    let unix_time = Duration::from_secs(now.as_secs());
    if identity.validity().is_over(unix_time) {
        return None;
    }
    let name = ServerName::try_from(identity.cluster().any_node()).ok()?;
    match verifier.verify_chain(&identity.chain(), &name, now) {
        Ok(()) => None,
        Err(rustls::Error::InvalidCertificate(error)) => Some(explain(&error)),
        Err(error) => Some(error.to_string()),
    }
}

fn explain(error: &CertificateError) -> String {
    use CertificateError::*;
    let reason = match error {
        Expired | ExpiredContext { .. } => "an intermediate certificate in node.pem has expired",
        NotValidYet | NotValidYetContext { .. } => {
            "it or an intermediate certificate is not valid yet: check the clock of this machine"
        }
        UnknownIssuer => {
            "no authority in ca.pem has issued it, or node.pem lacks an intermediate certificate"
        }
        BadSignature => {
            "the authority in ca.pem has the name of its issuer, but another key, or an RSA key \
             below 2048 bits"
        }
        InvalidPurpose | InvalidPurposeContext { .. } => {
            "it must allow both server and client authentication"
        }
        UnsupportedSignatureAlgorithmContext { .. }
        | UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            "an authority has signed with a key or algorithm that nodes do not support: use \
             Ed25519, ECDSA with P-256 or P-384, or RSA, with SHA-256 or longer hashes"
        }
        other => return other.to_string(),
    };
    reason.to_owned()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use rustls::time_provider::DefaultTimeProvider;
    use tidings_identity::{Authority, Revocations, Validity};

    use super::*;
    use crate::auth::tls;

    const NOW: Duration = Duration::from_secs(1_800_000_000);
    const HOUR: Duration = Duration::from_secs(3_600);

    /// Returns the refusal of a certificate of `issuer` by nodes that trust `trusted`.
    fn refused(issuer: &Authority, trusted: &Authority, begins: Duration) -> Option<String> {
        let validity = Validity::between(begins, begins + HOUR).unwrap();
        let node = issuer.issue(&"n1".parse().unwrap(), validity).unwrap();
        let ca = trusted.certificate_pem();
        let identity = Identity::from_pem(ca, &node.certificate_pem, &node.key_pem).unwrap();
        let revocations = Revocations::new(&identity);
        let tls = tls::configs(&identity, &revocations, Arc::new(DefaultTimeProvider)).unwrap();
        refusal(&tls.verifier, &identity, UnixTime::since_unix_epoch(NOW))
    }

    #[test]
    fn node_learns_why_others_refuse_its_certificate() {
        let validity = Validity::between(NOW - HOUR, NOW + HOUR).unwrap();
        let [prod, other] =
            ["prod", "other"].map(|c| Authority::create(&c.parse().unwrap(), validity).unwrap());
        assert_eq!(refused(&prod, &prod, NOW), None);
        let reason = refused(&prod, &prod, NOW + HOUR).unwrap();
        assert!(reason.contains("not valid yet"), "{reason}");
        let reason = refused(&prod, &other, NOW).unwrap();
        assert!(reason.contains("no authority in ca.pem"), "{reason}");
        // `log_expiry` reports this one.
        assert_eq!(refused(&prod, &prod, NOW - 2 * HOUR), None);
    }
}
