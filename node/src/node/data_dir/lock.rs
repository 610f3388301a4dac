//! Lets only one node at a time run in a data directory.
//!
//! The locked file has the node's process id until the node begins to leave. So a second node can tell
//! a mistake, which it reports soon, from a restart, for which it waits.

use std::fs::{self, File, TryLockError};
use std::io::Write;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

use super::error::DataDirError;
use crate::core::file_owner::{create_dirs, open_or_create};

/// The lock on a data directory. It ends when it is dropped, or with its process.
#[derive(Debug)]
pub(crate) struct DirLock(File);

impl DirLock {
    /// Locks the directory. Returns none if the file system has no locks, or no space for the file.
    pub(crate) async fn acquire(dir: &Path) -> Result<Option<Self>, DataDirError> {
        let path = dir.join(FILE);
        let opened = create_dirs(dir).and_then(|()| open_or_create(&path, 0o644));
        // A file of another user can still be locked.
        let mut file = match opened.or_else(|error| File::open(&path).map_err(|_| error)) {
            Ok(file) => file,
            Err(error) => {
                warn!(path = %path.display(), %error, "{UNLOCKED}");
                return Ok(None);
            }
        };
        let began = Instant::now();
        let mut has_logged = false;
        while let Err(error) = file.try_lock() {
            if let TryLockError::Error(error) = error {
                warn!(path = %path.display(), %error, "{UNLOCKED}");
                return Ok(None);
            }
            if began.elapsed() >= EXIT_MAX {
                let text = fs::read_to_string(&path).unwrap_or_default();
                let pid = text.trim().parse().ok();
                if pid.is_some() || began.elapsed() >= LEAVE_MAX {
                    let dir = dir.into();
                    return Err(DataDirError::InUse { dir, pid });
                }
                if !std::mem::replace(&mut has_logged, true) {
                    info!(dir = %dir.display(), "waiting for another node to leave the data directory");
                }
            }
            sleep(RETRY_DELAY).await;
        }
        // Without the id, a second node only waits longer before it gives up.
        let _ = file.set_len(0);
        let _ = writeln!(file, "{}", std::process::id());
        Ok(Some(Self(file)))
    }

    /// Makes the next node wait for the lock. A disk that hangs must not keep this node from leaving.
    pub(crate) async fn announce_leave(self: &Arc<Self>) {
        let lock = Arc::clone(self);
        let _ = timeout(ANNOUNCE_MAX, spawn_blocking(move || lock.0.set_len(0))).await;
    }

    /// Ends the lock before it is dropped.
    pub(crate) fn release(&self) {
        let _ = self.0.unlock();
    }
}

const FILE: &str = "lock";
const UNLOCKED: &str = "cannot lock the data directory, so nothing keeps a second node out of it";
/// How long a killed process may take to release its lock.
const EXIT_MAX: Duration = Duration::from_millis(1_500);
/// How long a node may take to hand its jobs over and leave.
const LEAVE_MAX: Duration = Duration::from_secs(30);
const ANNOUNCE_MAX: Duration = Duration::from_millis(500);
const RETRY_DELAY: Duration = Duration::from_millis(20);
