//! The functions that version 0.2 released with `anyhow::Result`. Their errors now have types.

#![allow(missing_docs, reason = "tidings-servers documents the functions")]

pub mod join {
    use std::net::SocketAddr;
    use std::path::Path;

    use tidings_servers::address::Address;
    pub use tidings_servers::join::*;

    pub async fn request(
        issuer: &Address,
        token: &Token,
        request: &Request,
    ) -> anyhow::Result<(Welcome, SocketAddr)> {
        let answer = tidings_servers::join::request(issuer, token, request).await;
        answer.map_err(|error| match error {
            // Callers downcast the error to find the refusal.
            RequestError::Refused(refusal) => refusal.into(),
            error => error.into(),
        })
    }

    pub fn enable_renewal(tls_dir: &Path) -> anyhow::Result<()> {
        Ok(tidings_servers::join::enable_renewal(tls_dir)?)
    }
}

pub mod tls_client {
    pub fn config() -> anyhow::Result<rustls::ClientConfig> {
        Ok(tidings_servers::tls::client::config()?)
    }
}

pub mod tls_files {
    use std::path::Path;

    use tidings::identity::{Authority, RevocationList};
    pub use tidings_servers::tls::files::*;

    pub fn write(
        directory: &Path,
        files: &[(&str, &[u8], u32)],
        force: bool,
    ) -> anyhow::Result<()> {
        Ok(tidings_servers::tls::files::write(directory, files, force)?)
    }

    pub fn read_authority(directory: &Path) -> anyhow::Result<(Authority, Option<RevocationList>)> {
        Ok(tidings_servers::tls::files::read_authority(directory)?)
    }
}
