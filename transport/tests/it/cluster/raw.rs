use std::net::SocketAddr;
use std::sync::Arc;

use quinn::crypto::rustls::QuicClientConfig;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls_pki_types::pem::PemObject;
use tidings_identity::NodeCertificate;
use tidings_transport::CloseCode;

use super::{Cluster, Node};

/// A client that speaks QUIC, but may break the rules of the protocol on top of it.
pub(crate) struct Raw {
    endpoint: quinn::Endpoint,
}

impl Raw {
    pub(crate) fn new(
        cluster: &Cluster,
        certificate: Option<&NodeCertificate>,
        alpn: &str,
    ) -> Self {
        let mut roots = rustls::RootCertStore::empty();
        let ca = cluster.authority.certificate_pem();
        roots
            .add(CertificateDer::from_pem_slice(ca.as_bytes()).unwrap())
            .unwrap();
        let mut provider = tidings_identity::crypto_provider();
        // The ClientHello then fits into one packet, so tests can count attempts by their packets.
        provider.kx_groups = vec![rustls::crypto::aws_lc_rs::kx_group::X25519];
        let builder = rustls::ClientConfig::builder_with_provider(provider.into())
            .with_protocol_versions(&[&rustls::version::TLS13])
            .unwrap()
            .with_root_certificates(roots);
        let mut client = match certificate {
            None => builder.with_no_client_auth(),
            Some(node) => {
                let chain = CertificateDer::from_pem_slice(node.certificate_pem.as_bytes());
                let key = PrivateKeyDer::from_pem_slice(node.key_pem.as_bytes());
                builder
                    .with_client_auth_cert(vec![chain.unwrap()], key.unwrap())
                    .unwrap()
            }
        };
        client.alpn_protocols = vec![alpn.into()];
        let client = QuicClientConfig::try_from(client).unwrap();
        let mut endpoint = quinn::Endpoint::client(([127, 0, 0, 1], 0).into()).unwrap();
        endpoint.set_default_client_config(quinn::ClientConfig::new(Arc::new(client)));
        Self { endpoint }
    }

    /// Begins to connect to any address.
    pub(crate) fn begin(&self, to: SocketAddr) -> quinn::Connecting {
        self.endpoint.connect(to, "node.c").unwrap()
    }

    pub(crate) async fn connect(
        &self,
        to: &Node,
    ) -> Result<quinn::Connection, quinn::ConnectionError> {
        self.begin(to.transport.advertise()).await
    }

    /// Sends bytes on the control stream. Returns the code with which the node
    /// closes the connection.
    pub(crate) async fn send(&self, to: &Node, bytes: &[u8]) -> Option<CloseCode> {
        self.send_then(to, bytes, |_| ()).await
    }

    /// Like [`send`](Self::send), but brings up a link first.
    pub(crate) async fn send_on_link(&self, to: &Node, bytes: &[u8]) -> Option<CloseCode> {
        self.send(to, &[HELLO, READY, bytes].concat()).await
    }

    /// Like [`send`](Self::send), but ends the stream after the bytes.
    pub(crate) async fn send_and_finish(&self, to: &Node, bytes: &[u8]) -> Option<CloseCode> {
        let end = |send: &mut quinn::SendStream| send.finish().unwrap();
        self.send_then(to, bytes, end).await
    }

    async fn send_then(
        &self,
        to: &Node,
        bytes: &[u8],
        then: impl FnOnce(&mut quinn::SendStream),
    ) -> Option<CloseCode> {
        let connection = self.connect(to).await.unwrap();
        let (mut send, _receive) = connection.open_bi().await.unwrap();
        send.write_all(bytes).await.unwrap();
        then(&mut send);
        match connection.closed().await {
            quinn::ConnectionError::ApplicationClosed(close) => {
                CloseCode::from_number(close.error_code.into_inner())
            }
            other => panic!("not closed by the node: {other}"),
        }
    }
}

/// The Hello of a node with one lane at 127.0.0.1:7400, in incarnation 1.
const HELLO: &[u8] = &[
    0, 0, 0, 14, 1, 0, 13, 1, 0, 127, 0, 0, 1, 0xe8, 0x39, 1, 0, 0,
];
const READY: &[u8] = &[0, 0, 0, 1, 2];
