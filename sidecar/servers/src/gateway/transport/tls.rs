use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use rustls::crypto::CryptoProvider;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{
    Acceptor, ClientHello, NoServerSessionStorage, VerifierBuilderError, WebPkiClientVerifier,
};
use rustls::{NamedGroup, RootCertStore, ServerConfig};
use tidings::config::{Net, SystemNet};
use tidings::identity::{Validity, read_pem};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout_at};
use tokio_rustls::LazyConfigAcceptor;
use tokio_util::either::Either;
use tracing::info;
use x509_parser::prelude::{ASN1Time, FromDer, X509Certificate};

use super::peer::{Peer, certificate_names};
use super::stream::{Stream, TcpConnection};
use crate::gateway::config::TlsConfig;
use crate::gateway::protocol::client_error::ClientError;
use crate::gateway::protocol::output::Output;
use crate::gateway::transport::close_reason::CloseReason;

/// TLS for clients: the node's certificate, and the authorities that client certificates need.
///
/// It serves versions 1.2 and 1.3. Sessions are never
/// resumed, so each connection authenticates anew.
#[derive(Debug)]
pub(crate) struct Tls {
    config: TlsConfig,
    loaded: ArcSwap<Loaded>,
}

/// The content of the files, for new handshakes.
#[derive(Debug)]
struct Loaded {
    with_p384: Arc<ServerConfig>,
    without_p384: Arc<ServerConfig>,
    /// `None` if the certificate's dates cannot be read.
    validity: Option<Validity>,
}

impl Loaded {
    /// Returns the configuration that gives a client the curve it prefers, unless it offers X25519MLKEM768.
    ///
    /// Among curves, rustls chooses P-384 whenever both ends offer it. Most clients offer it last, so they would need
    /// another round trip, and the node would need milliseconds of CPU time for each of them.
    fn config_for(&self, hello: &ClientHello<'_>) -> Arc<ServerConfig> {
        let ours = &self.with_p384.crypto_provider().kx_groups;
        let mut offered = hello.named_groups().into_iter().flatten();
        match offered.find(|name| ours.iter().any(|group| group.name() == **name)) {
            Some(NamedGroup::secp384r1) => Arc::clone(&self.with_p384),
            _ => Arc::clone(&self.without_p384),
        }
    }
}

/// Why the gateway cannot serve TLS to clients. Open connections are not affected, and a gateway
/// that already has TLS keeps its certificates.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TlsError {
    /// A setting needs or excludes another one.
    #[error("gateway.tls.{0}")]
    Config(&'static str),
    /// A file cannot be read, or is not PEM of the expected kind.
    #[error("gateway.tls.{setting}: cannot read {}", path.display())]
    Read {
        /// The setting that names the file.
        setting: &'static str,
        /// The file.
        path: PathBuf,
        /// The cause.
        #[source]
        source: pem::Error,
    },
    /// A file contains no certificate.
    #[error("gateway.tls.{setting}: {} contains no certificate", path.display())]
    Empty {
        /// The setting that names the file.
        setting: &'static str,
        /// The file.
        path: PathBuf,
    },
    /// A certificate cannot be used as an authority.
    #[error("gateway.tls.ca: the certificates cannot be used as authorities")]
    Authority(#[source] rustls::Error),
    /// The authorities cannot be used together.
    #[error("gateway.tls.ca: the certificates cannot be used as authorities")]
    Authorities(#[source] VerifierBuilderError),
    /// The certificate and its key cannot be used, or do not match.
    #[error("gateway.tls: the certificate and its key cannot be used")]
    Certificate(#[source] rustls::Error),
    /// The new certificate has expired, and the present one has not.
    #[error("gateway.tls.cert: the certificate has expired")]
    Expired,
    /// The process is ending.
    #[error("the process is shutting down")]
    Ending,
}

impl Tls {
    /// Loads the certificates that the config names. Returns `None` if it names none.
    pub(crate) fn load(config: &TlsConfig) -> Result<Option<Self>, TlsError> {
        Ok(read(config)?.map(|loaded| Self {
            config: config.clone(),
            loaded: ArcSwap::from_pointee(loaded),
        }))
    }

    /// Reads all files again, for new handshakes.
    pub(crate) fn reload(&self) -> Result<(), TlsError> {
        if let Some(loaded) = read(&self.config)? {
            let now = SystemNet.unix_time();
            let has_expired = |validity: Option<Validity>| {
                validity.is_some_and(|validity| validity.not_after() < now)
            };
            if has_expired(loaded.validity) && !has_expired(self.validity()) {
                return Err(TlsError::Expired);
            }
            self.loaded.store(Arc::new(loaded));
        }
        Ok(())
    }

    /// The validity of the certificate that is in use.
    pub(crate) fn validity(&self) -> Option<Validity> {
        self.loaded.load().validity
    }

    /// Sends the greeting, unless it comes after the handshake, and lets the client begin TLS.
    /// The client may stay in plain text if the settings allow that. Returns `None` if it is
    /// refused or gone.
    pub(crate) async fn secure(
        &self,
        mut stream: TcpStream,
        greeting: &mut Output,
        peer: &Peer,
    ) -> Option<TcpConnection> {
        let deadline = Instant::now() + self.config.timeout.get();
        let first_byte = async {
            while !greeting.is_empty() && !self.config.handshake_first {
                stream.write_buf(greeting).await?;
            }
            let mut byte = [0];
            match stream.peek(&mut byte).await? {
                0 => Err(io::Error::from(io::ErrorKind::UnexpectedEof)),
                _ => Ok(byte[0]),
            }
        };
        match timeout_at(deadline, first_byte).await {
            Ok(Ok(HANDSHAKE)) => {}
            Ok(Err(error)) => {
                CloseReason::from(error).log(peer, None);
                return None;
            }
            // A client that may continue without TLS may also be as slow as any other client.
            _ if self.config.allow_non_tls => return Some(Either::Left(stream)),
            _ => {
                let end = CloseReason::Refused(ClientError::TlsRequired);
                end.log(peer, None);
                let mut stream = Stream::tcp(Either::Left(stream));
                end.close(&mut stream, Output::default()).await;
                return None;
            }
        }
        // Boxed, because a handshake is large and rarely under way.
        let handshake = Box::pin(async {
            let start = LazyConfigAcceptor::new(Acceptor::default(), stream).await?;
            let config = self.loaded.load().config_for(&start.client_hello());
            start.into_stream(config).await
        });
        let handshake = timeout_at(deadline, handshake).await;
        match handshake.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())) {
            Ok(stream) => Some(Either::Right(Box::new(stream))),
            Err(error) => {
                info!(%peer, %error, "TLS handshake with a client failed");
                None
            }
        }
    }
}

/// Returns the names in the client's certificate, if it presented one.
pub(crate) fn client_names(connection: &TcpConnection) -> Option<Vec<String>> {
    let Either::Right(stream) = connection else {
        return None;
    };
    let (_, session) = stream.get_ref();
    certificate_names(session.peer_certificates()?.first()?)
}

fn read(config: &TlsConfig) -> Result<Option<Loaded>, TlsError> {
    let (cert, key) = match (&config.cert, &config.key) {
        (Some(cert), Some(key)) => (cert, key),
        (None, None) if config.ca.is_none() => return Ok(None),
        (None, _) => {
            return Err(TlsError::Config(
                "cert: is missing, but `key` or `ca` is set",
            ));
        }
        (_, None) => return Err(TlsError::Config("key: is missing, but `cert` is set")),
    };
    if config.handshake_first && config.allow_non_tls {
        let problem = "handshake_first: cannot be combined with allow_non_tls: a client without TLS waits for a greeting";
        return Err(TlsError::Config(problem));
    }
    let chain = certificates("cert", cert)?;
    let validity = chain.first().and_then(validity_of);
    let key = parse_pem("key", key, PrivateKeyDer::from_pem_slice)?;
    let mut provider = default_provider();
    let verifier = match &config.ca {
        None => WebPkiClientVerifier::no_client_auth(),
        Some(ca) => {
            let mut roots = RootCertStore::empty();
            for authority in certificates("ca", ca)? {
                roots.add(authority).map_err(TlsError::Authority)?;
            }
            let verifier =
                WebPkiClientVerifier::builder_with_provider(roots.into(), provider.clone().into());
            let verifier = if config.verify {
                verifier
            } else {
                verifier.allow_unauthenticated()
            };
            verifier.build().map_err(TlsError::Authorities)?
        }
    };
    let server_with = |provider: CryptoProvider| {
        let mut server = ServerConfig::builder_with_provider(provider.into())
            .with_safe_default_protocol_versions()?
            .with_client_cert_verifier(Arc::clone(&verifier))
            .with_single_cert(chain.clone(), key.clone_key())?;
        server.send_tls13_tickets = 0;
        server.session_storage = Arc::new(NoServerSessionStorage {});
        Ok(Arc::new(server))
    };
    let with_p384 = server_with(provider.clone()).map_err(TlsError::Certificate)?;
    let groups = &mut provider.kx_groups;
    groups.retain(|group| group.name() != NamedGroup::secp384r1);
    let without_p384 = server_with(provider).map_err(TlsError::Certificate)?;
    Ok(Some(Loaded {
        with_p384,
        without_p384,
        validity,
    }))
}

fn validity_of(certificate: &CertificateDer<'_>) -> Option<Validity> {
    let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
    let unix = |time: ASN1Time| Duration::from_secs(time.timestamp().try_into().unwrap_or(0));
    let dates = parsed.validity();
    Validity::between(unix(dates.not_before), unix(dates.not_after)).ok()
}

fn certificates(
    setting: &'static str,
    path: &Path,
) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let certificates: Vec<_> = parse_pem(setting, path, |text| {
        CertificateDer::pem_slice_iter(text).collect()
    })?;
    if certificates.is_empty() {
        return Err(TlsError::Empty {
            setting,
            path: path.to_owned(),
        });
    }
    Ok(certificates)
}

fn parse_pem<T>(
    setting: &'static str,
    path: &Path,
    parse: impl Fn(&[u8]) -> Result<T, pem::Error>,
) -> Result<T, TlsError> {
    let text = read_pem(path).map_err(pem::Error::Io);
    text.and_then(|text| parse(text.as_bytes()))
        .map_err(|source| TlsError::Read {
            setting,
            path: path.to_owned(),
            source,
        })
}

/// The first byte of a TLS handshake. No operation of the protocol begins with it.
const HANDSHAKE: u8 = 22;
