use std::path::{Path, PathBuf};

use tidings::identity::{IdentityError, RenewError, RevocationList, Revocations};
use tidings::policy::SignedPolicy;
use tidings::{Identity, Node};
use tokio::task::spawn_blocking;
use tracing::{error, info};

use super::file_watch::FileWatch;
use super::files::{CA, NODE, NODE_KEY, REVOKED};
use super::status::CertificateStatus;
use crate::log::with_cause;
use crate::reloads::{Reloads, Source};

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

/// Begins to watch the files. The caller of the sidecar has loaded the identity earlier, so the files
/// count as changed if they already have something that it lacks.
pub(crate) async fn watch(dir: &Path, loaded: Option<&Identity>) -> FileWatch {
    let mut files = FileWatch::start(FILES.map(|name| dir.join(name))).await;
    let dir = dir.to_owned();
    let present = spawn_blocking(move || Identity::load_despite_damage(&dir)).await;
    if let (Ok(Ok(present)), Some(loaded)) = (present, loaded)
        && (present.chain() != loaded.chain()
            || present.authorities() != loaded.authorities()
            || has_more(present.revoked(), loaded.revoked())
            || has_more(present.policies(), loaded.policies()))
    {
        files.mark_changed();
    }
    files
}

fn has_more<T: PartialEq>(present: &[T], loaded: &[T]) -> bool {
    present.iter().any(|one| !loaded.contains(one))
}

/// Reads the files again after each change.
pub(crate) async fn reload_on_change(
    dir: PathBuf,
    mut files: FileWatch,
    node: Node,
    status: CertificateStatus,
    reloads: Reloads,
) {
    loop {
        files.changed().await;
        let reloaded = reload(&dir, &node).await;
        if !matches!(reloaded, Err(ReloadError::Read(_) | ReloadError::Renew(_))) {
            status.read_authority(&dir).await;
        }
        report(&reloaded, &reloads);
    }
}

/// Logs and records the outcome of a reload.
pub(crate) fn report(reloaded: &Result<(), ReloadError>, reloads: &Reloads) {
    reloads.note(Source::TlsDir, reloaded.is_ok());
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

const FILES: [&str; 5] = [CA, NODE, NODE_KEY, REVOKED, SignedPolicy::FILE];
