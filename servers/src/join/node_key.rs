use std::fs;
use std::path::Path;

use anyhow::Context;
use rcgen::{KeyPair, PKCS_ED25519};

use super::hex::{Hex, PublicKey};
use crate::tls::files::{self, NODE_KEY, PRIVATE};

/// The public half of the key in a node's TLS directory.
#[derive(Clone, Copy)]
pub struct NodeKey(pub(super) PublicKey);

impl NodeKey {
    /// Reads the key, or creates it. A second attempt to join so has the key of the first.
    ///
    /// # Errors
    /// When the file cannot be written, or holds something other than an Ed25519 key.
    pub fn read_or_create(tls_dir: &Path) -> anyhow::Result<Self> {
        let path = tls_dir.join(NODE_KEY);
        if !path.exists() {
            let pem = KeyPair::generate_for(&PKCS_ED25519)?.serialize_pem();
            files::write(tls_dir, &[(NODE_KEY, pem.as_bytes(), PRIVATE)], false)?;
        }
        let read = || {
            let key = KeyPair::from_pem(&fs::read_to_string(&path)?)?;
            anyhow::Ok(Self(Hex(key.public_key_raw().try_into()?)))
        };
        read().with_context(|| format!("cannot read an Ed25519 key from {}", path.display()))
    }
}
