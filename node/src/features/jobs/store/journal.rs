//! Stores the [recent](super::recent) jobs, in the order of their changes.
//!
//! Each step appends the jobs that it has changed, many to a row. The last entry of a job counts. An
//! entry without a record says that the job is no longer recent, and is followed by the job's id. Rows
//! are removed from the front only, so such an entry outlives those that it cancels.
//!
//! The notes of a job precede its entry, as the content of an entry without a record.

use std::collections::BTreeMap;

use redb::ReadableTable;

use super::error::{Result, StoreError};
use super::recent::RecentJob;
use super::tables::{Tables, read};
use crate::core::questions::{encode, encode_into};
use crate::features::jobs::id::JobId;
use crate::features::jobs::notes::Notes;
use crate::features::jobs::record::Content;

impl Tables<'_> {
    /// Appends the changes since the last call.
    pub(super) fn write_journal(&mut self) -> Result<()> {
        let recent = &mut *self.recent;
        let mut entries = Vec::with_capacity(2 * ROW_BYTES);
        for id in std::mem::take(&mut recent.changed) {
            let before = entries.len();
            let mut job = recent.jobs.get_mut(&id);
            match &job {
                Some(job) if !job.is_changed => continue,
                Some(job) if job.row.is_some() => {
                    if let Some(notes) = job
                        .row
                        .as_ref()
                        .map(|row| &row.record.notes)
                        .filter(|notes| !notes.is_empty())
                    {
                        let content = Some(Content::Result(encode(notes)));
                        encode_into(
                            &(
                                RecentJob {
                                    content,
                                    ..RecentJob::default()
                                },
                                id,
                            ),
                            &mut entries,
                        );
                    }
                    encode_into(job, &mut entries);
                }
                _ => encode_into(&(RecentJob::default(), id), &mut entries),
            }
            if before > 0 && entries.len() > ROW_BYTES {
                self.journal.insert(recent.next_key, &entries[..before])?;
                entries.drain(..before);
                recent.next_key += 1;
            }
            if let Some(job) = &mut job {
                (job.is_changed, job.key) = (false, recent.next_key);
            }
        }
        if !entries.is_empty() {
            self.journal.insert(recent.next_key, &*entries)?;
            recent.next_key += 1;
        }
        Ok(())
    }

    /// Removes the rows before the first one that a recent job needs.
    pub(super) fn trim_journal(&mut self) -> Result<()> {
        let written = self.recent.jobs.values().filter(|job| !job.is_changed);
        let needed = written.map(|job| job.key).min();
        let needed = needed.unwrap_or(self.recent.next_key);
        Ok(self.journal.retain_in(..needed, |_, _| false)?)
    }

    /// Loads the jobs that were recent when the store was last used.
    pub(super) fn load_journal(&mut self) -> Result<()> {
        let mut jobs = BTreeMap::new();
        for row in self.journal.iter()? {
            let (key, entries) = row?;
            let key = key.value();
            replay(key, entries.value(), &mut jobs)?;
            self.recent.next_key = key.checked_add(1).ok_or(StoreError::Damaged)?;
        }
        for (id, job) in jobs {
            self.recent.add(id, job);
        }
        Ok(())
    }
}

/// Applies the entries of the row with this key.
pub(super) fn replay(
    key: u128,
    mut entries: &[u8],
    jobs: &mut BTreeMap<JobId, RecentJob>,
) -> Result<()> {
    let mut notes = Notes::default();
    while !entries.is_empty() {
        let mut job: RecentJob = take(&mut entries)?;
        if let Some(row) = &mut job.row {
            row.record.notes = std::mem::take(&mut notes);
            jobs.insert(row.record.id, RecentJob { key, ..job });
            continue;
        }
        jobs.remove(&take::<JobId>(&mut entries)?);
        if let Some(Content::Result(encoded)) = job.content {
            notes = read(&encoded)?;
        }
    }
    Ok(())
}

fn take<T: serde::de::DeserializeOwned>(bytes: &mut &[u8]) -> Result<T> {
    let (value, rest) = postcard::take_from_bytes(bytes).map_err(|_| StoreError::Damaged)?;
    *bytes = rest;
    Ok(value)
}

/// A row of this size fits into one page.
const ROW_BYTES: usize = 4_000;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use redb::ReadableTableMetadata;

    use super::*;
    use crate::features::jobs::info::JobState;
    use crate::features::jobs::record::Content;
    use crate::features::jobs::store::Store;
    use crate::features::jobs::store::tests::{node, row};

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(12))]

        #[test]
        fn a_store_that_loads_its_journal_has_the_last_form_of_every_job(
            steps in prop::collection::vec(prop::collection::vec((0..500_u128, 0..8_u8), 0..450), 1..8),
        ) {
            let (mut store, mut expected) = (Store::open(None, &node()).unwrap(), BTreeMap::new());
            for (changes, version) in steps.into_iter().zip(0..) {
                let mut tables = store.tables().unwrap();
                for (id, change) in changes.iter().map(|(id, change)| (JobId(*id), *change)) {
                    let state = if change < 5 { JobState::Failed } else { JobState::Waiting };
                    let mut new = (change > 0).then(|| row(id, state, version));
                    let old = tables.row(id).unwrap();
                    if let Some(new) = &mut new {
                        tables.write_content(new, Content::Result("r".into())).unwrap();
                    }
                    tables.write(old.as_ref(), new.as_ref()).unwrap();
                    expected.insert(id, new);
                }
                if changes.len() % 2 == 0 {
                    tables.settle_quiet().unwrap();
                }
                tables.close().unwrap();
                if changes.len() % 3 == 0 {
                    store.recent = Default::default();
                    store.tables().unwrap().load_journal().unwrap();
                }
                let tables = store.tables().unwrap();
                for (id, row) in &expected {
                    prop_assert_eq!(&tables.row(*id).unwrap(), row);
                }
            }
            for _ in 0..3 {
                let mut tables = store.tables().unwrap();
                tables.settle_quiet().unwrap();
                tables.close().unwrap();
            }
            let tables = store.tables().unwrap();
            prop_assert!(tables.journal.is_empty().unwrap());
            prop_assert_eq!(tables.list.len().unwrap() as usize, expected.values().flatten().count());
        }
    }
}
