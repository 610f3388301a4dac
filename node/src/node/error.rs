use super::config::ConfigError;
use super::data_dir::error::DataDirError;
use super::data_dir::{IncarnationError, RevokedError, SchemasError};

/// Why a node did not start. Nothing of it is left running.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// The configuration is invalid.
    #[error("invalid configuration")]
    Config(#[from] ConfigError),
    /// The certificates of the authorities cannot be used.
    #[error("the authority's certificate cannot be used")]
    Authority(#[from] tidings_identity::AuthoritiesError),
    /// The incarnation of the last run is unknown.
    #[error("cannot determine the incarnation of this node")]
    Incarnation(#[from] IncarnationError),
    /// The stored revocations cannot be used.
    #[error("cannot load the stored revocations")]
    Revoked(#[from] RevokedError),
    /// The stored policy cannot be used.
    #[error("cannot load the stored policy")]
    Policy(#[source] tidings_identity::IdentityError),
    /// A file of the identity is damaged or foreign, and the node cannot do without it.
    #[error(transparent)]
    Identity(tidings_identity::IdentityError),
    /// The stored schemas cannot be used.
    #[error(transparent)]
    Schemas(#[from] SchemasError),
    /// The transport did not start, for example because its address cannot be bound.
    #[error("the transport did not start")]
    Transport(#[from] tidings_transport::StartError),
    /// Gossip did not start.
    #[error("membership did not start")]
    Membership(#[from] tidings_membership::StartError),
    /// The data directory belongs to another node, cluster or user.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
}

/// Why a node did not take a new identity. It keeps the one that it has.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RenewError {
    /// The node was started without an identity.
    #[error("this node runs alone; to join a cluster, start it with certificates")]
    Alone,
    /// The identity belongs to another node or cluster, or cannot be used.
    #[error(transparent)]
    Identity(#[from] tidings_transport::RenewError),
    /// The certificates of the authorities cannot be used.
    #[error(transparent)]
    Authority(#[from] tidings_identity::AuthoritiesError),
}
