//! Moves jobs between the [recent](super::recent) ones and the indexed tables.

use std::ops::Bound;

use redb::{CursorError, Key, Table, Value};
use serde::Serialize;

use super::error::Result;
use super::recent::{RECENT_MAX, RecentJob};
use super::summary::Row;
use super::tables::Tables;
use super::{contents, keys};
use crate::core::questions::encode_into;
use crate::features::jobs::id::JobId;

impl Tables<'_> {
    /// Settles the jobs that have not changed since the last call. Returns whether there were any.
    pub(crate) fn settle_quiet(&mut self) -> Result<bool> {
        let jobs = self.recent.jobs.iter_mut();
        let quiet =
            jobs.filter_map(|(id, job)| std::mem::replace(&mut job.is_quiet, true).then_some(*id));
        let quiet: Vec<_> = quiet.collect();
        let has_settled = !quiet.is_empty();
        self.settle_all(quiet)?;
        self.recent.finished.clear();
        self.trim_journal()?;
        Ok(has_settled)
    }

    /// Settles the finished jobs if there are many, and others if there are too many.
    pub(super) fn settle_excess(&mut self) -> Result<()> {
        if self.recent.finished.len() >= FINISHED_MAX {
            let mut finished = std::mem::take(&mut self.recent.finished);
            finished.retain(|id| {
                self.recent
                    .jobs
                    .get(id)
                    .is_some_and(|job| job.is_finished())
            });
            self.settle_all(finished)?;
        }
        match self.recent.jobs.len() > RECENT_MAX {
            true => self.settle_all_but(RECENT_MAX * 7 / 8),
            false => Ok(()),
        }
    }

    /// Settles all jobs except the `count` newest ones.
    pub(super) fn settle_all_but(&mut self, count: usize) -> Result<()> {
        let mut ids: Vec<_> = self.recent.jobs.keys().copied().collect();
        ids.sort_unstable();
        ids.truncate(ids.len().saturating_sub(count));
        self.settle_all(ids)
    }

    fn settle_all(&mut self, ids: Vec<JobId>) -> Result<()> {
        let (mut rows, mut contents, mut notes) = (Vec::new(), Vec::new(), Vec::new());
        let mut children = Vec::new();
        let (mut list, mut queue, mut timers) = (Vec::new(), Vec::new(), Vec::new());
        for id in ids {
            let Some(job) = self.recent.remove(id) else {
                continue;
            };
            let Some(row) = &job.row else { continue };
            rows.push((id.0, encoded(row)));
            if !row.record.notes.is_empty() {
                notes.push(((row.record.status.order, id.0), encoded(&row.record.notes)));
            }
            // redb merges pages after a removal, but not after a value has become smaller.
            if job.has_old_content {
                self.contents.remove(id.0)?;
            }
            contents.extend(
                job.content
                    .as_ref()
                    .map(|content| (id.0, contents::encode(content))),
            );
            for (store, lacks_content) in &job.owed {
                self.outbox.insert((*store, id.0), lacks_content)?;
            }
            list.push(row.record.list_key());
            children.extend(keys::child(&row.record));
            queue.extend(keys::queued(row));
            timers.push((keys::timer(row), ()));
            self.count_topic(row, 1);
            self.count_load(row, 1);
        }
        for (table, values) in [(&mut self.rows, &rows), (&mut self.contents, &contents)] {
            insert_all(
                table,
                values.iter().map(|(id, value)| (*id, &value[..])).collect(),
            )?;
        }
        for (table, keys) in [
            (&mut self.list, &list),
            (&mut self.children, &children),
            (&mut self.queue, &queue),
        ] {
            insert_all(table, keys.iter().map(|key| (&key[..], ())).collect())?;
        }
        insert_all(
            &mut self.notes,
            notes
                .iter()
                .map(|(key, value)| (*key, &value[..]))
                .collect(),
        )?;
        insert_all(&mut self.timers, timers)
    }

    /// Makes a job a recent one, because it is about to change.
    pub(super) fn change(&mut self, id: JobId) -> Result<&mut RecentJob> {
        if !self.recent.jobs.contains_key(&id)
            && let Some(row) = self.row(id)?
        {
            let job = self.unindex(row)?;
            self.recent.add(id, job);
        }
        let job = self.recent.jobs.entry(id).or_default();
        job.is_quiet = false;
        if !std::mem::replace(&mut job.is_changed, true) {
            self.recent.changed.push(id);
        }
        Ok(job)
    }

    /// Takes a settled job out of the indexes and the outbox.
    pub(super) fn unindex(&mut self, row: Row) -> Result<RecentJob> {
        let mut job = RecentJob::default();
        for holder in &row.record.status.holders {
            let owed = self.outbox.remove((holder.store, row.record.id.0))?;
            job.owed
                .extend(owed.map(|lacks_content| (holder.store, lacks_content.value())));
        }
        self.list.remove(&*row.record.list_key())?;
        if let Some(key) = keys::child(&row.record) {
            self.children.remove(&*key)?;
        }
        if !row.record.notes.is_empty() {
            self.notes
                .remove((row.record.status.order, row.record.id.0))?;
        }
        self.timers.remove(keys::timer(&row))?;
        if row.is_in_queue() {
            self.queue.remove(&*keys::queue(&row.record))?;
        }
        self.count_topic(&row, -1);
        self.count_load(&row, -1);
        job.row = Some(row);
        Ok(job)
    }
}

fn encoded(value: &impl Serialize) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(USUAL_ROW_BYTES);
    encode_into(value, &mut bytes);
    bytes
}

/// Inserts or replaces entries. Those that are neighbours in the table go in together, which is three
/// times as fast, and fills the pages.
fn insert_all<'a, K: Key + 'static, V: Value + 'static>(
    table: &mut Table<'_, K, V>,
    mut entries: Vec<(K::SelfType<'a>, V::SelfType<'a>)>,
) -> Result<()>
where
    K::SelfType<'a>: Ord,
{
    entries.sort_unstable_by(|(one, _), (other, _)| one.cmp(other));
    let mut entries = entries.iter().peekable();
    while let Some((first, value)) = entries.next() {
        table.insert(first, value)?;
        let mut cursor = table.lower_bound_mut(Bound::Excluded(first))?;
        while let Some((key, value)) = entries.peek() {
            match cursor.insert_before(key, value) {
                Err(CursorError::UnorderedKey) => break,
                inserted => inserted?,
            }
            entries.next();
        }
        cursor.close()?;
    }
    Ok(())
}

const USUAL_ROW_BYTES: usize = 192;
/// In a flood, finished jobs settle in groups of this size, while they are still in the processor's cache.
const FINISHED_MAX: usize = 256;
