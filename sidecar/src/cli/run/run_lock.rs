//! Finds out whether a node runs in a data directory, from the lock that each node holds there.

use std::fs::{File, TryLockError};
use std::path::Path;

const FILE: &str = "lock";

pub(crate) fn is_held(data_dir: &Path) -> bool {
    let is_locked = |lock: File| matches!(lock.try_lock(), Err(TryLockError::WouldBlock));
    File::open(data_dir.join(FILE)).is_ok_and(is_locked)
}
