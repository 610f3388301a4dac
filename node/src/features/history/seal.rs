//! Signatures with which a node proves that messages of its log are authentic, even if another node
//! relays them.

use std::sync::Arc;

use aws_lc_rs::digest::{Context, SHA256};
use serde::{Deserialize, Serialize};

use super::record::{LogId, Origin, Record};
use crate::core::questions::encode;
use crate::features::notary::{Notary, Signed, Signer};

/// The signature of a node on some records of its log.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Seal {
    /// The log has reached this number. Without that bound, a third node could declare all future
    /// messages of the log lost.
    pub(super) through: u64,
    /// The hashes of the records, so that each record can be verified even after the others have
    /// been removed.
    pub(super) hashes: Vec<Hash>,
    pub(super) signed: Signed,
}

pub(super) type Hash = [u8; 32];

impl Seal {
    /// Returns none on a node without credentials.
    pub(super) fn of<'a>(
        notary: &Notary,
        log: LogId,
        records: impl Iterator<Item = &'a Record>,
        through: u64,
    ) -> Option<Arc<Self>> {
        let hashes: Vec<_> = records.map(hash).collect();
        let signed = notary.sign(&statement(log, through, &hashes))?;
        Some(Arc::new(Self {
            through,
            hashes,
            signed,
        }))
    }

    /// Returns the signer, if that is the node of this log.
    pub(super) fn check(&self, notary: &Notary, origin: &Origin) -> Option<Signer> {
        let statement = statement(origin.log(), self.through, &self.hashes);
        let signer = notary.signer(&statement, &self.signed)?;
        (signer.node == origin.node).then_some(signer)
    }

    pub(super) fn covers(&self, record: &Record) -> bool {
        self.hashes.contains(&hash(record))
    }
}

/// Returns the bytes that are signed. The prefix separates them from everything else that a node
/// signs.
fn statement(log: LogId, through: u64, hashes: &[Hash]) -> Vec<u8> {
    let numbers = [log.0, through].map(u64::to_be_bytes);
    [
        b"tidings history",
        numbers.as_flattened(),
        hashes.as_flattened(),
    ]
    .concat()
}

fn hash(record: &Record) -> Hash {
    let mut hash = Context::new(&SHA256);
    hash.update(&encode(record));
    *hash
        .finish()
        .as_ref()
        .first_chunk()
        .expect("it has 32 bytes")
}

/// The maximum number of records that share a signature. It is small because the last remaining
/// record keeps the hashes of the whole group in memory.
pub(super) const RECORDS_MAX: usize = 32;
