use std::error::Error;
use std::io;
use std::sync::Arc;

use anyhow::Context;
use rustls::pki_types::ServerName;
use tidings_servers::tls;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::cli::client::retry::temporary;

/// The advice for a refused handshake, whose cause may be an unknown authority.
const REFUSED: &str = "no TLS connection (SSL_CERT_FILE can name a file of trusted authorities)";

/// Starts TLS with a server, whose certificate must be for `host`. Trusts the authorities
/// of the system, or those in the files that SSL_CERT_FILE and SSL_CERT_DIR name.
pub(super) async fn connect<S>(stream: S, host: &str) -> anyhow::Result<TlsStream<S>>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let name = ServerName::try_from(host.to_owned());
    let name = name.with_context(|| format!("no certificate can be for {host}"))?;
    let connector = TlsConnector::from(Arc::new(tls::client::config()?));
    connector
        .connect(name, stream)
        .await
        .map_err(|error| match is_refusal(&error) {
            true => anyhow::Error::from(error).context(REFUSED),
            false => temporary(anyhow::Error::from(error).context("TLS")),
        })
}

/// Whether one side refused the other, and not just the network failed.
pub(super) fn is_refusal(error: &(dyn Error + 'static)) -> bool {
    // `source` of an I/O error skips the error that it contains.
    let inner = error
        .downcast_ref::<io::Error>()
        .and_then(io::Error::get_ref);
    error.is::<rustls::Error>()
        || inner.is_some_and(|inner| is_refusal(inner))
        || error.source().is_some_and(is_refusal)
}
