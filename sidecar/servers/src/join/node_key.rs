use std::error::Error;
use std::path::{Path, PathBuf};

use rcgen::{KeyPair, PKCS_ED25519};
use tidings::identity::read_pem;

use super::hex::{Hex, PublicKey};
use crate::tls::files::{self, FileError, NODE_KEY, PRIVATE};

/// The public half of the key in a node's TLS directory.
#[derive(Clone, Copy)]
pub struct NodeKey(pub(super) PublicKey);

/// Why a node's key cannot be read or created.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum NodeKeyError {
    /// No key can be generated.
    #[error(transparent)]
    Generate(Box<dyn Error + Send + Sync>),
    /// The new key cannot be stored.
    #[error(transparent)]
    Write(#[from] FileError),
    /// The file is unreadable, or holds something other than an Ed25519 key.
    #[error("cannot read an Ed25519 key from {0}")]
    Read(PathBuf, #[source] Box<dyn Error + Send + Sync>),
}

impl NodeKey {
    /// Reads the key, or creates it. A retried join reuses the key.
    ///
    /// # Errors
    /// When the file cannot be written, or holds something other than an Ed25519 key.
    pub fn read_or_create(tls_dir: &Path) -> Result<Self, NodeKeyError> {
        let path = tls_dir.join(NODE_KEY);
        if !path.exists() {
            let key = KeyPair::generate_for(&PKCS_ED25519);
            let key = key.map_err(|error| NodeKeyError::Generate(error.into()))?;
            let pem = key.serialize_pem();
            files::write(tls_dir, &[(NODE_KEY, pem.as_bytes(), PRIVATE)], false)?;
        }
        let read = || {
            let key = KeyPair::from_pem(&read_pem(&path)?)?;
            Ok(Self(Hex(key.public_key_raw().try_into()?)))
        };
        read().map_err(|error| NodeKeyError::Read(path, error))
    }
}
