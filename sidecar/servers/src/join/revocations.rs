//! Keeps the issuer's revocation list in step with that of its cluster.
//!
//! After a restore from a backup, the file beside the authority lacks the later revocations. Nodes
//! would ignore a list that continues it, or lose those revocations. So the issuer takes over the
//! cluster's list, and signs one with the entries of both if they have diverged.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tidings::Node;
use tidings::identity::{RevocationList, Revocations};
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tracing::warn;

use crate::tls::files::{self, CA_KEY, PUBLIC, REVOKED};

/// Compares the lists for as long as the node runs.
pub(super) async fn keep_whole(node: Node, dir: PathBuf) {
    let Some(known) = node.revocations() else {
        return;
    };
    let mut compared = None;
    loop {
        let (list, key) = (dir.join(REVOKED), dir.join(CA_KEY));
        let read = spawn_blocking(move || (fs::read(list).ok(), key.exists()));
        let (file, has_key) = read.await.unwrap_or_default();
        let present = Some((file, known.lists(), known.superseded()));
        if has_key && present != compared {
            compared = present;
            let (dir, known) = (dir.clone(), known.clone());
            if let Ok(Err(error)) = spawn_blocking(move || reconcile(&dir, &known)).await {
                warn!("cannot continue the cluster's revocation list: {error:#}");
            }
        }
        sleep(INTERVAL).await;
    }
}

/// Gives the file and the node one list that covers all that they know.
fn reconcile(dir: &Path, known: &Revocations) -> anyhow::Result<()> {
    let _lock = files::lock(dir)?;
    let authority = files::read_keys(dir)?;
    // The node's list replaces a damaged file.
    let file = files::read_revoked(dir, &authority).unwrap_or_default();
    let heard = [known.lists(), known.superseded()].concat();
    let is_ours = |list: &&RevocationList| Some(*list.authority()) == authority.public_key();
    let lists: Vec<_> = file.iter().chain(&heard).filter(is_ours).collect();
    let newer = |a, b| match RevocationList::is_newer_than(b, a) {
        true => b,
        false => a,
    };
    let Some(newest) = lists.iter().copied().reduce(newer) else {
        return Ok(());
    };
    let whole = match lists.iter().all(|list| newest.covers(list)) {
        true => newest.clone(),
        false => {
            warn!("merging revocation lists that have diverged, as they do after a restore");
            authority.merge_revocations(&lists)?
        }
    };
    known.learn(&whole)?;
    if file.as_ref() != Some(&whole) {
        files::write(dir, &[(REVOKED, whole.as_bytes(), PUBLIC)], true)?;
    }
    Ok(())
}

const INTERVAL: Duration = Duration::from_secs(1);
