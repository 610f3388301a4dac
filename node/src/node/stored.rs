//! The state that a node takes over from its earlier runs.

use std::net::SocketAddr;

use tidings_identity::{Identity, NodeId};
use tidings_membership::TopicRecord;

use super::config::Config;
use super::data_dir::Run;
use super::error::StartError;
use super::{data_dir, known_peers, recovery};

/// The content of the data directory at the start. It is empty for a node without one.
pub(super) struct Stored {
    pub(super) run: Run,
    pub(super) schemas: Vec<TopicRecord>,
    pub(super) peers: Vec<(NodeId, SocketAddr)>,
    /// Whether the file of the schemas is damaged.
    pub(super) are_schemas_lost: bool,
    /// Whether a file of the policy is damaged, and no copy of it is left.
    pub(super) is_policy_lost: bool,
}

impl Stored {
    /// Records a new run that begins at this time, and reads the data directory. Returns the
    /// identity with the stored revocations and policy.
    pub(super) fn load(
        config: &Config,
        identity: Option<Identity>,
        unix_ms: u64,
    ) -> Result<(Self, Option<Identity>), StartError> {
        let dir = config.data_dir.as_deref();
        let run = data_dir::begin_run(dir, unix_ms.max(config.incarnation_min))?;
        let (schemas, schemas_error) = data_dir::load_schemas(dir);
        let are_schemas_lost = schemas_error.is_some();
        match schemas_error {
            // No peer could replace them.
            Some(error) if identity.is_none() => return Err(error.into()),
            Some(error) => recovery::report_schemas(&error),
            None => {}
        }
        let load_documents = |identity| recovery::load_documents(dir, identity);
        let (identity, is_policy_lost) = identity.map(load_documents).transpose()?.unzip();
        let peers = dir.filter(|_| identity.is_some()).map(known_peers::load);
        let stored = Self {
            run,
            schemas,
            peers: peers.unwrap_or_default(),
            are_schemas_lost,
            is_policy_lost: is_policy_lost == Some(true),
        };
        Ok((stored, identity))
    }

    /// Whether the node must publish nothing until a peer has replaced a damaged file.
    pub(super) fn lacks_rules(&self) -> bool {
        self.are_schemas_lost || self.is_policy_lost
    }
}
