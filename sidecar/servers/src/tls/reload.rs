use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tidings::identity::{IdentityError, RenewError, RevocationList, Revocations};
use tidings::policy::SignedPolicy;
use tidings::{Identity, Node};
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tracing::{error, info};

use super::files::{CA, NODE, NODE_KEY, REVOKED};
use super::status::CertificateStatus;
use crate::log::with_cause;

/// Why the files were not reloaded, or not all. The node keeps what it has in their place.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ReloadError {
    /// The node was started without a TLS directory.
    #[error("this node has no certificates to reload: tls_dir is not set")]
    None,
    /// The files cannot be read, or do not belong together.
    #[error(transparent)]
    Read(#[from] IdentityError),
    /// The certificates are reloaded, but the policy or the revocation list cannot be used.
    #[error(transparent)]
    Damaged(IdentityError),
    /// The certificates are reloaded, but the cluster has a newer revocation list that lacks some
    /// revocations in the file.
    #[error(
        "the cluster has a newer revoked.list, so some revocations in this one have no effect; copy \
         the list in a node's data directory to the authority, and revoke again"
    )]
    Superseded,
    /// The node cannot use the certificates in the files.
    #[error(transparent)]
    Renew(#[from] RenewError),
    /// The process ends.
    #[error("the process is shutting down")]
    Ending,
}

/// Changes whenever a file is written: modification time (s,
/// ns), length and inode. `None` if the file does not exist.
type FileStamp = Option<(i64, i64, u64, u64)>;

/// Reads the files in the directory, and uses them from now on.
pub(crate) async fn reload(dir: &Path, node: &Node) -> Result<(), ReloadError> {
    let dir = dir.to_owned();
    // The directory may be on a slow disk.
    let load = spawn_blocking(move || Identity::load_despite_damage(&dir));
    let mut identity = load.await.map_err(|_| ReloadError::Ending)??;
    node.renew(&identity)?;
    if let Some((_, error)) = identity.take_damaged().pop() {
        return Err(ReloadError::Damaged(error));
    }
    let known = node.revocations().map(Revocations::lists);
    let is_superseded = |read: &RevocationList| {
        let mut known = known.iter().flatten();
        known.any(|list| list.authority() == read.authority() && !list.covers(read))
    };
    match identity.revoked().iter().any(is_superseded) {
        true => Err(ReloadError::Superseded),
        false => Ok(()),
    }
}

/// Like [`reload`], but succeeds as long as the certificates are in use.
pub(crate) async fn reload_certificates(dir: &Path, node: &Node) -> Result<(), ReloadError> {
    match reload(dir, node).await {
        Err(ReloadError::Damaged(_) | ReloadError::Superseded) => Ok(()),
        reloaded => reloaded,
    }
}

/// Reads the files again after each change. A new certificate comes as
/// several files, so this waits until they are unchanged for one [`CHECK_INTERVAL`].
pub(crate) async fn reload_on_change(dir: PathBuf, node: Node, status: CertificateStatus) {
    let mut read = stamps(&dir).await;
    let mut before = read;
    loop {
        sleep(CHECK_INTERVAL).await;
        let now = stamps(&dir).await;
        if now == before && now != read {
            read = now;
            let reloaded = reload(&dir, &node).await;
            if !matches!(reloaded, Err(ReloadError::Read(_) | ReloadError::Renew(_))) {
                status.read_authority(&dir).await;
            }
            report(&reloaded);
        }
        before = now;
    }
}

/// Logs the outcome of a reload.
pub(crate) fn report(reloaded: &Result<(), ReloadError>) {
    match reloaded {
        Ok(()) => info!("reloaded certificates and revocations"),
        Err(error) => {
            let outcome = match error {
                ReloadError::Damaged(_) | ReloadError::Superseded => {
                    "reloaded the certificates, but the present policy and revocations stay in use"
                }
                _ => "cannot reload the certificates, the present ones stay in use",
            };
            error!("{outcome}: {}", with_cause(error));
        }
    }
}

async fn stamps(dir: &Path) -> [FileStamp; FILES.len()] {
    let dir = dir.to_owned();
    let stamp = move |name| {
        let file = std::fs::metadata(dir.join(name)).ok()?;
        Some((file.mtime(), file.mtime_nsec(), file.len(), file.ino()))
    };
    let stamps = spawn_blocking(move || FILES.map(stamp));
    stamps.await.unwrap_or_default()
}

const FILES: [&str; 5] = [CA, NODE, NODE_KEY, REVOKED, SignedPolicy::FILE];
/// How often the files are checked for changes.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
