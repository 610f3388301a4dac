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
mod migration;
mod pages;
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

use std::sync::Arc;

use parking_lot::Mutex;
use redb::{Builder, CompactionMode, Database, ReadableTable, TableDefinition, WriteTransaction};
use tidings_identity::NodeId;
use tokio::time::Instant;

use self::disk::{Disk, open_database, open_when_free};
use self::error::{Result, StoreError};
use self::pages::BLOCK_BYTES;
use self::recent::Recent;
use self::space::memory::MemoryFile;
use self::space::{Backend, Space};
use self::summary::Summary;
use self::tables::{Tables, read};
use crate::core::questions::encode;

/// An open store.
pub(super) struct Store {
    /// None only after a commit has failed. It is dropped before the database.
    transaction: Option<WriteTransaction>,
    database: Database,
    space: Arc<Mutex<Space>>,
    /// The bytes of all jobs at the last commit.
    committed_bytes: u64,
    pub(super) summary: Summary,
    recent: Recent,
    pub(super) is_on_disk: bool,
}

impl Store {
    /// Opens or creates the store of this node. It reads and checks the whole file.
    pub(super) fn open(disk: Option<&dyn Disk>, node: &NodeId) -> Result<Self> {
        let space = match disk {
            Some(disk) => Space::new(
                open_database(disk, FILE)?,
                Some(open_when_free(disk, RESERVE_FILE)?),
            )?,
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
        // On a full disk, the first commit needs the space that an interrupted one has left behind.
        space.lock().discard_free_pages();
        let transaction = database.begin_write()?;
        let (mut summary, format) = match transaction.open_table(SUMMARY)?.get(())? {
            None => (Summary::new(node), FORMAT),
            Some(stored) => match stored.value() {
                [FORMAT, summary @ ..] => (read(summary)?, FORMAT),
                [1, summary @ ..] => (migration::read_summary(summary)?, 1),
                [format, ..] => return Err(StoreError::Format(*format)),
                [] => return Err(StoreError::Damaged),
            },
        };
        // The directory may be a copy, and two nodes must not pass for the same holder.
        if summary.node != *node {
            summary.become_another(node);
        }
        summary.record_opening();
        let mut store = Self {
            transaction: Some(transaction),
            database,
            space,
            committed_bytes: 0,
            summary,
            recent: Recent::default(),
            is_on_disk,
        };
        store.tables()?.load_journal()?;
        if format < FORMAT {
            migration::reindex(&mut store.tables()?)?;
        }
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
            let settling = (recent as u64 * bytes_to_change(0)).min(2 * space.allocated_bytes());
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
        let spare = self.space.lock().spare_bytes()?;
        Some(self.committed_bytes.saturating_add_signed(spare))
    }

    /// Whether the disk has only the space to cancel and delete jobs.
    pub(super) fn is_exhausted(&self) -> bool {
        self.space.lock().is_exhausted()
    }

    fn tidy(&mut self, now: Instant) -> Result<()> {
        let mut space = self.space.lock();
        if !space.is_sweep_due(now) {
            return Ok(());
        }
        space.sweep(now)?;
        if self.is_on_disk && space.prepare_compaction()? {
            drop(space);
            self.commit_and(|database| {
                Ok(database.compact(CompactionMode::Balanced).map(drop)?)
            })?;
            let mut space = self.space.lock();
            space.sweep(now)?;
            space.record_compaction()?;
        }
        Ok(())
    }

    fn commit_and(&mut self, between: impl FnOnce(&mut Database) -> Result<()>) -> Result<()> {
        let transaction = self.transaction.take().ok_or(StoreError::Damaged)?;
        self.summary.commits += 1;
        let summary = encode(&(FORMAT, &self.summary));
        transaction.open_table(SUMMARY)?.insert((), &*summary)?;
        transaction.commit()?;
        self.committed_bytes = self.summary.all.bytes;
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
pub(super) const FILE: &str = "jobs.redb";
const RESERVE_FILE: &str = "jobs.reserve";
/// So many jobs can settle even with the last of the reserve.
const SETTLED_AT_ONCE: usize = 64;
/// One row: the format, followed by the [`Summary`].
const SUMMARY: TableDefinition<'_, (), &[u8]> = TableDefinition::new("summary");
const FORMAT: u8 = 2;
const CACHE_BYTES: usize = 16 << 20;
