//! Shows other commands that a node runs with a data directory. The lock ends with its process.

use std::fs::{File, TryLockError};
use std::path::Path;

const FILE: &str = "lock";

/// Marks the directory as in use until the result is dropped. The lock is only advisory.
pub(crate) fn hold(data_dir: &Path) -> Option<File> {
    let lock = File::create(data_dir.join(FILE)).ok()?;
    lock.try_lock_shared().ok().map(|()| lock)
}

pub(crate) fn is_held(data_dir: &Path) -> bool {
    let is_locked = |lock: File| matches!(lock.try_lock(), Err(TryLockError::WouldBlock));
    File::open(data_dir.join(FILE)).is_ok_and(is_locked)
}
