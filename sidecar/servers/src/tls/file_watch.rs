//! Notices that certificates have changed on disk, also behind symbolic links, as Kubernetes mounts them.

use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::spawn_blocking;
use tokio::time::sleep;

pub(crate) struct FileWatch {
    paths: Arc<[PathBuf]>,
    reported: Vec<FileStamp>,
}

/// Changes whenever a file is written: modification time (s,
/// ns), length and inode. `None` if the file does not exist.
type FileStamp = Option<(i64, i64, u64, u64)>;

impl FileWatch {
    /// Call this before reading the files, so that no change falls between the two.
    pub(crate) async fn start(paths: impl IntoIterator<Item = PathBuf>) -> Self {
        let mut watch = Self {
            paths: paths.into_iter().collect(),
            reported: Vec::new(),
        };
        watch.reported = watch.stamps().await;
        watch
    }

    /// Makes the files count as changed.
    pub(crate) fn mark_changed(&mut self) {
        self.reported.clear();
    }

    /// Waits for the next change. A new certificate comes as several files, so it also waits until they
    /// are unchanged for one [`CHECK_INTERVAL`].
    pub(crate) async fn changed(&mut self) {
        let mut before = self.reported.clone();
        loop {
            sleep(CHECK_INTERVAL).await;
            let now = self.stamps().await;
            if now == before && now != self.reported {
                self.reported = now;
                return;
            }
            before = now;
        }
    }

    async fn stamps(&self) -> Vec<FileStamp> {
        let paths = Arc::clone(&self.paths);
        let stamp = |path: &PathBuf| {
            let file = std::fs::metadata(path).ok()?;
            Some((file.mtime(), file.mtime_nsec(), file.len(), file.ino()))
        };
        let stamps = spawn_blocking(move || paths.iter().map(stamp).collect::<Vec<_>>());
        stamps.await.unwrap_or_default()
    }
}

const CHECK_INTERVAL: Duration = Duration::from_secs(2);
