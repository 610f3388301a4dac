//! Reads and writes the rows of the store, within its open transaction.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use redb::{Key, ReadableTable, Table, TableDefinition, WriteTransaction};
use serde::de::DeserializeOwned;
use tidings_membership::{Scope, Topic};

use super::error::{Result, StoreError};
use super::keys;
pub(crate) use super::keys::{Place, Timer};
use super::summary::{Row, Summary};
use crate::core::questions::{decode, encode};
use crate::features::jobs::id::{JobId, fingerprint};
use crate::features::jobs::info::{JobCounts, JobState};
use crate::features::jobs::record::Content;

type Blob = &'static [u8];

/// The tables of a store. Values are encoded with `postcard`.
pub(crate) struct Tables<'a> {
    /// The [`Row`] of each job.
    rows: Table<'a, u128, Blob>,
    /// The [`Content`] of each job, apart from its row, which changes more often.
    contents: Table<'a, u128, Blob>,
    /// The certificates in seals, by fingerprint. Many tasks share them.
    chains: Table<'a, u128, Blob>,
    /// All jobs, in the order of lists.
    pub(super) list: Table<'a, Blob, ()>,
    /// The jobs that may go to a worker now.
    queue: Table<'a, Blob, ()>,
    timers: Table<'a, (u8, u64, u128), ()>,
    /// The jobs whose record another store has not confirmed, and whether it lacks their content.
    outbox: Table<'a, (u64, u128), bool>,
    /// The [`JobCounts`] of each topic and owner.
    pub(super) counts: Table<'a, Blob, Blob>,
    /// The changes of `counts` that are not written yet.
    count_changes: BTreeMap<(Vec<u8>, JobState), i64>,
    pub(crate) summary: &'a mut Summary,
}

impl<'a> Tables<'a> {
    pub(super) fn open(
        transaction: &'a WriteTransaction,
        summary: &'a mut Summary,
    ) -> Result<Self> {
        Ok(Self {
            rows: transaction.open_table(TableDefinition::new("rows"))?,
            contents: transaction.open_table(TableDefinition::new("contents"))?,
            chains: transaction.open_table(TableDefinition::new("chains"))?,
            list: transaction.open_table(TableDefinition::new("list"))?,
            queue: transaction.open_table(TableDefinition::new("queue"))?,
            timers: transaction.open_table(TableDefinition::new("timers"))?,
            outbox: transaction.open_table(TableDefinition::new("outbox"))?,
            counts: transaction.open_table(TableDefinition::new("counts"))?,
            count_changes: BTreeMap::new(),
            summary,
        })
    }

    pub(crate) fn close(mut self) -> Result<()> {
        self.write_counts()?;
        for (chain, _) in self.summary.chains.extract_if(.., |_, tasks| *tasks == 0) {
            self.chains.remove(chain)?;
        }
        Ok(())
    }

    pub(crate) fn row(&self, id: JobId) -> Result<Option<Row>> {
        self.rows
            .get(id.0)?
            .map(|row| read(row.value()))
            .transpose()
    }

    /// Returns a row that an index names.
    pub(crate) fn indexed_row(&self, id: JobId) -> Result<Row> {
        self.row(id)?.ok_or(StoreError::Damaged)
    }

    /// Returns up to `count` rows with greater ids than `after`.
    pub(crate) fn rows_after(&self, after: Option<JobId>, count: usize) -> Result<Vec<Row>> {
        let start = after.map_or(Bound::Unbounded, |id| Bound::Excluded(id.0));
        let rows = self.rows.range((start, Bound::Unbounded))?.take(count);
        rows.map(|entry| read(entry?.1.value())).collect()
    }

    pub(crate) fn content(&self, id: JobId) -> Result<Content> {
        let stored = self.contents.get(id.0)?.ok_or(StoreError::Damaged)?;
        let mut content = read(stored.value())?;
        if let Content::Task(task) = &mut content
            && let Some(seal) = &mut task.seal
        {
            let chain = self.chains.get(read::<u128>(&seal.chain)?)?;
            seal.chain = Bytes::copy_from_slice(chain.ok_or(StoreError::Damaged)?.value());
        }
        Ok(content)
    }

    /// Sets the content of a job. The caller then [writes](Self::write) its row.
    pub(crate) fn write_content(&mut self, row: &mut Row, mut content: Content) -> Result<()> {
        row.bytes = Row::bytes_with(&row.record, content.bytes());
        row.chain = None;
        if let Content::Task(task) = &mut content {
            let chains = &self.summary.chains;
            let seal = task.seal.take();
            let seal = seal.map(|seal| (fingerprint(&seal.chain), seal));
            let has_room = |chain| chains.len() < CHAINS_MAX || chains.contains_key(&chain);
            if let Some((chain, mut seal)) = seal.filter(|(chain, _)| has_room(*chain)) {
                if !chains.contains_key(&chain) {
                    self.chains.insert(chain, &*seal.chain)?;
                }
                seal.chain = encode(&chain);
                row.chain = Some(chain);
                task.seal = Some(seal);
            }
        }
        self.contents.insert(row.record.id.0, &*encode(&content))?;
        Ok(())
    }

    /// Replaces the row `old` of a job with `new`. Without `new` it forgets the job.
    pub(crate) fn write(&mut self, old: Option<&Row>, new: Option<&Row>) -> Result<()> {
        match (old, new) {
            (_, Some(row)) => drop(self.rows.insert(row.record.id.0, &*encode(row))?),
            (Some(row), None) => {
                self.rows.remove(row.record.id.0)?;
                self.contents.remove(row.record.id.0)?;
            }
            (None, None) => {}
        }
        // Adding first keeps the totals that both rows are part of.
        for (row, sign) in new.map(|row| (row, 1)).into_iter().chain(old.zip(Some(-1))) {
            self.summary.count(row, sign);
            let key = (keys::counts(&row.record), row.record.status.state);
            *self.count_changes.entry(key).or_default() += sign;
        }
        let [old_key, new_key] = [old, new].map(|row| row.map(|row| row.record.list_key()));
        move_key(&mut self.list, old_key.as_deref(), new_key.as_deref())?;
        let queued = [old, new].map(|row| row.filter(|row| row.is_queued()));
        let [old_key, new_key] = queued.map(|row| row.map(|row| keys::queue(&row.record)));
        move_key(&mut self.queue, old_key.as_deref(), new_key.as_deref())?;
        move_key(&mut self.timers, old.map(keys::timer), new.map(keys::timer))
    }

    pub(super) fn write_counts(&mut self) -> Result<()> {
        for ((key, state), change) in std::mem::take(&mut self.count_changes) {
            if change == 0 {
                continue;
            }
            let stored = self.counts.get(&*key)?.map(|counts| read(counts.value()));
            let mut counts: JobCounts = stored.transpose()?.unwrap_or_default();
            counts.add(state, change);
            match counts.total() {
                0 => self.counts.remove(&*key)?,
                _ => self.counts.insert(&*key, &*encode(&counts))?,
            };
        }
        Ok(())
    }

    /// Returns the place of the first queued job of a topic.
    pub(crate) fn first_queued(&self, scope: &Scope, topic: &Topic) -> Result<Option<Place>> {
        let (start, end) = (keys::topic(scope, topic), keys::after_topic(scope, topic));
        let first = self.queue.range(&*start..&*end)?.next().transpose()?;
        Ok(first.and_then(|(key, _)| keys::place(key.value())))
    }

    /// Returns the place of the first queued job of every topic.
    pub(crate) fn all_first_queued(&self) -> Result<Vec<(Scope, Topic, Place)>> {
        let mut firsts = Vec::new();
        let mut start = Vec::new();
        while let Some((key, _)) = self.queue.range(&*start..)?.next().transpose()? {
            let (scope, topic, rest) = keys::parse(key.value()).ok_or(StoreError::Damaged)?;
            start = keys::after_topic(&scope, &topic);
            firsts.push((scope, topic, keys::place(rest).ok_or(StoreError::Damaged)?));
        }
        Ok(firsts)
    }

    /// Returns up to `count` jobs whose timer of this kind is due by `now_ms`, the earliest first.
    pub(crate) fn due(&self, timer: Timer, now_ms: u64, count: usize) -> Result<Vec<JobId>> {
        let due = (timer as u8, 0, 0)..=(timer as u8, now_ms, u128::MAX);
        let due = self.timers.range(due)?.take(count);
        due.map(|entry| Ok(JobId(entry?.0.value().2))).collect()
    }

    /// Returns whether another store lacks the content of a job; none if it has confirmed the record.
    pub(crate) fn owed(&self, store: u64, id: JobId) -> Result<Option<bool>> {
        Ok(self.outbox.get((store, id.0))?.map(|lacks| lacks.value()))
    }

    pub(crate) fn set_owed(&mut self, store: u64, id: JobId, owed: Option<bool>) -> Result<()> {
        match owed {
            Some(lacks_content) => self.outbox.insert((store, id.0), lacks_content)?,
            None => self.outbox.remove((store, id.0))?,
        };
        Ok(())
    }

    /// Returns the next job that is owed to a store, beginning with the id `from`.
    pub(crate) fn next_owed(&self, store: u64, from: u128) -> Result<Option<JobId>> {
        let mut owed = self.outbox.range((store, from)..=(store, u128::MAX))?;
        Ok(owed
            .next()
            .transpose()?
            .map(|(key, _)| JobId(key.value().1)))
    }
}

/// Replaces one key of an index with another.
fn move_key<'k, K: Key + 'static>(
    index: &mut Table<'_, K, ()>,
    old: Option<K::SelfType<'k>>,
    new: Option<K::SelfType<'k>>,
) -> Result<()>
where
    K::SelfType<'k>: PartialEq,
{
    if old == new {
        return Ok(());
    }
    if let Some(key) = old {
        index.remove(key)?;
    }
    if let Some(key) = new {
        index.insert(key, ())?;
    }
    Ok(())
}

pub(super) fn read<T: DeserializeOwned>(bytes: &[u8]) -> Result<T> {
    decode(bytes).ok_or(StoreError::Damaged)
}

/// With more chains than this, further tasks lose their seals.
const CHAINS_MAX: usize = 1_024;
