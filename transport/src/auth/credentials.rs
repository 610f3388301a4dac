use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quinn::{ClientConfig, Connection, ServerConfig};
use rustls::CertificateError;
use rustls::pki_types::{ServerName, UnixTime};
use rustls::time_provider::TimeProvider;
use tidings_identity::{ClusterName, Identity, NodeId, Policies, Revocations, Validity};
use tokio::sync::Notify;
use tracing::warn;

use crate::auth::tls;
use crate::auth::tls::{ClusterVerifier, TlsError, TunnelTls};
use crate::net::WallClock;
use crate::{CloseCode, Config, Net, quic};

/// The certificate that a node presents, and the verifier for those of its peers. Both can be
/// renewed while the node runs.
pub(crate) struct Credentials {
    name: NodeId,
    pub(crate) cluster: ClusterName,
    clock: Arc<WallClock>,
    /// The revocations that the node knows.
    pub(crate) revocations: Revocations,
    pub(crate) policies: Policies,
    present: Mutex<Present>,
    /// Wakes the monitor of the certificates after a renewal.
    pub(crate) renewed: Notify,
}

struct Present {
    server: ServerConfig,
    client: ClientConfig,
    tunnel: TunnelTls,
    validity: Validity,
    verifier: Arc<ClusterVerifier>,
}

/// Why a transport refused another identity. It continues with its present one.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RenewError {
    /// The identity belongs to another node.
    #[error(
        "the certificate is for node {renewed}, but this node is {name}: restart the node to \
         change its name"
    )]
    Name {
        /// The name of this node.
        name: NodeId,
        /// The name in the identity.
        renewed: NodeId,
    },
    /// The identity belongs to another cluster.
    #[error(
        "the certificate is for cluster {renewed}, but this node is in {cluster}: restart the node \
         to change its cluster"
    )]
    Cluster {
        /// The cluster of this node.
        cluster: ClusterName,
        /// The cluster in the identity.
        renewed: ClusterName,
    },
    /// The identity cannot be used.
    #[error("the node's identity cannot be used")]
    Tls(#[from] TlsError),
}

impl Credentials {
    pub(crate) fn new(
        config: &Config,
        identity: &Identity,
        net: Arc<dyn Net>,
    ) -> Result<Self, TlsError> {
        let clock = Arc::new(WallClock(net));
        let revocations = Revocations::new(identity);
        let tls = tls::configs(identity, &revocations, clock.clone())?;
        warn_if_refused(&tls.verifier, identity, &clock);
        let server = quic::server(config, tls.server, clock.clone());
        let present = Present {
            client: quic::client(tls.client, &server),
            server,
            tunnel: tls.tunnel,
            validity: identity.validity(),
            verifier: tls.verifier,
        };
        Ok(Self {
            name: identity.name().clone(),
            cluster: identity.cluster().clone(),
            clock,
            revocations,
            policies: Policies::new(identity),
            present: Mutex::new(present),
            renewed: Notify::new(),
        })
    }

    /// Replaces the identity by another one of the same node. Handshakes under way continue
    /// with the old one.
    pub(crate) fn renew(&self, identity: &Identity) -> Result<(), RenewError> {
        let (name, cluster) = (identity.name(), identity.cluster());
        if *name != self.name {
            return Err(RenewError::Name {
                name: self.name.clone(),
                renewed: name.clone(),
            });
        }
        if *cluster != self.cluster {
            return Err(RenewError::Cluster {
                cluster: self.cluster.clone(),
                renewed: cluster.clone(),
            });
        }
        let tls = tls::configs(identity, &self.revocations, self.clock.clone())?;
        warn_if_refused(&tls.verifier, identity, &self.clock);
        let mut present = self.present.lock();
        // The rest of the configuration stays, and with it the Retry tokens that peers hold.
        present.server.crypto = Arc::new(tls.server);
        present.client = quic::client(tls.client, &present.server);
        present.tunnel = tls.tunnel;
        present.validity = identity.validity();
        present.verifier = tls.verifier;
        drop(present);
        self.revocations.trust(identity);
        self.policies.trust(identity);
        self.renewed.notify_one();
        Ok(())
    }

    pub(crate) fn client(&self) -> ClientConfig {
        self.present.lock().client.clone()
    }

    pub(crate) fn tunnel(&self) -> TunnelTls {
        self.present.lock().tunnel.clone()
    }

    /// Returns the present configuration for accepting connections.
    pub(crate) fn server(&self) -> ServerConfig {
        self.present.lock().server.clone()
    }

    /// Returns the period in which the node's own certificate is valid.
    pub(crate) fn validity(&self) -> Validity {
        self.present.lock().validity
    }

    /// Returns why the link to a peer with a certificate of this validity must end, or `None` if it
    /// may stay. Checks only revocation and expiry, which change without a renewal.
    pub(crate) fn rejection(&self, peer: &NodeId, validity: Validity) -> Option<CloseCode> {
        if self.revocations.is_revoked(peer, validity.not_before()) {
            return Some(CloseCode::Revoked);
        }
        let is_over = validity.is_over(self.clock.0.unix_time());
        is_over.then_some(CloseCode::Expired)
    }

    /// Like [`rejection`](Self::rejection), but repeats every check of a handshake,
    /// which takes longer.
    pub(crate) fn full_rejection(&self, connection: &Connection) -> Option<CloseCode> {
        let now = self.clock.current_time()?;
        let verifier = self.present.lock().verifier.clone();
        verifier.rejection(connection, now)
    }
}

/// Logs why other nodes refuse this identity, if they do. In a handshake this node would get only
/// a TLS alert, which is the same for many reasons.
fn warn_if_refused(verifier: &ClusterVerifier, identity: &Identity, clock: &WallClock) {
    let now = clock.current_time();
    if let Some(reason) = now.and_then(|now| refusal(verifier, identity, now)) {
        warn!(
            reason,
            "other nodes with the same authorities refuse this node's certificate"
        );
    }
}

/// Returns why nodes with the same authorities refuse this identity, or `None` if they accept it.
///
/// The expiry of the node's own certificate is left out, because the node reports it elsewhere.
fn refusal(verifier: &ClusterVerifier, identity: &Identity, now: UnixTime) -> Option<String> {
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
    use rustls::time_provider::DefaultTimeProvider;
    use tidings_identity::Authority;

    use super::*;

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
