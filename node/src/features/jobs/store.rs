//! The jobs that a node holds, in a redb database: a file in the data directory, or memory.
//!
//! The store always has one open transaction, so all changes since the last commit share one sync.
//! It keeps its indexes and totals in step with the records, and makes no decisions. After any error
//! it must be dropped and opened again.

pub(crate) mod disk;
pub(super) mod error;
mod journal;
mod keys;
mod recent;
mod search;
mod settling;
pub(super) mod summary;
pub(super) mod tables;

use redb::backends::InMemoryBackend;
use redb::{Builder, CompactionMode, Database, ReadableTable, TableDefinition, WriteTransaction};
use tidings_identity::NodeId;

use self::disk::{Backend, Disk};
use self::error::{Result, StoreError};
use self::recent::Recent;
use self::summary::Summary;
use self::tables::Tables;
use crate::core::questions::{decode, encode};

/// An open store.
pub(super) struct Store {
    /// None only after a commit has failed. It is dropped before the database.
    transaction: Option<WriteTransaction>,
    database: Database,
    pub(super) summary: Summary,
    recent: Recent,
    pub(super) is_on_disk: bool,
}

impl Store {
    /// Opens or creates the store of this node. It reads and checks the whole file.
    pub(super) fn open(disk: Option<&dyn Disk>, node: &NodeId) -> Result<Self> {
        let mut builder = Builder::new();
        builder.set_check_integrity_on_open(true);
        let database = match disk {
            Some(disk) => builder
                .set_cache_size(CACHE_BYTES)
                .create_with_backend(Backend::open(disk, FILE)?)?,
            None => builder
                .set_cache_size(CACHE_BYTES / 4)
                .create_with_backend(InMemoryBackend::new())?,
        };
        let transaction = database.begin_write()?;
        let mut summary = match transaction.open_table(SUMMARY)?.get(())? {
            None => Summary::new(node),
            Some(stored) => match stored.value() {
                [FORMAT, summary @ ..] => decode(summary).ok_or(StoreError::Damaged)?,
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
            summary,
            recent: Recent::default(),
            is_on_disk: disk.is_some(),
        };
        store.tables()?.load_journal()?;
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

    /// Commits, and makes the file as small as it can be.
    pub(super) fn compact(&mut self) -> Result<()> {
        self.commit_and(|database| Ok(database.compact(CompactionMode::Balanced).map(drop)?))
    }

    fn commit_and(&mut self, between: impl FnOnce(&mut Database) -> Result<()>) -> Result<()> {
        let transaction = self.transaction.take().ok_or(StoreError::Damaged)?;
        self.summary.commits += 1;
        let summary = encode(&(FORMAT, &self.summary));
        transaction.open_table(SUMMARY)?.insert((), &*summary)?;
        transaction.commit()?;
        between(&mut self.database)?;
        self.transaction = Some(self.database.begin_write()?);
        Ok(())
    }
}

/// The name of the file in the data directory.
pub(super) const FILE: &str = "jobs.redb";
/// One row: the format, followed by the [`Summary`].
const SUMMARY: TableDefinition<'_, (), &[u8]> = TableDefinition::new("summary");
const FORMAT: u8 = 1;
const CACHE_BYTES: usize = 16 << 20;
