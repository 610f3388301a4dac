//! `tidings tls`: creates and revokes the certificates of a cluster. These
//! commands only read and write local files. They never contact a node.

mod ca_create;
mod cert_create;
mod revoke;

use clap::Subcommand;

/// A command on certificates.
#[derive(Debug, Subcommand)]
pub(crate) enum TlsCommand {
    /// Create the authority of a cluster
    #[command(subcommand)]
    Ca(CaCommand),
    /// Create the certificates of its nodes
    #[command(subcommand)]
    Cert(CertCommand),
    Revoke(revoke::RevokeArgs),
}

/// A command on the authority.
#[derive(Debug, Subcommand)]
pub(crate) enum CaCommand {
    Create(ca_create::CaCreateArgs),
}

/// A command on a node's certificate.
#[derive(Debug, Subcommand)]
pub(crate) enum CertCommand {
    Create(cert_create::CertCreateArgs),
}

impl TlsCommand {
    pub(crate) fn execute(&self) -> anyhow::Result<()> {
        match self {
            Self::Ca(CaCommand::Create(args)) => ca_create::ca_create(args),
            Self::Cert(CertCommand::Create(args)) => cert_create::cert_create(args),
            Self::Revoke(args) => revoke::revoke(args),
        }
    }
}
