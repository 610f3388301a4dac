//! Remembers the addresses of peers in the data directory. After a restart they serve as seeds, so a
//! node finds its cluster even if its own seeds are gone, or if it has none and has moved.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tidings_identity::{NodeId, Revocations};
use tidings_membership::{Membership, NodeSummary};
use tokio::time::sleep;

use super::data_dir;
use super::last_values::repair::live_peers;

/// The file, with a line `NAME ADDRESS` for each peer.
const FILE: &str = "peers";

/// Returns the peers of an earlier run. Damaged lines are skipped.
pub(super) fn load(data_dir: &Path) -> Vec<(NodeId, SocketAddr)> {
    let parse = |line: &str| {
        let (name, addr) = line.split_once(' ')?;
        Some((name.parse().ok()?, addr.parse().ok()?))
    };
    let text = fs::read_to_string(data_dir.join(FILE)).unwrap_or_default();
    text.lines().filter_map(parse).take(PEERS_MAX).collect()
}

/// Stores the live peers, and after them those that were live last. Peers that have left stay,
/// because the whole cluster may be about to restart. Revoked peers are removed.
pub(super) async fn store(
    data_dir: PathBuf,
    mut stored: Vec<(NodeId, SocketAddr)>,
    membership: Membership,
    revocations: Revocations,
) {
    let (_, mut changes) = membership.watch_nodes();
    let mut revocation_changes = revocations.watch();
    loop {
        let view = membership.view();
        let count = stored.len();
        for NodeSummary { run, .. } in view.nodes().iter().filter(|node| !node.live) {
            let started = Duration::from_millis(run.incarnation.get());
            if revocations.is_revoked(&run.node, started) {
                stored.retain(|(name, _)| *name != run.node);
            }
        }
        let live = live_peers(&view);
        drop(view);
        let mut peers: Vec<_> = live.into_iter().map(|run| (run.node, run.addr)).collect();
        peers.truncate(PEERS_MAX);
        if stored.len() < count || !peers.iter().all(|peer| stored.contains(peer)) {
            stored.retain(|(name, _)| peers.iter().all(|(live, _)| live != name));
            stored.splice(..0, peers);
            stored.truncate(PEERS_MAX);
            let line = |(name, addr): &(NodeId, SocketAddr)| format!("{name} {addr}\n");
            let text: String = stored.iter().map(line).collect();
            data_dir::store(&data_dir.join(FILE), text.into()).await;
            sleep(PAUSE).await;
        }
        tokio::select! {
            events = changes.next() => if events.is_none() {
                return;
            },
            () = revocation_changes.changed() => {}
        }
    }
}

const PEERS_MAX: usize = 16;
/// The shortest time between two writes.
const PAUSE: Duration = Duration::from_millis(250);
