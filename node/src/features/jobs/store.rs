//! The jobs that a node holds, in a redb database: a file in the data directory, or memory.
//!
//! The store always has one open transaction, so all changes since the last commit share one sync.
//! It keeps its indexes and totals in step with the records, and makes no decisions. After any error
//! it must be dropped and opened again.

mod contents;
pub(crate) mod disk;
pub(super) mod error;
mod journal;
pub(super) mod keys;
pub(super) mod loads;
pub(crate) mod merge;
mod migration;
mod recent;
pub(crate) mod repair;
pub(super) mod search;
mod settling;
mod space;
pub(super) mod summary;
pub(super) mod tables;
#[cfg(test)]
mod tests;
mod tombstones;
pub(super) mod uptime;

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use redb::{Builder, CompactionMode, Database, ReadableTable, TableDefinition, WriteTransaction};
use tidings_identity::NodeId;
use tokio::time::Instant;

use self::disk::{BLOCK_BYTES, open_database};
use self::error::{Result, StoreError};
use self::recent::Recent;
use self::space::memory::MemoryFile;
use self::space::{Backend, Space};
use self::summary::Summary;
use self::tables::{Tables, read};
use crate::core::disk::{Disk, open_when_free};
use crate::core::questions::encode;

/// An open store.
pub(super) struct Store {
    /// None only after a commit has failed. It is dropped before the database.
    transaction: Option<WriteTransaction>,
    database: Database,
    space: Arc<Mutex<Space>>,
    /// The most bytes that the jobs have had since the store last considered a compaction.
    peak_bytes: u64,
    tidied_at: Option<Instant>,
    /// Whether the disk was full at that time.
    was_full: bool,
    pub(super) summary: Summary,
    recent: Recent,
    pub(super) is_on_disk: bool,
}

/// Decodes a stored summary, and returns it with the format of its store.
fn read_summary(bytes: &[u8]) -> Result<(Summary, u8)> {
    Ok(match bytes {
        [FORMAT, summary @ ..] => (read(summary)?, FORMAT),
        [SERIAL_FORMAT, rest @ ..] => {
            let (serial_jobs, mut summary): (u64, Summary) = read(rest)?;
            summary.serial_jobs = serial_jobs;
            (summary, SERIAL_FORMAT)
        }
        [1, summary @ ..] => (migration::read_summary(summary)?, 1),
        [format, ..] => return Err(StoreError::Format(*format)),
        [] => return Err(StoreError::Damaged),
    })
}

impl Store {
    /// Opens or creates the store of this node. It reads and checks the whole file.
    pub(super) fn open(disk: Option<&dyn Disk>, node: &NodeId) -> Result<Self> {
        let space = match disk {
            Some(disk) => {
                // The reserve grows only after the first commit. So it tells a store that was cut to
                // nothing from one whose creation was interrupted.
                let reserve = open_when_free(disk, RESERVE_FILE)?;
                if !disk.has(FILE) && reserve.size()? > 0 {
                    reserve.resize(0)?;
                    reserve.sync()?;
                }
                Space::new(
                    open_database(disk, FILE, reserve.size()? == 0)?,
                    Some(reserve),
                )?
            }
            None => Space::new(Box::<MemoryFile>::default(), None)?,
        };
        Self::open_in(space, disk.is_some(), node)
    }

    fn open_in(space: Space, is_on_disk: bool, node: &NodeId) -> Result<Self> {
        let space = Arc::new(Mutex::new(space));
        let database = Builder::new()
            .set_check_integrity_on_open(true)
            .set_cache_size(CACHE_BYTES / if is_on_disk { 1 } else { 4 })
            .create_with_backend(Backend(Arc::clone(&space)))?;
        let transaction = database.begin_write()?;
        let (mut summary, format) = match transaction.open_table(SUMMARY)?.get(())? {
            None => (Summary::new(node), FORMAT),
            Some(stored) => read_summary(stored.value())?,
        };
        // The directory may be a copy, and two nodes must not pass for the same holder.
        if summary.node != *node {
            summary.become_another(node);
        }
        let last_opening = summary.commit(false).opening;
        summary.record_opening();
        let opening = summary.commit(false).opening;
        let own_opening = transaction
            .open_table(OWN_OPENING)?
            .insert((), opening)?
            .map(|stored| stored.value());
        let mut store = Self {
            transaction: Some(transaction),
            database,
            space,
            peak_bytes: 0,
            tidied_at: None,
            was_full: false,
            summary,
            recent: Recent::default(),
            is_on_disk,
        };
        let mut tables = store.tables()?;
        tables.load_journal()?;
        if format < FORMAT {
            migration::reindex(&mut tables)?;
        }
        if own_opening != Some(last_opening) {
            migration::rebuild_additions(&mut tables)?;
        }
        drop(tables);
        store.commit()?;
        Ok(store)
    }

    /// Opens the tables. The caller must [close](Tables::close) them before it commits.
    pub(super) fn tables(&mut self) -> Result<Tables<'_>> {
        let transaction = self.transaction.as_ref().ok_or(StoreError::Damaged)?;
        Tables::open(transaction, &mut self.summary, &mut self.recent)
    }

    /// Returns once the disk has all changes.
    pub(super) fn commit(&mut self) -> Result<()> {
        self.commit_and(|_| Ok(()))
    }

    /// Gives unused space back when that is due, and tries to set aside `bytes` of disk space for the
    /// next changes. Returns the bytes that these changes may take. It may commit.
    pub(super) fn prepare(&mut self, bytes: u64, now: Instant) -> Result<u64> {
        loop {
            self.tidy(now)?;
            // Any step may settle all recent jobs. At worst, that copies the whole file and the journal.
            let recent = self.recent.jobs.len();
            let mut space = self.space.lock();
            let settling = (recent as u64 * bytes_to_change(0)).min(2 * space.file_bytes);
            let secured = space.secure(settling + bytes)?;
            drop(space);
            if secured >= settling + bytes || recent <= SETTLED_AT_ONCE {
                return Ok(secured.saturating_sub(settling));
            }
            let count = SETTLED_AT_ONCE.max((secured / bytes_to_change(0)) as usize);
            let mut tables = self.tables()?;
            tables.settle_all_but(recent.saturating_sub(count))?;
            tables.trim_journal()?;
            tables.close()?;
            self.commit()?;
        }
    }

    /// While the disk is full, returns the bytes that all jobs together may have.
    pub(super) fn full_disk_bytes(&self) -> Option<u64> {
        self.space.lock().job_bytes_max()
    }

    /// Whether the disk has only the space to cancel and delete jobs.
    pub(super) fn is_exhausted(&self) -> bool {
        self.space.lock().is_exhausted()
    }

    fn tidy(&mut self, now: Instant) -> Result<()> {
        self.peak_bytes = self.peak_bytes.max(self.summary.all.bytes);
        let is_first = self.tidied_at.is_none();
        let has_shrunk = self.summary.all.bytes < self.peak_bytes / 8 * 7;
        let is_urgent = has_shrunk && self.space.lock().is_full;
        if !is_urgent && self.tidied_at.is_some_and(|at| now < at + TIDY_PAUSE) {
            return Ok(());
        }
        self.tidied_at = Some(now);
        self.space.lock().refill()?;
        let is_full = self.space.lock().is_full;
        let has_filled = !std::mem::replace(&mut self.was_full, is_full) && is_full;
        if is_first || has_shrunk || has_filled {
            self.peak_bytes = self.summary.all.bytes;
            self.compact_if_sparse(is_first)?;
        }
        Ok(())
    }

    /// Lets redb shorten its file once all pages fit into the first half. redb doubles the file only when it
    /// is full, so that half is usually allocated, and the compaction then also works on a full disk.
    fn compact_if_sparse(&mut self, is_opening: bool) -> Result<()> {
        let Space {
            file_bytes,
            is_full,
            ..
        } = *self.space.lock();
        let is_worthwhile = |used: u64| match is_full {
            true => used / 4 * 9 < file_bytes,
            false => 3 * used + SMALL_FILE_BYTES < file_bytes && used <= QUICK_COMPACTION_BYTES_MAX,
        };
        // redb reads all pages to count them, so the bytes of the jobs come first.
        if !is_worthwhile(self.summary.all.bytes / 2) {
            return Ok(());
        }
        self.commit()?;
        let stats = self
            .transaction
            .as_ref()
            .ok_or(StoreError::Damaged)?
            .stats()?;
        let used = stats.allocated_pages() * BLOCK_BYTES;
        let has_space = || match is_opening {
            // A compaction that fails here would fail again at each opening, so assume the worst.
            true => self
                .space
                .lock()
                .secure(used)
                .map(|secured| secured >= used),
            false => self.space.lock().can_compact(used),
        };
        if is_worthwhile(used) && has_space()? {
            self.commit_and(|database| {
                Ok(database.compact(CompactionMode::Balanced).map(drop)?)
            })?;
            self.space.lock().refill()?;
        }
        Ok(())
    }

    fn commit_and(&mut self, between: impl FnOnce(&mut Database) -> Result<()>) -> Result<()> {
        let transaction = self.transaction.take().ok_or(StoreError::Damaged)?;
        self.summary.commits += 1;
        let summary = match self.summary.serial_jobs {
            0 => encode(&(FORMAT, &self.summary)),
            count => encode(&(SERIAL_FORMAT, count, &self.summary)),
        };
        transaction.open_table(SUMMARY)?.insert((), &*summary)?;
        transaction.commit()?;
        self.space.lock().record_commit(self.summary.all.bytes);
        between(&mut self.database)?;
        self.transaction = Some(self.database.begin_write()?);
        Ok(())
    }
}

/// Returns the disk space that a change of a job may need: a page for its content, whose size is a
/// power of two, and copies of the pages with its row and its indexes.
pub(super) fn bytes_to_change(content_bytes: usize) -> u64 {
    2 * content_bytes as u64 + 3 * BLOCK_BYTES
}

/// The name of the file in the data directory.
pub(crate) const FILE: &str = "jobs.redb";
pub(crate) const RESERVE_FILE: &str = "jobs.reserve";
/// So many jobs can settle even with the last of the reserve.
const SETTLED_AT_ONCE: usize = 64;
/// One row: the format, followed by the [`Summary`].
const SUMMARY: TableDefinition<'_, (), &[u8]> = TableDefinition::new("summary");
/// One row: the number of the last opening by this release. If the summary has a different number, an earlier release
/// has opened the store since then.
const OWN_OPENING: TableDefinition<'_, (), u32> = TableDefinition::new("opening");
const FORMAT: u8 = 2;
/// The format while the store has serial jobs. Releases that cannot read their rows refuse this number.
const SERIAL_FORMAT: u8 = 3;
const TIDY_PAUSE: Duration = Duration::from_secs(2);
const SMALL_FILE_BYTES: u64 = 8 << 20;
/// Jobs wait for a compaction, so a larger store is compacted only on a full disk.
const QUICK_COMPACTION_BYTES_MAX: u64 = 64 << 20;
const CACHE_BYTES: usize = 16 << 20;
