//! Records the cluster of a data directory, so that its jobs and kept messages never reach another one.
//!
//! Many clusters have the default name, so the record also has the authorities. A node that runs alone
//! writes no record, and its directory may join any cluster.

use std::collections::BTreeSet;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use aws_lc_rs::digest::{SHA256, digest};
use data_encoding::HEXLOWER;
use serde::{Deserialize, Serialize};
use tidings_identity::{ClusterName, Identity, NodeId};
use tracing::warn;

use super::error::DataDirError;
use crate::core::file_owner::explain_denial;

/// The file that names the cluster of a data directory. Without it, the directory may join any cluster.
pub const CLUSTER_RECORD: &str = "cluster.json";

/// Checks that a data directory does not belong to another cluster than this identity. It changes nothing.
///
/// # Errors
/// If a node with this identity would refuse the directory for that reason, or may not read its record.
pub fn check_data_dir(data_dir: &Path, identity: &Identity) -> Result<(), DataDirError> {
    check(data_dir, Some(identity), None).map(drop)
}

/// Returns the data directory for this identity among those in `parent`. It need not exist.
///
/// A node keeps its directory when its certificate is renewed or its authority is rotated. A node of the same name with
/// an unrelated authority gets another one.
pub fn data_dir_in(parent: &Path, identity: &Identity) -> PathBuf {
    let present = ClusterRecord::of(identity);
    let prefix = format!("{}@{}@", present.node, present.cluster);
    let entries = fs::read_dir(parent).into_iter().flatten().flatten();
    let namesakes =
        entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(&prefix));
    let is_own = |dir: &PathBuf| {
        let recorded = ClusterRecord::read(dir).ok().flatten();
        recorded.is_some_and(|recorded| !recorded.authorities.is_disjoint(&present.authorities))
    };
    let used = namesakes.map(|entry| entry.path()).filter(is_own).min();
    let authority = present
        .authorities
        .first()
        .map_or("", |fingerprint| &fingerprint[..8]);
    used.unwrap_or_else(|| parent.join(prefix + authority))
}

/// Compares a node with the record. `configured` is the cluster in its settings. Returns a warning if
/// the directory may be the wrong one, but the difference can also be intended.
pub(crate) fn check(
    dir: &Path,
    identity: Option<&Identity>,
    configured: Option<&ClusterName>,
) -> Result<Option<String>, DataDirError> {
    let Some(recorded) = ClusterRecord::read(dir)? else {
        return Ok(None);
    };
    let refuse = |cluster: &ClusterName| DataDirError::OtherCluster {
        dir: dir.into(),
        record: dir.join(CLUSTER_RECORD),
        node: recorded.node.clone(),
        recorded: recorded.cluster.clone(),
        cluster: cluster.clone(),
    };
    if let Some(cluster) = identity.map(Identity::cluster).or(configured)
        && *cluster != recorded.cluster
    {
        return Err(refuse(cluster));
    }
    let difference = match identity.map(ClusterRecord::of) {
        None => "has no certificates and runs alone",
        Some(present) if present.authorities.is_disjoint(&recorded.authorities) => {
            // A renewal keeps the node's key. Certificates that are made by hand may change in any way
            // while the node is off.
            if present.renewable_key.is_some() && present.renewable_key != recorded.renewable_key {
                return Err(refuse(&present.cluster));
            }
            "has another authority"
        }
        // Ephemeral nodes change their names, and a new node may take over the disk of a lost one.
        Some(present) if present.node != recorded.node => "has another name",
        Some(_) => return Ok(None),
    };
    Ok(Some(format!(
        "{} has the data of node `{}` of cluster `{}`, but this node {difference}",
        dir.display(),
        recorded.node,
        recorded.cluster
    )))
}

/// The last node with certificates that has used a directory.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ClusterRecord {
    cluster: ClusterName,
    node: NodeId,
    /// The fingerprints of the keys of all trusted and former authorities.
    authorities: BTreeSet<String>,
    /// The fingerprint of the node's public key, if its certificate renews itself.
    renewable_key: Option<String>,
}

impl ClusterRecord {
    pub(crate) fn of(identity: &Identity) -> Self {
        let known = identity.past_roots();
        let roots = known.roots.iter();
        Self {
            cluster: identity.cluster().clone(),
            node: identity.name().clone(),
            authorities: roots
                .map(|root| fingerprint(&root.subject_public_key_info))
                .collect(),
            renewable_key: identity.renewable_key().map(|key| fingerprint(&key)),
        }
    }

    pub(crate) fn to_json(&self) -> String {
        serde_json::to_string(self).expect("a record has only texts") + "\n"
    }

    fn read(dir: &Path) -> Result<Option<Self>, DataDirError> {
        let path = dir.join(CLUSTER_RECORD);
        let error = match fs::read(&path).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)) {
            Ok(record) => return Ok(Some(record)),
            Err(_) if !path.exists() => return Ok(None),
            Err(error) => error,
        };
        if error.kind() == ErrorKind::PermissionDenied {
            return Err(DataDirError::Denied(explain_denial(&path, error)));
        }
        warn!(path = %path.display(), %error, "ignoring a damaged record of the directory's cluster");
        Ok(None)
    }
}

fn fingerprint(key: &[u8]) -> String {
    HEXLOWER.encode(digest(&SHA256, key).as_ref())
}
