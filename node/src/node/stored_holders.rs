//! Stores the holders of resumable claims in the data directory, if the node has no peers. These holders keep
//! working while the node restarts, so the next run must reserve their claims for them.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use super::data_dir;
use crate::features::claims::service::Claims;
use crate::features::claims::ticket::{Name, Ticket};

/// Loads the tickets of the last run into `claims`. A damaged file counts as empty.
pub(super) fn load(claims: &Claims, data_dir: &Path) {
    let bytes = fs::read(data_dir.join(FILE)).unwrap_or_default();
    let tickets: Vec<(Name, Ticket)> = serde_json::from_slice(&bytes).unwrap_or_default();
    for (name, ticket) in tickets {
        claims.add_stored_ticket(name, ticket);
    }
}

/// Stores the changes once a second, so that no claim waits for the disk.
pub(super) fn store(claims: Arc<Claims>, data_dir: &Path) -> impl Future<Output = ()> + use<> {
    let path = data_dir.join(FILE);
    async move {
        claims.is_used.wait().await;
        let mut version = Some(0);
        loop {
            store_changes(&claims, &path, &mut version).await;
            sleep(INTERVAL).await;
        }
    }
}

/// Stores the present tickets of a node that is stopping. Returns whether the disk has taken them in time.
pub(super) async fn store_last(claims: &Claims, data_dir: Option<&Path>) -> bool {
    let Some(dir) = data_dir else { return false };
    let (path, mut version) = (dir.join(FILE), Some(0));
    let storing = store_changes(claims, &path, &mut version);
    timeout(INTERVAL, storing).await.is_ok()
}

async fn store_changes(claims: &Claims, path: &Path, version: &mut Option<u64>) {
    match claims.tickets_to_store(version) {
        Some(tickets) if tickets.is_empty() => {
            let path = path.to_owned();
            let _ = spawn_blocking(|| fs::remove_file(path)).await;
        }
        Some(tickets) => {
            let json = serde_json::to_vec(&tickets).expect("tickets always serialise");
            data_dir::store(path, json.into()).await;
        }
        None => {}
    }
}

const FILE: &str = "holders.json";
const INTERVAL: Duration = Duration::from_secs(1);
