//! Reads the data directory of a running node consistently, and prepares a restored one for its first start.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::spawn_blocking;
use tokio_util::sync::CancellationToken;

use super::{Node, data_dir, fence_bound, quorum};
use crate::core::atomic_file::replace_data_file;
use crate::core::backup_disk::BackupDisk;
use crate::features::{history, kept};

/// A file of the data directory, with the content that it had at the time of its [backup](Node::backup_files).
/// Reading blocks, and fails once the node has stopped.
#[derive(derive_more::Debug)]
#[debug("BackupFile({name:?})")]
pub struct BackupFile {
    name: &'static str,
    bytes: u64,
    content: Box<dyn Read + Send>,
    stopped: CancellationToken,
}

impl Node {
    /// Opens the named files of the data directory, and skips any that are missing. They keep their present content
    /// while the node goes on, and have every job that it has confirmed so far. This call blocks.
    ///
    /// Until a file is dropped, the data that the node overwrites in it takes additional disk space.
    ///
    /// # Errors
    /// If the node does not store its data in a directory, another backup is open, or a file cannot be opened.
    pub fn backup_files(&self, names: &[&'static str]) -> io::Result<Vec<BackupFile>> {
        let inner = &self.inner;
        let (Some(dir), Some(disk), Some(kept_file)) =
            (&inner.config.data_dir, &inner.backup_disk, &inner.kept_file)
        else {
            return Err(io::Error::other("the node has no data directory"));
        };
        let mut frozen = disk.freeze()?;
        let mut files = Vec::new();
        for &name in names {
            let opened = match frozen.iter_mut().find(|(frozen, _)| *frozen == name) {
                Some((_, file)) => file.take().map(|file| (file.bytes, Box::new(file) as _)),
                None if name == kept::file::FILE => kept_file.while_current(|| open(dir, name))?,
                None => open(dir, name)?,
            };
            files.extend(opened.map(|(bytes, content)| BackupFile {
                name,
                bytes,
                content,
                stopped: inner.token.clone(),
            }));
        }
        Ok(files)
    }
}

impl Node {
    /// Adds a gap to a restored history, because the messages after the backup are lost.
    pub(super) fn report_restored_history(&self) {
        let mark = self
            .config()
            .data_dir
            .as_ref()
            .map(|dir| dir.join(HISTORY_IS_INCOMPLETE));
        let Some(mark) = mark.filter(|mark| mark.exists()) else {
            return;
        };
        let histories = Arc::clone(&self.sessions().features.histories);
        histories.note_loss();
        self.spawn(async move {
            histories.hand_over().await;
            // If the file stays, the next run only reports another gap.
            let _ = spawn_blocking(|| fs::remove_file(mark)).await;
        });
    }
}

impl BackupFile {
    /// The file's name in the data directory.
    pub fn name(&self) -> &'static str {
        self.name
    }

    /// The file's size in bytes.
    pub fn size(&self) -> u64 {
        self.bytes
    }
}

impl Read for BackupFile {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.content.read(buffer)?;
        // The next run of the node knows nothing of this backup, and overwrites the files.
        match self.stopped.is_cancelled() {
            true => Err(io::Error::other("the node has stopped")),
            false => Ok(count),
        }
    }
}

/// Moves the incarnation and the fencing numbers of a restored data directory past those that its node
/// may have used after the backup, and marks its history as incomplete. The times are since the Unix epoch.
///
/// Both numbers follow the clock, but may have been ahead of it, so restarting them from the clock could repeat a
/// number. They are therefore advanced by the time since the backup, which preserves their lead.
///
/// # Errors
/// If a file cannot be written.
pub fn prepare_restored(data_dir: &Path, backed_up: Duration, now: Duration) -> io::Result<()> {
    replace_data_file(&data_dir.join(HISTORY_IS_INCOMPLETE), &[], 0o644)?;
    replace_data_file(&data_dir.join(quorum::RESTORED), &[], 0o644)?;
    let elapsed = now.saturating_sub(backed_up);
    let advance = |name, in_units: fn(&Duration) -> u128, margin| {
        let path = data_dir.join(name);
        let stored = fs::read_to_string(&path).unwrap_or_default();
        let stored = stored.trim().parse::<u64>().unwrap_or(0);
        let next = in_units(&backed_up).max(stored.into()) + in_units(&(elapsed + margin));
        replace_data_file(&path, format!("{next}\n").as_bytes(), 0o644)
    };
    // The incarnation needs no margin, because peers tell a node if its incarnation is too low.
    advance(data_dir::INCARNATION, Duration::as_millis, Duration::ZERO)?;
    advance(fence_bound::FILE, Duration::as_micros, CLOCK_MARGIN)
}

/// Returns the disk for a data directory. It can freeze the files that the node changes in place.
pub(super) fn disk(data_dir: &Path) -> Arc<BackupDisk> {
    let names = history::file::FILES.into_iter();
    #[cfg(feature = "jobs")]
    let names = names.chain([crate::features::jobs::store::FILE]);
    Arc::new(BackupDisk::new(data_dir.into(), names))
}

/// Opens a file that the node only replaces or extends, so that its present bytes never change.
fn open(dir: &Path, name: &str) -> io::Result<Option<(u64, Box<dyn Read + Send>)>> {
    let file = match File::open(dir.join(name)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        file => file?,
    };
    let bytes = file.metadata()?.len();
    Ok(Some((bytes, Box::new(file.take(bytes)))))
}

/// The file with which [`prepare_restored`] makes the next run report a gap to the readers of all histories. Remove it
/// if the node's peers have the later messages.
pub const HISTORY_IS_INCOMPLETE: &str = "history.incomplete";
/// Fencing numbers still grow if the new machine's clock is up to this far behind the old machine's.
const CLOCK_MARGIN: Duration = Duration::from_secs(60);
