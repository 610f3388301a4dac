//! The encryption of links, and the check of who may form one.
//!
//! Links use TLS 1.3 only, with certificates on both sides. There are no session tickets and no
//! resumption, and so no early data: each link authenticates both ends anew. A peer's name comes
//! from its certificate. The certificate must belong to this cluster, because one authority may
//! serve several, and must not be revoked.

use std::sync::Arc;

use quinn::crypto::rustls::{NoInitialCipherSuite, QuicClientConfig, QuicServerConfig};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{Resumption, WebPkiServerVerifier};
use rustls::crypto::aws_lc_rs::{cipher_suite, kx_group};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{VerifierBuilderError, WebPkiClientVerifier};
use rustls::time_provider::TimeProvider;
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, SignatureScheme};
use tidings_identity::{ClusterName, Identity, NodeId, Revocations, Subject, Validity};

use crate::CloseCode;

/// Why the identity cannot be used for links.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TlsError {
    /// The certificates of the authorities cannot be used.
    #[error("the authority's certificate cannot be used")]
    Roots(#[source] VerifierBuilderError),
    /// The node's certificate and key cannot be used.
    #[error("the node's certificate cannot be used")]
    Certificate(#[source] rustls::Error),
    /// The cryptography provider lacks the cipher suite that QUIC needs.
    #[error("the crypto provider lacks the cipher suite that quic needs")]
    Suite(#[source] NoInitialCipherSuite),
}

/// The configuration of both roles of an endpoint, and the verifier that both use.
pub(crate) struct Tls {
    pub(crate) server: QuicServerConfig,
    pub(crate) client: QuicClientConfig,
    pub(crate) tunnel: TunnelTls,
    pub(crate) verifier: Arc<ClusterVerifier>,
}

/// The configuration of both ends of a TCP tunnel.
#[derive(Clone)]
pub(crate) struct TunnelTls {
    pub(crate) server: Arc<rustls::ServerConfig>,
    pub(crate) client: Arc<rustls::ClientConfig>,
}

/// Creates the TLS configuration for an identity. It refuses certificates that are
/// in `revocations`.
pub(crate) fn configs(
    identity: &Identity,
    revocations: &Revocations,
    time: Arc<dyn TimeProvider>,
) -> Result<Tls, TlsError> {
    let mut provider = tidings_identity::crypto_provider();
    // A dialler sends a key for both groups, so a peer that has only X25519 needs no second round trip.
    // The slow P-384 is left out, because an acceptor of rustls would prefer it to X25519.
    provider.kx_groups = vec![kx_group::X25519MLKEM768, kx_group::X25519];
    // AES-128 is faster than AES-256, and as strong as X25519.
    let suites = &mut provider.cipher_suites;
    suites.sort_by_key(|suite| *suite != cipher_suite::TLS13_AES_128_GCM_SHA256);
    let provider = Arc::new(provider);
    let versions = &[&rustls::version::TLS13];
    let roots = || identity.roots();
    let verifier = Arc::new(ClusterVerifier {
        cluster: identity.cluster().clone(),
        revocations: revocations.clone(),
        clients: WebPkiClientVerifier::builder_with_provider(roots(), provider.clone())
            .build()
            .map_err(TlsError::Roots)?,
        servers: WebPkiServerVerifier::builder_with_provider(roots(), provider.clone())
            .build()
            .map_err(TlsError::Roots)?,
    });

    let mut server = rustls::ServerConfig::builder_with_details(provider.clone(), time.clone())
        .with_protocol_versions(versions)
        .map_err(TlsError::Certificate)?
        .with_client_cert_verifier(verifier.clone())
        .with_single_cert(identity.chain(), identity.key())
        .map_err(TlsError::Certificate)?;
    server.alpn_protocols = vec![ALPN.to_vec()];
    server.send_tls13_tickets = 0;

    let mut client = rustls::ClientConfig::builder_with_details(provider, time)
        .with_protocol_versions(versions)
        .map_err(TlsError::Certificate)?
        .dangerous()
        .with_custom_certificate_verifier(verifier.clone())
        .with_client_auth_cert(identity.chain(), identity.key())
        .map_err(TlsError::Certificate)?;
    client.alpn_protocols = vec![ALPN.to_vec()];
    client.resumption = Resumption::disabled();

    let (mut tunnel_server, mut tunnel_client) = (server.clone(), client.clone());
    tunnel_server.alpn_protocols = vec![TUNNEL_ALPN.to_vec()];
    tunnel_client.alpn_protocols = vec![TUNNEL_ALPN.to_vec()];
    Ok(Tls {
        tunnel: TunnelTls {
            server: Arc::new(tunnel_server),
            client: Arc::new(tunnel_client),
        },
        server: server.try_into().map_err(TlsError::Suite)?,
        client: client.try_into().map_err(TlsError::Suite)?,
        verifier,
    })
}

/// Returns the peer's name and the validity of its certificate, which the handshake has verified.
pub(crate) fn peer(connection: &quinn::Connection) -> Option<(NodeId, Validity)> {
    subject(&chain(connection)?)
}

/// Returns the name and the validity in the first certificate of a chain.
pub(crate) fn subject(chain: &[CertificateDer<'_>]) -> Option<(NodeId, Validity)> {
    let (subject, validity) = Subject::with_validity(chain.first()?).ok()?;
    Some((subject.node, validity))
}

fn chain(connection: &quinn::Connection) -> Option<Vec<CertificateDer<'static>>> {
    let identity = connection.peer_identity()?;
    let chain = identity.downcast::<Vec<CertificateDer<'static>>>().ok()?;
    Some(*chain)
}

/// Extends the standard verification: the certificate must name a node of this cluster, and
/// must not be revoked.
#[derive(Debug)]
pub(crate) struct ClusterVerifier {
    cluster: ClusterName,
    revocations: Revocations,
    clients: Arc<dyn ClientCertVerifier>,
    servers: Arc<WebPkiServerVerifier>,
}

impl ClusterVerifier {
    /// Returns why the node would no longer accept the peer of a connection, or `None` if it would.
    /// A certificate that is not valid yet is accepted: it was valid in the handshake, so the clock
    /// has stepped back since.
    pub(crate) fn rejection(
        &self,
        connection: &quinn::Connection,
        now: UnixTime,
    ) -> Option<CloseCode> {
        let chain = chain(connection);
        let Some((end_entity, intermediates)) = chain.as_deref().and_then(<[_]>::split_first)
        else {
            return Some(CloseCode::Unauthenticated);
        };
        // Every node certificate is valid for both roles, so this check covers both.
        use CertificateError::*;
        match self.verify_client_cert(end_entity, intermediates, now) {
            Ok(_) => None,
            Err(rustls::Error::InvalidCertificate(error)) => match error {
                NotValidYet | NotValidYetContext { .. } => None,
                Revoked => Some(CloseCode::Revoked),
                Expired | ExpiredContext { .. } => Some(CloseCode::Expired),
                _ => Some(CloseCode::Unauthenticated),
            },
            Err(_) => Some(CloseCode::Unauthenticated),
        }
    }

    /// Checks a certificate and its intermediates in both roles of a link, but neither its cluster
    /// nor whether it is revoked.
    pub(crate) fn verify_chain(
        &self,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        now: UnixTime,
    ) -> Result<(), rustls::Error> {
        let (end_entity, intermediates) = chain
            .split_first()
            .ok_or(rustls::Error::NoCertificatesPresented)?;
        self.clients
            .verify_client_cert(end_entity, intermediates, now)?;
        self.servers
            .verify_server_cert(end_entity, intermediates, name, &[], now)?;
        Ok(())
    }

    /// Checks that a certificate names a node of this cluster and is not revoked. Otherwise the
    /// peer gets the alert `access_denied`, which nothing else in a handshake causes, or
    /// `certificate_revoked`.
    fn check_node(&self, certificate: &CertificateDer<'_>) -> Result<(), rustls::Error> {
        let (subject, validity) = match Subject::with_validity(certificate) {
            Ok(read) if read.0.cluster == self.cluster => read,
            _ => return Err(CertificateError::ApplicationVerificationFailure.into()),
        };
        let not_before = validity.not_before();
        if self.revocations.is_revoked(&subject.node, not_before) {
            return Err(CertificateError::Revoked.into());
        }
        Ok(())
    }
}

/// The methods of both verifier traits that a standard verifier implements.
macro_rules! signatures_as {
    ($stock:ident) => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, rustls::Error> {
            self.$stock
                .verify_tls12_signature(message, certificate, signature)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, rustls::Error> {
            self.$stock
                .verify_tls13_signature(message, certificate, signature)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.$stock.supported_verify_schemes()
        }
    };
}

impl ClientCertVerifier for ClusterVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.clients.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        let verified = self
            .clients
            .verify_client_cert(end_entity, intermediates, now)?;
        self.check_node(end_entity)?;
        Ok(verified)
    }

    signatures_as!(clients);
}

impl ServerCertVerifier for ClusterVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        // Check the cluster even if the name does not match. A node of another cluster is then
        // refused for its cluster, and not for the name under which it was dialled.
        let verified = self.servers.verify_server_cert(
            end_entity,
            intermediates,
            server_name,
            ocsp_response,
            now,
        );
        match verified {
            Ok(verified) => self.check_node(end_entity).map(|()| verified),
            Err(rustls::Error::InvalidCertificate(
                error @ (CertificateError::NotValidForName
                | CertificateError::NotValidForNameContext { .. }),
            )) => {
                self.check_node(end_entity)?;
                Err(error.into())
            }
            Err(error) => Err(error),
        }
    }

    signatures_as!(servers);
}

const ALPN: &[u8] = b"tidings/1";
pub(crate) const TUNNEL_ALPN: &[u8] = b"tidings-tunnel/1";

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rustls::time_provider::DefaultTimeProvider;
    use rustls::{
        ClientConfig, ClientConnection, NamedGroup, RootCertStore, ServerConfig, ServerConnection,
    };
    use tidings_identity::Authority;

    use super::*;

    fn tunnel_tls() -> TunnelTls {
        let validity = Validity::between(Duration::ZERO, Duration::from_secs(3_600)).unwrap();
        let authority = Authority::create(&"prod".parse().unwrap(), validity).unwrap();
        let node = authority.issue(&"n1".parse().unwrap(), validity).unwrap();
        let ca = authority.certificate_pem();
        let identity = Identity::from_pem(ca, &node.certificate_pem, &node.key_pem).unwrap();
        let revocations = Revocations::new(&identity);
        let tls = configs(&identity, &revocations, Arc::new(DefaultTimeProvider));
        tls.unwrap().tunnel
    }

    /// Returns the group that the first message decides. After a request to retry, there is none yet.
    fn first_group(client: Arc<ClientConfig>, server: Arc<ServerConfig>) -> Option<NamedGroup> {
        let mut dialler = ClientConnection::new(client, "n1".try_into().unwrap()).unwrap();
        let mut acceptor = ServerConnection::new(server).unwrap();
        let mut hello = Vec::new();
        dialler.write_tls(&mut hello).unwrap();
        acceptor.read_tls(&mut &hello[..]).unwrap();
        acceptor.process_new_packets().unwrap();
        Some(acceptor.negotiated_key_exchange_group()?.name())
    }

    #[test]
    fn nodes_agree_to_the_post_quantum_exchange_without_a_retry() {
        let tls = tunnel_tls();
        let group = first_group(tls.client, tls.server);
        assert_eq!(group, Some(NamedGroup::X25519MLKEM768));
    }

    #[test]
    fn peer_with_only_x25519_needs_no_retry_in_either_role() {
        let tls = tunnel_tls();
        let mut provider = tidings_identity::crypto_provider();
        provider.kx_groups = vec![kx_group::X25519];
        let provider = Arc::new(provider);
        let dialler = ClientConfig::builder_with_provider(provider.clone())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(RootCertStore::empty())
            .with_no_client_auth();
        let acceptor = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_cert_resolver(tls.server.cert_resolver.clone());
        for (client, server) in [(dialler.into(), tls.server), (tls.client, acceptor.into())] {
            assert_eq!(first_group(client, server), Some(NamedGroup::X25519));
        }
    }
}
