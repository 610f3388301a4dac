//! TLS for the connections that the program itself opens, to nodes and collectors.

use std::sync::Arc;

use rustls::crypto::aws_lc_rs::default_provider;
use rustls::{ClientConfig, RootCertStore};

/// Why the program cannot open connections with TLS.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ClientConfigError {
    /// No trusted authority was found. The list has the problems that occurred while searching.
    #[error("there is no trusted authority for TLS; name a file of them in SSL_CERT_FILE {}", .0.join(", "))]
    NoAuthority(Vec<String>),
    /// The TLS library refuses the settings.
    #[error(transparent)]
    Tls(#[from] rustls::Error),
}

/// Returns a builder of an HTTP client that trusts no authority, until it gets a [`config`].
///
/// reqwest's own builder reads the authorities of the system even for plain HTTP, and fails without them.
pub fn http_builder() -> reqwest::ClientBuilder {
    reqwest::Client::builder().tls_certs_only([])
}

/// Returns the settings of a client that trusts the authorities of the system, or those in the files
/// that `SSL_CERT_FILE` and `SSL_CERT_DIR` name.
///
/// # Errors
/// When there is no such authority.
pub fn config() -> Result<ClientConfig, ClientConfigError> {
    let found = rustls_native_certs::load_native_certs();
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(found.certs);
    if roots.is_empty() {
        let problems = found.errors.iter().map(ToString::to_string).collect();
        return Err(ClientConfigError::NoAuthority(problems));
    }
    let config = ClientConfig::builder_with_provider(Arc::new(default_provider()));
    let config = config.with_safe_default_protocol_versions()?;
    Ok(config.with_root_certificates(roots).with_no_client_auth())
}
