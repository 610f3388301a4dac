//! Remembers the peers that may have jobs, so that a backup of the cluster misses none in silence.
//!
//! The view forgets a peer that is down after `dead_node_grace`, and in a restart. This file keeps each peer until it
//! has left. It is not part of a backup, because a restored node may have lost its peers for good.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::time::Duration;

use tidings::gateway::replace_file;
use tidings::view::NodeSummary;
use tidings::{Node, NodeId};
use tidings_servers::join::Issuer;
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tracing::warn;

use crate::cli::node_files::{MEMBERS, NodeFiles};

/// Keeps the file up to date for as long as the node runs.
pub(crate) fn record(node: &Node) {
    let Some(path) = node.config().data_dir.as_ref().map(|dir| dir.join(MEMBERS)) else {
        return;
    };
    let (_, mut changes) = node.watch_nodes();
    let watched = node.clone();
    node.spawn(async move {
        loop {
            let (path, nodes) = (path.clone(), watched.nodes());
            if let Ok(Err(error)) = spawn_blocking(move || update(&path, &nodes)).await {
                warn!(%error, "cannot record the cluster's nodes, so a backup may not notice that one is down");
            }
            sleep(PAUSE).await;
            if changes.next().await.is_none() {
                return;
            }
        }
    });
}

/// Returns the peers that went down without leaving, and that the view no longer lists. Revoked peers do not count.
/// Nor do ephemeral ones, which only the first node can tell.
pub(super) fn forgotten(files: &NodeFiles, node: &Node) -> Vec<NodeId> {
    let mut members = read(&files.data.join(MEMBERS));
    for listed in node.nodes() {
        members.remove(&listed.run.node);
    }
    let lasting = files.tls.as_deref().and_then(Issuer::lasting_nodes);
    members.retain(|name, started_ms| {
        let started = Duration::from_millis(*started_ms);
        let revocations = node.revocations();
        lasting.as_ref().is_none_or(|names| names.contains(name))
            && !revocations.is_some_and(|known| known.is_revoked(name, started))
    });
    members.into_keys().collect()
}

fn update(path: &Path, nodes: &[NodeSummary]) -> std::io::Result<()> {
    let stored = read(path);
    let mut members = stored.clone();
    for peer in nodes.iter().filter(|node| !node.is_self) {
        if peer.left {
            members.remove(&peer.run.node);
        } else if peer.live {
            members.insert(peer.run.node.clone(), peer.run.incarnation.get());
        }
    }
    if members == stored {
        return Ok(());
    }
    let mut members: Vec<_> = members.into_iter().collect();
    members.sort_by_key(|(_, started_ms)| *started_ms);
    let newest = members.iter().rev().take(MEMBERS_MAX);
    let lines = newest.map(|(name, started_ms)| format!("{name} {started_ms}\n"));
    replace_file(path, lines.collect::<String>().as_bytes(), 0o644)
}

/// Returns each peer with its incarnation, which is the time of its start. Damaged lines are skipped.
fn read(path: &Path) -> BTreeMap<NodeId, u64> {
    let parse = |line: &str| {
        let (name, incarnation) = line.split_once(' ')?;
        Some((name.parse().ok()?, incarnation.parse().ok()?))
    };
    let text = fs::read_to_string(path).unwrap_or_default();
    text.lines().filter_map(parse).collect()
}

/// Beyond this, the file drops the peers that have started first.
const MEMBERS_MAX: usize = 4_096;
/// The shortest time between two writes.
const PAUSE: Duration = Duration::from_millis(250);
